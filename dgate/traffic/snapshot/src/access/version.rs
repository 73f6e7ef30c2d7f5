//! The access audit's view of one namespace version, which is either live or a rollout's candidate.
//! Computes the access level of routes, and routes sample requests.

use super::conditions::ConditionSample;
use crate::destination::Destination;
use crate::order::{AccessLevel, Check};
use crate::router::{Audience, Conditions, RequestFields};
use crate::table::Table;
use crate::{CompiledRoute, Snapshot};
use dgate_core::consumer::Consumers;
use http::Method;
use std::rc::Rc;
use std::sync::Arc;

/// The routes of a namespace, with the domains of their snapshot.
#[derive(Clone, Copy)]
pub(super) struct NamespaceVersion<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) table: &'a Table,
}

/// A sample request.
#[derive(Clone)]
pub(super) struct Probe {
    pub(super) method: Method,
    pub(super) host: String,
    /// The listener's port. 0 represents any port that no route lists.
    pub(super) port: u16,
    pub(super) path: String,
    pub(super) conditions: Rc<ConditionSample>,
}

impl Probe {
    pub(super) fn with_path(&self, path: &str) -> Self {
        Self {
            path: path.to_owned(),
            ..self.clone()
        }
    }

    /// Returns whether the request meets a route's conditions, ignoring `clients`.
    fn meets(&self, conditions: &Conditions) -> bool {
        let query = self.conditions.query();
        conditions.audience.includes_port(self.port)
            && conditions
                .matchers
                .matches(&self.conditions.headers, query.as_deref())
            && conditions.accepts_query_string(query.as_deref())
    }

    /// Returns the route selected for an unauthenticated client. The client is assumed to be in the
    /// `clients` list of `allowlisted_route`.
    pub(super) fn route_in<'t>(
        &self,
        table: &'t Table,
        allowlisted_route: Option<&CompiledRoute>,
    ) -> Option<&'t CompiledRoute> {
        self.search(table, &|conditions, route| {
            conditions.is_none_or(|conditions| {
                let is_listed =
                    allowlisted_route.is_some_and(|candidate| std::ptr::eq(candidate, &**route));
                self.meets(conditions) && (is_listed || conditions.audience.allows_any_client())
            })
        })
    }

    /// Returns whether the request is rejected as [ambiguous](crate::ambiguity), because it misses
    /// a protected route only by letter case or a trailing slash.
    pub(super) fn is_ambiguous_in(&self, table: &Table) -> bool {
        let path = dgate_pattern::path::normalize(&self.path);
        let applies = |conditions: Option<&Conditions>, _: &Arc<CompiledRoute>| {
            conditions.is_none_or(|all| self.meets(all) && all.audience.allows_any_client())
        };
        let router = &table.router;
        let query = self.conditions.query();
        let fields = Some(RequestFields {
            headers: &self.conditions.headers,
            query: query.as_deref(),
        });
        let Ok(selected) =
            router.search_with_fields(&self.host, &self.method, &path, fields, &applies)
        else {
            return false;
        };
        let is_stricter = |conditions: Option<&Conditions>, other: &Arc<CompiledRoute>| {
            applies(conditions, other) && table.is_stricter(other, selected.value())
        };
        router
            .search_ignoring_case(
                &self.host,
                &self.method,
                &path,
                fields,
                Some(&selected),
                &is_stricter,
            )
            .is_some()
    }

    /// Returns whether the request matches `route`, ignoring `clients` and routes with higher
    /// precedence.
    pub(super) fn matches_route(&self, table: &Table, route: &CompiledRoute) -> bool {
        let found = self.search(table, &|conditions, other| {
            std::ptr::eq(route, &**other) && conditions.is_none_or(|all| self.meets(all))
        });
        found.is_some()
    }

    /// Returns whether the request matches a route to `destination` other than `except`, ignoring
    /// precedence.
    pub(super) fn matches_route_to(
        &self,
        table: &Table,
        destination: &Destination,
        except: Option<&CompiledRoute>,
    ) -> bool {
        let found = self.search(table, &|conditions, route| {
            except.is_none_or(|except| !std::ptr::eq(except, &**route))
                && route
                    .destinations
                    .iter()
                    .any(|candidate| candidate.overlaps(destination))
                && conditions.is_none_or(|all| self.meets(all))
        });
        found.is_some()
    }

    /// Returns the request's path parameters on `route`, still percent-encoded.
    pub(super) fn parameters_on(
        &self,
        table: &Table,
        route: &CompiledRoute,
    ) -> Vec<(String, String)> {
        let is_route =
            |_: Option<&Conditions>, other: &Arc<CompiledRoute>| std::ptr::eq(route, &**other);
        let mut parameters = Vec::new();
        if let Ok(found) = table
            .router
            .search(&self.host, &self.method, &self.path, &is_route)
        {
            for (name, value) in found.params() {
                parameters.push((name.to_owned(), value.to_owned()));
            }
        }
        parameters
    }

    fn search<'t>(
        &self,
        table: &'t Table,
        predicate: &dyn Fn(Option<&Conditions>, &Arc<CompiledRoute>) -> bool,
    ) -> Option<&'t CompiledRoute> {
        let path = dgate_pattern::path::normalize(&self.path);
        let query = self.conditions.query();
        let found = table.router.search_with_fields(
            &self.host,
            &self.method,
            &path,
            Some(RequestFields {
                headers: &self.conditions.headers,
                query: query.as_deref(),
            }),
            &predicate,
        );
        Some(found.ok()?.value())
    }
}

impl Snapshot {
    /// The live version of each namespace, and then the candidates.
    pub(super) fn all_versions(&self) -> impl Iterator<Item = NamespaceVersion<'_>> {
        let candidates = self.splits.iter().map(|split| &split.candidate.table);
        let tables = self.artifacts.tables().chain(candidates);
        tables.map(|table| self.version(table))
    }

    /// The live version of a namespace, and then its candidate.
    pub(super) fn versions_of(&self, namespace: &str) -> Vec<NamespaceVersion<'_>> {
        let candidates = self.splits.iter().map(|split| &split.candidate.table);
        let candidate = candidates.filter(|table| *table.namespace == *namespace);
        let tables = self.artifacts.table(namespace).into_iter().chain(candidate);
        tables.map(|table| self.version(table)).collect()
    }

    pub(super) fn version<'a>(&'a self, table: &'a Table) -> NamespaceVersion<'a> {
        NamespaceVersion {
            snapshot: self,
            table,
        }
    }

    /// Returns the access level that `check` imposes on the named route.
    pub(super) fn check_access_level(
        &self,
        check: &Check,
        route: &str,
        consumers: Option<&Consumers>,
    ) -> AccessLevel {
        check.level(route, consumers, self.has_app_layers)
    }
}

impl<'a> NamespaceVersion<'a> {
    pub(super) fn namespace(&self) -> &'a str {
        &self.table.namespace
    }

    pub(super) fn consumers(&self) -> Option<&'a Consumers> {
        self.table.consumers.as_ref()?.all.as_deref()
    }

    /// Returns `false` only if no route is protected.
    pub(super) fn may_have_protected_routes(&self) -> bool {
        self.table.index.has_guarded_routes() || self.snapshot.has_mtls(self.namespace())
    }

    /// Returns the rollout's ID if this version is a candidate.
    pub(super) fn rollout(&self) -> Option<u64> {
        let mut splits = self.snapshot.splits.iter();
        let candidate = splits.find(|split| std::ptr::eq(&*split.candidate.table, self.table));
        candidate.map(|split| split.rollout.id)
    }

    /// Returns a message prefix that names the rollout, or an empty string for the live version.
    pub(super) fn message_prefix(&self) -> String {
        self.rollout()
            .map(|id| format!("in rollout {id}, "))
            .unwrap_or_default()
    }

    /// Returns the access level of a route with the given hosts, ports and client allowlist.
    pub(super) fn level(
        &self,
        route: &CompiledRoute,
        hosts: &[String],
        ports: &[u16],
        clients: &[String],
    ) -> AccessLevel {
        let mut level = AccessLevel::Everyone;
        let name = &route.info.name;
        for check in route.order.checks().iter() {
            level = level.min(
                self.snapshot
                    .check_access_level(check, name, self.consumers()),
            );
        }
        if level > AccessLevel::Certificate
            && self
                .snapshot
                .all_require_certificate(self.namespace(), hosts, ports)
        {
            return AccessLevel::Certificate;
        }
        if level > AccessLevel::Address && Audience::is_allowlist(clients) {
            return AccessLevel::Address;
        }
        // Custom code may respond without calling the service, or change the path.
        if !level.is_protected() && route.is_behind_require_auth && !route.order.checks().has_code()
        {
            return self.require_auth_level(route);
        }
        level
    }

    /// Returns the access level that `require_auth` imposes on a route.
    pub(super) fn require_auth_level(&self, route: &CompiledRoute) -> AccessLevel {
        if route.order.checks().can_satisfy_require_auth() || self.snapshot.has_app_layers {
            AccessLevel::Authentication
        } else if route.info.internals.has_allowlist {
            AccessLevel::Address
        } else if self.snapshot.has_mtls(self.namespace()) {
            AccessLevel::Certificate
        } else {
            AccessLevel::Nobody
        }
    }

    /// Returns whether `host` resolves to this namespace and requires no client certificate,
    /// ignoring port-specific domains.
    pub(super) fn is_publicly_reachable_on(&self, host: &str) -> bool {
        let site = self.snapshot.site_in(self.namespace(), host);
        site.is_some_and(|site| !site.requires_certificate())
    }

    /// Returns the route that receives `probe` from an unauthenticated client.
    pub(super) fn route_for_unauthenticated(&self, probe: &Probe) -> Option<&'a CompiledRoute> {
        let site = self.snapshot.site_in(self.namespace(), &probe.host)?;
        if self
            .snapshot
            .requires_certificate_on(site, &probe.host, probe.port)
        {
            return None;
        }
        probe.route_in(self.table, None)
    }

    pub(super) fn probe_url(&self, probe: &Probe) -> String {
        let site = self.snapshot.site(&probe.host);
        let access = site.and_then(|site| site.access());
        let needs_tls = access.is_some_and(|access| access.redirect_https) || probe.port == 443;
        let scheme = if needs_tls { "https" } else { "http" };
        let mut authority = probe.host.clone();
        if authority.contains(':') {
            authority = format!("[{authority}]");
        }
        if probe.port != 0 {
            authority += &format!(":{}", probe.port);
        }
        let query = probe.conditions.query().map(|query| format!("?{query}"));
        format!(
            "{scheme}://{authority}{}{}",
            probe.path,
            query.unwrap_or_default()
        )
    }

    /// Formats a request for a warning. Header values are omitted, because a route condition may
    /// contain a secret key.
    pub(super) fn describe_request(&self, probe: &Probe) -> String {
        let mut text = format!("`{} {}`", probe.method, self.probe_url(probe));
        for name in probe.conditions.headers.keys() {
            text += &format!(" and a matching `{name}` header");
        }
        text
    }
}
