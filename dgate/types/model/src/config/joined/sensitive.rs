//! Substitutes placeholders for missing sensitive fields, so that `dgate check` and `dgate diff`
//! can validate the rest of a resource. A value can be missing in three ways:
//!
//! - *Absent*: the file does not contain the field, as in an export.
//! - *Omitted*: the field uses an unset environment variable, as in a CI run without access to
//!   secrets.
//! - *Masked*: a plugin field contains `<hidden>`, as returned by the Admin API.

use std::collections::BTreeSet;

use dgate_core::Registry;
use serde_json::Value as Json;

use super::super::load::is_below;
use super::{JoinedBundle, resource_key, resources_of_kind, split_resource_pointer};
use crate::input::{Diagnostic, Node, Value, join};
use crate::resource::masks::{self, MASK};
use crate::resource::{Key, Kind};

/// Describes a write-only resource field.
struct SensitiveField {
    kind: Kind,
    /// The pointer of the enclosing map within the resource.
    parent: &'static str,
    /// The field's name, followed by its `_file` variant if it has one.
    names: &'static [&'static str],
    /// The public field, such as a certificate, that requires this one.
    certificate_field: Option<&'static str>,
    /// The warning for a missing value, or `None` if the field is optional.
    missing_warning: Option<&'static str>,
}

const FIELDS: [SensitiveField; 4] = [
    SensitiveField {
        kind: Kind::Secret,
        parent: "",
        names: &["data"],
        certificate_field: None,
        missing_warning: Some("no `data`: it must already be stored"),
    },
    SensitiveField {
        kind: Kind::Domain,
        parent: "",
        names: &["key", "key_file"],
        certificate_field: Some("cert"),
        missing_warning: Some(
            "`cert` without `key` is not checked: the key must already be stored",
        ),
    },
    SensitiveField {
        kind: Kind::Service,
        parent: "/tls",
        names: &["client_key", "client_key_file"],
        certificate_field: Some("client_cert"),
        missing_warning: Some(
            "`client_cert` without `client_key` is not checked: the key must already be stored",
        ),
    },
    SensitiveField {
        kind: Kind::Consumer,
        parent: "",
        names: &["credentials"],
        certificate_field: None,
        missing_warning: None,
    },
];

/// Returns the sensitive field that contains `pointer`, and the name that matched.
fn field_at(pointer: &str) -> Option<(&'static SensitiveField, &'static str)> {
    let (item, rest) = split_resource_pointer(pointer);
    let list = item.split('/').nth(1)?;
    let field = FIELDS.iter().find(|field| field.kind.plural() == list)?;
    let mut names = field.names.iter();
    let name = names.find(|name| is_below(rest, &format!("{}/{name}", field.parent)))?;
    Some((field, name))
}

impl JoinedBundle {
    /// Removes sensitive fields that use an unset variable, along with their errors. Empty
    /// variables count as unset, because CI systems pass withheld secrets as empty strings.
    pub(super) fn omit_unset(&mut self, errors: &mut Vec<Diagnostic>) {
        let mut maps = BTreeSet::new();
        for usage in &self.uses {
            let Some(variable) = &usage.missing else {
                continue;
            };
            let Some((field, name)) = field_at(&usage.pointer) else {
                continue;
            };
            let detail = format!(
                "`{name}` is left out, because the environment variable `{variable}` is not set or empty"
            );
            self.variables
                .warnings
                .push(self.bundle.diagnose(&usage.pointer, detail));
            let item = split_resource_pointer(&usage.pointer).0;
            maps.insert((format!("{item}{}", field.parent), name));
            self.omitted.insert(item.to_owned());
        }
        for (map, omitted) in maps {
            if let Some(map) = self.bundle.at_mut(&map) {
                map.retain(|name, _| name != omitted);
            }
        }
        let is_omitted = |pointer: &str| {
            self.omitted.contains(split_resource_pointer(pointer).0) && field_at(pointer).is_some()
        };
        errors.retain(|error| !is_omitted(&error.pointer));
    }

    /// Makes resources with a missing sensitive field valid for an empty gateway, and warns about
    /// each.
    pub fn stub_absent_secrets(&mut self) {
        for (field, item, _) in self.find_incomplete_resources() {
            if !self.omitted.contains(&item) {
                let warning = field
                    .missing_warning
                    .map(|detail| self.bundle.diagnose(&item, detail));
                self.variables.warnings.extend(warning);
            }
            self.insert_placeholder(field, &item, None);
        }
    }

    /// Like [`Self::stub_absent_secrets`], but for masked plugin fields.
    pub fn stub_masked_secrets(&mut self, registry: &Registry) {
        let mut masked = Vec::new();
        for kind in [Kind::Namespace, Kind::Service, Kind::Route] {
            for (at, item) in resources_of_kind(&self.bundle, kind).iter().enumerate() {
                let resource = item.to_json();
                for mut field in masks::sensitive_plugin_fields(&resource, registry) {
                    if resource.pointer(&field.pointer).is_some_and(masks::is_mask) {
                        field.pointer = format!("/{}/{at}{}", kind.plural(), field.pointer);
                        masked.push(field);
                    }
                }
            }
        }
        for field in masked {
            let detail = format!("`{MASK}` is not checked: the value must already be stored");
            let warning = self.bundle.diagnose(&field.pointer, detail);
            self.variables.warnings.push(warning);
            // An optional field is removed, because the placeholder may not match its schema.
            if !field.is_required
                && let Some((parent, _)) = field.pointer.rsplit_once('/')
                && let Some(map) = self.bundle.at_mut(parent)
            {
                map.retain(|name, _| join(parent, name) != field.pointer);
            }
            if let Some(node) = self.bundle.at_mut(&field.pointer) {
                node.value = placeholder_value();
            }
        }
    }

    /// Makes resources with an omitted field valid for a dry run. `stored` fetches a resource from
    /// the gateway.
    pub fn stub_omitted_secrets<E>(
        &mut self,
        mut stored: impl FnMut(&Key) -> Result<Option<Json>, E>,
    ) -> Result<(), E> {
        for (field, item, key) in self.find_incomplete_resources() {
            if let Some(key) = key
                && self.omitted.contains(&item)
            {
                self.insert_placeholder(field, &item, stored(&key)?.as_ref());
            }
        }
        Ok(())
    }

    /// Returns the consumers whose `credentials` are omitted because of an unset variable.
    pub fn consumers_with_omitted_credentials(&self) -> Vec<Key> {
        let consumers = resources_of_kind(&self.bundle, Kind::Consumer).iter();
        consumers
            .enumerate()
            .filter(|(at, _)| self.omitted.contains(&format!("/consumers/{at}")))
            .filter_map(|(_, item)| resource_key(Kind::Consumer, item, None))
            .collect()
    }

    /// Returns the field, pointer and key of each resource that lacks a required sensitive field.
    fn find_incomplete_resources(&self) -> Vec<(&'static SensitiveField, String, Option<Key>)> {
        let mut found = Vec::new();
        for field in FIELDS
            .iter()
            .filter(|field| field.missing_warning.is_some())
        {
            for (at, item) in resources_of_kind(&self.bundle, field.kind)
                .iter()
                .enumerate()
            {
                let map = item.at(field.parent);
                let Some(map) = map.filter(|map| matches!(map.value, Value::Map(_))) else {
                    continue;
                };
                let has = |name: &str| map.get(name).is_some_and(|node| node.value != Value::Null);
                if !has(field.names[0]) && field.certificate_field.is_none_or(has) {
                    let pointer = format!("/{}/{at}", field.kind.plural());
                    found.push((field, pointer, resource_key(field.kind, item, None)));
                }
            }
        }
        found
    }

    /// Makes the resource at the pointer `item` valid without its sensitive field. A certificate is
    /// replaced with the `stored` one or removed, and a secret that is not stored gets a dummy
    /// value.
    fn insert_placeholder(&mut self, field: &SensitiveField, item: &str, stored: Option<&Json>) {
        let Some(map) = self.bundle.at_mut(&format!("{item}{}", field.parent)) else {
            return;
        };
        match (field.certificate_field, stored) {
            // Only the stored certificate matches the stored private key.
            (Some(certificate_field), _) => {
                match stored.and_then(|old| old.pointer(field.parent)?.get(certificate_field)) {
                    Some(old) => map.set(&[certificate_field], Node::from_json(old)),
                    None => map.retain(|name, _| name != certificate_field),
                }
            }
            (None, Some(_)) => {}
            (None, None) => map.set(&field.names[..1], Node::new(placeholder_value())),
        }
    }
}

/// Returns a placeholder that is long enough for fields with a minimum length.
fn placeholder_value() -> Value {
    Value::String("0".repeat(64))
}
