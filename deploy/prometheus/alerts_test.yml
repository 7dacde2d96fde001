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

  - name: one target is down, one meets a lower objective, and the call center is left to its own rule
    interval: 1m
    input_series:
      - series: 'suite_target_incident_start_timestamp_seconds{target="api",cause="status"}'
        values: "60x70"
      - series: 'suite_target_incident_start_timestamp_seconds{target="default",cause="simulated"}'
        values: "60x70"
      - series: 'suite_target_objective_ratio{target="api"}'
        values: "0.99x70"
      - series: 'suite_target_checks_total{target="api",status="available"}'
        values: "0+3x70"
      - series: 'suite_target_checks_total{target="api",status="unavailable"}'
        values: "0+3x70"
      - series: 'suite_target_checks_total{target="api",status="unanswered"}'
        values: "0+6x70"
      - series: 'suite_target_objective_ratio{target="db"}'
        values: "0.9x70"
      - series: 'suite_target_checks_total{target="db",status="available"}'
        values: "0+19x70"
      - series: 'suite_target_checks_total{target="db",status="unavailable"}'
        values: "0+1x70"
    alert_rule_test:
      - eval_time: 65m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: api, cause: status}
            exp_annotations:
              summary: "El destino «api» no está disponible (status)"
      - eval_time: 65m
        alertname: SuiteTargetBudgetBurnsFast
        exp_alerts:
          - exp_labels: {severity: ticket, target: api}
            exp_annotations:
              summary: "El destino «api» falla mucho más de lo que su objetivo permite"
              description: "50% de sus respuestas de la última hora fueron «no disponible»."

  - name: an outage of the suite gives one alert for all targets
    interval: 1m
    input_series:
      - series: 'suite_target_stale{target="api"}'
        values: "1x10"
      - series: 'suite_target_stale{target="db"}'
        values: "1x10"
      - series: 'suite_target_stale{target="default"}'
        values: "0x10"
    alert_rule_test:
      - eval_time: 5m
        alertname: SuiteTargetsStale
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "Destinos cuyas consultas ya no reciben respuesta: 2"

  - name: a failing alert channel pages until it delivers
    interval: 1m
    input_series:
      - series: 'suite_alert_channel_failing_since_timestamp_seconds{channel="webhook",error="HTTP 404"}'
        values: "1x3 stale"
    alert_rule_test:
      - eval_time: 2m
        alertname: SuiteAlertChannelFailing
        exp_alerts:
          - exp_labels: {severity: page, channel: webhook}
            exp_annotations:
              summary: "El canal de alertas «webhook» no entrega nada"
      - eval_time: 5m
        alertname: SuiteAlertChannelFailing
        exp_alerts: []

  - name: a stop of two hours resolves no outage, and what recovered or was removed meanwhile resolves after it
    interval: 1m
    input_series:
      - series: 'up{job="suite"}'
        values: "1x4 0x119 1x10"
      - series: 'suite_receptor_available'
        values: "0x4 stale _x119 1x10"
      - series: 'suite_target_incidents_total{target="api"}'
        values: "1x4 stale _x119 1x10"
      - series: 'suite_target_incidents_total{target="db"}'
        values: "1x4 stale _x119 1x10"
      - series: 'suite_target_incidents_total{target="old"}'
        values: "1x4 stale"
      - series: 'suite_target_incident_start_timestamp_seconds{target="api",cause="status"}'
        values: "60x4 stale _x119 60x10"
      - series: 'suite_target_incident_start_timestamp_seconds{target="db",cause="refused"}'
        values: "60x4 stale"
      - series: 'suite_target_incident_start_timestamp_seconds{target="old",cause="dns"}'
        values: "60x4 stale"
    alert_rule_test:
      - eval_time: 5m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: api, cause: status}
            exp_annotations:
              summary: "El destino «api» no está disponible (status)"
          - exp_labels: {severity: page, target: db, cause: refused}
            exp_annotations:
              summary: "El destino «db» no está disponible (refused)"
          - exp_labels: {severity: page, target: old, cause: dns}
            exp_annotations:
              summary: "El destino «old» no está disponible (dns)"
      - eval_time: 124m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: api, cause: status}
            exp_annotations:
              summary: "El destino «api» no está disponible (status)"
          - exp_labels: {severity: page, target: db, cause: refused}
            exp_annotations:
              summary: "El destino «db» no está disponible (refused)"
          - exp_labels: {severity: page, target: old, cause: dns}
            exp_annotations:
              summary: "El destino «old» no está disponible (dns)"
      - eval_time: 124m
        alertname: SuiteReceptorDown
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "El receptor de call center dice que no está disponible"
      - eval_time: 126m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: api, cause: status}
            exp_annotations:
              summary: "El destino «api» no está disponible (status)"
      - eval_time: 126m
        alertname: SuiteReceptorDown
        exp_alerts: []

  - name: one of two suites loses its broker, and only the other's outage can end
    interval: 1m
    input_series:
      - series: 'suite_broker_up{instance="a"}'
        values: "1x4 0x20"
      - series: 'suite_broker_up{instance="b"}'
        values: "1x25"
      - series: 'suite_target_incidents_total{target="api"}'
        values: "1x4 stale"
      - series: 'suite_target_incidents_total{target="db"}'
        values: "1x25"
      - series: 'suite_target_incident_start_timestamp_seconds{target="api",cause="status"}'
        values: "60x4 stale"
      - series: 'suite_target_incident_start_timestamp_seconds{target="db",cause="refused"}'
        values: "60x9 stale"
    alert_rule_test:
      - eval_time: 20m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: api, cause: status}
            exp_annotations:
              summary: "El destino «api» no está disponible (status)"

  - name: a maintenance silences an open outage, which pages again if it outlasts the window
    interval: 1m
    input_series:
      - series: 'suite_target_incidents_total{target="api"}'
        values: "1x20"
      - series: 'suite_target_incident_start_timestamp_seconds{target="api",cause="status"}'
        values: "60x20"
      - series: 'suite_target_maintenance_end_timestamp_seconds{target="api"}'
        values: "_x5 600x4 stale"
    alert_rule_test:
      - eval_time: 4m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: api, cause: status}
            exp_annotations:
              summary: "El destino «api» no está disponible (status)"
      - eval_time: 5m
        alertname: SuiteTargetDown
        exp_alerts: []
      - eval_time: 11m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: api, cause: status}
            exp_annotations:
              summary: "El destino «api» no está disponible (status)"

  - name: a real failure after a warning is a second alert
    interval: 1m
    input_series:
      - series: 'suite_target_incidents_total{target="site"}'
        values: "1x10"
      - series: 'suite_target_incident_start_timestamp_seconds{target="site",cause="certificate"}'
        values: "60x10"
      - series: 'suite_target_escalation_timestamp_seconds{target="site",cause="refused"}'
        values: "_x5 300x5"
    alert_rule_test:
      - eval_time: 4m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: site, cause: certificate}
            exp_annotations:
              summary: "El destino «site» no está disponible (certificate)"
      - eval_time: 6m
        alertname: SuiteTargetDown
        exp_alerts:
          - exp_labels: {severity: page, target: site, cause: certificate}
            exp_annotations:
              summary: "El destino «site» no está disponible (certificate)"
          - exp_labels: {severity: page, target: site, cause: refused}
            exp_annotations:
              summary: "El destino «site» no está disponible (refused)"
