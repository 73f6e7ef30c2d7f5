//! Remembers what files last declared for the values that also change at runtime: credentials,
//! suspensions, secrets and documents. Such a value is written only when its declaration changes.
//!
//! An owner and an `apply` without an owner can both declare the same resource, so each has its
//! own record. An owner's changed declaration replaces both. For secrets and documents, the
//! owner's record is part of their [`Ownership`].

use super::owner::DIGEST_HEX_LEN;
use super::{Ownership, State, Stored};
use crate::resource::consumer::Entry;
use crate::resource::{Consumer, Key, Kind, Spec};
use dgate_core::consumer::Credential;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use time::OffsetDateTime;

/// The values of a customer that the Admin API has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplacedValues {
    Digests(Vec<u32>),
    /// Any value may be outdated.
    Unknown,
}

/// The declarations that are stored with a consumer, a secret or a document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Declarations {
    /// The digest of the secret or document that was last applied without an owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Box<str>>,
    /// Whether files created the consumer or declared its credentials. Any other consumer belongs
    /// to the Admin API's clients, and is never pruned.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_prunable: bool,
    /// The values of a customer that the Admin API has replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<ReplacedValues>,
    /// When the consumer's last suspension ended, in the format of `updated_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumed_at: Option<Box<str>>,
    /// Whether the `source:` tag of a route or stream was written by anyone but a controller.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_manual_source: bool,
    /// Whether a file has declared the resource's `request_handlers`, so that omitting it removes it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_handler_order: bool,
    /// Whether the consumer's owner has recorded a declaration.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_owner_record: bool,
    #[serde(skip_serializing_if = "Records::is_empty")]
    credentials: Records<DeclaredCredentials>,
    #[serde(skip_serializing_if = "Records::is_empty")]
    disabled: Records<bool>,
}

/// The last declarations of one field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Records<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    by_owner: Option<T>,
    /// Newer than `by_owner`.
    #[serde(skip_serializing_if = "Option::is_none")]
    without_owner: Option<T>,
}

/// A consumer's declared credentials, sorted by `id`. A map would take 500 bytes for one entry.
type DeclaredCredentials = Box<[DeclaredCredential]>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DeclaredCredential {
    /// The digest of the credential's ID.
    id: Box<str>,
    /// The digest of the whole credential.
    digest: Box<str>,
    /// A Unix timestamp in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<i64>,
}

/// What a file declares for one consumer or secret. The node that receives the file computes it,
/// because only that node sees passwords before they are hashed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Declaration {
    /// The digest of a secret's `data`.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<DeclaredCredentials>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) disabled: Option<bool>,
    /// The consumer's `updated_at`, if the file is an export.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) updated_at: Option<Box<str>>,
    /// Whether the file's `credentials`, or their absence, must be ignored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_credentials: bool,
}

impl<T> Records<T> {
    fn is_empty(&self) -> bool {
        self.by_owner.is_none() && self.without_owner.is_none()
    }

    fn all(&self) -> impl Iterator<Item = &T> {
        self.without_owner.iter().chain(&self.by_owner)
    }
}

impl<T: Clone + PartialEq> Records<T> {
    /// Records a declaration. Returns the declarations that it replaces, newest first, or `None` if
    /// it is unchanged.
    fn update(&mut self, declared: Option<&T>, has_owner: bool) -> Option<Vec<T>> {
        let replaced: Vec<T> = if has_owner {
            if self.by_owner.as_ref() == declared {
                return None;
            }
            self.all().cloned().collect()
        } else {
            self.all().take(1).cloned().collect()
        };
        if has_owner {
            self.by_owner = declared.cloned();
            self.without_owner = None;
        } else {
            self.without_owner = declared.cloned();
        }
        (replaced.first() != declared).then_some(replaced)
    }
}

impl Declarations {
    /// Records the digest of a declared secret or document, and returns whether it repeats the last
    /// declaration. With `has_owner`, the owner's own record must already be known to differ.
    pub fn repeats_value(
        &mut self,
        digest: &str,
        kind: Kind,
        ownership: &Ownership,
        has_owner: bool,
    ) -> bool {
        if has_owner {
            return self.value.take().as_deref() == Some(digest);
        }
        let last = self.value.replace(digest.into());
        last.as_deref().or(ownership.declared(kind)) == Some(digest)
    }

    /// Records a consumer's declared `disabled`, and returns whether it must be written. An omitted
    /// field lifts only a suspension that a file caused.
    fn changes_suspension(
        &mut self,
        declared: Option<bool>,
        stored: Option<&Stored>,
        has_owner: bool,
    ) -> bool {
        let is_suspended = stored.is_some_and(
            |stored| matches!(&stored.spec, Spec::Consumer(current) if current.disabled),
        );
        let is_suspended_by_file = self.disabled.all().any(|disabled| *disabled);
        // An export repeats the suspensions that were made through the Admin API.
        if declared == Some(true) && is_suspended && !is_suspended_by_file {
            return false;
        }
        // An export omits `disabled: false`, so the files that declare it must not count as changed.
        if declared.is_none() && !has_owner && !is_suspended_by_file {
            return false;
        }
        let replaced = self.disabled.update(declared.as_ref(), has_owner);
        replaced.is_some_and(|replaced| declared.is_some() || replaced.contains(&true))
    }

    /// Returns `None` if there is nothing to store.
    pub fn into_stored(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }
}

impl State {
    /// Returns what a file declares for a consumer or a secret, and `None` for other kinds.
    pub fn declaration_in(&self, spec: &Spec) -> Option<Declaration> {
        let consumer = match spec {
            Spec::Consumer(consumer) => Some(consumer),
            Spec::Secret(_) => None,
            _ => return None,
        };
        let stored = self.get(&spec.key());
        let known = stored.and_then(|stored| stored.declarations.as_deref());
        let Some(consumer) = consumer else {
            let (_, data) = spec.sensitive()?;
            let ownership = stored.map(|stored| stored.ownership()).unwrap_or_default();
            let last = known.and_then(|known| known.value.as_deref());
            let last = last.or(ownership.declared(Kind::Secret));
            return Some(Declaration {
                value: Some(self.declaration(&data, last)),
                ..Declaration::default()
            });
        };
        let lists = Vec::from_iter(known.into_iter().flat_map(|known| known.credentials.all()));
        let entries = consumer.entries();
        let mut list =
            Vec::from_iter(entries.map(|entry| self.declared_credential(&entry, &lists)));
        list.sort_by(|a, b| a.id.cmp(&b.id));
        let has_credentials = consumer.credentials.is_some();
        Some(Declaration {
            credentials: has_credentials.then(|| list.into_boxed_slice()),
            // The declared form distinguishes `false` from an omitted field.
            disabled: spec.to_json()["disabled"].as_bool(),
            updated_at: consumer.copied_version.0.clone(),
            ..Declaration::default()
        })
    }

    /// Returns a credential's record. It reuses the digests in `known`, which may have been computed
    /// with another key of the key ring.
    fn declared_credential(
        &self,
        entry: &Entry,
        known: &[&DeclaredCredentials],
    ) -> DeclaredCredential {
        let credential = &entry.credential;
        let last = known
            .iter()
            .find_map(|list| self.find_declared(list, credential));
        let id = match last {
            Some(last) => last.id.clone(),
            None => self.digest(&id_text(credential))[..DIGEST_HEX_LEN].into(),
        };
        DeclaredCredential {
            id,
            digest: self.declaration(&json!(credential), last.map(|last| &*last.digest)),
            expires_at: entry.times.expires_at.map(OffsetDateTime::unix_timestamp),
        }
    }

    /// Finds the record that has the same ID as `credential`.
    fn find_declared<'a>(
        &self,
        list: &'a [DeclaredCredential],
        credential: &Credential,
    ) -> Option<&'a DeclaredCredential> {
        let text = id_text(credential);
        self.keys.all().find_map(|key| {
            let digest = key.digest(&text);
            let id = &digest[..DIGEST_HEX_LEN];
            let at = list.binary_search_by_key(&id, |declared| &*declared.id);
            list.get(at.ok()?)
        })
    }

    /// Returns whether `key` is a stored consumer whose credentials files have not declared yet.
    pub fn is_undeclared_consumer(&self, key: &Key) -> bool {
        self.get(key).is_some_and(|stored| {
            let records = stored.declarations.as_deref();
            records.is_none_or(|records| records.credentials.is_empty())
        })
    }

    /// Returns the digest with which a file declares a credential.
    pub fn declared_digest<'a>(
        &self,
        declared: &'a Declaration,
        credential: &Credential,
    ) -> Option<&'a str> {
        let found = self.find_declared(declared.credentials.as_deref()?, credential)?;
        Some(&found.digest)
    }

    /// Returns a credential's digest under each key of the key ring.
    pub fn credential_digests(&self, credential: &Credential) -> Vec<Box<str>> {
        let text = json!(credential).to_string();
        let digests = self.keys.all().map(|key| key.digest(&text));
        digests
            .map(|digest| digest[..DIGEST_HEX_LEN].into())
            .collect()
    }

    /// Returns the digests with which files can declare a consumer's stored credential. A password
    /// is stored as a hash, so only the last declarations know its digest.
    pub fn possible_digests(&self, consumer: &Key, credential: &Credential) -> BTreeSet<Box<str>> {
        let stored = self.get(consumer);
        let records = stored.and_then(|stored| stored.declarations.as_deref());
        let lists = records
            .into_iter()
            .flat_map(|known| known.credentials.all());
        let declared = lists.filter_map(|list| self.find_declared(list, credential));
        let mut digests: BTreeSet<_> = declared.map(|found| found.digest.clone()).collect();
        digests.insert(self.declaration(&json!(credential), None));
        digests
    }

    /// Replaces the values in `spec` whose declarations are unchanged with the stored ones. Returns
    /// the records to store with the resource. `owner` is the owner that applies the file.
    pub fn merge_declaration(
        &self,
        spec: &mut Spec,
        declared: &Declaration,
        owner: Option<&str>,
    ) -> Declarations {
        let stored = self.get(&spec.key()).map(|stored| &**stored);
        let records = stored.and_then(|stored| stored.declarations.as_deref());
        let mut records = records.cloned().unwrap_or_default();
        match spec {
            // The owner's own record has already removed unchanged data.
            Spec::Secret(secret) if secret.data.is_some() => {
                let ownership = stored.map(Stored::ownership).unwrap_or_default();
                let digest = declared.value.as_deref().unwrap_or_default();
                if records.repeats_value(digest, Kind::Secret, &ownership, owner.is_some()) {
                    secret.data = None;
                }
            }
            Spec::Consumer(consumer) => {
                records.is_prunable |= stored.is_none() || declared.credentials.is_some();
                if !declared.skips_credentials {
                    self.merge_credentials(consumer, declared, &mut records, owner);
                }
                records.has_owner_record |= owner.is_some();
                let is_changed = !stored.is_some_and(|stored| stored.has_resumed_since(declared))
                    && records.changes_suspension(declared.disabled, stored, owner.is_some());
                if !is_changed
                    && let Some(stored) = stored
                    && let Spec::Consumer(current) = &stored.spec
                    && (consumer.disabled != current.disabled
                        || consumer.declared != current.declared)
                {
                    consumer.disabled = current.disabled;
                    // The field keeps its notation too, so that the consumer can stay unchanged.
                    let mut json = spec.to_json();
                    json["disabled"] = stored.spec.to_json()["disabled"].take();
                    spec.record_declared_form(json);
                }
            }
            _ => {}
        }
        records
    }

    fn merge_credentials(
        &self,
        consumer: &mut Consumer,
        declared: &Declaration,
        records: &mut Declarations,
        owner: Option<&str>,
    ) {
        let key = Key::new(Kind::Consumer, &*consumer.namespace, &*consumer.name);
        let stored = self.get(&key);
        let current: Vec<Entry> = match stored.map(|stored| &stored.spec) {
            Some(Spec::Consumer(current)) => current.entries().collect(),
            _ => Vec::new(),
        };
        let Some(list) = &declared.credentials else {
            // An export has no credentials either, so only their owner revokes them by omission.
            if let Some(stored) = stored.filter(|_| owner.is_some()) {
                let former = records.credentials.by_owner.take();
                let is_own = |entry: &Entry| match &former {
                    Some(list) => self.find_declared(list, &entry.credential).is_some(),
                    None => !records.has_owner_record && was_declared_in_3_5(stored, entry),
                };
                if stored.owner() == owner && current.iter().any(is_own) {
                    consumer.set_entries(current.iter().filter(|entry| !is_own(entry)).cloned());
                }
            }
            return;
        };
        let replaced = records.credentials.update(Some(list), owner.is_some());
        let Some(replaced) = replaced.filter(|_| consumer.credentials.is_some()) else {
            consumer.credentials = None;
            return;
        };
        let merge = |entry: Entry| {
            let Some(new) = self.find_declared(list, &entry.credential) else {
                return Some(entry);
            };
            let mut earlier = replaced
                .iter()
                .filter_map(|list| self.find_declared(list, &entry.credential));
            let Some(old) = earlier.find(|old| old.digest == new.digest) else {
                return Some(entry);
            };
            // The credential was declared before, so it stays revoked or keeps its rotated secret.
            let id = entry.credential.id();
            let kept = current.iter().find(|kept| kept.credential.id() == id)?;
            let mut kept = kept.clone();
            if old.expires_at != new.expires_at {
                kept.times.expires_at = entry.times.expires_at;
            }
            Some(kept)
        };
        let mut merged: Vec<Entry> = consumer.entries().filter_map(merge).collect();
        // A list that only grows keeps the credentials that the Admin API has added.
        let digests: BTreeSet<_> = list.iter().map(|new| &new.digest).collect();
        let mut earlier = replaced.iter().flatten();
        if !replaced.is_empty()
            && !list.is_empty()
            && earlier.all(|old| digests.contains(&old.digest))
        {
            let is_undeclared =
                |entry: &&Entry| self.find_declared(list, &entry.credential).is_none();
            merged.extend(current.iter().filter(is_undeclared).cloned());
        }
        consumer.set_entries(merged);
    }

    /// Gives a declared consumer the restrictions that the Admin API has set for a credential under
    /// its `former` consumer: the expiry, and for a new consumer also the suspension.
    pub fn inherit_restrictions(&self, spec: &mut Spec, former: &Stored, moved: &Entry) {
        let is_new = self.get(&spec.key()).is_none();
        let (Spec::Consumer(consumer), Spec::Consumer(former_consumer)) =
            (&mut *spec, &former.spec)
        else {
            return;
        };
        let none = Declarations::default();
        let records = former.declarations.as_deref().unwrap_or(&none);
        let mut lists = records.credentials.all();
        let declared = lists.find_map(|list| self.find_declared(list, &moved.credential));
        if let Some(expiry) = moved.times.expires_at
            && declared.and_then(|declared| declared.expires_at) != Some(expiry.unix_timestamp())
        {
            let id = moved.credential.id();
            let mut entries: Vec<Entry> = consumer.entries().collect();
            for entry in entries.iter_mut().filter(|it| it.credential.id() == id) {
                let own_expiry = entry.times.expires_at.unwrap_or(expiry);
                entry.times.expires_at = Some(own_expiry.min(expiry));
            }
            consumer.set_entries(entries);
        }
        let is_suspended_by_file = records.disabled.all().any(|disabled| *disabled);
        if is_new && former_consumer.disabled && !is_suspended_by_file {
            consumer.disabled = true;
            let mut json = spec.to_json();
            json["disabled"] = true.into();
            spec.record_declared_form(json);
        }
    }

    /// Stores a resource's declarations. Returns whether they have changed.
    pub fn set_declarations(&mut self, key: &Key, declarations: Option<Arc<Declarations>>) -> bool {
        if self
            .get(key)
            .is_none_or(|stored| stored.declarations == declarations)
        {
            return false;
        }
        if let Some(stored) = self.resources.get_mut(key) {
            Arc::make_mut(stored).declarations = declarations;
        }
        true
    }
}

fn id_text(credential: &Credential) -> String {
    let id = credential.id();
    format!("declared\n{}\n{}", id.kind, id.text)
}

/// Release 3.5 recorded only that an owner declared a list. After a manual change, the credentials
/// that are as old as their consumer are known to come from it.
fn was_declared_in_3_5(stored: &Stored, entry: &Entry) -> bool {
    let mut changed_fields = stored.manual_changes.iter().flat_map(|c| &c.fields);
    let has_manual_change = changed_fields.any(|field| field == "credentials");
    stored.ownership().declared(Kind::Consumer).is_some()
        && (!has_manual_change || entry.times.created_at.is_none())
}
