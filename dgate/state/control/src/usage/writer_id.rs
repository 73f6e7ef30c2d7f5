//! Chooses the *writer ID* under which this process stores its running totals of quota usage. An
//! account's usage is the sum of the totals of all writers.
//!
//! Two gateways must never share an ID, because a reader keeps only the highest total of each
//! writer. A new ID for each process would be safe, but would add one row per account with every
//! restart. Those rows could never be combined, because any backup may still contain some of them.
//! A process therefore continues the ID of its predecessor, unless its storage may be a copy.

use dgate_core::internal::quota::CalendarPeriod;
use dgate_core::quota::Period;
use dgate_ledger::inventory::USAGE_WRITERS;
use dgate_ledger::{Ledger, LedgerError, Op};
use dgate_model::resource::{Document, PLUGIN_RECORDS};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::MetadataExt;
use std::time::SystemTime;
use time::OffsetDateTime;

/// A reboot is indistinguishable from a cloned disk image, so it causes a new writer ID. After this
/// many reboots in a month, the ID is reused to bound the number of stored rows.
const MAX_REBOOTS: u32 = 3;

/// The writer of one node in one month. Backups do not contain this record.
#[derive(Serialize, Deserialize)]
struct WriterRecord {
    id: u64,
    /// Detects a file-level copy of the storage.
    directory: Option<DirectoryId>,
    /// The kernel's boot ID. It detects a disk image running on another machine, but also changes
    /// on reboot.
    boot: Option<String>,
    reboots: u32,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct DirectoryId {
    inode: u64,
    created: Option<SystemTime>,
}

impl DirectoryId {
    fn from_ledger(ledger: &Ledger) -> Option<Self> {
        let (store, _) = ledger.storage();
        let metadata = fs::metadata(store.disk()?.directory).ok()?;
        Some(Self {
            inode: metadata.ino(),
            created: metadata.created().ok(),
        })
    }
}

/// Returns the ID, and the operation that records it for the next process.
pub(super) fn choose(ledger: &Ledger, node: u64, now: u64) -> Result<(u64, Op), LedgerError> {
    let month = CalendarPeriod::containing(Period::Month, now);
    let name = format!("{}.{node}", month.name());
    let mut writer = WriterRecord {
        // 53 bits, which every JSON parser reads exactly.
        id: RandomState::new().hash_one(node) >> 11,
        directory: DirectoryId::from_ledger(ledger),
        boot: fs::read_to_string("/proc/sys/kernel/random/boot_id").ok(),
        reboots: 0,
    };
    if let Some(record) = ledger.plugin_record(USAGE_WRITERS, &name)?
        && let Ok(previous) = WriterRecord::deserialize(&record.data)
        && previous.directory == writer.directory
    {
        if previous.boot == writer.boot || previous.reboots >= MAX_REBOOTS {
            writer = previous;
        } else {
            writer.reboots = previous.reboots + 1;
        }
    }
    let mut document = Document::new(PLUGIN_RECORDS, USAGE_WRITERS, name, json!(writer));
    document.expires_at = OffsetDateTime::from_unix_timestamp(month.expiry() as i64).ok();
    Ok((writer.id, Op::Write(Box::new(document))))
}
