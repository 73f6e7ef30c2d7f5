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

pub use bodies::*;
pub use debug_token::*;
pub use editing::*;
pub use explain::*;
pub use figures::*;
pub use history::*;
pub use queries::*;
pub use status::*;
