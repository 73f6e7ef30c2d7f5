//! The list of all that a gateway stores, and whether a backup has it.
//!
//! Whoever stores something new adds it here. `tests/it/cluster/backup/inventory.rs` fails for what is not listed, and for
//! what is listed as backed up and does not come back.

use dgate_model::resource::{Key, is_plugin_record};

/// The collection of records with the counts of calendar quotas.
pub const USAGE_RECORDS: &str = "dgate.usage";

/// The collection of records with the IDs under which nodes write their usage.
pub const USAGE_WRITERS: &str = "dgate.usage.writers";

/// Something that is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item {
    /// The keys with this prefix.
    Keys(&'static str),
    /// A field of the record `meta`.
    MetaField(&'static str),
    /// A field of the record of a resource, or of the head of a document.
    Field(&'static str),
    /// A collection of records. Those of other plugins are backed up.
    Records(&'static str),
}

/// What a backup does with an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    BackedUp,
    /// A restore computes it from what is backed up.
    Rebuilt,
    /// It is left out, for this reason.
    Throwaway(&'static str),
}

use Fate::{BackedUp, Rebuilt, Throwaway};
use Item::{Field, Keys, MetaField, Records};

const HISTORY: Fate = Throwaway("a restore is a new change in the history of its gateway");
const NODE: Fate = Throwaway("it describes the storage of one node");
const OWN_FILE: Fate = Throwaway("each node notes its own configuration file at its start");

/// All that is stored.
pub const INVENTORY: &[(Item, Fate)] = &[
    (Keys("meta"), BackedUp),
    (Keys("resource/"), BackedUp),
    (Keys("document/"), BackedUp),
    (Keys("source/"), BackedUp),
    (Keys("source_records/"), Rebuilt),
    (Keys("expiry/"), Rebuilt),
    (Keys("owned/"), Rebuilt),
    (Keys("revision/"), HISTORY),
    (Keys("change/"), HISTORY),
    // One in progress comes back as aborted, because its candidate must prove itself again.
    (Keys("rollout/"), BackedUp),
    // A backup has the keys in this list that are deleted, so that they stay deleted.
    (Keys("file/"), OWN_FILE),
    (Keys("file_mark"), OWN_FILE),
    (Keys("had_file"), OWN_FILE),
    (Keys("removal/"), NODE),
    (Keys("position"), NODE),
    (Keys("raft/"), NODE),
    (MetaField("digest_key"), BackedUp),
    (MetaField("format"), NODE),
    (MetaField("migrating"), NODE),
    (MetaField("declared"), OWN_FILE),
    (MetaField("revision"), HISTORY),
    (MetaField("applied"), HISTORY),
    (MetaField("oldest"), HISTORY),
    (Field("spec"), BackedUp),
    (Field("sealed"), BackedUp),
    (Field("source"), BackedUp),
    (Field("expires_at"), BackedUp),
    (Field("owner"), BackedUp),
    (Field("file"), BackedUp),
    (Field("revision"), HISTORY),
    (Field("version"), HISTORY),
    (Field("created_at"), BackedUp),
    (Field("updated_at"), BackedUp),
    (Field("updated_by"), BackedUp),
    (Field("manual_changes"), BackedUp),
    (Records("acme.accounts.sealed"), BackedUp),
    (Records("acme.certificates.sealed"), BackedUp),
    (Records("acme.demands"), BackedUp),
    // The limits of an authority outlast a gateway.
    (Records("acme.failures"), BackedUp),
    (
        Records("acme.challenges"),
        Throwaway("they end with their order"),
    ),
    (
        Records("acme.renewals"),
        Throwaway("an old request would order again, and the authority repeats its suggestions"),
    ),
    (
        Records("dgate.runs"),
        Throwaway("the claim of a scheduled run concerns the nodes of one cluster"),
    ),
    (
        Records("dgate.pieces.sealed"),
        Throwaway("they end with their restore"),
    ),
    (Records("rate-limit"), BackedUp),
    (Records(USAGE_RECORDS), BackedUp),
    (
        Records(USAGE_WRITERS),
        Throwaway("a restored gateway must count under its own ID"),
    ),
    // A restored gateway has the key of the cookies, so they must stay logged out.
    (Records("oidc"), BackedUp),
    (
        Records("oidc.refreshes"),
        Throwaway("the claim of a refresh concerns the nodes of one cluster"),
    ),
    (
        Records("cache"),
        Throwaway("a purge concerns the responses that running nodes have"),
    ),
];

/// Whether a document is a record that backups leave out.
pub fn is_throwaway(key: &Key) -> bool {
    is_plugin_record(key)
        && INVENTORY.iter().any(|row| {
            matches!(row, (Records(collection), Throwaway(_)) if *collection == key.place().0)
        })
}

/// The listed collections of records.
pub(super) fn record_collections() -> impl Iterator<Item = &'static str> {
    INVENTORY.iter().filter_map(|(item, _)| match item {
        Records(collection) => Some(*collection),
        Keys(_) | MetaField(_) | Field(_) => None,
    })
}
