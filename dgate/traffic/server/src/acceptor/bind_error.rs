//! Errors from binding a listener. The operating system reports a privileged port and an unreadable
//! file alike, so the error for a port carries a marker that lets the command line give the right
//! hint.

use std::fmt::Display;
use std::io::{Error, ErrorKind};

const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct PrivilegedPort(String);

/// Whether a listener failed because the process may not bind ports below 1024.
pub fn is_privileged_port(error: &Error) -> bool {
    error
        .get_ref()
        .is_some_and(|inner| inner.is::<PrivilegedPort>())
}

/// Marks an error from binding `port` if a missing privilege caused it.
pub(super) fn classify(error: Error, port: u16) -> Error {
    if error.kind() == ErrorKind::PermissionDenied && port < FIRST_UNPRIVILEGED_PORT {
        return Error::new(error.kind(), PrivilegedPort(error.to_string()));
    }
    error
}

/// Adds the listener's address to the message.
pub(crate) fn with_address(error: &Error, address: &impl Display) -> Error {
    let message = format!("cannot listen on {address}: {error}");
    if is_privileged_port(error) {
        return Error::new(error.kind(), PrivilegedPort(message));
    }
    Error::new(error.kind(), message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_denied_low_port_needs_a_privilege() {
        for (kind, port, expected) in [
            (ErrorKind::PermissionDenied, 443, true),
            (ErrorKind::PermissionDenied, 8443, false),
            (ErrorKind::AddrInUse, 443, false),
        ] {
            let error = with_address(&classify(kind.into(), port), &port);
            assert_eq!(is_privileged_port(&error), expected, "{error}");
            assert_eq!(error.kind(), kind);
        }
        assert!(!is_privileged_port(&ErrorKind::PermissionDenied.into()));
    }
}
