//! The error type for building and starting a gateway.

use crate::config::ConfigError;

/// The error returned when a gateway fails to start. The message contains one line per problem.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration cannot be read or is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Routes defined in code are invalid. Contains the path and the reason for each.
    #[error("{}", .0.iter().map(|(path, reason)| format!("route {path}: {reason}")).collect::<Vec<_>>().join("\n"))]
    Routes(Vec<(String, String)>),
    /// The storage cannot be opened or read.
    #[error("{0}")]
    Storage(String),
    /// A listener cannot be opened, or one of its files cannot be read.
    #[error("{what}: {source}")]
    Io {
        /// A description of the operation that failed.
        what: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

// `fn main() -> dgate::Result<()>` prints errors with `Debug`.
impl std::fmt::Debug for StartError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

impl StartError {
    /// Returns a `map_err` callback that adds the failed operation `what` to an I/O error.
    // Internal API, used by `dgate-program` and other DGate crates.
    #[doc(hidden)]
    pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}
