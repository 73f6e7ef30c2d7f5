//! The queries and bodies of the endpoints, for their handlers and the command line. The comments on fields appear in
//! the OpenAPI document.
//!
//! The command line also talks to gateways of other releases. A new field of a response is therefore an `Option`, and a
//! new field of a request is not sent while it has its default. States are strings, so that those of later releases
//! can be printed. With `#[serde(default)]` and `#[schemars(!default)]`, a response may lack fields, and the OpenAPI
//! document shows no defaults for them.

mod access;
mod bodies;
mod budgets;
mod changes;
mod cluster;
mod debug_token;
mod editing;
mod explain;
mod figures;
mod history;
mod in_flight;
mod lenient;
mod list_state;
mod logs;
mod problem;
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
pub use explain::*;
pub use figures::*;
pub use history::*;
pub use in_flight::*;
pub use list_state::*;
pub use logs::*;
pub use problem::*;
pub use queries::*;
pub use rollouts::*;
pub use settings::*;
pub use status::*;
pub use trace::*;
