//! Services shared by all modules in a gateway: the `fetch` client, the caches, and the stores for
//! `dgate/state` and `dgate/secrets`.

use super::cache::{Cache, CacheOwner, CacheStore};
use super::host_environment::HostEnvironment;
use super::memory_state::MemoryState;
use super::store::{DocumentStore, MemorySecrets, SecretStore};
use super::threads::Threads;
use arc_swap::ArcSwapOption;
use dgate_core::Upstream;
use dgate_core::internal::upstream::{Dialer, HttpsProxy};
use dgate_core::units::Limit;
use dgate_core::upstream::TimeoutsConfig;
use dgate_model::broadcast::Hub;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The HTTP client of `fetch` for one outbound proxy.
pub(crate) struct ProxiedClient {
    pub(crate) upstream: Upstream,
    pub(crate) proxy: Arc<HttpsProxy>,
}

impl ProxiedClient {
    pub(crate) fn new(proxy: Arc<HttpsProxy>) -> Self {
        let upstream = fetch_client(Some(proxy.clone()));
        Self { upstream, proxy }
    }
}

fn fetch_client(proxy: Option<Arc<HttpsProxy>>) -> Upstream {
    // The client needs no timeouts, because the `AbortSignal` and `limits.wall` bound each `fetch`.
    let mut timeouts = TimeoutsConfig::default();
    timeouts.request = Some(Limit::None);
    timeouts.idle = Some(Limit::None);
    // No retries, because the module decides whether a request may be sent again.
    let builder = Upstream::builder()
        .timeouts(&timeouts)
        .outbound_proxy(proxy);
    // Do not modify `Via`, because a module may have included it in a request signature. Loops are
    // still detected through `CDN-Loop`.
    let client = builder.hide_dgate_headers(true).build();
    client.expect("a client without endpoints or TLS settings is always valid")
}

/// The gateway-wide dependencies of JavaScript engines.
pub(crate) struct Services {
    pub(crate) client: Upstream,
    /// Takes the place of `client` while `proxy.fetch_proxy` is set.
    pub(crate) proxied_client: ArcSwapOption<ProxiedClient>,
    /// Opens the TCP sockets of modules.
    pub(crate) dialer: Dialer,
    /// A cache is dropped with the last module that uses it.
    caches: Mutex<HashMap<CacheOwner, Weak<CacheStore>>>,
    pub(crate) state: Arc<dyn DocumentStore>,
    pub(crate) secrets: Arc<dyn SecretStore>,
    /// Whether `state` is a stand-in for the store of each request's gateway.
    pub(crate) lacks_state: bool,
    /// Whether `secrets` is a stand-in for the store of each request's gateway.
    pub(crate) lacks_secrets: bool,
    pub(crate) broadcasts: Arc<Hub>,
    pub(crate) threads: Arc<Threads>,
    /// Each background task holds a clone, so that graceful shutdown can wait for it.
    pub(crate) background_tasks: Arc<()>,
    /// Set only for CLI commands and Admin API test runs.
    pub(crate) host_environment: Option<Arc<dyn HostEnvironment>>,
}

impl Services {
    pub(crate) fn new(
        state: Option<Arc<dyn DocumentStore>>,
        secrets: Option<Arc<dyn SecretStore>>,
        host_environment: Option<Arc<dyn HostEnvironment>>,
    ) -> Arc<Self> {
        Self::with_threads(state, secrets, host_environment, Arc::default())
    }

    pub(crate) fn with_threads(
        state: Option<Arc<dyn DocumentStore>>,
        secrets: Option<Arc<dyn SecretStore>>,
        host_environment: Option<Arc<dyn HostEnvironment>>,
        threads: Arc<Threads>,
    ) -> Arc<Self> {
        let client = fetch_client(None);
        Arc::new(Self {
            dialer: client.dialer(),
            client,
            proxied_client: ArcSwapOption::empty(),
            caches: Mutex::default(),
            // A test run or a command must never reach a gateway's data.
            lacks_state: state.is_none() && host_environment.is_none(),
            lacks_secrets: secrets.is_none() && host_environment.is_none(),
            state: state.unwrap_or_else(|| Arc::new(MemoryState::default())),
            secrets: secrets.unwrap_or_else(|| Arc::new(MemorySecrets::default())),
            broadcasts: host_environment
                .as_ref()
                .and_then(|environment| environment.broadcasts())
                .unwrap_or_default(),
            threads,
            background_tasks: Arc::default(),
            host_environment,
        })
    }

    /// See [`HostEnvironment::is_isolated`].
    pub(crate) fn is_isolated(&self) -> bool {
        self.host_environment
            .as_ref()
            .is_some_and(|o| o.is_isolated())
    }

    /// Returns the owner's cache, creating it on first use.
    pub(crate) fn cache(&self, owner: CacheOwner) -> Cache {
        let mut caches = self.caches.lock();
        caches.retain(|_, cache| cache.strong_count() > 0);
        if let Some(values) = caches.get(&owner).and_then(Weak::upgrade) {
            return Cache(values);
        }
        let cache = Cache::new();
        caches.insert(owner, Arc::downgrade(&cache.0));
        cache
    }
}
