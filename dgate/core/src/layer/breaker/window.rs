//! A lock-free sliding window that counts a circuit breaker's recent calls and failures.
//!
//! The window is a ring of ten time slots. Each slot packs a generation number and three counts
//! into one atomic word. If a count would overflow, all three are halved, which keeps their ratios.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const SLOTS: u64 = 10;
const BITS: u32 = 16;
const MASK: u64 = (1 << BITS) - 1;

/// A ring buffer of call counts per time slot.
#[derive(Debug)]
pub(super) struct Window {
    slots: [AtomicU64; SLOTS as usize],
    /// Length of a slot in milliseconds.
    slot_ms: u64,
}

/// The totals across all slots in a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) calls: u32,
    pub(super) failed: u32,
    pub(super) slow: u32,
}

/// One slot, unpacked.
#[derive(Clone, Copy, Default)]
struct Slot {
    /// The pass around the ring in which the counts were recorded. Counts from an earlier
    /// generation are stale.
    generation: u64,
    calls: u64,
    failed: u64,
    slow: u64,
}

impl Slot {
    fn unpack(word: u64) -> Self {
        let part = |at: u32| (word >> (at * BITS)) & MASK;
        Self {
            generation: part(3),
            calls: part(0),
            failed: part(1),
            slow: part(2),
        }
    }

    fn pack(self) -> u64 {
        self.calls | self.failed << BITS | self.slow << (2 * BITS) | self.generation << (3 * BITS)
    }
}

impl Window {
    pub(super) fn new(span: std::time::Duration) -> Self {
        Self {
            slots: [const { AtomicU64::new(0) }; SLOTS as usize],
            slot_ms: (span.as_millis() as u64).div_ceil(SLOTS).max(1),
        }
    }

    /// Counts a call that ended at `now`, in milliseconds.
    pub(super) fn add(&self, now: u64, failed: bool, slow: bool) {
        let tick = now / self.slot_ms;
        let generation = generation(tick);
        let _ = self.slots[(tick % SLOTS) as usize].try_update(Relaxed, Relaxed, |word| {
            let mut slot = Slot::unpack(word);
            if slot.generation != generation {
                slot = Slot {
                    generation,
                    ..Slot::default()
                };
            }
            if slot.calls == MASK {
                slot.calls /= 2;
                slot.failed /= 2;
                slot.slow /= 2;
            }
            slot.calls += 1;
            slot.failed += u64::from(failed);
            slot.slow += u64::from(slow);
            Some(slot.pack())
        });
    }

    /// The counts of the window that ends at `now`.
    pub(super) fn sum(&self, now: u64) -> Sum {
        let tick = now / self.slot_ms;
        let mut sum = Sum::default();
        for at in tick.saturating_sub(SLOTS - 1)..=tick {
            let slot = Slot::unpack(self.slots[(at % SLOTS) as usize].load(Relaxed));
            if slot.generation == generation(at) {
                sum.calls += slot.calls as u32;
                sum.failed += slot.failed as u32;
                sum.slow += slot.slow as u32;
            }
        }
        sum
    }

    pub(super) fn clear(&self) {
        for slot in &self.slots {
            slot.store(0, Relaxed);
        }
    }
}

/// Returns a tick's generation. It is never 0, which marks an unused slot.
fn generation(tick: u64) -> u64 {
    (tick / SLOTS) % MASK + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn drops_counts_older_than_the_window() {
        let window = Window::new(Duration::from_secs(10));
        for second in 0..10 {
            window.add(second * 1000, second % 2 == 0, false);
        }
        let sum = |calls, failed| Sum {
            calls,
            failed,
            slow: 0,
        };
        assert_eq!(window.sum(9_999), sum(10, 5));
        assert_eq!(window.sum(10_000), sum(9, 4));
        assert_eq!(window.sum(18_500), sum(1, 0));
        assert_eq!(window.sum(40_000), sum(0, 0));
        window.add(40_000, true, true);
        assert_eq!(window.sum(40_000).slow, 1);
        window.clear();
        assert_eq!(window.sum(40_000), sum(0, 0));
    }

    #[test]
    fn keeps_the_ratio_when_a_slot_overflows() {
        let window = Window::new(Duration::from_secs(10));
        for n in 0..200_000 {
            window.add(5, n % 4 == 0, false);
        }
        let sum = window.sum(5);
        let ratio = f64::from(sum.failed) / f64::from(sum.calls);
        assert!(
            sum.calls > 30_000 && (0.24..0.26).contains(&ratio),
            "{sum:?}"
        );
    }

    #[test]
    fn counts_calls_of_several_threads() {
        let window = Window::new(Duration::from_secs(10));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..1000).for_each(|_| window.add(77, true, false)));
            }
        });
        assert_eq!(window.sum(77).failed, 4000);
    }
}
