//! Serves a request from the cache, coalesces it with a concurrent request, or forwards it (RFC
//! 9111 §4).
//!
//! Concurrent misses with the same key share one upstream fetch, called a *flight*. The first
//! request (the leader) fetches, and the others (followers) wait and then repeat their lookup. If
//! the response cannot be reused, the key is marked *unshared*, which disables coalescing for a
//! while.
//!
//! If a request handler may authenticate, there are two lookups: an outer one for the client's
//! request, and an inner one for the handler's subrequests.

use crate::cacheable::{CacheState, CacheableRequest, host, path_and_query};
use crate::client_request::{ClientRequest, without_dropped_parameters};
use crate::conditions::is_partial;
use crate::directives::Directives;
use crate::entry::{Entry, remove_tags};
use crate::fetch::Fetch;
use crate::flights::{FailedRequest, Failure, FlightRole, FlightWaiter};
use crate::stale_if_error::StaleFallback;
use crate::vary::CacheKey;
use dgate_core::content::is_signed;
use dgate_core::exchange::{CacheMissOutcome, CacheResult, ServiceChoice};
use dgate_core::upstream::SuppressStickyCookies;
use dgate_core::{BoxError, Error, ErrorKind, Exchange, Next, Request, Response};
use http::{HeaderMap, HeaderValue, Uri, header};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Maximum number of flights that a request waits for. The first may fetch a different variant, and
/// the second may be cancelled.
const MAX_WAITS: usize = 3;

/// The handlers before and after a lookup that may perform authentication. See [`crate::handlers`].
pub(crate) trait AdjacentAuthHandlers {
    /// Whether this lookup serves a request sent by a handler instead of the client.
    fn is_subrequest(&self) -> bool;

    /// Records the handlers in `cacheable` and prepares the lookup after the next handler.
    fn attach(self, cacheable: &mut CacheableRequest, next: &mut Next);
}

pub(crate) struct NoHandlers;

impl AdjacentAuthHandlers for NoHandlers {
    fn is_subrequest(&self) -> bool {
        false
    }

    fn attach(self, _: &mut CacheableRequest, _: &mut Next) {}
}

pub(crate) async fn serve(
    shared: &Arc<CacheState>,
    ctx: &Exchange,
    client_request: ClientRequest,
    mut req: Request,
    mut next: Next,
    auth_handlers: impl AdjacentAuthHandlers,
) -> Result<Response, BoxError> {
    let ClientRequest {
        identity_level,
        original_target,
        mut target,
        credentials,
        ..
    } = client_request;
    if let Some(filtered_target) = without_dropped_parameters(ctx, &target) {
        target = filtered_target;
    }
    if !shared.policy.serves(req.method()) {
        ctx.trace_note(|| format!("bypass: the method is {}", req.method()));
        return Box::pin(bypass(
            shared,
            ctx,
            &target,
            req,
            next,
            auth_handlers,
            "method",
        ))
        .await;
    }
    let directives = Directives::from_headers(req.headers());
    // A hit would skip the authentication and limits of a selected service.
    let choice = req.extensions().get::<ServiceChoice>();
    if directives.no_store
        || choice.is_some_and(|choice| choice.awaits_plugins)
        || ctx.chosen_service_awaits_plugins()
    {
        ctx.trace_note(|| {
            if directives.no_store {
                "bypass: the request has `no-store`"
            } else {
                "bypass: the selected service has its own plugins"
            }
        });
        return Box::pin(bypass(
            shared,
            ctx,
            &target,
            req,
            next,
            auth_handlers,
            "bypass",
        ))
        .await;
    }
    let (Some(before_plugins), Some(after_plugins)) =
        (identity_level, shared.policy.identity_level(ctx, &req))
    else {
        return Box::pin(bypass(
            shared,
            ctx,
            &target,
            req,
            next,
            auth_handlers,
            "bypass",
        ))
        .await;
    };
    // Plugins may add or remove credentials, so use the stricter classification.
    let identity_level = before_plugins.max(after_plugins);
    let mut cacheable =
        CacheableRequest::new(shared, ctx, original_target, target, &req, identity_level);
    cacheable.ignore_added_credentials(before_plugins);
    auth_handlers.attach(&mut cacheable, &mut next);
    if cacheable.will_be_compressed && !is_signed(&req) {
        // One uncompressed response serves all encodings.
        let identity = HeaderValue::from_static("identity");
        cacheable.original_accept_encoding =
            req.headers_mut().insert(header::ACCEPT_ENCODING, identity);
    }
    cacheable.partition(credentials, &req);

    let cached_entry = find_in_any_encoding(&mut cacheable, req.headers_mut());
    let now = Instant::now();
    if let Some(entry) = &cached_entry
        && is_fresh(entry, &directives, now)
    {
        let response = cacheable.respond(entry, req.headers(), Some(now));
        ctx.trace_note(|| format!("hit: {} s old", entry.age(now).as_secs()));
        return Ok(shared.reporter.hit(ctx, response));
    }
    ctx.trace_note(|| explain_miss(&cacheable, cached_entry.as_deref(), now));
    // Record the miss now, so that it is logged even if the request fails or is cancelled.
    ctx.set_cache_result(CacheResult::Miss);

    // Responses with `Set-Cookie` are never stored, so defer adding the load balancer's sticky
    // session cookie until the cache has processed the response.
    let is_outermost = cacheable.caller_review.is_none();
    if is_outermost {
        SuppressStickyCookies::begin(ctx);
    }
    // The miss path has a large future. Boxing it keeps it out of this function's future, which
    // every cache hit would otherwise have to allocate and move.
    let mut response = Box::pin(miss(cacheable, cached_entry, directives, req, next)).await?;
    if is_outermost {
        SuppressStickyCookies::release(ctx, response.headers_mut());
    }
    Ok(response)
}

/// Explains a cache miss for the request trace.
fn explain_miss(
    cacheable: &CacheableRequest,
    cached_entry: Option<&Entry>,
    now: Instant,
) -> &'static str {
    if let Some(entry) = cached_entry {
        if entry.age(now) < entry.reuse.lifetime {
            return "miss: the request's Cache-Control asks for a newer response";
        }
        return "the stored response has expired";
    }
    let variants = cacheable.shared.store.get(cacheable.url);
    let entries = variants.iter().flat_map(|all| &*all.entries);
    let audiences = entries
        .filter(|entry| entry.origin == cacheable.origin)
        .map(|entry| entry.reuse.audience);
    match audiences.max() {
        None => "miss",
        Some(audience) if cacheable.identity_level > audience => {
            "miss: the request has credentials or cookies, and the stored response is not `public`"
        }
        Some(_) => "miss: the stored responses vary by a request header or the consumer",
    }
}

/// Like [`CacheableRequest::find`], but restores the client's `Accept-Encoding` if the uncompressed
/// response is not cacheable. The upstream's compressed response may be small enough to cache, and
/// avoids compressing for every request.
fn find_in_any_encoding(
    cacheable: &mut CacheableRequest,
    headers: &mut HeaderMap,
) -> Option<Arc<Entry>> {
    let unencoded_entry = cacheable.find(headers);
    if unencoded_entry.is_some() || cacheable.original_accept_encoding.is_none() {
        return unencoded_entry;
    }
    let flights = &cacheable.shared.flights;
    if !has_encoded_entry(cacheable) && !flights.is_unshared(flight_key(cacheable, headers)) {
        return None;
    }
    let accepted = cacheable.original_accept_encoding.take()?;
    headers.insert(header::ACCEPT_ENCODING, accepted);
    cacheable.find(headers)
}

fn has_encoded_entry(cacheable: &CacheableRequest) -> bool {
    let Some(variants) = cacheable.shared.store.get(cacheable.url) else {
        return false;
    };
    variants.entries.iter().any(|entry| {
        entry.origin == cacheable.origin && entry.head.get(&header::CONTENT_ENCODING).is_some()
    })
}

/// Whether the client accepts a response of this age at all.
fn accepts_age(directives: &Directives, age: Duration) -> bool {
    if directives.no_cache {
        return false;
    }
    directives
        .max_age
        .is_none_or(|limit| !limit.is_zero() && age <= limit)
}

fn is_fresh(entry: &Entry, directives: &Directives, now: Instant) -> bool {
    let age = entry.age(now);
    age + directives.min_fresh.unwrap_or_default() < entry.reuse.lifetime
        && accepts_age(directives, age)
}

/// Whether an entry that is not fresh may be served, by `stale-while-revalidate` or by the client's
/// `max-stale`.
fn may_serve_stale(entry: &Entry, directives: &Directives, age: Duration) -> bool {
    if !accepts_age(directives, age) || directives.min_fresh.is_some() {
        return false;
    }
    let reuse = &entry.reuse;
    let tolerated = reuse.client_tolerance(directives.max_stale);
    age < reuse.lifetime + reuse.stale_while_revalidate.max(tolerated)
}

/// Computes the coalescing key. Requests with the same key are likely to receive the same response.
fn flight_key(cacheable: &CacheableRequest, headers: &HeaderMap) -> CacheKey {
    let shared = &cacheable.shared;
    let variants = cacheable.shared.store.get(cacheable.url);
    let stored = variants
        .iter()
        .flat_map(|all| &*all.entries)
        .find(|entry| entry.origin == cacheable.origin);
    let names = stored.map(|entry| &*entry.vary).unwrap_or_default();
    let variant = cacheable.variant_key(names, headers);
    let encodings = if cacheable.will_be_compressed {
        headers.get(header::ACCEPT_ENCODING)
    } else {
        None
    };
    shared.seed.key((
        cacheable.url,
        variant,
        cacheable.identity_level,
        cacheable.client_identity_level,
        encodings,
    ))
}

/// Handles a miss by serving a stale entry, waiting for a concurrent request or fetching from the
/// upstream.
async fn miss(
    cacheable: CacheableRequest,
    cached_entry: Option<Arc<Entry>>,
    directives: Directives,
    req: Request,
    next: Next,
) -> Result<Response, BoxError> {
    let shared = cacheable.shared.clone();
    let started = Instant::now();
    let key = flight_key(&cacheable, req.headers());
    if let Some(entry) = &cached_entry {
        let age = entry.age(started);
        let reuse = &entry.reuse;
        if may_serve_stale(entry, &directives, age) {
            let response = cacheable.respond(entry, req.headers(), Some(started));
            let seconds_stale = age.saturating_sub(reuse.lifetime).as_secs() + 1;
            let response = cacheable.report(
                CacheResult::Stale,
                response,
                format_args!("hit; ttl=-{seconds_stale}"),
            );
            if age < reuse.lifetime + reuse.stale_while_revalidate {
                Fetch::new(cacheable, key, cached_entry, &req, next).spawn_background_refresh();
            }
            return Ok(response);
        }
    }
    // If a handler follows, do not fail yet, because the inner lookup may have a cached response
    // for its subrequest.
    if directives.only_if_cached && cacheable.handler_report.is_none() {
        return Err(Error::new(ErrorKind::NotCached).into());
    }
    let ctx = cacheable.ctx.clone();
    let fetching = wait_or_fetch(cacheable, key, cached_entry, directives, req, next);
    if shared.flights.is_unshared(key) {
        return fetching.await;
    }
    // Rollout analysis needs to know which requests a warm cache would have served.
    ctx.begin_cache_miss();
    let result = fetching.await;
    let end = if has_failed(&ctx, &result) {
        CacheMissOutcome::Failed
    } else if shared.flights.is_unshared(key) {
        CacheMissOutcome::Unshared
    } else {
        CacheMissOutcome::Shared
    };
    ctx.end_cache_miss(end);
    result
}

/// Whether a miss has failed, even if a stale response hides that from the client.
fn has_failed(ctx: &Exchange, result: &Result<Response, BoxError>) -> bool {
    let Ok(response) = result else {
        return true;
    };
    response.status().is_server_error() || ctx.cache_result() == Some(CacheResult::Stale)
}

/// Waits for a concurrent request with the same key, or fetches from the upstream.
async fn wait_or_fetch(
    mut cacheable: CacheableRequest,
    mut key: CacheKey,
    mut cached_entry: Option<Arc<Entry>>,
    directives: Directives,
    mut req: Request,
    next: Next,
) -> Result<Response, BoxError> {
    let shared = cacheable.shared.clone();
    let started = Instant::now();
    let mut flight = None;
    for _ in 0..MAX_WAITS {
        // Responses to HEAD, conditional and range requests are not stored, unless there is an
        // entry to revalidate.
        let requests_full_body = !cacheable.is_head && !is_partial(req.headers());
        let can_store = requests_full_body || cached_entry.is_some();
        if !can_store
            || !accepts_age(&directives, Duration::ZERO)
            || shared.flights.is_unshared(key)
        {
            break;
        }
        let mut failure = None;
        match shared.flights.start_or_join(key) {
            FlightRole::Leader(new_flight) => flight = Some(new_flight),
            FlightRole::Follower(_) if shared.policy.max_wait.is_zero() => break,
            FlightRole::Follower(waiter) => {
                cacheable
                    .ctx
                    .trace_note(|| "waited for a concurrent request");
                let stale_fallback =
                    StaleFallback::new(&cacheable, cached_entry.as_ref(), &directives);
                failure = wait(waiter, started + shared.policy.max_wait, stale_fallback).await;
            }
        }
        // Even the leader must look again, because another flight may have ended since the last
        // lookup.
        let now = Instant::now();
        cached_entry = find_in_any_encoding(&mut cacheable, req.headers_mut());
        if let Some(entry) = &cached_entry
            && is_fresh(entry, &directives, now)
        {
            let response = cacheable.respond(entry, req.headers(), Some(now));
            return Ok(cacheable.report(
                CacheResult::Hit,
                response,
                format_args!("fwd=miss; collapsed"),
            ));
        }
        // The `Vary` of a newly stored response changes the key, and other requests wait only under
        // the new one.
        let previous_key = std::mem::replace(&mut key, flight_key(&cacheable, req.headers()));
        if key != previous_key {
            flight = None;
        }
        if flight.is_some() {
            break;
        }
        let Some(FailedRequest { failure, user }) = failure else {
            continue;
        };
        if let Some(stale_fallback) =
            StaleFallback::new(&cacheable, cached_entry.as_ref(), &directives)
        {
            return Ok(stale_fallback.respond(req.headers(), failure));
        }
        // The upstream may be slow for one user only, so share the leader's error only with
        // requests from the same user.
        if user != Some(cacheable.user_key(req.headers())) {
            break;
        }
        match shared_error(failure) {
            Some(error) => return Err(error.into()),
            None => break,
        }
    }
    Fetch::new(cacheable, key, cached_entry, &req, next)
        .fetch_for_client(req, flight, directives)
        .await
}

/// Waits for the end of a flight, or until it is time to serve `stale_fallback`.
async fn wait(
    waiter: FlightWaiter,
    mut until: Instant,
    stale_fallback: Option<StaleFallback<'_>>,
) -> Option<FailedRequest> {
    if let Some(deadline) = stale_fallback.and_then(StaleFallback::deadline) {
        until = until.min(deadline);
    }
    let result = timeout_at(until, waiter.failure()).await;
    result.unwrap_or(Some(FailedRequest {
        failure: Failure::WaitedTooLong,
        user: None,
    }))
}

/// Returns the error to share with followers if the upstream is unreachable or timed out. Other
/// failures are not shared, because the leader's request may have caused them and an error page may
/// reveal parts of it.
fn shared_error(failure: Failure) -> Option<Error> {
    let Failure::Error(kind) = failure else {
        return None;
    };
    let error = Error::new(kind);
    if !error.unsent() && kind != ErrorKind::UpstreamTimeout {
        return None;
    }
    Some(error.with_cause("the cache waited for a concurrent request, which failed"))
}

/// Bypasses the cache. A successful unsafe request invalidates the stored responses (RFC 9111
/// §4.4).
async fn bypass(
    shared: &CacheState,
    ctx: &Exchange,
    target: &Uri,
    req: Request,
    next: Next,
    auth_handlers: impl AdjacentAuthHandlers,
    reason: &str,
) -> Result<Response, BoxError> {
    let is_safe = req.method().is_safe() || ctx.is_shadow();
    let host = host(ctx, &req);
    ctx.set_cache_result(CacheResult::Bypass);
    let fallbacks = ctx.fallbacks();
    let mut response = next.run(req).await?;
    if !auth_handlers.is_subrequest() {
        remove_tags(response.headers_mut());
        // An earlier handler may have sent another request through the cache, whose sticky session
        // cookie is still deferred.
        SuppressStickyCookies::release(ctx, response.headers_mut());
    }
    let has_reached_a_service = || ctx.fallbacks().fixed == fallbacks.fixed;
    if !is_safe && response.status().as_u16() < 400 && has_reached_a_service() {
        let invalidate = |uri: &Uri| {
            let url = shared.url(ctx, host.as_ref(), path_and_query(uri));
            shared.invalidate(url);
        };
        for name in [header::LOCATION, header::CONTENT_LOCATION] {
            if let Some(reference) = response.headers().get(name)
                && let Some(uri) = resolve(reference, target)
                && is_on_host(&uri, host.as_ref())
            {
                invalidate(&uri);
            }
        }
        // Inner lookups only exist for safe client requests, so a handler's unsafe subrequest does
        // not invalidate the client's target.
        if !auth_handlers.is_subrequest() {
            invalidate(target);
        }
    }
    Ok(shared.reporter.report(
        ctx,
        CacheResult::Bypass,
        response,
        format_args!("fwd={reason}"),
    ))
}

/// Whether a URI is relative, or names this host.
fn is_on_host(uri: &Uri, host: Option<&HeaderValue>) -> bool {
    let Some(authority) = uri.authority() else {
        return true;
    };
    host.is_some_and(|host| host == authority.as_str())
}

/// Resolves a URI reference, such as `7` or `/items/7`, against `base`.
fn resolve(reference: &HeaderValue, base: &Uri) -> Option<Uri> {
    let reference = reference.to_str().ok()?;
    if reference.starts_with('/') || reference.contains("://") {
        return reference.parse().ok();
    }
    let (folder, _) = base.path().rsplit_once('/')?;
    format!("{folder}/{}", reference.trim_start_matches("./"))
        .parse()
        .ok()
}
