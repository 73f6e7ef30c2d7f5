//! The cause of an error, or of a response that the gateway or a plugin generates itself.
//!
//! The code that makes a decision creates the cause. The access log, `dgate trace`,
//! `dgate explain` and the dashboard only display it, as `cause`. Clients never see it.

use std::borrow::Cow;
use std::fmt;

/// The setting, plugin or party that is responsible for a response, and why it applies. Insert it
/// into a response's extensions to set `cause` in the access log and in traces.
///
/// ```
/// use dgate_core::{Response, reply::ResponseCause};
///
/// let mut response = Response::default();
/// let cause = ResponseCause::from_plugin("maintenance", "the shop is closed");
/// assert_eq!(cause.to_string(), "plugin `maintenance`: the shop is closed");
/// response.extensions_mut().insert(cause);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseCause {
    responsible: Cow<'static, str>,
    reason: Cow<'static, str>,
}

impl ResponseCause {
    /// Creates a cause. `responsible` is a phrase such as ``"`max_inflight` of the service"``.
    /// The access log shows `reason`, so it must not contain request data.
    pub fn new(
        responsible: impl Into<Cow<'static, str>>,
        reason: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self {
            responsible: responsible.into(),
            reason: reason.into(),
        }
    }

    /// Creates a cause for which the named plugin is responsible.
    pub fn from_plugin(name: &str, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::new(format!("plugin `{name}`"), reason)
    }

    /// The responsible setting, plugin or party.
    pub fn responsible(&self) -> &str {
        &self.responsible
    }
}

impl fmt::Display for ResponseCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.responsible, self.reason)
    }
}
