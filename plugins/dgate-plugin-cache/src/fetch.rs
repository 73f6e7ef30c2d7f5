//! Fetches a response from the upstream and stores it, or revalidates a stale entry (RFC 9111
//! §4.3).
//!
//! A fetch may own a `Flight`, which concurrent requests for the same response wait for. If the
//! response headers allow caching, they become an `EntryDraft`, which is stored once the body is
//! complete. A handler's subrequest is stored only after *review*: the handler's own response must
//! also allow caching.

use crate::cacheable::CacheableRequest;
use crate::conditions::{PARTIAL_HEADERS, complete_length, etags_match};
use crate::constraints::HandlerConstraints;
use crate::custom_headers::{self, ADDED_CREDENTIALS, is_synthetic_header};
use crate::directives::Directives;
use crate::entry::{Entry, EntryDraft, StoredHead};
use crate::fill::{Fill, FillStop, MAX_FILL_TIME};
use crate::flights::{FailedRequest, Failure, Flight, FlightRole};
use crate::policy::{IdentityLevel, LifetimeSource, ReusePolicy};
use crate::refresh_log::RefreshFailure;
use crate::review::{PendingEntry, ReviewGuard};
use crate::stale_if_error::StaleFallback;
use crate::store::Checkpoint;
use crate::vary::{self, CacheKey};
use bytes::Bytes;
use dgate_core::condition::Condition;
use dgate_core::content::{Encodings, FromFiles, declared_length};
use dgate_core::exchange::{CacheResult, Cancellation};
use dgate_core::{Body, BoxError, Error, ErrorKind, Next, Origin, Request, Response};
use http::{HeaderMap, Method, StatusCode, header};
use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, timeout_at};

/// How long to buffer the body before streaming it to the client that triggered the fetch.
const MAX_BUFFER_TIME: Duration = Duration::from_millis(100);

const DEPENDS_ON_CLIENT: &str = "a later handler or hook made the response depend on the client";

/// A request to the upstream, whose response may go into the store.
pub(crate) struct Fetch {
    cacheable: CacheableRequest,
    /// The key used for request coalescing.
    flight_key: CacheKey,
    /// Coalesced requests wait until the flight is dropped.
    flight: Option<Flight>,
    stale: Option<Arc<Entry>>,
    /// The client's request without a body.
    request_head: http::Request<()>,
    next: Next,
    checkpoint: Checkpoint,
    started: Instant,
    /// Whether the fetch continues although its client has received the stale entry.
    is_late: bool,
}

/// The outcome of an upstream request.
enum FetchOutcome {
    /// The stale entry is still valid. Contains the updated headers.
    Revalidated(Arc<Entry>, HeaderMap),
    /// A new response and its purge tags.
    Received(Response, Vec<u8>),
    /// A circuit breaker is open and its fallback responded.
    Fallback(Response),
    /// A handler forwarded the request, so the inner cache lookup has already processed the
    /// response.
    Forwarded(Response),
}

/// Whether a status is an error in the sense of `stale-if-error` (RFC 5861 §4).
fn is_outage(status: StatusCode) -> bool {
    matches!(status.as_u16(), 500 | 502..=504)
}

/// Whether a status says that the resource no longer exists.
fn is_gone(status: StatusCode) -> bool {
    matches!(status.as_u16(), 404 | 410 | 451)
}

/// Returns how long to buffer the body. A response with neither a lifetime nor a length is probably
/// an uncacheable stream, so it is not delayed.
fn buffer_time(draft: &EntryDraft) -> Duration {
    if draft.reuse.source == LifetimeSource::Missing && declared_length(&draft.headers).is_none() {
        return Duration::ZERO;
    }
    MAX_BUFFER_TIME
}

fn has_other_etag(entry: &Entry, headers: &HeaderMap) -> bool {
    match (entry.head.get(&header::ETAG), headers.get(header::ETAG)) {
        (Some(stored), Some(received)) => !etags_match(stored.as_bytes(), received.as_bytes()),
        _ => false,
    }
}

impl Fetch {
    pub(crate) fn new(
        cacheable: CacheableRequest,
        flight_key: CacheKey,
        stale: Option<Arc<Entry>>,
        req: &Request,
        next: Next,
    ) -> Self {
        let mut request_head = http::Request::new(());
        *request_head.uri_mut() = req.uri().clone();
        *request_head.version_mut() = req.version();
        *request_head.headers_mut() = req.headers().clone();
        *request_head.extensions_mut() = req.extensions().clone();
        Self {
            checkpoint: cacheable.shared.store.checkpoint(cacheable.url),
            started: Instant::now(),
            // A purge may have removed the entry since the lookup.
            stale: stale.filter(|entry| cacheable.shared.store.contains(cacheable.url, entry)),
            cacheable,
            flight_key,
            flight: None,
            is_late: false,
            request_head,
            next,
        }
    }

    /// A GET for the whole response.
    fn unconditional_request(&self) -> Request {
        let mut req = self.request_head.clone().map(|()| Body::empty());
        for name in PARTIAL_HEADERS {
            req.headers_mut().remove(name);
        }
        req
    }

    /// A GET for the whole response, with the stale entry's validators if there are any.
    fn revalidation_request(&self) -> Request {
        let mut req = self.unconditional_request();
        req.headers_mut()
            .extend(self.stale.iter().flat_map(|entry| entry.validators()));
        req
    }

    /// Sends a request and reports any failure to the coalesced requests.
    async fn send(
        &mut self,
        req: Request,
        deadline: Option<Instant>,
    ) -> Result<FetchOutcome, Error> {
        let result = match deadline {
            Some(deadline) => {
                let ctx = self.cacheable.ctx.clone();
                let limit = deadline.saturating_duration_since(self.started);
                let mut fetching = std::pin::pin!(self.fetch_upstream(req));
                timeout_at(deadline, &mut fetching)
                    .await
                    .unwrap_or_else(|_| {
                        ctx.set_cancellation(Cancellation::TimedOut(limit));
                        Err(Error::new(ErrorKind::UpstreamTimeout).into())
                    })
            }
            None => self.fetch_upstream(req).await,
        };
        let result = result.map_err(Error::classify);
        if let Some(failure) = self.failure_in(&result) {
            self.fail(failure);
        }
        result
    }

    /// Whether a status says nothing about the resource, so that a stored response is preferable.
    /// A handler's own 429 is no failure, because a stale response would bypass its limit.
    fn is_failure(&self, status: StatusCode) -> bool {
        if status == StatusCode::TOO_MANY_REQUESTS {
            return !self.cacheable.was_rejected(status);
        }
        is_outage(status)
    }

    fn failure_in(&self, result: &Result<FetchOutcome, Error>) -> Option<Failure> {
        match result {
            Ok(FetchOutcome::Received(response, _)) if self.is_failure(response.status()) => {
                Some(Failure::Status(response.status()))
            }
            Ok(FetchOutcome::Fallback(_)) => Some(Failure::Error(ErrorKind::CircuitOpen)),
            Err(error) if error.origin() != Origin::Client => Some(Failure::Error(error.kind())),
            _ => None,
        }
    }

    fn fail(&self, failure: Failure) {
        if let Some(flight) = &self.flight {
            let user = Some(self.cacheable.user_key(self.request_head.headers()));
            flight.fail(FailedRequest { failure, user });
        }
    }

    /// Runs the rest of the route. If a handler forwards the request, the coalesced requests are
    /// released immediately to run the handler themselves.
    async fn run(&mut self, req: Request) -> Result<Response, BoxError> {
        let mut response = self.next.run(req);
        poll_fn(|cx| {
            let polled = response.as_mut().poll(cx);
            if self.cacheable.was_forwarded() {
                let flights = &self.cacheable.shared.flights;
                if !flights.is_unshared(self.flight_key) {
                    flights.set_shared(self.flight_key, false);
                }
                self.flight = None;
            }
            polled
        })
        .await
    }

    /// Like [`Self::run`], but uses the handler's response to decide whether its subrequests are
    /// cached.
    async fn run_with_review(&mut self, req: Request) -> Result<Response, BoxError> {
        let review = self.cacheable.review.clone().map(ReviewGuard);
        let mut result = self.run(req).await;
        if let Some(review) = review
            && let Ok(response) = &mut result
        {
            review.conclude(&self.request_head, response);
        }
        // A handler may deny access by throwing. Remove the stale entry, so that `stale-if-error`
        // cannot serve it to the rejected client.
        if result.is_err()
            && self.cacheable.has_reached_handler()
            && let Some(stale) = self.stale.take()
        {
            self.cacheable
                .shared
                .store
                .remove(self.cacheable.url, &stale);
        }
        result
    }

    /// Removes the stale response of a handler that now forwards the request.
    async fn finish_forwarded_request(
        &mut self,
        mut response: Response,
    ) -> Result<FetchOutcome, BoxError> {
        if let Some(stale) = self.stale.take() {
            self.cacheable
                .shared
                .store
                .remove(self.cacheable.url, &stale);
            // The validators came from the stale entry, so the client cannot use a 304.
            if response.status() == StatusCode::NOT_MODIFIED {
                response = self.next.run(self.unconditional_request()).await?;
            }
        }
        self.cacheable.take_tags(response.headers_mut());
        Ok(FetchOutcome::Forwarded(response))
    }

    async fn fetch_upstream(&mut self, req: Request) -> Result<FetchOutcome, BoxError> {
        // The fallback counters change if a circuit breaker's fallback serves this request.
        let fallbacks = self.cacheable.ctx.fallbacks();
        let mut response = self.run_with_review(req).await?;
        if self.cacheable.was_forwarded() {
            return self.finish_forwarded_request(response).await;
        }
        if response.status() == StatusCode::NOT_MODIFIED
            && let Some(stale) = self.stale.clone()
        {
            // A fallback service can neither revalidate nor invalidate the primary service's
            // response.
            if self.cacheable.ctx.fallbacks() == fallbacks {
                if !has_other_etag(&stale, response.headers()) {
                    return Ok(self.revalidate(stale, response.into_parts().0.headers));
                }
                // The 304 refers to a different representation.
                self.cacheable
                    .shared
                    .store
                    .remove(self.cacheable.url, &stale);
                self.stale = None;
            }
            response = self.next.run(self.unconditional_request()).await?;
        }
        let tags = self.cacheable.take_tags(response.headers_mut());
        if self.cacheable.ctx.fallbacks() != fallbacks {
            return Ok(FetchOutcome::Fallback(response));
        }
        Ok(FetchOutcome::Received(response, tags))
    }

    /// Updates an entry with the headers of a 304 (RFC 9111 §3.2).
    fn revalidate(&mut self, stale: Arc<Entry>, mut new: HeaderMap) -> FetchOutcome {
        self.cacheable.inherit_vary_headers(&stale);
        let mut tags = self.cacheable.take_tags(&mut new);
        // These headers describe the stored body, so a 304 must not overwrite them.
        for name in [
            header::CONTENT_LENGTH,
            header::CONTENT_ENCODING,
            header::CONTENT_RANGE,
            header::TRANSFER_ENCODING,
        ] {
            new.remove(name);
        }
        let mut headers = stale.head.headers();
        headers.remove(header::DATE);
        headers.extend(new);
        if tags.is_empty() {
            tags = stale.head.tags().to_vec();
        }
        match self.draft(stale.status, &headers, tags, stale.is_from_files) {
            Some(draft) => {
                let (entry, ..) = self.store(draft, stale.body.clone(), stale.encodings.clone());
                let headers = entry.head.headers();
                FetchOutcome::Revalidated(entry, headers)
            }
            None => {
                self.record_not_stored(stale.status);
                let revalidated = Entry {
                    route: stale.route.clone(),
                    consumer: None,
                    vary: Box::default(),
                    head: StoredHead::new("", &[], &HeaderMap::new()),
                    body: stale.body.clone(),
                    encodings: stale.encodings.clone(),
                    reuse: ReusePolicy {
                        age: Duration::ZERO,
                        ..stale.reuse
                    },
                    arrived: Instant::now(),
                    listing: OnceLock::new(),
                    ..*stale
                };
                FetchOutcome::Revalidated(Arc::new(revalidated), headers)
            }
        }
    }

    /// `None` if the response must not be stored.
    fn draft(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        tags: Vec<u8>,
        is_from_files: bool,
    ) -> Option<EntryDraft> {
        let draft = self.try_draft(status, headers, tags, is_from_files);
        draft
            .inspect_err(|reason| self.explain_not_stored(reason))
            .ok()
    }

    fn explain_not_stored(&self, reason: &str) {
        self.cacheable
            .ctx
            .trace_note(|| format!("not stored: {reason}"));
    }

    fn try_draft(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        tags: Vec<u8>,
        is_from_files: bool,
    ) -> Result<EntryDraft, &'static str> {
        let policy = &self.cacheable.shared.policy;
        let arrived = Instant::now();
        if declared_length(headers).is_some_and(|length| length > policy.max_body as u64) {
            return Err("the body is larger than `max_body`");
        }
        if !self.cacheable.may_store(status) {
            return Err(DEPENDS_ON_CLIENT);
        }
        if self.is_failure(status) && self.has_usable_entry(arrived) {
            return Err("an error does not replace a response that can still be served");
        }
        if !policy.stores_type(headers) {
            return Err("the Content-Type is not in `content_types`");
        }
        let delay = arrived - self.started;
        let mut reuse =
            policy.reuse_policy(status, headers, self.cacheable.client_identity_level, delay)?;
        let may_get_lifetime = self.cacheable.caller_review.is_some() && status == StatusCode::OK;
        if reuse.source == LifetimeSource::Missing && !may_get_lifetime {
            return Err("the response has no `max-age` or Expires, and no `ttl` applies");
        }
        let mut vary = vary::names(headers)
            .ok_or("the response has an unusable Vary, such as `*`")?
            .into_vec();
        // A page with only a lifetime may belong to the session in a cookie, so only requests with
        // the same cookies share it. A handler's own response already has the cookies in its key,
        // and a file is the same for all clients.
        let is_safe_with_cookies =
            vary.contains(&header::COOKIE) || self.cacheable.has_reached_handler() || is_from_files;
        if reuse.audience == IdentityLevel::WithCookies && !is_safe_with_cookies {
            if self.cacheable.client_identity_level == IdentityLevel::WithCookies {
                vary.push(header::COOKIE);
            } else {
                reuse.audience = IdentityLevel::Anonymous;
            }
        }
        Ok(EntryDraft {
            reuse,
            vary,
            headers: headers.clone(),
            status,
            is_from_files,
            tags,
            arrived,
        })
    }

    /// Whether this fetch's response would replace an entry that is no failure, and is fresh or may
    /// be served stale.
    fn has_usable_entry(&self, now: Instant) -> bool {
        let cacheable = &self.cacheable;
        let Some(variants) = cacheable.shared.store.get(cacheable.url) else {
            return false;
        };
        variants.entries.iter().any(|entry| {
            let reuse = &entry.reuse;
            let stale_window = reuse.stale_while_revalidate.max(reuse.stale_if_error);
            entry.age(now) < reuse.lifetime + stale_window
                && !self.is_failure(entry.status)
                && cacheable.matches_entry(entry, self.request_head.headers())
        })
    }

    /// Clones this fetch and moves the flight to the clone.
    fn clone_with_flight(&mut self) -> Self {
        Self {
            cacheable: self.cacheable.clone(),
            flight: self.flight.take(),
            stale: self.stale.clone(),
            request_head: self.request_head.clone(),
            next: self.next.clone(),
            ..*self
        }
    }

    /// Returns the entry and whether it was stored. A subrequest's response is stored only after
    /// review.
    fn store(
        &mut self,
        draft: EntryDraft,
        body: Bytes,
        encodings: OnceLock<Arc<Encodings>>,
    ) -> (Arc<Entry>, bool) {
        if self.stale.is_some() {
            self.cacheable.shared.outage.record_success();
        }
        if declared_length(&draft.headers).is_some_and(|length| length != body.len() as u64) {
            return (self.entry(draft, body, encodings), false);
        }
        let Some(caller_review) = self.cacheable.caller_review.clone() else {
            let entry = self.entry(draft, body, encodings);
            let is_stored = self.put_in_store(&entry);
            return (entry, is_stored);
        };
        let entry = self.entry(draft.clone(), body, encodings);
        let unreviewed = entry.clone();
        let mut fetch = self.clone_with_flight();
        let is_stored = caller_review.submit(PendingEntry {
            flight: fetch.flight.take(),
            commit: Box::new(move |handler_constraints| {
                fetch.store_reviewed(draft, &unreviewed, handler_constraints)
            }),
            handler_constraints: Vec::new(),
        });
        (entry, is_stored)
    }

    /// Stores a subrequest's response after review. `handler_constraints` is `None` if a handler
    /// forbade caching.
    fn store_reviewed(
        &self,
        draft: EntryDraft,
        unreviewed: &Entry,
        handler_constraints: Option<&[Arc<HandlerConstraints>]>,
    ) -> bool {
        let Some(draft) = handler_constraints
            .and_then(|handler_constraints| self.apply_constraints(draft, handler_constraints))
        else {
            self.explain_not_stored("the handler's response forbids it, or gives no lifetime");
            self.record_not_stored(unreviewed.status);
            return false;
        };
        let entry = self.entry(draft, unreviewed.body.clone(), unreviewed.encodings.clone());
        self.put_in_store(&entry)
    }

    fn apply_constraints(
        &self,
        mut draft: EntryDraft,
        handler_constraints: &[Arc<HandlerConstraints>],
    ) -> Option<EntryDraft> {
        let policy = &self.cacheable.shared.policy;
        let request_headers = self.request_head.headers();
        for constraints in handler_constraints {
            draft = constraints.apply_to(
                draft,
                policy,
                self.cacheable.client_identity_level,
                request_headers,
            )?;
        }
        (draft.reuse.source != LifetimeSource::Missing).then_some(draft)
    }

    /// Builds the cache entry, adding the `Vary` names that keep different users' responses
    /// separate.
    fn entry(
        &self,
        draft: EntryDraft,
        body: Bytes,
        encodings: OnceLock<Arc<Encodings>>,
    ) -> Arc<Entry> {
        let EntryDraft {
            status,
            is_from_files,
            mut headers,
            tags,
            mut vary,
            mut reuse,
            arrived,
        } = draft;
        let cacheable = &self.cacheable;
        for name in cacheable.headers_read_by_hooks() {
            if !vary.contains(&name) {
                vary.push(name);
            }
        }
        // When the gateway adds a credential, a module may also identify the user in a cookie that
        // `bypass.cookies` does not list.
        if reuse.audience < cacheable.identity_level && self.next.route_may_authenticate() {
            vary.push(header::COOKIE);
        }
        vary.extend(cacheable.synthetic_vary_header(reuse.audience));
        // If the gateway added a credential, later requests will carry it too, so raise the
        // audience to let them match. This is safe because the credential is now part of the
        // variant key.
        reuse.audience = reuse.audience.max(cacheable.identity_level);
        if status != StatusCode::NO_CONTENT {
            headers.insert(header::CONTENT_LENGTH, body.len().into());
        }
        if !headers.contains_key(header::DATE) {
            let now = httpdate::fmt_http_date(SystemTime::now());
            if let Ok(date) = now.parse() {
                headers.insert(header::DATE, date);
            }
        }
        Arc::new(Entry {
            origin: cacheable.origin,
            variant: cacheable.variant_key(&vary, self.request_head.headers()),
            consumer: cacheable.consumer_stamp(),
            route: cacheable
                .ctx
                .cache_scope()
                .map(Arc::downgrade)
                .unwrap_or_default(),
            head: StoredHead::new(&cacheable.purge_targets(), &tags, &headers),
            vary: vary.into(),
            status,
            is_from_files,
            body,
            encodings,
            reuse,
            arrived,
            listing: OnceLock::new(),
        })
    }

    /// Returns whether the entry is in the store.
    fn put_in_store(&self, entry: &Arc<Entry>) -> bool {
        let cacheable = &self.cacheable;
        let shared = &cacheable.shared;
        // Check again, because a handler keeps running until its body ends.
        if !cacheable.may_store(entry.status) {
            self.explain_not_stored(DEPENDS_ON_CLIENT);
            self.record_not_stored(entry.status);
            return false;
        }
        // Also remove responses from earlier versions of the route.
        let is_orphan =
            |old: &Entry| cacheable.ctx.route().is_some() && old.route.strong_count() == 0;
        let is_same_variant = |old: &Entry| {
            if old.vary == entry.vary {
                return old.variant == entry.variant;
            }
            // A response for particular credentials or cookies must not replace one fetched without them.
            let is_personal = entry.vary.last() == Some(&ADDED_CREDENTIALS)
                || entry.vary.contains(&header::COOKIE);
            let serves_other_audience =
                is_personal && old.reuse.audience < cacheable.identity_level;
            !serves_other_audience && cacheable.matches_entry(old, self.request_head.headers())
        };
        let is_stored = shared
            .store
            .put(cacheable.url, entry, self.checkpoint, |old: &Entry| {
                is_orphan(old) || is_same_variant(old)
            });
        if is_stored {
            cacheable
                .ctx
                .trace_note(|| format!("stored for {} s", entry.reuse.lifetime.as_secs()));
            self.explain_custom_headers(entry);
        }
        let reuse = &entry.reuse;
        shared.flights.set_shared(
            self.flight_key,
            reuse.age < reuse.lifetime + reuse.stale_while_revalidate,
        );
        is_stored
    }

    /// Names the custom headers in an entry's key, because one that changes with each request
    /// prevents all hits.
    fn explain_custom_headers(&self, entry: &Entry) {
        let ctx = &self.cacheable.ctx;
        if !ctx.is_traced() || !entry.vary.last().is_some_and(is_synthetic_header) {
            return;
        }
        let policy = &self.cacheable.shared.policy;
        let custom = custom_headers::in_request(policy, ctx, self.request_head.headers(), false);
        let names: Vec<_> = custom.iter().map(|(name, _)| name.as_str()).collect();
        if !names.is_empty() {
            ctx.trace_note(|| format!("custom headers in the key: {}", names.join(", ")));
        }
    }

    /// Records an uncacheable response and removes the stale entry, unless the response is specific
    /// to this request.
    fn record_not_stored(&self, status: StatusCode) {
        let cacheable = &self.cacheable;
        let shared = &self.cacheable.shared;
        if is_outage(status) {
            return;
        }
        shared.flights.set_shared(self.flight_key, false);
        let Some(stale) = &self.stale else {
            return;
        };
        let is_superseded =
            status.as_u16() < 400 && stale.age(Instant::now()) >= stale.reuse.lifetime;
        if is_gone(status) || is_superseded || cacheable.was_rejected(status) {
            shared.store.remove(cacheable.url, stale);
        }
        if is_gone(status) || is_superseded {
            shared.outage.record_success();
        }
    }

    /// Records a failure that clients do not see, because they get the stale entry. Only fetches
    /// count, so that one failure with many coalesced requests raises no condition.
    fn record_hidden_failure(&self, failure: Failure) {
        self.cacheable.shared.outage.record_failure(|| {
            let cause = match failure {
                Failure::Status(status) => format!("status {}", status.as_u16()),
                Failure::Error(kind) => kind.code().to_owned(),
                Failure::WaitedTooLong => ErrorKind::UpstreamTimeout.code().to_owned(),
            };
            let summary = "the cache serves stale responses, because it cannot refresh them";
            let condition = Condition::warning("cache_stale", summary);
            condition.with_detail(format!("the last refresh failed with {cause}"))
        });
    }

    fn stale_fallback(&self, directives: &Directives) -> Option<StaleFallback<'_>> {
        StaleFallback::new(&self.cacheable, self.stale.as_ref(), directives)
    }

    /// Handles a body error by serving the stale entry if possible.
    fn replace_broken_body(
        &self,
        directives: &Directives,
        error: BoxError,
    ) -> Result<Response, BoxError> {
        let kind = ErrorKind::of_response_body(&*error);
        let failure = Failure::Error(kind);
        self.fail(failure);
        match self.stale_fallback(directives) {
            Some(stale_fallback) => {
                self.record_hidden_failure(failure);
                Ok(stale_fallback.respond(self.request_head.headers(), failure))
            }
            None => Err(Error::new(kind).with_cause(error).into()),
        }
    }

    fn fill(&self, body: Body) -> Fill {
        Fill::new(
            body,
            self.cacheable.shared.policy.max_body,
            self.cacheable.shared.fill_budget.clone(),
        )
    }

    /// Like [`Self::send`], but fails at `deadline` so that there is time to serve the stale entry.
    /// The request continues in the background until its own timeout.
    async fn send_until(&mut self, req: Request, deadline: Instant) -> Result<FetchOutcome, Error> {
        let timeout = self.cacheable.ctx.response_deadline();
        let end = timeout.map_or(deadline, |timeout| timeout.at);
        let mut fetch = self.clone_with_flight();
        let mut sending = Box::pin(async move {
            let result = fetch.send(req, Some(end)).await;
            (fetch, result)
        });
        if let Ok((fetch, result)) = timeout_at(deadline, &mut sending).await {
            *self = fetch;
            return result;
        }
        if let Ok(permit) = self.cacheable.shared.background.clone().try_acquire_owned() {
            self.cacheable.ctx.detach_client();
            tokio::spawn(async move {
                let _permit = permit;
                let (mut fetch, result) = sending.await;
                fetch.is_late = true;
                fetch.store_background_response(result).await;
            });
        } else {
            self.cacheable.ctx.set_cancellation(Cancellation::Aborted);
        }
        Err(Error::new(ErrorKind::UpstreamTimeout))
    }

    /// Fetches the response for a waiting client. `flight` ends when the response is stored or
    /// given up.
    pub(crate) async fn fetch_for_client(
        mut self,
        req: Request,
        flight: Option<Flight>,
        directives: Directives,
    ) -> Result<Response, BoxError> {
        self.flight = flight;
        let shared = self.cacheable.shared.clone();
        let ctx = self.cacheable.ctx.clone();
        // The reason is the `fwd` parameter of `Cache-Status`.
        let (reason, req) = match &self.stale {
            Some(entry) if entry.age(self.started) < entry.reuse.lifetime => {
                ("request", self.revalidation_request())
            }
            Some(_) => ("stale", self.revalidation_request()),
            None => ("miss", req),
        };
        let sent_head = req.method() == Method::HEAD;
        let sent_range = req.headers().contains_key(header::RANGE);
        let deadline = self
            .stale_fallback(&directives)
            .and_then(StaleFallback::deadline);
        let result = match deadline {
            Some(deadline) => self.send_until(req, deadline).await,
            None => self.send(req, None).await,
        };
        if let Some(failure) = self.failure_in(&result)
            && let Some(stale_fallback) = self.stale_fallback(&directives)
        {
            self.record_hidden_failure(failure);
            return Ok(stale_fallback.respond(self.request_head.headers(), failure));
        }
        let report_miss = |response, suffix: &str| {
            Ok(shared.reporter.report(
                &ctx,
                CacheResult::Miss,
                response,
                format_args!("fwd={reason}{suffix}"),
            ))
        };
        let (response, tags) = match result? {
            FetchOutcome::Received(response, tags) => (response, tags),
            FetchOutcome::Forwarded(response) => return Ok(response),
            FetchOutcome::Fallback(response) => {
                self.explain_not_stored("a circuit breaker's fallback responded");
                return report_miss(response, "");
            }
            FetchOutcome::Revalidated(entry, headers) => {
                let response = self.cacheable.respond_with(
                    &entry,
                    headers,
                    self.request_head.headers(),
                    Some(Instant::now()),
                );
                return Ok(self.cacheable.report(
                    CacheResult::Revalidated,
                    response,
                    format_args!("fwd={reason}; fwd-status=304"),
                ));
            }
        };
        let status = response.status();
        if sent_head {
            self.explain_not_stored("the request is a HEAD");
            return report_miss(response, "");
        }
        if matches!(
            status,
            StatusCode::NOT_MODIFIED | StatusCode::PARTIAL_CONTENT
        ) {
            self.explain_not_stored("the response is a 206 or a 304");
            // Fetch the full response in the background, because conditional and range requests
            // would otherwise never populate the cache.
            if self.should_fetch_full_response(&response, tags) {
                self.spawn_background_refresh();
            }
            return report_miss(response, "");
        }
        // The handler may have built its response from partial content.
        if sent_range && self.cacheable.has_reached_handler() {
            self.explain_not_stored("a handler responded to a Range request");
            return report_miss(response, "");
        }
        let is_from_files = response.extensions().get::<FromFiles>().is_some();
        let Some(draft) = self.draft(status, response.headers(), tags, is_from_files) else {
            self.record_not_stored(status);
            return report_miss(response, "");
        };
        let (head, body) = response.into_parts();
        let mut fill = self.fill(body);
        let mut buffer_until = Instant::now() + buffer_time(&draft);
        if let Some(deadline) = deadline {
            buffer_until = buffer_until.min(deadline);
        }
        match fill.read(buffer_until, |_| {}).await {
            FillStop::Complete => {
                let (entry, is_stored) = self.store(draft, fill.data(), OnceLock::new());
                let response = self.first_response(&entry, head);
                report_miss(response, if is_stored { "; stored" } else { "" })
            }
            FillStop::Broken(error) => self.replace_broken_body(&directives, error),
            stop => {
                let body = fill.stream(stop, move |fill, stop| self.finish(draft, fill, stop));
                report_miss(Response::from_parts(head, body), "")
            }
        }
    }

    /// Whether the full response corresponding to a 304 or 206 would be cacheable and fresh.
    fn should_fetch_full_response(&self, partial: &Response, tags: Vec<u8>) -> bool {
        let shared = &self.cacheable.shared;
        let max_body = shared.policy.max_body as u64;
        let is_within_limit = partial.status() == StatusCode::NOT_MODIFIED
            || complete_length(partial.headers()).is_some_and(|length| length <= max_body);
        if !is_within_limit {
            return false;
        }
        let is_from_files = partial.extensions().get::<FromFiles>().is_some();
        let Some(draft) = self.draft(StatusCode::OK, partial.headers(), tags, is_from_files) else {
            return false;
        };
        draft.reuse.age < draft.reuse.lifetime && !shared.flights.is_unshared(self.flight_key)
    }

    /// Builds the response for the client that triggered the fetch, including headers that are not
    /// stored.
    fn first_response(&self, entry: &Entry, head: http::response::Parts) -> Response {
        let mut headers = head.headers;
        headers.remove(header::TRANSFER_ENCODING);
        if let Some(length) = entry.head.get(&header::CONTENT_LENGTH) {
            headers.insert(header::CONTENT_LENGTH, length.clone());
        }
        let mut response =
            self.cacheable
                .respond_with(entry, headers, self.request_head.headers(), None);
        *response.extensions_mut() = head.extensions;
        response
    }

    /// Stores a response if its body is complete.
    fn finish(&mut self, draft: EntryDraft, fill: &Fill, stop: &FillStop) {
        match stop {
            FillStop::Complete => drop(self.store(draft, fill.data(), OnceLock::new())),
            // Keep the stale entry, which remains useful until a later attempt succeeds.
            FillStop::Broken(error) => {
                self.fail(Failure::Error(ErrorKind::of_response_body(&**error)))
            }
            FillStop::OverBudget(_) => {
                self.explain_not_stored("too many bodies are being buffered")
            }
            FillStop::TimedOut | FillStop::Unstorable(_) => {
                self.explain_not_stored("the body is too slow, exceeds `max_body` or has trailers");
                self.record_not_stored(draft.status);
            }
        }
    }

    /// Fetches the whole response in a task, unless another request is fetching it or has stored
    /// it.
    pub(crate) fn spawn_background_refresh(mut self) {
        let shared = &self.cacheable.shared;
        let Ok(permit) = shared.background.clone().try_acquire_owned() else {
            return;
        };
        let FlightRole::Leader(flight) = shared.flights.start_or_join(self.flight_key) else {
            return;
        };
        self.started = Instant::now();
        // Another flight may have stored a newer response since the lookup.
        self.stale = self.cacheable.find(self.request_head.headers());
        if let Some(entry) = &self.stale
            && entry.age(self.started) < entry.reuse.lifetime
        {
            return;
        }
        self.flight = Some(flight);
        self.cacheable.ctx.detach_client();
        tokio::spawn(async move {
            let _permit = permit;
            let req = self.revalidation_request();
            let deadline = self.started + MAX_FILL_TIME;
            let result = self.send(req, Some(deadline)).await;
            self.store_background_response(result).await;
        });
    }

    async fn store_background_response(mut self, result: Result<FetchOutcome, Error>) {
        let (response, tags) = match result {
            Ok(FetchOutcome::Received(response, tags)) => (response, tags),
            Ok(FetchOutcome::Forwarded(response)) => {
                return self.log_error_status(response.status());
            }
            Ok(FetchOutcome::Revalidated(..)) => return,
            Ok(FetchOutcome::Fallback(_)) => return self.log_failure(RefreshFailure::Fallback),
            Err(error) => return self.log_failure(RefreshFailure::Request(&error)),
        };
        let (head, body) = response.into_parts();
        if self.is_failure(head.status) {
            return self.log_error_status(head.status);
        }
        let is_from_files = head.extensions.get::<FromFiles>().is_some();
        let Some(draft) = self.draft(head.status, &head.headers, tags, is_from_files) else {
            self.log_error_status(head.status);
            self.record_not_stored(head.status);
            return;
        };
        let mut fill = self.fill(body);
        let stop = fill.read(Instant::now() + MAX_FILL_TIME, |_| {}).await;
        match &stop {
            FillStop::Broken(error) => self.log_failure(RefreshFailure::Body(&**error)),
            FillStop::TimedOut => self.log_failure(RefreshFailure::BodyTimeout),
            FillStop::Complete | FillStop::Unstorable(_) | FillStop::OverBudget(_) => {}
        }
        self.finish(draft, &fill, &stop);
    }

    /// Logs a background response that is not stored, if it is an error. A resource that no longer
    /// exists is not a failure, because it removes the stale entry.
    fn log_error_status(&self, status: StatusCode) {
        if status.as_u16() >= 400 && !is_gone(status) {
            self.log_failure(RefreshFailure::Status(status));
        }
    }

    fn log_failure(&self, failure: RefreshFailure<'_>) {
        let log = &self.cacheable.shared.refresh_log;
        log.write(&self.cacheable.ctx, self.request_head.uri().path(), failure);
        let failure = match failure {
            // A rejection removes the stale entry.
            RefreshFailure::Status(status) if self.cacheable.was_rejected(status) => return,
            RefreshFailure::Status(status) => Failure::Status(status),
            RefreshFailure::Request(error) => Failure::Error(error.kind()),
            RefreshFailure::Fallback => Failure::Error(ErrorKind::CircuitOpen),
            RefreshFailure::Body(error) => Failure::Error(ErrorKind::of_response_body(error)),
            RefreshFailure::BodyTimeout => Failure::Error(ErrorKind::UpstreamTimeout),
        };
        // After `send_until`, the waiting client has already recorded the failure.
        if self.stale.is_some() && !self.is_late {
            self.record_hidden_failure(failure);
        }
    }
}
