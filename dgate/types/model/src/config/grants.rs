//! Role-based access control settings for the users, keys and tokens in `admin.auth`.

use crate::input::NAME;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Matches a hostname or IPv4 address, with an optional `*.` prefix for subdomains.
pub(super) const HOST: &str = r"^(\*\.)?[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$";
pub(super) const HOST_EXPECTED: &str = "a host such as `shop.example.com` or `*.shop.example.com`";

/// An Admin API role, for role-based access control (RBAC).
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
#[non_exhaustive]
pub enum AdminRole {
    /// Can read and perform dry runs.
    Viewer,
    /// Can read and write consumers, credentials and documents, and read usage. Cannot read other
    /// resources.
    Data,
    /// Can write resources and control rollouts, in addition to a viewer's permissions.
    Editor,
    /// Can write namespaces, roll back, create backups and change the cluster, in addition to an
    /// editor's permissions.
    Admin,
}

/// Declares a struct with additional `role`, `namespaces` and `hosts` fields, and a method that
/// returns them as [`GrantedPermissions`]. A flattened struct would not work, because the fields
/// are public API and serde does not support `flatten` with `deny_unknown_fields`.
///
/// The types and constants that these fields use must be in scope at the call site.
macro_rules! with_rights {
    ($(#[$attribute:meta])* pub struct $name:ident { $($own_fields:tt)* }) => {
        $(#[$attribute])*
        pub struct $name {
            $($own_fields)*
            /// The role: `viewer`, `data`, `editor` or `admin`. Default: `editor` with
            /// `namespaces`, and otherwise `admin`.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub role: Option<AdminRole>,
            /// Restricts the caller to these namespaces. Default: all.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            #[schemars(length(min = 1), inner(regex(pattern = NAME)))]
            pub namespaces: Option<Vec<String>>,
            /// Hosts that domains in `namespaces` may use, such as `*.shop.example.com`. Required
            /// for writing those domains.
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            #[schemars(extend("items" = {"type": "string", "pattern": HOST, "x-expect": HOST_EXPECTED}))]
            pub hosts: Vec<String>,
        }

        impl $name {
            pub(super) fn rights(&self) -> GrantedPermissions<'_> {
                GrantedPermissions {
                    role: self.role,
                    namespaces: self.namespaces.as_deref(),
                    hosts: &self.hosts,
                }
            }
        }
    };
}
pub(super) use with_rights;

with_rights! {
    /// Grants a role to tokens with a matching claim.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    #[non_exhaustive]
    pub struct AdminGrant {
        /// Name of the claim, such as `groups`. Use dots for nested claims, as in
        /// `realm_access.roles`.
        #[schemars(length(min = 1))]
        pub claim: String,
        /// The value that the claim must equal or, if the claim is a list, contain.
        #[schemars(length(min = 1))]
        pub value: String,
    }
}

impl AdminGrant {
    /// Creates a grant that gives `role` to tokens whose `claim` has the given value.
    pub fn new(claim: impl Into<String>, value: impl Into<String>, role: AdminRole) -> Self {
        Self {
            claim: claim.into(),
            value: value.into(),
            role: Some(role),
            namespaces: None,
            hosts: Vec::new(),
        }
    }
}

/// The permissions of a user, key or grant.
pub struct GrantedPermissions<'a> {
    pub(crate) role: Option<AdminRole>,
    pub namespaces: Option<&'a [String]>,
    pub hosts: &'a [String],
}

impl GrantedPermissions<'_> {
    /// Returns the configured role or its default.
    pub fn role(&self) -> AdminRole {
        self.role.unwrap_or(match self.namespaces {
            Some(_) => AdminRole::Editor,
            None => AdminRole::Admin,
        })
    }

    /// Returns the field name and an error message if the permissions are contradictory.
    pub(super) fn conflict(&self) -> Option<(&'static str, &'static str)> {
        let is_reserved = |name: &String| name == "plugins.dgate.internal";
        match self.namespaces {
            Some(_) if self.role() == AdminRole::Admin => Some((
                "role",
                "an `admin` has access to all namespaces: use `editor` or `viewer`, or remove `namespaces`",
            )),
            Some(names) if names.iter().any(is_reserved) => Some((
                "namespaces",
                "`plugins.dgate.internal` contains the plugin records of all namespaces: remove it",
            )),
            None if !self.hosts.is_empty() => Some((
                "hosts",
                "`hosts` applies only to an entry with `namespaces`: add `namespaces`, or remove `hosts`",
            )),
            _ => None,
        }
    }
}
