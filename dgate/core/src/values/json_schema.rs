//! Compiles user-supplied JSON Schemas for collections and request bodies.

pub use dgate_schema::{
    GuardedValidator, are_items_unique, can_explain, can_list_errors, compile, recursion_problem,
    unchecked_formats,
};
