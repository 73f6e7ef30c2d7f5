//! Collects notices, which are warnings about a specific field: the warnings that plugins declare,
//! and warnings about unreachable route hosts and paths. A protected route that cannot match is an
//! [outdated value](super::outdated), because another route would serve its requests.

use super::super::domain::DomainTable;
use super::super::order::{ChainMember, ListPosition};
use super::likely_mistakes::{Mistake, unmatchable_fields};
use super::{Compilation, MatchedDomain, Warning};
use dgate_core::plugin::{Behavior, Fact};
use dgate_model::problem::Problem;
use dgate_model::resource::{Key, Kind, Route, Spec};
use std::cell::LazyCell;
use std::collections::HashMap;
use std::sync::Arc;

/// A warning and the JSON pointer to the affected field.
type Notice = (Warning, String);

fn notice(key: &Key, pointer: String, detail: String) -> Notice {
    (
        Warning {
            key: key.clone(),
            detail,
        },
        pointer,
    )
}

fn listing(owner: Option<&Key>, index: usize) -> ListPosition {
    ListPosition {
        owner: owner.map(|key| key.kind),
        index,
    }
}

impl Compilation<'_> {
    /// Returns all notices, after rechecking the reachability of the routes that the changes
    /// affect.
    pub(super) fn notices(&mut self, domains: &DomainTable<Arc<MatchedDomain>>) -> Vec<Notice> {
        let state = self.state;
        let changes = self.changes;
        let mut routes: Vec<_> = changes
            .keys_of_kind(Kind::Route)
            .map(|key| (key, state.get(key)))
            .collect();
        // Domains decide which hosts reach a route.
        if changes.keys_of_kind(Kind::Domain).next().is_some() {
            self.artifacts.unreachable = Default::default();
            routes = state
                .of_kind(Kind::Route)
                .map(|(key, stored)| (key, Some(stored)))
                .collect();
        }
        for (key, stored) in routes {
            let notices = match stored.map(|stored| &stored.spec) {
                Some(Spec::Route(route)) => {
                    let has_domain = || {
                        state
                            .of_kind_in_namespace(Kind::Domain, &key.namespace)
                            .next()
                            .is_some()
                    };
                    let mut notices = self.check_matching(key, route);
                    notices.extend(check_reachability(key, route, domains, has_domain));
                    notices
                }
                _ => Vec::new(),
            };
            if notices.is_empty() {
                self.artifacts.unreachable.remove(key);
            } else {
                self.artifacts.unreachable.insert(key.clone(), notices);
            }
        }
        let (mut notices, outdated) = self.plugin_notices(domains);
        for problem in outdated {
            let all = &mut self.artifacts.outdated_combinations;
            all.entry(problem.key.clone()).or_default().push(problem);
        }
        notices.extend(self.artifacts.unreachable.values().flatten().cloned());
        notices.append(&mut self.artifacts.app.notices);
        notices.sort_by(|(a, a_pointer), (b, b_pointer)| {
            (&a.key, a_pointer).cmp(&(&b.key, b_pointer))
        });
        notices.dedup();
        notices
    }

    /// Reports the fields that keep a route from matching. Returns them as warnings if the route
    /// protects nothing.
    fn check_matching(&mut self, key: &Key, route: &Route) -> Vec<Notice> {
        let mistakes = unmatchable_fields(route);
        if mistakes.is_empty() || !self.is_protected(key, route) {
            let to_notice = |mistake: Mistake| notice(key, mistake.pointer, mistake.detail);
            return mistakes.into_iter().map(to_notice).collect();
        }
        // An unchanged route keeps its earlier reports.
        if self.changes.contains(key) {
            for Mistake { pointer, detail } in mistakes {
                let detail = format!("the route's protection would not apply, because {detail}");
                self.report_outdated(Problem::invalid(key, pointer, detail));
            }
        }
        Vec::new()
    }

    /// Returns whether a route may have a protection that the other routes of its namespace lack.
    fn is_protected(&self, key: &Key, route: &Route) -> bool {
        let protects = |member: &ChainMember<'_>| {
            let may_redact = member.is_module() || member.declares(&Behavior::TransformsResponses);
            let is_own = matches!(member.listing.owner, Some(Kind::Service | Kind::Route));
            is_own && (member.protects() || may_redact)
        };
        !route.clients.is_empty()
            || !route.modules.is_empty()
            || self.inherited_chain(Some(key)).iter().any(protects)
    }

    /// Returns whether a route or plugin serves exactly this path on `host`. Takes time linear in
    /// the number of routes.
    fn is_served(&self, domains: &DomainTable<Arc<MatchedDomain>>, host: &str, path: &str) -> bool {
        let namespace = domains
            .find(host)
            .map_or("default", |site| &*site.namespace);
        let table = self.artifacts.tables.get(namespace);
        table.is_some_and(|table| table.router.paths(host).any(|known| known == path))
    }

    /// Returns the plugins that `owner` inherits, followed by its own. `None` selects the global
    /// list.
    fn inherited_chain(&self, owner: Option<&Key>) -> Vec<ChainMember<'_>> {
        let mut owners = Vec::new();
        if let Some(owner) = owner {
            if owner.kind != Kind::Namespace {
                owners.push(Key::namespace(&owner.namespace));
            }
            if let Some(Spec::Route(route)) = self.state.get(owner).map(|stored| &stored.spec)
                && let Some(service) = &route.service
            {
                owners.push(Key::new(Kind::Service, &*owner.namespace, &**service));
            }
            owners.push(owner.clone());
        }
        let listed = self.artifacts.plugins_for(owners.into_iter());
        self.members(owner.map_or("default", |key| &key.namespace), &listed)
    }

    /// Returns whether, on every route that uses the list, a plugin before `index` removes the
    /// client's value for `fact`.
    fn is_removed_before(&self, owner: Option<&Key>, index: usize, fact: &Fact) -> bool {
        let position = listing(owner, index);
        let members = self.inherited_chain(owner);
        let mut earlier = members
            .iter()
            .take_while(|member| member.listing != position);
        earlier.any(|member| member.removes_client_value(fact))
    }

    /// Returns whether, on every route that uses the list, a plugin after `index` verifies `fact`
    /// as a credential.
    fn is_checked_after(
        &self,
        owner: Option<&Key>,
        index: usize,
        fact: &Fact,
        routes_by_service: &HashMap<Key, Vec<Key>>,
    ) -> bool {
        let position = listing(owner, index);
        let has_later_auth = |list: Option<&Key>| {
            let members = self.inherited_chain(list);
            let mut later = members
                .iter()
                .skip_while(|member| member.listing != position);
            later.any(|member| member.checks_credential(fact))
        };
        match owner.and_then(|key| routes_by_service.get(key)) {
            Some(routes) => routes.iter().all(|route| has_later_auth(Some(route))),
            None => has_later_auth(owner),
        }
    }

    fn routes_by_service(&self) -> HashMap<Key, Vec<Key>> {
        let mut routes: HashMap<Key, Vec<Key>> = HashMap::new();
        for (key, stored) in self.state.of_kind(Kind::Route) {
            if let Spec::Route(route) = &stored.spec
                && let Some(service) = &route.service
            {
                let service = Key::new(Kind::Service, &*key.namespace, &**service);
                routes.entry(service).or_default().push(key.clone());
            }
        }
        routes
    }

    /// Returns the warnings that plugins declared at setup. A plugin cannot see its route or other
    /// plugins, so it may attach conditions to a warning, which are evaluated here. Also
    /// returns the ones that are errors in new input.
    fn plugin_notices(
        &self,
        domains: &DomainTable<Arc<MatchedDomain>>,
    ) -> (Vec<Notice>, Vec<Problem>) {
        let mut notices = Vec::new();
        let mut outdated = Vec::new();
        let mut served = HashMap::new();
        let routes_by_service = LazyCell::new(|| self.routes_by_service());
        let global = Key::globals();
        for ((owner, at), plugin) in self.artifacts.plugins.needing_checks() {
            let key = owner.as_ref().unwrap_or(&global);
            // A warning may apply only if the route has, or lacks, a named path parameter.
            let meets_parameter_condition = |(name, exists): &(String, bool)| {
                let route = self
                    .artifacts
                    .routes
                    .get(&key.namespace)
                    .and_then(|routes| routes.get(&*key.name));
                key.kind == Kind::Route
                    && route.is_some_and(|artifact| {
                        artifact.route.info.internals.parameters.contains(name) == *exists
                    })
            };
            let declared = plugin.declared.notices.iter();
            for declared in declared.filter(|declared| {
                declared
                    .parameter
                    .as_ref()
                    .is_none_or(meets_parameter_condition)
            }) {
                // Skip a warning about an unserved URL if a route serves it.
                if let Some(location @ (host, path)) = &declared.unless_served
                    && *served
                        .entry(location)
                        .or_insert_with(|| self.is_served(domains, host, path))
                {
                    continue;
                }
                // Skip a warning about a client-controlled value if an earlier plugin removes the
                // value, or (below) a later plugin verifies it as a credential.
                if let Some(fact) = &declared.unless_removed
                    && self.is_removed_before(owner.as_ref(), *at, fact)
                {
                    continue;
                }
                let is_secret = plugin
                    .secret_fields
                    .iter()
                    .any(|secret| is_in_field(secret, &declared.pointer));
                if let Some(fact) = &declared.unless_removed
                    && !is_secret
                    && self.is_checked_after(owner.as_ref(), *at, fact, &routes_by_service)
                {
                    continue;
                }
                // A notice may quote the field's value, so replace its message if the field
                // contains a secret. Notices with `unless_removed` never quote the value.
                let may_quote = declared.unless_removed.is_none();
                let detail = if may_quote && is_secret {
                    format!(
                        "`{}` is probably wrong after its secret is substituted",
                        declared.pointer
                    )
                } else {
                    declared.detail.clone()
                };
                let name = plugin.settings.display_name(&plugin.usage.name);
                let detail = format!("plugin `{name}`: {detail}");
                let pointer = format!("/plugins/{at}/config{}", declared.pointer);
                if declared.is_outdated {
                    outdated.push(Problem::invalid(key, pointer.clone(), detail.clone()));
                }
                notices.push(notice(key, pointer, detail));
            }
        }
        (notices, outdated)
    }
}

/// Returns whether a JSON pointer refers to `field` or to a value nested in it. An empty `field`
/// matches nothing, because a warning about the plugin as a whole quotes no field.
fn is_in_field(pointer: &str, field: &str) -> bool {
    let rest = pointer.strip_prefix(field);
    !field.is_empty() && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Warns about hosts that resolve to another namespace.
fn check_reachability(
    key: &Key,
    route: &Route,
    domains: &DomainTable<Arc<MatchedDomain>>,
    has_domain: impl Fn() -> bool,
) -> Vec<Notice> {
    let mut notices = Vec::new();
    for (at, host) in route.hosts.iter().enumerate() {
        if host.trim_start_matches("*.").contains(['*', '/']) {
            continue;
        }
        let site = domains.find(&host.replace('*', "any-name"));
        let namespace = &key.namespace;
        let actual = site.map_or("default", |site| &*site.namespace);
        // Do not warn about a wildcard if the namespace has any domain. That domain may cover some
        // of the wildcard's hosts even though it does not match the sample host.
        if actual != namespace && !(host.starts_with('*') && has_domain()) {
            let detail = format!(
                "requests for `{host}` go to namespace `{actual}`: add the host to a domain of namespace `{namespace}`"
            );
            notices.push(notice(key, format!("/hosts/{at}"), detail));
        }
    }
    notices
}
