//! Lets a plugin ask which route serves a path, and what that route means for its clients. The
//! `openapi` plugin uses this to publish the gateway's authentication and errors.

use super::role::Login;
use crate::body::Request;
use crate::exchange::Exchange;
use http::{Method, StatusCode};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// What a route requires from clients, and the errors that the gateway adds to the service's
/// responses. It is derived from the declarations of the route's plugins.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteContract {
    /// The route's name.
    pub route: Arc<str>,
    /// The authentication that a request must pass, in execution order.
    pub logins: Vec<Login>,
    /// The statuses of the errors that the gateway is known to send. A module may send others.
    pub error_statuses: BTreeSet<StatusCode>,
    /// Whether the route has an access check that the current request's route lacks, so that the
    /// request must not receive this route's content. False if the route also matches the request's
    /// own path, because the request's route is then a deliberate exception.
    pub is_stricter: bool,
    /// Whether a plugin of the route [serves a directory](super::Setup::serves_folder).
    pub serves_folder: bool,
}

type FindContract =
    dyn Fn(&Exchange, &Request, &Method, &str) -> Option<RouteContract> + Send + Sync;

/// Searches the routes of the request's namespace, in the revision that routed the request.
///
/// On the routes of a plugin that declares
/// [`Behavior::LooksUpRoutes`](super::Behavior::LooksUpRoutes), it is in [`Exchange::vars`] until
/// the response starts.
///
/// ```
/// use dgate_core::{Exchange, Request, plugin::RouteLookup};
///
/// fn requires_authentication(ctx: &Exchange, req: &Request, path: &str) -> Option<bool> {
///     let routes = ctx.vars().get::<RouteLookup>().cloned()?;
///     let contract = routes.find(ctx, req, &http::Method::GET, path)?;
///     Some(contract.logins.iter().any(|login| !login.is_optional))
/// }
/// ```
#[derive(Clone)]
pub struct RouteLookup(Arc<FindContract>);

impl RouteLookup {
    /// Creates a lookup that calls `find`, for example to test a plugin outside a gateway.
    pub fn new(
        find: impl Fn(&Exchange, &Request, &Method, &str) -> Option<RouteContract>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self(Arc::new(find))
    }

    /// Returns the contract of the route that would serve `req` with this method and path.
    pub fn find(
        &self,
        ctx: &Exchange,
        req: &Request,
        method: &Method,
        path: &str,
    ) -> Option<RouteContract> {
        (self.0)(ctx, req, method, path)
    }
}

impl fmt::Debug for RouteLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RouteLookup").finish_non_exhaustive()
    }
}
