//! Recent traffic statistics for the dashboard and the status endpoint. A background thread
//! collects the workers' counters every few seconds and adds them to a [`Window`], so the history
//! has no gaps even when no client is polling.

mod modules;
mod samples;
mod tokens;
mod window;

pub(super) use samples::Resource;
pub(super) use tokens::token_stats;
pub(super) use window::Report;

use super::auth::Caller;
use dgate_api::messages::{ResourceFigures, WindowFigures};
use dgate_core::internal::gateway::GatewayLocal;
use dgate_core::internal::metrics::TrafficReader;
use modules::ModuleReader;
use parking_lot::Mutex;
use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::Instant;
use time::OffsetDateTime;
use window::{STEP, Window};

/// With more active routes than this, callers get the report cached at the last step, so the cost
/// does not grow with the number of callers.
const CACHE_THRESHOLD: usize = 200;

/// A gateway's recent traffic statistics. Collection stops when this value is dropped.
pub(super) struct TrafficHistory {
    reader: TrafficReader,
    /// Locked only while `recent` is locked.
    modules: Mutex<ModuleReader>,
    recent: Mutex<RecentRequests>,
    /// Stops the background thread on drop.
    _alive: Sender<()>,
}

/// The sliding window and its cached report.
struct RecentRequests {
    window: Window,
    report: Arc<Report>,
}

impl TrafficHistory {
    /// Returns the current gateway's instance, creating it if needed. All its Admin APIs share it,
    /// because reading the counters resets them.
    ///
    /// # Errors
    /// The thread cannot start.
    pub(super) fn shared() -> io::Result<Arc<Self>> {
        static CURRENT: GatewayLocal<Mutex<Weak<TrafficHistory>>> =
            GatewayLocal::new(Mutex::default);
        let current = CURRENT.get();
        let mut current = current.lock();
        if let Some(history) = current.upgrade() {
            return Ok(history);
        }
        let (alive, ended) = channel();
        let now = Instant::now();
        let window = Window::new(now);
        let report = Arc::new(window.report(now));
        let history = Arc::new(Self {
            reader: TrafficReader::start(),
            modules: Mutex::new(ModuleReader::start()),
            recent: Mutex::new(RecentRequests { window, report }),
            _alive: alive,
        });
        let weak = Arc::downgrade(&history);
        let thread = std::thread::Builder::new().name("dgate-figures".to_owned());
        thread.spawn(move || {
            while ended.recv_timeout(STEP) == Err(RecvTimeoutError::Timeout)
                && let Some(history) = weak.upgrade()
            {
                history.end_step();
            }
        })?;
        *current = Arc::downgrade(&history);
        Ok(history)
    }

    fn collect(&self, window: &mut Window) {
        window.add(self.reader.requests());
        window.add_upstream_errors(self.reader.upstream_errors());
    }

    fn end_step(&self) {
        let RecentRequests { window, report } = &mut *self.recent.lock();
        let now = Instant::now();
        self.collect(window);
        window.add_module_calls(self.modules.lock().calls());
        window.end_step(now, OffsetDateTime::now_utc());
        *report = Arc::new(window.report(now));
    }

    /// Returns the current statistics for the caller's namespaces. This may block for a few
    /// milliseconds.
    pub(super) fn report(&self, caller: &Caller) -> Arc<Report> {
        let RecentRequests { window, report } = &mut *self.recent.lock();
        if window.active_routes() <= CACHE_THRESHOLD {
            self.collect(window);
            *report = Arc::new(window.report(Instant::now()));
        }
        match caller.visible_namespaces() {
            Some(namespaces) => Arc::new(window.report_for_namespaces(&namespaces, Instant::now())),
            None => report.clone(),
        }
    }

    /// Collects the requests since the last step, unless too many routes are active.
    pub(super) fn catch_up(&self) {
        let window = &mut self.recent.lock().window;
        if window.active_routes() <= CACHE_THRESHOLD {
            self.collect(window);
        }
    }

    /// Collects the modules' calls since the last step, unless there are too many modules.
    pub(super) fn catch_up_with_modules(&self) {
        let window = &mut self.recent.lock().window;
        let mut modules = self.modules.lock();
        if modules.module_count() <= CACHE_THRESHOLD {
            window.add_module_calls(modules.calls());
        }
    }

    /// Returns a route's statistics, if it received requests in the last five minutes.
    pub(super) fn route_stats(&self, names: &[Arc<str>; 2]) -> Option<WindowFigures> {
        self.recent.lock().window.route_stats(names, Instant::now())
    }

    /// Returns a resource's statistics, if it was active in the last five minutes.
    pub(super) fn resource_stats(&self, resource: &Resource) -> Option<WindowFigures> {
        let window = &self.recent.lock().window;
        window.resource_stats(resource, Instant::now())
    }

    /// Returns a resource's statistics with its history.
    pub(super) fn view(&self, resource: Resource) -> ResourceFigures {
        self.recent.lock().window.view(resource, Instant::now())
    }
}
