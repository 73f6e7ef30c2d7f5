//! The layout of keys in the key-value store.
//!
//! Key components are separated by `NUL`, which names and IDs cannot contain. Numbers are
//! big-endian, so that keys sort numerically. The [inventory](super::inventory) lists which keys
//! are backed up.

use dgate_model::resource::{Key, Kind};

/// The format version of a store whose plugin entries have their positions. Release 4.0 would run
/// them in another order, and rejects this number.
pub const FORMAT: u32 = 4;

/// The format version until then. It has the same records, and `migrate` converts older formats.
pub(super) const FORMAT_WITHOUT_POSITIONS: u32 = 3;

/// The ledger's metadata, including the format version and sequence numbers.
pub(super) const META: &[u8] = b"meta";
pub(super) const RESOURCES: &str = "resource/";
pub(super) const REVISIONS: &str = "revision/";
pub(super) const CHANGES: &str = "change/";
const DOCUMENTS: &str = "document/";
/// An index of the messages that have a due time. Each node maintains its own.
const DUE_TIMES: &str = "due/";
const EXPIRIES: &str = "expiry/";
/// The declarations of this node's configuration file. Not replicated.
pub(super) const FILE: &str = "file/";
/// Exists once the configuration file of this cluster node has declared something.
pub(super) const HAD_FILE: &[u8] = b"had_file";
/// An index of documents by owner. Each node maintains its own, and it may list deleted documents.
const OWNED: &str = "owned/";
/// The position of the last applied entry in the cluster log.
pub(super) const POSITION: &[u8] = b"position";
/// The totals of each queue. Each node maintains its own.
pub(super) const QUEUE_SUMMARIES: &str = "queue/";
/// Tombstones for deleted documents that this node has not yet removed. Not replicated.
pub(super) const REMOVALS: &str = "removal/";
pub(super) const ROLLOUTS: &str = "rollout/";
pub(super) const SOURCES: &str = "source/";
const SOURCE_RECORDS: &str = "source_records/";

pub(super) fn rollout(id: u64) -> String {
    format!("{ROLLOUTS}{id:020}")
}

/// The key of a module's source code, an asset or a large value.
pub(super) fn source(hash: &str) -> Vec<u8> {
    [SOURCES, hash].concat().into_bytes()
}

/// The key of a source's reference count.
pub(super) fn source_ref_count(hash: &str) -> Vec<u8> {
    [SOURCE_RECORDS, hash].concat().into_bytes()
}

/// The prefixes of all replicated keys.
pub(super) fn replicated() -> [&'static [u8]; 8] {
    let all = [
        RESOURCES,
        REVISIONS,
        CHANGES,
        DOCUMENTS,
        EXPIRIES,
        SOURCES,
        SOURCE_RECORDS,
        ROLLOUTS,
    ];
    all.map(str::as_bytes)
}

/// The key of the configuration file's digest for a resource or document.
pub(super) fn file(key: &Key) -> Vec<u8> {
    let declared = match key.kind {
        Kind::Document => document(key),
        _ => resource(key),
    };
    [FILE.as_bytes(), &declared].concat()
}

/// The inverse of [`file`].
pub(super) fn file_key(text: &[u8]) -> Option<Key> {
    let declared = text.strip_prefix(FILE.as_bytes())?;
    resource_key(declared).or_else(|| document_key(declared))
}

/// The form of a key in a ledger entry.
pub(super) fn encode_key(key: &Key) -> String {
    let text = String::from_utf8(file(key)).expect("keys are valid UTF-8");
    text[FILE.len()..].to_owned()
}

pub(super) fn resource(key: &Key) -> Vec<u8> {
    let kind = key.kind.singular();
    let namespace = &key.namespace;
    let name = &key.name;
    format!("{RESOURCES}{kind}/{namespace}\0{name}").into_bytes()
}

/// The inverse of [`resource`].
pub(super) fn resource_key(text: &[u8]) -> Option<Key> {
    let text = std::str::from_utf8(text).ok()?.strip_prefix(RESOURCES)?;
    let (kind, rest) = text.split_once('/')?;
    let (namespace, name) = rest.split_once('\0')?;
    Some(Key::new(Kind::parse(kind)?, namespace, name))
}

pub(super) fn revision(id: u64) -> Vec<u8> {
    numbered(REVISIONS, &id.to_be_bytes())
}

/// The first key after all revisions.
pub(super) fn revisions_end() -> Vec<u8> {
    prefix_end(REVISIONS.as_bytes())
}

/// The key of one change in a revision. The changes of revision `id` end before
/// `change(id + 1, 0)`.
pub(super) fn change(id: u64, at: u32) -> Vec<u8> {
    let mut key = numbered(CHANGES, &id.to_be_bytes());
    key.extend(at.to_be_bytes());
    key
}

/// The first key after all changes.
pub(super) fn changes_end() -> Vec<u8> {
    prefix_end(CHANGES.as_bytes())
}

pub(super) fn document(key: &Key) -> Vec<u8> {
    let (collection, id) = key.place();
    format!("{DOCUMENTS}{}\0{collection}\0{id}", key.namespace).into_bytes()
}

/// The key prefix of documents, optionally restricted to a namespace or collection.
pub(super) fn documents(namespace: Option<&str>, collection: Option<&str>) -> Vec<u8> {
    match (namespace, collection) {
        (None, _) => DOCUMENTS.to_owned(),
        (Some(namespace), None) => format!("{DOCUMENTS}{namespace}\0"),
        (Some(namespace), Some(collection)) => format!("{DOCUMENTS}{namespace}\0{collection}\0"),
    }
    .into_bytes()
}

pub(super) fn is_document(key: &[u8]) -> bool {
    key.starts_with(DOCUMENTS.as_bytes())
}

/// The inverse of [`document`].
pub(super) fn document_key(text: &[u8]) -> Option<Key> {
    let text = std::str::from_utf8(text).ok()?.strip_prefix(DOCUMENTS)?;
    let mut parts = text.splitn(3, '\0');
    Some(Key::document(parts.next()?, parts.next()?, parts.next()?))
}

/// The prefix of an owner's index entries. It is followed by the document's key.
pub(super) fn owned_by(owner: &str) -> Vec<u8> {
    format!("{OWNED}{owner}\0").into_bytes()
}

/// The key of a document's entry in the owner index.
pub(super) fn owned(owner: &str, key: &Key) -> Vec<u8> {
    [owned_by(owner), document(key)].concat()
}

/// The tombstone key for a document key or key prefix.
pub(super) fn removal(documents: &[u8]) -> Vec<u8> {
    [REMOVALS.as_bytes(), documents].concat()
}

/// The key of a document's entry in the expiry index. `at` is a Unix timestamp in milliseconds.
pub(super) fn expiry(at: u64, document: &Key) -> Vec<u8> {
    let mut key = numbered(EXPIRIES, &at.to_be_bytes());
    key.extend(self::document(document));
    key
}

/// The key range of the expiry index up to and including `at`.
pub(super) fn expiries_until(at: u64) -> (Vec<u8>, Vec<u8>) {
    let end = numbered(EXPIRIES, &at.saturating_add(1).to_be_bytes());
    (EXPIRIES.as_bytes().to_vec(), end)
}

/// Extracts the document key from an expiry index key.
pub(super) fn document_key_from_expiry(text: &[u8]) -> Option<Key> {
    document_key(text.get(EXPIRIES.len() + 8..)?)
}

pub(super) fn queue_summary(queue: &Key) -> Vec<u8> {
    format!("{QUEUE_SUMMARIES}{}\0{}", queue.namespace, queue.name).into_bytes()
}

/// The prefix of a queue's entries in the due index.
pub(super) fn due_index(namespace: &str, queue: &str) -> Vec<u8> {
    format!("{DUE_TIMES}{namespace}\0{queue}\0").into_bytes()
}

/// The key of a message's entry in the due index. `at` is a Unix timestamp in milliseconds.
pub(super) fn due(at: u64, message: &Key) -> Vec<u8> {
    let (queue, id) = message.place();
    let mut key = due_index(&message.namespace, queue);
    key.extend(at.to_be_bytes());
    key.extend(id.as_bytes());
    key
}

/// Returns the time and the ID in the part of a [`due`] key that follows its [`due_index`].
pub(super) fn due_entry(text: &[u8]) -> Option<(u64, &str)> {
    let (at, id) = text.split_first_chunk()?;
    Some((u64::from_be_bytes(*at), std::str::from_utf8(id).ok()?))
}

/// The first key after all keys with this prefix.
pub(super) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        // Prefixes end with `/`, `NUL` or UTF-8, so the last byte is never 0xff.
        *last += 1;
    }
    end
}

fn numbered(prefix: &str, number: &[u8]) -> Vec<u8> {
    [prefix.as_bytes(), number].concat()
}
