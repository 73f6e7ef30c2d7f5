//! Reads Raft log entries from the store. Each record consists of a JSON head on one line, followed
//! by the encrypted command, if any. Malformed records cause an error.

mod sizes;

pub(super) use sizes::EntrySizes;

use crate::types::{EntryHead, LogEntry, LogPosition};
use dgate_ledger::{CLUSTER_LOG as ENTRIES, Ledger, cluster_log_context as encryption_context};
use openraft::{EntryPayload, LogId};
use std::io;

/// Controls whether a read loads the commands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandLoading {
    /// Loads entries up to this total size in bytes, but always at least one entry.
    UpTo(usize),
    /// Returns entries with empty commands.
    Omitted,
}

/// The key of an entry.
pub(super) fn entry_key(index: u64) -> Vec<u8> {
    [ENTRIES, &index.to_be_bytes()].concat()
}

pub(super) fn missing_entry_error(index: u64) -> io::Error {
    io::Error::other(format!("entry {index} of the log is missing"))
}

/// Splits a stored record into its head and its encrypted command.
fn split<'a>(key: &[u8], value: &'a [u8]) -> io::Result<(EntryHead, Option<&'a str>)> {
    let mut parts = value.splitn(2, |byte| *byte == b'\n');
    let head: EntryHead = serde_json::from_slice(parts.next().unwrap_or_default())?;
    let command_text = parts.next().map(std::str::from_utf8).transpose();
    match command_text {
        Ok(command_text)
            if key == entry_key(head.place.index) && command_text.is_some() == head.has_text() =>
        {
            Ok((head, command_text))
        }
        _ => Err(io::Error::other(format!(
            "entry {} of the log is damaged",
            head.place.index
        ))),
    }
}

/// Reads the entries in `from..to`.
pub(super) fn read(
    ledger: &Ledger,
    from: u64,
    to: u64,
    loading: CommandLoading,
) -> io::Result<Vec<LogEntry>> {
    let (store, codec) = ledger.storage();
    let mut stored = Vec::new();
    let mut size = 0;
    let mut visit = |key: &[u8], value: &[u8]| {
        size += value.len();
        let is_within_limit = !matches!(loading, CommandLoading::UpTo(bytes) if size > bytes);
        if is_within_limit || stored.is_empty() {
            stored.push(split(key, value).map(|(head, command_text)| {
                if loading == CommandLoading::Omitted {
                    return (head, None);
                }
                (head, command_text.map(str::to_owned))
            }));
        }
        is_within_limit
    };
    let scanned = store.scan(&entry_key(from), Some(&entry_key(to)), &mut visit);
    scanned.map_err(io::Error::other)?;
    // A scan blocks writers, so decrypt the commands afterwards.
    let open = |stored: io::Result<(EntryHead, Option<String>)>| {
        let (head, command_text) = stored?;
        let command_text = command_text
            .map(|command_text| codec.open(&encryption_context(head.place.index), &command_text));
        Ok(head.entry(command_text.transpose().map_err(io::Error::other)?))
    };
    stored.into_iter().map(open).collect()
}

/// Returns the position of the last entry at or after `from`.
pub(super) fn last(ledger: &Ledger, from: u64) -> io::Result<Option<LogPosition>> {
    let mut last = None;
    let store = ledger.storage().0;
    let scanned = store.scan_back(
        &entry_key(from),
        Some(&entry_key(u64::MAX)),
        &mut |key, value| {
            last = Some(split(key, value).map(|(head, _)| head.place));
            false
        },
    );
    scanned.map_err(io::Error::other)?;
    last.transpose()
}

/// Returns whether an entry was read without its command, which [`reread`] can load.
pub(super) fn is_command_omitted(entry: &LogEntry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(command) if command.0.is_empty())
}

/// Reads one entry, including its command.
pub(super) fn reread(ledger: &Ledger, id: LogId<u64>) -> io::Result<LogEntry> {
    let entry = read(ledger, id.index, id.index + 1, CommandLoading::UpTo(0))?.pop();
    entry
        .filter(|entry| entry.log_id == id)
        .ok_or_else(|| missing_entry_error(id.index))
}
