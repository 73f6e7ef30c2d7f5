//! Encodes the arguments and decodes the reply of `batch.lua`, the Redis script that updates a
//! batch of rate limit counters, called *counts*.
//!
//! For calendar quotas, the script also maintains the *usage report*: Redis hashes with one entry
//! (*row*) per consumer account. Usage that a gateway recorded locally before it used Redis is
//! imported into the count once.
//!
//! Each gateway gives its batches sequence numbers, and Redis stores the last one that it applied.
//! The gateway uses that number to determine whether a batch with a lost reply was applied, and
//! whether Redis has lost data.

use dgate_core::internal::quota::{CalendarPeriod, UsageRow, key_partition};
use dgate_core::quota::{AccountOwner, Claim};
use redis::{Cmd, ParsingError, Value};

/// The script is sent with every batch, so it does not depend on a server's or proxy's script
/// cache.
const SCRIPT: &str = include_str!("batch.lua");

/// How long the count of a quota outlives its period, for gateways whose clocks are behind.
const QUOTA_TTL_MARGIN_SECONDS: u64 = 600;

/// Additional state for a calendar quota's count.
#[derive(Clone, Debug)]
pub(crate) struct QuotaCount {
    pub(crate) period: CalendarPeriod,
    /// The usage report row, set once this gateway has charged the account. Redis stores it
    /// prefixed with the amount.
    pub(crate) row: Option<UsageRow>,
    /// Whether the count is included in the gateway's limit on accounts. Cleared when the period
    /// closes.
    pub(crate) counts_towards_limit: bool,
    /// The account's usage in local storage, recorded before `counters` was enabled or restored
    /// from a backup.
    pub(crate) stored_usage: f64,
    /// How much of that locally stored usage has already been added to the count in Redis, if
    /// known.
    pub(crate) imported_usage: Option<f64>,
}

impl QuotaCount {
    /// Returns whether the local copy is exempt from eviction until the period ends.
    pub(crate) fn is_pinned(&self) -> bool {
        self.row
            .as_ref()
            .is_some_and(|row| row.owner != AccountOwner::Client)
    }

    /// Whether this gateway can write the count's row in the usage report.
    pub(crate) fn has_report_row(&self) -> bool {
        let owner = self.row.as_ref().map(|row| &row.owner);
        self.period.is_reported() && matches!(owner, Some(AccountOwner::Consumer(_)))
    }

    fn report_row(&self) -> Option<String> {
        if !self.has_report_row() {
            return None;
        }
        serde_json::to_string(&self.row).ok()
    }
}

/// The key of the hash that contains one partition of the usage report.
pub(crate) fn report_key(prefix: &str, period: CalendarPeriod, partition: usize) -> String {
    format!("{prefix}usage:{}:{partition}", period.name())
}

/// The key under which Redis records a gateway's last received and last applied sequence numbers.
pub(crate) fn session_key(prefix: &str, gateway_id: u64) -> String {
    format!("{prefix}gateway:{gateway_id:016x}")
}

/// Parses a usage report value of the form `<amount> <JSON row>`.
pub(crate) fn parse_report_row(value: &str) -> Option<UsageRow> {
    let (used, row) = value.split_once(' ')?;
    let mut row: UsageRow = serde_json::from_str(row).ok()?;
    row.used = used.parse().ok()?;
    Some(row)
}

/// Parses a usage report value of the form `<count key>=<imported usage>`.
pub(crate) fn parse_imported_usage(value: &str) -> Option<(u128, f64)> {
    let (key, amount) = value.split_once('=')?;
    Some((u128::from_str_radix(key, 16).ok()?, amount.parse().ok()?))
}

/// The operations on one count, which Redis applies in field order. The default only reads the
/// count.
///
/// A count is an amount that decays at a constant rate: a budget's spending, or the time until a
/// token bucket is full.
#[derive(Clone, Debug, Default)]
pub(crate) struct Update {
    pub(crate) key: u128,
    /// The new decay rate per second.
    pub(crate) rate: Option<f64>,
    /// The minimum to which the amount is raised.
    pub(crate) floor: f64,
    /// The amount to add.
    pub(crate) added: f64,
    /// `added` does not raise the amount above this.
    pub(crate) max: Option<f64>,
    /// Reserves up to `needed + spare` tokens.
    pub(crate) claim: Claim,
    /// The last known amount and rate, used to restore a count that Redis has evicted.
    pub(crate) cached_amount: f64,
    pub(crate) cached_rate: f64,
    pub(crate) quota: Option<Box<QuotaCount>>,
}

impl Update {
    pub(crate) fn changes_report(&self) -> bool {
        self.added > 0.0
            && self
                .quota
                .as_ref()
                .is_some_and(|quota| quota.has_report_row())
    }
}

/// A count after its [`Update`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct UpdateResult {
    pub(crate) amount: f64,
    pub(crate) rate: f64,
    pub(crate) tokens: u64,
    /// When the hash with the count's report row was created, or 0 if that is unknown.
    pub(crate) report_created_at: u64,
    /// See [`QuotaCount::imported_usage`].
    pub(crate) imported_usage: Option<f64>,
}

/// One invocation of `batch.lua`.
pub(crate) struct Batch<'a> {
    /// The random id of this process.
    pub(crate) gateway_id: u64,
    /// The sequence number. Redis rejects batches that arrive out of order.
    pub(crate) sequence: u64,
    /// The last batch known to be applied. If Redis has lost that batch, it applies no updates.
    pub(crate) last_confirmed: u64,
    pub(crate) updates: &'a [Update],
    /// The current Unix time in seconds.
    pub(crate) now: u64,
}

impl Batch<'_> {
    /// Builds the `EVAL` command. `prefix` is prepended to all Redis keys.
    pub(crate) fn command(&self, prefix: &str) -> Cmd {
        let gateway = format!("{:016x}", self.gateway_id);
        let mut keys = vec![
            format!("{prefix}gateways"),
            session_key(prefix, self.gateway_id),
        ];
        for update in self.updates {
            keys.push(format!("{prefix}count:{:032x}", update.key));
        }
        // Lua counts from 1, so 0 stands for no key.
        let mut report_indexes = vec![0_usize; self.updates.len()];
        for (update, index) in self.updates.iter().zip(&mut report_indexes) {
            if let Some(quota) = &update.quota
                && quota.period.is_reported()
            {
                keys.push(report_key(prefix, quota.period, key_partition(update.key)));
                *index = keys.len();
            }
        }
        let mut command = redis::cmd("EVAL");
        command.arg(SCRIPT).arg(keys.len()).arg(keys);
        command
            .arg(gateway)
            .arg(self.sequence)
            .arg(self.last_confirmed);
        for (update, report_index) in self.updates.iter().zip(report_indexes) {
            match update.rate {
                Some(rate) => command.arg(rate),
                None => command.arg("same"),
            };
            let claim = &update.claim;
            command
                .arg(update.floor)
                .arg(update.added)
                .arg(update.max.unwrap_or(f64::MAX))
                .arg(claim.capacity)
                .arg(claim.interval.max(1))
                .arg(claim.needed.saturating_add(claim.spare))
                .arg(claim.returned.unwrap_or_default())
                .arg(update.cached_amount)
                .arg(update.cached_rate);
            match &update.quota {
                Some(quota) => command
                    .arg(self.millis_until(quota.period.end + QUOTA_TTL_MARGIN_SECONDS))
                    .arg(report_index)
                    .arg(self.millis_until(quota.period.expiry()))
                    .arg(quota.stored_usage)
                    .arg(
                        quota
                            .imported_usage
                            .map_or(String::new(), |amount| amount.to_string()),
                    )
                    .arg(quota.report_row().unwrap_or_default()),
                // The same six quota arguments as above, all unset.
                None => command
                    .arg("")
                    .arg(report_index)
                    .arg("")
                    .arg(0)
                    .arg("")
                    .arg(""),
            };
        }
        command
    }

    fn millis_until(&self, time: u64) -> u64 {
        time.saturating_sub(self.now).max(1) * 1000
    }
}

/// The decoded result of `batch.lua`.
pub(crate) struct Reply {
    /// The sequence number of this gateway's last previously applied batch, or 0.
    pub(crate) last_applied: u64,
    /// The sequence number of this gateway's last previously received batch, or 0.
    pub(crate) last_received: u64,
    /// The number of gateways that use the prefix.
    pub(crate) gateway_count: u64,
    /// One result for each update, in order.
    pub(crate) counts: Vec<UpdateResult>,
    /// Why the usage report was not updated, or empty.
    pub(crate) report_error: String,
}

impl Reply {
    pub(crate) fn from_value(value: Value) -> Result<Self, ParsingError> {
        let (last_applied, gateway_count, rows, report_error, last_received): (
            u64,
            u64,
            Vec<Value>,
            String,
            u64,
        ) = redis::from_redis_value(value)?;
        let mut counts = Vec::with_capacity(rows.len());
        for row in rows {
            let (amount, rate, tokens, report_created_at, imported_usage) =
                redis::from_redis_value(row)?;
            counts.push(UpdateResult {
                amount,
                rate,
                tokens,
                report_created_at,
                imported_usage,
            });
        }
        Ok(Self {
            last_applied,
            last_received,
            gateway_count,
            counts,
            report_error,
        })
    }
}
