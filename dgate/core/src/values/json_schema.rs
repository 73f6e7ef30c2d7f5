//! Compiles user-supplied JSON Schemas for collections and request bodies.

pub use dgate_schema::{GuardedValidator, can_explain, compile, unchecked_formats};
