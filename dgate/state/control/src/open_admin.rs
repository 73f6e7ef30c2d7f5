//! Rejects changes that would expose an unauthenticated Admin API through a proxy route. The
//! compiler takes such a route out of service if it is stored anyway.
//!
//! The Admin API's address is node-local. In a cluster, a change is therefore rejected only before
//! it is replicated; every node applies a committed entry.

use super::checks::located_rejection;
use super::writer::{CompileOutcome, Writer};
use super::{Control, Rejection, file_resource, log};
use dgate_ledger::{Entry, PlannedChange};
use dgate_model::problem::{Problem, Warning};
use dgate_model::resource::{Spec, State};
use dgate_snapshot::{AdminRoute, Snapshot};
use std::net::SocketAddr;

impl Control {
    /// Sets the Admin API's address if it is unauthenticated. The routes that would expose it go out
    /// of service, and those to its former address return.
    pub fn set_open_admin(&self, address: Option<SocketAddr>) {
        let before = std::mem::replace(&mut *self.open_admin.lock(), address);
        if before == address {
            return;
        }
        let mut writer = self.writer.lock();
        writer.compiler.open_admin = address;
        let mut addresses = before.into_iter().chain(address);
        if addresses.any(|admin| !writer.compiled.admin_routes(admin).is_empty()) {
            let state = self.committed();
            let snapshot = writer.compile_stored(&state);
            self.activate(writer.advance(state, CompileOutcome::Compiled(snapshot, None)));
        }
        drop(writer);
        log::possible_errors(&self.admin_route_warnings());
    }

    fn open_admin(&self) -> Option<SocketAddr> {
        *self.open_admin.lock()
    }

    /// Returns a warning for each route that leads to the open Admin API.
    pub fn admin_route_warnings(&self) -> Vec<Warning> {
        let Some(admin) = self.open_admin() else {
            return Vec::new();
        };
        let routes = self.snapshot.load().admin_routes(admin);
        let mut warnings: Vec<_> = routes.into_iter().map(|route| route.warning).collect();
        warnings.sort_by(|a, b| a.key.cmp(&b.key));
        warnings.dedup_by(|a, b| a.key == b.key);
        warnings
    }

    /// Returns a warning for each route and stream that is out of service, because it would expose
    /// the Admin API.
    pub fn closed_admin_routes(&self) -> Vec<Warning> {
        let Some(admin) = self.open_admin() else {
            return Vec::new();
        };
        let routes = self.snapshot.load().admin_routes(admin).into_iter();
        let closed = routes.filter(|route| !route.may_authenticate);
        closed.map(|route| route.warning).collect()
    }

    /// Warns about routes to the Admin API that a change newly exposes or includes in its input.
    /// Returns the newly exposed routes.
    pub(super) fn warn_of_admin_routes(
        &self,
        writer: &Writer,
        planned: &mut PlannedChange,
        current: &State,
        snapshot: &Snapshot,
    ) -> Vec<AdminRoute> {
        let mut exposed_routes = Vec::new();
        let Some(admin) = self.open_admin() else {
            return exposed_routes;
        };
        let routes = snapshot.admin_routes(admin);
        if routes.is_empty() {
            return exposed_routes;
        }
        let before = writer.baseline(current, snapshot).admin_routes(admin);
        for route in routes {
            let is_in_input = planned.input_pointers.contains_key(&route.warning.key)
                || planned.input_pointers.contains_key(&route.service);
            let is_new = !before.iter().any(|known| known.covers(&route));
            if is_new || is_in_input {
                planned.warnings.push(route.warning.clone());
            }
            if is_new {
                exposed_routes.push(route);
            }
        }
        exposed_routes
    }

    /// Like [`Self::warn_of_admin_routes`], but rejects new input that exposes the Admin API.
    pub(super) fn check_admin_routes(
        &self,
        writer: &Writer,
        planned: &mut PlannedChange,
        current: &State,
        snapshot: &Snapshot,
    ) -> Result<(), Rejection> {
        let mut exposed_routes = self.warn_of_admin_routes(writer, planned, current, snapshot);
        exposed_routes.retain(|route| !route.may_authenticate);
        if exposed_routes.is_empty() || !planned.is_new_input() {
            return Ok(());
        }
        let problems = exposed_routes.into_iter().map(|route| Problem {
            other: Some(route.service),
            ..Problem::invalid(&route.warning.key, "", &route.warning.detail)
        });
        Err(located_rejection(planned, problems.collect()))
    }

    /// Returns whether an entry might expose this node's Admin API. This node must then check the
    /// entry itself, because the leader's address and authentication may differ.
    pub(super) fn may_expose_admin(&self, entry: &Entry) -> bool {
        let Some(admin) = self.open_admin() else {
            return false;
        };
        if !entry.is_new_input() {
            return false;
        }
        let port = format!(":{}", admin.port());
        let has_port = |spec: &Spec| match spec {
            Spec::Service(service) => service
                .urls
                .iter()
                .any(|endpoint| endpoint.url().contains(&port)),
            _ => false,
        };
        let mut new_specs = entry.change.ops.iter().filter_map(file_resource::put_spec);
        new_specs.any(has_port) || self.snapshot.load().has_service_at(admin)
    }
}
