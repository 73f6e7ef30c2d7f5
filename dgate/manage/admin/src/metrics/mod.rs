//! `GET /metrics`: renders the gateway's metrics in the Prometheus or OpenMetrics format.

mod process;
mod queues;
mod rollouts;

use super::Status;
use super::blocking::run_blocking;
use super::call::{ApiResult, Call};
use super::problem::ApiError;
use axum::response::IntoResponse;
use dgate_api::messages::AnyQuery;
use dgate_core::content::weighted_items;
use dgate_gateway::Gateway;
use dgate_store::{DiskStatus, StoreError};
use dgate_telemetry::metrics::Format;
use dgate_telemetry::ring::LogRing;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use metrics::{counter, gauge};
use std::io::Write;

pub(super) async fn render(Call { shared, head, .. }: Call<AnyQuery>) -> ApiResult {
    let Some(installed) = shared.metrics.own_recorder() else {
        let media = [(header::CONTENT_TYPE, Format::Prometheus.media_type())];
        return Ok((media, "# this program uses its own metrics recorder\n").into_response());
    };
    let format = preferred_format(&head.headers);
    let gzip = accepts_gzip(&head.headers);
    // Rendering thousands of routes is slow, and must not delay `/healthz`.
    let body = run_blocking(move || {
        let text = installed.text(format, || {
            publish(&shared.gateway, &shared.status, &shared.logs)
        });
        if !gzip {
            return Ok(text.into_bytes());
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let compressed = encoder
            .write_all(text.as_bytes())
            .and_then(|()| encoder.finish());
        compressed.map_err(|_| ApiError::internal("cannot compress the metrics"))
    });
    let headers = [
        (header::CONTENT_TYPE, format.media_type()),
        (header::VARY, "Accept, Accept-Encoding"),
    ];
    let mut response = (headers, body.await?).into_response();
    if gzip {
        response
            .headers_mut()
            .insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

fn preferred_format(headers: &HeaderMap) -> Format {
    let weight = |name| quality(headers, header::ACCEPT, name).unwrap_or(0.0);
    let open_metrics = weight("application/openmetrics-text");
    if open_metrics > 0.0 && open_metrics >= weight("text/plain") {
        Format::OpenMetrics
    } else {
        Format::Prometheus
    }
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    let weight = |name| quality(headers, header::ACCEPT_ENCODING, name);
    let gzip = weight("gzip").or_else(|| weight("*"));
    gzip.is_some_and(|weight| weight > 0.0)
}

/// Returns the highest `q` value that a header assigns to `name`.
fn quality(headers: &HeaderMap, header: HeaderName, name: &str) -> Option<f32> {
    let items = headers.get_all(header).into_iter().flat_map(weighted_items);
    let matching = items.filter(|(listed, _)| listed.eq_ignore_ascii_case(name.as_bytes()));
    matching.map(|(_, weight)| weight).reduce(f32::max)
}

/// Updates the metrics that are sampled on export rather than recorded per request.
pub fn publish(gateway: &Gateway, status: &Status, logs: &LogRing) {
    let control = gateway.control();
    control.settle_candidate_reports();
    dgate_core::metrics::publish();
    dgate_server::publish_metrics();
    process::publish();
    #[cfg(feature = "js")]
    dgate_js::publish_metrics();
    #[cfg(feature = "js")]
    for ([namespace, module], bytes) in dgate_js::module_memory() {
        gauge!(target: dgate_core::metrics::CURRENT, "dgate_module_memory_bytes", "namespace" => namespace, "module" => module).set(bytes as f64);
    }
    for ((code, severity), is_raised) in status.conditions.seen() {
        gauge!("dgate_condition", "code" => code, "severity" => severity.as_str())
            .set(u8::from(is_raised));
    }
    #[cfg(feature = "cluster")]
    if let Some(cluster) = status.cluster() {
        cluster.publish_metrics();
    }
    #[cfg(feature = "tls")]
    super::certificates::publish(gateway, status);
    #[cfg(feature = "run")]
    for result in ["issued", "failed"] {
        counter!("dgate_certificate_orders_total", "result" => result).increment(0);
    }
    if let Some(disk) = control.ledger().storage().0.disk() {
        publish_storage(&disk);
        let records = control.ledger().deletion_record_sizes();
        gauge!("dgate_storage_deletion_records_bytes").set(records.bytes as f64);
    }
    if let Some(backups) = status.backups.progress() {
        let newest = backups.newest.map_or(0, |time| time.unix_timestamp());
        gauge!("dgate_backup_last_success_timestamp_seconds").set(newest as f64);
        gauge!("dgate_backup_due_timestamp_seconds").set(backups.next_at.unix_timestamp() as f64);
    }
    if let Some(store) = control.quota().store() {
        gauge!("dgate_counters_redis_up").set(u8::from(store.failure().is_none()));
    }
    counter!("dgate_broadcast_dropped_total").absolute(control.broadcasts().dropped());
    if let Some(lines) = logs.unwritten() {
        counter!("dgate_log_lines_dropped_total").absolute(lines);
    }
    let state = control.state();
    rollouts::publish(&state);
    queues::publish(control);
    let revision = state.revision().to_string();
    gauge!("dgate_config_info", "revision" => revision, "state_hash" => state.hash()).set(1);
    gauge!("dgate_clock_offset_seconds").set(dgate_core::internal::clock::system_offset_seconds());
    gauge!("dgate_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
    let reload_succeeded = status.reload_error().is_none();
    gauge!("dgate_config_last_reload_successful").set(u8::from(reload_succeeded));
}

fn publish_storage(disk: &DiskStatus) {
    // The last OTLP export follows the shutdown of the store, and must not trigger a storage alert.
    if matches!(disk.refusal, Some(StoreError::Closed)) {
        return;
    }
    let failed = matches!(disk.refusal, Some(StoreError::Failed { .. }));
    gauge!("dgate_storage_size_bytes").set(disk.size as f64);
    gauge!("dgate_storage_used_bytes").set(disk.used as f64);
    gauge!("dgate_storage_free_bytes").set(disk.free as f64);
    gauge!("dgate_storage_writable").set(u8::from(disk.refusal.is_none()));
    gauge!("dgate_storage_failed").set(u8::from(failed));
}
