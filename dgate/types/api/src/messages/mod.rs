//! The Admin API's query and body types, shared by the handlers and the CLI. Field comments appear
//! in the OpenAPI document.
//!
//! The CLI must work with gateways of other releases. New response fields are therefore optional,
//! and new request fields are omitted when they have their default value. States are strings, so
//! that the CLI can print values added by later releases. Combining `#[serde(default)]` with
//! `#[schemars(!default)]` tolerates missing response fields without documenting defaults for them.

mod access;
mod bodies;
mod budgets;
mod changes;
mod cluster;
mod debug_token;
mod editing;
mod endpoint_states;
mod exceptions;
mod explain;
mod figures;
mod history;
mod in_flight;
mod lenient;
mod list_state;
mod logs;
mod placement;
mod problem;
mod profile;
mod queries;
mod rollouts;
mod settings;
mod status;
mod trace;

pub use access::*;
pub use bodies::*;
pub use budgets::*;
pub use changes::*;
pub use cluster::*;
pub use debug_token::*;
pub use editing::*;
pub use endpoint_states::*;
pub use exceptions::*;
pub use explain::*;
pub use figures::*;
pub use history::*;
pub use in_flight::*;
pub use list_state::*;
pub use logs::*;
pub use placement::*;
pub use problem::*;
pub use profile::*;
pub use queries::*;
pub use rollouts::*;
pub use settings::*;
pub use status::*;
pub use trace::*;
