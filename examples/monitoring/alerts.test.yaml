# Tests of alerts.yaml: promtool test rules alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: errors of several gateways and of a rollout are one alert, which ends
    interval: 30s
    input_series:
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="orders", status="2xx"}
        values: 0+40x60
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="orders", status="5xx"}
        values: 0+5x20 100x39
      - series: dgate_requests_total{job="dgate", instance="b", namespace="shop", route="orders", status="2xx"}
        values: 0+50x60
      - series: dgate_requests_total{job="dgate", instance="b", rollout="7", namespace="shop", route="orders", status="5xx"}
        values: 0+5x20 100x39
    alert_rule_test:
      - { eval_time: 1m, alertname: DGateErrors, exp_alerts: [] }
      - eval_time: 9m
        alertname: DGateErrors
        exp_alerts:
          - exp_labels: { severity: critical, job: dgate, namespace: shop, route: orders }
            exp_annotations: { summary: "10% of the requests to the route shop/orders fail" }
      - { eval_time: 16m, alertname: DGateErrors, exp_alerts: [] }

  - name: responses that break off are errors, and a 502 counts once
    interval: 30s
    input_series:
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="orders", status="2xx"}
        values: 0+100x30
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="orders", status="5xx"}
        values: 0x30
      - series: dgate_errors_total{job="dgate", instance="a", namespace="shop", route="orders", service="app", kind="upstream_reset"}
        values: 0+20x30
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="cart", status="2xx"}
        values: 0+96x30
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="cart", status="5xx"}
        values: 0+4x30
      - series: dgate_errors_total{job="dgate", instance="a", namespace="shop", route="cart", service="app", kind="upstream_reset"}
        values: 0+4x30
    alert_rule_test:
      - eval_time: 10m
        alertname: DGateErrors
        exp_alerts:
          - exp_labels: { severity: critical, job: dgate, namespace: shop, route: orders }
            exp_annotations: { summary: "20% of the requests to the route shop/orders fail" }

  - name: one failure at night, an idle route, clients that leave, scanners and a restart are no errors
    interval: 30s
    input_series:
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="night", status="2xx"}
        values: 0x9 1x20
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="night", status="5xx"}
        values: 0x9 1x20
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="idle", status="5xx"}
        values: 9x30
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="poll", status="4xx"}
        values: 0+50x30
      - series: dgate_errors_total{job="dgate", instance="a", namespace="shop", route="poll", service="app", kind="client_closed"}
        values: 0+50x30
      - series: dgate_requests_total{job="dgate", instance="a", status="5xx"}
        values: 0+50x30
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="restart", status="2xx"}
        values: 9000+100x9 _ 0+100x19
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="restart", status="5xx"}
        values: 5000x9 _ 0x19
    alert_rule_test:
      - { eval_time: 9m, alertname: DGateErrors, exp_alerts: [] }

  - name: slow services alert with both spellings of the bucket, but one slow request and event streams do not
    interval: 30s
    input_series:
      - series: dgate_upstream_duration_seconds_count{job="dgate", instance="a", namespace="shop", service="old", endpoint="e"}
        values: 0+100x40
      - series: dgate_upstream_duration_seconds_bucket{job="dgate", instance="a", namespace="shop", service="old", endpoint="e", le="1"}
        values: 0+90x40
      - series: dgate_upstream_duration_seconds_count{job="dgate", instance="a", namespace="shop", service="new", endpoint="e"}
        values: 0+100x40
      - series: dgate_upstream_duration_seconds_bucket{job="dgate", instance="a", namespace="shop", service="new", endpoint="e", le="1.0"}
        values: 0+95x40
      - series: dgate_upstream_duration_seconds_count{job="dgate", instance="a", namespace="shop", service="night", endpoint="e"}
        values: 0+0.2x40
      - series: dgate_upstream_duration_seconds_bucket{job="dgate", instance="a", namespace="shop", service="night", endpoint="e", le="1"}
        values: 0x40
      - series: dgate_upstream_duration_seconds_count{job="dgate", instance="a", namespace="shop", service="events", endpoint="e"}
        values: 0+100x40
      - series: dgate_upstream_duration_seconds_bucket{job="dgate", instance="a", namespace="shop", service="events", endpoint="e", le="1"}
        values: 0+100x40
      - series: dgate_request_duration_seconds_count{job="dgate", instance="a", namespace="shop", route="events"}
        values: 0+100x40
      - series: dgate_request_duration_seconds_bucket{job="dgate", instance="a", namespace="shop", route="events", le="1"}
        values: 0x40
    alert_rule_test:
      - { eval_time: 5m, alertname: DGateLatency, exp_alerts: [] }
      - eval_time: 15m
        alertname: DGateLatency
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, service: old }
            exp_annotations: { summary: "10% of the responses of the service shop/old take more than 1 s" }
          - exp_labels: { severity: warning, job: dgate, namespace: shop, service: new }
            exp_annotations: { summary: "5% of the responses of the service shop/new take more than 1 s" }

  - name: an endpoint is down by its checks, by its breaker, or by its attempts alone
    interval: 30s
    input_series:
      - series: dgate_endpoint_healthy{job="dgate", instance="a", namespace="shop", service="app", endpoint="checked"}
        values: 0x20
      - series: dgate_endpoint_healthy{job="dgate", namespace="shop", service="app", endpoint="checked", instance="b"}
        values: 0x20
      - series: dgate_endpoint_healthy{job="dgate", instance="a", namespace="shop", service="app", endpoint="ejected"}
        values: 0 0 0 1 0 0 0 1 0 0 0 1 0 0 0 1 0 0 0 1
      - series: dgate_circuit_breaker_state{job="dgate", instance="a", namespace="shop", service="app"}
        values: 2 1 2 1 2 1 2 1 2 1 2 1 2 1 2 1 2 1 2 1
      - series: dgate_circuit_breaker_opened_total{job="dgate", instance="a", namespace="shop", service="app"}
        values: 0+1x20
      - series: dgate_upstream_requests_total{job="dgate", instance="a", namespace="shop", service="app", endpoint="plain", status="error"}
        values: 0+3x20
      - series: dgate_upstream_requests_total{job="dgate", instance="a", namespace="shop", service="app", endpoint="plain", status="2xx"}
        values: 70x20
    alert_rule_test:
      - { eval_time: 1m, alertname: DGateEndpointDown, exp_alerts: [] }
      - eval_time: 8m
        alertname: DGateEndpointDown
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, service: app, endpoint: checked }
            exp_annotations: { summary: "The endpoint checked of the service shop/app is down" }
          - exp_labels: { severity: warning, job: dgate, namespace: shop, service: app, endpoint: ejected }
            exp_annotations: { summary: "The endpoint ejected of the service shop/app is down" }
          - exp_labels: { severity: warning, job: dgate, namespace: shop, service: app, endpoint: plain }
            exp_annotations: { summary: "The endpoint plain of the service shop/app is down" }
          - exp_labels: { severity: warning, job: dgate, namespace: shop, service: app }
            exp_annotations: { summary: "The service shop/app is down" }

  - name: a short outage, a removed endpoint, an idle breaker and some errors are not an endpoint that is down
    interval: 30s
    input_series:
      - series: dgate_endpoint_healthy{job="dgate", instance="a", namespace="shop", service="app", endpoint="restarted"}
        values: 1x12 0 0 1x5
      - series: dgate_endpoint_healthy{job="dgate", instance="a", namespace="shop", service="app", endpoint="removed"}
        values: 0x14 stale
      - series: dgate_upstream_requests_total{job="dgate", instance="a", namespace="shop", service="app", endpoint="removed", status="error"}
        values: 0+3x14 stale
      - series: dgate_circuit_breaker_state{job="dgate", instance="a", namespace="shop", service="app", endpoint="idle"}
        values: 2 1x19
      - series: dgate_circuit_breaker_opened_total{job="dgate", instance="a", namespace="shop", service="app", endpoint="idle"}
        values: 1x20
      - series: dgate_upstream_requests_total{job="dgate", instance="a", namespace="shop", service="app", endpoint="mixed", status="5xx"}
        values: 0+3x20
      - series: dgate_upstream_requests_total{job="dgate", instance="a", namespace="shop", service="app", endpoint="mixed", status="2xx"}
        values: 0+3x20
    alert_rule_test:
      - { eval_time: 8m, alertname: DGateEndpointDown, exp_alerts: [] }

  - name: a rate limit alerts, but other 4xx and a small share do not
    interval: 30s
    input_series:
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="orders", status="2xx"}
        values: 0+50x40
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="orders", status="4xx"}
        values: 0+50x40
      - series: dgate_errors_total{job="dgate", instance="a", namespace="shop", route="orders", service="app", kind="rate_limited"}
        values: 0+50x40
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="login", status="4xx"}
        values: 0+50x40
      - series: dgate_errors_total{job="dgate", instance="a", namespace="shop", route="login", service="app", kind="unauthorized"}
        values: 0+50x40
      - series: dgate_requests_total{job="dgate", instance="a", namespace="shop", route="cart", status="2xx"}
        values: 0+1000x40
      - series: dgate_errors_total{job="dgate", instance="a", namespace="shop", route="cart", service="app", kind="rate_limited"}
        values: 0+10x40
    alert_rule_test:
      - { eval_time: 5m, alertname: DGateRateLimited, exp_alerts: [] }
      - eval_time: 15m
        alertname: DGateRateLimited
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, route: orders }
            exp_annotations: { summary: "50% of the requests to the route shop/orders exceed a rate limit" }

  - name: a module alerts after several errors or one failed job
    interval: 30s
    input_series:
      - series: dgate_module_errors_total{job="dgate", instance="a", namespace="shop", module="often", hook="request_handler"}
        values: 0+1x20
      - series: dgate_module_errors_total{job="dgate", instance="a", namespace="shop", module="once", hook="request_handler"}
        values: 0x9 1x10
      - series: dgate_module_errors_total{job="dgate", instance="a", namespace="shop", module="job", hook="scheduled"}
        values: 0x9 1x10
    alert_rule_test:
      - { eval_time: 1m, alertname: DGateModuleFails, exp_alerts: [] }
      - eval_time: 9m
        alertname: DGateModuleFails
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, module: often }
            exp_annotations: { summary: "The module shop/often fails" }
          - exp_labels: { severity: warning, job: dgate, namespace: shop, module: job }
            exp_annotations: { summary: "The module shop/job fails" }

  - name: a gateway that stays away alerts, but a restart and another program do not
    interval: 30s
    input_series:
      - series: up{job="dgate", instance="a"}
        values: 0x30
      - series: up{job="edge", instance="b"}
        values: 1 1 0x28
      - series: dgate_build_info{job="edge", instance="b"}
        values: 1 1 stale
      - series: up{job="dgate", instance="restarted"}
        values: 1x8 0 0 1x19
      - series: up{instance="a", job="database"}
        values: 0x30
    alert_rule_test:
      - eval_time: 5m
        alertname: DGateDown
        exp_alerts:
          - exp_labels: { severity: critical, job: dgate, instance: a }
            exp_annotations: { summary: "Prometheus cannot scrape a" }
          - exp_labels: { severity: critical, job: edge, instance: b }
            exp_annotations: { summary: "Prometheus cannot scrape b" }
      - { eval_time: 5m, alertname: DGateMetricsMissing, exp_alerts: [] }
      - eval_time: 12m
        alertname: DGateMetricsMissing
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "Prometheus has no metrics of any gateway" }

  - name: certificates alert before and after their end, but not when they are renewed or due for renewal
    interval: 30s
    input_series:
      - series: dgate_certificate_expiry_timestamp_seconds{job="dgate", instance="a", namespace="shop", domain="own"}
        values: 1728600x20
      - series: dgate_certificate_expiry_timestamp_seconds{job="dgate", instance="b", namespace="shop", domain="own"}
        values: 1728600x20
      # It expires within 30 days, but has more than a quarter of its lifetime left.
      - series: dgate_certificate_expiry_timestamp_seconds{job="dgate", instance="a", namespace="shop", domain="short"}
        values: 432000x30
      - series: dgate_certificate_warning_timestamp_seconds{job="dgate", instance="a", namespace="shop", domain="short"}
        values: 302400x30
      - series: dgate_certificate_expiry_timestamp_seconds{job="dgate", instance="a"}
        values: 1x20
      - series: dgate_certificate_expiry_timestamp_seconds{job="dgate", instance="a", namespace="shop", domain="auto", name="stuck.test"}
        values: 432600x20
      - series: dgate_certificate_expiry_timestamp_seconds{job="dgate", instance="a", namespace="shop", domain="auto", name="due.test"}
        values: 2506200x20
      - series: dgate_certificate_expiry_timestamp_seconds{job="dgate", instance="a", namespace="shop", domain="renewed"}
        values: 432600x18 7776600x1
    alert_rule_test:
      - eval_time: 10m
        alertname: DGateCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, domain: own }
            exp_annotations: { summary: "The certificate of own expires in 20d 0h 0m 0s" }
          - exp_labels: { severity: warning, job: dgate }
            exp_annotations: { summary: "The default certificate has expired" }
          - exp_labels: { severity: warning, job: dgate, namespace: shop, domain: auto, name: "stuck.test" }
            exp_annotations: { summary: "The certificate of stuck.test expires in 5d 0h 0m 0s" }

  - name: a name alerts while DNS fails for it, but not after a short failure
    interval: 30s
    input_series:
      - series: dgate_name_unresolved{job="dgate", instance="a", namespace="shop", service="orders", host="orders.test"}
        values: 0 1x20
      - series: dgate_name_unresolved{job="dgate", instance="a", namespace="shop", service="cart", host="cart.test"}
        values: 0x15 1x5
    alert_rule_test:
      - eval_time: 10m
        alertname: DGateNameUnresolved
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, service: orders, host: orders.test }
            exp_annotations: { summary: "DNS fails for orders.test of the service shop/orders" }

  - name: a storage that refuses writes and a refused file alert until they are repaired
    interval: 30s
    input_series:
      - series: dgate_storage_writable{job="dgate", instance="a"}
        values: 1 1 0x10 1x5
      - series: dgate_config_last_reload_successful{job="dgate", instance="a"}
        values: 1 1 0x10 1x5
    alert_rule_test:
      - { eval_time: 1m, alertname: DGateStorageReadOnly, exp_alerts: [] }
      - { eval_time: 1m, alertname: DGateReloadRefused, exp_alerts: [] }
      - eval_time: 5m
        alertname: DGateStorageReadOnly
        exp_alerts:
          - exp_labels: { severity: critical, job: dgate, instance: a }
            exp_annotations: { summary: "The storage of a accepts no writes" }
      - eval_time: 5m
        alertname: DGateReloadRefused
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: a }
            exp_annotations: { summary: "a has refused its configuration file, and runs the previous one" }
      - { eval_time: 7m, alertname: DGateStorageReadOnly, exp_alerts: [] }
      - { eval_time: 7m, alertname: DGateReloadRefused, exp_alerts: [] }

  - name: a backup alerts when it has been due for an hour, also if restarts move that time
    interval: 1m
    input_series:
      - series: dgate_backup_due_timestamp_seconds{job="dgate", instance="failing"}
        values: 600x29 1740x60 90000x20
      - series: dgate_backup_due_timestamp_seconds{job="dgate", instance="slow"}
        values: 600x30 87000x80
    alert_rule_test:
      - { eval_time: 65m, alertname: DGateBackupOverdue, exp_alerts: [] }
      - eval_time: 80m
        alertname: DGateBackupOverdue
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: failing }
            exp_annotations: { summary: "The scheduled backup of failing is overdue" }
      - { eval_time: 100m, alertname: DGateBackupOverdue, exp_alerts: [] }

  - name: one busy worker alerts, but a peak and a restart do not
    interval: 30s
    input_series:
      - series: dgate_worker_busy_seconds_total{job="dgate", instance="a", worker="0"}
        values: 0+27x20
      - series: dgate_worker_busy_seconds_total{job="dgate", instance="a", worker="1"}
        values: 0+1x20
      - series: dgate_worker_busy_seconds_total{job="dgate", instance="peak", worker="0"}
        values: 0x14 30+30x5
      - series: dgate_worker_busy_seconds_total{job="dgate", instance="restarted", worker="0"}
        values: 9000+3x9 0+3x10
    alert_rule_test:
      - eval_time: 10m
        alertname: DGateWorkerBusy
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: a }
            exp_annotations: { summary: "A worker of a is busy for 90% of the time" }

  - name: descriptors and refused connections alert, but not those of other programs or single clients
    interval: 30s
    input_series:
      - series: process_open_fds{job="dgate", instance="a"}
        values: 900x20
      - series: process_max_fds{job="dgate", instance="a"}
        values: 1024x20
      - series: dgate_build_info{job="dgate", instance="a"}
        values: 1x20
      - series: process_open_fds{instance="a", job="database"}
        values: 900x20
      - series: process_max_fds{instance="a", job="database"}
        values: 1024x20
      - series: dgate_connections_refused_total{job="dgate", instance="b", reason="max_connections"}
        values: 0+5x20
      - series: dgate_connections_refused_total{job="dgate", instance="c", reason="max_connections_per_ip"}
        values: 0+5x20
      - series: dgate_connections_closed_total{job="dgate", instance="d", reason="full"}
        values: 0+5x20
    alert_rule_test:
      - { eval_time: 1m, alertname: DGateDescriptors, exp_alerts: [] }
      - eval_time: 5m
        alertname: DGateDescriptors
        exp_alerts:
          - exp_labels: { severity: critical, job: dgate, instance: a }
            exp_annotations: { summary: "a runs out of file descriptors or connections" }
          - exp_labels: { severity: critical, job: dgate, instance: b }
            exp_annotations: { summary: "b runs out of file descriptors or connections" }
          - exp_labels: { severity: critical, job: dgate, instance: d }
            exp_annotations: { summary: "d runs out of file descriptors or connections" }

  - name: a slow disk alerts, but a fast one and rare writes do not
    interval: 30s
    input_series:
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="a", le="0.1"}
        values: 0+5x30
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="a", le="1"}
        values: 0+10x30
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="a", le="+Inf"}
        values: 0+10x30
      - series: dgate_storage_sync_duration_seconds_count{job="dgate", instance="a"}
        values: 0+10x30
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="fast", le="0.1"}
        values: 0+10x30
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="fast", le="1"}
        values: 0+10x30
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="fast", le="+Inf"}
        values: 0+10x30
      - series: dgate_storage_sync_duration_seconds_count{job="dgate", instance="fast"}
        values: 0+10x30
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="idle", le="0.1"}
        values: 0x30
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="idle", le="1"}
        values: 0+0.2x30
      - series: dgate_storage_sync_duration_seconds_bucket{job="dgate", instance="idle", le="+Inf"}
        values: 0+0.2x30
      - series: dgate_storage_sync_duration_seconds_count{job="dgate", instance="idle"}
        values: 0+0.2x30
    alert_rule_test:
      - eval_time: 15m
        alertname: DGateDiskSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: a }
            exp_annotations: { summary: "The slowest 1 % of the writes of a take more than 100 ms" }

  - name: a disk alerts if little space is left, in total or for its data
    interval: 30s
    input_series:
      - series: dgate_storage_free_bytes{job="dgate", instance="a"}
        values: 104857600x20
      - series: dgate_storage_size_bytes{job="dgate", instance="a"}
        values: 83886080x20
      - series: dgate_storage_free_bytes{job="dgate", instance="small"}
        values: 20971520x20
      - series: dgate_storage_size_bytes{job="dgate", instance="small"}
        values: 1048576x20
      - series: dgate_storage_free_bytes{job="dgate", instance="roomy"}
        values: 943718400x20
      - series: dgate_storage_size_bytes{job="dgate", instance="roomy"}
        values: 83886080x20
    alert_rule_test:
      - eval_time: 10m
        alertname: DGateDiskFillsUp
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: a }
            exp_annotations: { summary: "The disk of a has 100MiB left" }
          - exp_labels: { severity: warning, job: dgate, instance: small }
            exp_annotations: { summary: "The disk of small has 20MiB left" }

  - name: a lost majority alerts, but an election does not
    interval: 30s
    input_series:
      - series: dgate_cluster_has_leader{job="dgate", instance="a"}
        values: 1 0x9
      - series: dgate_cluster_has_leader{job="dgate", instance="b"}
        values: 1x9 0
    alert_rule_test:
      - eval_time: 5m
        alertname: DGateClusterNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: dgate, instance: a }
            exp_annotations: { summary: "a reaches no leader, and refuses changes" }

  - name: a missing voter is one alert for the cluster, also after its removal
    interval: 30s
    input_series:
      - series: dgate_cluster_reachable_voters{job="dgate", instance="a"}
        values: 3 2x39 3
      - series: dgate_cluster_voters{job="dgate", instance="a"}
        values: 3x19 2x20 3
      - series: dgate_cluster_expected_voters{job="dgate", instance="a"}
        values: 3x41
      - series: dgate_cluster_reachable_voters{job="dgate", instance="b"}
        values: 3 2x18 stale
      - series: dgate_cluster_voters{job="dgate", instance="b"}
        values: 3x19 stale
    alert_rule_test:
      - { eval_time: 3m, alertname: DGateClusterVoterMissing, exp_alerts: [] }
      - eval_time: 8m
        alertname: DGateClusterVoterMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate }
            exp_annotations: { summary: "A voter of the cluster is missing; reachable voters: 2" }
      - eval_time: 18m
        alertname: DGateClusterVoterMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate }
            exp_annotations: { summary: "A voter of the cluster is missing; reachable voters: 2" }
      - { eval_time: 20m30s, alertname: DGateClusterVoterMissing, exp_alerts: [] }

  - name: a clock that is ahead or behind alerts, but not a small or brief difference
    interval: 30s
    input_series:
      - series: dgate_clock_offset_seconds{job="dgate", instance="ahead"}
        values: 3600x10 0x9
      - series: dgate_clock_offset_seconds{job="dgate", instance="behind"}
        values: -30x10 0x9
      - series: dgate_clock_offset_seconds{job="dgate", instance="near"}
        values: 1.5x20
      - series: dgate_clock_offset_seconds{job="dgate", instance="brief"}
        values: 0x5 3600x2 0x11
    alert_rule_test:
      - { eval_time: 1m, alertname: DGateClockDiffers, exp_alerts: [] }
      - eval_time: 4m
        alertname: DGateClockDiffers
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: ahead }
            exp_annotations: { summary: "The clock of ahead differs from the time of the gateway by 1h 0m 0s" }
          - exp_labels: { severity: warning, job: dgate, instance: behind }
            exp_annotations: { summary: "The clock of behind differs from the time of the gateway by 30s" }
      - { eval_time: 6m, alertname: DGateClockDiffers, exp_alerts: [] }

  - name: a node that stays behind alerts, but not one that is busy or catches up
    interval: 30s
    input_series:
      - series: dgate_cluster_lag_entries{job="dgate", instance="stuck"}
        values: 1x14 0x5
      - series: dgate_cluster_lag_entries{job="dgate", instance="busy"}
        values: 40 0 12 90 0 7 30 0 55 3 0 20 8 0 61 0 0 0 0 0
      - series: dgate_cluster_lag_entries{job="dgate", instance="new"}
        values: 8000-1000x8 0x11
    alert_rule_test:
      - { eval_time: 4m, alertname: DGateClusterNodeLags, exp_alerts: [] }
      - eval_time: 6m
        alertname: DGateClusterNodeLags
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: stuck }
            exp_annotations: { summary: "stuck is behind its cluster; missing entries: 1" }
      - { eval_time: 8m, alertname: DGateClusterNodeLags, exp_alerts: [] }

  - name: three elections are normal in an upgrade, and five are not
    interval: 30s
    input_series:
      - series: dgate_cluster_leader_changes_total{job="dgate", instance="a"}
        values: 0x30 3x9 5x9
      - series: dgate_cluster_leader_changes_total{job="dgate", instance="b"}
        values: 7x30 0 2x8 4x9
    alert_rule_test:
      - { eval_time: 19m, alertname: DGateClusterLeaderChanges, exp_alerts: [] }
      - eval_time: 22m
        alertname: DGateClusterLeaderChanges
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate }
            exp_annotations: { summary: "The leader of the cluster has changed 5 times in 15 minutes" }

  - name: a long log alerts after an hour
    interval: 30s
    input_series:
      - series: dgate_cluster_log_size_bytes{job="dgate", instance="a"}
        values: 104857600x130
    alert_rule_test:
      - { eval_time: 30m, alertname: DGateClusterLogGrows, exp_alerts: [] }
      - eval_time: 62m
        alertname: DGateClusterLogGrows
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: a }
            exp_annotations: { summary: "The log of a has 100MiB, and is not shortened" }

  - name: the certificate of a node alerts, but not that of a young authority
    interval: 30s
    input_series:
      - series: dgate_cluster_certificate_expiry_timestamp_seconds{job="dgate", instance="a", certificate="node"}
        values: 1728600x20
      - series: dgate_cluster_certificate_expiry_timestamp_seconds{job="dgate", instance="a", certificate="authority"}
        values: 77760600x20
    alert_rule_test:
      - eval_time: 10m
        alertname: DGateClusterCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, instance: a, certificate: node }
            exp_annotations: { summary: "The node certificate of a expires in 20d 0h 0m 0s" }

  - name: messages of all states fill a queue, and the nodes of a cluster do not add up
    interval: 30s
    input_series:
      - series: dgate_queue_messages{job="dgate", instance="a", namespace="shop", queue="jobs", state="ready"}
        values: 10x10 55x10 0x10
      - series: dgate_queue_messages{job="dgate", instance="a", namespace="shop", queue="jobs", state="dead"}
        values: 40x32
      - series: dgate_queue_messages_limit{job="dgate", instance="a", namespace="shop", queue="jobs"}
        values: 100x32
      - series: dgate_queue_messages{job="dgate", instance="a", namespace="shop", queue="mail", state="ready"}
        values: 60x32
      - series: dgate_queue_messages_limit{job="dgate", instance="a", namespace="shop", queue="mail"}
        values: 100x32
      - series: dgate_queue_messages{job="dgate", instance="b", namespace="shop", queue="mail", state="ready"}
        values: 60x32
      - series: dgate_queue_messages_limit{job="dgate", instance="b", namespace="shop", queue="mail"}
        values: 100x32
    alert_rule_test:
      - { eval_time: 5m, alertname: DGateQueueFillsUp, exp_alerts: [] }
      - eval_time: 8m
        alertname: DGateQueueFillsUp
        exp_alerts:
          - exp_labels: { severity: critical, job: dgate, namespace: shop, queue: jobs }
            exp_annotations: { summary: "The queue shop/jobs is 95% full" }
      - { eval_time: 13m, alertname: DGateQueueFillsUp, exp_alerts: [] }

  - name: a message that keeps waiting is one alert for all nodes, and a busy queue is none
    interval: 30s
    input_series:
      - series: dgate_queue_age_seconds{job="dgate", instance="a", namespace="shop", queue="jobs"}
        values: 0+30x20 0x10
      - series: dgate_queue_age_seconds{job="dgate", instance="b", namespace="shop", queue="jobs"}
        values: 0+30x20 0x10
      - series: dgate_queue_age_seconds{job="dgate", instance="a", namespace="shop", queue="mail"}
        values: 20x31
    alert_rule_test:
      - { eval_time: 5m, alertname: DGateQueueStalled, exp_alerts: [] }
      - eval_time: 8m
        alertname: DGateQueueStalled
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, queue: jobs }
            exp_annotations: { summary: "A message in the queue shop/jobs has waited for 8m 0s" }
      - { eval_time: 12m, alertname: DGateQueueStalled, exp_alerts: [] }

  - name: dead letters alert until they are gone
    interval: 30s
    input_series:
      - series: dgate_queue_messages{job="dgate", instance="a", namespace="shop", queue="jobs", state="dead"}
        values: 0x10 3x10 0x10
      - series: dgate_queue_messages{job="dgate", instance="b", namespace="shop", queue="jobs", state="dead"}
        values: 0x10 3x10 0x10
      - series: dgate_queue_messages{job="dgate", instance="a", namespace="shop", queue="mail", state="delayed"}
        values: 50x32
    alert_rule_test:
      - { eval_time: 5m, alertname: DGateQueueDeadLetters, exp_alerts: [] }
      - eval_time: 8m
        alertname: DGateQueueDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, queue: jobs }
            exp_annotations: { summary: "The queue shop/jobs has dead letters: 3" }
      - { eval_time: 13m, alertname: DGateQueueDeadLetters, exp_alerts: [] }

  - name: one expired message alerts, and a restart does not
    interval: 30s
    input_series:
      - series: dgate_queue_expired_total{job="dgate", instance="a", namespace="shop", queue="jobs"}
        values: 0x10 1x50
      - series: dgate_queue_expired_total{job="dgate", instance="a", namespace="shop", queue="mail"}
        values: 4x10 0x50
    alert_rule_test:
      - { eval_time: 5m, alertname: DGateQueueMessagesExpire, exp_alerts: [] }
      - eval_time: 8m
        alertname: DGateQueueMessagesExpire
        exp_alerts:
          - exp_labels: { severity: warning, job: dgate, namespace: shop, queue: jobs }
            exp_annotations: { summary: "Messages in the queue shop/jobs expire before they are delivered" }
      - { eval_time: 25m, alertname: DGateQueueMessagesExpire, exp_alerts: [] }
