//! Keeps a broken resource, one that does not compile, from affecting anything but the routes that
//! need it. These routes still match their requests, so that none falls through to another route,
//! and respond with 503.
//!
//! The next compilation treats broken resources and unavailable routes as changed (`changes.rs`),
//! so it finds their errors again, or puts them back in service.

use super::super::router::{HostRouter, Pattern};
use super::super::stack::OuterLayers;
use super::super::{CompiledRoute, Table};
use super::routes::RouteArtifact;
use super::{Compilation, Matching};
use dgate_core::exchange::RouteInfo;
use dgate_core::metrics::RouteMetrics;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::PluginInstance;
use dgate_core::{BoxError, BoxFuture, Error, ErrorKind, Pipeline, Request, Response};
use dgate_model::problem::{Problem, ProblemKind};
use dgate_model::resource::{Key, Kind, Spec};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The error of every request to an unavailable route.
pub(crate) fn unavailable_error() -> Error {
    let cause = "a resource that the route needs does not compile, or the route would expose the Admin API: `dgate status` names it";
    Error::from_setting(ErrorKind::NotReady, "the route's configuration", cause)
        .with_detail("the route is out of service")
        .with_cause(cause)
}

struct Unavailable;

impl Answer for Unavailable {
    fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
        Box::pin(std::future::ready(Err(unavailable_error().into())))
    }
}

impl CompiledRoute {
    /// Creates a route that responds with 503.
    pub(super) fn unavailable(namespace: &str, name: &str, paths: Vec<String>) -> Self {
        let mut info = RouteInfo::default();
        info.namespace = namespace.into();
        info.name = name.into();
        info.paths = paths;
        info.metrics = RouteMetrics::new(info.namespace.clone(), info.name.clone());
        Self {
            is_unavailable: true,
            ..Self::new(Arc::new(info), Pipeline::of(Unavailable))
        }
    }
}

impl Table {
    /// Creates a table that responds to every request with 503, for the hosts of a broken domain.
    pub(super) fn unavailable(domain: &Key) -> Arc<Self> {
        let name = format!("domain/{}", domain.name);
        let route = Arc::new(CompiledRoute::unavailable(
            &domain.namespace,
            &name,
            Vec::new(),
        ));
        let entries =
            Pattern::parse("/**").map(|all| Matching::for_path(all).entries(&name, &route));
        let (router, _) =
            HostRouter::default().with_changes(Vec::new(), entries.unwrap_or_default());
        Arc::new(Self {
            namespace: route.info.namespace.clone(),
            router,
            ..Self::default()
        })
    }
}

/// Returns the resources that the problems concern. A conflict concerns both of its sides, because
/// it is unknown which of them should get the requests.
pub(super) fn broken_keys(problems: &[Problem]) -> impl Iterator<Item = &Key> {
    problems.iter().flat_map(|problem| {
        let is_conflict = problem.kind == ProblemKind::Conflict;
        let other = problem.other.as_ref().filter(|_| is_conflict);
        other.into_iter().chain([&problem.key])
    })
}

impl Compilation<'_> {
    /// Whether a problem has been reported for this resource so far.
    pub(super) fn is_broken(&self, key: &Key) -> bool {
        broken_keys(&self.problems).any(|broken| broken == key)
    }

    /// Runs `work`, and discards the problems that it reports.
    pub(super) fn without_reporting<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let count = self.problems.len();
        let result = work(self);
        self.problems.truncate(count);
        result
    }

    /// Builds a table of several resources. If `build` reports problems, it runs again with the
    /// keys of the broken resources.
    pub(super) fn build_around_errors<T>(
        &mut self,
        build: impl Fn(&mut Self, &BTreeSet<Key>) -> T,
    ) -> T {
        let count = self.problems.len();
        let result = build(self, &BTreeSet::new());
        let broken: BTreeSet<_> = broken_keys(&self.problems[count..]).cloned().collect();
        if broken.is_empty() {
            return result;
        }
        self.without_reporting(|run| build(run, &broken))
    }

    /// Makes the routes that need a broken resource unavailable, and updates their tables.
    pub(super) fn disable_broken_routes(&mut self, global: &[PluginInstance]) {
        let closed = self.artifacts.closed_admin_routes.keys();
        let broken: BTreeSet<_> = broken_keys(&self.problems).chain(closed).cloned().collect();
        let has_broken_globals = broken.contains(&Key::globals());
        let mut namespaces: BTreeSet<_> = broken.iter().map(|key| key.namespace.clone()).collect();
        if has_broken_globals {
            namespaces.extend(
                self.artifacts
                    .tables()
                    .map(|table| table.namespace.to_string()),
            );
        }
        namespaces.retain(|namespace| self.artifacts.table(namespace).is_some());
        for namespace in namespaces {
            let affects_all = has_broken_globals || broken.contains(&Key::namespace(&namespace));
            let routes = self.artifacts.routes.get(&namespace).cloned();
            for (name, route) in routes.unwrap_or_default().iter() {
                let key = Key::new(Kind::Route, &*namespace, &**name);
                let mut services = route.services().map(|service| service.spec.key());
                if affects_all
                    || route.route.is_unavailable
                    || broken.contains(&key)
                    || services.any(|service| broken.contains(&service))
                {
                    self.disable_route(key, route);
                }
            }
            self.without_reporting(|run| run.compile_table(&namespace, global));
        }
    }

    fn disable_route(&mut self, key: Key, route: &RouteArtifact) {
        let service = match &route.stored.spec {
            Spec::Route(spec) => spec.service.as_deref(),
            _ => None,
        };
        let service = service.map(|name| Key::new(Kind::Service, &*key.namespace, name));
        let owners = [
            Some(Key::namespace(&key.namespace)),
            service,
            Some(key.clone()),
        ];
        // The plugins keep their own paths, such as a login callback, which other routes may share.
        let mut outer = OuterLayers::default();
        for owner in [None].into_iter().chain(owners.iter().flatten().map(Some)) {
            for (_, plugin) in self.artifacts.plugins.all_of(owner) {
                outer.add(&plugin.declared);
            }
        }
        // A rollout compares routes by pointer, so an unchanged route keeps its stand-in.
        let previous = self
            .old
            .and_then(|old| old.routes.get(&key.namespace)?.get(&*key.name))
            .filter(|old| old.route.is_unavailable && Arc::ptr_eq(&old.stored, &route.stored))
            .filter(|old| {
                old.route.outer.is_same(&outer) && old.route.outer.has_same_paths(&outer)
            });
        let artifact = previous.cloned();
        let artifact =
            artifact.unwrap_or_else(|| RouteArtifact::unavailable(&key, &route.stored, outer));
        let name = artifact.route.info.name.clone();
        self.artifacts
            .routes
            .update(&key.namespace, |all| all.insert(name, artifact));
        self.artifacts.unavailable_routes.insert(key);
    }
}
