//! Compiles broken resources again in the background, because the cause of an error may pass: a
//! module that timed out on a busy machine, or a plugin whose file was not mounted yet.

use super::Control;
use super::writer::CompileOutcome;
use dgate_model::problem::CompileReason;
use dgate_snapshot::Snapshot;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "dgate::control::retry";

/// The delay before the first attempt. It doubles up to [`MAX_DELAY`].
const FIRST_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);

/// The delay is at least this multiple of the last attempt's duration, which limits the CPU use.
const DELAY_FACTOR: u32 = 5;

impl Control {
    /// Starts the thread if there are errors, and this control plane belongs to a gateway.
    pub(super) fn wake_retries(&self) {
        let mut retrying = self.retrying.lock();
        if retrying.running || retrying.control.strong_count() == 0 || !self.has_errors() {
            return;
        }
        let control = retrying.control.clone();
        let thread = std::thread::Builder::new().name("dgate-recompile".to_owned());
        match thread.spawn(move || retry_until_repaired(&control)) {
            Ok(_) => retrying.running = true,
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot start the thread that compiles broken resources again")
            }
        }
    }

    fn has_errors(&self) -> bool {
        !self.snapshot.load().errors().is_empty()
    }

    /// Compiles the committed state again, and activates the result if its errors differ.
    fn retry(&self) {
        let reason = CompileReason::Retry;
        let copy = self.writer.lock().clone();
        // Top-level code may run for seconds, so it must not hold the lock.
        let _modules = copy
            .compiler
            .preload(reason, &self.committed(), &copy.compiled, &[]);
        drop(copy);

        let mut writer = self.writer.lock();
        let state = self.committed();
        let snapshot = writer
            .compiler
            .compile_for(reason, &state, Some(&writer.compiled));
        if has_same_errors(&snapshot, &writer.compiled) {
            return;
        }
        let next = writer.advance(state, CompileOutcome::Compiled(Arc::new(snapshot), None));
        drop(writer);
        // Another writer may still be waiting for this state to become durable. If the disk fails,
        // that writer reports it.
        if next.state.revision() == self.state().revision() || self.ledger.sync().is_ok() {
            self.activate(next);
        }
    }
}

fn has_same_errors(one: &Snapshot, other: &Snapshot) -> bool {
    let [one, other] = [one, other].map(|snapshot| {
        let errors = snapshot.errors().iter();
        errors.map(|error| (&error.key, &error.pointer))
    });
    one.eq(other)
}

fn retry_until_repaired(control: &Weak<Control>) {
    let mut backoff = FIRST_DELAY;
    let mut delay = backoff;
    loop {
        std::thread::sleep(delay);
        let Some(control) = control.upgrade() else {
            return;
        };
        let mut retrying = control.retrying.lock();
        if !control.has_errors() {
            retrying.running = false;
            return;
        }
        drop(retrying);
        let started = Instant::now();
        control.retry();
        backoff = MAX_DELAY.min(backoff * 2);
        delay = backoff.max(started.elapsed() * DELAY_FACTOR);
    }
}
