//! Manages the engines for a *group*, which is a set of compiled modules that import each other.
//!
//! Each worker and each `isolation: thread` thread has its own pool of engines. All other threads share the first pool and pick an engine that is not in use. A thread without an engine steals an idle one from another pool, so the number of engines scales with load instead of core count. If none is idle, a new engine is created on a helper thread, because evaluating the modules may take seconds. `sweeper` frees engines that stay idle.

mod backoff;
mod sweeper;

use super::slot::{STALLED, Slot};
use crate::engine::code::{Code, Exports, HOOKS, Hook};
use crate::engine::config_schema::ExportedSchema;
use crate::engine::failure::Failure;
use crate::engine::lasting::Lifetimes;
use crate::engine::meta::ModuleInfo;
use crate::engine::services::Services;
use crate::engine::threads::{THREADS, Threads};
use crate::engine::trace::SourceMaps;
use crate::engine::turns::{Turn, on_worker};
use backoff::Backoff;
use dgate_core::Exchange;
use dgate_core::exchange::WeakExchange;
use dgate_core::internal::ExchangeInternals;
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const LOG_TARGET: &str = "dgate::js::invocation::group";

/// Idle time after which an engine is freed.
const IDLE: Duration = Duration::from_secs(10);

/// The idle timeout for a group's last engine, which is longer because its globals may hold cached data.
const IDLE_LAST: Duration = Duration::from_secs(60);

/// While the process has at most this many engines, every group keeps one even if it is unused.
const FEW_SLOTS: usize = 32;

/// A pool that contains a stalled engine may grow to at least this size.
const SLOTS_BESIDE_STALLED: usize = 4;

/// A set of modules that import each other, and the engines that run them.
pub(crate) struct Group {
    code: Arc<Code>,
    /// The exports of each module, by index.
    exports: Vec<Exports>,
    /// Whether a request may call several hooks of the group.
    several_hooks: bool,
    /// One pool per worker, followed by one per `isolation: thread` thread.
    seats: Box<[Mutex<Seat>]>,
    workers: usize,
    /// Maximum number of engines per pool. A pool normally grows beyond one only if several threads share it.
    max_slots: usize,
    services: Arc<Services>,
    /// The same modules with separate engines, created by the first shadow request.
    shadow_group: OnceLock<Arc<Group>>,
    /// Whether this group serves shadow requests. It keeps no engine after the rollout ends.
    is_shadow: bool,
}

/// One thread's pool of engines.
#[derive(Default)]
struct Seat {
    /// The engines and their idle times.
    slots: Vec<(Arc<Slot>, Duration)>,
    /// Requests that may call another hook. They pin the engines to this pool, so that all their hooks see the same globals.
    requests: Vec<WeakExchange>,
    /// Requests that are waiting for a new engine.
    waiting: Vec<oneshot::Sender<SlotResult>>,
    replacements: Backoff,
}

impl Seat {
    fn add(&mut self, slot: Arc<Slot>) {
        self.slots.push((slot, Duration::ZERO));
    }

    /// Selects an engine for a request. Returns `None` if the pool needs another engine.
    fn choose(&mut self, group: &Group) -> Option<Arc<Slot>> {
        if self
            .slots
            .iter()
            .any(|(s, _)| s.is_retired() || s.lasting.is_broken())
        {
            self.remove_unusable();
        }
        let slots = &mut self.slots;
        let free = slots.iter().position(|(s, _)| {
            if s.turns.is_taken() {
                !group.avoids(s)
            } else {
                // A socket callback may still be running on the previous worker. Wait for it, because a new engine would open another connection pool.
                !s.is_entered() || s.lasting.lifetimes == Lifetimes::Lasting && on_worker()
            }
        });
        let index = match free {
            Some(index) => index,
            None if group.is_full(slots) => fastrand::usize(..slots.len()),
            None => return None,
        };
        let (slot, idle) = &mut slots[index];
        *idle = Duration::ZERO;
        Some(slot.clone())
    }

    /// Removes retired engines, and broken ones once the backoff allows a replacement.
    #[cold]
    fn remove_unusable(&mut self) {
        for (slot, _) in &self.slots {
            if slot.lasting.is_broken() && self.replacements.admit(Instant::now()) {
                slot.lasting.retire();
                slot.close_if_drained();
            }
        }
        self.slots.retain(|(slot, _)| !slot.is_retired());
    }

    fn keep_for(&mut self, request: &Exchange) {
        if self.requests.len() == self.requests.capacity() {
            self.forget_ended();
            self.requests.reserve(self.requests.len());
        }
        self.requests.push(request.downgrade());
    }

    fn forget_ended(&mut self) {
        // A global may keep the exchange alive after its request has ended.
        let runs =
            |request: &WeakExchange| request.upgrade().is_some_and(|one| !one.has_completed());
        self.requests.retain(runs);
    }

    /// Removes an unused engine that is outdated or has been idle for `min_idle`.
    fn take_idle(&mut self, min_idle: Duration) -> Option<Arc<Slot>> {
        let unused = |(slot, idle): &(Arc<Slot>, Duration)| {
            (*idle >= min_idle || slot.home.is_outdated()) && Arc::strong_count(slot) == 1
        };
        let index = self.slots.iter().position(unused)?;
        self.forget_ended();
        self.requests.is_empty().then(|| self.slots.remove(index).0)
    }
}

type SlotResult = Result<Arc<Slot>, Failure>;

/// The result of selecting an engine for a request.
pub(crate) enum SlotChoice {
    Ready(Arc<Slot>),
    /// No engine in the pool with this index is immediately available.
    Pending(Arc<Group>, usize),
}

impl SlotChoice {
    /// Waits for an engine, and for a permit if the engine requires one.
    pub(crate) async fn ready(self) -> Result<(Arc<Slot>, Option<Turn>), Failure> {
        loop {
            let slot = match &self {
                Self::Ready(slot) => slot.clone(),
                Self::Pending(group, index) => match group.find(*index) {
                    Some(slot) => slot,
                    None => group
                        .request_slot(*index)
                        .await
                        .map_err(|_| Failure::Broken("cannot create an engine".to_owned()))??,
                },
            };
            let turn = if slot.turns.is_needed() {
                let Some(turn) = self.turn_in(&slot).await else {
                    continue;
                };
                Some(turn)
            } else {
                None
            };
            // An earlier request may have exceeded a limit in the meantime.
            if matches!(self, Self::Ready(_)) || !slot.is_retired() {
                return Ok((slot, turn));
            }
        }
    }

    /// Waits for a permit. Returns `None` if the engine stalls and the request can use another one.
    async fn turn_in(&self, slot: &Slot) -> Option<Turn> {
        let mut turn = pin!(slot.turns.take());
        let Self::Pending(group, index) = self else {
            return Some(turn.await);
        };
        loop {
            // Boxed, because the timer would enlarge the future of every pending hook.
            if let Ok(turn) = Box::pin(tokio::time::timeout(STALLED / 4, &mut turn)).await {
                return Some(turn);
            }
            if group.avoids(slot) && group.has_alternative(*index) {
                return None;
            }
        }
    }

    /// Waits for an engine.
    #[cfg(test)]
    pub(crate) async fn wait(self) -> SlotResult {
        Ok(self.ready().await?.0)
    }
}

impl Group {
    /// Creates a group and verifies that its modules can be evaluated. Pools that were in use in the `older` version are prewarmed, so requests do not wait after a configuration change.
    pub(crate) fn new(
        code: Arc<Code>,
        services: Arc<Services>,
        older: Option<&Self>,
    ) -> Result<Arc<Self>, Failure> {
        let first = Arc::new(Slot::new(&code)?);
        let workers = dgate_core::upstream::workers();
        let exports = first.exports();
        let hooks = (0..HOOKS.len()).map(Hook::set);
        let hooks =
            hooks.flat_map(|hook| exports.iter().filter(move |one| one.hooks.contains(hook)));
        let others = exports.iter().map(|one| {
            usize::from(one.fetch)
                + usize::from(one.authenticate)
                + usize::from(one.request_complete)
        });
        let several_hooks = hooks.count() + others.sum::<usize>() > 1;
        let group = Arc::new(Self {
            code,
            exports,
            several_hooks,
            seats: (0..workers + THREADS).map(|_| Mutex::default()).collect(),
            workers,
            max_slots: std::thread::available_parallelism().map_or(1, usize::from),
            services,
            shadow_group: OnceLock::new(),
            is_shadow: false,
        });
        let mut first = Some(first);
        for (seat, other) in group
            .seats
            .iter()
            .zip(older.iter().flat_map(|o| o.seats.iter()))
        {
            let used = !other.lock().slots.is_empty();
            if used && let Some(slot) = first.take().or_else(|| group.new_slot().ok()) {
                seat.lock().add(slot);
            }
        }
        if let Some(first) = first
            && Slot::count() <= FEW_SLOTS
        {
            group.seats[0].lock().add(first);
        }
        sweeper::add(&group);
        Ok(group)
    }

    /// Returns the group that serves a request. Shadow requests use separate engines, because live requests must not see their globals, such as the rejected promise of a denied write.
    pub(crate) fn for_request<'a>(self: &'a Arc<Self>, request: &Exchange) -> &'a Arc<Self> {
        if !request.is_shadow() {
            return self;
        }
        self.shadow_group.get_or_init(|| {
            let group = Arc::new(Self {
                code: self.code.clone(),
                exports: self.exports.clone(),
                seats: self.seats.iter().map(|_| Mutex::default()).collect(),
                services: self.services.clone(),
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
    pub(crate) fn slots(&self) -> usize {
        self.seats.iter().map(|seat| seat.lock().slots.len()).sum()
    }

    /// The exports of each module, by index.
    pub(crate) fn exports(&self) -> &[Exports] {
        &self.exports
    }

    /// The `credentials` export of the module with this index.
    pub(crate) fn credentials(&self, index: usize) -> Option<&serde_json::Value> {
        self.code.credentials.get()?.get(index)?.as_ref()
    }

    /// The `configSchema` of the module with this index.
    pub(crate) fn config_schema(&self, index: usize) -> Option<&ExportedSchema> {
        self.code.config_schemas.get()?.get(index)?.as_ref()
    }

    /// Selects an engine from the first worker's pool.
    #[cfg(test)]
    pub(crate) fn first_slot(self: &Arc<Self>) -> SlotChoice {
        SlotChoice::Pending(self.clone(), 0)
    }

    /// Selects an engine on the current worker. `request` is `None` if an earlier hook has already pinned the pool.
    pub(crate) fn slot_for(self: &Arc<Self>, request: Option<&Exchange>) -> SlotChoice {
        let index = dgate_core::upstream::worker().min(self.workers - 1);
        let mut seat = self.seats[index].lock();
        if self.several_hooks
            && let Some(request) = request
        {
            seat.keep_for(request);
        }
        match seat.choose(self) {
            Some(slot) if !slot.turns.is_needed() => SlotChoice::Ready(slot),
            _ => SlotChoice::Pending(self.clone(), index),
        }
    }

    /// Selects the engine of an `isolation: thread` thread. No other thread uses that engine, so there is no contention for it.
    pub(crate) fn slot_of_thread(self: &Arc<Self>, thread: usize) -> SlotChoice {
        SlotChoice::Pending(self.clone(), self.workers + thread)
    }

    /// Pins a thread's engines for as long as the request may call another hook.
    pub(crate) fn keep_slots_of_thread(&self, thread: usize, request: &Exchange) {
        if self.several_hooks {
            self.seats[self.workers + thread].lock().keep_for(request);
        }
    }

    pub(crate) fn has_several_hooks(&self) -> bool {
        self.several_hooks
    }

    /// Sets the modules that supply `env` and permissions to code running outside a request.
    pub(crate) fn set_own_modules(&self, modules: Vec<Arc<ModuleInfo>>) {
        let _ = self.code.own_modules.set(modules);
    }

    /// Whether requests should bypass this engine because it is stalled. Requests with several hooks cannot, because their hooks must see the same globals.
    fn avoids(&self, slot: &Slot) -> bool {
        !self.several_hooks && !self.is_shadow && slot.is_stalled()
    }

    /// Whether a pool with these engines has reached its size limit.
    fn is_full(&self, slots: &[(Arc<Slot>, Duration)]) -> bool {
        if slots.iter().any(|(slot, _)| self.avoids(slot)) {
            return slots.len() >= self.max_slots.max(SLOTS_BESIDE_STALLED);
        }
        slots.len() >= self.max_slots
    }

    /// Whether the pool contains a usable engine or can grow.
    fn has_alternative(&self, index: usize) -> bool {
        let seat = self.seats[index].lock();
        !self.is_full(&seat.slots) || seat.slots.iter().any(|(slot, _)| !self.avoids(slot))
    }

    /// Returns an engine from this pool, or steals an idle one from another pool.
    fn find(&self, index: usize) -> Option<Arc<Slot>> {
        let mut seat = self.seats[index].lock();
        let own = seat.choose(self);
        if own.is_some() || !seat.waiting.is_empty() {
            return own;
        }
        let mut others = self.seats.iter().filter_map(Mutex::try_lock);
        let slot = others.find_map(|mut other| other.take_idle(Duration::ZERO))?;
        seat.add(slot.clone());
        Some(slot)
    }

    /// Requests a new engine for a pool. A helper thread creates it.
    fn request_slot(self: &Arc<Self>, index: usize) -> oneshot::Receiver<SlotResult> {
        let mut seat = self.seats[index].lock();
        let (sender, receiver) = oneshot::channel();
        if let Some(slot) = seat.choose(self) {
            // Another thread has just created one.
            let _ = sender.send(Ok(slot));
            return receiver;
        }
        seat.waiting.push(sender);
        if seat.waiting.len() == 1 {
            let group = self.clone();
            let thread = std::thread::Builder::new().name("dgate-module-new".to_owned());
            if let Err(error) = thread.spawn(move || group.create_slot(index)) {
                tracing::error!(target: LOG_TARGET, %error, "cannot start a thread to create an engine");
                seat.waiting.clear();
            }
        }
        receiver
    }

    /// Creates an engine and sends it to all waiting requests.
    fn create_slot(&self, index: usize) {
        let created = catch_unwind(AssertUnwindSafe(|| self.new_slot()));
        let created = created
            .unwrap_or_else(|_| Err(Failure::Broken("creating the engine panicked".to_owned())));
        let mut seat = self.seats[index].lock();
        if let Ok(slot) = &created {
            seat.add(slot.clone());
        }
        let waiting = std::mem::take(&mut seat.waiting);
        drop(seat);
        for one in waiting {
            // The request may have ended.
            let _ = one.send(created.clone());
        }
    }

    /// Creates an engine without adding it to a pool, as `isolation: request` requires.
    pub(crate) fn new_slot(&self) -> SlotResult {
        let created = Slot::new(&self.code).map(Arc::new);
        // No client waits for a shadow request, and its infinite loop must not delay the worker's live requests.
        if self.is_shadow
            && let Ok(slot) = &created
        {
            slot.turns.always_move();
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

    /// Frees idle engines. `passed` is the time since the previous sweep.
    pub(crate) fn sweep(&self, passed: Duration) {
        let mut remaining = self.slots();
        for seat in &self.seats {
            let min_idle = match remaining {
                0 => return,
                1 if !self.is_shadow && Slot::count() <= FEW_SLOTS => Duration::MAX,
                1 => IDLE_LAST,
                _ => IDLE,
            };
            let mut seat = seat.lock();
            let retired: Vec<_> = seat.slots.extract_if(.., |(s, _)| s.is_retired()).collect();
            for (_, idle) in &mut seat.slots {
                *idle += passed;
            }
            let idle = seat.take_idle(min_idle);
            // Unlock first, so that the worker is not blocked while engines are dropped.
            drop(seat);
            remaining = remaining.saturating_sub(retired.len() + usize::from(idle.is_some()));
        }
    }

    /// The threads for modules with `isolation: thread`.
    pub(crate) fn threads(&self) -> &Threads {
        &self.services.threads
    }
}
