//! Usage records, account keys and partitioning, shared by all calendar quota backends.

use super::calendar::CalendarPeriod;
use serde::{Deserialize, Serialize};
use std::num::ParseIntError;
use std::sync::Arc;

/// Maximum number of accounts that are never evicted, in the current periods of all quotas.
pub const MAX_ACCOUNTS: usize = 500_000;

/// The number of partitions in which accounts are locked, stored and listed. It is part of the
/// stored format. Each write needs one record per changed partition, so more partitions mean more
/// disk traffic.
pub const PARTITIONS: usize = 16;

const MAX_NAME_BYTES: usize = 256;

/// The owner of an account in a [`Meter`](super::Meter).
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccountOwner {
    /// An IP address or a header value. Clients can create any number of these accounts, so they
    /// can be evicted.
    Client,
    /// An account shared by all requests to a route, or to the whole gateway.
    Shared,
    /// A consumer. Its daily and monthly totals appear in the usage report.
    Consumer(Arc<UsageLabel>),
}

/// Identifies a row of the usage report.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[String; 5]", into = "[String; 5]")]
pub struct UsageLabel {
    /// The consumer's namespace.
    pub namespace: String,
    /// The consumer's name.
    pub name: String,
    /// The consumer's source, such as `declared`.
    pub source: String,
    /// Where the quota is configured, such as `route/api`.
    pub budget: String,
    /// The unit, such as `requests`.
    pub count: String,
}

/// Takes the fields in the order of their declaration, and shortens very long names.
impl From<[String; 5]> for UsageLabel {
    fn from(fields: [String; 5]) -> Self {
        let [namespace, name, source, budget, count] = fields.map(stored_name);
        Self {
            namespace,
            name,
            source,
            budget,
            count,
        }
    }
}

impl From<UsageLabel> for [String; 5] {
    fn from(label: UsageLabel) -> Self {
        [
            label.namespace,
            label.name,
            label.source,
            label.budget,
            label.count,
        ]
    }
}

/// Replaces the end of a very long name with a hash, because the names in tokens have no length
/// limit.
pub fn stored_name(name: String) -> String {
    if name.len() <= MAX_NAME_BYTES {
        return name;
    }
    let suffix = format!("#{:016x}", stable_hash(&name));
    name[..name.floor_char_boundary(MAX_NAME_BYTES - suffix.len())].to_owned() + &suffix
}

/// The partition that contains all accounts of the consumers with this name.
pub fn consumer_partition(name: &str) -> usize {
    let hash = stable_hash(name);
    (hash ^ (hash >> 32)) as usize % PARTITIONS
}

/// The partition that contains an account.
pub fn key_partition(key: u128) -> usize {
    key as usize % PARTITIONS
}

/// FNV-1a, which is the same in every release.
fn stable_hash(name: &str) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in name.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash
}

/// The stored total of an account in one period.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "CompactRow", into = "CompactRow")]
pub struct UsageRow {
    /// The account's key.
    pub key: u128,
    /// The total usage in the period.
    pub used: f64,
    /// The limit at the last charge.
    pub limit: f64,
    /// The consumer's plan at the last charge.
    pub plan: Option<Arc<str>>,
    /// The time of the last charge, in milliseconds since 1970.
    pub at: u64,
    /// The account's owner.
    pub owner: AccountOwner,
}

/// A [`UsageRow`] without field names. The key is a hex string because JSON numbers lack the
/// precision for a `u128`. A row without a plan has five items, which release 3.5 can read.
#[derive(Serialize, Deserialize)]
struct CompactRow(
    String,
    f64,
    f64,
    u64,
    AccountOwner,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<Arc<str>>,
);

impl From<UsageRow> for CompactRow {
    fn from(row: UsageRow) -> Self {
        Self(
            format!("{:x}", row.key),
            row.used,
            row.limit,
            row.at,
            row.owner,
            row.plan,
        )
    }
}

impl TryFrom<CompactRow> for UsageRow {
    type Error = ParseIntError;

    fn try_from(row: CompactRow) -> Result<Self, ParseIntError> {
        let CompactRow(key, used, limit, at, owner, plan) = row;
        let key = u128::from_str_radix(&key, 16)?;
        Ok(Self {
            key,
            used,
            limit,
            plan,
            at,
            owner,
        })
    }
}

/// An amount to add to an account.
#[derive(Clone, Copy)]
pub struct UsageCharge<'a> {
    /// The account's key.
    pub key: u128,
    /// The usage to add.
    pub amount: f64,
    /// The account's current limit.
    pub limit: f64,
    /// The consumer's current plan.
    pub plan: Option<&'a Arc<str>>,
    /// The time, in milliseconds since 1970.
    pub at: u64,
    /// Returns the account's owner. Called only when the account is created.
    pub owner: &'a dyn Fn() -> AccountOwner,
}

/// The accounts of the current periods, in memory. No method waits for I/O.
pub trait Accounts: Send + Sync {
    /// Returns the account's last known total across all gateways.
    fn used(&self, period: CalendarPeriod, key: u128) -> f64;
    /// Applies a charge, creating the account if necessary.
    fn add(&self, period: CalendarPeriod, charge: UsageCharge<'_>);
    /// The number of accounts that count towards [`MAX_ACCOUNTS`].
    fn pinned(&self) -> usize;
}
