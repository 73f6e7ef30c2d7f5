//! This gateway's copy of the counts in Redis that it uses. Budgets are always charged here, and tokens are taken here
//! while the server is absent. The next batch brings both to the server.

use crate::batch::{QuotaCount, Update, Updated};
use dgate_core::internal::quota::{CalendarPeriod, UsageCharge, UsageRow, key_partition};
use dgate_core::quota::{Charge, Claim, Grant};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, HashSet};
use std::mem::take;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

const SHARDS: usize = 64;

/// The capacity of a hash map with 2048 buckets.
const KEYS_PER_SHARD: usize = 1792;

/// The amount of a token bucket is a time in nanoseconds.
const BUCKET_RATE: f64 = 1e9;

/// A budget in use is read again at this age, in the background.
const REFRESH_AGE: Duration = Duration::from_millis(200);

/// A request waits for a budget that is older. With the pause between batches, it sees what was spent a second ago.
const MAX_AGE: Duration = Duration::from_millis(800);

struct Count {
    amount: f64,
    /// When it had this amount.
    at: Instant,
    /// How much it falls in a second.
    rate: f64,
    /// Set if the count has changed since the last batch: the part of the amount that was added.
    unsent: Option<f64>,
    /// Whether the server may lack the rest of the amount too.
    is_lost: bool,
    /// Whether it has got an amount from the gateway's storage. A restored backup can bring one at any time.
    has_taken_over: bool,
    /// Set for a token bucket. It gets no debt from an outage, which would lock its client out for several windows.
    capacity: Option<f64>,
    /// When the server last told the amount.
    read_at: Option<Instant>,
    quota: Option<Box<QuotaCount>>,
}

impl Count {
    fn new(at: Instant) -> Self {
        Self {
            amount: 0.0,
            at,
            rate: 0.0,
            unsent: None,
            is_lost: false,
            has_taken_over: false,
            capacity: None,
            read_at: None,
            quota: None,
        }
    }

    fn amount_at(&self, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(self.at).as_secs_f64();
        (self.amount - elapsed * self.rate).max(0.0)
    }

    fn add(&mut self, amount: f64) {
        self.amount += amount;
        *self.unsent.get_or_insert_default() += amount;
    }

    fn quota(&mut self, period: CalendarPeriod) -> &mut QuotaCount {
        self.quota.get_or_insert_with(|| {
            Box::new(QuotaCount {
                period,
                row: None,
                counts_towards_limit: false,
                in_storage: 0.0,
                inherited: None,
            })
        })
    }

    fn is_pinned(&self) -> bool {
        self.quota.as_ref().is_some_and(|quota| quota.is_pinned())
    }

    fn seconds_left(&self, now: Instant) -> f64 {
        self.amount_at(now) / self.rate.max(f64::MIN_POSITIVE)
    }
}

#[derive(Default)]
struct Shard {
    counts: HashMap<u128, Count>,
    /// The keys for the next batches.
    due: HashSet<u128>,
    /// The number of counts that are never evicted.
    pinned: usize,
    has_quotas: bool,
}

impl Shard {
    /// The count of a key at this moment.
    fn open(&mut self, key: u128) -> &mut Count {
        let now = Instant::now();
        if self.counts.len() - self.pinned >= KEYS_PER_SHARD && !self.counts.contains_key(&key) {
            self.evict(now);
        }
        let count = self.counts.entry(key).or_insert_with(|| Count::new(now));
        count.amount = count.amount_at(now);
        count.at = now;
        // What has been refilled during an outage is no longer owed.
        count.unsent = count.unsent.map(|unsent| unsent.min(count.amount));
        count
    }

    /// Forgets the quarter that is refilled first. Counts that the server has go before the others.
    fn evict(&mut self, now: Instant) {
        let mut ranked = Vec::with_capacity(self.counts.len());
        for (key, count) in self.counts.iter().filter(|(_, count)| !count.is_pinned()) {
            let millis_left = (count.seconds_left(now) * 1000.0) as u64;
            let is_owed = count.unsent.is_some() && millis_left > 0;
            // The quotas of IP addresses never refill, so they would otherwise displace all budgets.
            let is_client_quota = count
                .quota
                .as_ref()
                .is_some_and(|quota| quota.row.is_some());
            let rank = if is_client_quota { 1 } else { millis_left };
            ranked.push((is_owed, rank, *key));
        }
        let (evicted, _, _) = ranked.select_nth_unstable(KEYS_PER_SHARD / 4);
        for (_, _, key) in evicted.iter() {
            self.counts.remove(key);
            self.due.remove(key);
        }
    }

    fn take_update(&mut self, key: u128) -> Update {
        self.due.remove(&key);
        let count = self.open(key);
        let mut update = Update {
            key,
            max: count.capacity,
            known: count.amount - count.unsent.unwrap_or_default(),
            known_rate: count.rate,
            quota: count.quota.clone(),
            ..Update::default()
        };
        if let Some(unsent) = count.unsent.take() {
            update.rate = Some(count.rate);
            update.added = unsent;
        }
        if take(&mut count.is_lost) {
            update.rate = Some(count.rate);
            update.floor = update.known;
        }
        update
    }
}

pub(crate) struct Counts {
    shards: Box<[Mutex<Shard>]>,
    /// The number of pinned counts in open periods.
    pinned: AtomicUsize,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            pinned: AtomicUsize::new(0),
        }
    }
}

/// For requests.
impl Counts {
    fn shard(&self, key: u128) -> MutexGuard<'_, Shard> {
        self.shards[key as usize % SHARDS].lock()
    }

    pub(crate) fn amount(&self, key: u128) -> f64 {
        self.shard(key).open(key).amount
    }

    pub(crate) fn rate(&self, key: u128) -> Option<f64> {
        self.shard(key).counts.get(&key).map(|count| count.rate)
    }

    /// Whether the copy is recent enough for a decision. Asking keeps it so.
    pub(crate) fn is_current(&self, key: u128) -> bool {
        let mut shard = self.shard(key);
        let Some(read_at) = shard.counts.get(&key).and_then(|count| count.read_at) else {
            return false;
        };
        let age = read_at.elapsed();
        if age > REFRESH_AGE {
            shard.due.insert(key);
        }
        age <= MAX_AGE
    }

    /// Raises a count, once, to a stored amount that the server may lack.
    pub(crate) fn take_over(&self, key: u128, rate: f64, amount: f64) {
        let mut shard = self.shard(key);
        if amount <= 0.0 {
            return;
        }
        let count = shard.open(key);
        if count.has_taken_over {
            return;
        }
        count.has_taken_over = true;
        count.amount = count.amount.max(amount);
        count.rate = rate;
        count.is_lost = true;
        shard.due.insert(key);
    }

    /// Returns the amount before the charge.
    pub(crate) fn charge(&self, charge: Charge) -> f64 {
        let mut shard = self.shard(charge.account);
        let count = shard.open(charge.account);
        let before = count.amount;
        let added = if before > charge.ceiling {
            0.0
        } else {
            charge.amount
        };
        let has_new_rate = before > 0.0 && count.rate != charge.rate;
        if added > 0.0 || has_new_rate {
            count.rate = charge.rate;
            count.add(added);
            shard.due.insert(charge.account);
        }
        before
    }

    /// Takes the needed tokens from the copy of a bucket.
    pub(crate) fn grant_alone(&self, claim: &Claim) -> Grant {
        let mut shard = self.shard(claim.bucket);
        let count = shard.open(claim.bucket);
        let returned = claim.returned.unwrap_or_default() as f64 * claim.interval as f64;
        count.amount = (count.amount - returned).max(0.0);
        count.unsent = count.unsent.map(|unsent| (unsent - returned).max(0.0));
        let tokens = grant(claim, 0, count.amount).remaining.min(claim.needed);
        if tokens == 0 {
            return grant(claim, 0, count.amount);
        }
        count.rate = BUCKET_RATE;
        count.capacity = Some(claim.capacity as f64);
        count.add(tokens as f64 * claim.interval as f64);
        let granted = grant(claim, tokens, count.amount);
        shard.due.insert(claim.bucket);
        granted
    }
}

/// For calendar quotas, whose counts have a rate of 0.
impl Counts {
    pub(crate) fn pinned(&self) -> usize {
        self.pinned.load(Relaxed)
    }

    /// The amount, plus the stored usage that the server has yet to inherit.
    pub(crate) fn quota_used(&self, key: u128) -> f64 {
        let mut shard = self.shard(key);
        let count = shard.open(key);
        let Some(quota) = &count.quota else {
            return count.amount;
        };
        let sent = count.amount - count.unsent.unwrap_or_default();
        count.amount + (quota.in_storage - quota.inherited.unwrap_or(sent)).max(0.0)
    }

    pub(crate) fn open_quota(&self, key: u128, period: CalendarPeriod, in_storage: f64) {
        let mut shard = self.shard(key);
        shard.has_quotas = true;
        shard.open(key).quota(period).in_storage = in_storage;
    }

    pub(crate) fn charge_quota(&self, key: u128, period: CalendarPeriod, charge: UsageCharge<'_>) {
        let mut shard = self.shard(key);
        shard.has_quotas = true;
        let count = shard.open(key);
        let was_pinned = count.is_pinned();
        count.add(charge.amount);
        let quota = count.quota(period);
        let owner = match quota.row.take() {
            Some(row) => row.owner,
            None => (charge.owner)(),
        };
        quota.row = Some(UsageRow {
            key: charge.key,
            used: 0.0,
            limit: charge.limit,
            at: charge.at,
            owner,
        });
        if quota.is_pinned() && !was_pinned {
            quota.counts_towards_limit = true;
            shard.pinned += 1;
            self.pinned.fetch_add(1, Relaxed);
        }
        shard.due.insert(key);
    }

    /// Includes a known count in one of the next batches.
    pub(crate) fn resend(&self, key: u128) {
        let mut shard = self.shard(key);
        if shard.counts.contains_key(&key) {
            shard.due.insert(key);
        }
    }

    /// Lets the next batches restore one partition of the usage report.
    pub(crate) fn resend_report(&self, period: CalendarPeriod, partition: usize) {
        for shard in &self.shards {
            let Shard { counts, due, .. } = &mut *shard.lock();
            for (key, count) in counts {
                if key_partition(*key) == partition
                    && let Some(quota) = &count.quota
                    && quota.period == period
                    && quota.has_report_row()
                {
                    due.insert(*key);
                }
            }
        }
    }

    /// Drops the counts of closed periods, except for usage that the server's report may still lack.
    pub(crate) fn drop_closed(&self, now: u64, unconfirmed: &[Update]) {
        let unconfirmed: HashSet<u128> = unconfirmed.iter().map(|update| update.key).collect();
        for shard in &self.shards {
            let Shard {
                counts,
                due,
                pinned,
                has_quotas,
            } = &mut *shard.lock();
            if !*has_quotas {
                continue;
            }
            counts.retain(|key, count| {
                let Some(quota) = count
                    .quota
                    .as_mut()
                    .filter(|quota| quota.period.is_closed(now))
                else {
                    return true;
                };
                if take(&mut quota.counts_towards_limit) {
                    self.pinned.fetch_sub(1, Relaxed);
                }
                let is_unsent = due.contains(key) || unconfirmed.contains(key);
                if is_unsent && quota.period.is_reported() && now < quota.period.expiry() {
                    return true;
                }
                if quota.is_pinned() {
                    *pinned -= 1;
                }
                due.remove(key);
                false
            });
        }
    }
}

/// For batches. Each update that is taken ends in [`Self::confirm`] or [`Self::give_back`], unless only its reply is lost.
impl Counts {
    pub(crate) fn has_due(&self) -> bool {
        self.shards.iter().any(|shard| !shard.lock().due.is_empty())
    }

    pub(crate) fn take_update(&self, key: u128) -> Update {
        self.shard(key).take_update(key)
    }

    pub(crate) fn take_update_for(&self, claim: Claim) -> Update {
        let mut update = self.take_update(claim.bucket);
        update.rate = Some(BUCKET_RATE);
        update.claim = claim;
        if claim.returned.is_some() {
            // A lower amount does not indicate an eviction here. The limit's account is restored instead.
            update.known = 0.0;
        }
        update
    }

    /// Adds up to `limit` updates, evenly from all shards. Returns whether more are due.
    pub(crate) fn take_due(&self, limit: usize, updates: &mut Vec<Update>) -> bool {
        let mut has_more = false;
        for shard in &self.shards {
            let mut shard = shard.lock();
            let keys: Vec<u128> = shard.due.iter().copied().take(limit / SHARDS).collect();
            updates.extend(keys.into_iter().map(|key| shard.take_update(key)));
            has_more |= !shard.due.is_empty();
        }
        has_more
    }

    /// Takes the amount of the server, and keeps what has been added since the batch.
    pub(crate) fn confirm(&self, key: u128, updated: Updated) {
        let mut shard = self.shard(key);
        let count = shard.open(key);
        count.amount = updated.amount + count.unsent.unwrap_or_default();
        count.read_at = Some(count.at);
        if let Some(quota) = &mut count.quota {
            quota.inherited = updated.inherited;
        }
        if count.unsent.is_none() {
            count.rate = updated.rate;
        }
    }

    /// Keeps an update that the server has not applied for a later batch.
    pub(crate) fn give_back(&self, update: &Update) {
        if update.rate.is_none() {
            return;
        }
        let mut shard = self.shard(update.key);
        let Some(count) = shard.counts.get_mut(&update.key) else {
            return;
        };
        if count.amount > 0.0 {
            *count.unsent.get_or_insert_default() += update.added;
            count.is_lost |= update.floor > 0.0;
            shard.due.insert(update.key);
        }
    }

    /// Lets the next batches restore all counts.
    pub(crate) fn mark_lost(&self) {
        let now = Instant::now();
        for shard in &self.shards {
            let Shard { counts, due, .. } = &mut *shard.lock();
            for (key, count) in counts {
                if count.amount_at(now) > 0.0 {
                    count.is_lost = true;
                    due.insert(*key);
                }
            }
        }
    }
}

/// The answer to a claim that has got `tokens`, and has left its bucket with `amount`.
pub(crate) fn grant(claim: &Claim, tokens: u64, amount: f64) -> Grant {
    let interval = claim.interval.max(1);
    let mut grant = Grant::default();
    grant.tokens = tokens;
    grant.full = amount as u64;
    grant.remaining = claim.capacity.saturating_sub(grant.full) / interval;
    grant.wait = grant
        .full
        .saturating_sub(claim.capacity.saturating_sub(interval));
    grant
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_core::quota::{AccountOwner, Period};
    use tokio::time::advance;

    const ANN: u128 = 7;

    fn spend(counts: &Counts, account: u128, amount: f64) {
        counts.charge(Charge::new(account, 1.0, amount, f64::INFINITY));
    }

    fn confirm(counts: &Counts, key: u128, amount: f64) {
        counts.confirm(
            key,
            Updated {
                amount,
                rate: 1.0,
                tokens: 0,
                report_created: 0,
                inherited: None,
            },
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_charge_during_a_batch_goes_into_the_next_one() {
        let counts = Counts::default();
        spend(&counts, ANN, 10.0);
        assert_eq!(counts.take_update(ANN).added, 10.0);
        spend(&counts, ANN, 5.0);
        confirm(&counts, ANN, 110.0);
        assert_eq!(counts.amount(ANN), 115.0);
        assert_eq!(counts.take_update(ANN).added, 5.0);
        assert!(!counts.has_due());
    }

    #[tokio::test(start_paused = true)]
    async fn a_restored_amount_raises_a_known_count_once() {
        let counts = Counts::default();
        confirm(&counts, ANN, 150.0);
        counts.take_over(ANN, 1.0, 750.0);
        assert_eq!(counts.take_update(ANN).floor, 750.0);
        confirm(&counts, ANN, 20.0);
        counts.take_over(ANN, 1.0, 750.0);
        assert_eq!(counts.amount(ANN), 20.0);
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_refilled_during_an_outage_is_not_sent() {
        let counts = Counts::default();
        spend(&counts, ANN, 100.0);
        let failed = counts.take_update(ANN);
        advance(Duration::from_secs(60)).await;
        counts.give_back(&failed);
        assert_eq!(counts.take_update(ANN).added, 40.0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_budget_in_use_is_read_before_requests_must_wait() {
        let counts = Counts::default();
        assert!(!counts.is_current(ANN));
        confirm(&counts, ANN, 0.0);
        assert!(counts.is_current(ANN) && !counts.has_due());
        advance(2 * REFRESH_AGE).await;
        assert!(counts.is_current(ANN) && counts.has_due());
        advance(MAX_AGE).await;
        assert!(!counts.is_current(ANN));
    }

    #[test]
    fn unsent_usage_of_a_closed_day_leaves_room_for_new_accounts() {
        let counts = Counts::default();
        let day = CalendarPeriod::containing(Period::Day, 0);
        let charge = UsageCharge {
            key: ANN,
            amount: 3.0,
            limit: 9.0,
            at: 0,
            owner: &|| AccountOwner::Shared,
        };
        counts.charge_quota(ANN, day, charge);
        for unsent in [3.0, 0.0] {
            counts.drop_closed(day.end + 60, &[]);
            assert_eq!(counts.pinned(), 0);
            assert_eq!(counts.take_update(ANN).added, unsent);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_keys_evicts_no_unsent_amount() {
        let counts = Counts::default();
        spend(&counts, ANN, 1.0);
        for other in 1..5000 {
            confirm(&counts, ANN + other * SHARDS as u128, 1000.0);
        }
        assert!(counts.shard(ANN).counts.len() <= KEYS_PER_SHARD);
        assert_eq!(counts.take_update(ANN).added, 1.0);
    }
}
