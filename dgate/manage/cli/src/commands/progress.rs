//! A one-line progress indicator on stderr, such as `dgate: apply, 3 s: 12 resources to …`. It is
//! shown only on a terminal, and is cleared before other output and when the work finishes.
//!
//! A command has only one progress line, so its state is global instead of being passed around.

use std::io::{self, IsTerminal, Read};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::output::{can_redraw, sanitize, show_transient};
use super::table::truncate;

/// Commands that finish within this time show no progress.
const DELAY: Duration = Duration::from_millis(500);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Width of a bar, in characters.
const BAR_WIDTH: u8 = 20;

static DETAIL: Mutex<String> = Mutex::new(String::new());

/// Whether stderr is a terminal that can display progress.
pub(super) fn is_shown() -> bool {
    io::stderr().is_terminal() && can_redraw()
}

/// Runs `work` while showing progress. `work` must not prompt for input. `detail` is shown until
/// the first [`report`].
pub(super) fn during<T>(action: &str, detail: &str, work: impl FnOnce() -> T) -> T {
    if !is_shown() {
        return work();
    }
    report(detail);
    std::thread::scope(|scope| {
        // The sender is dropped before the scope joins the thread, even on panic.
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            let started = Instant::now();
            let mut pause = DELAY;
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                show_transient(&progress_line(action, started.elapsed()));
                pause = REDRAW_INTERVAL;
            }
            show_transient("");
        });
        work()
    })
}

/// Updates the progress message.
pub(super) fn report(detail: &str) {
    detail.clone_into(&mut DETAIL.lock());
}

fn progress_line(action: &str, time: Duration) -> String {
    let line = format!("dgate: {action}, {} s: {}", time.as_secs(), DETAIL.lock());
    // A line that wraps cannot be replaced, and some terminals wrap at the last column.
    let size = terminal_size::terminal_size_of(io::stderr());
    let width = size.map_or(80, |(width, _)| usize::from(width.0));
    truncate(&sanitize(&line), width.saturating_sub(1))
}

/// A bar such as `[#####...............]` for a percentage.
pub(super) fn bar(percent: f64) -> String {
    let is_full = |cell: u8| f64::from(cell) * 100.0 < percent * f64::from(BAR_WIDTH);
    let cells = (0..BAR_WIDTH).map(|cell| if is_full(cell) { '#' } else { '.' });
    format!("[{}]", cells.collect::<String>())
}

/// A reader that reports download progress.
pub(super) struct ProgressReader<R> {
    input: R,
    bytes: u64,
}

impl<R> ProgressReader<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, bytes: 0 }
    }
}

impl<R: Read> Read for ProgressReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes += count as u64;
        let kib = self.bytes as f64 / 1024.0;
        let detail = if kib < 1024.0 {
            format!("{kib:.0} KiB received")
        } else {
            format!("{:.1} MiB received", kib / 1024.0)
        };
        report(&detail);
        Ok(count)
    }
}
