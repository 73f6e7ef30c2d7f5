//! Protects *customers*, the consumers that the Admin API created, from outdated files.
//!
//! An export lists customers like any other consumer, and does not show which of its values were
//! edited. So each customer remembers the values that the Admin API has replaced. A file with such a
//! value is outdated, and any other value is an edit. An export with the customer's current
//! `updated_at` cannot be outdated, so all its values are edits.

use super::{Declaration, ReplacedValues, Stored};
use crate::resource::{Consumer, Spec, rfc3339};
use serde_json::{Value as Json, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// The maximum number of replaced values that a customer remembers.
const MAX_REPLACED: usize = 64;

/// A part of a consumer that is compared as a whole.
enum Field {
    Groups,
    Routes,
    Scopes,
    Tags,
    Metadata(String),
}

impl Field {
    fn differing(a: &Consumer, b: &Consumer) -> Vec<Self> {
        let names: BTreeSet<&String> = a.metadata.keys().chain(b.metadata.keys()).collect();
        let mut fields = vec![Self::Groups, Self::Routes, Self::Scopes, Self::Tags];
        fields.extend(names.into_iter().cloned().map(Self::Metadata));
        fields.retain(|field| field.value(a) != field.value(b));
        fields
    }

    fn name(&self) -> String {
        match self {
            Self::Groups => "groups".to_owned(),
            Self::Routes => "routes".to_owned(),
            Self::Scopes => "scopes".to_owned(),
            Self::Tags => "tags".to_owned(),
            Self::Metadata(name) => format!("metadata.{name}"),
        }
    }

    fn value(&self, consumer: &Consumer) -> Json {
        match self {
            Self::Groups => json!(consumer.groups),
            Self::Routes => json!(consumer.routes),
            Self::Scopes => json!(consumer.scopes),
            Self::Tags => json!(consumer.tags),
            Self::Metadata(name) => json!(consumer.metadata.get(name)),
        }
    }

    fn digest(&self, consumer: &Consumer) -> u32 {
        let mut value = self.value(consumer);
        value.sort_all_objects();
        let hash = Sha256::digest(format!("{}\n{value}", self.name()));
        u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
    }

    fn copy(&self, from: &Consumer, to: &mut Consumer) {
        match self {
            Self::Groups => to.groups.clone_from(&from.groups),
            Self::Routes => to.routes.clone_from(&from.routes),
            Self::Scopes => to.scopes.clone_from(&from.scopes),
            Self::Tags => to.tags.clone_from(&from.tags),
            Self::Metadata(name) => {
                match from.metadata.get(name) {
                    Some(value) => to.metadata.insert(name.clone(), value.clone()),
                    None => to.metadata.remove(name),
                };
            }
        }
    }
}

impl Stored {
    /// Whether this is a consumer that the Admin API created, and that files do not manage.
    pub fn is_customer(&self) -> bool {
        let records = self.declarations.as_deref();
        matches!(self.spec, Spec::Consumer(_))
            && self.owner().is_none()
            && !records.is_some_and(|records| records.is_prunable)
    }

    /// Returns a customer's replaced values after the Admin API has written `new`.
    pub fn replaced_by(&self, new: &Spec) -> Option<ReplacedValues> {
        let (Spec::Consumer(old), Spec::Consumer(new)) = (&self.spec, new) else {
            return None;
        };
        let mut digests = match self.replaced_values() {
            Some(ReplacedValues::Unknown) => return Some(ReplacedValues::Unknown),
            Some(ReplacedValues::Digests(digests)) => digests.clone(),
            None => Vec::new(),
        };
        let fields = Field::differing(old, new);
        digests.extend(fields.iter().map(|field| field.digest(old)));
        digests.sort_unstable();
        digests.dedup();
        match digests.len() {
            0 => None,
            1..=MAX_REPLACED => Some(ReplacedValues::Digests(digests)),
            _ => Some(ReplacedValues::Unknown),
        }
    }

    /// Returns the `updated_at` for an export, if applying that export will depend on its age.
    pub fn exported_version(&self) -> Option<String> {
        let is_suspended = matches!(&self.spec, Spec::Consumer(consumer) if consumer.disabled);
        let has_replaced_values = self.is_customer() && self.replaced_values().is_some();
        (is_suspended || has_replaced_values).then(|| rfc3339(self.updated_at))
    }

    /// Whether a file is an export with a suspension that has ended since.
    pub fn has_resumed_since(&self, declaration: &Declaration) -> bool {
        let records = self.declarations.as_deref();
        let resumed_at = records.and_then(|records| records.resumed_at.as_deref());
        let (Some(exported), Some(resumed_at)) = (declaration.updated_at.as_deref(), resumed_at)
        else {
            return false;
        };
        // These timestamps have a fixed width and are in UTC, so they sort as strings.
        declaration.disabled == Some(true)
            && exported < resumed_at
            && matches!(&self.spec, Spec::Consumer(consumer) if !consumer.disabled)
    }

    /// Replaces the outdated values in a file's version of this customer with the stored ones.
    /// Returns the names of their fields.
    pub fn keep_newer_values(&self, spec: &mut Spec, declaration: &Declaration) -> Vec<String> {
        if declaration.updated_at.as_deref() == Some(rfc3339(self.updated_at).as_str()) {
            return Vec::new();
        }
        let (Spec::Consumer(current), Spec::Consumer(declared), Some(replaced)) =
            (&self.spec, &mut *spec, self.replaced_values())
        else {
            return Vec::new();
        };
        let mut outdated = Field::differing(current, declared);
        if let ReplacedValues::Digests(digests) = replaced {
            outdated.retain(|field| digests.contains(&field.digest(declared)));
        }
        if outdated.is_empty() {
            return Vec::new();
        }
        for field in &outdated {
            field.copy(current, declared);
        }
        // The stored notation, so that the consumer can stay unchanged.
        declared.declared.clone_from(&current.declared);
        let is_edited = declared.disabled != current.disabled
            || !Field::differing(current, declared).is_empty();
        if is_edited {
            let json = json!(declared);
            spec.record_declared_form(json);
        }
        outdated.iter().map(Field::name).collect()
    }

    fn replaced_values(&self) -> Option<&ReplacedValues> {
        self.declarations.as_deref()?.replaced.as_ref()
    }
}
