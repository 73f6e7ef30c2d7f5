//! The *cutoff*: the time up to which expired documents may be deleted.
//!
//! A gateway cannot distinguish a year of downtime from a clock that is a year fast, and a deletion
//! cannot be undone. The cutoff therefore advances only with the running time. It skips ahead to a
//! later time once the clock has not gone back on that time for `SETTLE_TIME`. That wait continues
//! across restarts, so that a gateway that only ever runs briefly still catches up.

use crate::record::{Meta, UnconfirmedTime};
use dgate_core::internal::clock::SETTLE_TIME;
use std::time::Instant;

/// How far the cutoff follows the clock without waiting, in milliseconds.
const TOLERANCE: u64 = 2000;

/// All times are in milliseconds.
pub(crate) struct Cutoff {
    /// A Unix timestamp.
    time: u64,
    unconfirmed: Option<UnconfirmedTime>,
    started: Instant,
    /// The running time at the last update.
    uptime: u64,
}

impl Cutoff {
    pub(crate) fn from_meta(meta: &Meta) -> Self {
        // A new ledger has nothing to lose. Older releases did not always store a cutoff.
        let fallback = if meta.applied == 0 { u64::MAX } else { 0 };
        Self {
            time: meta.swept_until.unwrap_or(fallback),
            unconfirmed: meta.unconfirmed_time,
            started: Instant::now(),
            uptime: 0,
        }
    }

    /// Returns the cutoff for the clock reading `now`.
    pub(crate) fn advance(&mut self, now: u64) -> u64 {
        self.advance_at(self.started.elapsed().as_millis() as u64, now)
    }

    pub(crate) fn save(&self, meta: &mut Meta) {
        meta.swept_until = Some(self.time);
        meta.unconfirmed_time = self.unconfirmed;
    }

    fn advance_at(&mut self, uptime: u64, now: u64) -> u64 {
        let elapsed = uptime - self.uptime;
        self.uptime = uptime;
        self.time = self.time.saturating_add(elapsed);

        self.unconfirmed.take_if(|reading| reading.time > now);
        if let Some(reading) = &mut self.unconfirmed {
            reading.waited += elapsed;
            if reading.waited >= SETTLE_TIME.as_millis() as u64 {
                self.time = self.time.max(reading.time + reading.waited);
                self.unconfirmed = None;
            }
        }

        if now <= self.time.saturating_add(TOLERANCE) {
            self.time = now;
            self.unconfirmed = None;
        } else if self.unconfirmed.is_none() {
            self.unconfirmed = Some(UnconfirmedTime {
                time: now,
                waited: 0,
            });
        }
        self.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const DAY: u64 = 24 * 60 * MINUTE;
    const START: u64 = 20_000 * DAY;

    /// Runs a gateway for some minutes from the clock reading `now`, and returns its last cutoff.
    fn run(meta: &mut Meta, now: u64, minutes: u64) -> u64 {
        let mut cutoff = Cutoff::from_meta(meta);
        for minute in 0..=minutes {
            cutoff.advance_at(minute * MINUTE, now + minute * MINUTE);
        }
        cutoff.save(meta);
        meta.applied += 1;
        cutoff.time
    }

    #[test]
    fn a_new_ledger_trusts_its_clock_and_an_old_one_without_a_cutoff_waits() {
        assert_eq!(run(&mut Meta::default(), START, 0), START);
        let old = Meta {
            applied: 1,
            ..Meta::default()
        };
        assert_eq!(run(&mut old.clone(), START, 9), 9 * MINUTE);
        assert_eq!(run(&mut old.clone(), START, 10), START + 10 * MINUTE);
    }

    #[test]
    fn brief_starts_with_a_wrong_year_advance_only_by_their_running_time() {
        let mut meta = Meta::default();
        run(&mut meta, START, 0);
        let mut now = START;
        for _ in 0..5 {
            assert!(run(&mut meta, now + 700 * DAY, 9) <= now + 9 * MINUTE);
            now += 20 * MINUTE;
            assert!(run(&mut meta, now, 9) <= now + 9 * MINUTE);
            now += 20 * MINUTE;
        }
    }

    #[test]
    fn a_gateway_that_only_runs_briefly_catches_up() {
        let mut meta = Meta::default();
        for day in 0..100 {
            let now = START + day * DAY;
            let cutoff = run(&mut meta, now, 2);
            assert!((now - 10 * DAY..=now + 2 * MINUTE).contains(&cutoff));
        }
    }

    /// A node's time jumps when most other nodes of its cluster restart with a wrong clock.
    #[test]
    fn a_running_gateway_follows_the_clock_back_immediately_and_ahead_only_later() {
        let mut cutoff = Cutoff::from_meta(&Meta::default());
        cutoff.advance_at(0, START);
        assert_eq!(cutoff.advance_at(DAY, START + 700 * DAY), START + DAY);
        assert_eq!(cutoff.advance_at(DAY + MINUTE, START), START);
    }
}
