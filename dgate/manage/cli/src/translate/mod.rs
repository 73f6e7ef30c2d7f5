//! Translates configuration from other gateways and older DGate versions, for `dgate import` and
//! the legacy `dgate-cli` command. This module reads no files and sends no requests.

pub mod nginx;
mod notes;
pub mod old;
mod paths;
pub(crate) mod routes;
pub mod table;

pub use notes::TranslationWarnings;

/// The legacy DGate version that the input was written for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OldVersion {
    One,
    Two,
}
