//! The output of a dry run: each affected resource and document before and after the change,
//! without sensitive values.

use super::documents::StoredDocument;
use super::record::{DocumentRecord, Versions};
use dgate_model::resource::{Key, Spec, State, masks};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

/// The result of a change that was not committed.
pub(super) struct DryRun {
    pub(super) before: Arc<State>,
    pub(super) after: Arc<State>,
    /// The affected documents, with the data of encrypted records cleared.
    pub(super) documents: BTreeMap<Key, Versions>,
    /// The plugins whose sensitive fields are masked. The wrapper preserves the auto traits of the
    /// public `Applied`.
    pub(super) plugins: OnceLock<AssertUnwindSafe<Box<dyn masks::Schemas>>>,
}

impl fmt::Debug for DryRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DryRun(…)")
    }
}

/// The declared fields of one version, and the name of its owner.
#[derive(Default)]
struct Version {
    fields: Json,
    owner: Option<String>,
}

impl DryRun {
    /// Adds `before` and `after` to the JSON of a change.
    pub(super) fn add_versions(&self, key: &Key, json: &mut Json) {
        let mut before;
        let after;
        if let Some(Versions { stored, current }) = self.documents.get(key) {
            before = stored.as_ref().map(|record| document_version(key, record));
            after = current.as_ref().map(|record| document_version(key, record));
        } else {
            before = resource_version(key, &self.before);
            after = resource_version(key, &self.after);
        }
        // Expired documents and the initial namespace have a stored version even when they count as
        // newly created.
        if json["op"] == "create" {
            before = None;
        }
        let before = before.unwrap_or_default();
        let after = after.unwrap_or_default();
        json["before"] = before.fields;
        json["after"] = after.fields;
        if let Some(plugins) = self.plugins.get() {
            masks::hide(&mut json["before"], &*plugins.0);
            masks::hide(&mut json["after"], &*plugins.0);
        }
        add_owner_change(json, before.owner.as_deref(), after.owner.as_deref());
    }
}

fn resource_version(key: &Key, state: &State) -> Option<Version> {
    let stored = state.get(key)?;
    Some(Version {
        fields: stored.spec.to_json(),
        owner: stored.owner().map(str::to_owned),
    })
}

fn document_version(key: &Key, record: &DocumentRecord) -> Version {
    let stored = StoredDocument::from_record(key.clone(), record.clone());
    let mut json = Spec::Document(Box::new(stored.document())).to_json();
    if record.data.is_empty()
        && let Json::Object(fields) = &mut json
    {
        fields.remove("data");
    }
    Version {
        fields: json,
        owner: stored.owner,
    }
}

/// Adds `owner` to `before` and `after` of an update that changes it.
pub(super) fn add_owner_change(change: &mut Json, before: Option<&str>, after: Option<&str>) {
    if before == after || !change["before"].is_object() || !change["after"].is_object() {
        return;
    }
    for (side, owner) in [("before", before), ("after", after)] {
        if let Some(owner) = owner {
            change[side]["owner"] = owner.into();
        }
    }
}
