//! Caches loaded module groups, so that slow top-level code does not block other configuration
//! changes.
//!
//! Before taking the write lock, a change loads its modules with [`Engine::preloading`]. While it
//! holds the [`Preloaded`] handle, every compilation reuses those groups without running code.
//!
//! Loads that exceeded their CPU limit stay cached for several minutes, because a change is
//! compiled more than once, and each compilation would otherwise wait for the same timeout.

use super::{Engine, Failed, PreparedModule};
use crate::engine::services::Services;
use crate::engine::store::{DocumentStore, SecretStore};
use crate::engine::websockets::Lease;
use crate::invocation::group::Group;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The capacity and entry lifetime of the cache of timed-out loads.
const MAX_TIMEOUTS: usize = 32;
const TIMEOUT_LIFETIME: Duration = Duration::from_secs(300);

/// The maximum number of concurrent preloads. Each uses a core and an engine's memory.
const MAX_RUNNING: usize = 8;

/// How long to wait for a permit before proceeding anyway, because a native call can hold a permit
/// past every limit.
const MAX_WAIT: Duration = Duration::from_secs(15);

/// The result of loading a group.
pub(super) struct LoadResult {
    pub(super) namespace: String,
    pub(super) members: Vec<Arc<PreparedModule>>,
    pub(super) result: Result<LoadedGroup, Failed>,
}

/// A loaded group, shared by all compilations that use it.
pub(super) struct LoadedGroup {
    pub(super) group: Arc<Group>,
    /// WebSocket leases by module index, so that discarding one compilation does not close the
    /// sockets of the applied one.
    pub(super) sockets: Vec<Arc<Lease>>,
}

impl LoadResult {
    /// Returns whether this load used the same code, settings and secrets as `members`.
    pub(super) fn matches(&self, members: &[Arc<PreparedModule>]) -> bool {
        let is_same = |(a, b): (&Arc<PreparedModule>, &Arc<PreparedModule>)| {
            a.module == b.module
                && a.env.secrets().eq(b.env.secrets())
                && a.readable_secrets == b.readable_secrets
                && a.generation == b.generation
        };
        self.members.len() == members.len() && self.members.iter().zip(members).all(is_same)
    }

    fn is_out_of_time(&self) -> bool {
        self.result
            .as_ref()
            .is_err_and(|failed| failed.is_out_of_time)
    }
}

/// A gateway's cache of load results.
#[derive(Default)]
pub(super) struct LoadCache {
    /// Each entry is kept alive by a [`Preloaded`] or by `timeouts`.
    entries: Mutex<Vec<Weak<LoadResult>>>,
    /// Timed-out loads, and when they ended.
    timeouts: Mutex<VecDeque<(Arc<LoadResult>, Instant)>>,
    running: Mutex<usize>,
    permit_released: Condvar,
    /// Serializes transpilation during preloading, because a large source needs hundreds of
    /// megabytes.
    pub(super) transpiling: Mutex<()>,
}

impl LoadCache {
    pub(super) fn for_namespace(&self, namespace: &str) -> Vec<Arc<LoadResult>> {
        let is_recent = |(_, timed_out_at): &(Arc<LoadResult>, Instant)| {
            timed_out_at.elapsed() < TIMEOUT_LIFETIME
        };
        self.timeouts.lock().retain(is_recent);
        let entries: Vec<_> = self
            .entries
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect();
        let found = entries
            .into_iter()
            .filter(|load| load.namespace == namespace);
        found.collect()
    }

    pub(super) fn add(&self, load: &Arc<LoadResult>) {
        let mut entries = self.entries.lock();
        entries.retain(|entry| entry.strong_count() > 0);
        entries.push(Arc::downgrade(load));
        drop(entries);
        if load.is_out_of_time() {
            let mut timeouts = self.timeouts.lock();
            timeouts.push_front((load.clone(), Instant::now()));
            timeouts.truncate(MAX_TIMEOUTS);
        }
    }

    /// Waits for one of the [`MAX_RUNNING`] permits.
    pub(super) fn acquire_permit(&self) -> LoadPermit<'_> {
        let mut running = self.running.lock();
        let is_full = |running: &mut usize| *running >= MAX_RUNNING;
        self.permit_released
            .wait_while_for(&mut running, is_full, MAX_WAIT);
        *running += 1;
        LoadPermit(self)
    }
}

/// A permit to run top-level code during preloading.
pub(super) struct LoadPermit<'a>(&'a LoadCache);

impl Drop for LoadPermit<'_> {
    fn drop(&mut self) {
        *self.0.running.lock() -= 1;
        self.0.permit_released.notify_one();
    }
}

/// The groups preloaded for a change. Compilations reuse them until this is dropped.
#[derive(Clone, Default)]
pub struct Preloaded(Arc<Mutex<Vec<Arc<LoadResult>>>>);

impl Preloaded {
    /// Returns whether any top-level code exceeded its CPU time limit.
    pub fn is_out_of_time(&self) -> bool {
        self.0.lock().iter().any(|load| load.is_out_of_time())
    }

    pub(super) fn retain(&self, load: Arc<LoadResult>) {
        self.0.lock().push(load);
    }
}

impl Engine {
    /// Returns a clone that retains the groups it compiles in `preloaded`.
    pub fn preloading(&self, preloaded: &Preloaded) -> Self {
        Self {
            preloaded: Some(preloaded.clone()),
            ..self.clone()
        }
    }

    /// Creates an engine with other stores that reuses the groups which this one retains.
    pub fn with_other_stores(
        &self,
        state: Arc<dyn DocumentStore>,
        secrets: Arc<dyn SecretStore>,
    ) -> Self {
        let threads = self.services.threads.clone();
        Self {
            services: Services::with_threads(Some(state), Some(secrets), None, threads),
            loads: self.loads.clone(),
            cache: self.cache.clone(),
            preloaded: None,
        }
    }

    /// Clears all cached timeouts, so that the affected modules are loaded again.
    pub fn clear_cached_timeouts(&self) {
        self.loads.timeouts.lock().clear();
    }

    /// Clears one module's cached timeout, so that it is loaded again.
    pub fn forget_timeout(&self, namespace: &str, module: &str) {
        self.loads.timeouts.lock().retain(|(load, _)| {
            let has_module = load
                .members
                .iter()
                .any(|member| member.module.name == module);
            load.namespace != namespace || !has_module
        });
    }
}
