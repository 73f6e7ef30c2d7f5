# Alerting rules for Prometheus. docs/operate/alerts.md says what to do about each alert.
#
# The rules expect a scrape interval of at most 30 s. Traffic rules aggregate all gateways in a
# job and both versions of a rollout. They also require a minimum number of events, so that a
# single failure during low traffic does not page anyone.
groups:
  - name: dgate-traffic
    rules:
      # The second ratio detects responses that are truncated after a 2xx status. The ratios are not
      # added, because both include the gateway's own 5xx responses. Unrouted requests are excluded,
      # because scanners can cause a 501.
      - alert: DGateErrors
        expr: |
          (sum by (job, namespace, route) (increase(dgate_requests_total{route!="", status="5xx"}[5m])) >= 5)
            / sum by (job, namespace, route) (increase(dgate_requests_total[5m])) > 0.05
          or
          (sum by (job, namespace, route) (increase(dgate_errors_total{route!="", kind=~"upstream_.+|module_.+"}[5m])) >= 5)
            / sum by (job, namespace, route) (increase(dgate_requests_total[5m])) > 0.05
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to the route {{ $labels.namespace }}/{{ $labels.route }} fail"

      # Uses the time to response headers, which event streams and slow clients do not affect.
      # Prometheus 3 stores the bucket `1` as `1.0`.
      - alert: DGateLatency
        expr: |
          (
            sum by (job, namespace, service) (increase(dgate_upstream_duration_seconds_count[5m]))
              - sum by (job, namespace, service) (increase(dgate_upstream_duration_seconds_bucket{le=~"1|1.0"}[5m]))
            >= 5
          ) / sum by (job, namespace, service) (increase(dgate_upstream_duration_seconds_count[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the responses of the service {{ $labels.namespace }}/{{ $labels.service }} take more than 1 s"

      # Fires on failed health checks, an open circuit breaker, or when all attempts fail. Passive
      # checks briefly readmit the endpoint, so the rule uses an average. Each `and` resolves the
      # alert as soon as the endpoint is removed.
      - alert: DGateEndpointDown
        expr: |
          count by (job, namespace, service, endpoint) (
            avg_over_time(dgate_endpoint_healthy[2m]) < 0.5 and dgate_endpoint_healthy
            or
            dgate_circuit_breaker_state > 0 and increase(dgate_circuit_breaker_opened_total[2m]) > 0
            or
            sum without (status) (increase(dgate_upstream_requests_total{endpoint!="dynamic", status!~"[1-4]xx"}[4m])) >= 3
              and sum without (status) (dgate_upstream_requests_total)
              unless sum without (status) (increase(dgate_upstream_requests_total{status=~"[1-4]xx"}[4m])) > 0
          )
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The {{ with $labels.endpoint }}endpoint {{ . }} of the {{ end }}service {{ $labels.namespace }}/{{ $labels.service }} is down"

      # Requests still work, but a restart would lose the last good addresses.
      - alert: DGateNameUnresolved
        expr: max by (job, namespace, service, host) (dgate_name_unresolved) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "DNS fails for {{ $labels.host }} of the service {{ $labels.namespace }}/{{ $labels.service }}"

      - alert: DGateRateLimited
        expr: |
          (sum by (job, namespace, route) (increase(dgate_errors_total{kind="rate_limited"}[5m])) >= 20)
            / sum by (job, namespace, route) (increase(dgate_requests_total[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to the route {{ $labels.namespace }}/{{ $labels.route }} exceed a rate limit"

      # A scheduled job may run only once a day, so each of its failures counts.
      - alert: DGateModuleFails
        expr: |
          sum by (job, namespace, module) (increase(dgate_module_errors_total[5m])) >= 3
          or
          sum by (job, namespace, module) (increase(dgate_module_errors_total{hook="scheduled"}[15m])) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The module {{ $labels.namespace }}/{{ $labels.module }} fails"

  # Every node of a cluster reports the same backlog, so these rules use `max` instead of `sum`.
  - name: dgate-queues
    rules:
      - alert: DGateQueueFillsUp
        expr: |
          max by (job, namespace, queue) (
            sum without (state) (dgate_queue_messages) / dgate_queue_messages_limit
          ) > 0.9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The queue {{ $labels.namespace }}/{{ $labels.queue }} is {{ $value | humanizePercentage }} full"

      - alert: DGateQueueStalled
        expr: max by (job, namespace, queue) (dgate_queue_age_seconds) > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A message in the queue {{ $labels.namespace }}/{{ $labels.queue }} has waited for {{ $value | humanizeDuration }}"

      - alert: DGateQueueDeadLetters
        expr: max by (job, namespace, queue) (dgate_queue_messages{state="dead"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The queue {{ $labels.namespace }}/{{ $labels.queue }} has dead letters: {{ $value }}"

      - alert: DGateQueueMessagesExpire
        expr: max by (job, namespace, queue) (increase(dgate_queue_expired_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Messages in the queue {{ $labels.namespace }}/{{ $labels.queue }} expire before they are delivered"

  - name: dgate-process
    rules:
      # The second line finds gateways in jobs with other names.
      - alert: DGateDown
        expr: |
          up{job="dgate"} == 0
          or
          up == 0 and on (job, instance) last_over_time(dgate_build_info[1d])
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"

      # With service discovery, `up` disappears together with the last gateway.
      - alert: DGateMetricsMissing
        expr: absent(dgate_build_info)
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus has no metrics of any gateway"

      # Automatic certificates have a `name` label. Certificates are renewed with a third of their
      # lifetime left, so `unless` leaves out those with more than a quarter left.
      - alert: DGateCertificateExpires
        expr: |
          min by (job, namespace, domain, service, setting) (dgate_certificate_expiry_timestamp_seconds{name=""}) - time() < 30 * 86400
            unless min by (job, namespace, domain, service, setting) (dgate_certificate_warning_timestamp_seconds{name=""}) > time()
          or
          min by (job, namespace, domain, name) (dgate_certificate_expiry_timestamp_seconds{name!=""}) - time() < 10 * 86400
            unless min by (job, namespace, domain, name) (dgate_certificate_warning_timestamp_seconds{name!=""}) > time()
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ with or $labels.name $labels.domain $labels.service $labels.setting }}certificate of {{ . }}{{ else }}default certificate{{ end }} {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}"

      - alert: DGateStorageReadOnly
        expr: dgate_storage_writable == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The storage of {{ $labels.instance }} accepts no writes"

      - alert: DGateBackupOverdue
        expr: time() - dgate_backup_due_timestamp_seconds > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The scheduled backup of {{ $labels.instance }} is overdue"

      # A connection stays on its worker, so the average of all workers would hide the problem.
      - alert: DGateWorkerBusy
        expr: max without (worker) (rate(dgate_worker_busy_seconds_total[2m])) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A worker of {{ $labels.instance }} is busy for {{ $value | humanizePercentage }} of the time"

      # A cluster uses the majority's time. A standalone gateway ignores a clock jump for 10 minutes.
      - alert: DGateClockDiffers
        expr: abs(dgate_clock_offset_seconds) > 2
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the time of the gateway by {{ $value | humanizeDuration }}"

      - alert: DGateReloadRefused
        expr: dgate_config_last_reload_successful == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has refused its configuration file, and runs the previous one"

      # Other programs have the same `process_` metrics. The gateway keeps descriptors free for upstreams, so it can
      # refuse clients, or close idle ones, before the ratio is reached.
      - alert: DGateDescriptors
        expr: |
          process_open_fds / process_max_fds > 0.8 and on (job, instance) dgate_build_info
          or
          sum without (reason) (increase(dgate_connections_refused_total{reason=~"descriptors|max_connections"}[5m])) > 0
          or
          sum without (reason) (increase(dgate_connections_closed_total{reason="full"}[5m])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} runs out of file descriptors or connections"

      - alert: DGateDiskSlow
        expr: |
          histogram_quantile(0.99, rate(dgate_storage_sync_duration_seconds_bucket[5m])) > 0.1
            and increase(dgate_storage_sync_duration_seconds_count[5m]) >= 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The slowest 1 % of the writes of {{ $labels.instance }} take more than 100 ms"

      # The second condition covers small databases, which reject writes below 8 MiB of free space.
      - alert: DGateDiskFillsUp
        expr: |
          dgate_storage_free_bytes < 2 * dgate_storage_size_bytes
          or
          dgate_storage_free_bytes < 32 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left"

  - name: dgate-cluster
    rules:
      - alert: DGateClusterNoLeader
        expr: dgate_cluster_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reaches no leader, and refuses changes"

      - alert: DGateClusterVoterMissing
        expr: |
          min by (job) (
            dgate_cluster_reachable_voters < dgate_cluster_voters
            or
            dgate_cluster_reachable_voters < dgate_cluster_expected_voters
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A voter of the cluster is missing; reachable voters: {{ $value }}"

      # A node that keeps up has a lag of 0 in nearly every scrape, however many changes there are.
      - alert: DGateClusterNodeLags
        expr: dgate_cluster_lag_entries > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is behind its cluster; missing entries: {{ $value }}"

      # All nodes count the same elections.
      - alert: DGateClusterLeaderChanges
        expr: max by (job) (round(increase(dgate_cluster_leader_changes_total[15m]))) > 3
        labels: { severity: warning }
        annotations:
          summary: "The leader of the cluster has changed {{ $value }} times in 15 minutes"

      # The limit is the default of `cluster.max_log`.
      - alert: DGateClusterLogGrows
        expr: dgate_cluster_log_size_bytes > 64 * 1024 * 1024
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The log of {{ $labels.instance }} has {{ $value | humanize1024 }}B, and is not shortened"

      - alert: DGateClusterCertificateExpires
        expr: |
          dgate_cluster_certificate_expiry_timestamp_seconds - time() < 30 * 86400
            unless dgate_cluster_certificate_warning_timestamp_seconds > time()
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}"
