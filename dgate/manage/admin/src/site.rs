//! Rewrites the namespace `app` to `default` in Admin API requests.
//!
//! `dgate serve --domain` creates a "site" (a domain, route and service) in `default`, and `app` is
//! a compatibility [alias](dgate_model::site) for it. [`Call`](super::call::Call) resolves the
//! alias in the path, query and body, so handlers see only `default`.

use super::auth::caller;
use super::bundle_tree::in_namespace;
use dgate_api::endpoints::{
    APPLY, APPLY_WITH_ROLLOUTS, DELETE_RESOURCE, PATCH_RESOURCE, PUT_RESOURCE, START_ROLLOUT,
};
use dgate_api::messages::Deletion;
use dgate_api::parse_flag;
use dgate_control::{ChangeSet, Control, Op};
use dgate_core::query;
use dgate_model::config::{Diagnostic, Node, Value};
use dgate_model::resource::{Key, Kind, State};
use dgate_model::site::{self, DEFAULT, NAME as ALIAS, Origin};
use http::request::Parts;
use http::{Uri, header};
use std::borrow::Cow;
use std::sync::Arc;

/// Query parameters with values of the form `NAMESPACE/NAME`.
const KEY_PARAMETERS: [&str; 5] = ["cursor", "key", "module", "route", "service"];

/// Flags that make a bundle define its namespaces' entire contents. They disable the alias, because
/// `app` covers only part of `default`.
const WHOLE_NAMESPACE_FLAGS: [&str; 3] = ["bypass_document_validation", "prune", "restore"];

/// Resolves the alias for one request.
pub(super) struct SiteAlias {
    state: Arc<State>,
    /// Whether a real `app` namespace exists that has not yet been used to refer to the site. The
    /// alias then applies only to requests that concern the site, and other resources are stored in
    /// `app` itself.
    has_separate_namespace: bool,
    body_kind: BodyKind,
}

/// The kind of request body, which determines how it is rewritten.
enum BodyKind {
    /// A body that needs no rewriting.
    Other,
    Bundle,
    Rollout,
    /// A single resource, addressed through the alias.
    Resource(ResourceWrite),
}

/// A `PUT` or a `PATCH` of a resource.
struct ResourceWrite {
    kind: Kind,
    name: String,
    is_put: bool,
    /// Whether the request has `If-Match`, which shows that the client has read the resource it
    /// overwrites.
    is_conditional: bool,
}

impl SiteAlias {
    /// Returns `None` if the alias is inactive or the caller has no grant for `default`.
    pub(super) fn find(control: &Control) -> Option<Self> {
        let state = control.state();
        if !site::has_alias(&state) || caller().require_namespace(DEFAULT, ALIAS).is_err() {
            return None;
        }
        Some(Self {
            has_separate_namespace: site::is_undecided(&state),
            state,
            body_kind: BodyKind::Other,
        })
    }

    /// Rewrites the path parameters and records the kind of body. `body` parses the request body on
    /// demand.
    pub(super) fn resolve_path(
        &mut self,
        endpoint: &str,
        head: &Parts,
        path: &mut [(String, String)],
        body: &dyn Fn() -> Option<Node>,
    ) {
        let is_bundle = endpoint == APPLY.name;
        if is_bundle || endpoint == START_ROLLOUT.name || endpoint == APPLY_WITH_ROLLOUTS.name {
            if !replaces_namespaces(&head.uri) {
                self.body_kind = if is_bundle {
                    BodyKind::Bundle
                } else {
                    BodyKind::Rollout
                };
            }
            return;
        }
        let path_parameter = |name: &str| {
            let parameter = path.iter().find(|(known, _)| known == name);
            parameter.map(|(_, value)| value.as_str())
        };
        let kind = path_parameter("kind").and_then(Kind::parse);
        let is_namespace = kind == Some(Kind::Namespace);
        let parameter = if is_namespace { "name" } else { "namespace" };
        if path_parameter(parameter) != Some(ALIAS) {
            return;
        }
        let name = path_parameter("name").unwrap_or_default();
        let is_put = endpoint == PUT_RESOURCE.name;
        let is_delete = endpoint == DELETE_RESOURCE.name;
        let is_conditional = head.headers.contains_key(header::IF_MATCH);
        let may_create = is_put && !is_conditional;
        let resolves_to_default = match kind {
            // A new namespace without plugins is really created as `app`. Deletion never targets
            // `default`, which contains more than the site.
            Some(Kind::Namespace) if may_create => {
                body().is_some_and(|body| site::has_plugins(&body))
            }
            Some(Kind::Namespace) => !is_delete,
            Some(kind) if is_delete => {
                !self.has_separate_namespace && !site::is_unrelated(&self.state, kind, name)
            }
            _ if !self.has_separate_namespace => true,
            _ if may_create => body().is_some_and(|body| site::uses_service(&body)),
            Some(kind) => site::is_site(kind, name),
            None => false,
        };
        if !resolves_to_default {
            return;
        }
        if let Some(kind) = kind
            && (is_put || endpoint == PATCH_RESOURCE.name)
        {
            self.body_kind = BodyKind::Resource(ResourceWrite {
                kind,
                name: name.to_owned(),
                is_put,
                is_conditional,
            });
        }
        for (name, value) in path {
            if name == parameter {
                DEFAULT.clone_into(value);
            }
        }
    }

    /// Resolves the namespace of a filter in the body.
    pub(super) fn resolve_name(&self, namespace: &mut String) {
        if namespace == ALIAS && !self.has_separate_namespace {
            DEFAULT.clone_into(namespace);
        }
    }

    /// Returns the URI with the alias resolved in its query.
    pub(super) fn resolve_query(&self, uri: &Uri) -> Uri {
        let Some(text) = uri.query().filter(|_| !self.has_separate_namespace) else {
            return uri.clone();
        };
        let pairs: Vec<_> = text.split('&').map(resolve_parameter).collect();
        let resolved = format!("{}?{}", uri.path(), pairs.join("&"));
        resolved.parse().unwrap_or_else(|_| uri.clone())
    }

    /// Whether [`Self::resolve_body`] may change the body.
    pub(super) fn applies_to_body(&self) -> bool {
        !matches!(self.body_kind, BodyKind::Other)
    }

    pub(super) fn resolve_body(&self, mut body: Node) -> Result<Node, Vec<Diagnostic>> {
        match &self.body_kind {
            BodyKind::Other => {}
            BodyKind::Bundle => {
                if let Some(resolved) = self.resolve_bundle(&body)? {
                    body = resolved;
                    resolve_deletions(&mut body);
                }
            }
            BodyKind::Rollout => self.resolve_rollout(&mut body)?,
            BodyKind::Resource(write) if write.kind == Kind::Namespace => {
                self.resolve_namespace(write, &mut body);
            }
            BodyKind::Resource(write) => self.resolve_resource(write, &mut body)?,
        }
        Ok(body)
    }

    /// Returns the rewritten bundle, or `None` if it is unchanged.
    fn resolve_bundle(&self, bundle: &Node) -> Result<Option<Node>, Vec<Diagnostic>> {
        Ok(
            match site::resolve_bundle(&self.state, bundle, Origin::Request)? {
                Cow::Owned(resolved) => Some(resolved),
                Cow::Borrowed(_) => None,
            },
        )
    }

    fn resolve_namespace(&self, write: &ResourceWrite, body: &mut Node) {
        site::resolve_field(body, "name");
        site::keep_default_tags(&self.state, body);
        if !write.is_conditional {
            site::keep_default_plugins(&self.state, body);
        }
    }

    /// Rewrites the body of a `PUT` or `PATCH`. An unconditional `PUT` is rejected if it would
    /// overwrite a resource in `default` that is unrelated to the site.
    fn resolve_resource(
        &self,
        write: &ResourceWrite,
        body: &mut Node,
    ) -> Result<(), Vec<Diagnostic>> {
        let kind = write.kind;
        let name = write.name.as_str();
        site::resolve_field(body, "namespace");
        if !write.is_put {
            if site::is_site(kind, name) {
                site::complete_site_patch(&self.state, kind, body);
            }
        } else if !site::is_unrelated(&self.state, kind, name) {
            site::complete_replacement(&self.state, kind, name, body);
        } else if !write.is_conditional {
            return Err(vec![site::name_is_taken(kind, name, "", body)]);
        }
        Ok(())
    }

    fn resolve_rollout(&self, body: &mut Node) -> Result<(), Vec<Diagnostic>> {
        let Some(mut changes) = body.get("changes").cloned() else {
            return Ok(());
        };
        if body.get("namespace").and_then(Node::as_str) == Some(ALIAS) {
            changes = in_namespace(changes, ALIAS);
        }
        if let Some(resolved) = self.resolve_bundle(&changes)? {
            site::resolve_field(body, "namespace");
            body.set(&["changes"], resolved);
        }
        Ok(())
    }
}

fn replaces_namespaces(uri: &Uri) -> bool {
    query::parameters(uri.query().unwrap_or_default()).any(|parameter| {
        WHOLE_NAMESPACE_FLAGS.contains(&&*parameter.name())
            && parse_flag(&parameter.value()).is_ok_and(|is_set| is_set)
    })
}

/// Rewrites one `name=value` query pair, preserving its percent-encoding.
fn resolve_parameter(pair: &str) -> String {
    let Some((name, value)) = pair.split_once('=') else {
        return pair.to_owned();
    };
    let Some(rest) = value.strip_prefix(ALIAS) else {
        return pair.to_owned();
    };
    let is_namespace = name == "namespace" && rest.is_empty();
    let is_key = KEY_PARAMETERS.contains(&name) && query::decode(rest).starts_with('/');
    if is_namespace || is_key {
        return format!("{name}={DEFAULT}{rest}");
    }
    pair.to_owned()
}

/// Resolves the alias in the bundle's `x-delete` list.
fn resolve_deletions(bundle: &mut Node) {
    let Some(mut list) = bundle.get(Deletion::FIELD).cloned() else {
        return;
    };
    let Value::List(deletions) = &mut list.value else {
        return;
    };
    for deletion in deletions {
        let key = deletion.get("key").and_then(Node::as_str);
        if let Some((ALIAS, name)) = key.and_then(|key| key.split_once('/')) {
            let resolved = Value::String(format!("{DEFAULT}/{name}"));
            deletion.set(&["key"], Node::new(resolved));
        }
    }
    bundle.set(&[Deletion::FIELD], list);
}

/// Builds the change that deletes a resource. A cascading deletion of the alias deletes the site's
/// resources.
pub(super) fn deletion(alias: Option<&SiteAlias>, key: Key, cascade: bool) -> ChangeSet {
    match alias {
        Some(alias) if cascade && !alias.has_separate_namespace && key == Key::namespace(ALIAS) => {
            let mut keys = site::removable(&alias.state);
            if alias.state.get(&key).is_some() {
                keys.push(key);
            }
            ChangeSet {
                ops: keys.into_iter().map(Op::Delete).collect(),
                ..ChangeSet::default()
            }
        }
        _ => ChangeSet::delete(key),
    }
}
