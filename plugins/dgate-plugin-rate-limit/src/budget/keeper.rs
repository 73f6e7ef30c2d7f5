//! Chooses where the spent amounts of a budget are stored: in the Redis server of `counters` for `scope: cluster`, and
//! otherwise in the replicated records of the plugin.

use super::accounts::AccountRef;
use super::journal::{Journal, JournalKind, Journals};
use crate::config::Scope;
use dgate_core::quota::{Charge, Quota};
use dgate_core::{BoxError, BoxFuture, Setup};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Keeper {
    journal: Arc<Journal>,
    /// Keeps the list alive in which later entries find the journal.
    _journals: Arc<Journals>,
    /// It has no store with `scope: node`.
    quota: Quota,
}

impl Keeper {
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

    /// Converts a key of the journal to that of this keeper, and back. Without a cluster, both scopes have the same key
    /// in the journal, but a request must pay into both accounts if one is in the store.
    pub(super) fn convert_key(&self, key: u128) -> u128 {
        if self.quota.store().is_some() {
            !key
        } else {
            key
        }
    }

    /// What a decision about the account must wait for, if anything.
    pub(super) fn renew(&self, account: AccountRef) -> Option<BoxFuture<()>> {
        let store = self.quota.store()?;
        if store.is_current(account.key) {
            return None;
        }
        // The journal has what was spent before the gateway got `counters`.
        let spent_earlier = self.journal.spent(self.convert_key(account.key));
        Some(store.load(account.key, account.rate, spent_earlier))
    }

    /// What is spent, as far as this node knows.
    pub(super) fn spent(&self, key: u128) -> f64 {
        match self.quota.store() {
            Some(store) => store.spent(key),
            None => self.journal.spent(key),
        }
    }

    /// The rate at which an account currently refills, if it exists.
    pub(super) fn rate(&self, key: u128) -> Option<f64> {
        match self.quota.store() {
            Some(store) => store.rate(key),
            None => self.journal.rate(key),
        }
    }

    /// The journal, unless the accounts are in Redis.
    pub(super) fn journal(&self) -> Option<&Journal> {
        self.quota.store().is_none().then_some(&*self.journal)
    }

    /// Adds an amount, and applies the account's current rate. Returns what was spent before.
    pub(super) fn charge(&self, to: AccountRef, amount: f64) -> f64 {
        match self.quota.store() {
            Some(store) => store.charge(Charge::new(to.key, to.rate, amount, f64::INFINITY)),
            None => self.journal.charge(to, amount),
        }
    }
}
