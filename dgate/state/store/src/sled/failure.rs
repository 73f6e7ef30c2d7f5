//! Errors from opening a store. They distinguish corrupt data from transient I/O failures.

use super::engine;
use std::io::{self, ErrorKind};

/// The failure of one attempt to open or compact a store.
#[derive(Debug)]
pub(super) enum OpenFailure {
    /// The files are readable, but their content is corrupt.
    Damaged(String),
    /// The store has this unsupported format version.
    Version(String),
    /// Another process has sled's log open.
    Locked,
    /// An I/O error, which does not imply corruption.
    Io(io::Error),
}

impl From<io::Error> for OpenFailure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<engine::Error> for OpenFailure {
    fn from(error: engine::Error) -> Self {
        let is_damage = |error: &io::Error| {
            matches!(
                error.kind(),
                ErrorKind::UnexpectedEof | ErrorKind::InvalidData
            )
        };
        match error {
            // sled has no error kind for this.
            engine::Error::Io(error) if error.to_string().contains("could not acquire lock") => {
                Self::Locked
            }
            engine::Error::Io(error) if !is_damage(&error) => Self::Io(error),
            engine::Error::Unsupported(found) => Self::Version(found),
            other => Self::Damaged(other.to_string()),
        }
    }
}

/// Formats a checksum error. It includes only the entry's key, because the value may be secret.
pub(super) fn checksum_error_message(stored: &[u8]) -> String {
    let key = stored.get(1..).unwrap_or_default().escape_ascii();
    format!("the checksum of `{key}` does not match")
}
