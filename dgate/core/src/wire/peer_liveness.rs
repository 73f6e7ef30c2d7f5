//! Detects dead TCP peers by monitoring acknowledgements.
//!
//! When a host disappears or a firewall drops a connection's state, TCP retransmits for about
//! fifteen minutes. `TCP_USER_TIMEOUT` closes such connections sooner, but also disconnects slow
//! readers, because the kernel counts time during which the receive window is closed or small. A
//! [`DeadPeerDetector`] queries the kernel for acknowledgements instead, which a live peer sends even when its
//! window is closed.
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! use dgate_core::internal::peer_liveness::DeadPeerDetector;
//! use std::time::Duration;
//! use tokio::io::AsyncWriteExt;
//! use tokio::net::{TcpListener, TcpStream};
//!
//! let listener = TcpListener::bind("127.0.0.1:0").await?;
//! let mut near = TcpStream::connect(listener.local_addr()?).await?;
//! let (_far, _) = listener.accept().await?;
//! let mut watch = DeadPeerDetector::new(Duration::from_secs(10));
//! near.write_all(b"anybody there?").await?;
//! assert!(watch.check(&near).is_ok());
//! # std::io::Result::Ok(()) }).unwrap();
//! ```

use crate::values::backoff::ExponentialBackoff;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::time::Sleep;

/// The number of checks that [`DeadPeerDetector::poll_dead_peer`] makes per timeout period.
const CHECKS_PER_LIMIT: u32 = 4;
/// How long to wait for a stalled receiver to accept pending data before the connection is reset.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval of [`delivered`].
const DELIVERY_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_millis(1), Duration::from_millis(100));

/// Detects a dead TCP peer by measuring how long sent data goes unacknowledged.
#[derive(Debug)]
pub struct DeadPeerDetector {
    limit: Duration,
    /// The later of the last acknowledgement and the time when unacknowledged data was first
    /// observed.
    silent_since: Option<Instant>,
    /// Total bytes acknowledged at the previous check.
    acknowledged: u64,
    /// [`TcpInfo::receive_counter`] at the previous check.
    receive_counter: u64,
    timer: Option<Pin<Box<Sleep>>>,
}

/// The relevant fields of the kernel's `TCP_INFO`.
#[derive(Clone, Copy, Debug)]
struct TcpInfo {
    /// Whether data or a zero-window probe is unacknowledged.
    awaits_ack: bool,
    /// Time since the last acknowledgement of any kind.
    last_ack_age: Duration,
    /// Bytes acknowledged in total.
    acknowledged: u64,
    /// Changes with every segment that arrives, except for retransmitted data.
    receive_counter: u64,
}

impl DeadPeerDetector {
    /// Creates a monitor that considers the peer dead after `limit` without an acknowledgement.
    pub fn new(limit: Duration) -> Self {
        Self {
            limit,
            silent_since: None,
            acknowledged: 0,
            receive_counter: 0,
            timer: None,
        }
    }

    /// Queries the kernel and returns whether the peer has acknowledged new data since the last
    /// call.
    ///
    /// The time without an acknowledgement is counted from the first call that finds unacknowledged
    /// data, so call it several times within the limit. Systems other than Linux always return
    /// `false`.
    ///
    /// # Errors
    /// Returns `TimedOut` if the peer is considered dead.
    pub fn check(&mut self, socket: &TcpStream) -> io::Result<bool> {
        let Some(info) = read_tcp_info(socket) else {
            return Ok(false);
        };
        self.update(Instant::now(), info)
    }

    /// Calls [`Self::check`] periodically, and becomes ready when the peer is considered dead.
    /// Registers the waker for the next check.
    pub fn poll_dead_peer(&mut self, socket: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Error> {
        let interval = self.limit / CHECKS_PER_LIMIT;
        loop {
            let timer = self
                .timer
                .get_or_insert_with(|| Box::pin(tokio::time::sleep(interval)));
            ready!(timer.as_mut().poll(cx));
            if let Err(error) = self.check(socket) {
                return Poll::Ready(error);
            }
            self.timer = None;
        }
    }

    fn update(&mut self, now: Instant, info: TcpInfo) -> io::Result<bool> {
        let has_progressed = self.acknowledged != info.acknowledged;
        self.acknowledged = info.acknowledged;
        let has_received = self.receive_counter != info.receive_counter;
        self.receive_counter = info.receive_counter;
        if !info.awaits_ack {
            self.silent_since = None;
            return Ok(has_progressed);
        }
        let waiting_since = self.silent_since.unwrap_or(now);
        // If only outgoing packets are lost, the peer retransmits its last data, which resets the
        // kernel's `last_ack_age`. That age is therefore trusted only if something new has arrived.
        let silent_since = match now.checked_sub(info.last_ack_age) {
            Some(last_ack) if has_progressed || has_received => waiting_since.max(last_ack),
            _ => waiting_since,
        };
        self.silent_since = Some(silent_since);
        if now - silent_since < self.limit {
            return Ok(has_progressed);
        }
        let message = "the peer did not acknowledge the sent data";
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    }
}

/// Waits until the peer has acknowledged all written data, which a reset would otherwise discard.
/// Gives up after ten seconds without progress. Returns immediately on systems other than Linux.
pub async fn delivered(socket: &TcpStream) {
    // Poll, because the kernel provides no readiness event for this.
    let mut interval = DELIVERY_BACKOFF.initial();
    let mut last_progress = Instant::now();
    let mut watch = DeadPeerDetector::new(DELIVERY_TIMEOUT);
    while has_undelivered_bytes(socket) && last_progress.elapsed() < DELIVERY_TIMEOUT {
        tokio::time::sleep(interval).await;
        interval = DELIVERY_BACKOFF.after(interval);
        if watch.check(socket).unwrap_or(false) {
            last_progress = Instant::now();
        }
    }
}

/// Whether the peer has yet to acknowledge some of the written data.
#[cfg(target_os = "linux")]
pub fn has_undelivered_bytes(socket: &TcpStream) -> bool {
    const TCP_CLOSE: u8 = 7;
    getsockopt_tcp_info(socket).is_some_and(|info| {
        info.tcpi_state != TCP_CLOSE && (info.tcpi_unacked > 0 || info.tcpi_notsent_bytes > 0)
    })
}

/// Always false, because only Linux reports the undelivered data.
#[cfg(not(target_os = "linux"))]
pub fn has_undelivered_bytes(_: &TcpStream) -> bool {
    false
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn getsockopt_tcp_info(socket: &TcpStream) -> Option<libc::tcp_info> {
    use std::mem::{MaybeUninit, size_of};
    use std::os::fd::AsRawFd;

    let mut info = MaybeUninit::<libc::tcp_info>::zeroed();
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes, and the socket is open as long as it is
    // borrowed.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &mut length,
        )
    };
    if result != 0 {
        return None;
    }
    // SAFETY: `tcp_info` contains only integers, so any fields that the kernel left zeroed are
    // valid.
    Some(unsafe { info.assume_init() })
}

#[cfg(target_os = "linux")]
fn read_tcp_info(socket: &TcpStream) -> Option<TcpInfo> {
    let info = getsockopt_tcp_info(socket)?;
    let without_data = info.tcpi_segs_in.wrapping_sub(info.tcpi_data_segs_in);
    Some(TcpInfo {
        awaits_ack: info.tcpi_unacked > 0 || info.tcpi_probes > 0,
        last_ack_age: Duration::from_millis(info.tcpi_last_ack_recv.into()),
        acknowledged: info.tcpi_bytes_acked,
        receive_counter: info.tcpi_bytes_received.wrapping_add(without_data.into()),
    })
}

#[cfg(not(target_os = "linux"))]
fn read_tcp_info(_: &TcpStream) -> Option<TcpInfo> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn sent(awaits_ack: bool, last_ack_age: u32, acknowledged: u64) -> TcpInfo {
        TcpInfo {
            awaits_ack,
            last_ack_age: last_ack_age * SECOND,
            acknowledged,
            receive_counter: 0,
        }
    }

    #[test]
    fn only_silence_after_data_was_sent_counts() {
        let begin = Instant::now() + 1000 * SECOND;
        let mut watch = DeadPeerDetector::new(10 * SECOND);
        // Data was just sent after 100 s of inactivity.
        assert!(!watch.update(begin, sent(true, 100, 0)).unwrap());
        assert!(
            !watch
                .update(begin + 9 * SECOND, sent(true, 109, 0))
                .unwrap()
        );
        // Acknowledged 1 s ago, and more was sent since.
        let result = watch.update(begin + 12 * SECOND, sent(true, 1, 5));
        assert!(result.unwrap());
        assert!(!watch.update(begin + 20 * SECOND, sent(true, 9, 5)).unwrap());
        let error = watch.update(begin + 21 * SECOND, sent(true, 10, 5));
        assert_eq!(error.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn retransmitted_data_is_not_an_acknowledgement() {
        let begin = Instant::now() + 1000 * SECOND;
        for (receive_counter, alive) in [(0, false), (1, true)] {
            let mut watch = DeadPeerDetector::new(10 * SECOND);
            watch.update(begin, sent(true, 0, 5)).unwrap();
            let later = TcpInfo {
                receive_counter,
                ..sent(true, 1, 5)
            };
            assert_eq!(watch.update(begin + 10 * SECOND, later).is_ok(), alive);
        }
    }

    #[test]
    fn a_quiet_connection_is_alive() {
        let begin = Instant::now() + 1000 * SECOND;
        let mut watch = DeadPeerDetector::new(10 * SECOND);
        for second in [0, 5, 50, 500] {
            let result = watch.update(begin + second * SECOND, sent(false, second, 0));
            assert!(!result.unwrap());
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_peer_that_does_not_read_acknowledges_what_it_has() {
        use tokio::io::AsyncWriteExt;

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a free port");
        let at = listener.local_addr().expect("just bound");
        let mut client = TcpStream::connect(at).await.expect("a connection");
        let _server = listener.accept().await.expect("a connection");
        // Write until both socket buffers are full.
        let payload = vec![0; 64 * 1024 * 1024];
        let full = tokio::time::timeout(300 * SECOND / 1000, client.write_all(&payload)).await;
        assert!(full.is_err());
        // The last data, or a probe of the closed window, may not be acknowledged yet.
        let begun = Instant::now();
        loop {
            let result = read_tcp_info(&client).expect("Linux supports TCP_INFO");
            if result.acknowledged > 0 && !result.awaits_ack {
                break;
            }
            assert!(begun.elapsed() < 50 * SECOND, "{result:?}");
            tokio::time::sleep(SECOND / 200).await;
        }
    }
}
