//! The messages that release 4.0 recognizes by their first words. They are a wire format in both
//! directions, so do not reword them.

use super::DiagnosticKind;

/// The start of a [`DiagnosticKind::OlderNode`] error. The node's ID follows.
pub const OLDER_NODE: &str = "the release of node";

/// The start of a [`DiagnosticKind::ChangeTooLarge`] error.
pub const CHANGE_TOO_LARGE: &str = "a change in a cluster can have";

/// The start of the warning that replacing a consumer's credentials revokes some of them. The
/// warning cannot have a `code`, which clients take for an authentication bypass.
pub const REVOKED_CREDENTIALS: &str = "this change revokes the";

/// Returns the kind of an error that has arrived as a bare message, because the cluster's leader
/// runs release 4.0.
pub fn kind_of(message: &str) -> DiagnosticKind {
    if message.starts_with(OLDER_NODE) {
        DiagnosticKind::OlderNode
    } else if message.starts_with(CHANGE_TOO_LARGE) {
        DiagnosticKind::ChangeTooLarge
    } else {
        DiagnosticKind::Other
    }
}
