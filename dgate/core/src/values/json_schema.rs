//! Compiles the JSON Schemas of users, for collections and for request bodies.

pub use dgate_schema::{can_explain, compile};
