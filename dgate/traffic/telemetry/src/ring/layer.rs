//! Fills a [`LogRing`] from tracing events, independently of the other layers of the subscriber.

use super::fields::Fields;
use super::json::FieldPositions;
use crate::redaction::EventRedactor;
use crate::ring::{Line, LogRing, Origin};
use dgate_api::messages::Level;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// A tracing layer that writes events to a [`LogRing`]. It stores every event that it receives, so
/// add a filter that selects access records (target `dgate::access`), module logs
/// (`dgate::module`), and gateway warnings and errors (`dgate`).
pub struct LogLayer(Box<dyn Fn(Line) + Send + Sync>);

impl LogLayer {
    /// A layer that passes its lines to `sink`.
    pub(crate) fn new(sink: impl Fn(Line) + Send + Sync + 'static) -> Self {
        Self(Box::new(sink))
    }
}

impl LogRing {
    /// Returns a tracing layer that writes events to this ring buffer.
    pub fn layer(&self) -> LogLayer {
        let ring = self.clone();
        LogLayer::new(move |line| ring.push(line))
    }
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let meta = event.metadata();
        let level = match *meta.level() {
            tracing::Level::ERROR => Level::Error,
            tracing::Level::WARN => Level::Warn,
            tracing::Level::INFO => Level::Info,
            tracing::Level::DEBUG => Level::Debug,
            tracing::Level::TRACE => Level::Trace,
        };
        let source = match meta.target() {
            "dgate::access" => Origin::Access,
            "dgate::module" => Origin::Module,
            _ => Origin::Gateway,
        };
        let mut fields = Fields {
            text: String::with_capacity(384),
            positions: FieldPositions::default(),
            target: meta.target(),
            redactor: EventRedactor::from_event(event),
        };
        event.record(&mut fields);
        (self.0)(Line::new(level, source, fields.text, fields.positions));
    }
}
