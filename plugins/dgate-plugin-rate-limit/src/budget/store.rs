//! Selects the storage backend for a budget's usage: Redis if `counters` is configured and the
//! scope is `cluster`, and otherwise the replicated journal.

use super::accounts::AccountRef;
use super::journal::{Journal, JournalKind, Journals};
use crate::config::Scope;
use dgate_core::quota::{Charge, Quota};
use dgate_core::{BoxError, BoxFuture, Setup};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct AccountStore {
    journal: Arc<Journal>,
    /// Keeps the registry alive so that later plugin entries share the journal.
    _journals: Arc<Journals>,
    /// Provides the Redis store. Empty with `scope: node`.
    quota: Quota,
}

impl AccountStore {
    pub(super) fn new(scope: Scope, kind: JournalKind, setup: &Setup) -> Result<Self, BoxError> {
        let quota = match scope {
            Scope::Cluster => setup.quota.clone(),
            Scope::Node => Quota::default(),
        };
        let journals = setup.shared(|| Ok(Journals::default()))?;
        Ok(Self {
            journal: journals.open(kind, setup)?,
            _journals: journals,
            quota,
        })
    }

    /// The id of this node, in a cluster.
    pub(super) fn node(&self) -> Option<u64> {
        self.journal.node()
    }

    /// Converts a journal key to this store's key, or back. Redis keys are bitwise inverted: on a
    /// standalone gateway, a `node` and a `cluster` limit would otherwise have equal keys, and a
    /// request would be charged to only one of them.
    pub(super) fn convert_key(&self, key: u128) -> u128 {
        if self.quota.store().is_some() {
            !key
        } else {
            key
        }
    }

    /// Returns a future that reloads the account from Redis, if the local copy is stale.
    pub(super) fn reload_if_stale(&self, account: AccountRef) -> Option<BoxFuture<()>> {
        let redis = self.quota.store()?;
        if redis.is_current(account.key) {
            return None;
        }
        // The journal holds the usage from before `counters` was configured.
        let spent_earlier = self.journal.spent(self.convert_key(account.key));
        Some(redis.load(account.key, account.rate, spent_earlier))
    }

    /// Returns the amount spent, as known to this node.
    pub(super) fn spent(&self, key: u128) -> f64 {
        match self.quota.store() {
            Some(redis) => redis.spent(key),
            None => self.journal.spent(key),
        }
    }

    /// The rate at which an account currently refills, if it exists.
    pub(super) fn rate(&self, key: u128) -> Option<f64> {
        match self.quota.store() {
            Some(redis) => redis.rate(key),
            None => self.journal.rate(key),
        }
    }

    /// The journal, unless the accounts are in Redis.
    pub(super) fn journal(&self) -> Option<&Journal> {
        self.quota.store().is_none().then_some(&*self.journal)
    }

    /// Charges `amount` and applies the account's current rate. Returns the amount spent before.
    pub(super) fn charge(&self, to: AccountRef, amount: f64) -> f64 {
        match self.quota.store() {
            Some(redis) => redis.charge(Charge::new(to.key, to.rate, amount, f64::INFINITY)),
            None => self.journal.charge(to, amount),
        }
    }
}
