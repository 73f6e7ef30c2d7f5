//! Locates, reads and charges a budget's per-key usage accounts. Time windows store their accounts
//! in the [`AccountStore`], and calendar quotas in a [`Meter`].
//!
//! Amounts are never subtracted, because nodes and backups merge them by their maximum. A reset
//! instead increments a counter that is part of the consumer's key, which opens a new account and
//! leaves the recorded usage alone.
//!
//! A *fixed window* allows every key the same number of requests. Several such plugin entries can
//! differ only in `limit`, so their account names include their position in the plugin list. When
//! entries are reordered, usage is carried over from the previous position.

use super::accounts::{AccountRef, is_same_rate};
use super::allowance::Allowance;
use super::journal::JournalKind;
use super::key_cache::{self, StoredKeys};
use super::store::AccountStore;
use crate::config::{Count, RateLimitConfig, Scope};
use dgate_core::consumer::IdentitySource;
use dgate_core::exchange::Identity;
use dgate_core::key::KeyHasher;
use dgate_core::quota::{AccountOwner, Meter, UsageLabel};
use dgate_core::{BoxError, BoxFuture, Exchange, Key, Setup};
use http::HeaderMap;
use std::borrow::Cow;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

/// Distinguishes the key of a reset counter from the key of its account.
const RESET_COUNTER: u128 = 1 << 127;

/// How many similar plugin entries a fixed window can move past in its list and still keep its
/// counts.
const MAX_POSITION_SHIFT: usize = 3;

/// What an account retains from before a configuration change.
#[derive(Default)]
pub(super) struct Carryover {
    /// The usage counted at the plugin entry's previous list position, if it is higher.
    pub(super) moved_usage: Option<f64>,
    /// The refill rate of an earlier, higher limit, which applies while usage exceeds the new
    /// burst.
    pub(super) excess_rate: Option<f64>,
}

/// The keys needed to locate a request's current account.
#[derive(Clone, Copy)]
pub(super) struct AccountLocator {
    /// The account before any reset.
    pub(super) original: AccountRef,
    /// Counts the resets of a consumer's account.
    resets: Option<AccountRef>,
}

/// The usage accounts of one configured limit.
#[derive(Debug)]
pub(super) struct BudgetAccounts {
    /// Identifies the accounts. It is part of their stored keys, so it must not change between
    /// releases.
    pub(super) name: String,
    /// Replaces `name` for requests without a consumer, so that a quota without `by` uses the same
    /// accounts for them as one with `by: client_ip`.
    address_name: Option<String>,
    /// The names that a fixed window would have at nearby positions in its list.
    nearby_names: Vec<String>,
    /// The position of a fixed window among the similar entries of its list.
    ordinal: usize,
    namespace: String,
    /// The limit's location in the configuration, as shown in logs and the Admin API.
    pub(super) place: String,
    pub(super) keys: KeyHasher,
    /// Set for a calendar quota.
    pub(super) meter: Option<Meter>,
    store: AccountStore,
    /// The group of accounts that share an eviction limit.
    pool: u32,
    cache_seed: RandomState,
    /// Separates the cached keys of budgets with `by: global`, whose request keys are all 0.
    cache_salt: u64,
    scope: Scope,
    count: Count,
    has_long_window: bool,
}

impl BudgetAccounts {
    pub(super) fn new(config: &RateLimitConfig, setup: &Setup) -> Result<Self, BoxError> {
        let mut name = stored_name(config, setup);
        let mut nearby_names = Vec::new();
        let mut ordinal = 0;
        if config.is_fixed_window() && config.zone.is_none() {
            // The limit is not part of the name, because a count must survive a changed limit.
            ordinal = setup.ordinal(&name);
            let nearby = ordinal.saturating_sub(MAX_POSITION_SHIFT)..=ordinal + MAX_POSITION_SHIFT;
            nearby_names.extend(
                nearby
                    .filter(|other| *other != ordinal)
                    .map(|other| format!("{name} #{other}")),
            );
            name = format!("{name} #{ordinal}");
        }
        let (journal, pool) = if config.is_fixed_window() {
            (JournalKind::FixedWindows, super::stable_hash(&name) as u32)
        } else {
            (JournalKind::Budgets, 0)
        };
        let is_shared = config.scope == Scope::Cluster;
        let meter = config
            .period
            .map(|period| setup.quota.meter(period, is_shared));
        let address_name = config
            .is_quota_with_default_key()
            .then(|| stored_name(&config.clone().by(Key::ClientIp), setup));
        Ok(Self {
            name,
            address_name,
            nearby_names,
            ordinal,
            namespace: setup.namespace.clone(),
            pool,
            cache_seed: RandomState::new(),
            cache_salt: RandomState::new().hash_one("salt"),
            place: config.display_location(setup),
            keys: KeyHasher::new(config.by.clone()),
            meter: meter.transpose()?,
            store: AccountStore::new(config.scope, journal, setup)?,
            scope: config.scope,
            count: config.count,
            has_long_window: config.has_long_window(),
        })
    }

    /// Returns the request's consumer, if the account belongs to the consumer or to its team.
    pub(super) fn consumer<'a>(&self, ctx: &'a Exchange) -> Option<&'a Identity> {
        let is_by_consumer = matches!(self.keys.by(), Key::Consumer | Key::Metadata(_));
        if !is_by_consumer || !ctx.is_authenticated() {
            return None;
        }
        ctx.identity()
    }

    /// Returns the team whose account a consumer uses, if any.
    pub(super) fn team(&self, consumer: &Identity) -> Option<Identity> {
        let Key::Metadata(field) = self.keys.by() else {
            return None;
        };
        let mut team = Identity::default();
        team.name = self.keys.by().team_name(consumer)?.into_owned();
        team.source = IdentitySource::Metadata(field.clone());
        Some(team)
    }

    /// Whether all clients use the same account.
    pub(super) fn is_shared_by_clients(&self) -> bool {
        matches!(self.keys.by(), Key::Route | Key::Global)
    }

    /// Computes the keys of the request's account and, for a consumer, its reset counter.
    pub(super) fn locator(
        &self,
        allowance: Allowance,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) -> AccountLocator {
        let consumer = self.consumer(ctx);
        let is_quota = self.meter.is_some();
        let node = self.store.node();
        let StoredKeys { shared, scoped } = self.stored_keys(node, ctx, headers);
        let key = match consumer {
            _ if !is_quota => self.store.convert_key(scoped),
            Some(consumer) => {
                let team = self.keys.by().team_name(consumer);
                Meter::consumer_key(scoped, team.as_deref().unwrap_or(&consumer.name))
            }
            None => scoped,
        };
        // Request counts in short windows are shared through leases instead.
        let is_shared =
            node.is_some() && self.scope == Scope::Cluster && self.count != Count::Requests;
        AccountLocator {
            original: AccountRef {
                key,
                rate: allowance.rate,
                pool: self.pool,
                is_persistent: is_shared || self.has_long_window,
            },
            resets: consumer.map(|_| AccountRef {
                key: self.store.convert_key(shared ^ RESET_COUNTER),
                rate: 0.0,
                pool: self.pool,
                is_persistent: true,
            }),
        }
    }

    /// Returns the request's hashed keys, using a thread-local cache. For quotas, external
    /// identities are kept separate from configured consumers with the same name.
    fn stored_keys(&self, node: Option<u64>, ctx: &Exchange, headers: &HeaderMap) -> StoredKeys {
        let is_quota = self.meter.is_some();
        // The members of a team can come from different sources.
        let source = self
            .consumer(ctx)
            .filter(|consumer| self.keys.by().team_name(consumer).is_none())
            .map(|consumer| &consumer.source);
        let external_source =
            source.filter(|source| is_quota && **source != IdentitySource::Declared);
        let source_hash = external_source.map_or(0, |source| self.cache_seed.hash_one(source));
        let context = self.cache_salt ^ source_hash ^ node.map_or(0, |node| !node);
        key_cache::get_or_compute(self.keys.of(ctx, headers) ^ u128::from(context), || {
            if let Some(name) = &self.address_name
                && !ctx.is_authenticated()
            {
                return self.hash_keys(name, ctx, headers);
            }
            let name = match external_source {
                Some(source) => Cow::Owned(format!("{} from {source}", self.name)),
                None => Cow::Borrowed(self.name.as_str()),
            };
            self.hash_keys(&name, ctx, headers)
        })
    }

    fn hash_keys(&self, name: &str, ctx: &Exchange, headers: &HeaderMap) -> StoredKeys {
        let shared = self.keys.shared(name, ctx, headers);
        let scoped = if self.has_keys_per_node() {
            let name = format!("{name} on {}", self.store.node().unwrap_or_default());
            self.keys.shared(&name, ctx, headers)
        } else {
            shared
        };
        StoredKeys { shared, scoped }
    }

    fn has_keys_per_node(&self) -> bool {
        self.scope == Scope::Node && (self.store.node().is_some() || self.meter.is_some())
    }

    /// An ID that is equal for all budgets that share these accounts.
    pub(super) fn id(&self) -> u64 {
        super::stable_hash((
            &self.name,
            self.has_keys_per_node(),
            self.store.journal().is_some(),
        ))
    }

    /// Returns false if no account has any spending. Keys are hashed, so the accounts of other
    /// budgets cannot always be excluded.
    pub(super) fn may_be_used(&self) -> bool {
        let Some(meter) = &self.meter else {
            return self
                .store
                .journal()
                .is_none_or(|journal| journal.has_pool(self.pool));
        };
        meter.may_have_account(&|owner| match owner {
            AccountOwner::Consumer(label) => {
                label.budget == self.place
                    && label.count == self.count.word()
                    && (self.namespace.is_empty() || label.namespace == self.namespace)
            }
            AccountOwner::Shared => self.is_shared_by_clients(),
            _ => !self.is_shared_by_clients(),
        })
    }

    /// Computes what a window's account carries over after its limit or list position changed.
    ///
    /// After a limit is lowered, usage above the new burst keeps decaying at the old rate, so a
    /// consumer waits about one window at most. The excess cannot simply be subtracted, because
    /// merging with another node's higher balance would restore it.
    pub(super) fn carryover(
        &self,
        locator: AccountLocator,
        account: AccountRef,
        burst: f64,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) -> Carryover {
        if self.meter.is_some() {
            return Carryover::default();
        }
        let rate = self.store.rate(account.key);
        let was_reset = account.key != locator.original.key;
        let is_up_to_date = match rate {
            // A matching rate is conclusive only for the first entry or after a reset. Another
            // entry may have moved away and back, in which case its account at this position is
            // outdated.
            Some(rate) => is_same_rate(rate, account.rate) && (self.ordinal == 0 || was_reset),
            None => was_reset,
        };
        if is_up_to_date {
            return Carryover::default();
        }
        let spent = self.store.spent(account.key);
        let moved_usage = self.spent_at_other_positions(account.rate, ctx, headers);
        Carryover {
            moved_usage: (moved_usage > spent).then_some(moved_usage),
            excess_rate: rate.filter(|rate| *rate > account.rate && spent > burst),
        }
    }

    /// Returns the highest usage among accounts at nearby list positions with the same refill rate.
    /// The rate identifies a moved entry without any record of the move, so this also works after a
    /// restart. With Redis, the entry's leases preserve its count instead.
    fn spent_at_other_positions(&self, rate: f64, ctx: &Exchange, headers: &HeaderMap) -> f64 {
        let Some(journal) = self.store.journal() else {
            return 0.0;
        };
        let amounts = self.nearby_names.iter().filter_map(|name| {
            let StoredKeys { shared, scoped } = self.hash_keys(name, ctx, headers);
            let key = key_after_resets(scoped, journal.spent(shared ^ RESET_COUNTER));
            journal.spent_with_rate(key, rate)
        });
        amounts.fold(0.0, f64::max)
    }

    /// Applies a carryover, and returns the account with the rate that it must keep.
    pub(super) fn apply_carryover(
        &self,
        mut account: AccountRef,
        carryover: &Carryover,
    ) -> AccountRef {
        account.rate = carryover.excess_rate.unwrap_or(account.rate);
        if let Some(moved_usage) = carryover.moved_usage
            && let Some(journal) = self.store.journal()
        {
            journal.raise(account, moved_usage);
        }
        account
    }

    /// Resolves a locator to its current account, taking resets into account.
    pub(super) fn account(&self, locator: AccountLocator) -> AccountRef {
        let resets = locator
            .resets
            .map_or(0.0, |counter| self.store.spent(counter.key));
        AccountRef {
            key: key_after_resets(locator.original.key, resets),
            ..locator.original
        }
    }

    /// Returns a future that reloads the account from Redis, if this node's copy is stale.
    pub(super) fn refresh(
        self: &Arc<Self>,
        locator: AccountLocator,
        account: AccountRef,
    ) -> Option<BoxFuture<()>> {
        let balance = self.refresh_balance(account);
        let Some(resets) = locator
            .resets
            .and_then(|counter| self.store.reload_if_stale(counter))
        else {
            return balance;
        };
        let this = self.clone();
        Some(Box::pin(async move {
            resets.await;
            let current = this.account(locator);
            let balance = if current.key == account.key {
                balance
            } else {
                this.refresh_balance(current)
            };
            if let Some(balance) = balance {
                balance.await;
            }
        }))
    }

    fn refresh_balance(&self, account: AccountRef) -> Option<BoxFuture<()>> {
        match &self.meter {
            Some(meter) => meter.refresh(account.key),
            None => self.store.reload_if_stale(account),
        }
    }

    /// Returns the amount spent, and switches a window's account to the request's refill rate.
    pub(super) fn spent(&self, account: AccountRef) -> f64 {
        match &self.meter {
            Some(meter) => meter.used(account.key),
            None => self.store.charge(account, 0.0),
        }
    }

    /// Returns the amount spent without modifying the account.
    pub(super) async fn inspect(self: &Arc<Self>, locator: AccountLocator) -> f64 {
        if let Some(refresh) = self.refresh(locator, self.account(locator)) {
            refresh.await;
        }
        self.peek(locator)
    }

    /// Like [`Self::inspect`], but reads only this node's copy.
    pub(super) fn peek(&self, locator: AccountLocator) -> f64 {
        let key = self.account(locator).key;
        match &self.meter {
            Some(meter) => meter.used(key),
            None => self.store.spent(key),
        }
    }

    pub(super) fn charge(
        &self,
        account: AccountRef,
        amount: f64,
        limit: f64,
        plan: Option<&Arc<str>>,
        owner: &dyn Fn() -> AccountOwner,
    ) {
        match &self.meter {
            Some(meter) => meter.add_with_plan(account.key, amount, limit, plan, owner),
            None => {
                self.store.charge(account, amount);
            }
        }
    }

    /// Resets a consumer's account. Returns false for other accounts.
    pub(super) async fn reset(&self, locator: AccountLocator) -> bool {
        let Some(counter) = locator.resets else {
            return false;
        };
        if let Some(reload) = self.store.reload_if_stale(counter) {
            reload.await;
        }
        self.store.charge(counter, 1.0);
        true
    }

    pub(super) fn owner(&self, ctx: &Exchange) -> AccountOwner {
        let consumer = self.consumer(ctx);
        let team = consumer.and_then(|consumer| self.team(consumer));
        match team.as_ref().or(consumer) {
            Some(consumer) => AccountOwner::Consumer(Arc::new(UsageLabel::from([
                ctx.route().map_or("", |route| &*route.namespace).to_owned(),
                consumer.name.clone(),
                consumer.source.to_string(),
                self.place.clone(),
                self.count.word().to_owned(),
            ]))),
            None if self.is_shared_by_clients() => AccountOwner::Shared,
            None => AccountOwner::Client,
        }
    }
}

fn key_after_resets(original: u128, resets: f64) -> u128 {
    original ^ (u128::from(resets as u64) << 64)
}

/// Builds [`BudgetAccounts::name`], without a position. Entries with the same name share their
/// accounts.
pub(super) fn stored_name(config: &RateLimitConfig, setup: &Setup) -> String {
    let place = match &config.zone {
        Some(zone) if config.is_fixed_window() => crate::zones::place(zone, config),
        Some(zone) => format!("zone/{zone}"),
        None => setup.place.clone(),
    };
    let span = match config.period {
        Some(period) => period.as_str().to_owned(),
        None => format!("{}{}", config.window.as_nanos(), config.unenforced_suffix()),
    };
    let count = config.count.word();
    format!("{} {place} {count} {} {span}", setup.namespace, config.by)
}
