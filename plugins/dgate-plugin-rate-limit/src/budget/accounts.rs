//! What each key has spent. Unlike a bucket of [GCRA](crate::gcra), an account holds an amount and not a time. So it
//! keeps its meaning when the limit changes, and has room for fractions and debts.

use crate::gcra::{KEYS_PER_SHARD, SHARDS};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};

/// An amount that falls evenly. Times are in seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Balance {
    pub(super) spent: f64,
    /// When it had this amount.
    pub(super) at: f64,
    /// How much it falls in a second.
    pub(super) rate: f64,
}

impl Balance {
    pub(super) fn spent_at(self, time: f64) -> f64 {
        let elapsed = (time - self.at).max(0.0);
        (self.spent - elapsed * self.rate).max(0.0)
    }

    /// When nothing is left of it.
    pub(super) fn end(self) -> f64 {
        self.at + self.spent / self.rate.max(f64::MIN_POSITIVE)
    }
}

/// Compares two rates, either of which may have been rounded in a stored record.
pub(super) fn is_same_rate(a: f64, b: f64) -> bool {
    (a - b).abs() <= a * 1e-12
}

/// A balance as a node tells it to the others.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Statement {
    #[serde(with = "hexadecimal")]
    pub(super) key: u128,
    pub(super) balance: Balance,
    /// The part of the balance that the node has not told before.
    pub(super) added: f64,
    #[serde(default)]
    pool: u32,
}

/// JSON numbers have too few digits for a key.
mod hexadecimal {
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(key: &u128, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{key:x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<u128, D::Error> {
        u128::from_str_radix(&String::deserialize(input)?, 16).map_err(de::Error::custom)
    }
}

/// The account of a request, with the terms of its limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct AccountRef {
    pub(super) key: u128,
    pub(super) rate: f64,
    /// Each pool has its own capacity, so a new account evicts only accounts of the same pool.
    pub(super) pool: u32,
    /// Whether it goes into the journal.
    pub(super) is_recorded: bool,
}

#[derive(Debug, Default)]
struct Account {
    balance: Balance,
    /// The balance before the rate last changed, for [`Accounts::balance_with_rate`].
    previous: Option<Box<Balance>>,
    pool: u32,
    is_recorded: bool,
    /// Whether this process has charged it.
    is_charged_here: bool,
    /// Set if the journal lacks the balance: the amount that this node has added.
    unrecorded: Option<f64>,
}

impl Account {
    fn set_balance(&mut self, balance: Balance) {
        if self.balance.spent > 0.0 && !is_same_rate(self.balance.rate, balance.rate) {
            self.previous = Some(Box::new(self.balance));
        }
        self.balance = balance;
    }
}

#[derive(Debug, Default)]
struct Shard {
    accounts: HashMap<u128, Account>,
    /// The number of accounts in each pool.
    sizes: BTreeMap<u32, usize>,
}

impl Shard {
    fn open(&mut self, key: u128, pool: u32, now: f64) -> &mut Account {
        let is_full = self
            .sizes
            .get(&pool)
            .is_some_and(|size| *size >= KEYS_PER_SHARD);
        if is_full && !self.accounts.contains_key(&key) {
            self.evict(pool, now);
        }
        self.accounts.entry(key).or_insert_with(|| {
            *self.sizes.entry(pool).or_default() += 1;
            Account {
                pool,
                ..Account::default()
            }
        })
    }

    /// Evicts at least the quarter of a full pool that is refilled first.
    fn evict(&mut self, pool: u32, now: f64) {
        let members = self
            .accounts
            .values()
            .filter(|account| account.pool == pool);
        let mut ends: Vec<f64> = members.map(|account| account.balance.end()).collect();
        let (_, end, _) = ends.select_nth_unstable_by(KEYS_PER_SHARD / 4, f64::total_cmp);
        let threshold = end.max(now);
        self.retain(|account| account.pool != pool || account.balance.end() > threshold);
    }

    fn retain(&mut self, keep: impl Fn(&Account) -> bool) {
        for (_, account) in self.accounts.extract_if(|_, account| !keep(account)) {
            self.sizes.entry(account.pool).and_modify(|size| *size -= 1);
        }
        self.sizes.retain(|_, size| *size > 0);
    }
}

/// The accounts of one journal.
#[derive(Debug)]
pub(super) struct Accounts(Box<[Mutex<Shard>]>);

/// The result of [`Accounts::charge`].
pub(super) struct Charged {
    pub(super) spent_before: f64,
    pub(super) needs_record: bool,
}

impl Accounts {
    pub(super) fn new() -> Self {
        Self((0..SHARDS).map(|_| Mutex::default()).collect())
    }

    /// Adds an amount. From now on, the balance falls at the rate of `to`.
    pub(super) fn charge(&self, to: AccountRef, amount: f64, now: f64) -> Charged {
        let mut shard = self.shard(to.key);
        let known = shard.accounts.get(&to.key).map(|account| account.balance);
        let spent_before = known.map_or(0.0, |balance| balance.spent_at(now));
        let has_new_rate = known.is_some_and(|balance| balance.rate != to.rate);
        let is_changed = amount > 0.0 || has_new_rate;
        if is_changed {
            let account = shard.open(to.key, to.pool, now);
            account.set_balance(Balance {
                spent: spent_before + amount,
                at: account.balance.at.max(now),
                rate: to.rate,
            });
            account.is_charged_here |= amount > 0.0;
            if to.is_recorded {
                account.is_recorded = true;
                *account.unrecorded.get_or_insert_default() += amount;
            }
        }
        Charged {
            spent_before,
            needs_record: is_changed && to.is_recorded,
        }
    }

    pub(super) fn balance(&self, key: u128) -> Option<Balance> {
        Some(self.shard(key).accounts.get(&key)?.balance)
    }

    /// The current or previous balance of an account, if a limit with this rate has charged it.
    pub(super) fn balance_with_rate(&self, key: u128, rate: f64) -> Option<Balance> {
        let shard = self.shard(key);
        let account = shard.accounts.get(&key)?;
        let balances = [Some(account.balance), account.previous.as_deref().copied()];
        balances
            .into_iter()
            .flatten()
            .find(|balance| is_same_rate(balance.rate, rate))
    }

    /// Raises a recorded balance to at least `spent`. Unlike a charge, this does not add up when
    /// several nodes do it.
    pub(super) fn raise(&self, to: AccountRef, spent: f64, now: f64) {
        let mut shard = self.shard(to.key);
        let account = shard.open(to.key, to.pool, now);
        account.set_balance(Balance {
            spent: account.balance.spent_at(now).max(spent),
            at: account.balance.at.max(now),
            rate: to.rate,
        });
        account.is_recorded = true;
        account.unrecorded.get_or_insert_default();
    }

    pub(super) fn has_pool(&self, pool: u32) -> bool {
        self.0
            .iter()
            .any(|shard| shard.lock().sizes.contains_key(&pool))
    }

    /// Adds what another node has spent. Returns whether the sum needs a record, because both have spent at once.
    pub(super) fn merge(&self, statement: Statement, now: f64) -> bool {
        let mut shard = self.shard(statement.key);
        let account = shard.open(statement.key, statement.pool, now);
        let own = account.balance;
        let other = statement.balance;
        let newest = if other.at > own.at { other } else { own };
        let spent_there = other.spent_at(newest.at);
        // Only the nodes that spend add up, and they tell the sum. Statements from a backup come in any order, so a
        // balance may include them already.
        let added = if account.is_charged_here {
            // A node that was cut off tells amounts of which a part has been refilled since.
            statement.added.min(spent_there)
        } else {
            0.0
        };
        let spent = (own.spent_at(newest.at) + added).max(spent_there);
        account.set_balance(Balance { spent, ..newest });
        account.is_recorded = true;
        let needs_record = added > 0.0 && spent > spent_there * (1.0 + 1e-6);
        if needs_record {
            account.unrecorded.get_or_insert_default();
        }
        needs_record
    }

    /// Lets the next pages have all recorded balances. Returns whether there are any.
    pub(super) fn record_again(&self) -> bool {
        let mut has_any = false;
        for shard in &self.0 {
            for account in shard
                .lock()
                .accounts
                .values_mut()
                .filter(|account| account.is_recorded)
            {
                account.unrecorded.get_or_insert_default();
                has_any = true;
            }
        }
        has_any
    }

    /// Takes all balances of one shard, and up to `max_changes` changes of the others. Also returns whether changes remain.
    pub(super) fn statements(
        &self,
        whole_shard: usize,
        mut max_changes: usize,
        now: f64,
    ) -> (Vec<Statement>, bool) {
        // Otherwise the pool of a deleted entry would stay in memory.
        self.0[whole_shard]
            .lock()
            .retain(|account| account.unrecorded.is_some() || account.balance.end() > now);
        let mut statements = Vec::new();
        // Begins at another shard each time, so that each one gets its turn under the limit.
        for index in (whole_shard..SHARDS).chain(0..whole_shard) {
            for (key, account) in &mut self.0[index].lock().accounts {
                let is_due = index == whole_shard && account.is_recorded;
                if !is_due {
                    if account.unrecorded.is_none() {
                        continue;
                    }
                    if max_changes == 0 {
                        return (statements, true);
                    }
                    max_changes -= 1;
                }
                statements.push(Statement {
                    key: *key,
                    balance: account.balance,
                    added: account.unrecorded.take().unwrap_or_default(),
                    pool: account.pool,
                });
            }
        }
        (statements, false)
    }

    fn shard(&self, key: u128) -> MutexGuard<'_, Shard> {
        self.0[key as usize % SHARDS].lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: AccountRef = AccountRef {
        key: 7,
        rate: 1.0,
        pool: 0,
        is_recorded: true,
    };

    fn charge(accounts: &Accounts, to: AccountRef, amount: f64, now: f64) -> f64 {
        accounts.charge(to, amount, now).spent_before
    }

    #[test]
    fn a_new_rate_keeps_the_amount() {
        let accounts = Accounts::new();
        charge(&accounts, ANN, 100.0, 0.0);
        let raised = AccountRef { rate: 5.0, ..ANN };
        assert_eq!(charge(&accounts, raised, 0.0, 10.0), 90.0);
        assert_eq!(charge(&accounts, raised, 0.0, 20.0), 40.0);
        assert_eq!(charge(&accounts, raised, 0.0, 99.0), 0.0);
    }

    #[test]
    fn amounts_of_two_nodes_add_up_once() {
        let nodes = [Accounts::new(), Accounts::new()];
        charge(&nodes[0], ANN, 100.0, 0.0);
        charge(&nodes[1], ANN, 30.0, 0.0);
        for _ in 0..3 {
            let told = nodes.each_ref().map(|node| node.statements(7, 10, 0.0).0);
            for (node, statements) in nodes.iter().rev().zip(told) {
                node.merge(statements[0], 0.0);
            }
        }
        for node in &nodes {
            assert_eq!(charge(node, ANN, 0.0, 10.0), 120.0);
            assert!(node.statements(0, 10, 10.0).0.is_empty());
        }
    }

    #[test]
    fn restored_statements_count_once_in_any_order() {
        let old = Accounts::new();
        let told = [100.0, 30.0].map(|amount| {
            charge(&old, ANN, amount, 0.0);
            old.statements(0, 10, 0.0).0[0]
        });
        let new = Accounts::new();
        new.merge(told[1], 0.0);
        new.merge(told[0], 0.0);
        assert_eq!(charge(&new, ANN, 0.0, 0.0), 130.0);
    }

    #[test]
    fn a_full_pool_evicts_nothing_from_other_pools() {
        let now = 100.0;
        let accounts = Accounts::new();
        charge(&accounts, ANN, 1.0, now);
        for number in 1..8000_u32 {
            let key = ANN.key + u128::from(number) * SHARDS as u128;
            let pool = 1 + number % 4;
            charge(
                &accounts,
                AccountRef { key, pool, ..ANN },
                f64::from(number + 1),
                now,
            );
        }
        let (statements, has_more) = accounts.statements(7, 0, now);
        assert!(!has_more && (3 * KEYS_PER_SHARD..=4 * KEYS_PER_SHARD).contains(&statements.len()));
        let restarted = Accounts::new();
        for statement in statements {
            restarted.merge(statement, now);
        }
        assert_eq!(charge(&restarted, ANN, 0.0, now), 1.0);
        restarted.statements(7, 0, now + 9000.0);
        assert!(restarted.shard(ANN.key).sizes.is_empty());
    }

    #[test]
    fn a_flood_of_keys_forgets_no_large_debt() {
        let accounts = Accounts::new();
        charge(&accounts, ANN, 1e6, 0.0);
        for key in 1..5000 {
            let key = ANN.key + key * SHARDS as u128;
            charge(&accounts, AccountRef { key, ..ANN }, 10.0, 0.0);
        }
        assert!(accounts.shard(ANN.key).accounts.len() <= KEYS_PER_SHARD);
        assert_eq!(charge(&accounts, ANN, 0.0, 0.0), 1e6);
    }
}
