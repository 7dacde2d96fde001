# Tests of the alert rules; run with `promtool test rules alerts_test.yml`.
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - name: one request in five is refused for an hour
    interval: 1m
    input_series:
      - series: 'suite_target_ratio'
        values: "0.99x70"
      - series: 'suite_requests_total{outcome="accepted"}'
        values: "0+80x70"
      - series: 'suite_requests_total{outcome="refused"}'
        values: "0+20x70"
      - series: 'suite_checks_total{status="unanswered"}'
        values: "0+0x70"
      - series: 'suite_checks_late_total'
        values: "0+0x70"
    alert_rule_test:
      - eval_time: 65m
        alertname: SuiteBudgetBurnsFast
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "El servicio falla mucho más de lo que el requisito permite"
              description: "20% de las consultas se rechazan, o quedan sin respuesta en su plazo."

  - name: one check in five is never answered
    interval: 1m
    input_series:
      - series: 'suite_target_ratio'
        values: "0.99x70"
      - series: 'suite_requests_total{outcome="accepted"}'
        values: "0+100x70"
      - series: 'suite_requests_total{outcome="refused"}'
        values: "0+0x70"
      - series: 'suite_checks_total{status="unanswered"}'
        values: "0+20x70"
      - series: 'suite_checks_late_total'
        values: "0+0x70"
    alert_rule_test:
      - eval_time: 65m
        alertname: SuiteBudgetBurnsFast
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "El servicio falla mucho más de lo que el requisito permite"
              description: "20% de las consultas se rechazan, o quedan sin respuesta en su plazo."

  - name: one check in five is answered too late
    interval: 1m
    input_series:
      - series: 'suite_target_ratio'
        values: "0.99x70"
      - series: 'suite_requests_total{outcome="accepted"}'
        values: "0+100x70"
      - series: 'suite_requests_total{outcome="refused"}'
        values: "0+0x70"
      - series: 'suite_checks_total{status="unanswered"}'
        values: "0+0x70"
      - series: 'suite_checks_late_total'
        values: "0+20x70"
    alert_rule_test:
      - eval_time: 65m
        alertname: SuiteBudgetBurnsFast
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "El servicio falla mucho más de lo que el requisito permite"
              description: "20% de las consultas se rechazan, o quedan sin respuesta en su plazo."

  - name: one request in a thousand is refused, which the requirement allows
    interval: 1m
    input_series:
      - series: 'suite_target_ratio'
        values: "0.99x500"
      - series: 'suite_requests_total{outcome="accepted"}'
        values: "0+999x500"
      - series: 'suite_requests_total{outcome="refused"}'
        values: "0+1x500"
      - series: 'suite_checks_total{status="unanswered"}'
        values: "0+0x500"
      - series: 'suite_checks_late_total'
        values: "0+0x500"
    alert_rule_test:
      - eval_time: 480m
        alertname: SuiteBudgetBurnsFast
        exp_alerts: []
      - eval_time: 480m
        alertname: SuiteBudgetBurnsSlowly
        exp_alerts: []

  - name: one request in a hundred is refused, which a requirement of 99.9 % does not allow
    interval: 1m
    input_series:
      - series: 'suite_target_ratio'
        values: "0.999x400"
      - series: 'suite_requests_total{outcome="accepted"}'
        values: "0+99x400"
      - series: 'suite_requests_total{outcome="refused"}'
        values: "0+1x400"
      - series: 'suite_checks_total{status="unanswered"}'
        values: "0+0x400"
      - series: 'suite_checks_late_total'
        values: "0+0x400"
    alert_rule_test:
      - eval_time: 390m
        alertname: SuiteBudgetBurnsFast
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "El servicio falla mucho más de lo que el requisito permite"
              description: "1% de las consultas se rechazan, o quedan sin respuesta en su plazo."

  - name: nobody asks for anything
    interval: 1m
    input_series:
      - series: 'suite_target_ratio'
        values: "0.99x500"
      - series: 'suite_requests_total{outcome="accepted"}'
        values: "5+0x500"
      - series: 'suite_requests_total{outcome="refused"}'
        values: "5+0x500"
      - series: 'suite_checks_total{status="unanswered"}'
        values: "5+0x500"
    alert_rule_test:
      - eval_time: 480m
        alertname: SuiteBudgetBurnsFast
        exp_alerts: []

  - name: a worker is gone, the broker is away, checks do not end
    interval: 1m
    input_series:
      - series: 'suite_workers{role="platform"}'
        values: "0x10"
      - series: 'suite_workers{role="logs"}'
        values: "1x10"
      - series: "suite_broker_up"
        values: "0x10"
      - series: "suite_outbox_oldest_seconds"
        values: "10+60x10"
    alert_rule_test:
      - eval_time: 5m
        alertname: SuiteWorkerMissing
        exp_alerts:
          - exp_labels: {severity: page, role: platform}
            exp_annotations:
              summary: "No hay ningún trabajador «platform»; las consultas se acumulan"
      - eval_time: 5m
        alertname: SuiteBrokerDown
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "El broker no responde; las consultas nuevas se rechazan"
      - eval_time: 5m
        alertname: SuiteOutboxStuck
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "Hay consultas aceptadas hace más de un minuto que no terminan"
