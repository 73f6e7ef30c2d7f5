//! An engine's `BroadcastChannel`s: opening them, keeping those that have a listener, and calling
//! the listeners. `invocation/broadcasts.rs` enters the engine when messages arrive.

use super::Vm;
use super::owners::Owner;
use crate::engine::call::Call;
use crate::engine::invoke::Invoke;
use crate::engine::raw::MemoryCharge;
use crate::engine::raw::ids::IdMap;
use crate::engine::websockets::{ListenerCount, ListenerToken};
use dgate_core::ErrorKind;
use dgate_model::broadcast::{Hub, InboxEvent, Message, Subscription, Topic};
use rquickjs::{Ctx, Function, JsLifetime, Result, Value};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};

/// The number of listening channels without a request at which an engine is retired.
const MAX_ABANDONED: usize = 1000;

/// This many channels receive all messages of a run before the next ones receive any, so that a
/// large room sends several messages to each client at once.
const CHANNELS_PER_STEP: usize = 32;

/// An entry ends after this many deliveries, so that the clients' connections can send them.
const DELIVERIES_PER_ENTRY: usize = 256;

/// The memory of a channel outside the JavaScript heap, without its name.
const CHANNEL_BYTES: usize = 256;

/// Converts a message for the function that [`Vm::listen`] receives.
pub(crate) type Decode = for<'js> fn(&Ctx<'js>, &[u8]) -> Result<Value<'js>>;

/// The native part of an open channel.
pub(crate) struct Port {
    name: Box<[u8]>,
    owner: Owner,
    is_top_level: bool,
    /// Empty until the engine's first request, and in a shadow copy.
    membership: OnceLock<Membership>,
    _memory: MemoryCharge,
}

struct Membership {
    subscription: Subscription,
    listeners: ListenerCount,
}

impl Port {
    /// Sends an encoded message to the other channels.
    pub(crate) fn post(&self, data: Arc<[u8]>) {
        if let Some(membership) = self.membership.get() {
            membership.subscription.post(data);
        }
    }
}

/// A channel that has a listener.
#[derive(Clone, JsLifetime)]
struct Listener<'js> {
    port: Arc<Port>,
    deliver: Function<'js>,
    /// The `AsyncLocalStorage` stores.
    frame: Option<Value<'js>>,
}

#[derive(JsLifetime)]
struct ActiveListener<'js> {
    listener: Listener<'js>,
    _token: ListenerToken,
}

/// One or more messages of a room, and how far their delivery has come.
struct Run {
    messages: Vec<Message>,
    /// The IDs of the channels that are receiving the messages.
    step: Range<u64>,
    /// The index of the current message, and the IDs in `step` that have not received it.
    message: usize,
    channels: Range<u64>,
}

#[derive(Default, JsLifetime)]
pub(super) struct Channels<'js> {
    /// The channels of top-level code, and their listeners, until the first request.
    waiting: RefCell<Vec<Weak<Port>>>,
    waiting_listeners: RefCell<Vec<Listener<'js>>>,
    /// By room, and by channel ID.
    listeners: RefCell<IdMap<BTreeMap<u64, ActiveListener<'js>>>>,
    listener_count: Cell<usize>,
    added_since_check: Cell<usize>,
    run: RefCell<Option<Run>>,
    is_delivering: Cell<bool>,
    has_ended: Cell<bool>,
}

impl Channels<'_> {
    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }
}

impl<'js> Vm<'js> {
    /// Opens a channel in the running module's scope.
    pub(crate) fn open_channel(&self, ctx: &Ctx<'js>, name: &[u8]) -> Result<Arc<Port>> {
        let port = self.new_port(ctx, name)?;
        match &*self.current.borrow() {
            Some(call) => self.join_as(&port, call),
            None => {
                let mut waiting = self.channels.waiting.borrow_mut();
                waiting.push(Arc::downgrade(&port));
            }
        }
        Ok(port)
    }

    /// Opens a test's channel in the gateway that it tests.
    #[cfg(feature = "testing")]
    pub(crate) fn open_channel_in(
        &self,
        ctx: &Ctx<'js>,
        hub: &Arc<Hub>,
        scope: &str,
        name: &[u8],
    ) -> Result<Arc<Port>> {
        let port = self.new_port(ctx, name)?;
        self.join(&port, hub, scope, ListenerCount::default());
        Ok(port)
    }

    fn new_port(&self, ctx: &Ctx<'js>, name: &[u8]) -> Result<Arc<Port>> {
        Ok(Arc::new(Port {
            name: name.into(),
            owner: self.owner(),
            is_top_level: self.current.borrow().is_none(),
            membership: OnceLock::new(),
            _memory: self.charge(ctx, CHANNEL_BYTES + 2 * name.len())?,
        }))
    }

    fn join_as(&self, port: &Port, call: &Call) {
        if call.exchange().is_shadow() {
            return;
        }
        let module = &call.module;
        let listeners = module.sockets.listeners.clone();
        let hub = call.gateway.broadcasts(module);
        self.join(port, &hub, &module.channel_scope, listeners);
    }

    fn join(&self, port: &Port, hub: &Arc<Hub>, scope: &str, listeners: ListenerCount) {
        let inbox = self.resources.inbox.get_or_init(Arc::default);
        port.membership.get_or_init(|| Membership {
            subscription: hub.subscribe(Topic::new(scope, &port.name), inbox),
            listeners,
        });
    }

    /// Starts the channels of top-level code when the first request enters the engine.
    #[cold]
    pub(super) fn start_waiting_channels(&self, initiator: &Arc<Call>) {
        for port in self
            .channels
            .waiting
            .take()
            .iter()
            .filter_map(Weak::upgrade)
        {
            let call = self.engine_call(port.owner.module);
            self.join_as(&port, call.as_ref().unwrap_or(initiator));
        }
        for listener in self.channels.waiting_listeners.take() {
            self.add_listener(listener);
        }
    }

    /// Keeps a channel open, and passes each of its messages to `deliver`.
    pub(crate) fn listen(&self, port: &Arc<Port>, deliver: Function<'js>) {
        let listener = Listener {
            port: port.clone(),
            deliver,
            frame: self.frame(),
        };
        if port.membership.get().is_none() && self.current.borrow().is_none() {
            self.channels.waiting_listeners.borrow_mut().push(listener);
            return;
        }
        if let Some(call) = port.owner.call.upgrade() {
            call.has_listened.store(true, Relaxed);
        }
        self.add_listener(listener);
        self.limit_abandoned_channels();
    }

    fn add_listener(&self, listener: Listener<'js>) {
        let Some(membership) = listener.port.membership.get() else {
            return;
        };
        let channels = &self.channels;
        if channels.has_ended.get() {
            return self.lose_listeners();
        }
        let room = membership.subscription.room();
        let id = membership.subscription.id();
        let _token = membership.listeners.token();
        let mut rooms = channels.listeners.borrow_mut();
        let active = ActiveListener { listener, _token };
        if rooms.entry(room).or_default().insert(id, active).is_none() {
            channels.listener_count.update(|count| count + 1);
        }
    }

    /// Lets a channel be collected again.
    pub(crate) fn stop_listening(&self, port: &Arc<Port>) {
        let channels = &self.channels;
        let Some(Membership { subscription, .. }) = port.membership.get() else {
            let mut waiting = channels.waiting_listeners.borrow_mut();
            return waiting.retain(|listener| !Arc::ptr_eq(&listener.port, port));
        };
        let mut rooms = channels.listeners.borrow_mut();
        let Some(room) = rooms.get_mut(&subscription.room()) else {
            return;
        };
        if room.remove(&subscription.id()).is_some() {
            channels.listener_count.update(|count| count - 1);
        }
        if room.is_empty() {
            rooms.remove(&subscription.room());
        }
    }

    /// Retires an engine whose requests leave their channels open. Counting them takes linear time,
    /// so it happens only after the listeners have changed by a sixteenth.
    fn limit_abandoned_channels(&self) {
        let channels = &self.channels;
        let count = channels.listener_count.get();
        channels.added_since_check.update(|added| added + 1);
        if count <= MAX_ABANDONED || channels.added_since_check.get() < count / 16 {
            return;
        }
        channels.added_since_check.set(0);
        let rooms = channels.listeners.borrow();
        let listeners = rooms.values().flat_map(BTreeMap::values);
        let ports = listeners.map(|active| &active.listener.port);
        let abandoned = ports
            .filter(|port| !port.is_top_level && self.active_call(&port.owner).is_none())
            .count();
        if abandoned >= MAX_ABANDONED
            && let Some(call) = &*self.current.borrow()
            && self.resources.retire()
        {
            let text = format!(
                "an engine has {abandoned} listening broadcast channels whose requests have ended, and is replaced: call `close()` on a channel when its client leaves"
            );
            call.module.log_uncaught(&call.exchange(), "warn", &text);
        }
    }

    /// Whether a channel of this engine has a listener.
    fn has_listeners(&self) -> bool {
        self.channels.listener_count.get() > 0
    }

    /// Whether the running code is a listener, or a job that one has queued.
    pub(crate) fn is_delivering(&self) -> bool {
        self.channels.is_delivering.get()
    }

    /// Calls the listeners for the waiting messages. Returns whether more may be waiting.
    pub(crate) fn deliver_broadcasts(&self, ctx: &Ctx<'js>, decode: Decode) -> bool {
        let channels = &self.channels;
        channels.is_delivering.set(true);
        let mut steps = 0;
        while steps < DELIVERIES_PER_ENTRY
            && self.may_continue_entry()
            && let Some(mut run) = channels.run.take().or_else(|| self.next_run())
        {
            steps += self.deliver_message(ctx, &mut run, decode).max(1);
            if !run.channels.is_empty() || self.advance(&mut run) {
                channels.run.replace(Some(run));
            }
        }
        let has_more = steps >= DELIVERIES_PER_ENTRY || !self.may_continue_entry();
        self.run_as(ctx, None, || ());
        channels.is_delivering.set(false);
        has_more
    }

    fn next_run(&self) -> Option<Run> {
        loop {
            match self.resources.inbox.get()?.take()? {
                InboxEvent::Messages(messages) => {
                    let step = self.step_from(messages.first()?.room, 0);
                    return Some(Run {
                        messages,
                        message: 0,
                        channels: step.clone(),
                        step,
                    });
                }
                InboxEvent::Overflow if self.has_listeners() => self.disconnect_clients(),
                InboxEvent::Overflow => {}
                InboxEvent::Stop => self.wake_all(),
            }
        }
    }

    /// Returns the IDs of the next [`CHANNELS_PER_STEP`] channels of a room.
    fn step_from(&self, room: u64, first: u64) -> Range<u64> {
        let rooms = self.channels.listeners.borrow();
        let next_step = rooms
            .get(&room)
            .and_then(|listeners| listeners.range(first..).nth(CHANNELS_PER_STEP));
        first..next_step.map_or(u64::MAX, |(id, _)| *id)
    }

    /// Moves to the next message, and after the last one to the next step. Returns false at the end.
    fn advance(&self, run: &mut Run) -> bool {
        run.message += 1;
        if run.message == run.messages.len() {
            if run.step.end == u64::MAX {
                return false;
            }
            run.message = 0;
            run.step = self.step_from(run.messages[0].room, run.step.end);
        }
        run.channels = run.step.clone();
        true
    }

    /// Delivers the current message of a run, until the entry must end. Returns the number of
    /// deliveries.
    fn deliver_message(&self, ctx: &Ctx<'js>, run: &mut Run, decode: Decode) -> usize {
        let message = &run.messages[run.message];
        let ids = &mut run.channels;
        let Ok(payload) = decode(ctx, &message.data) else {
            // The engine is out of memory, which is reported when it returns.
            drop(ctx.catch());
            self.disconnect_clients();
            ids.start = ids.end;
            return 0;
        };
        let mut deliveries = 0;
        // Look up each channel anew, because a listener can close channels and add listeners.
        while let Some((id, listener)) = self.first_listener(message.room, ids) {
            if !self.may_continue_entry() {
                return deliveries;
            }
            ids.start = id + 1;
            if !message.is_for(id) {
                continue;
            }
            deliveries += 1;
            let port = &listener.port;
            if self.switch_to_listener(&port.owner) || port.is_top_level {
                self.set_frame(listener.frame);
            }
            // The function reports a listener's exception itself, unless a limit has caused it.
            if listener.deliver.invoke::<()>((payload.clone(),)).is_err() {
                drop(ctx.catch());
            }
            self.run_jobs(ctx);
        }
        ids.start = ids.end;
        deliveries
    }

    fn first_listener(&self, room: u64, ids: &Range<u64>) -> Option<(u64, Listener<'js>)> {
        let rooms = self.channels.listeners.borrow();
        let (id, active) = rooms.get(&room)?.range(ids.start..).next()?;
        ids.contains(id).then(|| (*id, active.listener.clone()))
    }

    /// Ends all sockets and streams, because their clients would otherwise miss messages unawares.
    fn disconnect_clients(&self) {
        let detail = "Broadcasts have arrived faster than the module could handle them";
        let error = dgate_core::Error::new(ErrorKind::Overloaded).with_detail(detail);
        let calls = self.calls.borrow();
        for call in calls.values().filter_map(|entry| entry.call.upgrade()) {
            call.cut_client_streams(|_| Err(error.duplicate()));
        }
        if let Some(call) = &*self.current.borrow() {
            let text = "broadcasts have arrived faster than an engine's listeners could handle them, so its clients are disconnected: post fewer messages, or shorten the listeners";
            call.module.log_uncaught(&call.exchange(), "warn", text);
        }
    }

    /// Stops all listeners for good, because the module version must receive no more messages.
    pub(crate) fn end_channels(&self) {
        let channels = &self.channels;
        channels.has_ended.set(true);
        channels.run.take();
        drop(channels.listeners.take());
        if channels.listener_count.take() > 0 {
            self.lose_listeners();
        }
    }

    /// Makes the streams that wait for broadcasts end.
    fn lose_listeners(&self) {
        self.resources.has_lost_listeners.store(true, Relaxed);
        self.wake_all();
    }
}
