//! The task that enters an engine when broadcasts arrive, and the end of the streams that wait for
//! them.
//!
//! The task holds only a weak reference, so channels never keep an idle engine alive. If the engine
//! moves to another worker, a task on that worker replaces it.

use super::Invocation;
use super::instance::EngineInstance;
use crate::builtins::broadcast::decode;
use crate::engine::call::{Call, Role};
use crate::engine::channel::BodyReceiver;
use crate::engine::pausable::Pausable;
use crate::engine::queue::on_worker;
use crate::engine::vm::Vm;
use dgate_core::internal::ExchangeInternals;
use dgate_core::{Error, ErrorKind};
use dgate_model::broadcast::Inbox;
use futures_util::future::select_all;
use rquickjs::Ctx;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// How long the engines of a replaced module version still receive messages.
const GRACE_AFTER_DEPLOYMENT: Duration = Duration::from_mins(5);

struct DeliveryTask {
    engine: Weak<EngineInstance>,
    inbox: Arc<Inbox>,
    /// The model for the call of each entry. It belongs to no request.
    template: Arc<Call>,
}

impl Invocation {
    /// Starts the delivery task of an engine that has channels, unless it runs in the right place.
    /// `call` has just entered the engine.
    pub(super) fn ensure_delivery(engine: &Arc<EngineInstance>, inbox: &Arc<Inbox>, call: &Call) {
        let worker = on_worker().then(dgate_core::upstream::worker);
        let mut placement = engine.affinity.delivery.lock();
        if let Some((current_worker, stop)) = &*placement {
            let has_moved =
                call.role == Role::Hook && worker.is_some() && *current_worker != worker;
            // The task has ended if its runtime has, as an application's may.
            if !has_moved && !stop.is_closed() {
                return;
            }
        }
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let (stop, stopped) = oneshot::channel();
        *placement = Some((worker, stop));
        let task = DeliveryTask {
            engine: Arc::downgrade(engine),
            inbox: inbox.clone(),
            template: Call::engine_owned(call.module.clone(), Role::Detached, call),
        };
        inbox.wake();
        runtime.spawn(Pausable::new(task.run(stopped)));
    }

    /// Whether a response stream is silent only because no broadcast has arrived.
    #[cold]
    pub(super) fn waits_for_broadcasts(&self) -> bool {
        self.call.module.sockets.listeners.any() && self.has_only_idle_streams()
    }

    /// Ends the streams that wait for broadcasts if the gateway stops, or if none can arrive.
    /// Returns whether only their cancellation is left, and waits for a broadcast too.
    pub(super) fn end_streams_without_broadcasts(&self) -> bool {
        let call = &self.call;
        if self.finished_hook.is_none() {
            return false;
        }
        let has_lost_listeners = self.engine.resources.has_lost_listeners.load(Relaxed);
        let is_over = has_lost_listeners
            || call.gateway.broadcasts(&call.module).is_stopping()
                && call.module.sockets.listeners.any();
        if !is_over || call.serves_socket() {
            return false;
        }
        if !self.has_only_idle_streams() {
            let is_cancelling = call.background.load(Relaxed) > 0 && !call.has_wanted_work();
            return is_cancelling && !self.has_shareable_operations();
        }
        // A timer may be a heartbeat, or the source of a stream that ends by itself.
        let has_timers = self.operations.len() > self.operations.count_without_timers();
        let may_finish = has_timers && !call.serves_broadcasts();
        if may_finish && !has_lost_listeners {
            return false;
        }
        call.cut_client_streams(|receiver| match receiver {
            BodyReceiver::EventSource if !may_finish => Ok(()),
            // Any other body would look complete.
            _ => Err(Error::new(ErrorKind::Unavailable)
                .with_private_detail("the stream can receive no more broadcasts")),
        });
        false
    }

    /// Whether a finished hook streams to its client, and waits for nothing but timers. Each stream
    /// has an operation that waits for its receiver to leave.
    fn has_only_idle_streams(&self) -> bool {
        let call = &self.call;
        let streams = call.open_client_streams();
        self.finished_hook.is_some()
            && self.renews_limits
            && streams > 0
            && self.operations.count_without_timers() <= streams + call.unshared_operations()
            && !call.exchange().has_ended()
    }
}

impl DeliveryTask {
    async fn run(self, mut stopped: oneshot::Receiver<()>) {
        let mut version_ended = pin!(self.version_ended());
        let mut has_ended = false;
        loop {
            let work: Work = tokio::select! {
                biased;
                _ = &mut stopped => return,
                () = &mut version_ended, if !has_ended => {
                    has_ended = true;
                    end_channels
                }
                () = self.inbox.changed() => deliver,
            };
            let Some(engine) = self.engine.upgrade() else {
                return;
            };
            if enter(engine, &self.template, work).await {
                self.inbox.wake();
                tokio::task::yield_now().await;
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Waits until any module of the engine must receive no more messages.
    fn version_ended(&self) -> impl Future<Output = ()> + use<> {
        let mut versions = vec![self.template.module.sockets.clone()];
        if let Some(engine) = self.engine.upgrade() {
            let modules = engine.code.background_identities.get().into_iter();
            versions.extend(modules.flatten().map(|module| module.sockets.clone()));
        }
        async move {
            let ends = versions.iter();
            select_all(ends.map(|version| Box::pin(version.ended(GRACE_AFTER_DEPLOYMENT)))).await;
        }
    }
}

/// Runs in the engine, and returns whether messages may be left.
type Work = for<'js> fn(&Ctx<'js>, &Vm<'js>) -> bool;

fn deliver<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>) -> bool {
    vm.deliver_broadcasts(ctx, decode)
}

fn end_channels<'js>(_: &Ctx<'js>, vm: &Vm<'js>) -> bool {
    vm.end_channels();
    false
}

async fn enter(engine: Arc<EngineInstance>, template: &Call, work: Work) -> bool {
    // A job or a queue's batch holds the engine's lock on another thread.
    while engine.is_entered() && !engine.queue.is_busy() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let call = Call::engine_owned(template.module.clone(), Role::Detached, template);
    let mut invocation = Invocation::new(engine, call, Instant::now());
    let entry = move |this: &mut Invocation| {
        let mut has_more = false;
        let entered = this.enter(|ctx, vm, _| {
            has_more = work(ctx, vm);
            Ok(None::<()>)
        });
        this.report_background(entered.map(drop));
        has_more
    };
    let has_more = if invocation.must_queue() {
        let queued = Box::pin(invocation.enter_queued(entry));
        queued.await.unwrap_or_default()
    } else {
        entry(&mut invocation)
    };
    invocation.finish();
    has_more
}
