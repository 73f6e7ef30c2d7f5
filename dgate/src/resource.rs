//! Resources, such as routes and services. The manual's configuration reference lists their fields.
//!
//! A [`Key`] identifies a resource. [`read_bundle`] reads resources from YAML or JSON, and
//! [`control`](crate::control) applies them.

pub use dgate_model::resource::{Key, Kind, TrailingSlash};
pub use dgate_program::control::{Bundle, read_bundle};
