//! Errors and warnings from compiling resources into a snapshot. The ledger converts errors into
//! rejections, and returns warnings with the result of a change.

use crate::input::{Diagnostic, DiagnosticKind, Span};
use crate::resource::Key;

/// An error in the configuration.
#[derive(Clone, Debug)]
pub struct Problem {
    /// The resource with the error.
    pub key: Key,
    /// A related resource: either the other side of a conflict (possibly the new resource), or a
    /// missing resource that a plugin refers to.
    pub other: Option<Key>,
    /// The JSON pointer to the invalid field within the resource.
    pub pointer: String,
    /// A description of the problem.
    pub detail: String,
    /// Whether the resource is invalid or conflicts with another resource.
    pub kind: ProblemKind,
    /// The kind of the diagnostic that reports the problem.
    pub diagnostic_kind: DiagnosticKind,
    /// The error's position in the module source that `pointer` refers to.
    pub source_position: Option<Span>,
}

impl Problem {
    /// An invalid value at a JSON pointer of a resource.
    pub fn invalid(key: &Key, pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            key: key.clone(),
            other: None,
            pointer: pointer.into(),
            detail: detail.into(),
            kind: ProblemKind::Invalid,
            diagnostic_kind: DiagnosticKind::Other,
            source_position: None,
        }
    }

    /// Attributes an error in a resource's fields to the resource.
    pub fn from_diagnostic(key: &Key, error: Diagnostic) -> Self {
        Self {
            diagnostic_kind: error.kind,
            source_position: error.source_position,
            ..Self::invalid(key, error.pointer, error.detail)
        }
    }
}

/// The kind of a problem, which determines the status of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// The resource is invalid or refers to a missing resource. Reported as 422.
    Invalid,
    /// The resource conflicts with another resource. Reported as 409.
    Conflict,
}

/// Why a state is compiled, which decides how modules that fail to load are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompileReason {
    /// A change that can be rejected. After a module has exceeded its CPU limit, no more modules
    /// are loaded, because each could take as long.
    Change,
    /// A state that must be served. Every module is loaded, unless it has failed before.
    Stored,
    /// Like `Stored`, but modules that have failed before are loaded again.
    Retry,
}

/// A warning about a valid resource that probably does not work as intended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The resource that the warning concerns, such as a module, route or service. Certificate
    /// warnings refer to the domain.
    pub key: Key,
    /// The message. It starts with `LINE:COLUMN: ` if it refers to a position in the source.
    pub detail: String,
}

/// An access audit finding: a way for unauthenticated clients to bypass access control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessFinding {
    /// The public route or stream, and the warning message.
    pub warning: Warning,
    /// [`Self::AUTH_BYPASS`] or [`Self::OPENED`].
    pub code: &'static str,
    /// The protected route, plugin or module that is bypassed. A route in another namespace is
    /// written as `NAMESPACE/NAME`.
    pub around: String,
    /// The method of an example request that bypasses access control. `None` for a stream.
    pub method: Option<String>,
    /// The URL of that request, if one can be built.
    pub url: Option<String>,
    /// Whether the public route or stream comes from a Kubernetes object, and so cannot get a tag.
    pub is_from_kubernetes: bool,
}

impl AccessFinding {
    /// An authentication bypass: a public route reaches the same destination as a protected one.
    /// Reported for as long as it exists.
    pub const AUTH_BYPASS: &'static str = "side_door";
    /// A change made a protected route public. Reported only for that change.
    pub const OPENED: &'static str = "opened";

    /// Whether new input with this finding is rejected.
    pub fn is_error(&self) -> bool {
        self.code == Self::AUTH_BYPASS
    }

    /// Returns the protected route's namespace if it differs from the public route's. Viewing the
    /// finding requires access to both.
    pub fn other_namespace(&self) -> Option<&str> {
        self.around.split_once('/').map(|(namespace, _)| namespace)
    }
}
