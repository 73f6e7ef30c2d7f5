//! Writes log lines to stderr in a separate thread, so that a slow terminal or pipe does not block
//! workers, and keeps the latest lines in memory for `/api/v1/logs`.
//!
//! All lines pass through one `Queue`. Access records go there directly, and other lines through
//! `tracing`.

mod brief;
mod combined;
mod ecs;
mod escape;
mod event;
#[cfg(feature = "otlp")]
mod export;
mod filter;
mod format;
mod line;
mod output;
mod queue;
mod record;

use crate::ring::{LogLayer, LogRing};
use anstream::{AutoStream, ColorChoice};
pub use brief::{SourceExcerpt, SourceLines};
use dgate_core::layer::trace::access::divert;
use dgate_core::layer::trace::policy;
use dgate_model::StartError;
use dgate_model::config::{LogConfig, LogFormat};
use event::EventFormat;
use filter::TargetFilter;
use format::AccessFormatter;
use line::Style;
use parking_lot::Mutex;
use queue::{Entry, Queue};
use record::{FieldValue, Record};
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::SystemTime;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// Whether [`init`] installed the global `tracing` subscriber.
static INSTALLED: AtomicBool = AtomicBool::new(false);

/// The process's log. Its subscriber and threads cannot be replaced, so later gateways reuse it.
static LOG: Mutex<Option<(Arc<Queue>, LogRing)>> = Mutex::new(None);

/// Flushes the queued log lines when dropped.
pub struct Guard(Arc<Queue>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.finish();
    }
}

/// Starts logging. If the application has already installed a subscriber, that subscriber receives
/// all events instead.
pub fn init(config: &LogConfig) -> Result<(Guard, LogRing), StartError> {
    start(config, None)
}

/// Like [`init`], but uses the compact `dgate dev` text format, which prints each exception once
/// with a source excerpt.
pub fn init_for_development(
    config: &LogConfig,
    source_lines: SourceLines,
) -> Result<(Guard, LogRing), StartError> {
    start(config, Some(source_lines))
}

/// Sanitizes untrusted text for printing alongside the log. Control characters are escaped and
/// continuation lines are indented, so the text cannot forge a record.
pub fn printable(text: &str) -> String {
    let mut out = Vec::new();
    escape::text(&mut out, text, escape::EscapeMode::Indented, usize::MAX);
    String::from_utf8_lossy(&out).into_owned()
}

fn start(
    config: &LogConfig,
    source_lines: Option<SourceLines>,
) -> Result<(Guard, LogRing), StartError> {
    policy::restrict_addresses(config.client.into());
    let mut log = LOG.lock();
    if let Some((queue, ring)) = &*log {
        return Ok((Guard(queue.clone()), ring.clone()));
    }
    let is_text = matches!(config.format, LogFormat::Text | LogFormat::Combined);
    let is_compact = is_text && source_lines.is_some();
    let stderr_filter = match source_lines {
        Some(_) => TargetFilter::DEVELOPMENT,
        None => TargetFilter::STDERR,
    };
    let terminal = std::io::stderr().is_terminal();
    let style = Style {
        format: config.format,
        terminal: terminal || is_compact,
        is_compact,
        color: terminal && AutoStream::choice(&std::io::stderr()) != ColorChoice::Never,
    };
    let ring = LogRing::default();
    let queue =
        Queue::start(AccessFormatter::new(style), ring.clone()).map_err(StartError::io("log"))?;
    let layer = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_writer(queue.clone())
        .event_format(EventFormat {
            style,
            source_lines,
            module_failures: brief::ModuleFailures::default(),
        });
    #[cfg(feature = "otlp")]
    let layer = layer.and_then(export::ExportLayer);
    ring.set_dropped_counter({
        let queue = queue.clone();
        move || (queue.dropped(), queue.lasting_loss())
    });
    ring.set_flush_callback({
        let queue = queue.clone();
        move || _ = queue.collect()
    });
    let ring_layer = LogLayer::new({
        let queue = queue.clone();
        move |line| queue.push(Entry::Ring(Box::new(line)))
    });
    let installed = tracing_subscriber::registry()
        .with(layer.with_filter(stderr_filter))
        .with(ring_layer.with_filter(TargetFilter::RING))
        .try_init();
    if installed.is_ok() {
        INSTALLED.store(true, Relaxed);
        let queue = queue.clone();
        divert(move |record| queue.push(Entry::Access(SystemTime::now(), record)));
    }
    apply_volume(config);
    *log = Some((queue.clone(), ring.clone()));
    Ok((Guard(queue), ring))
}

/// Applies the settings that can change while the gateway runs: all except the format.
pub fn apply(config: &LogConfig) {
    policy::set_addresses(config.client.into());
    apply_volume(config);
}

/// Applies `log.access`, and `log.level` unless the application has its own subscriber.
fn apply_volume(config: &LogConfig) {
    policy::set_sample_rate(config.access.then_some(config.sample.0));
    if INSTALLED.load(Relaxed) {
        filter::set_level(config.level);
    }
}

/// Writes a fatal error to stderr immediately as a single record. Works without [`init`].
pub fn fatal(format: LogFormat, error: &str, hint: Option<&str>) {
    let mut record = Record::new(SystemTime::now(), tracing::Level::ERROR, "dgate");
    record.add("message", FieldValue::Bare(error.into()));
    if let Some(hint) = hint {
        record.add("hint", FieldValue::Quoted(hint.into()));
    }
    let mut out = Vec::new();
    Style::plain(format).write(&mut out, &record);
    // There is no other place to report the error.
    let _ = std::io::stderr().write_all(&out);
}
