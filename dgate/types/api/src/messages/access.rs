//! The response types of `GET /api/v1/access`, which lists who can reach each route and stream.

use super::changes::ChangeWarning;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The access audit result for a route or stream.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AccessItem {
    #[schemars(extend("enum" = ["route", "stream"]))]
    pub kind: String,
    /// The route or stream, as `NAMESPACE/NAME`.
    pub key: String,
    /// The host patterns. Empty if all hosts in the namespace match.
    pub hosts: Vec<String>,
    /// The path patterns. Empty for a stream.
    pub paths: Vec<String>,
    /// The HTTP methods. Empty if all methods match.
    pub methods: Vec<String>,
    /// The listener ports, if the route or stream is restricted to specific ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// The destinations of the requests, such as `service wiki`, `module shop`, `folder public`,
    /// `plugin mock` or `program`.
    pub to: Vec<String>,
    /// The kind of protection. `nobody`, `login`, `certificate` and `address` all keep out unknown
    /// clients. `code` means that a module or plugin may reject requests.
    #[schemars(extend("enum" = ["nobody", "login", "certificate", "address", "code", "everyone"]))]
    pub access: String,
    /// With `code`: whether the route has declared access control that may admit unauthenticated
    /// clients, such as `forward-auth` with `fail_open`. Otherwise, it only runs custom code.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub custom_check: bool,
    /// The access checks, in execution order.
    pub checks: Vec<AccessCheck>,
    /// The authentication bypasses that this route or stream makes possible.
    pub warnings: Vec<ChangeWarning>,
    /// What the audit could not check for bypasses, although the route may lead to protected paths.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_analyzed: Vec<String>,
    /// The path prefixes for which its services reject unauthenticated requests. `/` stands for all
    /// paths.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub require_auth: Vec<String>,
    /// The paths that `require_auth` protects, as clients send them to this route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected_paths: Option<Vec<String>>,
}

/// An access control check on a route or stream.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AccessCheck {
    /// The name of a plugin or a module, `clients` or `mtls`.
    pub name: String,
    /// Where the check is configured.
    #[schemars(extend("enum" = ["global", "domain", "namespace", "service", "route", "stream"]))]
    pub origin: String,
    /// The allowed groups or networks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// The denied groups or networks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<String>,
    /// The entry's `when` and `unless`, such as `unless paths /public/**`. Other requests skip the
    /// check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
}
