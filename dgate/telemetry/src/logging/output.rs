//! The thread that writes to stderr. No other thread waits for a slow terminal or pipe.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{mem, thread};

/// Maximum size of the waiting lines. This is enough for half a second at 30,000 requests per second.
const BACKLOG: usize = 4 << 20;
/// The memory that an empty buffer keeps.
const SPARE: usize = 256 << 10;
/// Maximum size of a write with several lines (`PIPE_BUF`). In a pipe, the output of another process can get into the
/// middle of a larger write.
const ATOMIC: usize = 4096;
/// How many seconds a slow reader may delay the end of the process.
const LAST_SECONDS: u32 = 5;

#[derive(Default)]
pub(super) struct Output {
    state: Mutex<State>,
    changed: Condvar,
    writes: AtomicU64,
    lost: AtomicU64,
}

#[derive(Default)]
struct State {
    waiting: Vec<u8>,
    writing: bool,
}

impl Output {
    pub(super) fn start() -> io::Result<Arc<Self>> {
        let output = Arc::new(Self::default());
        let own = output.clone();
        let writer = thread::Builder::new().name("dgate-stderr".to_owned());
        writer.spawn(move || own.run())?;
        Ok(output)
    }

    /// Calls `add` with the waiting lines, and with the size from which it must not add more.
    pub(super) fn append(&self, add: impl FnOnce(&mut Vec<u8>, usize)) {
        add(&mut self.state.lock().waiting, BACKLOG);
        self.changed.notify_all();
    }

    /// The number of lines that stderr has refused, for example on a full disk.
    pub(super) fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }

    /// Waits until all lines are written, or stderr has accepted nothing for a second.
    pub(super) fn finish(&self) {
        let mut state = self.state.lock();
        let busy = |state: &mut State| state.writing || !state.waiting.is_empty();
        for _ in 0..LAST_SECONDS {
            let before = self.writes.load(Relaxed);
            self.changed
                .wait_while_for(&mut state, busy, Duration::from_secs(1));
            if self.writes.load(Relaxed) == before {
                return;
            }
        }
    }

    fn run(&self) {
        let mut lines = Vec::new();
        let mut state = self.state.lock();
        loop {
            self.changed
                .wait_while(&mut state, |state| state.waiting.is_empty());
            mem::swap(&mut lines, &mut state.waiting);
            state.writing = true;
            MutexGuard::unlocked(&mut state, || self.write(&lines));
            lines.clear();
            lines.shrink_to(SPARE);
            state.writing = false;
            self.changed.notify_all();
        }
    }

    fn write(&self, mut lines: &[u8]) {
        while !lines.is_empty() {
            let last = memchr::memrchr(b'\n', &lines[..lines.len().min(ATOMIC)]);
            let last = last.or_else(|| memchr::memchr(b'\n', lines));
            let (piece, rest) = lines.split_at(last.map_or(lines.len(), |at| at + 1));
            if io::stderr().write_all(piece).is_err() {
                let lost = memchr::memchr_iter(b'\n', piece).count();
                self.lost.fetch_add(lost as u64, Relaxed);
            }
            self.writes.fetch_add(1, Relaxed);
            lines = rest;
        }
    }
}
