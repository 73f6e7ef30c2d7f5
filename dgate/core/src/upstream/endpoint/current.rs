//! The current endpoints of a service. Its host names are resolved in the background, and every A and AAAA record is an endpoint.
//!
//! A task resolves the names again when their records expire (within bounds), or when an endpoint accepts no
//! connections. If the addresses change, it replaces the endpoints; unchanged ones keep their connections and state. If
//! a refresh fails, the last addresses stay. Before the first result, each new connection resolves the name itself.

use super::Endpoint;
use super::dns::{AGAIN_IN, TTL};
use super::set::{Addresses, EndpointsConfig, Set};
use crate::body::BoxError;
use crate::error::{Error, ErrorKind};
use crate::metrics::{EndpointMetrics, NameMetrics};
use crate::target::Target;
use crate::upstream::client::{Client, LOOKUP_TIMEOUT};
use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Maximum number of addresses per name.
const MOST: usize = 256;
/// The number of targets from hooks whose connections are kept.
const MAX_NAMED: usize = 256;

pub(crate) struct Endpoints {
    config: Arc<EndpointsConfig>,
    set: ArcSwap<Set>,
    /// The endpoints for targets from hooks.
    named: Arc<Mutex<HashMap<Target, Arc<Endpoint>>>>,
    /// Their metrics. All versions of the service share them, so that a change does not reset the counters.
    dynamic: Arc<OnceLock<Option<Arc<EndpointMetrics>>>>,
    /// The task that resolves the names.
    task: OnceLock<AbortHandle>,
    resolve_again: Arc<Notify>,
}

impl Drop for Endpoints {
    fn drop(&mut self) {
        self.task.get().into_iter().for_each(AbortHandle::abort);
    }
}

impl Endpoints {
    /// Takes over the unchanged parts of `older`. Outside a tokio runtime, each new connection resolves its name.
    ///
    /// # Errors
    /// A host that is not valid in a header.
    pub(crate) fn new(
        config: EndpointsConfig,
        older: Option<&Self>,
    ) -> Result<Arc<Self>, BoxError> {
        let known = older.map(|older| older.set.load_full());
        let addresses = known.as_ref().map(|set| set.addresses.clone());
        let alike = older.filter(|older| older.client().limits == config.client.limits);
        let this = Arc::new(Self {
            set: ArcSwap::from_pointee(
                config.set(addresses.unwrap_or_default(), known.as_deref())?,
            ),
            config: Arc::new(config),
            named: alike.map(|older| older.named.clone()).unwrap_or_default(),
            dynamic: older.map(|older| older.dynamic.clone()).unwrap_or_default(),
            task: OnceLock::new(),
            resolve_again: Arc::default(),
        });
        if this.config.hosts().next().is_some()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let task = follow(
                Arc::downgrade(&this),
                this.config.clone(),
                this.resolve_again.clone(),
            );
            this.task.get_or_init(|| runtime.spawn(task).abort_handle());
        }
        Ok(this)
    }

    pub(super) fn current(&self) -> Guard<Arc<Set>> {
        self.set.load()
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.config.client
    }

    pub(crate) fn targets(&self) -> Vec<Target> {
        self.current()
            .list
            .iter()
            .map(|e| e.peer.target.clone())
            .collect()
    }

    /// Whether the choice reads the request headers for each attempt.
    pub(crate) fn reads_headers(&self) -> bool {
        self.current().balancer.reads_headers()
    }

    /// The endpoint for a target from a hook. If the target is in `set` too, it is that endpoint.
    pub(super) fn named(&self, set: &Set, target: Target) -> Result<Arc<Endpoint>, Error> {
        let known: SmallVec<[_; 4]> = set
            .list
            .iter()
            .filter(|e| e.peer.target.is_at(&target))
            .collect();
        if let Some(known) = fastrand::choice(&known) {
            return Ok(Arc::clone(known));
        }
        let mut named = self.named.lock();
        if let Some(known) = named.get(&target) {
            return Ok(known.clone());
        }
        if named.len() >= MAX_NAMED {
            // Any of them can go, since only idle connections are lost.
            let any = named.keys().next().cloned();
            any.and_then(|any| named.remove(&any));
        }
        let find = || (self.config.names(EndpointMetrics::DYNAMIC)).map(EndpointMetrics::of);
        let metrics = self.dynamic.get_or_init(find).clone();
        let made = Endpoint::new(target.clone(), metrics, None, self.client().limits)
            .map(Arc::new)
            .map_err(|e| Error::new(ErrorKind::Internal).with_cause(e))?;
        named.insert(target, made.clone());
        Ok(made)
    }

    /// Records that an endpoint accepts no connections. Others are then preferred, and its name is resolved again.
    pub(super) fn refused(&self, endpoint: &Endpoint, error: &Error) {
        endpoint.reach.refused(error);
        if !endpoint.peer.target.is_address() {
            self.client().resolver.outdated(endpoint.peer.target.host());
            self.resolve_again.notify_one();
        }
    }

    fn replace(&self, addresses: Addresses) {
        match self.config.set(addresses, Some(&self.set.load_full())) {
            Ok(next) => {
                let (namespace, upstream) = self.config.name_of();
                tracing::info!(
                    namespace,
                    upstream,
                    endpoints = next.list.len(),
                    "addresses of a service changed"
                );
                self.set.store(Arc::new(next));
            }
            Err(error) => tracing::warn!(%error, "cannot use the new addresses of a service"),
        }
    }
}

async fn follow(weak: Weak<Endpoints>, config: Arc<EndpointsConfig>, again: Arc<Notify>) {
    let of_host = |host| (host, NameMetrics::of(config.names(host)));
    let states: BTreeMap<_, _> = config.hosts().map(of_host).collect();
    loop {
        let begun = Instant::now();
        let asked = config.hosts().map(|host| {
            let answer = tokio::time::timeout(LOOKUP_TIMEOUT, config.client.resolver.resolve(host));
            async move { (host, answer.await) }
        });
        let answers = futures_util::future::join_all(asked).await;
        let Some(endpoints) = weak.upgrade() else {
            return;
        };
        let mut found = endpoints.current().addresses.clone();
        let mut next = TTL.1;
        for (host, answer) in answers {
            let reason = match answer {
                Ok(Ok(answer)) if !answer.addresses.is_empty() => {
                    next = next.min(answer.ttl);
                    found.insert(host.into(), ordered(answer.addresses));
                    if let Some(reason) = config.client.resolver.failure(host) {
                        reason
                    } else {
                        if states[host].set_unresolved(false) {
                            let (namespace, upstream) = config.name_of();
                            tracing::info!(
                                namespace,
                                upstream,
                                host,
                                "host name can be resolved again"
                            );
                        }
                        continue;
                    }
                }
                Ok(Ok(_)) => "the name has no address".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no response within {LOOKUP_TIMEOUT:?}"),
            };
            next = next.min(AGAIN_IN);
            let kept = found.contains_key(host);
            if states[host].set_unresolved(true) {
                let (namespace, upstream) = config.name_of();
                tracing::warn!(
                    namespace,
                    upstream,
                    host,
                    reason,
                    kept,
                    "host name cannot be resolved"
                );
            }
        }
        if found != endpoints.current().addresses {
            endpoints.replace(found);
        }
        let next = Instant::now() + next.clamp(TTL.0, TTL.1);
        drop(endpoints);
        tokio::select! {
            () = tokio::time::sleep_until(next) => {}
            () = again.notified() => tokio::time::sleep_until(begun + TTL.0).await,
        }
    }
}

/// Sorts addresses, because their order does not matter.
fn ordered(mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(MOST);
    addresses
}
