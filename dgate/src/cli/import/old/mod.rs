//! The formats of DGate 1 and 2: their configuration file and their Admin API. `translate` has their resources.

mod running;
mod settings;

pub(super) use running::Running;
pub(super) use settings::file;
