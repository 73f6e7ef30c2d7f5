//! Parses configuration and reports its errors.
//!
//! A gateway takes its configuration from [`Builder::config_file`](crate::Builder::config_file) or
//! [`Builder::config_yaml`](crate::Builder::config_yaml), and the manual's configuration reference
//! describes every field. [`parse`] builds a tree with source positions, so that each
//! [`Diagnostic`] names a line.
//!
//! ```
//! use dgate::config::{Format, parse};
//! use dgate::resource::read_bundle;
//!
//! let tree = parse("routes:\n  - name: shop\n    pahts: [/]\n", Format::Yaml).expect("valid YAML");
//! let errors = read_bundle(&tree).expect_err("a misspelled field");
//! assert!(errors.iter().any(|error| error.render("shop.yaml").starts_with("shop.yaml:3:5")));
//! ```
//!
//! [`AdminAuth`] is the authentication of an Admin API that your code configures.

pub use dgate_model::config::{
    AdminAuth, AdminGrant, AdminKey, AdminRole, AdminUser, ConfigError, Diagnostic, Format, Jwt,
    JwtAlgorithm, Key, Node, Problem, SecretText, Span, Value, parse,
};
pub use dgate_model::input::{DiagnosticKind, Reference};
