//! A namespace's routing table, including the special rules for CORS preflights.

use super::checked_routes::CheckedRoutes;
use super::consumers::ConsumerVersion;
use super::entry_condition::{Consumer, Subject};
use super::identity_headers::IdentityHeaders;
use super::order::ExclusivePlugin;
use super::route_index::RouteIndex;
use super::router::{Conditions, HostRouter, Match, Methods, RequestFields};
use super::{CompiledRoute, stack};
use dgate_core::Request;
use dgate_core::exchange::{Client, RouteInfo};
use dgate_model::resource::SharedMap;
use dgate_pattern::host::is_ambiguous_host;
use dgate_pattern::path;
use http::{HeaderMap, HeaderName, Method, header};
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

#[derive(Default)]
pub(super) struct Table {
    pub(super) namespace: Arc<str>,
    pub(super) router: HostRouter<Arc<CompiledRoute>>,
    /// The routes of the configuration, by name.
    pub(super) declared: SharedMap<Arc<str>, Arc<CompiledRoute>>,
    pub(super) index: RouteIndex,
    pub(super) checked_routes: CheckedRoutes,
    pub(super) identity_headers: IdentityHeaders,
    /// The routes defined in code.
    pub(super) app_routes: Vec<Arc<CompiledRoute>>,
    /// The namespace and global exclusive plugins, which apply to errors when no route matches.
    pub(super) exclusive_plugins: Vec<ExclusivePlugin>,
    /// The outer layers for these errors.
    pub(super) outer: stack::OuterLayers,
    pub(super) consumers: Option<Arc<ConsumerVersion>>,
    /// Set once the application obtains a `Route`. Shared with the compiler, which then stops
    /// retiring upstreams.
    pub(super) has_exported_routes: Arc<AtomicBool>,
    /// The lowercase names of the headers that routes match on, collected on first use.
    pub(super) tested_headers: OnceLock<BTreeSet<String>>,
}

/// The parts of a request that decide its route.
pub(super) struct Lookup<'a> {
    /// Empty if no route has hosts.
    pub(super) host: &'a str,
    pub(super) method: &'a Method,
    /// The normalized path.
    pub(super) path: &'a str,
    headers: &'a HeaderMap,
    query: Option<&'a str>,
    client: &'a Client,
}

impl Lookup<'_> {
    #[inline]
    fn fields(&self) -> RequestFields<'_> {
        RequestFields {
            headers: self.headers,
            query: self.query,
        }
    }

    #[inline]
    fn meets(&self, conditions: Option<&Conditions>) -> bool {
        conditions.is_none_or(|conditions| {
            conditions.audience.includes(self.client)
                && conditions.matchers.matches(self.headers, self.query)
                && conditions.accepts_query_string(self.query)
        })
    }

    /// Returns whether the request announced by this preflight may meet the conditions, assuming
    /// the same port and client.
    fn may_meet(&self, conditions: Option<&Conditions>, certain: bool) -> bool {
        conditions.is_none_or(|conditions| {
            conditions.audience.includes(self.client)
                && conditions
                    .matchers
                    .may_match(self.headers, self.query, certain)
                && conditions.accepts_query_string(self.query)
        })
    }

    #[inline]
    pub(super) fn has_ambiguous_host(&self) -> bool {
        !self.host.is_empty() && is_ambiguous_host(self.host)
    }

    fn subject(&self) -> Subject<'_> {
        let host = self.headers.get(header::HOST);
        let host = host.and_then(|host| host.to_str().ok());
        Subject {
            method: self.method,
            host: host.unwrap_or(self.host),
            path: self.path,
            headers: self.headers,
            query: self.query,
            ip: self.client.ip,
            consumer: Consumer::Pending,
        }
    }
}

type RouteMatch<'t, 'p> = Match<'t, 'p, Arc<CompiledRoute>>;

impl Table {
    /// Returns all routes, including `trailing_slash` redirects.
    pub(super) fn routes(&self) -> impl Iterator<Item = &Arc<CompiledRoute>> {
        let all = self.declared.values().chain(&self.app_routes);
        all.flat_map(|route| [route].into_iter().chain(&route.redirect))
    }

    pub(super) fn tests_header(&self, name: &HeaderName) -> bool {
        let names = self.tested_headers.get_or_init(|| {
            let routes = self.declared.values();
            let specs = routes.filter_map(|route| route.spec());
            let names = specs.flat_map(|spec| spec.headers.keys());
            names.map(|name| name.to_ascii_lowercase()).collect()
        });
        names.contains(name.as_str())
    }

    /// Returns the route information that is exposed to hooks and logs.
    #[inline]
    pub(super) fn route_info_for(&self, route: &CompiledRoute) -> Arc<RouteInfo> {
        match (&route.latest, &self.consumers) {
            (Some(latest), Some(consumers)) => consumers.attach_to(&route.info, latest),
            _ => route.info.clone(),
        }
    }

    /// Removes the headers that any route gives the upstreams of `route` as the client's identity.
    #[inline]
    pub(super) fn remove_identity_headers(&self, route: &CompiledRoute, req: &mut Request) {
        if !self.identity_headers.is_empty()
            && let Some(identity) = route.identity.get()
        {
            self.identity_headers.remove(identity, req);
        }
    }

    /// Builds a route lookup, with `host` overriding the request's host.
    #[inline]
    pub(super) fn lookup<'a>(
        &self,
        host: Option<&'a str>,
        client: &'a Client,
        req: &'a Request,
        path: &'a str,
    ) -> Lookup<'a> {
        let request_host = || match req.headers().get(header::HOST) {
            Some(host) => host.to_str().ok(),
            None => req.uri().host(),
        };
        let host = if self.router.reads_host() {
            host.or_else(request_host)
        } else {
            None
        };
        Lookup {
            host: host.unwrap_or(""),
            method: req.method(),
            path,
            headers: req.headers(),
            query: req.uri().query(),
            client,
        }
    }

    /// The route of a request, without the checks for ambiguous paths.
    pub(super) fn route_of(&self, client: &Client, req: &Request) -> Option<&Arc<CompiledRoute>> {
        let normalized = path::normalize(req.uri().path());
        let lookup = self.lookup(None, client, req, &normalized);
        let found = self
            .preflight(&lookup)
            .or_else(|| self.find(&lookup, &normalized).ok());
        found.map(|found| found.value())
    }

    /// Finds the route whose error pages and headers apply to an invalid request. The host's
    /// broadest route is preferred, because nginx rejects such requests before selecting a
    /// location.
    pub(super) fn route_for_invalid(
        &self,
        client: &Client,
        req: &Request,
    ) -> Option<&Arc<CompiledRoute>> {
        /// Only a catch-all route matches this path.
        const CATCH_ALL_PROBE_PATH: &str = "/%00";
        let normalized = path::normalize(req.uri().path());
        let mut lookup = self.lookup(None, client, req, &normalized);
        let get = Method::GET;
        lookup.method = &get;
        let paths = [CATCH_ALL_PROBE_PATH, &*normalized, "/"];
        paths
            .into_iter()
            .find_map(|path| self.find(&lookup, path).ok().map(|found| found.value()))
    }

    /// Finds the route for the request at `path`, or returns the methods allowed there.
    #[inline]
    pub(super) fn find<'t, 'p>(
        &'t self,
        request: &Lookup<'_>,
        path: &'p str,
    ) -> Result<RouteMatch<'t, 'p>, Methods> {
        let predicate = |conditions: Option<&Conditions>, _: &_| request.meets(conditions);
        self.router.search_with_fields(
            request.host,
            request.method,
            path,
            Some(request.fields()),
            &predicate,
        )
    }

    /// Whether a route matches a request, even if another one takes precedence.
    pub(super) fn matches(&self, route: &Arc<CompiledRoute>, request: &Lookup<'_>) -> bool {
        let is_this_route = |conditions: Option<&Conditions>, other: &_| {
            Arc::ptr_eq(other, route) && request.meets(conditions)
        };
        self.router
            .search_with_fields(
                request.host,
                request.method,
                request.path,
                Some(request.fields()),
                &is_this_route,
            )
            .is_ok()
    }

    /// Finds the route for a CORS preflight, if one of its plugins will respond. This is the route
    /// of the actual request, for which only the method and header names are known.
    #[inline]
    pub(super) fn preflight<'t, 'p>(&'t self, lookup: &Lookup<'p>) -> Option<RouteMatch<'t, 'p>> {
        if lookup.method != Method::OPTIONS || !lookup.headers.contains_key(header::ORIGIN) {
            return None;
        }
        self.search_for_preflight(lookup)
    }

    #[cold]
    fn search_for_preflight<'t, 'p>(&'t self, lookup: &Lookup<'p>) -> Option<RouteMatch<'t, 'p>> {
        let method = lookup.headers.get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
        let method = Method::from_bytes(method.as_bytes()).ok()?;
        let preflight = lookup.subject();
        let search = |certain: bool| {
            // An uncertain match must not hide another route that responds to the preflight.
            let predicate = |conditions: Option<&Conditions>, route: &Arc<CompiledRoute>| {
                lookup.may_meet(conditions, certain)
                    && (route.handles_preflight(&preflight) || lookup.meets(conditions))
            };
            self.router
                .search(lookup.host, &method, lookup.path, &predicate)
                .ok()
        };
        let found = search(true).or_else(|| search(false))?;
        if !found.value().handles_preflight(&preflight) {
            return None;
        }
        Some(found)
    }

    /// Finds a route that satisfies `predicate`, and that would take the request at `path` from
    /// `selected`, a result of [`Self::find`] for this request, if letter case were ignored.
    pub(super) fn find_ignoring_case<'t>(
        &'t self,
        request: &Lookup<'_>,
        path: &str,
        selected: Option<&RouteMatch<'t, '_>>,
        predicate: &dyn Fn(&Arc<CompiledRoute>) -> bool,
    ) -> Option<&'t Arc<CompiledRoute>> {
        let predicate = |conditions: Option<&Conditions>, route: &Arc<CompiledRoute>| {
            predicate(route) && request.meets(conditions)
        };
        self.router.search_ignoring_case(
            request.host,
            request.method,
            path,
            Some(request.fields()),
            selected,
            &predicate,
        )
    }
}
