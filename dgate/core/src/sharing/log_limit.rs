//! Rate limits for log messages that clients can trigger repeatedly.
//!
//! ```
//! use dgate_core::log_limit::LogRateLimit;
//! static REFUSED: LogRateLimit = LogRateLimit::new(10);
//! if let Some(suppressed) = REFUSED.admit() {
//!     tracing::warn!(suppressed, "connection refused");
//! }
//! ```

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

/// Limits the number of log records per second, and counts the suppressed records.
#[derive(Debug)]
pub struct LogRateLimit {
    per_second: u32,
    /// The current second in the high 32 bits, and the number of records admitted during it in the
    /// low 32 bits.
    window: AtomicU64,
    suppressed: AtomicU64,
}

/// The number of rate limiters. Each namespace hashes to one of them.
const NAMESPACE_LIMITS: usize = 256;

/// A [`LogRateLimit`] per namespace, so that a noisy namespace does not suppress another
/// namespace's log records.
#[derive(Debug)]
pub struct NamespaceRateLimit<const PER_SECOND: u32>([LogRateLimit; NAMESPACE_LIMITS]);

impl<const PER_SECOND: u32> NamespaceRateLimit<PER_SECOND> {
    /// Creates a set of per-namespace log rate limits.
    #[allow(clippy::new_without_default, reason = "it is only used in statics")]
    pub const fn new() -> Self {
        Self([const { LogRateLimit::new(PER_SECOND) }; NAMESPACE_LIMITS])
    }

    /// Checks whether a record may be logged for the given namespace. See [`LogRateLimit::admit`].
    pub fn admit(&self, namespace: Option<&str>) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        namespace.hash(&mut hasher);
        self.0[hasher.finish() as usize % NAMESPACE_LIMITS].admit()
    }
}

impl LogRateLimit {
    /// Creates a limit of `per_second` log records per second, with a minimum of one.
    pub const fn new(per_second: u32) -> Self {
        Self {
            per_second,
            window: AtomicU64::new(0),
            suppressed: AtomicU64::new(0),
        }
    }

    /// Checks whether a record may be logged. Returns the number of records suppressed since the
    /// last logged one, or `None` if this record should be suppressed too.
    pub fn admit(&self) -> Option<u64> {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        self.admit_in(START.elapsed().as_secs())
    }

    fn admit_in(&self, second: u64) -> Option<u64> {
        let admitted = self.window.try_update(Relaxed, Relaxed, |window| {
            if second > window >> 32 {
                return Some((second << 32) | 1);
            }
            ((window as u32) < self.per_second).then_some(window + 1)
        });
        if admitted.is_err() {
            self.suppressed.fetch_add(1, Relaxed);
            return None;
        }
        Some(self.suppressed.swap(0, Relaxed))
    }
}
