//! Converts socket errors to JavaScript errors with Node.js error codes. `errors.ts` adds fields
//! such as `errno`.

use crate::engine::operation::OperationError;
use dgate_core::internal::upstream::DialError;
use std::io::{self, ErrorKind};

pub(super) fn node_error(code: &'static str, message: String) -> OperationError {
    OperationError {
        class: "Error",
        message,
        code: Some(code),
    }
}

/// The error code for a connection that the gateway denies, as in Node's permission model.
pub(super) const DENIED: &str = "ERR_ACCESS_DENIED";

/// Converts an I/O error. `syscall` names the failed operation, such as `read` or `write`.
pub(super) fn from_io(syscall: &str, error: &io::Error) -> OperationError {
    let code = error_code(error);
    // Errors without an OS error number come from TLS or the gateway, and already have a
    // descriptive message.
    match error.raw_os_error() {
        Some(_) if code != UNKNOWN => node_error(code, format!("{syscall} {code}")),
        _ => node_error(code, error.to_string()),
    }
}

/// Converts a connection or TLS handshake error. `address` is `host:port`.
pub(super) fn from_dial(error: DialError, host: &str, address: &str) -> OperationError {
    match error {
        DialError::Forbidden(reason) => node_error(DENIED, reason),
        DialError::Unresolved(_) => not_found(host),
        DialError::Timeout => {
            node_error("ETIMEDOUT", format!("connect ETIMEDOUT {address}: {error}"))
        }
        DialError::InvalidTls(reason) => node_error("ERR_TLS_INVALID_CONTEXT", reason),
        DialError::Certificate(fault) => node_error(certificate_code(fault.code), fault.message),
        DialError::Io(error) => {
            let mut failure = from_io("connect", &error);
            if error.raw_os_error().is_some() {
                failure.message = format!("{} {address}", failure.message);
            }
            failure
        }
    }
}

pub(super) fn not_found(host: &str) -> OperationError {
    node_error("ENOTFOUND", format!("getaddrinfo ENOTFOUND {host}"))
}

/// Maps an OpenSSL verification code to Node's code. They only differ for a host name mismatch,
/// which Node checks itself.
pub(super) fn certificate_code(openssl_code: &'static str) -> &'static str {
    match openssl_code {
        "HOSTNAME_MISMATCH" => "ERR_TLS_CERT_ALTNAME_INVALID",
        other => other,
    }
}

const UNKNOWN: &str = "EIO";

fn error_code(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::AddrNotAvailable => "EADDRNOTAVAIL",
        ErrorKind::BrokenPipe => "EPIPE",
        ErrorKind::ConnectionAborted => "ECONNABORTED",
        ErrorKind::ConnectionRefused => "ECONNREFUSED",
        ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof => "ECONNRESET",
        ErrorKind::HostUnreachable => "EHOSTUNREACH",
        ErrorKind::InvalidData => "EPROTO",
        ErrorKind::NetworkUnreachable => "ENETUNREACH",
        ErrorKind::NotConnected => "ENOTCONN",
        ErrorKind::PermissionDenied => "EACCES",
        ErrorKind::TimedOut => "ETIMEDOUT",
        _ => UNKNOWN,
    }
}
