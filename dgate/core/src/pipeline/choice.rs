//! Lets a request handler send a request to another service of its namespace, as
//! `ctx.next(request, {service})` does.

use super::deferred::Deferred;
use super::nested_calls::{TooManyNestedCalls, count_service_call};
use super::{Next, Pipeline};
use crate::body::Request;
use crate::exchange::features::choice::ServiceHistory;
use crate::exchange::features::side_call::EntryId;
use crate::exchange::selection::ChosenService;
use crate::exchange::{Exchange, ServiceChoice};

/// Looks up a service by name. The route compiler stores one in
/// `RouteInternals::choosable_services`.
pub struct ServiceFinder(Box<FindService>);

type FindService = dyn Fn(&Exchange, &str, &[EntryId]) -> Option<FoundService> + Send + Sync;

impl ServiceFinder {
    /// Creates a finder from a lookup function, which gets the service's name and the entries to
    /// leave out of its stack.
    pub fn new(
        find: impl Fn(&Exchange, &str, &[EntryId]) -> Option<FoundService> + Send + Sync + 'static,
    ) -> Self {
        Self(Box::new(find))
    }
}

/// A selectable service, compiled with its plugins and the route's settings.
#[derive(Clone)]
pub struct FoundService {
    /// The selection details that are passed to the rest of the route.
    pub choice: ServiceChoice,
    /// The service's plugins and upstream.
    pub stack: Pipeline,
}

/// The error returned when a handler cannot select a service.
#[derive(Debug)]
pub enum ChoiceError {
    /// The route has no [`ServiceFinder`].
    NotOffered,
    /// The namespace has no service of that name.
    Unknown,
    /// The client request has made too many calls.
    TooManyCalls(TooManyNestedCalls),
}

/// Looks up a service with the finder of the exchange's route.
pub(crate) fn find_service(
    ctx: &Exchange,
    name: &str,
    skipped: &[EntryId],
) -> Result<FoundService, ChoiceError> {
    let route = ctx.route().ok_or(ChoiceError::NotOffered)?;
    let services = route.internals.choosable_services.as_ref();
    let finder = services.and_then(|services| services.downcast_ref());
    let ServiceFinder(find) = finder.ok_or(ChoiceError::NotOffered)?;
    find(ctx, name, skipped).ok_or(ChoiceError::Unknown)
}

/// Returns the service that a call is meant for, or `None` if that is the route's own. A plugin's
/// selection takes precedence over a module's, because the plugin's handler runs last.
pub fn service_of_call(ctx: &Exchange) -> Option<ServiceChoice> {
    let chosen = ctx.call_var::<ChosenService>();
    chosen
        .and_then(|chosen| chosen.choice.clone())
        .or_else(|| Deferred::of(ctx)?.choice.clone())
        .or_else(|| ctx.call_var::<ServiceHistory>()?.entered.last().cloned())
}

/// Records that a call has reached the plugins of a selected service, which may select again.
pub fn record_entered_service(ctx: &Exchange, service: ServiceChoice) {
    let mut locals = ctx.locals();
    locals.remove::<ChosenService>();
    let history = locals.get_or_insert_default::<ServiceHistory>();
    history.entered.push(service);
}

// Used by `dgate-js`.
#[doc(hidden)]
impl Next {
    /// Looks up a service in the request's namespace and configuration revision. Its stack leaves out
    /// the `skipped` entries.
    ///
    /// # Errors
    /// See [`ChoiceError`].
    pub fn find_service(
        &self,
        name: &str,
        skipped: &[EntryId],
    ) -> Result<FoundService, ChoiceError> {
        count_service_call(self.exchange()).map_err(ChoiceError::TooManyCalls)?;
        find_service(self.exchange(), name, skipped)
    }

    /// Directs this request to the given service, after the later entries.
    #[must_use]
    pub fn choose_service(self, service: FoundService, req: &mut Request) -> Self {
        req.extensions_mut().insert(service.choice);
        self.with_service(service.stack)
    }
}
