//! An inventory of everything that a gateway stores, with the backup policy of each item.
//!
//! Add every new kind of stored data here. `tests/it/cluster/backup/inventory.rs` fails if an item
//! is missing, or if a backed-up item does not survive a restore.

use dgate_model::resource::{Key, SENSITIVE_SETTINGS, is_plugin_record};

/// The plugin record collection that stores usage counters for calendar quotas.
pub const USAGE_RECORDS: &str = "dgate.usage";

/// The plugin record collection that lists the writers whose usage was summed.
pub const USAGE_FOLDS: &str = "dgate.usage.folds";

/// The plugin record collection that stores the IDs under which nodes write their usage.
pub const USAGE_WRITERS: &str = "dgate.usage.writers";

/// The plugin record collection that lists the documents that a restore must not bring back.
pub(super) const DELETION_RECORDS: &str = "dgate.deletions";

/// The plugin record collection that lists deleted consumers and secrets, and removed credentials.
pub(super) const WITHDRAWAL_RECORDS: &str = "dgate.withdrawals";

/// A kind of stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item {
    /// All store keys with this prefix.
    Keys(&'static str),
    /// A field of the `meta` record.
    MetaField(&'static str),
    /// A field of a resource record or a document's metadata.
    Field(&'static str),
    /// A collection of plugin records. Unlisted collections are backed up.
    Records(&'static str),
}

/// Whether backups include an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupPolicy {
    BackedUp,
    /// A restore recomputes the item from other data.
    Rebuilt,
    /// The item is excluded for the given reason.
    Excluded(&'static str),
}

use BackupPolicy::{BackedUp, Excluded, Rebuilt};
use Item::{Field, Keys, MetaField, Records};

const HISTORY: BackupPolicy = Excluded("a restore is a new change in the target gateway's history");
const NODE: BackupPolicy = Excluded("it describes a single node's storage");
const OWN_FILE: BackupPolicy = Excluded("each node records its own configuration file at startup");

/// Every stored item with its backup policy.
pub const INVENTORY: &[(Item, BackupPolicy)] = &[
    (Keys("meta"), BackedUp),
    (Keys("resource/"), BackedUp),
    (Keys("document/"), BackedUp),
    (Keys("source/"), BackedUp),
    (Keys("source_records/"), Rebuilt),
    (Keys("expiry/"), Rebuilt),
    (Keys("owned/"), Rebuilt),
    (Keys("due/"), Rebuilt),
    (Keys("queue/"), Rebuilt),
    (Keys("revision/"), HISTORY),
    (Keys("change/"), HISTORY),
    // An active rollout is restored as aborted, because its candidate must be evaluated again.
    (Keys("rollout/"), BackedUp),
    // A backup only includes the declared keys that were deleted, so that they stay deleted.
    (Keys("file/"), OWN_FILE),
    (Keys("file_mark"), OWN_FILE),
    (Keys("had_file"), OWN_FILE),
    (Keys("removal/"), NODE),
    (Keys("position"), NODE),
    (Keys("raft/"), NODE),
    (MetaField("digest_key"), BackedUp),
    (MetaField("listed_order_since"), BackedUp),
    (MetaField("entry_positions_since"), BackedUp),
    (MetaField("format"), NODE),
    (MetaField("migrating"), NODE),
    (MetaField("has_sealed_plugins"), NODE),
    (MetaField("swept_until"), NODE),
    (MetaField("unconfirmed_time"), NODE),
    (MetaField("declared"), OWN_FILE),
    (MetaField("revision"), HISTORY),
    (MetaField("applied"), HISTORY),
    (MetaField("oldest"), HISTORY),
    (Field("spec"), BackedUp),
    (Field("sealed"), BackedUp),
    (Field("source"), BackedUp),
    (Field("values"), BackedUp),
    (Field("expires_at"), BackedUp),
    (Field("delivery"), BackedUp),
    (
        Field("is_restored_message"),
        Excluded("a restore marks every message that it writes"),
    ),
    (Field("owner"), BackedUp),
    (Field("file"), BackedUp),
    (Field("revision"), HISTORY),
    (Field("version"), HISTORY),
    (Field("created_at"), BackedUp),
    (Field("updated_at"), BackedUp),
    (Field("updated_by"), BackedUp),
    (Field("manual_changes"), BackedUp),
    (Field("declarations"), BackedUp),
    (Records("acme.accounts.sealed"), BackedUp),
    (Records("acme.certificates.sealed"), BackedUp),
    (Records("acme.demands"), BackedUp),
    // The CA's rate limits still apply to a restored gateway.
    (Records("acme.failures"), BackedUp),
    (
        Records("acme.challenges"),
        Excluded("challenges are only valid for their order"),
    ),
    (
        Records("acme.renewals"),
        Excluded("a stale request would cause another order, and the CA resends renewal hints"),
    ),
    (
        Records("dgate.runs"),
        Excluded("locks on scheduled runs only apply within one cluster"),
    ),
    (
        Records("dgate.pieces.sealed"),
        Excluded("pieces are only needed during their restore"),
    ),
    (
        Records(DELETION_RECORDS),
        Excluded("a new gateway must get every document of the backup that it restores"),
    ),
    // The files that a restored gateway gets may still declare a revoked credential.
    (Records(WITHDRAWAL_RECORDS), BackedUp),
    (Records("rate-limit"), BackedUp),
    (Records(SENSITIVE_SETTINGS), BackedUp),
    (Records(USAGE_RECORDS), BackedUp),
    (Records(USAGE_FOLDS), BackedUp),
    (
        Records(USAGE_WRITERS),
        Excluded("a gateway must fold only its own writers"),
    ),
    // A restored gateway still accepts the session cookies, so it must remember logouts.
    (Records("oidc"), BackedUp),
    (
        Records("oidc.refreshes"),
        Excluded("locks on token refreshes only apply within one cluster"),
    ),
    (
        Records("cache"),
        Excluded("purges only apply to responses cached by running nodes"),
    ),
];

/// Returns whether a document is a plugin record that backups exclude.
pub fn is_excluded_from_backups(key: &Key) -> bool {
    is_plugin_record(key)
        && INVENTORY.iter().any(
            |row| matches!(row, (Records(collection), Excluded(_)) if *collection == key.place().0),
        )
}

/// Returns the names of the plugin record collections in the inventory.
pub(super) fn record_collections() -> impl Iterator<Item = &'static str> {
    INVENTORY.iter().filter_map(|(item, _)| match item {
        Records(collection) => Some(*collection),
        Keys(_) | MetaField(_) | Field(_) => None,
    })
}
