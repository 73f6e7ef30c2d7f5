//! The queries and bodies of the endpoints, for their handlers and the command line. The comments on fields appear in
//! the OpenAPI document.
//!
//! The command line also talks to gateways of other releases. A new field of a response is therefore an `Option`, and a
//! new field of a request is not sent while it has its default.

mod bodies;
mod debug_token;
mod editing;
mod explain;
mod figures;
mod history;
mod queries;
mod status;

pub(crate) use bodies::*;
pub(crate) use debug_token::*;
pub(crate) use editing::*;
pub(crate) use explain::*;
pub(crate) use figures::*;
pub(crate) use history::*;
pub(crate) use queries::*;
pub(crate) use status::*;
