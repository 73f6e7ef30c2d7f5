//! The type, retention and help string of each built-in metric. Keep this list in sync with
//! `docs/reference/metrics.md`.

/// How long a time series is retained.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Retention {
    /// Until the process ends.
    Process,
    /// While a handle exists. A route, endpoint, module or consumer keeps its handles.
    Resource,
    /// Until a scrape finds that it has not been updated since the previous scrape.
    Scrape,
}

pub(crate) struct Metric {
    name: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) retention: Retention,
    pub(crate) help: &'static str,
}

pub(crate) fn find(name: &str) -> Option<&'static Metric> {
    ALL.iter().find(|metric| metric.name == name)
}

macro_rules! catalog {
    ($($name:ident $kind:ident $retention:ident $help:literal;)*) => {
        static ALL: &[Metric] = &[$(Metric {
            name: stringify!($name),
            kind: stringify!($kind),
            retention: Retention::$retention,
            help: $help,
        }),*];
    };
}

catalog! {
    dgate_backup_due_timestamp_seconds gauge Scrape "When the next scheduled backup is due; in the past while it fails.";
    dgate_backup_last_success_timestamp_seconds gauge Scrape "The time of the newest scheduled backup, or 0.";
    dgate_broadcast_dropped_total counter Scrape "Broadcast messages that were dropped for an engine or for another gateway.";
    dgate_build_info gauge Process "Always 1, labeled with the gateway version.";
    dgate_cache_requests_total counter Scrape "Cache lookups, by result.";
    dgate_cache_size_bytes gauge Scrape "Memory used by cached responses.";
    dgate_certificate_expiry_timestamp_seconds gauge Scrape "When a certificate expires.";
    dgate_certificate_orders_total counter Process "Attempts to get a certificate.";
    dgate_certificate_warning_timestamp_seconds gauge Scrape "When a certificate has 30 days or a quarter of its lifetime left, whichever is later.";
    dgate_circuit_breaker_opened_total counter Resource "How often a circuit breaker has opened.";
    dgate_circuit_breaker_state gauge Scrape "0 closed, 1 half-open, 2 open.";
    dgate_clock_offset_seconds gauge Scrape "How far the system clock is ahead of the time that the gateway uses.";
    dgate_cluster_applied_revision gauge Scrape "The revision that this node has applied.";
    dgate_cluster_certificate_expiry_timestamp_seconds gauge Scrape "When the certificate of this node, or of its authority, expires.";
    dgate_cluster_certificate_warning_timestamp_seconds gauge Scrape "When the warnings about the certificate of this node, or of its CA, begin.";
    dgate_cluster_expected_voters gauge Scrape "The setting cluster.expect.";
    dgate_cluster_has_leader gauge Scrape "1 if this node is the leader or can reach it, and the leader has a quorum.";
    dgate_cluster_lag_entries gauge Scrape "Committed log entries that this node has not applied yet.";
    dgate_cluster_leader gauge Scrape "1 if this node leads its cluster.";
    dgate_cluster_leader_changes_total counter Process "Leader changes observed by this node, excluding the first election.";
    dgate_cluster_log_size_bytes gauge Process "Total size of the cluster log entries.";
    dgate_cluster_nodes gauge Scrape "Nodes of the cluster.";
    dgate_cluster_reachable_voters gauge Scrape "Voters that respond to this node and can write their log.";
    dgate_cluster_role gauge Scrape "1 for the role of this node.";
    dgate_cluster_state_hash gauge Scrape "The first 12 hex digits of the state hash as a number.";
    dgate_cluster_voters gauge Scrape "Voting cluster nodes.";
    dgate_compress_skipped_total counter Scrape "Responses sent uncompressed because a worker was at its compression limits.";
    dgate_condition gauge Scrape "1 while dgate status reports a condition, and 0 after it has cleared.";
    dgate_config_info gauge Scrape "1, with the revision and the hash of the configuration that serves requests.";
    dgate_config_last_reload_successful gauge Scrape "1, or 0 if the gateway rejected the last configuration reload.";
    dgate_connections gauge Process "Open client connections.";
    dgate_connections_closed_total counter Process "Client connections closed by the gateway.";
    dgate_connections_limit gauge Scrape "The effective connection limit, given max_connections and the open file limit.";
    dgate_connections_refused_total counter Process "Connections that were rejected or delayed.";
    dgate_consumer_requests_total counter Resource "Completed requests of a consumer, by status class.";
    dgate_counters_redis_up gauge Scrape "1, or 0 while Redis is unavailable and the gateway uses local counters.";
    dgate_endpoint_healthy gauge Scrape "1, or 0 for an endpoint that has failed its health checks.";
    dgate_errors_total counter Resource "Requests that were rejected, failed or were aborted, by error code.";
    dgate_http2_streams_reset_total counter Process "HTTP/2 streams rejected or reset by the gateway.";
    dgate_http3_connections gauge Process "Open HTTP/3 client connections.";
    dgate_http3_retries_total counter Process "QUIC clients that had to prove their address before the handshake.";
    dgate_http3_streams_reset_total counter Process "HTTP/3 streams rejected or reset by the gateway.";
    dgate_js_entry_seconds histogram Resource "How long a module blocked its thread, for calls of at least 0.2 ms.";
    dgate_log_lines_dropped_total counter Process "Log lines that were dropped because stderr was too slow or failed.";
    dgate_mirror_requests_total counter Scrape "Requests copied by the mirror plugin, by result.";
    dgate_module_duration_seconds histogram Resource "Total hook duration, including time spent waiting.";
    dgate_module_errors_total counter Resource "Hooks that threw or were stopped.";
    dgate_module_limit_exceeded_total counter Resource "Hooks that were stopped by a limit.";
    dgate_module_memory_bytes gauge Scrape "Memory of all engines that run a module.";
    dgate_module_open_sockets gauge Resource "Open TCP sockets of a module in all its engines.";
    dgate_name_unresolved gauge Scrape "1 while DNS fails for a host name of a service.";
    dgate_openapi_violations_total counter Scrape "Requests that violate an OpenAPI document.";
    dgate_over_limit_requests_total counter Scrape "Requests that a limit with enforce: false would have rejected.";
    dgate_queue_age_seconds gauge Scrape "Time since the oldest ready message of a queue became due.";
    dgate_queue_attempts_total counter Scrape "Finished delivery attempts of a queue's messages, by result.";
    dgate_queue_expired_total counter Scrape "Messages that expired before they were delivered.";
    dgate_queue_messages gauge Scrape "Messages in a queue, by state.";
    dgate_queue_messages_limit gauge Scrape "The setting max_messages of a queue.";
    dgate_request_duration_seconds histogram Resource "Time from the request head to the end of the response.";
    dgate_requests_total counter Resource "Completed requests, by status class.";
    dgate_response_bytes_total counter Resource "Bytes of response bodies.";
    dgate_retries_skipped_total counter Resource "Retries that were not made.";
    dgate_rollout_notifications_total counter Process "Rollout notification delivery attempts.";
    dgate_rollout_share_ratio gauge Scrape "Share of the clients that a candidate serves.";
    dgate_rollout_state gauge Scrape "1 for the current state of a namespace's latest rollout.";
    dgate_scheduled_runs_skipped_total counter Resource "Scheduled runs that did not start.";
    dgate_split_requests_total counter Scrape "Requests that the plugin traffic-split has sent to a service.";
    dgate_storage_deletion_records_bytes gauge Scrape "Size of the deletion records of collections with on_restore: keep_newer.";
    dgate_storage_failed gauge Scrape "1 after a failed write or sync, until the gateway restarts.";
    dgate_storage_free_bytes gauge Scrape "Free space in the file system of the storage.";
    dgate_storage_refused_writes_total counter Process "Writes rejected because of the quota or a full or read-only disk.";
    dgate_storage_size_bytes gauge Scrape "Size of the database files.";
    dgate_storage_sync_duration_seconds histogram Process "Time to make writes durable.";
    dgate_storage_used_bytes gauge Scrape "The part of the database files that is in use.";
    dgate_storage_writable gauge Scrape "1, or 0 if the disk is full or read-only, the quota is reached, or the storage has failed.";
    dgate_telemetry_dropped_total counter Resource "Spans, data points and log records that were not exported.";
    dgate_telemetry_exported_total counter Resource "Spans, data points and log records that a collector has accepted.";
    dgate_stream_bytes_total counter Scrape "Bytes sent to or received from clients on closed stream connections.";
    dgate_stream_connections_total counter Scrape "Closed stream connections, by close reason.";
    dgate_stream_open_connections gauge Scrape "Open connections of a stream.";
    dgate_token_calls_total counter Scrape "Language model calls, by how their tokens were counted.";
    dgate_token_cost_total counter Scrape "The cost of the tokens of language models, in the currency of the prices.";
    dgate_tokens_total counter Scrape "Language model tokens, by kind.";
    dgate_upstream_attempts_total counter Resource "Retries.";
    dgate_upstream_duration_seconds histogram Resource "Duration of an upstream attempt until its response headers or failure.";
    dgate_upstream_inflight_requests gauge Scrape "Requests in flight.";
    dgate_upstream_requests_total counter Resource "Attempts at an endpoint, by status class; error: missing or broken response; other: ended by the client.";
    dgate_upstream_waiting_requests gauge Scrape "Requests queued because of max_inflight.";
    dgate_worker_busy_seconds_total counter Process "Time for which a worker was busy. Its rate is the load, from 0 to 1.";
    dgate_worker_stalled gauge Process "1 while a worker is stalled.";
    dgate_worker_stalls_total counter Process "How often a worker stalled for over a second.";
    process_cpu_seconds_total counter Scrape "Total user and system CPU time spent in seconds.";
    process_max_fds gauge Scrape "Maximum number of open file descriptors.";
    process_open_fds gauge Scrape "Number of open file descriptors.";
    process_resident_memory_bytes gauge Scrape "Resident memory size in bytes.";
    process_start_time_seconds gauge Scrape "Start time of the process since unix epoch in seconds.";
}
