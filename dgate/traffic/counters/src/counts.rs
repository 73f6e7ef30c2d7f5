//! A local write-behind cache of the counts in Redis. Budgets are always charged locally, and
//! tokens are granted locally while Redis is unavailable. The next batch sends both kinds of change
//! to Redis.
//!
//! A *count* is an amount that decays at a constant rate. For a budget it is the spending, and for
//! a token bucket it is the time until the bucket is full. Calendar quotas do not decay. A *pinned*
//! count is exempt from eviction, and a *due* count is scheduled for an upcoming batch.

use crate::batch::{QuotaCount, Update, UpdateResult};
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

/// The decay rate of a token bucket, whose amount is the number of nanoseconds until it is full.
const BUCKET_RATE: f64 = 1e9;

/// The age at which an active budget is refreshed in the background.
const REFRESH_AGE: Duration = Duration::from_millis(200);

/// The age at which requests wait for a refresh. Including the batch interval, requests see
/// spending that is at most one second out of date.
const MAX_AGE: Duration = Duration::from_millis(800);

struct Count {
    amount: f64,
    /// When `amount` was last updated.
    updated_at: Instant,
    /// The decay rate per second.
    rate: f64,
    /// The amount added since the last batch, or `None` if the count is unchanged.
    unsent: Option<f64>,
    /// Whether Redis may also be missing the previously sent amount.
    needs_restore: bool,
    /// Whether an amount has been imported from local storage. Restoring a backup can trigger an
    /// import at any time.
    has_imported: bool,
    /// A token bucket's capacity. It caps the debt from an outage, which could otherwise lock the
    /// client out for several windows.
    capacity: Option<f64>,
    /// When the amount was last read from Redis.
    read_at: Option<Instant>,
    quota: Option<Box<QuotaCount>>,
}

impl Count {
    fn new(updated_at: Instant) -> Self {
        Self {
            amount: 0.0,
            updated_at,
            rate: 0.0,
            unsent: None,
            needs_restore: false,
            has_imported: false,
            capacity: None,
            read_at: None,
            quota: None,
        }
    }

    fn amount_at(&self, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(self.updated_at).as_secs_f64();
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
                stored_usage: 0.0,
                imported_usage: None,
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
    /// The keys to synchronize in upcoming batches.
    due: HashSet<u128>,
    /// The number of counts that are never evicted.
    pinned: usize,
    has_quotas: bool,
}

impl Shard {
    /// Returns a key's count with decay applied up to now, creating it if necessary.
    fn entry(&mut self, key: u128) -> &mut Count {
        let now = Instant::now();
        if self.counts.len() - self.pinned >= KEYS_PER_SHARD && !self.counts.contains_key(&key) {
            self.evict(now);
        }
        let count = self.counts.entry(key).or_insert_with(|| Count::new(now));
        count.amount = count.amount_at(now);
        count.updated_at = now;
        // Usage that has decayed during an outage no longer needs to be sent.
        count.unsent = count.unsent.map(|unsent| unsent.min(count.amount));
        count
    }

    /// Evicts the quarter of the counts that will reach zero soonest, preferring counts without
    /// unsent changes.
    fn evict(&mut self, now: Instant) {
        let mut ranked = Vec::with_capacity(self.counts.len());
        for (key, count) in self.counts.iter().filter(|(_, count)| !count.is_pinned()) {
            let millis_left = (count.seconds_left(now) * 1000.0) as u64;
            let has_unsent_usage = count.unsent.is_some() && millis_left > 0;
            // Per-IP quotas never decay, so they would otherwise displace all budgets.
            let is_client_quota = count
                .quota
                .as_ref()
                .is_some_and(|quota| quota.row.is_some());
            let rank = if is_client_quota { 1 } else { millis_left };
            ranked.push((has_unsent_usage, rank, *key));
        }
        let (evicted, _, _) = ranked.select_nth_unstable(KEYS_PER_SHARD / 4);
        for (_, _, key) in evicted.iter() {
            self.counts.remove(key);
            self.due.remove(key);
        }
    }

    fn take_update(&mut self, key: u128) -> Update {
        self.due.remove(&key);
        let count = self.entry(key);
        let mut update = Update {
            key,
            max: count.capacity,
            cached_amount: count.amount - count.unsent.unwrap_or_default(),
            cached_rate: count.rate,
            quota: count.quota.clone(),
            ..Update::default()
        };
        if let Some(unsent) = count.unsent.take() {
            update.rate = Some(count.rate);
            update.added = unsent;
        }
        if take(&mut count.needs_restore) {
            update.rate = Some(count.rate);
            update.floor = update.cached_amount;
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

/// Operations on the request path.
impl Counts {
    fn shard(&self, key: u128) -> MutexGuard<'_, Shard> {
        self.shards[key as usize % SHARDS].lock()
    }

    pub(crate) fn amount(&self, key: u128) -> f64 {
        self.shard(key).entry(key).amount
    }

    pub(crate) fn rate(&self, key: u128) -> Option<f64> {
        self.shard(key).counts.get(&key).map(|count| count.rate)
    }

    /// Returns whether the cached count is fresh enough to use, and schedules a refresh if one is
    /// due.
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

    /// Raises a count to a locally stored amount that Redis may be missing. This applies at most
    /// once per count.
    pub(crate) fn import_stored(&self, key: u128, rate: f64, amount: f64) {
        let mut shard = self.shard(key);
        if amount <= 0.0 {
            return;
        }
        let count = shard.entry(key);
        if count.has_imported {
            return;
        }
        count.has_imported = true;
        count.amount = count.amount.max(amount);
        count.rate = rate;
        count.needs_restore = true;
        shard.due.insert(key);
    }

    /// Charges a budget, and returns the previous amount.
    pub(crate) fn charge(&self, charge: Charge) -> f64 {
        let mut shard = self.shard(charge.account);
        let count = shard.entry(charge.account);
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

    /// Grants tokens from the local copy of a bucket, without contacting Redis.
    pub(crate) fn grant_locally(&self, claim: &Claim) -> Grant {
        let mut shard = self.shard(claim.bucket);
        let count = shard.entry(claim.bucket);
        let returned = claim.returned.unwrap_or_default() as f64 * claim.interval as f64;
        count.amount = (count.amount - returned).max(0.0);
        count.unsent = count.unsent.map(|unsent| (unsent - returned).max(0.0));
        let tokens = build_grant(claim, 0, count.amount)
            .remaining
            .min(claim.needed);
        if tokens == 0 {
            return build_grant(claim, 0, count.amount);
        }
        count.rate = BUCKET_RATE;
        count.capacity = Some(claim.capacity as f64);
        count.add(tokens as f64 * claim.interval as f64);
        let granted = build_grant(claim, tokens, count.amount);
        shard.due.insert(claim.bucket);
        granted
    }
}

/// Operations on calendar quotas, whose counts do not decay.
impl Counts {
    pub(crate) fn pinned(&self) -> usize {
        self.pinned.load(Relaxed)
    }

    /// Returns a quota's usage, including locally stored usage that has not been added to Redis
    /// yet.
    pub(crate) fn quota_used(&self, key: u128) -> f64 {
        let mut shard = self.shard(key);
        let count = shard.entry(key);
        let Some(quota) = &count.quota else {
            return count.amount;
        };
        let sent = count.amount - count.unsent.unwrap_or_default();
        count.amount + (quota.stored_usage - quota.imported_usage.unwrap_or(sent)).max(0.0)
    }

    pub(crate) fn open_quota(&self, key: u128, period: CalendarPeriod, stored_usage: f64) {
        let mut shard = self.shard(key);
        shard.has_quotas = true;
        shard.entry(key).quota(period).stored_usage = stored_usage;
    }

    pub(crate) fn charge_quota(&self, key: u128, period: CalendarPeriod, charge: UsageCharge<'_>) {
        let mut shard = self.shard(key);
        shard.has_quotas = true;
        let count = shard.entry(key);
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
            plan: charge.plan.cloned(),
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

    /// Schedules the counts in one usage report partition to be sent again.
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

    /// Drops the counts of closed periods, except for usage that the server's report may still
    /// lack.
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

/// Batch synchronization. Every update must be passed to [`Self::confirm`] or [`Self::requeue`],
/// unless Redis applied it and only the reply was lost.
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
            // This claim returns tokens, so the amount in Redis can legitimately fall below the
            // cached one. Clear `cached_amount`, so that the script does not mistake that for an
            // eviction. After a real eviction, the limit's account is restored separately.
            update.cached_amount = 0.0;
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

    /// Adopts the amount from Redis, preserving local charges made since the batch was sent.
    pub(crate) fn confirm(&self, key: u128, result: UpdateResult) {
        let mut shard = self.shard(key);
        let count = shard.entry(key);
        count.amount = result.amount + count.unsent.unwrap_or_default();
        count.read_at = Some(count.updated_at);
        if let Some(quota) = &mut count.quota {
            quota.imported_usage = result.imported_usage;
        }
        if count.unsent.is_none() {
            count.rate = result.rate;
        }
    }

    /// Queues an update again after Redis failed to apply it.
    pub(crate) fn requeue(&self, update: &Update) {
        if update.rate.is_none() {
            return;
        }
        let mut shard = self.shard(update.key);
        let Some(count) = shard.counts.get_mut(&update.key) else {
            return;
        };
        if count.amount > 0.0 {
            *count.unsent.get_or_insert_default() += update.added;
            count.needs_restore |= update.floor > 0.0;
            shard.due.insert(update.key);
        }
    }

    /// Schedules all counts to be restored after Redis has lost data.
    pub(crate) fn schedule_restore(&self) {
        let now = Instant::now();
        for shard in &self.shards {
            let Shard { counts, due, .. } = &mut *shard.lock();
            for (key, count) in counts {
                if count.amount_at(now) > 0.0 {
                    count.needs_restore = true;
                    due.insert(*key);
                }
            }
        }
    }
}

/// Builds the grant for a claim that received `tokens` and left its bucket at `amount`.
pub(crate) fn build_grant(claim: &Claim, tokens: u64, amount: f64) -> Grant {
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

    const ACCOUNT: u128 = 7;

    fn spend(counts: &Counts, account: u128, amount: f64) {
        counts.charge(Charge::new(account, 1.0, amount, f64::INFINITY));
    }

    fn confirm(counts: &Counts, key: u128, amount: f64) {
        counts.confirm(
            key,
            UpdateResult {
                amount,
                rate: 1.0,
                tokens: 0,
                report_created_at: 0,
                imported_usage: None,
            },
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_charge_during_a_batch_goes_into_the_next_one() {
        let counts = Counts::default();
        spend(&counts, ACCOUNT, 10.0);
        assert_eq!(counts.take_update(ACCOUNT).added, 10.0);
        spend(&counts, ACCOUNT, 5.0);
        confirm(&counts, ACCOUNT, 110.0);
        assert_eq!(counts.amount(ACCOUNT), 115.0);
        assert_eq!(counts.take_update(ACCOUNT).added, 5.0);
        assert!(!counts.has_due());
    }

    #[tokio::test(start_paused = true)]
    async fn a_restored_amount_raises_a_known_count_once() {
        let counts = Counts::default();
        confirm(&counts, ACCOUNT, 150.0);
        counts.import_stored(ACCOUNT, 1.0, 750.0);
        assert_eq!(counts.take_update(ACCOUNT).floor, 750.0);
        confirm(&counts, ACCOUNT, 20.0);
        counts.import_stored(ACCOUNT, 1.0, 750.0);
        assert_eq!(counts.amount(ACCOUNT), 20.0);
    }

    #[tokio::test(start_paused = true)]
    async fn usage_that_decays_during_an_outage_is_not_sent() {
        let counts = Counts::default();
        spend(&counts, ACCOUNT, 100.0);
        let failed = counts.take_update(ACCOUNT);
        advance(Duration::from_secs(60)).await;
        counts.requeue(&failed);
        assert_eq!(counts.take_update(ACCOUNT).added, 40.0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_budget_in_use_is_read_before_requests_must_wait() {
        let counts = Counts::default();
        assert!(!counts.is_current(ACCOUNT));
        confirm(&counts, ACCOUNT, 0.0);
        assert!(counts.is_current(ACCOUNT) && !counts.has_due());
        advance(2 * REFRESH_AGE).await;
        assert!(counts.is_current(ACCOUNT) && counts.has_due());
        advance(MAX_AGE).await;
        assert!(!counts.is_current(ACCOUNT));
    }

    #[test]
    fn unsent_usage_of_a_closed_day_leaves_room_for_new_accounts() {
        let counts = Counts::default();
        let day = CalendarPeriod::containing(Period::Day, 0);
        let charge = UsageCharge {
            key: ACCOUNT,
            amount: 3.0,
            limit: 9.0,
            plan: None,
            at: 0,
            owner: &|| AccountOwner::Shared,
        };
        counts.charge_quota(ACCOUNT, day, charge);
        for unsent in [3.0, 0.0] {
            counts.drop_closed(day.end + 60, &[]);
            assert_eq!(counts.pinned(), 0);
            assert_eq!(counts.take_update(ACCOUNT).added, unsent);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_keys_evicts_no_unsent_amount() {
        let counts = Counts::default();
        spend(&counts, ACCOUNT, 1.0);
        for other in 1..5000 {
            confirm(&counts, ACCOUNT + other * SHARDS as u128, 1000.0);
        }
        assert!(counts.shard(ACCOUNT).counts.len() <= KEYS_PER_SHARD);
        assert_eq!(counts.take_update(ACCOUNT).added, 1.0);
    }
}
