//! `/metrics`: the metrics of the `metrics` facade in the Prometheus text format.

use super::call::{Answer, Call};
use super::rollout_metrics;
use crate::store::{DiskStatus, StoreError};
use axum::response::IntoResponse;
use http::header;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::sync::OnceLock;
use std::time::Duration;

/// In seconds, from a cached response on loopback to the default timeout.
const BUCKETS: [f64; 15] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
];
/// Histograms keep single samples until this interval ends.
const UPKEEP: Duration = Duration::from_secs(1);

/// The metrics recorder of the process.
#[derive(Clone)]
pub struct Metrics(Option<PrometheusHandle>);

impl Metrics {
    /// Installs the recorder once per process. If the program has already installed another one, that one gets the
    /// metrics, and `/metrics` only contains a note.
    pub fn install() -> Self {
        static INSTALLED: OnceLock<Option<PrometheusHandle>> = OnceLock::new();
        let handle = INSTALLED.get_or_init(|| {
            let builder = PrometheusBuilder::new().set_buckets(&BUCKETS).ok()?;
            let handle = builder.install_recorder().ok()?;
            let kept = handle.clone();
            std::thread::Builder::new()
                .name("dgate-metrics".to_owned())
                .spawn(move || {
                    loop {
                        std::thread::sleep(UPKEEP);
                        kept.run_upkeep();
                    }
                })
                .ok()?;
            Some(handle)
        });
        Self(handle.clone())
    }
}

pub(super) async fn render(Call { shared, .. }: Call) -> Answer {
    let text = match &shared.metrics.0 {
        Some(handle) => {
            dgate_core::metrics::publish();
            #[cfg(feature = "cluster")]
            if let Some(cluster) = shared.gateway.cluster() {
                cluster.publish();
            }
            if let Some(disk) = shared.gateway.control().ledger().storage().0.disk() {
                publish_storage(&disk);
            }
            if let Some(lines) = shared.logs.unwritten() {
                metrics::counter!("dgate_log_lines_dropped_total").absolute(lines);
            }
            rollout_metrics::register();
            let text =
                handle.render() + &rollout_metrics::gauges(&shared.gateway.control().state());
            #[cfg(feature = "tls")]
            let text = text + &super::certificates::gauges(&shared.gateway);
            text
        }
        None => "# this program uses its own metrics recorder\n".to_owned(),
    };
    let media = "text/plain; version=0.0.4; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, media)], text).into_response())
}

fn publish_storage(disk: &DiskStatus) {
    let failed = matches!(disk.refusal, Some(StoreError::Failed { .. }));
    metrics::gauge!("dgate_storage_size_bytes").set(disk.size as f64);
    metrics::gauge!("dgate_storage_free_bytes").set(disk.free as f64);
    metrics::gauge!("dgate_storage_writable").set(u8::from(disk.refusal.is_none()));
    metrics::gauge!("dgate_storage_failed").set(u8::from(failed));
}
