//! Replicates a change of any size, such as a restore, through the cluster's log.
//!
//! The serialized entry is split into pieces, which are replicated as encrypted records. A small
//! final entry lists the pieces, and each node reassembles them, so the change is atomic. Separate
//! changes would be unsafe: between them, a public route could receive requests meant for a
//! protected route that does not exist yet.
//!
//! The serialized form is JSON Lines: first the entry without its operations, then one line per
//! operation.

use super::entry::SerializedOp;
use super::{
    Applied, ChangeSet, Command, Entry, Ledger, LedgerError, Log, MAX_DATA, Op, Options, Rejection,
    StoredDocument, Unreadable, clock, to_bytes,
};
use data_encoding::HEXLOWER;
use dgate_model::resource::{Document, Key, PLUGIN_RECORDS};
use sha2::{Digest, Sha256};
use std::iter::once;
use time::{Duration, OffsetDateTime};

pub(super) const COLLECTION: &str = "dgate.pieces.sealed";

/// Escaping can double a piece's size, and encryption adds a third.
const PIECE_BYTES: usize = MAX_DATA / 3;

const PIECES_PER_ENTRY: usize = 4;

/// The size above which a change is split into pieces.
const ENTRY_BYTES: usize = PIECES_PER_ENTRY * PIECE_BYTES;

/// How long the pieces of an interrupted change are retained.
const LIFETIME: Duration = Duration::hours(2);

/// Proposes an entry, in pieces if it is large, and blocks until it is applied.
///
/// # Errors
/// As for [`Log::propose`].
pub fn propose(ledger: &Ledger, log: &dyn Log, mut entry: Entry) -> Result<Applied, Rejection> {
    let ops = std::mem::take(&mut entry.change.ops);
    let mut upload = Upload {
        ledger,
        log,
        started_at: clock::now(),
        ids: Vec::new(),
    };
    let lines = ops.iter().map(|op| to_bytes(&SerializedOp::encode(op)));
    let upload_result = upload.send_if_large(once(entry.to_bytes()).chain(lines));
    if upload_result.is_ok() && upload.ids.is_empty() {
        entry.change.ops = ops;
        return log.propose(entry);
    }
    drop(ops);
    let command = Command::Assemble(upload.ids.clone());
    let final_entry = Entry::with_command(command, entry.change, Options::default());
    let outcome = upload_result.and_then(|()| log.propose(final_entry));
    // An unconfirmed entry may still need its pieces.
    if !matches!(outcome, Err(Rejection::Unconfirmed)) {
        upload.delete_pieces();
    }
    outcome
}

struct Upload<'a> {
    ledger: &'a Ledger,
    log: &'a dyn Log,
    started_at: OffsetDateTime,
    /// The IDs of the pieces sent so far. Each ends with a content hash to detect tampering,
    /// because editors can also write plugin records.
    ids: Vec<String>,
}

impl Upload<'_> {
    fn send_if_large(&mut self, lines: impl Iterator<Item = Vec<u8>>) -> Result<(), Rejection> {
        let mut unsent = String::new();
        for line in lines {
            unsent += &String::from_utf8_lossy(&line);
            unsent.push('\n');
            let mut rest = unsent.as_str();
            while rest.len() > ENTRY_BYTES {
                rest = self.send_next_entry(rest)?;
            }
            let sent_bytes = unsent.len() - rest.len();
            unsent.drain(..sent_bytes);
        }
        let mut rest = unsent.as_str();
        while !self.ids.is_empty() && !rest.is_empty() {
            rest = self.send_next_entry(rest)?;
        }
        Ok(())
    }

    /// Sends as much of `text` as fits in one entry, and returns the remainder.
    fn send_next_entry<'t>(&mut self, mut text: &'t str) -> Result<&'t str, Rejection> {
        let upload = self.started_at.unix_timestamp_nanos();
        let mut change = ChangeSet::default();
        while !text.is_empty() && change.ops.len() < PIECES_PER_ENTRY {
            let (piece, rest) = text.split_at(text.floor_char_boundary(PIECE_BYTES));
            let id = format!("{upload}-{}-{}", self.ids.len(), hash(piece));
            // A bare string could be mistaken for an encrypted value.
            let data = serde_json::json!([piece]);
            let mut document = Document::new(PLUGIN_RECORDS, COLLECTION, id.as_str(), data);
            document.expires_at = Some(self.started_at + LIFETIME);
            change.ops.push(Op::Write(Box::new(document)));
            self.ids.push(id);
            text = rest;
        }
        let entry = Entry::now(change, Options::default());
        self.ledger.admit(&entry)?;
        self.log.propose(entry)?;
        Ok(text)
    }

    fn delete_pieces(&self) {
        for ids in self.ids.chunks(PIECES_PER_ENTRY) {
            let change = ChangeSet {
                ops: ids.iter().map(|id| Op::Delete(key(id))).collect(),
                ..ChangeSet::default()
            };
            // Any remaining pieces expire.
            if self
                .log
                .propose(Entry::now(change, Options::default()))
                .is_err()
            {
                return;
            }
        }
    }
}

/// Reassembles the entry that a [`Command::Assemble`] represents. Other entries are returned
/// unchanged.
///
/// # Errors
/// Fails if the store cannot be read, or if a piece is missing or modified, which every node
/// detects identically.
pub fn assemble(ledger: &Ledger, final_entry: Entry) -> Result<Entry, Rejection> {
    let Command::Assemble(ids) = &final_entry.command else {
        return Ok(final_entry);
    };
    let mut assembled: Option<Entry> = None;
    let mut line = String::new();
    for id in ids {
        for part in read_piece(ledger, id, final_entry.at)?.split_inclusive('\n') {
            line += part;
            if !line.ends_with('\n') {
                continue;
            }
            match &mut assembled {
                None => {
                    assembled = Some(Entry::from_bytes(line.as_bytes()).map_err(LedgerError::from)?)
                }
                Some(entry) => entry.change.ops.push(read_operation(&line)?),
            }
            line.clear();
        }
    }
    Ok(Entry {
        index: final_entry.index,
        at: final_entry.at,
        position: final_entry.position,
        sweep_until: final_entry.sweep_until,
        has_3_4_replicas: final_entry.has_3_4_replicas,
        has_3_5_replicas: final_entry.has_3_5_replicas,
        ..assembled.ok_or_else(incomplete)?
    })
}

fn read_operation(line: &str) -> Result<Op, LedgerError> {
    let serialized_op: SerializedOp =
        serde_json::from_str(line).map_err(|error| Unreadable::new("entry", error))?;
    Ok(serialized_op.decode()?)
}

fn read_piece(ledger: &Ledger, id: &str, now: OffsetDateTime) -> Result<String, Rejection> {
    let Some((record, true)) = ledger.document_record(&key(id), now)? else {
        return Err(incomplete());
    };
    #[cfg_attr(not(feature = "seal"), expect(unused_mut))]
    let mut stored = StoredDocument::from_record(key(id), record);
    #[cfg(feature = "seal")]
    ledger.reveal(&mut stored);
    match serde_json::from_str::<[String; 1]>(&stored.data) {
        Ok([piece]) if id.ends_with(&hash(&piece)) => Ok(piece),
        _ => Err(incomplete()),
    }
}

fn incomplete() -> Rejection {
    let detail = "a piece of this large change has expired or was changed, so nothing was applied: send it again";
    Rejection::invalid("", detail)
}

fn key(id: &str) -> Key {
    Key::document(PLUGIN_RECORDS, COLLECTION, id)
}

fn hash(piece: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(piece))
}
