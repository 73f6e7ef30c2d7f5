//! The background thread that sends rollout notifications. It runs only while notifications are
//! pending, exits with its [`Control`], and never blocks a rollout. In a cluster, only the leader
//! sends notifications.
//!
//! Delivery is at least once: an event is removed from its outbox after delivery, so it is resent
//! if the process exits in between.

mod delivery;

use crate::{ChangeSet, Control, Rejection};
use delivery::Delivery;
use dgate_core::condition::ConditionFlag;
use dgate_core::internal::gateway::GatewayContext;
use dgate_core::internal::upstream::HttpsProxy;
use dgate_core::{BoxError, Upstream};
use dgate_ledger::{DeliveryReceipt, RolloutCommand};
use dgate_model::resource::State;
use dgate_model::resource::rollout::{Event, Notify, Rollout};
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const LOG_TARGET: &str = "dgate::control::rollout::notify";

const TICK: Duration = Duration::from_millis(50);

/// The retry delay after a delivery receipt could not be stored.
const RETRY_DELAY: Duration = Duration::from_secs(2);

struct Notifier {
    /// Runs the deliveries, so that they continue while this thread waits for the disk.
    runtime: Runtime,
    client: Upstream,
    /// Whether this node leads its cluster, and has applied what earlier leaders have committed.
    is_leader: bool,
    /// The active delivery for each URL. Sending one event at a time per URL preserves order
    /// without blocking other URLs.
    deliveries: BTreeMap<String, RunningDelivery>,
}

/// A delivery task, which is cancelled on drop.
struct RunningDelivery {
    rollout: u64,
    sequence: u64,
    task: JoinHandle<bool>,
    /// The result of the task, until it is stored.
    delivered: Option<bool>,
    /// Whether a failure to store the result has been logged.
    warned: bool,
}

impl Control {
    /// Enables the delivery of notifications.
    pub(super) fn send_notifications(self: &Arc<Self>) {
        self.notifying.lock().control = Arc::downgrade(self);
        self.wake_notifier();
    }

    /// Returns the flag of a webhook. A raised flag outlives its rollout, so that the next rollout's
    /// notification clears it.
    fn webhook_outage(&self, url: &str, state: &State) -> ConditionFlag {
        let pending = oldest_pending(state);
        let mut outages = self.webhook_outages.lock();
        outages.retain(|url, flag| flag.is_raised() || pending.contains_key(&**url));
        let flag = outages.entry(url.to_owned());
        flag.or_insert_with(|| self.conditions().flag()).clone()
    }

    pub(crate) fn wake_notifier(&self) {
        let mut notifying = self.notifying.lock();
        let idle = !notifying.running && notifying.control.strong_count() > 0;
        if !idle || oldest_pending(&self.state()).is_empty() {
            return;
        }
        let control = notifying.control.clone();
        let thread = std::thread::Builder::new().name("dgate-notify".to_owned());
        let started = thread.spawn(self.context.bind(move || match Notifier::new() {
            Ok(notifier) => notifier.run(&control),
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot start the notification thread");
                if let Some(control) = control.upgrade() {
                    control.notifying.lock().running = false;
                }
            }
        }));
        match started {
            Ok(_) => notifying.running = true,
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot start the notification thread")
            }
        }
    }
}

/// Returns the oldest pending event for each URL.
fn oldest_pending(state: &State) -> BTreeMap<&str, (&Rollout, &Notify, &Event)> {
    let mut oldest_pending = BTreeMap::new();
    for rollout in state.rollouts().values() {
        if let Some(outbox) = &rollout.outbox
            && let Some(webhook) = &outbox.webhook
            && let Some(event) = outbox.pending.first()
        {
            let entry = (&**rollout, webhook, event);
            let oldest = oldest_pending.entry(&*webhook.url).or_insert(entry);
            if event.at < oldest.2.at {
                *oldest = entry;
            }
        }
    }
    oldest_pending
}

impl Notifier {
    fn new() -> Result<Self, BoxError> {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.worker_threads(1).thread_name("dgate-notify");
        GatewayContext::current().attach_to(&mut runtime);
        Ok(Self {
            runtime: runtime.enable_all().build()?,
            client: Upstream::builder()
                .outbound_proxy(HttpsProxy::for_own_requests())
                .build()?,
            is_leader: false,
            deliveries: BTreeMap::new(),
        })
    }

    fn run(mut self, control: &Weak<Control>) {
        while let Some(control) = control.upgrade() {
            let mut notifying = control.notifying.lock();
            if oldest_pending(&control.state()).is_empty() {
                notifying.running = false;
                return;
            }
            drop(notifying);
            let delay = self.tick(&control);
            drop(control);
            std::thread::sleep(delay);
        }
    }

    /// Stores the results of finished deliveries and starts the next ones. Returns the time until
    /// the next call.
    fn tick(&mut self, control: &Control) -> Duration {
        if !self.is_leader(control) {
            self.deliveries.clear();
            control.webhook_outages.lock().clear();
            return TICK;
        }
        let mut delay = TICK;
        self.deliveries.retain(|_, running| {
            let Some(receipt) = running.receipt() else {
                return true;
            };
            let change = ChangeSet {
                author: "dgate".to_owned(),
                ..ChangeSet::default()
            };
            match control.command(change, RolloutCommand::Settle(receipt), crate::Options::default()) {
                // These errors mean that the event has been removed in the meantime.
                Ok(_) | Err(Rejection::Precondition(_) | Rejection::NoRollout(_)) => false,
                Err(error) => {
                    if !std::mem::replace(&mut running.warned, true) {
                        let rollout = running.rollout;
                        tracing::warn!(target: LOG_TARGET, rollout, %error, "cannot store the result of a notification");
                    }
                    delay = RETRY_DELAY;
                    true
                }
            }
        });
        let state = control.state();
        for (url, (rollout, webhook, event)) in oldest_pending(&state) {
            self.deliveries.entry(url.to_owned()).or_insert_with(|| {
                let delivery = Delivery::new(rollout, webhook, event);
                let outage = control.webhook_outage(url, &state);
                RunningDelivery {
                    rollout: rollout.id,
                    sequence: event.sequence,
                    task: self
                        .runtime
                        .spawn(delivery.run(self.client.clone(), outage)),
                    delivered: None,
                    warned: false,
                }
            });
        }
        delay
    }

    /// Returns whether this node is responsible for sending. A new leader first applies its
    /// predecessor's receipts.
    fn is_leader(&mut self, control: &Control) -> bool {
        let Some(log) = control.ledger.log() else {
            return true;
        };
        let is_leader = log.leadership() == Some(true);
        self.is_leader = is_leader && (self.is_leader || log.catch_up().is_ok());
        self.is_leader
    }
}

impl RunningDelivery {
    /// Returns the delivery's result, or `None` while it is still in progress.
    fn receipt(&mut self) -> Option<DeliveryReceipt> {
        if self.delivered.is_none() {
            self.delivered = Some((&mut self.task).now_or_never()?.unwrap_or(false));
        }
        Some(DeliveryReceipt {
            rollout: self.rollout,
            sequence: self.sequence,
            delivered: self.delivered?,
        })
    }
}

impl Drop for RunningDelivery {
    fn drop(&mut self) {
        self.task.abort();
    }
}
