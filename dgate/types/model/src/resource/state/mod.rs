//! The in-memory state: all configuration resources at one revision. Only the control plane
//! modifies it.

mod authorship;
mod canonical_json;
mod customers;
mod declarations;
mod entry_marks;
mod handler_order;
mod hash;
mod keys;
mod older_defaults;
mod owner;
mod rollouts;

pub use authorship::Authorship;
pub use declarations::{Declaration, Declarations, ReplacedValues};
pub use keys::{KeyRing, StateKey};
pub use owner::{ManualChange, Owner, Ownership};

use super::rollout::Rollout;
use super::{Key, Kind, SharedMap, Spec, rfc3339};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use time::OffsetDateTime;

/// The HMAC key for sensitive values in the state hash. It prevents the hash from being used to
/// guess those values.
#[derive(Clone, Default)]
pub struct DigestKey(pub [u8; 32]);

impl fmt::Debug for DigestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DigestKey(…)")
    }
}

/// All configuration resources, indexed by key. Clones share the underlying resources.
#[derive(Clone, Debug, Default)]
pub struct State {
    revision: u64,
    resources: SharedMap<Key, Arc<Stored>>,
    rollouts: Arc<BTreeMap<u64, Arc<Rollout>>>,
    keys: KeyRing,
    listed_order_since: MigratedSince,
    entry_positions_since: MigratedSince,
    /// The hash cache, which must be invalidated whenever a resource is added, replaced or removed.
    checkpoints: hash::Checkpoints,
}

/// The first revision after a migration, or `None` if it is pending. A new state needs no migration.
#[derive(Clone, Copy, Debug)]
struct MigratedSince(Option<u64>);

impl Default for MigratedSince {
    fn default() -> Self {
        Self(Some(0))
    }
}

/// Keyed digests of a resource as the configuration file last declared it, used to detect changes
/// to the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDigest {
    /// The digest of all fields except the ones that `sensitive` covers.
    pub fields: Arc<str>,
    /// The digest of a consumer's `credentials` or a secret's `data`, if the file declares them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sensitive: Option<Arc<str>>,
}

/// A resource with its metadata.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The resource's definition.
    pub spec: Spec,
    /// The revision that last modified the resource.
    pub revision: u64,
    /// When the resource was created.
    pub created_at: OffsetDateTime,
    /// When the resource was last modified.
    pub updated_at: OffsetDateTime,
    /// The digests from the configuration file, if it declares the resource.
    pub file: Option<FileDigest>,
    /// The deployment pipeline that owns the resource. If set, the configuration file does not
    /// modify the resource.
    pub owner: Option<Owner>,
    /// The author of the revision that last modified the resource.
    pub updated_by: Option<Arc<str>>,
    /// Changes made by anyone but the owner since the owner's last `apply`, oldest first.
    pub manual_changes: Box<[ManualChange]>,
    /// What files last declared for the values that also change at runtime.
    pub declarations: Option<Arc<Declarations>>,
    /// The canonical JSON for the state hash.
    canonical: Box<str>,
}

impl PartialEq for Stored {
    fn eq(&self, other: &Self) -> bool {
        self.spec == other.spec
            && self.revision == other.revision
            && self.created_at == other.created_at
            && self.updated_at == other.updated_at
    }
}

impl Stored {
    /// An empty namespace that was never written.
    pub fn placeholder(name: &str) -> Self {
        let namespace = super::Namespace {
            name: name.to_owned(),
            tags: Vec::new(),
            plugins: Vec::new(),
            request_handlers: None,
            declared: Default::default(),
        };
        let epoch = OffsetDateTime::UNIX_EPOCH;
        Self {
            spec: Spec::Namespace(namespace),
            revision: 0,
            created_at: epoch,
            updated_at: epoch,
            file: None,
            owner: None,
            updated_by: None,
            manual_changes: Box::default(),
            declarations: None,
            canonical: Box::default(),
        }
    }

    /// Serializes the resource as the Admin API returns it, including read-only fields.
    pub fn to_json(&self) -> Json {
        let mut json = self.spec.to_json();
        json["revision"] = self.revision.into();
        json["created_at"] = rfc3339(self.created_at).into();
        json["updated_at"] = rfc3339(self.updated_at).into();
        if let Some(author) = self.updated_by.as_deref() {
            json["updated_by"] = author.into();
        }
        if let Some(owner) = self.owner() {
            json["owner"] = owner.into();
        }
        json
    }
}

impl State {
    /// Returns the latest revision number, or 0 before the first change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Finds a resource.
    pub fn get(&self, key: &Key) -> Option<&Arc<Stored>> {
        self.resources.get(key)
    }

    /// Finds a collection, if it is a queue.
    pub fn queue(&self, key: &Key) -> Option<&super::Collection> {
        match &self.get(key)?.spec {
            Spec::Collection(collection) if collection.queue => Some(collection),
            _ => None,
        }
    }

    /// All resources of a kind, in key order.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&Key, &Arc<Stored>)> {
        self.resources
            .iter_from(&Key::new(kind, "", ""))
            .take_while(move |(key, _)| key.kind == kind)
    }

    /// All resources, in key order.
    pub fn all(&self) -> impl Iterator<Item = (&Key, &Arc<Stored>)> {
        self.resources.iter()
    }

    fn canonical(&self, spec: &Spec) -> String {
        let mut fields = spec.to_json();
        if let Some((pointer, value)) = spec.sensitive() {
            let digest = self.digest(&format!("{pointer}\n{value}"));
            fields["sensitive"] = json!({pointer: digest});
        }
        let kind = Json::from(spec.key().kind.singular());
        canonical_json::to_string(&Json::from_iter([("fields", fields), ("kind", kind)]))
    }
}

impl State {
    /// An empty state.
    pub fn new(digest_key: DigestKey) -> Self {
        Self::with_keys(digest_key.into())
    }

    /// Adds the initial resource of a new gateway: an empty namespace `default`. It has revision 0
    /// until the first commit. A write before that counts as its creation.
    pub fn begin(&mut self, now: OffsetDateTime) {
        self.insert(Stored::placeholder("default").spec, 0, now, now);
    }

    /// Returns a reference to the stored key if the resource exists.
    pub fn key(&self, key: &Key) -> Option<&Key> {
        self.resources.get_key_value(key).map(|(key, _)| key)
    }

    /// The resources of a kind in one namespace, in key order.
    pub fn of_kind_in_namespace(
        &self,
        kind: Kind,
        namespace: &str,
    ) -> impl Iterator<Item = (&Key, &Arc<Stored>)> {
        let from = self.resources.iter_from(&Key::new(kind, namespace, ""));
        from.take_while(move |(key, _)| key.kind == kind && key.namespace == namespace)
    }

    /// The keys of the resources that differ in a `newer` state, in order, each with its old
    /// version.
    pub fn differences<'a>(
        &'a self,
        newer: &'a Self,
    ) -> impl Iterator<Item = (&'a Key, Option<&'a Arc<Stored>>)> {
        let found = self.resources.differences(&newer.resources, Arc::ptr_eq);
        found.into_iter().map(|(key, old, _)| (key, old))
    }

    /// Creates or updates a resource, preserving its owner. Returns `false` if the resource is
    /// unchanged.
    pub fn put(&mut self, spec: Spec, now: OffsetDateTime) -> bool {
        let key = spec.key();
        let existing = self.resources.get(&key).filter(|s| s.revision > 0);
        if existing.is_some_and(|existing| existing.spec == spec) {
            return false;
        }
        let created_at = existing.map_or(now, |existing| existing.created_at);
        let mut stored = self.new_stored(spec, self.revision + 1, created_at, now);
        stored.file = existing.and_then(|existing| existing.file.clone());
        stored.owner = existing.and_then(|existing| existing.owner.clone());
        stored.declarations = existing.and_then(|existing| existing.declarations.clone());
        self.insert_stored(Arc::new(stored));
        true
    }

    /// Inserts a resource with existing metadata.
    pub fn insert(
        &mut self,
        spec: Spec,
        revision: u64,
        created_at: OffsetDateTime,
        updated_at: OffsetDateTime,
    ) {
        let stored = self.new_stored(spec, revision, created_at, updated_at);
        self.insert_stored(Arc::new(stored));
    }

    /// Prepares a resource for [`Self::insert_stored`], without an owner or author.
    pub fn new_stored(
        &self,
        spec: Spec,
        revision: u64,
        created_at: OffsetDateTime,
        updated_at: OffsetDateTime,
    ) -> Stored {
        Stored {
            // Copy the string, because shrinking it in place may not release its spare capacity.
            canonical: self.canonical(&spec).as_str().into(),
            spec,
            revision,
            created_at,
            updated_at,
            file: None,
            owner: None,
            updated_by: None,
            manual_changes: Box::default(),
            declarations: None,
        }
    }

    /// Inserts a resource, which must come from a state with the same current key.
    pub fn insert_stored(&mut self, stored: Arc<Stored>) {
        let key = stored.spec.key();
        self.checkpoints.invalidate_from(&key);
        self.resources.insert(key, stored);
    }

    /// Stores the digests from a configuration file. Returns `false` if they are unchanged, or the
    /// resource does not exist.
    pub fn set_file(&mut self, key: &Key, file: Option<FileDigest>) -> bool {
        match self.resources.get_mut(key) {
            Some(stored) if stored.file != file => {
                Arc::make_mut(stored).file = file;
                true
            }
            _ => false,
        }
    }

    pub fn delete(&mut self, key: &Key) -> bool {
        self.checkpoints.invalidate_from(key);
        self.resources.remove(key).is_some()
    }

    /// Turns this state into the next revision.
    pub fn advance_revision(&mut self, now: OffsetDateTime) {
        if self.revision == 0 {
            // The initial resources get the first revision too.
            let untouched = self
                .resources
                .values()
                .filter(|stored| stored.revision == 0);
            for spec in untouched
                .map(|stored| stored.spec.clone())
                .collect::<Vec<_>>()
            {
                self.insert(spec, 1, now, now);
            }
        }
        self.revision += 1;
    }

    /// Sets the revision of a loaded state.
    pub fn set_revision(&mut self, revision: u64) {
        self.revision = revision;
    }

    /// The first revision in which `request_handlers` defaults to `listed`. `None` for data from a
    /// release before 4.0 that has not been migrated yet.
    pub fn listed_order_since(&self) -> Option<u64> {
        self.listed_order_since.0
    }

    pub fn set_listed_order_since(&mut self, revision: Option<u64>) {
        self.listed_order_since = MigratedSince(revision);
    }

    /// The first revision in which plugin entries have their `position: migrated`. `None` for data
    /// from a release before 5.0 that has not been migrated yet.
    pub fn entry_positions_since(&self) -> Option<u64> {
        self.entry_positions_since.0
    }

    pub fn set_entry_positions_since(&mut self, revision: Option<u64>) {
        self.entry_positions_since = MigratedSince(revision);
    }

    /// Whether the stored entries have their `position: migrated`. Until then, each node computes
    /// these marks when it compiles a chain.
    pub fn has_entry_positions(&self) -> bool {
        self.entry_positions_since().is_some()
    }

    /// Returns the hex-encoded HMAC-SHA-256 of a string under the digest key.
    pub fn digest(&self, text: &str) -> String {
        self.keys.current().digest(text)
    }

    /// A secret key for a purpose, [derived](StateKey::derive) from the digest key.
    pub fn derive_key(&self, purpose: &[&[u8]]) -> [u8; 32] {
        self.keys.current().derive(purpose)
    }

    /// Returns a short digest (20 hex digits) of a resource's key and content.
    pub fn version(&self, spec: &Spec) -> String {
        let mut digest = self.digest(&self.canonical(spec));
        digest.truncate(20);
        digest
    }
}
