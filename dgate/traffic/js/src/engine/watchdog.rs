//! A thread that monitors running engines. It requests an interrupt when an engine's deadline or
//! time slice expires, and warns about engines that block their thread, for example in a native
//! call that cannot be interrupted.
//!
//! Entering an engine registers it for [`CHECKS_PER_REGISTRATION`] checks, so idle engines cost
//! nothing and the thread sleeps when the gateway is idle. The profiler [observes](observe) the
//! same engines.

use super::clock::Clock;
use super::code::Code;
use super::raw::interrupts::InterruptFlag;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "dgate::js::engine::watchdog";

/// Blocking a thread for this long causes a warning, which repeats whenever the duration doubles.
pub(crate) const BLOCKING_THRESHOLD: Duration = Duration::from_secs(1);

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Number of checks after which an engine's registration expires.
const CHECKS_PER_REGISTRATION: u64 = 4;

/// An engine that is running, or has run recently.
pub(super) struct WatchedEngine {
    pub(super) clock: Weak<Clock>,
    pub(super) interrupt_flag: Arc<InterruptFlag>,
    pub(super) code: Arc<Code>,
    checks: u64,
    /// The blocking time at which the next warning is logged.
    next_report: Duration,
}

/// Receives the watched engines, and returns whether to be called again.
type Observe = Box<dyn FnMut(&[WatchedEngine]) -> bool + Send>;

struct Observer {
    interval: Duration,
    observe: Observe,
}

enum Registration {
    Engine(WatchedEngine),
    Observer(Observer),
}

/// Watches an engine that has just been entered.
#[cold]
pub(crate) fn watch(clock: &Arc<Clock>, interrupt_flag: &Arc<InterruptFlag>, code: &Arc<Code>) {
    clock.set_watched(true);
    register(Registration::Engine(WatchedEngine {
        clock: Arc::downgrade(clock),
        interrupt_flag: interrupt_flag.clone(),
        code: code.clone(),
        checks: 0,
        next_report: BLOCKING_THRESHOLD,
    }));
}

/// Passes the watched engines to `observe` at each `interval`, until it returns false or another
/// observer replaces it. An engine may be listed twice.
pub(super) fn observe(
    interval: Duration,
    observe: impl FnMut(&[WatchedEngine]) -> bool + Send + 'static,
) {
    let observe = Box::new(observe);
    register(Registration::Observer(Observer { interval, observe }));
}

fn register(registration: Registration) {
    static SENDER: OnceLock<Sender<Registration>> = OnceLock::new();
    let sender = SENDER.get_or_init(|| {
        let (sender, receiver) = channel();
        let thread = std::thread::Builder::new().name("dgate-watchdog".to_owned());
        if let Err(error) = thread.spawn(move || run(&receiver)) {
            tracing::error!(target: LOG_TARGET, %error, "cannot start the module watchdog");
        }
        sender
    });
    // Without the thread, an engine still checks its clock every few thousand steps.
    let _ = sender.send(registration);
}

fn run(receiver: &Receiver<Registration>) {
    let mut watchdog = Watchdog::default();
    for first in receiver {
        watchdog.add(first);
        while !watchdog.engines.is_empty() || watchdog.observer.is_some() {
            watchdog.wait_for_next_check(receiver);
            watchdog.engines.retain_mut(WatchedEngine::check);
        }
    }
}

#[derive(Default)]
struct Watchdog {
    engines: Vec<WatchedEngine>,
    observer: Option<Observer>,
}

impl Watchdog {
    fn add(&mut self, registration: Registration) {
        match registration {
            Registration::Engine(engine) => self.engines.push(engine),
            Registration::Observer(observer) => self.observer = Some(observer),
        }
    }

    /// Sleeps for [`CHECK_INTERVAL`], and meanwhile calls the observer.
    fn wait_for_next_check(&mut self, receiver: &Receiver<Registration>) {
        let next_check = Instant::now() + CHECK_INTERVAL;
        while Instant::now() < next_check {
            let observer = self.observer.as_ref();
            std::thread::sleep(observer.map_or(CHECK_INTERVAL, |observer| observer.interval));
            for registration in receiver.try_iter() {
                self.add(registration);
            }
            self.observer
                .take_if(|observer| !(observer.observe)(&self.engines));
        }
    }
}

impl WatchedEngine {
    /// Checks an engine. Returns whether to check it again.
    fn check(&mut self) -> bool {
        let Some(clock) = self.clock.upgrade() else {
            return false;
        };
        self.checks += 1;
        if self.checks == CHECKS_PER_REGISTRATION {
            // One more check follows, in case a thread is entering the engine right now.
            clock.set_watched(false);
        }
        let Some((_, index)) = clock.running() else {
            return self.checks <= CHECKS_PER_REGISTRATION;
        };
        if clock.is_due() || clock.is_time_slice_exhausted() {
            self.interrupt_flag.request();
            #[cfg(feature = "wasm")]
            dgate_wasm::request_interrupt();
        }
        let blocked_for = clock.since_pause();
        if blocked_for < BLOCKING_THRESHOLD {
            self.next_report = BLOCKING_THRESHOLD;
        }
        if blocked_for >= self.next_report && self.code.isolated.is_none() {
            self.next_report = blocked_for * 2;
            let module = self.code.names.get(index).or(self.code.test.as_ref());
            tracing::warn!(
                target: LOG_TARGET,
                namespace = &*self.code.namespace,
                module = module.map(|name| name.trim_start_matches("./")),
                seconds = blocked_for.as_secs_f64(),
                "a module blocks its thread and delays other work",
            );
        }
        self.checks <= CHECKS_PER_REGISTRATION || !clock.is_watched()
    }
}
