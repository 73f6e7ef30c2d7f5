//! Auto-tunes the HTTP/2 flow-control windows for uploads over fast, high-latency links.
//!
//! A client can send one window per round trip. An upload's [`UploadMeter`] measures how fast the
//! handler reads, and [`WindowTuner`] compares that with the round-trip time of a PING. The windows
//! do not grow if the client or the upstream is the bottleneck.
//!
//! h2 uses one window size for all streams on a connection. The size never shrinks, because h2
//! would then withhold a WINDOW_UPDATE that a stream is waiting for.

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use h2::server::Connection;
use h2::{Ping, PingPong};
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// Receive window sizes, which bound the data buffered when an upstream stops reading.
pub(crate) struct WindowSize {
    pub(crate) stream: u32,
    /// A multiple of `stream`, so that one stalled upload does not block the others, which may
    /// belong to different clients behind a load balancer.
    pub(crate) connection: u32,
}

/// Enough for 20, 80 and 250 MB/s with a round trip of 50 ms.
pub(crate) static WINDOW_SIZES: [WindowSize; 3] = [
    WindowSize {
        stream: 1 << 20,
        connection: 16 << 20,
    },
    WindowSize {
        stream: 4 << 20,
        connection: 32 << 20,
    },
    WindowSize {
        stream: 12 << 20,
        connection: 48 << 20,
    },
];
/// With a shorter round trip, the first size is enough for 100 MB/s.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(10);
/// The upload size that triggers a round-trip measurement. A client can send this much before it
/// receives SETTINGS.
const LARGE_UPLOAD: usize = 48 * 1024;
/// The window before the client receives SETTINGS. The resulting stall is excluded from
/// measurements, because it does not reflect the client's bandwidth.
const DEFAULT_WINDOW: usize = 65_535;

/// Tunes one connection's windows. Created for the first upload.
#[derive(Default)]
pub(crate) struct WindowTuner {
    shared: Arc<Shared>,
    ping: Option<(PingPong, Instant)>,
    round_trip: Option<Duration>,
}

#[derive(Default)]
struct Shared {
    measurements: Mutex<Measurements>,
    connection: AtomicWaker,
}

/// A connection's measurements at the current window size.
#[derive(Clone, Copy, Default)]
struct Measurements {
    /// The index into [`WINDOW_SIZES`].
    step: usize,
    has_large_upload: bool,
    /// The shortest time in which a handler has read half a window of this size.
    min_half_window_time: Option<Duration>,
}

impl WindowTuner {
    /// The meter for a new upload.
    pub(crate) fn meter(&self) -> UploadMeter {
        UploadMeter {
            shared: self.shared.clone(),
            bytes: 0,
            since: None,
        }
    }

    /// Enlarges the windows if they limit an upload. Returns whether the connection has a new frame
    /// to send.
    pub(crate) fn adjust<S>(
        &mut self,
        conn: &mut Connection<S, Bytes>,
        cx: &mut Context<'_>,
    ) -> bool
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.shared.connection.register(cx.waker());
        let measurements = *self.shared.measurements.lock();
        // h2 returns the handle only once.
        if measurements.has_large_upload
            && let Some(mut ping) = conn.ping_pong()
        {
            let sent = ping.send_ping(Ping::opaque());
            self.ping = sent.is_ok().then(|| (ping, Instant::now()));
            return true;
        }
        if let Some((ping, sent)) = &mut self.ping
            && let Poll::Ready(pong) = ping.poll_pong(cx)
        {
            self.round_trip = pong.is_ok().then(|| sent.elapsed());
            self.ping = None;
        }
        let Some(step) = self
            .round_trip
            .and_then(|time| measurements.next_step(time))
        else {
            return false;
        };
        let size = &WINDOW_SIZES[step];
        // This fails until the client has acknowledged the last settings, which wakes the
        // connection again.
        if conn.set_initial_window_size(size.stream).is_err() {
            return false;
        }
        conn.set_target_window_size(size.connection);
        let mut measurements = self.shared.measurements.lock();
        measurements.step = step;
        measurements.min_half_window_time = None;
        true
    }
}

impl Measurements {
    /// Returns the index of a larger window size if it would help. h2 replenishes a window in
    /// thirds, so a client cannot use all of it.
    fn next_step(&self, round_trip: Duration) -> Option<usize> {
        let min_half_window_time = self.min_half_window_time?;
        let last = WINDOW_SIZES.len() - 1;
        let is_window_limited =
            round_trip >= MIN_ROUND_TRIP && min_half_window_time <= round_trip * 3 / 2;
        if !is_window_limited || self.step >= last {
            return None;
        }
        // At this speed, the next size would be used up too, and another step would cost another
        // round trip.
        let steps = if min_half_window_time <= round_trip / 4 {
            2
        } else {
            1
        };
        Some(last.min(self.step + steps))
    }
}

/// Measures how fast one upload is read.
pub(crate) struct UploadMeter {
    shared: Arc<Shared>,
    bytes: usize,
    since: Option<Instant>,
}

impl UploadMeter {
    /// Counts bytes that the handler has read.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes < LARGE_UPLOAD {
            return;
        }
        if self.bytes > DEFAULT_WINDOW {
            self.since.get_or_insert_with(Instant::now);
        }
        let mut measurements = self.shared.measurements.lock();
        let mut changed = !std::mem::replace(&mut measurements.has_large_upload, true);
        if let Some(since) = self.since
            && self.bytes >= WINDOW_SIZES[measurements.step].stream as usize / 2
        {
            let elapsed = since.elapsed();
            self.bytes = 0;
            self.since = None;
            if measurements
                .min_half_window_time
                .is_none_or(|min_half_window_time| elapsed < min_half_window_time)
            {
                measurements.min_half_window_time = Some(elapsed);
                changed = true;
            }
        }
        drop(measurements);
        if changed {
            self.shared.connection.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_the_settings_does_not_count() {
        let windows = WindowTuner::default();
        let mut meter = windows.meter();
        meter.count(DEFAULT_WINDOW);
        tokio::time::advance(Duration::from_millis(50)).await;
        meter.count(16 << 10);
        tokio::time::advance(Duration::from_millis(5)).await;
        meter.count(512 << 10);
        let min_half_window_time = windows.shared.measurements.lock().min_half_window_time;
        assert_eq!(min_half_window_time, Some(Duration::from_millis(5)));
    }

    #[test]
    fn grows_only_for_far_and_fast_uploads_and_up_to_a_limit() {
        for (step, elapsed, round_trip, expected) in [
            (0, Some(30), 50, Some(4)),
            (0, Some(6), 50, Some(12)),
            (1, Some(30), 50, Some(12)),
            (1, Some(1), 50, Some(12)),
            (2, Some(30), 50, None),
            (0, Some(500), 50, None),
            (0, Some(1), 2, None),
            (0, None, 50, None),
        ] {
            let measurements = Measurements {
                step,
                has_large_upload: true,
                min_half_window_time: elapsed.map(Duration::from_millis),
            };
            let next_step = measurements.next_step(Duration::from_millis(round_trip));
            assert_eq!(
                next_step.map(|step| WINDOW_SIZES[step].stream >> 20),
                expected
            );
        }
    }
}
