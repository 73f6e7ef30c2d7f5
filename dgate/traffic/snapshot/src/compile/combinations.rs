//! Warns about plugins that do not work together, such as an `acl` on a route without
//! authentication.
//!
//! Each changed route is checked separately, and its [problems](PluginProblem) are cached until it
//! is recompiled. A plugin may be inherited by many routes from its *owner*, the namespace or
//! service that lists it. The problems are therefore grouped by plugin instance, and each group
//! produces one warning. A problem that defeats a protection is also an
//! [outdated value](super::outdated) of the owner.

use super::super::order::{
    ChainMember, ListField, PluginProblem, find_plugin_problems, find_supplied_credentials,
};
use super::likely_mistakes::item_problem;
use super::{Compilation, ListedPlugin, Snapshot, Warning, ineffective_plugins};
use dgate_model::problem::Problem;
use dgate_model::resource::{Key, Kind, Spec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The plugin problems found on one route.
pub(super) struct RouteProblems {
    problems: Vec<PluginProblem>,
    /// The problems with the order in the other services that the route can choose, each with the
    /// service's name.
    of_other_services: Vec<(Arc<str>, PluginProblem)>,
    service: Option<Arc<str>>,
    has_modules: bool,
    /// The resources that contribute to the problems.
    causes: Vec<Key>,
}

/// A warning and the routes that it applies to.
#[derive(Clone)]
pub(super) struct CombinationWarning {
    warning: Warning,
    routes: Vec<Arc<RouteProblems>>,
    /// The error for new input, if the problem defeats a protection.
    outdated: Option<Problem>,
}

/// A problem with one plugin instance. Routes are grouped by this key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct InstanceProblem<'a> {
    namespace: &'a str,
    /// The name of the resource that lists the plugin, or the namespace's name for a global plugin.
    owner: &'a str,
    problem: &'a PluginProblem,
}

impl Snapshot {
    /// Returns the plugin warnings that a change contributes to, but that are attached to a
    /// resource outside the change. `is_written` returns whether the change includes a resource.
    pub fn warnings_caused_by(
        &self,
        rollout: Option<u64>,
        is_written: impl Fn(&Key) -> bool,
    ) -> Vec<Warning> {
        let mut found = Vec::new();
        for CombinationWarning {
            warning, routes, ..
        } in &self.artifacts_of(rollout).combination_warnings
        {
            let mut causes = routes.iter().flat_map(|route| &route.causes);
            if !is_written(&warning.key) && causes.any(&is_written) {
                found.push(warning.clone());
            }
        }
        found
    }
}

impl Compilation<'_> {
    /// Checks the changed routes and adds all warnings to the notices. Every service's plugins must
    /// already exist.
    pub(super) fn check_combinations(&mut self) {
        let changes = self.changes;
        let compiler = self.compiler;
        for source in &compiler.app_routes {
            // Unlike a configured route, this one is checked again with every change.
            self.update_route_problems(&source.key);
        }
        for key in changes.keys_of_kind(Kind::Route) {
            if let Some(problem) = self.check_changed_body(key) {
                self.report_outdated(problem);
            }
            self.update_route_problems(key);
        }
        for (mut found, pointer) in self.combination_warnings() {
            if let Some(problem) = found.outdated.take() {
                let all = &mut self.artifacts.outdated_combinations;
                all.entry(problem.key.clone()).or_default().push(problem);
            }
            self.artifacts
                .notices
                .push((found.warning.clone(), pointer));
            self.artifacts.combination_warnings.push(found);
        }
    }

    fn update_route_problems(&mut self, key: &Key) {
        match self.find_route_problems(key) {
            Some(problems) => self
                .artifacts
                .plugin_problems
                .insert(key.clone(), Arc::new(problems)),
            None => drop(self.artifacts.plugin_problems.remove(key)),
        }
    }

    fn find_route_problems(&self, key: &Key) -> Option<RouteProblems> {
        let artifact = self.artifacts.route_artifact(key)?;
        let route = &artifact.route;
        let service = route.info.service.clone();
        let mut of_other_services = Vec::new();
        let choosable = artifact.targets.compiled.as_deref();
        for name in choosable.iter().flat_map(|all| &all.summary.with_problems) {
            if service.as_ref() != Some(name)
                && let Some(other) = choosable.and_then(|all| all.choosable.get(name))
            {
                let problems = other.order.plan().problems.iter();
                let errors = problems.filter(|problem| problem.defeats_protection);
                of_other_services.extend(errors.map(|problem| (name.clone(), problem.clone())));
            }
        }
        if route.order.plugins().is_empty()
            && route.order.plan().problems.is_empty()
            && of_other_services.is_empty()
        {
            return None;
        }
        let mut causes = list_owners(key, service.as_deref());
        let listed = self.artifacts.plugins_for(causes.iter().cloned());
        let members = route.order.arrange(&self.members(&key.namespace, &listed));
        let mut problems = find_plugin_problems(
            &members,
            route.order.plan(),
            self.compiler.has_application_layers,
        );
        // The services that only a module could select do not count, because most modules select none.
        let mut destinations = route.destinations.iter();
        let requires_auth = destinations.any(|destination| destination.require_auth.is_some())
            || route.info.may_require_auth && !artifact.targets.names.is_empty();
        if requires_auth && !route.info.internals.has_allowlist {
            problems.extend(find_supplied_credentials(
                &members,
                route.is_behind_require_auth,
            ));
        }
        if let Spec::Route(spec) = &artifact.stored.spec {
            problems.extend(ineffective_plugins::plugin_problems(
                self.state, spec, &members,
            ));
        }
        problems.extend(members.iter().filter_map(check_denied_groups));
        if problems.is_empty() && of_other_services.is_empty() {
            return None;
        }
        for consumer in route.order.impersonated_consumers() {
            causes.push(Key::new(Kind::Consumer, &*key.namespace, consumer));
        }
        Some(RouteProblems {
            problems,
            of_other_services,
            service,
            has_modules: !route.order.all_modules().is_empty(),
            causes,
        })
    }

    /// Combines each listed plugin with its registry entry and the namespace's consumers, for
    /// analysis.
    pub(super) fn members<'p>(
        &'p self,
        namespace: &str,
        listed: &[ListedPlugin<'p>],
    ) -> Vec<ChainMember<'p>> {
        let consumers = self.artifacts.consumers_or_empty(namespace);
        listed
            .iter()
            .map(|plugin| plugin.member(&self.compiler.registry, consumers))
            .collect()
    }

    /// Detects a route that forwards requests to another service after its own service's plugin has
    /// changed the body. That change cannot be reverted, so those requests would fail.
    fn check_changed_body(&self, key: &Key) -> Option<Problem> {
        let artifact = self.artifacts.routes.get(&key.namespace)?.get(&*key.name)?;
        let name = artifact.route.info.service.as_deref()?;
        if artifact.targets.names.iter().all(|target| target == name) {
            return None;
        }
        let service = Key::new(Kind::Service, &*key.namespace, name);
        let listed = self.artifacts.plugins_for([service.clone()].into_iter());
        let members = self.members(&key.namespace, &listed);
        let transform = members.iter().find(|member| {
            member.listing.owner == Some(Kind::Service) && member.transforms_body()
        })?;
        let detail = format!(
            "`{}` of service `{name}` changes the request body, which may then contain a secret, so a fallback, split or mirror cannot send it to another service: list the plugin on the route if it is meant for all services, or choose between them with `ctx.next`",
            transform.name()
        );
        Some(Problem {
            other: Some(service),
            ..Problem::invalid(key, "/service", detail)
        })
    }

    /// Groups the problems of all routes into warnings, each with a JSON pointer.
    fn combination_warnings(&self) -> Vec<(CombinationWarning, String)> {
        let mut instances = BTreeMap::<_, Vec<_>>::new();
        for (key, route) in self.artifacts.plugin_problems.iter() {
            let namespace = key.namespace.as_str();
            for problem in &route.problems {
                // A quota lacks a plugin that measures its usage. Suppress the warning if the
                // route's modules may select a service with such a plugin. This result cannot be
                // cached, because changing that service does not recompile the route.
                if let Some(usage) = problem.missing_usage
                    && route.has_modules
                    && self
                        .artifacts
                        .plugins
                        .is_provided_by_a_service(namespace, &usage.fact())
                {
                    continue;
                }
                let owner = match problem.listing.owner {
                    Some(Kind::Route) => key.name.as_str(),
                    Some(Kind::Service) => route.service.as_deref().unwrap_or_default(),
                    _ => namespace,
                };
                let instance = InstanceProblem {
                    namespace,
                    owner,
                    problem,
                };
                instances.entry(instance).or_default().push((key, route));
            }
        }
        // A service that no route names is reported once, with a route that can choose it.
        for (key, route) in self.artifacts.plugin_problems.iter() {
            for (owner, problem) in &route.of_other_services {
                let instance = InstanceProblem {
                    namespace: key.namespace.as_str(),
                    owner,
                    problem,
                };
                instances
                    .entry(instance)
                    .or_insert_with(|| vec![(key, route)]);
            }
        }
        let all_routes = &self.artifacts.routes;
        let in_code = self.compiler.inheriting_app_routes().count();
        let mut service_counts = BTreeMap::new();
        let mut warnings = Vec::new();
        for (instance, routes) in instances {
            let namespace = instance.namespace;
            // Report this kind of problem only if it affects every route that uses the plugin.
            if instance.problem.is_acceptable_on_some_routes {
                let total: usize = match instance.problem.listing.owner {
                    Some(Kind::Route) => 1,
                    Some(Kind::Service) => {
                        let counts = service_counts
                            .entry(namespace)
                            .or_insert_with(|| self.routes_per_service(namespace));
                        counts.get(instance.owner).copied().unwrap_or_default()
                    }
                    Some(_) => {
                        let configured = all_routes.get(namespace).map_or(0, |routes| routes.len());
                        configured + if namespace == "default" { in_code } else { 0 }
                    }
                    // A rollout's candidate lacks the routes of other namespaces, so the total for
                    // a global plugin is unknown.
                    None if self.live.is_some() => continue,
                    None => in_code + all_routes.values().map(|all| all.len()).sum::<usize>(),
                };
                if routes.len() < total {
                    continue;
                }
            }
            let (first_route, _) = routes[0];
            let (warning, pointer) = instance.warning(first_route, routes.len());
            let routes = routes.into_iter().map(|(_, route)| route.clone()).collect();
            let outdated = instance.outdated_value(&warning, &pointer);
            warnings.push((
                CombinationWarning {
                    warning,
                    routes,
                    outdated,
                },
                pointer,
            ));
        }
        warnings
    }

    fn routes_per_service(&self, namespace: &str) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        let routes = self.artifacts.routes.get(namespace).into_iter();
        for artifact in routes.flat_map(|routes| routes.values()) {
            if let Some(service) = artifact.route.info.service.as_deref() {
                *counts.entry(service).or_default() += 1;
            }
        }
        counts
    }
}

/// Returns the resources whose plugin lists apply to a route, in the order of those lists.
pub(super) fn list_owners(route: &Key, service: Option<&str>) -> Vec<Key> {
    let mut owners = vec![Key::namespace(&route.namespace)];
    owners.extend(service.map(|name| Key::new(Kind::Service, &*route.namespace, name)));
    owners.push(route.clone());
    owners
}

/// Detects a denied group that matches no consumer because of a typing error.
fn check_denied_groups(member: &ChainMember<'_>) -> Option<PluginProblem> {
    let denied = &member.role.group_rule.as_ref()?.deny;
    let problem = denied.iter().find_map(|group| item_problem(group))?;
    let detail = format!("a denied group {problem}");
    Some(PluginProblem::new(member, "", &detail).defeating_protection(true))
}

impl InstanceProblem<'_> {
    /// Returns the error for new input. For a global plugin it belongs to the namespace, because
    /// the first affected route can change, and stored routes must not prevent startup.
    fn outdated_value(&self, warning: &Warning, pointer: &str) -> Option<Problem> {
        if !self.problem.defeats_protection {
            return None;
        }
        let key = match self.problem.listing.owner {
            Some(_) => warning.key.clone(),
            None => Key::namespace(self.namespace),
        };
        Some(Problem::invalid(&key, pointer, &*warning.detail))
    }

    /// Returns the warning and its JSON pointer. A global plugin's warning is attached to the first
    /// affected route, so that the namespace's users can see it.
    fn warning(&self, first_route: &Key, route_count: usize) -> (Warning, String) {
        let PluginProblem {
            listing,
            field,
            pointer,
            detail,
            ..
        } = self.problem;
        let routes = match route_count - 1 {
            0 => format!("on route `{}`", first_route.name),
            more => format!("on route `{}` and {more} more", first_route.name),
        };
        let Some(kind) = listing.owner else {
            let key = first_route.clone();
            let detail = format!("global {detail} ({routes})");
            return (Warning { key, detail }, String::new());
        };
        let key = Key::new(kind, self.namespace, self.owner);
        let detail = if kind == Kind::Route {
            detail.clone()
        } else {
            format!("{detail} ({routes})")
        };
        let pointer = match field {
            ListField::Modules => format!("/modules/{}", listing.index),
            ListField::Plugins if pointer.is_empty() => format!("/plugins/{}", listing.index),
            ListField::Plugins => format!("/plugins/{}/config{pointer}", listing.index),
        };
        (Warning { key, detail }, pointer)
    }
}
