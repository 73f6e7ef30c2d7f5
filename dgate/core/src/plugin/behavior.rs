//! Plugin behavior declarations. A plugin cannot see its route or the other plugins, so the gateway
//! uses these declarations to detect conflicts between them.

use crate::units::Size;
use http::{Method, StatusCode};

/// A behavior that a plugin [declares](super::Setup::declare), so that the gateway can check each
/// route for conflicts.
///
/// ```
/// use dgate_core::plugin::{Behavior, Setup};
/// # let setup = Setup::default();
/// // In the constructor of a plugin that overrides the method with its `verb` setting.
/// setup.declare("/verb", Behavior::SetsMethod(http::Method::POST));
/// ```
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Behavior {
    /// The plugin overrides the request method. The gateway warns if this defeats a plugin that
    /// declares `TrustsSafeMethods` or `SignsMethod`.
    SetsMethod(Method),
    /// The plugin blocks cross-site requests but allows every `GET`, as `csrf` does.
    TrustsSafeMethods,
    /// The plugin verifies a signature that covers the request method, as `hmac-auth` does.
    SignsMethod,
    /// The plugin rejects bodies larger than this size. The gateway warns if the route's `max_body`
    /// is lower.
    LimitsBody(Size),
    /// The configuration field applies only to routes without a service. The gateway warns if it is
    /// used on other routes.
    NeedsRouteWithoutService,
    /// The plugin sets [`EXCLUSIVE`](super::Plugin::EXCLUSIVE) but does not respond to CORS
    /// preflights, so they are routed like any other `OPTIONS` request.
    IgnoresPreflights,
    /// The plugin inserts configured values into requests, as `request-transform` does.
    ///
    /// When the plugin is on a service, the values are confined to that service. A body that the
    /// plugin [overwrites](super::Setup::overwrites) cannot be sent to another service.
    WritesForUpstream,
    /// The plugin sends requests, or copies of them, to its own [services](super::Setup::service),
    /// as `mirror` does.
    ForwardsRequests,
    /// The plugin [rejects every request](super::Setup::always_rejects) as a temporary measure,
    /// such as a maintenance page. Deleting its route is therefore not reported as making anything
    /// public.
    RejectsTemporarily,
    /// The plugin [always responds](super::Setup::always_responds), but only with a redirect. It
    /// serves no content, so later access control does not move in front of it.
    Redirects,
    /// The plugin transforms responses, as `response-transform` does. The gateway warns if an
    /// earlier plugin in the same list [always responds](super::Setup::always_responds), unless
    /// that plugin rejects every request.
    TransformsResponses,
    /// The plugin sets this header to a value that it computes, instead of copying one that the
    /// client sent. The gateway warns if `require_auth` may take the value for a credential.
    ComputesHeader(String),
    /// Like `ComputesHeader`, for a query parameter.
    ComputesQuery(String),
    /// The plugin sets [`PASSES_ON`](super::Plugin::PASSES_ON), but this instance responds to some
    /// requests itself, so its route needs no service.
    MayRespond,
    /// The plugin rejects some requests with this status, which a published OpenAPI document then
    /// declares. [Authentication](super::Setup::authenticates) implies 401 and 403.
    RejectsWith(StatusCode),
    /// The plugin needs a [`RouteLookup`](super::RouteLookup) with each request.
    LooksUpRoutes,
    /// The plugin authenticates accounts that anyone can create. The gateway rejects a new route on
    /// which no plugin, such as `acl`, [allows only some groups](super::Setup::checks_groups).
    AdmitsPublicAccounts,
    /// The plugin [reads](super::Setup::reads) the consumer, but is also meant for routes on which
    /// no plugin identifies one, so the gateway does not warn about them.
    WorksWithoutConsumer,
    /// The upstream may trust this header as the client's identity, so the gateway removes it from
    /// clients' requests on all routes to that upstream. A trailing `*` matches any suffix. This is
    /// implied for the headers that an authentication plugin [provides](super::Setup::provides).
    ReservesHeader(String),
    /// The plugin copies one request header into another, which is then
    /// [reserved](Self::ReservesHeader) if the first one is.
    CopiesHeader {
        /// The header that is read.
        from: String,
        /// The header that is written.
        to: String,
    },
}
