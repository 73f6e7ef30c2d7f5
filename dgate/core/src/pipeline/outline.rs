//! Describes the layers inside a pipeline, so that a new outer layer can warn about an unsafe order
//! when the stack is built, such as a cache that responds before authentication.

use super::requirements::Requirements;
use std::fmt::Arguments;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tracing::subscriber::NoSubscriber;

/// The visible contents of a stack. Third-party services hide what is inside them.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Outline {
    pub(crate) end: End,
    /// The name of the outermost plugin that declares authentication or access control.
    pub(crate) authentication: Option<&'static str>,
    pub(crate) requirements: Requirements,
}

/// What a stack is known to end in.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum End {
    /// An arbitrary service or `Answer`, which may contain further layers.
    #[default]
    Unknown,
    /// An upstream, a `Pipeline::handler` or a `Pipeline::end`.
    Declared,
    /// The gateway's router.
    Router,
}

impl From<End> for Outline {
    fn from(end: End) -> Self {
        Self {
            end,
            ..Self::default()
        }
    }
}

impl Outline {
    /// Adds an outer authentication plugin, if there is one.
    pub(crate) fn with_outer_authentication(
        mut self,
        authentication: Option<&'static str>,
    ) -> Self {
        self.authentication = authentication.or(self.authentication);
        self
    }

    /// Combines the outline of a layer with the outline of its inner stack.
    pub(crate) fn around(mut self, inner: Self) -> Self {
        self.requirements.merge(&inner.requirements);
        Self {
            end: if self.end == End::Unknown {
                inner.end
            } else {
                self.end
            },
            authentication: self.authentication.or(inner.authentication),
            requirements: self.requirements,
        }
    }
}

/// Limits a layer and its clones to one warning, because axum applies a layer to every route.
#[derive(Clone, Default)]
pub(crate) struct WarnOnce(Arc<AtomicBool>);

impl WarnOnce {
    /// Creates a limit that allows no warning.
    pub(crate) fn spent() -> Self {
        Self(Arc::new(true.into()))
    }

    pub(crate) fn warn(&self, detail: Arguments<'_>) {
        if !self.0.swap(true, Relaxed) {
            warn_developer("possible error in the order of layers", detail);
        }
    }
}

/// Logs a warning about a stack. Without a subscriber it goes to stderr, because applications often
/// build their stacks before logging is set up.
pub(crate) fn warn_developer(message: &str, detail: Arguments<'_>) {
    if tracing::dispatcher::get_default(|log| log.is::<NoSubscriber>()) {
        eprintln!("dgate: warning: {detail}");
    } else {
        tracing::warn!(target: "dgate::pipeline", %detail, "{message}");
    }
}
