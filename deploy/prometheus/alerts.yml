# Alerts on what users notice: the error budget of the requirement (MONITOR_TARGET of requests accepted and answered in time).
# Burn rates and windows: Google, The Site Reliability Workbook, chapter 5, table 5-8: a page at 2 % of a month's
# budget in an hour (14.4 times) or 5 % in six hours (6 times), a ticket at 10 % in three days (once).
# docs/alerts.md says what to do about each.
groups:
  - name: suite-availability
    rules:
      - record: suite:allowed:ratio  # also while the API restarts
        expr: 1 - min(last_over_time(suite_target_ratio[1h]))
      - record: suite:bad:ratio_rate5m
        expr: >-
          (sum(rate(suite_requests_total{outcome="refused"}[5m])) + sum(rate(suite_checks_total{status="unanswered"}[5m]))
          + sum(rate(suite_checks_late_total[5m])))
          / (sum(rate(suite_requests_total[5m])) > 0)
      - record: suite:bad:ratio_rate30m
        expr: >-
          (sum(rate(suite_requests_total{outcome="refused"}[30m])) + sum(rate(suite_checks_total{status="unanswered"}[30m]))
          + sum(rate(suite_checks_late_total[30m])))
          / (sum(rate(suite_requests_total[30m])) > 0)
      - record: suite:bad:ratio_rate1h
        expr: >-
          (sum(rate(suite_requests_total{outcome="refused"}[1h])) + sum(rate(suite_checks_total{status="unanswered"}[1h]))
          + sum(rate(suite_checks_late_total[1h])))
          / (sum(rate(suite_requests_total[1h])) > 0)
      - record: suite:bad:ratio_rate6h
        expr: >-
          (sum(rate(suite_requests_total{outcome="refused"}[6h])) + sum(rate(suite_checks_total{status="unanswered"}[6h]))
          + sum(rate(suite_checks_late_total[6h])))
          / (sum(rate(suite_requests_total[6h])) > 0)
      - record: suite:bad:ratio_rate3d
        expr: >-
          (sum(rate(suite_requests_total{outcome="refused"}[3d])) + sum(rate(suite_checks_total{status="unanswered"}[3d]))
          + sum(rate(suite_checks_late_total[3d])))
          / (sum(rate(suite_requests_total[3d])) > 0)

      - alert: SuiteBudgetBurnsFast
        expr: >-
          (suite:bad:ratio_rate1h > 14.4 * suite:allowed:ratio and suite:bad:ratio_rate5m > 14.4 * suite:allowed:ratio)
          or (suite:bad:ratio_rate6h > 6 * suite:allowed:ratio and suite:bad:ratio_rate30m > 6 * suite:allowed:ratio)
        labels: {severity: page}
        annotations:
          summary: "El servicio falla mucho más de lo que el requisito permite"
          description: "{{ $value | humanizePercentage }} de las consultas se rechazan, o quedan sin respuesta en su plazo."
      - alert: SuiteBudgetBurnsSlowly
        expr: suite:bad:ratio_rate3d > suite:allowed:ratio and suite:bad:ratio_rate6h > suite:allowed:ratio
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "El servicio falla más de lo que el requisito permite"
          description: "{{ $value | humanizePercentage }} de las consultas de tres días se rechazaron, o quedaron sin respuesta en su plazo."

  - name: suite-causes
    rules:
      - alert: SuiteMonitorDown
        expr: up{job="suite"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "La API del monitor no responde"
      - alert: SuiteBrokerDown
        expr: suite_broker_up == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "El broker no responde; las consultas nuevas se rechazan"
      - alert: SuiteWorkerMissing
        expr: suite_workers{role!="api"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "No hay ningún trabajador «{{ $labels.role }}»; las consultas se acumulan"
      - alert: SuiteWorkerRestarts
        expr: increase(suite_worker_restarts_total[15m]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "«{{ $labels.role }}» se reinicia una y otra vez"
      - alert: SuiteOutboxStuck
        expr: suite_outbox_oldest_seconds > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Hay consultas aceptadas hace más de un minuto que no terminan"
      - alert: SuiteAlertChannelFailing
        expr: max by (channel) (suite_alert_channel_failing_since_timestamp_seconds)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "El canal de alertas «{{ $labels.channel }}» no entrega nada"
      - alert: SuiteDeadLetters
        expr: delta(suite_dead_letters[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Llegan mensajes que ningún trabajador entiende"

  # The call center, `default`, and the named targets.
  - name: suite-targets
    rules:
      # A suite that is stopped, or has lost its broker, reports no state. That is no recovery, so each of the two rules
      # after this one keeps its own last result for as long as it lasts.
      - record: suite:blind
        expr: count(up{job="suite"} == 0 or suite_broker_up == 0 or absent(suite_target_incidents_total))
      - record: suite:receptor_down
        expr: >-
          suite_receptor_available == 0
          or (suite:receptor_down unless suite_receptor_available and on () suite:blind)
      # A real failure after a warning has another cause, and so is a second alert.
      - record: suite:target_down:start_timestamp_seconds
        expr: >-
          (max by (target, cause) (
            suite_target_incident_start_timestamp_seconds{target!="default"} or suite_target_escalation_timestamp_seconds
          ) unless on (target) suite_target_maintenance_end_timestamp_seconds)
          or (suite:target_down:start_timestamp_seconds unless on (target) suite_target_incidents_total and on () suite:blind)
      - record: suite:target_bad:ratio_rate5m
        expr: >-
          sum by (target) (rate(suite_target_checks_total{status="unavailable"}[5m]))
          / (sum by (target) (rate(suite_target_checks_total{status!="unanswered"}[5m])) > 0)
      - record: suite:target_bad:ratio_rate1h
        expr: >-
          sum by (target) (rate(suite_target_checks_total{status="unavailable"}[1h]))
          / (sum by (target) (rate(suite_target_checks_total{status!="unanswered"}[1h])) > 0)
      - record: suite:target_allowed:ratio
        expr: 1 - min by (target) (last_over_time(suite_target_objective_ratio{target!="default"}[1h]))

      - alert: SuiteReceptorDown
        expr: suite:receptor_down
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "El receptor de call center dice que no está disponible"
      # No `for`: the monitor has already applied the target's threshold.
      - alert: SuiteTargetDown
        expr: suite:target_down:start_timestamp_seconds
        labels: {severity: page}
        annotations:
          summary: "El destino «{{ $labels.target }}» no está disponible ({{ $labels.cause }})"
      - alert: SuiteTargetBudgetBurnsFast
        expr: >-
          suite:target_bad:ratio_rate1h > 14.4 * suite:target_allowed:ratio
          and suite:target_bad:ratio_rate5m > 14.4 * suite:target_allowed:ratio
          unless on (target) suite_target_maintenance_end_timestamp_seconds
        labels: {severity: ticket}
        annotations:
          summary: "El destino «{{ $labels.target }}» falla mucho más de lo que su objetivo permite"
          description: "{{ $value | humanizePercentage }} de sus respuestas de la última hora fueron «no disponible»."
      # One alert for all targets, because the cause is in the suite.
      - alert: SuiteTargetsStale
        expr: count(max by (target) (suite_target_stale) == 1)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Destinos cuyas consultas ya no reciben respuesta: {{ $value }}"
