//! Defines the state of a `cache` instance, and `CacheableRequest`, which computes a request's
//! cache keys and builds responses from cached entries.
//!
//! Three hashes select an entry: `url` identifies the public URL with the values of `vary_headers`,
//! `origin` identifies the route and service that produce the response, and the variant key covers
//! the request's values for the `Vary` headers.

use crate::conditions;
use crate::config::CacheConfig;
use crate::consumers::{self, UrlGenerations};
use crate::custom_headers::{
    self, ADDED_CREDENTIALS, CREDENTIALS, CUSTOM, SELECTION_CONTEXT, is_synthetic_header,
};
use crate::entry::Entry;
use crate::flights::Flights;
use crate::policy::{IdentityLevel, Policy};
use crate::refresh_log::RefreshLog;
use crate::review::SubrequestTracker;
use crate::status::Reporter;
use crate::store::Store;
use crate::vary::{CacheKey, Seed};
use dgate_core::condition::ConditionFlag;
use dgate_core::consumer::{ConsumerStamp, Consumers};
use dgate_core::content::{Encodings, FromFiles};
use dgate_core::exchange::{CacheResult, CredentialSource};
use dgate_core::pipeline::HandlerReport;
use dgate_core::placeholder::replaced_uri;
use dgate_core::{Body, BoxError, Exchange, Request, Response, Setup};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Maximum number of concurrent background refreshes.
const MAX_BACKGROUND_FETCHES: usize = 256;

/// The state of one instance of the plugin, which all its requests share.
pub(crate) struct CacheState {
    pub(crate) policy: Policy,
    pub(crate) seed: Seed,
    pub(crate) store: Arc<Store>,
    per_consumer: bool,
    /// Present with `per_consumer` or `vary_headers`, which give one URL many keys.
    generations: Option<UrlGenerations>,
    pub(crate) flights: Arc<Flights>,
    pub(crate) reporter: Reporter,
    pub(crate) background: Arc<Semaphore>,
    pub(crate) refresh_log: RefreshLog,
    /// Raised while expired responses are served because the upstream keeps failing.
    pub(crate) outage: ConditionFlag,
    /// Limits the total bytes buffered for incomplete bodies.
    pub(crate) fill_budget: Arc<Semaphore>,
}

impl CacheState {
    pub(crate) fn new(config: CacheConfig, setup: &Setup) -> Result<Self, BoxError> {
        let max_size = config.max_size;
        // Size the auxiliary tables in proportion to the cache: one URL generation per KiB, and one
        // key with coalescing disabled per 8 KiB. Incomplete bodies may use a further quarter of
        // `max_size`.
        let max_urls = (max_size.as_usize() / 1024).min(1 << 22);
        let per_consumer = config.per_consumer;
        let policy = Policy::new(config)?;
        let has_partitions = per_consumer || !policy.vary_headers.is_empty();
        let size = setup.gauge(
            "dgate_cache_size_bytes",
            &[("namespace", &setup.namespace), ("place", &setup.place)],
        );
        Ok(Self {
            store: Arc::new(Store::new(max_size.bytes(), policy.max_body as u64, size)?),
            per_consumer,
            generations: has_partitions.then(|| UrlGenerations::new(max_urls)),
            seed: Seed::default(),
            flights: Arc::new(Flights::new(
                (max_size.as_usize() / 8192).clamp(256, 1 << 16),
            )),
            reporter: Reporter::new(setup),
            background: Arc::new(Semaphore::new(MAX_BACKGROUND_FETCHES)),
            refresh_log: RefreshLog::new(),
            outage: setup.condition_flag(),
            fill_budget: Arc::new(Semaphore::new(
                (max_size.as_usize() / 4).min(Semaphore::MAX_PERMITS),
            )),
            policy,
        })
    }

    /// Hashes the request's credentials. Returns 0 unless `per_consumer` is enabled.
    pub(crate) fn credentials(&self, ctx: &Exchange, req: &Request) -> CacheKey {
        if !self.per_consumer {
            return 0;
        }
        consumers::credentials(&self.seed, &self.policy, ctx, req.headers())
    }

    /// Hashes the consumer and `ctx.state`, from which a hook may select the upstream. Returns 0 if
    /// there is neither, or if this cache never stores a selected upstream's responses.
    #[inline]
    pub(crate) fn selection_context(&self, ctx: &Exchange) -> CacheKey {
        if self.policy.vary_headers.is_empty() {
            return 0;
        }
        let consumer = ctx.identity().map(|identity| &identity.name);
        let state = ctx.state();
        if consumer.is_none() && state.is_empty() {
            return 0;
        }
        self.seed.key((consumer, ctx.identity_key(), &*state))
    }

    /// Invalidates all responses for a URL, for every consumer and value of `vary_headers`.
    pub(crate) fn invalidate(&self, url: CacheKey) {
        self.store.invalidate(url);
        if let Some(generations) = &self.generations {
            generations.invalidate(url);
        }
    }

    /// Computes the URL key for a path and query, using the request's scheme, host and prefix.
    pub(crate) fn url(&self, ctx: &Exchange, host: Option<&HeaderValue>, target: &str) -> CacheKey {
        let address = ctx.client().address.as_ref();
        let https = address.is_some_and(|address| address.https);
        let prefix = address.and_then(|address| address.prefix.as_deref());
        let host = host.map(HeaderValue::as_bytes).unwrap_or_default();
        self.seed
            .url(https, host, prefix.unwrap_or_default(), target)
    }
}

/// Returns the host that the client requested.
pub(crate) fn host(ctx: &Exchange, req: &Request) -> Option<HeaderValue> {
    if let Some(address) = &ctx.client().address {
        return Some(address.host.clone());
    }
    if let Some(host) = req.headers().get(header::HOST) {
        return Some(host.clone());
    }
    req.uri().authority()?.as_str().parse().ok()
}

pub(crate) fn path_and_query(uri: &Uri) -> &str {
    uri.path_and_query().map_or("/", PathAndQuery::as_str)
}

fn if_different<'a>(text: &'a str, baseline: &str) -> Option<&'a str> {
    if text == baseline { None } else { Some(text) }
}

/// A request that may use the cache.
#[derive(Clone)]
pub(crate) struct CacheableRequest {
    pub(crate) shared: Arc<CacheState>,
    pub(crate) ctx: Exchange,
    /// The request target as sent by the client.
    original_target: Uri,
    /// The request target used in the cache key.
    target: Uri,
    pub(crate) url: CacheKey,
    /// See [`Entry::origin`].
    pub(crate) origin: CacheKey,
    /// The stricter of the request's identity levels before and after plugins ran. Determines which
    /// stored responses it may receive.
    pub(crate) identity_level: IdentityLevel,
    /// The identity level without credentials added by the gateway. Determines whether a response
    /// can be stored.
    pub(crate) client_identity_level: IdentityLevel,
    /// See [`CacheState::selection_context`]. Computed before hooks can change the state.
    pub(crate) selection_context: CacheKey,
    pub(crate) is_head: bool,
    /// Whether the `compress` plugin will process the response.
    pub(crate) will_be_compressed: bool,
    /// The client's original `Accept-Encoding`, saved while the header is replaced with `identity`.
    pub(crate) original_accept_encoding: Option<HeaderValue>,
    /// Set if the next handler may authenticate the request.
    pub(crate) handler_report: Option<Arc<HandlerReport>>,
    /// Defers caching the next handler's subrequests until that handler has responded. Set together
    /// with `handler_report`.
    pub(crate) review: Option<Arc<SubrequestTracker>>,
    /// For a handler's subrequest, the review that the response must pass before it is stored.
    pub(crate) caller_review: Option<Arc<SubrequestTracker>>,
}

impl CacheableRequest {
    pub(crate) fn new(
        shared: &Arc<CacheState>,
        ctx: &Exchange,
        original_target: Uri,
        target: Uri,
        req: &Request,
        identity_level: IdentityLevel,
    ) -> Self {
        let public_host = host(ctx, req);
        // Rewrites by plugins and modules are also part of the key.
        let rewritten_host = req
            .headers()
            .get(header::HOST)
            .filter(|host| Some(*host) != public_host.as_ref());
        let rewritten_target = if_different(path_and_query(req.uri()), path_and_query(&target));
        let path = req.uri().path();
        let original_path = if_different(dgate_core::authenticate::original_path(ctx, path), path);
        // The scope's memory address identifies the current version of the route.
        let route = ctx
            .cache_scope()
            .map_or(0, |scope| Arc::as_ptr(scope).addr());
        let choice = req
            .extensions()
            .get::<dgate_core::exchange::ServiceChoice>();
        let may_require_auth = ctx.route().is_some_and(|route| route.may_require_auth);
        // Everything that can make the same route and URL produce a different response.
        let overrides = (
            ctx.rerouting_rollout_id(),
            ctx.cache_variant(),
            ctx.chosen_service(),
            ctx.target().map(|target| target.to_string()),
            choice.map(|choice| choice.version),
            rewritten_host,
            rewritten_target,
            original_path,
            // `{request.sent_uri}` can expose this URI to the upstream or in the response.
            replaced_uri(ctx),
            // A hit skips `require_auth`, so even a `public` response is not for clients that would
            // fail it.
            may_require_auth && ctx.is_verified(),
        );
        let origin = match overrides {
            // The fast path avoids hashing, which is the largest cost of a hit.
            (None, None, None, None, None, None, None, None, None, false) => route as CacheKey,
            _ => shared.seed.key((route, overrides)),
        };
        Self {
            url: shared.url(ctx, public_host.as_ref(), path_and_query(&target)),
            origin,
            shared: shared.clone(),
            ctx: ctx.clone(),
            original_target,
            target,
            identity_level,
            client_identity_level: identity_level,
            selection_context: shared.selection_context(ctx),
            is_head: req.method() == http::Method::HEAD,
            will_be_compressed: Encodings::is_compression_enabled(ctx),
            original_accept_encoding: None,
            handler_report: None,
            review: None,
            caller_review: None,
        }
    }

    /// Restores the client's original identity level if plugins only added a static credential and
    /// did not identify the client.
    pub(crate) fn ignore_added_credentials(&mut self, before_plugins: IdentityLevel) {
        if before_plugins == self.identity_level || self.ctx.is_user_specific() {
            return;
        }
        if self.ctx.credential_source() == Some(CredentialSource::Configuration) {
            self.client_identity_level = before_plugins;
        }
    }

    /// Adds the values of `vary_headers` to the URL key, and the consumer if `per_consumer` is
    /// enabled. As variants, they would soon exceed the limit for one URL.
    pub(crate) fn partition(&mut self, client_credentials: CacheKey, req: &Request) {
        let shared = &self.shared;
        let Some(generations) = &shared.generations else {
            return;
        };
        let names = &shared.policy.vary_headers;
        let consumer = if shared.per_consumer {
            self.ctx.consumer_key()
        } else {
            None
        };
        if consumer.is_none() && names.is_empty() {
            return;
        }
        // The URL key is a secret hash, so the sum cannot be made to equal another URL's.
        let generation = CacheKey::from(generations.current(self.url));
        let url = self.url.wrapping_add(generation);
        self.url = shared.seed.variant(url, names, &self.ctx, req.headers());
        if let Some(consumer) = consumer {
            let credentials = [client_credentials, shared.credentials(&self.ctx, req)];
            self.url = shared.seed.key((self.url, credentials, consumer));
            self.identity_level = IdentityLevel::Consumer;
            self.client_identity_level = IdentityLevel::Consumer;
        }
    }

    fn consumers(&self) -> Option<&Arc<Consumers>> {
        self.ctx.route()?.consumers.as_ref()
    }

    /// The value of [`Entry::consumer`].
    pub(crate) fn consumer_stamp(&self) -> Option<Box<ConsumerStamp>> {
        let name = &self.ctx.identity()?.name;
        Some(Box::new(ConsumerStamp::new(self.consumers()?, name)))
    }

    /// Whether the consumer for which a response was fetched is unchanged.
    fn has_current_consumer(&self, entry: &Entry) -> bool {
        entry
            .consumer
            .as_ref()
            .is_none_or(|stamp| stamp.is_current(self.consumers()))
    }

    /// Adds a handler to the cache key. `position` is the number of earlier lookups.
    pub(crate) fn separate_by_handler(
        &mut self,
        handler_report: Arc<HandlerReport>,
        position: usize,
    ) {
        // A handler's response can be stored if the handler saw an empty exchange state.
        // Authentication may populate the state for other clients, so they need a separate key.
        let has_state = !self.ctx.state().is_empty();
        let handler_key = 2 * position + usize::from(has_state);
        self.origin = self.shared.seed.key((self.origin, handler_key));
        self.handler_report = Some(handler_report);
    }

    /// See [`Reporter::report`].
    pub(crate) fn report(
        &self,
        result: CacheResult,
        response: Response,
        parameters: std::fmt::Arguments<'_>,
    ) -> Response {
        self.shared
            .reporter
            .report(&self.ctx, result, response, parameters)
    }

    /// The stored response for a request with these headers, fresh or not.
    pub(crate) fn find(&self, headers: &HeaderMap) -> Option<Arc<Entry>> {
        let variants = self.shared.store.get(self.url)?;
        let mut previous: Option<(&Entry, CacheKey)> = None;
        for entry in variants.entries.iter() {
            if entry.origin != self.origin || self.identity_level > entry.reuse.audience {
                continue;
            }
            // Variants usually have the same `Vary` list, so reuse the previous hash.
            let key = match previous {
                Some((previous_entry, key)) if previous_entry.vary == entry.vary => key,
                _ => self.variant_key(&entry.vary, headers),
            };
            if key == entry.variant && self.has_current_consumer(entry) {
                return Some(entry.clone());
            }
            previous = Some((entry, key));
        }
        None
    }

    /// Whether a stored response matches a request with these headers.
    pub(crate) fn matches_entry(&self, entry: &Entry, headers: &HeaderMap) -> bool {
        entry.origin == self.origin && entry.variant == self.variant_key(&entry.vary, headers)
    }

    /// Computes the variant key from the request's values for the `vary` headers.
    pub(crate) fn variant_key(&self, vary: &[HeaderName], headers: &HeaderMap) -> CacheKey {
        // A synthetic header name, if present, is always last.
        let Some((last, others)) = vary.split_last() else {
            return self.origin;
        };
        let covers_credentials = last != CUSTOM;
        if covers_credentials && !is_synthetic_header(last) {
            return self.key_for_names(vary, headers);
        }
        let seed = &self.shared.seed;
        let policy = &self.shared.policy;
        let mut key = self.key_for_names(others, headers);
        let with_credentials = covers_credentials && last == CREDENTIALS;
        let custom = custom_headers::in_request(policy, &self.ctx, headers, with_credentials);
        let consumer = self.ctx.identity().map(|identity| &identity.name);
        if covers_credentials {
            if last == ADDED_CREDENTIALS {
                let added = consumers::credentials(seed, policy, &self.ctx, headers);
                key = seed.key((key, added));
            }
            // The gateway's credential may have replaced the client's.
            key = seed.key((key, self.client_identity_level));
        } else if custom.is_empty() && consumer.is_none() {
            // The fast path for hits needs no further hash. A request with a client certificate
            // does not get such an entry, because its identity level is too high.
            return key;
        }
        seed.key((key, custom, consumer, self.ctx.identity_key()))
    }

    /// Computes the part of a variant key that precedes the synthetic header.
    #[inline]
    fn key_for_names(&self, names: &[HeaderName], headers: &HeaderMap) -> CacheKey {
        if names.is_empty() {
            return self.origin;
        }
        let seed = &self.shared.seed;
        let key = seed.variant(self.origin, names, &self.ctx, headers);
        if names.contains(&SELECTION_CONTEXT) {
            return seed.key((key, self.selection_context));
        }
        key
    }

    /// Returns the space-separated request targets that a purge matches against.
    pub(crate) fn purge_targets(&self) -> String {
        let original = path_and_query(&self.original_target);
        let rewritten = path_and_query(&self.target);
        if original == rewritten {
            return original.to_owned();
        }
        [original, rewritten].join(" ")
    }

    /// Builds a response from a cached entry. If `age` is set, the `Age` header is calculated at
    /// that instant.
    pub(crate) fn respond(
        &self,
        entry: &Entry,
        request: &HeaderMap,
        age: Option<Instant>,
    ) -> Response {
        self.respond_with(entry, entry.head.headers(), request, age)
    }

    pub(crate) fn respond_with(
        &self,
        entry: &Entry,
        mut headers: HeaderMap,
        request: &HeaderMap,
        age: Option<Instant>,
    ) -> Response {
        let mut status = entry.status;
        let mut body = entry.body.clone();
        if let Some(now) = age {
            headers.insert(header::AGE, entry.age(now).as_secs().into());
        }
        if conditions::is_partial(request) {
            conditions::apply(request, self.is_head, &mut status, &mut headers, &mut body);
        }
        if self.will_be_compressed {
            // Let the `compress` plugin reuse or store compressed copies of this body.
            let encodings = entry.encodings.get_or_init(|| self.new_encodings(entry));
            encodings.clone().attach(&self.ctx);
        }
        let mut response = Response::new(if self.is_head {
            Body::empty()
        } else {
            Body::from(body)
        });
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        if entry.is_from_files && !status.is_client_error() {
            response.extensions_mut().insert(FromFiles);
        }
        response
    }

    /// Creates the storage for an entry's compressed bodies. Adding a body updates the entry's
    /// weight in the store.
    fn new_encodings(&self, entry: &Entry) -> Arc<Encodings> {
        let store = Arc::downgrade(&self.shared.store);
        let url = self.url;
        let on_growth = move || {
            if let Some(store) = store.upgrade() {
                store.update_weight(url);
            }
        };
        Arc::new(Encodings::new(entry.body.clone(), on_growth))
    }
}
