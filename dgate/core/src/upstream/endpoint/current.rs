//! Keeps a service's endpoints up to date. Host names are resolved in the background, and each IP
//! address becomes an endpoint.
//!
//! A task resolves the names again when their records expire (within bounds), or when an endpoint
//! accepts no connections. If the addresses change, it replaces the endpoints; unchanged ones keep
//! their connections and state. If a refresh fails, the previous addresses stay in use. Until the
//! first lookup completes, each new connection resolves the name itself. SRV names and sticky
//! cookies need the endpoint list, so their requests wait for that lookup.

use super::Endpoint;
use super::dns::{MAX_TTL, MIN_TTL, RETRY_DELAY};
use super::lookup_results::{LookupOutcome, LookupResults};
use super::set::{EndpointSet, EndpointsConfig};
use super::weights::EndpointUrl;
use crate::body::BoxError;
use crate::error::{Error, ErrorKind};
use crate::metrics::{DnsMetrics, EndpointMetrics, Names};
use crate::sharing::gateway_local::Owner;
use crate::target::Target;
use crate::upstream::client::{Client, LOOKUP_TIMEOUT, background_runtime};
use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// How long requests wait for the first lookup if there already is an endpoint to fall back on.
const WAIT_WITH_FALLBACK: Duration = Duration::from_secs(1);
/// How often a waiting connection polls for the results of the initial health checks.
const FIRST_CHECK_POLL: Duration = Duration::from_millis(10);
/// The maximum number of hook-selected targets that keep a connection pool.
const MAX_HOOK_TARGETS: usize = 256;

/// A service's current `EndpointSet` and the background tasks that replace it.
pub(crate) struct Endpoints {
    config: Arc<EndpointsConfig>,
    set: ArcSwap<EndpointSet>,
    /// Serializes replacements of `set` by lookups and by the application. Requests never take it.
    update_lock: Mutex<()>,
    /// The endpoints for URLs that a `fetch_upstream` hook selected outside the service's list.
    hook_endpoints: Arc<Mutex<HashMap<Target, Arc<Endpoint>>>>,
    /// The metrics for `hook_endpoints`. All versions of the service share them so that a reload
    /// does not reset the counters.
    hook_metrics: Arc<OnceLock<Option<Arc<EndpointMetrics>>>>,
    /// The task that resolves the names.
    task: OnceLock<AbortHandle>,
    resolve_again: Arc<Notify>,
    /// The task that follows the application's service discovery.
    discovery_task: OnceLock<AbortHandle>,
    /// Whether requests wait for the first lookup.
    is_pending: AtomicBool,
    first_lookup_done: Notify,
    /// Whether this version of the service has been replaced or removed.
    is_retired: AtomicBool,
}

impl Drop for Endpoints {
    fn drop(&mut self) {
        for task in self.task.get().into_iter().chain(self.discovery_task.get()) {
            task.abort();
        }
    }
}

impl Endpoints {
    /// Creates the endpoints, reusing the unchanged parts of `previous`. Outside a tokio runtime,
    /// each new connection resolves its host name itself.
    ///
    /// # Errors
    /// Fails if a host is not a valid header value.
    pub(crate) fn new(
        config: EndpointsConfig,
        urls: Vec<EndpointUrl>,
        previous: Option<&Self>,
    ) -> Result<Arc<Self>, BoxError> {
        let previous_set = previous.map(|previous| previous.set.load_full());
        let mut lookup_results = previous_set
            .as_ref()
            .map_or_else(LookupResults::default, |set| set.lookups.clone());
        lookup_results.retain_hosts(urls.iter().map(|url| &url.target));
        let previous_with_same_limits =
            previous.filter(|previous| previous.client().limits == config.client.limits);
        let set = config.build_set(urls.into(), lookup_results, previous_set.as_deref())?;
        // After a restart, sticky cookies cannot be mapped to endpoints until the IP addresses are
        // known.
        let needs_addresses = set.sticky.is_some() && previous.is_none_or(Self::is_pending);
        let has_no_primary = (0..set.list.len()).all(|index| set.is_backup(index));
        let is_pending = config.urls_to_resolve(&set.urls).any(|url| {
            let may_add_first_endpoint = has_no_primary && set.lookups.awaits_srv_lookup(url);
            may_add_first_endpoint || (needs_addresses && !set.lookups.is_resolved(url))
        });
        let this = Arc::new(Self {
            set: ArcSwap::from_pointee(set),
            config: Arc::new(config),
            hook_endpoints: previous_with_same_limits
                .map(|previous| previous.hook_endpoints.clone())
                .unwrap_or_default(),
            hook_metrics: previous
                .map(|previous| previous.hook_metrics.clone())
                .unwrap_or_default(),
            task: OnceLock::new(),
            discovery_task: OnceLock::new(),
            update_lock: Mutex::new(()),
            resolve_again: Arc::default(),
            is_pending: AtomicBool::new(is_pending),
            first_lookup_done: Notify::new(),
            is_retired: AtomicBool::new(false),
        });
        this.start();
        // Without a runtime, the first request has to start the task.
        if this.task.get().is_none()
            && this
                .config
                .urls_to_resolve(&this.current().urls)
                .any(Target::is_srv)
        {
            this.is_pending.store(true, Ordering::Release);
        }
        Ok(this)
    }

    /// Starts the DNS refresh task if there are names to resolve and a runtime is available.
    /// Idempotent.
    fn start(self: &Arc<Self>) {
        if self
            .config
            .urls_to_resolve(&self.current().urls)
            .next()
            .is_some()
            && let Some(runtime) = background_runtime()
        {
            self.task.get_or_init(|| {
                let config = self.config.clone();
                let resolve_again = self.resolve_again.clone();
                let task = refresh_addresses(Arc::downgrade(self), config, resolve_again);
                runtime.spawn(task).abort_handle()
            });
        }
    }

    /// Stops DNS refreshes, status reporting, and any health checks that no other version of the
    /// service shares.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::SeqCst);
        self.current().retire();
        self.resolve_again.notify_one();
    }

    fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::SeqCst)
    }

    /// Returns whether requests must wait for the first DNS lookup or discovery result.
    #[inline]
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Acquire)
    }

    /// Waits until the names have been looked up once, with or without success.
    pub(super) async fn wait_for_first_lookup(self: &Arc<Self>) {
        self.start();
        let done = self.first_lookup_done.notified();
        let limit = if self.current().list.is_empty() {
            // One lookup for the records, and one for their hosts.
            2 * LOOKUP_TIMEOUT
        } else {
            WAIT_WITH_FALLBACK
        };
        if self.is_pending() && tokio::time::timeout(limit, done).await.is_err() {
            self.release_waiters();
        }
    }

    /// Waits until the first health checks have found a `tcp://` endpoint that may be chosen, or
    /// have all failed.
    pub(crate) async fn wait_for_first_checks(self: &Arc<Self>) {
        let Some(active) = self
            .config
            .health
            .as_ref()
            .and_then(|health| health.active.as_ref())
        else {
            return;
        };
        if self.is_pending() {
            self.wait_for_first_lookup().await;
        }
        let begun = Instant::now();
        let limit = active.timeout.get().saturating_add(WAIT_WITH_FALLBACK);
        while self.current().awaits_first_checks() && begun.elapsed() < limit {
            // The checks have not started yet if the service was built outside a runtime.
            for state in self
                .current()
                .list
                .iter()
                .flat_map(|endpoint| &endpoint.state)
            {
                state.health.iter().for_each(|health| health.start_checks());
            }
            tokio::time::sleep(FIRST_CHECK_POLL).await;
        }
    }

    /// Returns whether the endpoint at `target` is healthy, or `None` if there is no such endpoint.
    pub(crate) fn health_at(&self, target: &Target) -> Option<bool> {
        if self.is_pending() {
            return Some(true);
        }
        let set = self.current();
        // An unresolved host name matches all of its IP addresses.
        set.list
            .iter()
            .filter(|known| {
                known.peer.target.is_same_or_pinned(target)
                    || target.is_same_or_pinned(&known.peer.target)
            })
            .map(|known| known.health().is_none_or(|health| health.is_healthy()))
            .max()
    }

    /// Wakes the requests that are waiting for the first lookup.
    pub(crate) fn release_waiters(&self) {
        if self.is_pending() {
            self.is_pending.store(false, Ordering::Release);
            self.first_lookup_done.notify_waiters();
        }
    }

    pub(super) fn current(&self) -> Guard<Arc<EndpointSet>> {
        self.set.load()
    }

    pub(super) fn service_name(&self) -> Option<&str> {
        self.config.log_names().1
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.config.client
    }

    /// Whether the URLs have the scheme `tcp`.
    pub(crate) fn is_tcp(&self) -> bool {
        self.current()
            .urls
            .first()
            .is_some_and(|url| url.target.is_tcp())
    }

    pub(crate) fn targets(&self) -> Vec<Target> {
        self.current()
            .list
            .iter()
            .map(|e| e.peer.target.clone())
            .collect()
    }

    /// Returns whether endpoint selection reads the request headers on each attempt.
    pub(crate) fn reads_headers(&self) -> bool {
        self.config.has_custom_policy || self.current().balancer.reads_headers()
    }

    /// Returns the endpoint for a hook-selected target, preferring a matching endpoint in `set`.
    pub(super) fn for_hook_target(
        &self,
        set: &EndpointSet,
        target: Target,
    ) -> Result<Arc<Endpoint>, Error> {
        let known: SmallVec<_, 4> = set
            .list
            .iter()
            .filter(|e| e.peer.target.is_same_or_pinned(&target))
            .collect();
        if let Some(known) = fastrand::choice(&known) {
            return Ok(Arc::clone(known));
        }
        let target = self.client().keep_local(target);
        let mut hook_endpoints = self.hook_endpoints.lock();
        if let Some(known) = hook_endpoints.get(&target) {
            return Ok(known.clone());
        }
        if hook_endpoints.len() >= MAX_HOOK_TARGETS {
            // Evicting an arbitrary entry is safe because only idle connections are lost.
            if let Some(evicted) = hook_endpoints.keys().next().cloned() {
                hook_endpoints.remove(&evicted);
            }
        }
        let find = || {
            self.config
                .names(EndpointMetrics::DYNAMIC)
                .filter(|_| self.config.records_hook_targets)
                .map(|names| self.config.owner.run(|| EndpointMetrics::new(names)))
        };
        let metrics = self.hook_metrics.get_or_init(find).clone();
        let endpoint = Endpoint::new(target.clone(), metrics, None, self.client().limits)
            .map(Arc::new)
            .map_err(|e| Error::new(ErrorKind::Internal).with_cause(e))?;
        hook_endpoints.insert(target, endpoint.clone());
        Ok(endpoint)
    }

    /// Records a connection failure, which deprioritizes the endpoint and triggers a new DNS
    /// lookup.
    pub(super) fn record_connect_failure(&self, endpoint: &Endpoint, error: &Error) {
        endpoint.reachability.record_connect_failure(error);
        if !endpoint.peer.target.is_address() {
            self.client().resolver.outdated(endpoint.peer.target.host());
            self.resolve_again.notify_one();
        }
    }

    /// The namespace and name for logs.
    pub(crate) fn name(&self) -> (Option<&str>, Option<&str>) {
        self.config.log_names()
    }

    /// The metric labels for one part of the upstream, unless the upstream is unmonitored.
    pub(crate) fn metric_names(&self, part: &str) -> Option<Names> {
        self.config.names(part)
    }

    pub(crate) fn owner(&self) -> &Owner {
        &self.config.owner
    }

    pub(crate) fn primary_urls(&self) -> Vec<EndpointUrl> {
        let set = self.current();
        set.urls
            .iter()
            .filter(|url| !url.is_backup)
            .cloned()
            .collect()
    }

    /// Runs `task` until the endpoints are dropped. Without primaries, requests wait for its first
    /// list.
    pub(crate) fn start_discovery(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), BoxError> {
        let runtime = background_runtime()
            .ok_or("`discover` needs a Tokio runtime: build the upstream in an async function")?;
        if self.primary_urls().is_empty() {
            self.is_pending.store(true, Ordering::Release);
        }
        self.discovery_task
            .get_or_init(|| runtime.spawn(task).abort_handle());
        Ok(())
    }

    /// Replaces the URLs. A different order is not a change, because registries shuffle their
    /// lists.
    pub(crate) fn set_urls(self: &Arc<Self>, urls: Vec<EndpointUrl>) -> Result<(), BoxError> {
        let _guard = self.update_lock.lock();
        let previous = self.set.load_full();
        let known: HashSet<_> = previous.urls.iter().collect();
        if urls.len() != previous.urls.len() || urls.iter().any(|url| !known.contains(url)) {
            let mut lookup_results = previous.lookups.clone();
            lookup_results.retain_hosts(urls.iter().map(|url| &url.target));
            self.activate(
                self.config
                    .build_set(urls.into(), lookup_results, Some(&previous))?,
            );
            self.start();
            self.resolve_again.notify_one();
        }
        self.release_waiters();
        Ok(())
    }

    fn set_addresses(&self, mut lookup_results: LookupResults) {
        let _guard = self.update_lock.lock();
        let previous = self.set.load_full();
        // The URLs may have changed during the lookups.
        lookup_results.retain_hosts(previous.urls.iter().map(|url| &url.target));
        if lookup_results == previous.lookups {
            return;
        }
        match self
            .config
            .build_set(previous.urls.clone(), lookup_results, Some(&previous))
        {
            Ok(next) => self.activate(next),
            Err(error) => {
                let (namespace, upstream) = self.name();
                tracing::warn!(namespace, upstream, %error, "cannot use the new addresses of a service");
            }
        }
    }

    fn activate(&self, next: EndpointSet) {
        let (namespace, upstream) = self.name();
        tracing::info!(
            namespace,
            upstream,
            endpoints = next.list.len(),
            "addresses of a service changed"
        );
        self.set.swap(Arc::new(next)).retire();
        if self.is_retired() {
            self.current().retire();
        }
    }
}

/// Looks up the host names of a service whenever their records expire, until the service is
/// retired.
async fn refresh_addresses(
    weak: Weak<Endpoints>,
    config: Arc<EndpointsConfig>,
    resolve_again: Arc<Notify>,
) {
    let mut dns_metrics: BTreeMap<String, Arc<DnsMetrics>> = BTreeMap::new();
    let resolver = &*config.client.resolver;
    while let Some((configured_urls, mut lookup_results)) = addresses_to_refresh(&weak) {
        let mut previous_dns_metrics = std::mem::take(&mut dns_metrics);
        let mut urls = BTreeMap::new();
        for url in config.urls_to_resolve(&configured_urls) {
            let host = url.host();
            dns_metrics.entry(host.to_owned()).or_insert_with(|| {
                previous_dns_metrics
                    .remove(host)
                    .unwrap_or_else(|| config.owner.run(|| DnsMetrics::new(config.names(host))))
            });
            urls.insert((host, url.is_srv()), url);
        }
        drop(previous_dns_metrics);
        let begun = Instant::now();
        let mut changed = resolver.servers_changed();
        let lookups: Vec<_> = urls
            .values()
            .map(|url| lookup_results.look_up(url, resolver))
            .collect();
        let outcomes: Vec<LookupOutcome> = tokio::select! {
            outcomes = futures_util::future::join_all(lookups) => outcomes,
            () = &mut changed => continue,
        };
        let Some(endpoints) = weak.upgrade() else {
            return;
        };
        let mut next = MAX_TTL;
        let mut failures = BTreeMap::new();
        for (url, mut outcome) in urls.values().zip(outcomes) {
            lookup_results.update(url, &mut outcome);
            next = next.min(outcome.ttl);
            if let Some(reason) = outcome.failure {
                next = next.min(RETRY_DELAY);
                let keeps_addresses = match lookup_results.instances(url) {
                    Some(instances) => !instances.is_empty(),
                    None => lookup_results.is_resolved(url),
                };
                failures.insert(
                    url.host(),
                    LookupFailure {
                        reason,
                        keeps_addresses,
                    },
                );
            }
        }
        for (host, state) in &dns_metrics {
            let failure = failures.remove(host.as_str());
            if state.set_failure(failure.as_ref().map(|failure| failure.reason.clone())) {
                log_lookup_change(&config, host, failure);
            }
        }
        endpoints.set_addresses(lookup_results);
        endpoints.release_waiters();
        let next = Instant::now() + next.clamp(MIN_TTL, MAX_TTL);
        drop(endpoints);
        tokio::select! {
            () = tokio::time::sleep_until(next) => {}
            () = resolve_again.notified() => tokio::time::sleep_until(begun + MIN_TTL).await,
            () = changed => {}
        }
    }
}

/// Returns the current URLs and lookup results, or `None` if the refresh task should stop.
fn addresses_to_refresh(
    endpoints: &Weak<Endpoints>,
) -> Option<(Arc<[EndpointUrl]>, LookupResults)> {
    let endpoints = endpoints.upgrade()?;
    // Requests may still wait for the first lookup of a retired version.
    if endpoints.is_retired() && !endpoints.is_pending() {
        return None;
    }
    let set = endpoints.current();
    Some((set.urls.clone(), set.lookups.clone()))
}

struct LookupFailure {
    reason: String,
    /// Whether earlier addresses stay in use.
    keeps_addresses: bool,
}

/// Logs that lookups for a host have started or stopped failing.
fn log_lookup_change(config: &EndpointsConfig, host: &str, failure: Option<LookupFailure>) {
    let (namespace, upstream) = config.log_names();
    match failure {
        None => tracing::info!(namespace, upstream, host, "host name can be resolved again"),
        Some(failure) => tracing::warn!(
            namespace,
            upstream,
            host,
            reason = failure.reason,
            kept = failure.keeps_addresses,
            "host name cannot be resolved"
        ),
    }
}
