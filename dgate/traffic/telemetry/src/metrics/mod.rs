//! Records values from the `metrics` facade for Prometheus scrapes and OTLP export.

mod catalog;
mod per_gateway;
mod recorder;
#[cfg(feature = "otlp")]
mod snapshot;
mod text;

#[cfg(feature = "otlp")]
pub(crate) use snapshot::{MetricSnapshot, Sample, read};
pub use text::Format;

use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How often the series of deleted resources are removed if nobody scrapes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The process-wide metrics recorder.
#[derive(Clone)]
pub struct Metrics(Option<Arc<InstalledRecorder>>);

/// DGate's recorder, after it has been installed as the global recorder.
pub struct InstalledRecorder {
    /// Serializes scrapes, because each one updates some series before reading them.
    scraping: Mutex<()>,
}

/// Process-wide: the `metrics` facade has one global recorder.
static INSTALLED: OnceLock<Option<Arc<InstalledRecorder>>> = OnceLock::new();

impl Metrics {
    /// Returns the result of [`Self::install`], if it was called. Used by this crate's OTLP
    /// exporter and by `dgate-program`.
    pub fn installed() -> Option<Self> {
        INSTALLED.get().cloned().map(Self)
    }

    /// Installs the metrics recorder, once per process. If your application has already installed a
    /// recorder, metrics go there instead and `/metrics` contains only a note.
    pub fn install() -> Self {
        let installed = INSTALLED.get_or_init(|| {
            metrics::set_global_recorder(per_gateway::PerGateway).ok()?;
            let sweep = || {
                loop {
                    std::thread::sleep(SWEEP_INTERVAL);
                    per_gateway::sweep();
                }
            };
            // Without the thread, each scrape still removes series.
            let _ = std::thread::Builder::new()
                .name("dgate-metrics".to_owned())
                .spawn(sweep);
            Some(Arc::new(InstalledRecorder {
                scraping: Mutex::default(),
            }))
        });
        Self(installed.clone())
    }

    /// Returns DGate's recorder, or `None` if the application installed its own. Used by
    /// `dgate-admin`.
    pub fn own_recorder(&self) -> Option<Arc<InstalledRecorder>> {
        self.0.clone()
    }
}

impl InstalledRecorder {
    /// Renders a scrape response. `publish` updates the metrics that are computed at scrape time.
    pub fn text(&self, format: Format, publish: impl FnOnce()) -> String {
        let _scraping = self.scraping.lock();
        publish();
        text::write(per_gateway::scrape(), per_gateway::help, format)
    }
}
