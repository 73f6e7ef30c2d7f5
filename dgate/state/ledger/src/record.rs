//! The storage format of resources, documents and ledger metadata.
//!
//! Sensitive fields are sealed (encrypted) before they are written and opened (decrypted) after
//! they are read. Without a sealer, they are stored in plaintext.
//!
//! A plugin's `config` is sealed as a whole if it may contain a sensitive field. Earlier releases
//! can read such records, because they open every pointer in `sealed`.

use super::{FormerFile, Unreadable, layout};
use dgate_core::Registry;
use dgate_model::resource::masks::marked_fields;
use dgate_model::resource::queue::Delivery;
use dgate_model::resource::{
    Declarations, FileDigest, Key, ManualChange, Owner, Ownership, Spec, Stored,
};
#[cfg(feature = "seal")]
use dgate_store::Sealer;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use time::OffsetDateTime;

/// Encrypts and decrypts the sensitive fields of stored records.
#[derive(Default)]
pub struct Codec {
    #[cfg(feature = "seal")]
    sealer: Option<Sealer>,
    /// The plugins, whose schemas mark the sensitive fields. Set only if there is a sealer.
    registry: OnceLock<AssertUnwindSafe<Arc<Registry>>>,
}

/// The ledger's metadata: its format version, sequence numbers and keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Meta {
    pub(super) format: u32,
    /// Set while some records still have an older format.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) migrating: bool,
    /// Whether the plugin configurations that earlier releases stored have been sealed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_sealed_plugins: bool,
    /// The last revision.
    pub(super) revision: u64,
    /// The last changeset, even if it created no revision.
    pub(super) applied: u64,
    /// The revision from which the history has no gaps.
    pub(super) oldest: u64,
    /// The serialized and encrypted [`KeyRing`](dgate_model::resource::KeyRing).
    pub(super) digest_key: String,
    /// The cutoff for the expiry sweep at the last commit, as a Unix timestamp in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) swept_until: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) unconfirmed_time: Option<UnconfirmedTime>,
    /// See [`State::listed_order_since`](dgate_model::resource::State::listed_order_since).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) listed_order_since: Option<u64>,
    /// See [`State::entry_positions_since`](dgate_model::resource::State::entry_positions_since).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) entry_positions_since: Option<u64>,
    /// Legacy data from format 1, which is removed when the configuration file is first applied.
    #[serde(rename = "declared", skip_serializing_if = "Option::is_none")]
    pub(super) former_file: Option<FormerFile>,
}

impl Meta {
    /// Sets the number of the format that this release writes for the stored data.
    pub(super) fn update_format(&mut self) {
        self.format = match self.entry_positions_since {
            Some(_) => layout::FORMAT,
            None => layout::FORMAT_WITHOUT_POSITIONS,
        };
    }
}

/// A clock reading that is too far ahead for the expiry sweep to trust it yet.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct UnconfirmedTime {
    /// A Unix timestamp in milliseconds.
    pub(super) time: u64,
    /// The milliseconds for which the gateway has run since the reading.
    pub(super) waited: u64,
}

/// A resource with its metadata.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) revision: u64,
    #[serde(with = "time::serde::rfc3339")]
    pub(super) created_at: OffsetDateTime,
    #[serde(with = "time::serde::rfc3339")]
    pub(super) updated_at: OffsetDateTime,
    /// The declared fields.
    pub(super) spec: Json,
    /// The encrypted values, indexed by JSON pointer.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub(super) sealed: Map<String, Json>,
    /// The hash of a module's source, which is stored separately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) source: Option<String>,
    /// The storage names of the large values, indexed by JSON pointer. They are `null` in `spec`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) values: BTreeMap<String, String>,
    /// The digest from the configuration file, if it declares the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) file: Option<FileDigest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<Owner>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) updated_by: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) manual_changes: Vec<ManualChange>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) declarations: Option<Arc<Declarations>>,
}

impl Record {
    /// Returns the resource's ownership.
    pub(super) fn ownership(&self) -> Ownership {
        Ownership::from_stored(self.owner.as_ref(), self.file.as_ref())
    }
}

impl Codec {
    /// Creates a codec that encrypts sensitive fields with `sealer`.
    #[cfg(feature = "seal")]
    pub fn sealed(sealer: Sealer) -> Self {
        Self {
            sealer: Some(sealer),
            registry: OnceLock::new(),
        }
    }

    /// Enables [`Self::seal_plugins`]. Returns `false` if the codec does not encrypt.
    pub(super) fn set_registry(&self, registry: Arc<Registry>) -> bool {
        #[cfg(feature = "seal")]
        if self.sealer.is_some() {
            self.registry.get_or_init(|| AssertUnwindSafe(registry));
            return true;
        }
        drop(registry);
        false
    }

    /// Seals each plugin configuration in a record that may contain a sensitive field. Returns
    /// whether the record has changed.
    pub(super) fn seal_plugins(&self, key: &Key, record: &mut Record) -> bool {
        let Some(registry) = self.registry.get() else {
            return false;
        };
        let Some(Json::Array(plugins)) = record.spec.get_mut("plugins") else {
            return false;
        };
        let count_before = record.sealed.len();
        for (index, plugin) in plugins.iter_mut().enumerate() {
            let config = &plugin["config"];
            if config.as_object().is_none_or(Map::is_empty) {
                continue;
            }
            // The registry lacks the schemas of modules, which change with their code.
            let entry = registry.get(plugin["name"].as_str().unwrap_or_default());
            if entry.is_some_and(|entry| marked_fields(entry.schema(), config).is_empty()) {
                continue;
            }
            let pointer = format!("/plugins/{index}/config");
            // A large setting that is stored separately needs its place in `spec`.
            if record
                .values
                .keys()
                .any(|large| large.starts_with(&pointer))
            {
                continue;
            }
            let plain = plugin["config"].take().to_string();
            let text = self.seal(&seal_context(key, &pointer), &plain);
            record.sealed.insert(pointer, text.into());
        }
        record.sealed.len() > count_before
    }

    /// Encrypts a value and binds it to `context`.
    pub fn seal(&self, context: &str, text: &str) -> String {
        #[cfg(feature = "seal")]
        if let Some(sealer) = &self.sealer {
            return sealer.seal(context, text.as_bytes());
        }
        let _ = context;
        text.to_owned()
    }

    /// Decrypts a value that was sealed with the same `context`.
    pub fn open(&self, context: &str, text: &str) -> Result<String, Unreadable> {
        #[cfg(feature = "seal")]
        if let Some(sealer) = &self.sealer {
            let plain = sealer
                .open(context, text)
                .map_err(|e| Unreadable::new(context, e))?;
            return String::from_utf8(plain.to_vec())
                .map_err(|_| Unreadable::new(context, "not UTF-8"));
        }
        let _ = context;
        Ok(text.to_owned())
    }

    /// Whether a value was sealed with an older key.
    pub(super) fn is_old(&self, text: &str) -> bool {
        #[cfg(feature = "seal")]
        if let Some(sealer) = &self.sealer {
            return sealer.needs_reseal(text);
        }
        let _ = text;
        false
    }

    /// Returns whether the codec holds older keys for decryption.
    pub(super) fn has_old_keys(&self) -> bool {
        #[cfg(feature = "seal")]
        if let Some(sealer) = &self.sealer {
            return sealer.has_old_keys();
        }
        false
    }

    pub(super) fn record(&self, stored: &Stored) -> Record {
        let mut sealed = Map::new();
        if let Some((pointer, value)) = stored.spec.sensitive() {
            let context = seal_context(&stored.spec.key(), pointer);
            let text = self.seal(&context, &value.to_string());
            sealed.insert(pointer.to_owned(), text.into());
        }
        let mut record = Record {
            revision: stored.revision,
            created_at: stored.created_at,
            updated_at: stored.updated_at,
            spec: stored.spec.to_json(),
            sealed,
            source: None,
            values: BTreeMap::new(),
            file: stored.file.clone(),
            owner: stored.owner.clone(),
            updated_by: stored.updated_by.clone(),
            manual_changes: stored.manual_changes.to_vec(),
            declarations: stored.declarations.clone(),
        };
        self.seal_plugins(&stored.spec.key(), &mut record);
        record
    }

    /// Decrypts and deserializes the resource in a record.
    pub(super) fn spec(&self, key: &Key, record: Record) -> Result<Spec, Unreadable> {
        let mut json = record.spec;
        for (pointer, sealed) in &record.sealed {
            let text = sealed.as_str().unwrap_or_default();
            let plain = self.open(&seal_context(key, pointer), text)?;
            let value = serde_json::from_str(&plain)
                .map_err(|_| Unreadable::new(key, "a sealed field is not valid JSON"))?;
            insert(&mut json, pointer, value);
        }
        // The message contains only pointers, because the invalid value may be sensitive.
        Spec::from_stored_json(key.kind, json).map_err(|found| {
            let all: Vec<_> = found.iter().map(|d| &*d.pointer).collect();
            let why = format!("{} is not valid in this release", all.join(", "));
            Unreadable::new(key, why)
        })
    }

    /// Re-encrypts a record with the current key. Returns `None` if it already uses that key.
    pub(super) fn resealed(
        &self,
        key: &Key,
        record: &Record,
    ) -> Result<Option<Record>, Unreadable> {
        let old = |sealed: &Json| sealed.as_str().is_some_and(|text| self.is_old(text));
        if !record.sealed.values().any(old) {
            return Ok(None);
        }
        let mut resealed = record.clone();
        for (pointer, sealed) in &mut resealed.sealed {
            let context = seal_context(key, pointer);
            let plain = self.open(&context, sealed.as_str().unwrap_or_default())?;
            *sealed = self.seal(&context, &plain).into();
        }
        Ok(Some(resealed))
    }
}

/// Returns the encryption context of a field, which prevents its value from being decrypted as any
/// other field.
pub(super) fn seal_context(key: &Key, pointer: &str) -> String {
    format!("{}/{}{pointer}", key.kind, key.path())
}

/// Sets the value at a pointer. Its parent objects must exist.
fn insert(json: &mut Json, pointer: &str, value: Json) {
    if let Some((parent, last)) = pointer.rsplit_once('/')
        && let Some(Json::Object(fields)) = json.pointer_mut(parent)
    {
        fields.insert(last.to_owned(), value);
    }
}

/// The metadata of a document. It is stored on a separate line before the data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct DocumentHead {
    /// Counts the writes, starting at 1.
    pub(super) version: u64,
    /// The changeset that wrote the document last.
    pub(super) revision: u64,
    #[serde(with = "time::serde::rfc3339")]
    pub(super) created_at: OffsetDateTime,
    #[serde(with = "time::serde::rfc3339")]
    pub(super) updated_at: OffsetDateTime,
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "time::serde::rfc3339::option"
    )]
    pub(super) expires_at: Option<OffsetDateTime>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) delivery: Option<Delivery>,
    /// Whether the document is a message that came from a backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_restored_message: bool,
    /// The digest from the configuration file, if it declares the document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) file: Option<FileDigest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<Owner>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) updated_by: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) declarations: Option<Arc<Declarations>>,
}

impl DocumentHead {
    /// Returns the document's ownership.
    pub(super) fn ownership(&self) -> Ownership {
        Ownership::from_stored(self.owner.as_ref(), self.file.as_ref())
    }

    pub(super) fn is_dead(&self) -> bool {
        self.delivery.as_ref().is_some_and(|delivery| delivery.dead)
    }

    /// Returns a message's due time in milliseconds, unless it is a dead letter.
    pub(super) fn due(&self) -> Option<u64> {
        let delivery = self.delivery.as_ref().filter(|delivery| !delivery.dead)?;
        delivery.due.map(millis)
    }

    /// Returns the document's keys in the expiry, owner and due indexes.
    pub(super) fn indexes(&self, key: &Key) -> impl Iterator<Item = Vec<u8>> + use<> {
        let expiry = self.expires_at.map(|at| layout::expiry(millis(at), key));
        let owned = self
            .owner
            .as_ref()
            .map(|owner| layout::owned(&owner.name, key));
        let due = self.due().map(|at| layout::due(at, key));
        expiry.into_iter().chain(owned).chain(due)
    }
}

/// A document before and after a changeset.
#[derive(Clone, Default)]
pub(super) struct Versions {
    /// The record in the store, even if it has expired.
    pub(super) stored: Option<Box<DocumentRecord>>,
    /// The document after the operations so far. `None` if it is missing, deleted or expired.
    pub(super) current: Option<Box<DocumentRecord>>,
}

impl Versions {
    /// A document that the changeset deletes.
    pub(super) fn deleted(stored: Option<Box<DocumentRecord>>) -> Self {
        Self {
            stored,
            current: None,
        }
    }
}

/// A stored document.
#[derive(Clone, Debug)]
pub(super) struct DocumentRecord {
    pub(super) head: DocumentHead,
    /// The document's value as JSON.
    pub(super) data: String,
}

impl DocumentRecord {
    pub(super) fn write(&self) -> Vec<u8> {
        let mut bytes = serde_json::to_vec(&self.head).expect("numbers and times");
        bytes.push(b'\n');
        bytes.extend_from_slice(self.data.as_bytes());
        bytes
    }

    pub(super) fn read(key: &Key, bytes: &[u8]) -> Result<Self, Unreadable> {
        let corrupt = || Unreadable::new(key, "not a document");
        let at = bytes.iter().position(|b| *b == b'\n').ok_or_else(corrupt)?;
        let (head, data) = bytes.split_at(at);
        Ok(Self {
            head: serde_json::from_slice(head).map_err(|_| corrupt())?,
            data: String::from_utf8(data[1..].to_vec()).map_err(|_| corrupt())?,
        })
    }

    /// Reads only the metadata. This is enough to delete a document.
    pub(super) fn read_head(key: &Key, bytes: &[u8]) -> Result<Self, Unreadable> {
        let head = bytes.split(|b| *b == b'\n').next().unwrap_or_default();
        let head =
            serde_json::from_slice(head).map_err(|_| Unreadable::new(key, "not a document"))?;
        Ok(Self {
            head,
            data: String::new(),
        })
    }

    pub(super) fn is_live(&self, now: OffsetDateTime) -> bool {
        self.head.expires_at.is_none_or(|at| at > now)
    }
}

/// Returns the length of the data in a serialized [`DocumentRecord`].
pub(super) fn data_length(record: &[u8]) -> usize {
    record
        .splitn(2, |b| *b == b'\n')
        .nth(1)
        .map_or(0, <[u8]>::len)
}

/// Converts a time to a Unix timestamp in milliseconds.
pub(super) fn millis(time: OffsetDateTime) -> u64 {
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0)
}
