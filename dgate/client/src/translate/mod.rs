//! Translates the fields of other gateways, for `dgate import` and `dgate-cli`. It does no input.

mod notes;
pub(super) mod old;
mod paths;
pub(super) mod routes;
pub(super) mod table;

pub(super) use notes::Notes;

/// The version of DGate that something was written for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    One,
    Two,
}
