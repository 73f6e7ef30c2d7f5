//! The *backlog*: the changes that Redis may lack when a gateway stops. The gateway leaves it in a
//! file, and the next process on the same storage sends it.
//!
//! Each batch of a backlog has its own gateway ID, under which Redis records the last applied
//! sequence number. A batch therefore counts once, even if its reply is lost or the sender crashes.
//! The batch that was in flight keeps the ID of its gateway for the same reason.

use crate::batch::{Batch, QuotaCount, Reply, Update, session_key};
use dgate_core::BoxError;
use dgate_core::internal::quota::{CalendarPeriod, UsageRow, unix_seconds};
use dgate_core::quota::Period;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::timeout;

/// This is a stored format.
#[derive(Serialize, Deserialize)]
pub(crate) struct Backlog {
    /// In seconds since 1970.
    saved_at: u64,
    /// In the order of sending, because the cached amounts of a batch include the earlier batches.
    batches: Vec<SavedBatch>,
}

/// The progress of a gateway's batches in Redis.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct SessionPosition {
    pub(crate) gateway_id: u64,
    /// The last sequence number that was used.
    pub(crate) sequence: u64,
    /// The batch has been applied if Redis reports a higher number.
    pub(crate) last_confirmed: u64,
}

#[derive(Serialize, Deserialize)]
struct SavedBatch {
    position: SessionPosition,
    updates: Vec<SavedUpdate>,
}

/// An [`Update`] without its claim, for which no request waits any more.
#[derive(Serialize, Deserialize)]
struct SavedUpdate {
    key: u128,
    rate: f64,
    added: f64,
    max: Option<f64>,
    cached_amount: f64,
    /// Whether Redis is known to have lost `cached_amount`.
    needs_restore: bool,
    quota: Option<SavedQuota>,
}

/// See [`QuotaCount`].
#[derive(Serialize, Deserialize)]
struct SavedQuota {
    unit: Period,
    start: u64,
    row: Option<UsageRow>,
    stored_usage: f64,
    imported_usage: Option<f64>,
}

impl Backlog {
    pub(crate) fn new() -> Self {
        Self {
            saved_at: unix_seconds(),
            batches: Vec::new(),
        }
    }

    /// Adds the updates that change a count as one batch.
    pub(crate) fn push(&mut self, position: SessionPosition, updates: Vec<Update>) {
        let updates: Vec<_> = updates.into_iter().filter_map(SavedUpdate::new).collect();
        if !updates.is_empty() {
            self.batches.push(SavedBatch { position, updates });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Sends the batches that Redis has not applied yet.
    pub(crate) async fn submit(&self, sender: &mut BacklogSender<'_>) -> Result<(), BoxError> {
        for SavedBatch { position, updates } in &self.batches {
            let now = unix_seconds();
            let elapsed = now.saturating_sub(self.saved_at) as f64;
            let updates: Vec<_> = updates
                .iter()
                .filter_map(|saved| saved.to_update(elapsed, now))
                .collect();
            let last_received = sender.last_received(position.gateway_id).await?;
            // The empty batch makes Redis reject an earlier attempt that is still on its way.
            let mut batch = Batch {
                gateway_id: position.gateway_id,
                sequence: last_received.max(position.sequence) + 1,
                last_confirmed: 0,
                updates: &[],
                now,
            };
            if sender.send(&batch).await?.last_applied <= position.last_confirmed {
                batch.sequence += 1;
                batch.updates = &updates;
                sender.send(&batch).await?;
            }
        }
        Ok(())
    }
}

impl SavedUpdate {
    /// Returns `None` if the update only reads or claims.
    fn new(update: Update) -> Option<Self> {
        let rate = update.rate?;
        let needs_restore = update.floor > 0.0;
        if update.added <= 0.0 && !needs_restore {
            return None;
        }
        Some(Self {
            key: update.key,
            rate,
            added: update.added,
            max: update.max,
            cached_amount: update.cached_amount,
            needs_restore,
            quota: update.quota.map(|quota| SavedQuota {
                unit: quota.period.unit,
                start: quota.period.start,
                row: quota.row,
                stored_usage: quota.stored_usage,
                imported_usage: quota.imported_usage,
            }),
        })
    }

    /// Applies the decay of `elapsed` seconds. Returns `None` if nothing is left to count.
    fn to_update(&self, elapsed: f64, now: u64) -> Option<Update> {
        let total = self.cached_amount + self.added - elapsed * self.rate;
        let quota = self.quota.as_ref().map(|saved| QuotaCount {
            period: CalendarPeriod::containing(saved.unit, saved.start),
            row: saved.row.clone(),
            counts_towards_limit: false,
            stored_usage: saved.stored_usage,
            imported_usage: saved.imported_usage,
        });
        let has_expired = |quota: &QuotaCount| quota.period.expiry() <= now;
        if total <= 0.0 || quota.as_ref().is_some_and(has_expired) {
            return None;
        }
        let added = self.added.min(total);
        let cached_amount = total - added;
        Some(Update {
            key: self.key,
            rate: Some(self.rate),
            floor: if self.needs_restore {
                cached_amount
            } else {
                0.0
            },
            added,
            max: self.max,
            cached_amount,
            cached_rate: self.rate,
            quota: quota.map(Box::new),
            ..Update::default()
        })
    }
}

/// Sends a backlog over the gateway's connection.
pub(crate) struct BacklogSender<'a> {
    pub(crate) connection: MultiplexedConnection,
    pub(crate) prefix: &'a str,
    pub(crate) timeout: Duration,
}

impl BacklogSender<'_> {
    /// Reads the highest sequence number that Redis has received under a gateway ID.
    async fn last_received(&mut self, gateway_id: u64) -> Result<u64, BoxError> {
        let mut command = redis::cmd("GET");
        command.arg(session_key(self.prefix, gateway_id));
        let session: Option<String> = redis::from_redis_value(self.query(&command).await?)?;
        let number = session.and_then(|session| session.split(' ').next()?.parse().ok());
        Ok(number.unwrap_or_default())
    }

    async fn send(&mut self, batch: &Batch<'_>) -> Result<Reply, BoxError> {
        let command = batch.command(self.prefix);
        Ok(Reply::from_value(self.query(&command).await?)?)
    }

    async fn query(&mut self, command: &Cmd) -> Result<Value, BoxError> {
        let reply = timeout(self.timeout, command.query_async(&mut self.connection)).await;
        Ok(reply.map_err(|_| "Redis has not replied within `counters.timeout`")??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_budget_decays_while_no_gateway_runs() {
        let text = r#"{"key":7,"rate":1.0,"added":30.0,"max":null,"cached_amount":20.0,"needs_restore":false,"quota":null}"#;
        let saved: SavedUpdate = serde_json::from_str(text).unwrap();
        let after = |seconds| {
            let update = saved.to_update(seconds, 0)?;
            Some((update.cached_amount, update.added))
        };
        assert_eq!(after(5.0), Some((15.0, 30.0)));
        assert_eq!(after(40.0), Some((0.0, 10.0)));
        assert_eq!(after(50.0), None);
    }
}
