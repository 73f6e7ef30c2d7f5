//! Imports from DGate 1 and 2, using either a configuration file or the Admin API. Resources are
//! converted by `dgate_cli::translate`.

mod headers;
mod running;
mod settings;

pub(super) use headers::with_text_headers;
pub(super) use running::OldGateway;
pub(super) use settings::file;
