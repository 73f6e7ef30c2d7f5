//! Finds routes and streams that would expose the Admin API without authentication, and takes them
//! out of service. They are not compile errors, because the Admin API's address differs between
//! nodes and may be known only after startup.

use super::super::destination::Destination;
use super::super::order::Check;
use super::routes::RouteArtifact;
use super::{Artifacts, Compilation, Snapshot, Warning};
use dgate_core::Target;
use dgate_model::resource::{Key, Kind, Route, Spec, Stored, Stream};
use std::net::SocketAddr;

/// Paths that are safe to expose, because `admin.status_listen` also serves them without
/// authentication.
const STATUS_PATHS: [&str; 3] = ["/healthz", "/readyz", "/metrics"];

/// A stream to the Admin API, or a route to it on which no plugin requires a credential.
#[derive(Clone)]
pub struct AdminRoute {
    pub service: Key,
    /// Whether one of the route's modules may authenticate clients, or the stream sets `clients`.
    pub may_authenticate: bool,
    pub warning: Warning,
}

impl Snapshot {
    /// Returns whether a live service has an endpoint at this loopback address.
    pub fn has_service_at(&self, address: SocketAddr) -> bool {
        let mut services = self
            .artifacts
            .services
            .values()
            .flat_map(|all| all.values());
        services.any(|service| service.is_at(address))
    }

    /// Whether a route responds with 503 because it would expose the Admin API.
    pub fn is_closed_admin_route(&self, route: &Key) -> bool {
        self.artifacts.closed_admin_routes.contains(route)
    }

    /// Returns the unauthenticated routes to the Admin API at `admin`, in the live version and all
    /// rollout candidates.
    pub fn admin_routes(&self, admin: SocketAddr) -> Vec<AdminRoute> {
        let mut routes = self.artifacts.admin_routes(admin);
        for candidate in self.candidate_artifacts.values() {
            for route in candidate.admin_routes(admin) {
                if !routes.iter().any(|live| live.covers(&route)) {
                    routes.push(route);
                }
            }
        }
        routes
    }
}

/// The routes that respond with 503, because they would expose the Admin API at `admin`.
#[derive(Clone, Default)]
pub(super) struct ClosedRoutes {
    admin: Option<SocketAddr>,
    routes: Vec<AdminRoute>,
}

impl ClosedRoutes {
    /// The value for the next compilation, which finds the routes again.
    pub(super) fn without_routes(&self) -> Self {
        Self {
            admin: self.admin,
            routes: Vec::new(),
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.routes.iter().map(|route| &route.warning.key)
    }

    pub(super) fn contains(&self, route: &Key) -> bool {
        self.keys().any(|closed| closed == route)
    }
}

impl Compilation<'_> {
    /// Selects the routes to the open Admin API that `disable_broken_routes` takes out of service.
    pub(super) fn close_admin_routes(&mut self) {
        let admin = self.compiler.open_admin;
        if self.artifacts.closed_admin_routes.admin != admin {
            self.artifacts.streams = None;
        }
        let mut routes = admin.map_or_else(Vec::new, |admin| self.artifacts.admin_routes(admin));
        routes.retain(|route| route.warning.key.kind == Kind::Route && !route.may_authenticate);
        self.artifacts.closed_admin_routes = ClosedRoutes { admin, routes };
    }

    /// Whether a stream would let every client reach the open Admin API.
    pub(super) fn exposes_admin(&self, stream: &Stream) -> bool {
        let Some(admin) = self.compiler.open_admin else {
            return false;
        };
        let services = self.artifacts.services.get(&stream.namespace);
        let service = services.and_then(|all| all.get(&*stream.service));
        stream.clients.is_empty() && service.is_some_and(|service| service.is_at(admin))
    }
}

impl AdminRoute {
    /// Returns whether `other` is a version of the same route that is no more exposed than this
    /// one.
    pub fn covers(&self, other: &Self) -> bool {
        self.warning.key == other.warning.key && (other.may_authenticate || !self.may_authenticate)
    }
}

impl Artifacts {
    fn admin_routes(&self, admin: SocketAddr) -> Vec<AdminRoute> {
        let mut found = Vec::new();
        if self.closed_admin_routes.admin == Some(admin) {
            found.clone_from(&self.closed_admin_routes.routes);
        }
        for (namespace, services) in self.services.iter() {
            let admin_services: Vec<Key> = services
                .values()
                .filter(|service| service.is_at(admin))
                .map(|service| service.stored.spec.key())
                .collect();
            if admin_services.is_empty() {
                continue;
            }
            let configured = self.routes.get(namespace).into_iter();
            let routes = configured
                .flat_map(|routes| routes.values())
                .chain(self.app.routes.values());
            found.extend(
                routes.filter_map(|route| self.admin_route(route, &admin_services, admin.port())),
            );
        }
        found.extend(self.admin_streams(admin));
        found
    }

    fn admin_streams(&self, admin: SocketAddr) -> impl Iterator<Item = AdminRoute> {
        let streams = self.streams.iter().flat_map(|streams| streams.all.values());
        streams.filter_map(move |stream| {
            let service = self.services.get(&*stream.namespace)?.get(&*stream.service)?;
            if !service.is_at(admin) {
                return None;
            }
let may_authenticate = !stream.clients.is_empty();
let effect = if may_authenticate { "opens it to its clients" } else { "cannot serve connections" };
            let detail = format!(
                "service `{}` has the address of the Admin API, so stream `{}` {effect} unless `admin.auth` is set: \
                 set that",
                stream.service, stream.name
            );
            let key = Key::new(Kind::Stream, &*stream.namespace, &*stream.name);
            Some(AdminRoute {
                service: service.stored.spec.key(),
                may_authenticate,
                warning: Warning { key, detail },
            })
        })
    }

    fn admin_route(
        &self,
        artifact: &RouteArtifact,
        admin_services: &[Key],
        port: u16,
    ) -> Option<AdminRoute> {
        let Spec::Route(route) = &artifact.stored.spec else {
            return None;
        };
        let prefixes = &artifact.route.info.internals.prefixes;
        let service = artifact.services().find(|service| {
            admin_services.contains(&service.spec.key())
                && !serves_only_status(service, port, &upstream_paths(route, prefixes))
        })?;
        let service = service.spec.key();
        let consumers = self.consumers_or_empty(&route.namespace);
        let checks = artifact.route.order.checks();
        if checks.require_credential(consumers) {
            return None;
        }
        let mut destinations = artifact.route.destinations.iter();
        let may_authenticate =
            checks.iter().any(Check::is_module) || destinations.any(Destination::has_assets);
        let effect = if may_authenticate {
            "opens it to everybody who passes its modules"
        } else {
            "cannot serve requests"
        };
        let detail = format!(
            "service `{}` has the address of the Admin API, so route `{}` {effect} unless `admin.auth` is set: \
             set that, or add authentication such as `basic-auth` to the route",
            service.name, route.name
        );
        let key = artifact.stored.spec.key();
        Some(AdminRoute {
            service,
            may_authenticate,
            warning: Warning { key, detail },
        })
    }
}

/// Returns the path patterns that a route appends to an endpoint's base path. `prefixes` contains
/// the prefix that `strip_path` removes from each path.
fn upstream_paths(route: &Route, prefixes: &[Box<str>]) -> Vec<String> {
    if let Some(path) = &route.upstream_path {
        return vec![path.clone()];
    }
    let mut paths = Vec::new();
    for (index, path) in route.effective_paths().iter().enumerate() {
        let stripped = prefixes
            .get(index)
            .and_then(|prefix| path.strip_prefix(&**prefix));
        paths.push(stripped.unwrap_or(path).to_owned());
    }
    paths
}

/// Returns whether `paths` reach only status pages on the service's endpoints with this port.
fn serves_only_status(service: &Stored, port: u16, paths: &[String]) -> bool {
    let Spec::Service(service) = &service.spec else {
        return false;
    };
    service.urls.iter().all(|endpoint| {
        let Ok(target) = Target::endpoint(endpoint.url()) else {
            return false;
        };
        let is_status = |path: &String| {
            let full_path = format!("{}{path}", target.base_path());
            STATUS_PATHS.contains(&full_path.trim_end_matches('/'))
        };
        target.port() != port || paths.iter().all(is_status)
    })
}
