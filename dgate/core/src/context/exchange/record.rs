//! The record of one call: its service, its upstream attempt, and who has responded.
//!
//! A child call's response or error *carries* the record in its extensions, because the result may be
//! discarded. The call that returns a result adopts its record, so the outermost call's record
//! describes what the client receives.
//!
//! A call also reports its progress to its ancestors until they have responded. That describes a
//! request that ends without such a result, for example because the client disconnects.

use super::{AttemptRecord, Destination, Exchange, ServiceChoice};
use crate::body::Response;
use crate::cause::ResponseCause;
use crate::error::Error;
use http::{Extensions, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// What the access log, traces, metrics and completion hooks report about a call.
#[derive(Clone, Default)]
pub struct CallRecord {
    /// The service that a handler has selected in place of the route's service.
    pub(crate) service: Option<Arc<ServiceChoice>>,
    pub(crate) attempt: Option<AttemptRecord>,
    /// The status that an upstream or a handler has returned.
    pub(crate) status: Option<StatusCode>,
    pub(crate) responded_by: RespondedBy,
}

/// The origin of a call's result.
#[derive(Clone, Default)]
pub(crate) enum RespondedBy {
    /// The upstream if the attempt has a response, and otherwise the gateway.
    #[default]
    Default,
    Handler(Arc<dyn Destination>),
    /// A handler has returned a different status than it received.
    Replacement(Arc<dyn Destination>),
    /// The gateway, a plugin or a failed handler has ended the call.
    Named(Arc<str>),
}

impl RespondedBy {
    pub(crate) fn gateway() -> Self {
        Self::Named("gateway".into())
    }

    /// Whether the result is the named handler's own, and not one that it has relayed.
    pub(crate) fn is_handler(&self, name: &str) -> bool {
        match self {
            Self::Default => false,
            Self::Named(own) => **own == *name,
            Self::Handler(handler) | Self::Replacement(handler) => {
                let mut own = Vec::new();
                handler.write_name(true, &mut own);
                own == name.as_bytes()
            }
        }
    }
}

/// An error that has become a response. It is empty while an error handler or the retry layer owns
/// the error.
pub(crate) type ConvertedError = Arc<Mutex<Option<Error>>>;

/// A call's record, and the state that does not travel with it.
#[derive(Default)]
pub(crate) struct CallLog {
    pub(crate) record: CallRecord,
    /// The cause of the client's response. Only the outermost call has one.
    pub(crate) cause: Option<Box<ResponseCause>>,
    /// Lets the error be logged even if an application's layer replaces its response.
    pub(crate) error: Option<ConvertedError>,
    /// Whether a new call has started since `error`, so that the response may be unrelated to it.
    pub(crate) is_error_superseded: bool,
    /// Whether the call has responded, so that its background calls no longer report to it.
    has_responded: bool,
}

/// A call's storage for its [`CallLog`].
#[derive(Default)]
pub(super) struct RecordCell {
    log: Mutex<CallLog>,
    /// Whether there is a selected service or an error. It lets the fast path avoid the lock.
    has_details: AtomicBool,
}

impl RecordCell {
    #[inline]
    fn changed(&self, log: &CallLog) {
        let has_details = log.record.service.is_some() || log.error.is_some();
        self.has_details.store(has_details, Relaxed);
    }
}

/// The extension with which a result carries a record.
#[derive(Clone)]
struct Carried {
    /// The address of the client request, because a plugin may return a subrequest's result.
    request: usize,
    record: CallRecord,
}

fn request_address(ctx: &Exchange) -> usize {
    std::ptr::from_ref(ctx.request()).addr()
}

impl CallLog {
    /// Locks the outermost call's log. Hold the guard only briefly.
    #[inline]
    pub(crate) fn of_request(ctx: &Exchange) -> MutexGuard<'_, Self> {
        ctx.root().0.call.record.log.lock()
    }

    /// Whether the call may have a selected service or a converted error.
    #[inline]
    pub(crate) fn has_details(ctx: &Exchange) -> bool {
        ctx.0.call.record.has_details.load(Relaxed)
    }

    /// Changes the log of this call, and of the ancestors that are waiting for it.
    #[inline]
    pub(crate) fn update(ctx: &Exchange, mut change: impl FnMut(&mut Self)) {
        for (depth, call) in ctx.lineage().enumerate() {
            let mut log = call.record.log.lock();
            if depth > 0 && log.has_responded {
                return;
            }
            change(&mut log);
            call.record.changed(&log);
        }
    }

    /// Records that the call has its final result, which `record` describes.
    pub(crate) fn respond(ctx: &Exchange, record: &CallRecord, error: Option<&ConvertedError>) {
        Self::update(ctx, |log| {
            log.record.clone_from(record);
            log.error = error.cloned();
            log.is_error_superseded = false;
        });
        ctx.0.call.record.log.lock().has_responded = true;
    }
}

impl CallRecord {
    /// Returns the record that a result of this client request carries.
    #[inline]
    pub(crate) fn carried<'a>(ctx: &Exchange, result: &'a Extensions) -> Option<&'a Self> {
        let carried = result.get::<Carried>()?;
        (carried.request == request_address(ctx)).then_some(&carried.record)
    }

    /// Returns the record that a result carries, or else the call's own.
    pub(crate) fn for_result(ctx: &Exchange, result: &Extensions) -> Self {
        match Self::carried(ctx, result) {
            Some(record) => record.clone(),
            None => ctx.0.call.record.log.lock().record.clone(),
        }
    }

    /// Makes a result carry this record.
    pub(crate) fn attach(self, ctx: &Exchange, result: &mut Extensions) {
        result.insert(Carried {
            request: request_address(ctx),
            record: self,
        });
    }

    /// Makes a result carry the call's record, unless it carries one.
    pub(crate) fn attach_own(ctx: &Exchange, result: &mut Extensions) {
        if Self::carried(ctx, result).is_none() {
            Self::for_result(ctx, result).attach(ctx, result);
        }
    }

    /// Marks a result as coming from no call, although calls may be running in the background.
    pub fn attach_empty(ctx: &Exchange, result: &mut Extensions) {
        Self::default().attach(ctx, result);
    }

    /// Copies the carried record to a result that is derived from another one.
    pub fn pass_on(original: &Extensions, derived: &mut Extensions) {
        if let Some(carried) = original.get::<Carried>() {
            derived.insert(carried.clone());
        }
    }

    /// Starts the record of a call to `service`. `None` means the route's own service.
    pub fn begin(ctx: &Exchange, service: Option<&ServiceChoice>) {
        let service = service.cloned().map(Arc::new);
        CallLog::update(ctx, |log| {
            log.record.service.clone_from(&service);
            log.record.attempt = None;
        });
    }

    /// Copies the attempt of another record, together with its service.
    pub(crate) fn copy_attempt(&mut self, other: &Self) {
        self.service.clone_from(&other.service);
        self.attempt.clone_from(&other.attempt);
    }

    /// Names a handler as the origin of `response`, unless it has only passed the response on.
    /// `may_replace` is false for handlers such as the cache, which only convert between statuses
    /// such as 200 and 304.
    pub(crate) fn pass_handler(
        &mut self,
        handler: Arc<dyn Destination>,
        response: &Response,
        may_replace: bool,
    ) {
        let received = self.status.replace(response.status());
        if received.is_none() || matches!(self.responded_by, RespondedBy::Named(_)) {
            self.responded_by = RespondedBy::Handler(handler);
        } else if may_replace && received != self.status {
            self.responded_by = RespondedBy::Replacement(handler);
        }
    }

    /// Returns the service that a handler has selected for this call's result.
    #[inline]
    pub(crate) fn selected_service(ctx: &Exchange) -> Option<Arc<ServiceChoice>> {
        if !CallLog::has_details(ctx) {
            return None;
        }
        ctx.0.call.record.log.lock().record.service.clone()
    }

    /// Returns the name of the [selected service](Self::selected_service).
    #[inline]
    pub(crate) fn selected_name(ctx: &Exchange) -> Option<Arc<str>> {
        Some(Self::selected_service(ctx)?.name.clone())
    }

    /// Returns the `timeouts.idle` setting of the call's service, or `None` if there is no route.
    pub fn idle_timeout(ctx: &Exchange) -> Option<Option<Duration>> {
        match Self::selected_service(ctx) {
            Some(service) => Some(service.idle_timeout),
            None => Some(ctx.route()?.idle_timeout),
        }
    }

    /// Returns the name of the endpoint whose response or error the client receives.
    pub(crate) fn endpoint_name(ctx: &Exchange) -> Option<String> {
        let log = CallLog::of_request(ctx);
        Some(log.record.attempt.as_ref()?.endpoint_name())
    }

    /// Sets the cause that the client request's access record and trace show.
    #[cold]
    pub fn set_cause(ctx: &Exchange, cause: ResponseCause) {
        CallLog::of_request(ctx).cause = Some(Box::new(cause));
    }
}
