//! Manages the engines for a *group*, which is a set of compiled modules that import each other.
//!
//! Each worker and each `isolation: thread` thread has its own pool of engines. All other threads
//! share the first pool and pick an engine that is not in use. A thread without an engine steals an
//! idle one from another pool, so the number of engines scales with load instead of core count. If
//! none is idle, a new engine is created on a helper thread, because evaluating the modules may
//! take seconds. `sweeper` frees engines that stay idle.
//!
//! An engine is *stalled* if one run of JavaScript has occupied it for too long, *retired* if it
//! accepts no new requests, and *broken* if a client created by top-level code, such as a database
//! connection, has failed permanently.

mod backoff;
mod sweeper;

use super::instance::{EngineInstance, STALL_THRESHOLD};
use super::neighbours::WaitingHook;
use crate::engine::code::{Code, Exports, HOOKS, Hook};
use crate::engine::config_schema::ExportedSchema;
use crate::engine::failure::Failure;
use crate::engine::module_info::ModuleInfo;
use crate::engine::position::PositionExport;
use crate::engine::queue::{EnginePermit, on_worker};
use crate::engine::resources::SocketLifetime;
use crate::engine::services::Services;
use crate::engine::source_maps::SourceMaps;
use crate::engine::threads::{THREADS, Threads};
use backoff::Backoff;
use dgate_core::Exchange;
use dgate_core::exchange::WeakExchange;
use dgate_core::internal::exchange::CompletionHooks;
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const LOG_TARGET: &str = "dgate::js::invocation::group";

/// Idle time after which an engine is freed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The idle timeout for a group's last engine, which is longer because its globals may hold cached
/// data.
const LAST_ENGINE_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// While the process has at most this many engines, every group keeps one even if it is unused.
const WARM_ENGINE_THRESHOLD: usize = 32;

/// A pool that contains a stalled engine may grow to at least this size.
const MAX_ENGINES_WHEN_STALLED: usize = 4;

/// A set of modules that import each other, and the engines that run them.
pub(crate) struct Group {
    code: Arc<Code>,
    /// The exports of each module, by index.
    exports: Vec<Exports>,
    /// Whether a request may call several hooks of the group.
    several_hooks: bool,
    /// One pool per worker, followed by one per `isolation: thread` thread.
    pools: Box<[Mutex<EnginePool>]>,
    workers: usize,
    /// Maximum number of engines per pool. A pool normally grows beyond one only if several threads
    /// share it.
    max_engines: usize,
    threads: Arc<Threads>,
    /// The same modules with separate engines, created by the first shadow request.
    shadow_group: OnceLock<Arc<Group>>,
    /// Whether this group serves shadow requests. It keeps no engine after the rollout ends.
    is_shadow: bool,
}

/// One thread's pool of engines.
#[derive(Default)]
struct EnginePool {
    /// The engines and their idle times.
    engines: Vec<(Arc<EngineInstance>, Duration)>,
    /// Requests that may call another hook. They pin the engines to this pool, so that all their
    /// hooks see the same globals.
    requests: Vec<WeakExchange>,
    /// Requests that are waiting for a new engine.
    waiting: Vec<oneshot::Sender<EngineResult>>,
    replacements: Backoff,
    /// Whether the next engine replaces a slow one. Otherwise, a hook that always exceeds its CPU
    /// limit would always run on the worker, because each call gets a new engine.
    replaces_slow_engine: bool,
}

impl EnginePool {
    fn add(&mut self, engine: Arc<EngineInstance>) {
        let joins_slow_engine = self
            .engines
            .iter()
            .any(|(s, _)| s.queue.expects_slow_entry());
        if std::mem::take(&mut self.replaces_slow_engine) || joins_slow_engine {
            engine.queue.offload_next_entries();
        }
        self.engines.push((engine, Duration::ZERO));
    }

    /// Selects an engine for a request. Returns `None` if the pool needs another engine.
    fn choose(&mut self, group: &Group) -> Option<Arc<EngineInstance>> {
        if self
            .engines
            .iter()
            .any(|(s, _)| s.is_retired() || s.resources.is_broken())
        {
            self.remove_unusable();
        }
        let engines = &mut self.engines;
        let free = engines.iter().position(|(s, _)| {
            if s.queue.is_busy() {
                !group.should_bypass(s)
            } else {
                // A socket callback may still be running on the previous worker. Wait for it,
                // because a new engine would open another connection pool.
                !s.is_entered()
                    || s.resources.socket_lifetime == SocketLifetime::PerEngine && on_worker()
            }
        });
        let index = match free {
            Some(index) => index,
            None if group.is_full(engines) => fastrand::usize(..engines.len()),
            None => return None,
        };
        let (engine, idle) = &mut engines[index];
        *idle = Duration::ZERO;
        Some(engine.clone())
    }

    /// Removes retired engines, and broken ones once the backoff allows a replacement.
    #[cold]
    fn remove_unusable(&mut self) {
        for (engine, _) in &self.engines {
            if engine.resources.is_broken() && self.replacements.admit(Instant::now()) {
                engine.resources.retire();
                engine.close_if_drained();
            }
        }
        self.take_retired();
    }

    fn take_retired(&mut self) -> Vec<Arc<EngineInstance>> {
        let retired = self.engines.extract_if(.., |(s, _)| s.is_retired());
        let retired: Vec<_> = retired.map(|(engine, _)| engine).collect();
        self.replaces_slow_engine |= retired.iter().any(|s| s.queue.expects_slow_entry());
        retired
    }

    fn pin_for(&mut self, request: &Exchange) {
        if self.requests.len() == self.requests.capacity() {
            self.remove_finished_requests();
            self.requests.reserve(self.requests.len());
        }
        self.requests.push(request.downgrade());
    }

    fn remove_finished_requests(&mut self) {
        // A global may keep the exchange alive after its request has ended.
        let is_active = |request: &WeakExchange| {
            request
                .upgrade()
                .is_some_and(|request| !CompletionHooks::have_finished(&request))
        };
        self.requests.retain(is_active);
    }

    /// Removes an unused engine that is outdated or has been idle for `min_idle`.
    fn take_idle(&mut self, min_idle: Duration) -> Option<Arc<EngineInstance>> {
        let unused = |(engine, idle): &(Arc<EngineInstance>, Duration)| {
            let is_idle = *idle >= min_idle || engine.affinity.is_outdated();
            is_idle && Arc::strong_count(engine) == 1 && !engine.is_retired()
        };
        let index = self.engines.iter().position(unused)?;
        self.remove_finished_requests();
        self.requests
            .is_empty()
            .then(|| self.engines.remove(index).0)
    }
}

type EngineResult = Result<Arc<EngineInstance>, Failure>;

/// The result of selecting an engine for a request.
pub(crate) enum EngineChoice {
    Ready(Arc<EngineInstance>),
    /// No engine in the pool with this index is immediately available.
    Pending(Arc<Group>, usize),
}

impl EngineChoice {
    /// Waits for an engine, and for a permit if the engine requires one. If another module delays
    /// `hook`, the gateway's status reports it.
    pub(crate) async fn ready(
        self,
        hook: Option<WaitingHook<'_>>,
    ) -> Result<(Arc<EngineInstance>, Option<EnginePermit>), Failure> {
        loop {
            let engine = match &self {
                Self::Ready(engine) => engine.clone(),
                Self::Pending(group, index) => match group.find(*index) {
                    Some(engine) => engine,
                    None => group
                        .request_engine(*index)
                        .await
                        .map_err(|_| Failure::Internal("cannot create an engine".to_owned()))??,
                },
            };
            let wait_start = engine.module_times.start_wait();
            engine.queue.wait_for_turn().await;
            let permit = if engine.queue.needs_permit() {
                let Some(permit) = self.acquire_permit(&engine).await else {
                    continue;
                };
                Some(permit)
            } else {
                None
            };
            if let Some(hook) = hook {
                engine
                    .module_times
                    .end_wait(&wait_start, hook, &engine.code);
            }
            // An earlier request may have exceeded a limit in the meantime.
            if matches!(self, Self::Ready(_)) || !engine.is_retired() {
                return Ok((engine, permit));
            }
        }
    }

    /// Waits for a permit. Returns `None` if the engine stalls and the request can use another one.
    async fn acquire_permit(&self, engine: &EngineInstance) -> Option<EnginePermit> {
        let mut permit = pin!(engine.queue.acquire());
        let Self::Pending(group, index) = self else {
            return Some(permit.await);
        };
        loop {
            // Boxed, because the timer would enlarge the future of every pending hook.
            if let Ok(permit) =
                Box::pin(tokio::time::timeout(STALL_THRESHOLD / 4, &mut permit)).await
            {
                return Some(permit);
            }
            if group.should_bypass(engine) && group.has_alternative(*index) {
                return None;
            }
        }
    }

    /// Waits for an engine.
    #[cfg(test)]
    pub(crate) async fn wait(self) -> EngineResult {
        Ok(self.ready(None).await?.0)
    }
}

impl Group {
    /// Creates a group and verifies that its modules can be evaluated. Pools that were in use in
    /// the `previous_version` version are prewarmed, so requests do not wait after a configuration
    /// change.
    pub(crate) fn new(
        code: Arc<Code>,
        services: Arc<Services>,
        previous_version: Option<&Self>,
    ) -> Result<Arc<Self>, Failure> {
        let first = EngineInstance::new(&code)?;
        let workers = dgate_core::upstream::workers();
        let exports = first.exports();
        let hooks = (0..HOOKS.len()).map(Hook::set);
        let hooks = hooks.flat_map(|hook| {
            exports
                .iter()
                .filter(move |module| module.hooks.contains(hook))
        });
        let others = exports.iter().map(|module| {
            usize::from(module.fetch)
                + usize::from(module.authenticate)
                + usize::from(module.request_complete)
        });
        let several_hooks = hooks.count() + others.sum::<usize>() > 1;
        // Top-level code that has missed a breakpoint runs again for the first request.
        let debuggee = code.debuggee.as_ref();
        let must_reload = debuggee.is_some_and(|debuggee| debuggee.allow_pauses());
        let group = Arc::new(Self {
            code,
            exports,
            several_hooks,
            pools: (0..workers + THREADS).map(|_| Mutex::default()).collect(),
            workers,
            max_engines: std::thread::available_parallelism().map_or(1, usize::from),
            threads: services.threads.clone(),
            shadow_group: OnceLock::new(),
            is_shadow: false,
        });
        if must_reload {
            return Ok(group);
        }
        let mut first = Some(first);
        for (pool, other) in group
            .pools
            .iter()
            .zip(previous_version.iter().flat_map(|o| o.pools.iter()))
        {
            let used = !other.lock().engines.is_empty();
            if used && let Some(engine) = first.take().or_else(|| group.new_engine().ok()) {
                pool.lock().add(engine);
            }
        }
        if let Some(first) = first
            && EngineInstance::count() <= WARM_ENGINE_THRESHOLD
        {
            group.pools[0].lock().add(first);
        }
        sweeper::add(&group);
        Ok(group)
    }

    /// Returns the group that serves a request. Shadow requests use separate engines, because live
    /// requests must not see their globals, such as the rejected promise of a denied write.
    pub(crate) fn for_request<'a>(self: &'a Arc<Self>, request: &Exchange) -> &'a Arc<Self> {
        if !request.is_shadow() {
            return self;
        }
        self.shadow_group.get_or_init(|| {
            let group = Arc::new(Self {
                code: self.code.clone(),
                exports: self.exports.clone(),
                pools: self.pools.iter().map(|_| Mutex::default()).collect(),
                threads: self.threads.clone(),
                shadow_group: OnceLock::new(),
                is_shadow: true,
                ..**self
            });
            sweeper::add(&group);
            group
        })
    }

    pub(crate) fn maps(&self) -> &Arc<SourceMaps> {
        &self.code.maps
    }

    /// The number of modules.
    pub(crate) fn size(&self) -> usize {
        self.code.names.len()
    }

    /// Returns the number of pooled engines.
    pub(crate) fn engine_count(&self) -> usize {
        self.pools
            .iter()
            .map(|pool| pool.lock().engines.len())
            .sum()
    }

    /// The exports of each module, by index.
    pub(crate) fn exports(&self) -> &[Exports] {
        &self.exports
    }

    /// The `credentials` export of the module with this index.
    pub(crate) fn credentials(&self, index: usize) -> Option<&serde_json::Value> {
        self.code.credentials.get()?.get(index)?.as_ref()
    }

    /// The `identityHeaders` export of the module with this index.
    pub(crate) fn identity_headers(&self, index: usize) -> Option<&serde_json::Value> {
        self.code.identity_headers.get()?.get(index)?.as_ref()
    }

    /// The `position` export of the module with this index.
    pub(crate) fn position(&self, index: usize) -> PositionExport {
        let position = self.code.positions.get().and_then(|all| all.get(index));
        position.copied().unwrap_or_default()
    }

    /// The messages about the exports that only look like hooks, for the module with this index.
    pub(crate) fn misnamed_hooks(&self, index: usize) -> &[String] {
        let found = self
            .code
            .misnamed_hooks
            .get()
            .and_then(|all| all.get(index));
        found.map_or(&[], Vec::as_slice)
    }

    /// The `configSchema` of the module with this index.
    pub(crate) fn config_schema(&self, index: usize) -> Option<&ExportedSchema> {
        self.code.config_schemas.get()?.get(index)?.as_ref()
    }

    /// Selects an engine from the first worker's pool.
    #[cfg(test)]
    pub(crate) fn first_engine(self: &Arc<Self>) -> EngineChoice {
        EngineChoice::Pending(self.clone(), 0)
    }

    /// Selects an engine on the current worker. `request` is `None` if an earlier hook has already
    /// pinned the pool.
    pub(crate) fn engine_for(self: &Arc<Self>, request: Option<&Exchange>) -> EngineChoice {
        let index = dgate_core::upstream::worker().min(self.workers - 1);
        let mut pool = self.pools[index].lock();
        if self.several_hooks
            && let Some(request) = request
        {
            pool.pin_for(request);
        }
        match pool.choose(self) {
            Some(engine) if engine.queue.is_open() => EngineChoice::Ready(engine),
            _ => EngineChoice::Pending(self.clone(), index),
        }
    }

    /// Selects the engine of an `isolation: thread` thread. No other thread uses that engine, so
    /// there is no contention for it.
    pub(crate) fn engine_for_thread(self: &Arc<Self>, thread: usize) -> EngineChoice {
        EngineChoice::Pending(self.clone(), self.workers + thread)
    }

    /// Pins a thread's engines for as long as the request may call another hook.
    pub(crate) fn pin_thread_engines(&self, thread: usize, request: &Exchange) {
        if self.several_hooks {
            self.pools[self.workers + thread].lock().pin_for(request);
        }
    }

    pub(crate) fn has_several_hooks(&self) -> bool {
        self.several_hooks
    }

    /// Sets the modules that supply `env` and permissions to code running outside a request.
    pub(crate) fn set_background_identities(&self, modules: Vec<Arc<ModuleInfo>>) {
        let _ = self.code.background_identities.set(modules);
    }

    /// Whether requests should bypass this engine because it is stalled. Requests with several
    /// hooks cannot, because their hooks must see the same globals.
    fn should_bypass(&self, engine: &EngineInstance) -> bool {
        !self.several_hooks && !self.is_shadow && !self.is_debugged() && engine.is_stalled()
    }

    /// Whether the debugger is attached. The group then keeps exactly one engine, so that requests
    /// wait during a pause and see the same globals.
    fn is_debugged(&self) -> bool {
        self.code.debuggee.is_some()
    }

    /// Whether a pool with these engines has reached its size limit.
    fn is_full(&self, engines: &[(Arc<EngineInstance>, Duration)]) -> bool {
        if self.is_debugged() {
            return !engines.is_empty();
        }
        if engines.iter().any(|(engine, _)| self.should_bypass(engine)) {
            return engines.len() >= self.max_engines.max(MAX_ENGINES_WHEN_STALLED);
        }
        engines.len() >= self.max_engines
    }

    /// Whether the pool contains a usable engine or can grow.
    fn has_alternative(&self, index: usize) -> bool {
        let pool = self.pools[index].lock();
        !self.is_full(&pool.engines)
            || pool
                .engines
                .iter()
                .any(|(engine, _)| !self.should_bypass(engine))
    }

    /// Returns an engine from this pool, or steals an idle one from another pool.
    fn find(&self, index: usize) -> Option<Arc<EngineInstance>> {
        let mut pool = self.pools[index].lock();
        let local_engine = pool.choose(self);
        if local_engine.is_some() || !pool.waiting.is_empty() {
            return local_engine;
        }
        let mut others = self.pools.iter().filter_map(Mutex::try_lock);
        let engine = others.find_map(|mut other| other.take_idle(Duration::ZERO))?;
        pool.add(engine.clone());
        Some(engine)
    }

    /// Requests a new engine for a pool. A helper thread creates it.
    fn request_engine(self: &Arc<Self>, index: usize) -> oneshot::Receiver<EngineResult> {
        let mut pool = self.pools[index].lock();
        let (sender, receiver) = oneshot::channel();
        if let Some(engine) = pool.choose(self) {
            // Another thread has just created one.
            let _ = sender.send(Ok(engine));
            return receiver;
        }
        pool.waiting.push(sender);
        if pool.waiting.len() == 1 {
            let group = self.clone();
            let thread = std::thread::Builder::new().name("dgate-module-new".to_owned());
            if let Err(error) = thread.spawn(move || group.create_engine(index)) {
                tracing::error!(target: LOG_TARGET, %error, "cannot start a thread to create an engine");
                pool.waiting.clear();
            }
        }
        receiver
    }

    /// Creates an engine and sends it to all waiting requests.
    fn create_engine(&self, index: usize) {
        let created = catch_unwind(AssertUnwindSafe(|| self.new_engine()));
        let created = created
            .unwrap_or_else(|_| Err(Failure::Internal("creating the engine panicked".to_owned())));
        let mut pool = self.pools[index].lock();
        if let Ok(engine) = &created {
            pool.add(engine.clone());
        }
        let waiting = std::mem::take(&mut pool.waiting);
        drop(pool);
        for sender in waiting {
            // The request may have ended.
            let _ = sender.send(created.clone());
        }
    }

    /// Creates an engine without adding it to a pool, as `isolation: request` requires.
    pub(crate) fn new_engine(&self) -> EngineResult {
        let created = EngineInstance::new(&self.code);
        // Always run shadow requests on a blocking thread. Their latency does not matter, and an
        // infinite loop in one must not delay the worker's live requests.
        if self.is_shadow
            && let Ok(engine) = &created
        {
            engine.queue.always_offload();
        }
        created.map_err(|failure| match failure {
            // Do not report this as a limit that the waiting invocation exceeded.
            Failure::Limit(limit) => Failure::error(format!(
                "evaluating the modules exceeded the limit: {}",
                limit.as_str()
            )),
            other => other,
        })
    }

    /// Frees idle engines. `elapsed` is the time since the previous sweep.
    pub(crate) fn sweep(&self, elapsed: Duration) {
        if self.is_debugged() {
            return;
        }
        let mut remaining = self.engine_count();
        for pool in &self.pools {
            let min_idle = match remaining {
                0 => return,
                1 if !self.is_shadow && EngineInstance::count() <= WARM_ENGINE_THRESHOLD => {
                    Duration::MAX
                }
                1 => LAST_ENGINE_IDLE_TIMEOUT,
                _ => IDLE_TIMEOUT,
            };
            let mut pool = pool.lock();
            let retired = pool.take_retired();
            for (_, idle) in &mut pool.engines {
                *idle += elapsed;
            }
            let idle = pool.take_idle(min_idle);
            // Unlock first, so that the worker is not blocked while engines are dropped.
            drop(pool);
            remaining = remaining.saturating_sub(retired.len() + usize::from(idle.is_some()));
        }
    }

    /// The threads for modules with `isolation: thread`.
    pub(crate) fn threads(&self) -> &Threads {
        &self.threads
    }
}
