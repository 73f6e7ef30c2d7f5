//! `acl`: allows or denies consumers by their groups.
//!
//! The plugin checks the authenticated consumer, so the gateway runs it after authentication.
//!
//! ```
//! use dgate_core::exchange::{Client, Identity};
//! use dgate_core::{Body, Error, Exchange, Pipeline, plugin};
//! use dgate_plugin_acl::{Acl, AclConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let stack = Pipeline::builder()
//!     .layer(plugin::new::<Acl>(AclConfig::default().allow(["staff"]))?)
//!     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
//! let mut request = http::Request::new(Body::empty());
//! let ctx = Exchange::new(Client::default());
//! let mut ann = Identity::default();
//! ann.groups = vec!["guests".into()];
//! ctx.set_identity(ann);
//! ctx.attach(&mut request);
//! let error = stack.oneshot(request).await.unwrap_err();
//! assert_eq!(Error::classify(error).status(), 403);
//! # Ok(()) }
//! ```

use dgate_core::authenticate::omits_claim;
use dgate_core::exchange::Identity;
use dgate_core::plugin::{Behavior, CacheRole, Fact, GroupRule, Placement};
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Guard, Plugin, Request, Setup, plugin,
};
use schemars::JsonSchema;
use serde::Deserialize;

/// Allows or denies requests based on the consumer's groups.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AclConfig {
    /// Allowed groups. A consumer must belong to at least one. An empty list allows every consumer
    /// that `deny` does not match.
    pub allow: Vec<String>,
    /// Denied groups. They take precedence over the allowed groups.
    pub deny: Vec<String>,
}

impl AclConfig {
    /// Adds groups to the allowlist.
    pub fn allow(mut self, groups: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.allow.extend(groups.into_iter().map(Into::into));
        self
    }

    /// Adds groups to the denylist.
    pub fn deny(mut self, groups: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.deny.extend(groups.into_iter().map(Into::into));
        self
    }
}

/// The `acl` plugin, which allows or denies consumers by group membership.
#[derive(Clone, Debug)]
pub struct Acl(
    /// Both lists are sorted.
    GroupRule,
);

impl Acl {
    /// Creates the plugin.
    ///
    /// # Errors
    /// Both `allow` and `deny` are empty.
    pub fn new(config: AclConfig) -> Result<Self, FieldError> {
        if config.allow.is_empty() && config.deny.is_empty() {
            let text = "at least one group is required in `allow` or `deny`";
            return Err(FieldError::new("", text));
        }
        let AclConfig {
            mut allow,
            mut deny,
        } = config;
        allow.sort_unstable();
        deny.sort_unstable();
        Ok(Self(GroupRule { allow, deny }))
    }

    /// Like [`GroupRule::allows`], with a binary search.
    fn allows(&self, groups: &[String]) -> bool {
        let GroupRule { allow, deny } = &self.0;
        let is_in_any = |listed: &[String]| {
            groups
                .iter()
                .any(|group| listed.binary_search(group).is_ok())
        };
        !is_in_any(deny) && (allow.is_empty() || is_in_any(allow))
    }
}

#[plugin]
impl Plugin for Acl {
    const NAME: &'static str = "acl";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    const PLACEMENT: Placement = Placement::AccessControl;
    type Config = AclConfig;

    fn new(config: AclConfig, setup: &Setup) -> Result<Self, BoxError> {
        warn_about_ineffective_settings(&config, setup);
        setup.needs("", Fact::Consumer);
        setup.declare("", Behavior::RejectsWith(ErrorKind::Forbidden.status()));
        setup.checks_groups(GroupRule {
            allow: config.allow.clone(),
            deny: config.deny.clone(),
        });
        Ok(Self::new(config)?)
    }

    fn guard(&self, ctx: &Exchange, _: &mut Request) -> Flow<Guard> {
        let reason = match ctx.identity() {
            Some(identity) if !self.0.deny.is_empty() && has_unknown_groups(identity) => {
                "the token omits the groups: configure the provider to include them (Entra ID includes at most 200)"
            }
            Some(identity) if self.allows(&identity.groups) => return Ok(Guard::Passed),
            Some(identity) => {
                ctx.trace_note(|| {
                    match identity
                        .groups
                        .iter()
                        .find(|group| self.0.deny.contains(group))
                    {
                        Some(group) => format!("the group `{group}` is in `deny`"),
                        None => format!("none of the groups {:?} is in `allow`", identity.groups),
                    }
                });
                "the consumer's groups are not allowed"
            }
            // Not 401, because this plugin does not know which credentials to request.
            None => "the request has no authenticated consumer",
        };
        Err(Error::new(ErrorKind::Forbidden).with_detail(reason).into())
    }
}

/// Whether the consumer may be in groups that its token does not list.
fn has_unknown_groups(identity: &Identity) -> bool {
    let claims = identity.metadata.as_object();
    identity.groups.is_empty() && claims.is_some_and(|claims| omits_claim(claims, "groups"))
}

/// Reports list entries that have no effect. In `deny`, they would admit the groups that they mean.
fn warn_about_ineffective_settings(config: &AclConfig, setup: &Setup) {
    for (field, groups) in [("allow", &config.allow), ("deny", &config.deny)] {
        for (index, group) in groups.iter().enumerate() {
            let detail = if is_comma_separated(group) {
                format!(
                    "`{group}` is treated as one group: use a separate list item for each group in `{field}`"
                )
            } else if is_pattern(group) {
                format!(
                    "`{group}` is a name, not a wildcard or a regular expression: list each group in `{field}`"
                )
            } else if group.trim() != group {
                format!(
                    "`{group}` starts or ends with white space, which is part of the name: remove it"
                )
            } else if field == "allow" && config.deny.contains(group) {
                format!(
                    "`{group}` is also in `deny`, which takes precedence: remove it from one list"
                )
            } else {
                continue;
            };
            let pointer = format!("/{field}/{index}");
            if field == "deny" {
                setup.warn_outdated(&pointer, &detail);
            } else {
                setup.warn(pointer, detail);
            }
        }
    }
}

/// Whether an entry looks like a wildcard or a regular expression. A path such as `/staff/admins`
/// is a group in Keycloak.
fn is_pattern(group: &str) -> bool {
    group.contains(['*', '|'])
        || group.starts_with(['^', '~'])
        || group.len() > 2 && group.starts_with('/') && group.ends_with('/')
}

/// Whether an entry looks like a comma-separated list of groups. An LDAP distinguished name, such
/// as `cn=staff,dc=example`, is a single group.
fn is_comma_separated(group: &str) -> bool {
    group.contains(',') && !group.contains('=')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_the_declared_rule_for_unsorted_lists() {
        let subset = |bits: u8| -> Vec<String> {
            let names = ["c", "a", "d", "b"].into_iter().enumerate();
            let chosen = names.filter(|(index, _)| (bits >> index) & 1 == 1);
            chosen.map(|(_, name)| name.to_owned()).collect()
        };
        for lists in 1..=u8::MAX {
            let allow = subset(lists);
            let deny = subset(lists >> 4);
            let config = AclConfig::default().allow(&allow).deny(&deny);
            let acl = Acl::new(config).unwrap();
            let rule = GroupRule { allow, deny };
            for groups in (0..16).map(subset) {
                assert_eq!(
                    acl.allows(&groups),
                    rule.allows(&groups),
                    "{rule:?} {groups:?}"
                );
            }
        }
    }
}
