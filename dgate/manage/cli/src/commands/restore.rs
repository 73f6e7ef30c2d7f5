//! Adds the identity of a backup to the requests that restore it. The identity is what a gateway
//! stores beside its resources: its secret keys, and who owns and who last changed each resource.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::bundle::MergedBundle;
use super::table::array_items;
use dgate_api::messages::ApplyQuery;
use dgate_model::resource::{
    Authorship, Identity, Key, Kind, Ownership, PLUGIN_RECORDS, RestoreStage, SENSITIVE_SETTINGS,
};

/// The fields of a document in a backup, without its data.
#[derive(Deserialize)]
struct DocumentMetadata {
    namespace: String,
    collection: String,
    id: String,
    /// Only in a streamed backup.
    owner: Option<Ownership>,
}

/// The identity that the requests include. With `--owner` there is none, because that owner takes
/// over all resources.
pub(super) fn identity_to_send<'a>(
    merged: &'a MergedBundle,
    query: &ApplyQuery,
) -> Option<&'a Identity> {
    merged.identity.as_ref().filter(|_| query.owner.is_none())
}

/// Extracts the subset of an identity needed by a request with these resources and documents.
///
/// A large backup is restored in stages: namespaces and collections (`Containers`), then batches of
/// documents, and finally all resources (`Resources`). `stage` is `None` for a batch of documents.
pub(super) fn identity_of_part<'a>(
    identity: &Identity,
    stage: Option<RestoreStage>,
    resources: &Map<String, Value>,
    documents: impl Iterator<Item = &'a str>,
) -> Identity {
    let mut subset = Identity::new(identity.keys.clone());
    subset.stage = stage;
    subset.site_hosts.clone_from(&identity.site_hosts);
    if stage.is_some() {
        subset.resources.clone_from(&identity.resources);
        subset.deleted.clone_from(&identity.deleted);
        subset
            .past
            .deleted_declarations
            .clone_from(&identity.past.deleted_declarations);
    }
    if stage == Some(RestoreStage::Containers) {
        // This stage creates namespaces without their plugins, so omit their ownership records.
        // Those contain a digest of the full declaration, which would make a configuration reload
        // consider the namespace up to date and never add the plugins.
        subset
            .resources
            .retain(|name, _| !name.starts_with(Kind::Namespace.singular()));
    }
    if stage == Some(RestoreStage::Resources) {
        subset.credentials.clone_from(&identity.credentials);
        subset.past.rollouts.clone_from(&identity.past.rollouts);
    }
    for kind in Kind::all() {
        for item in resources
            .get(kind.plural())
            .into_iter()
            .flat_map(array_items)
        {
            let namespace = item["namespace"].as_str().unwrap_or("default");
            let name = item["name"].as_str().unwrap_or_default();
            let key = match kind {
                Kind::Namespace => Key::namespace(name),
                _ => Key::new(kind, namespace, name),
            };
            if let Some(authorship) = identity.authorship(&key) {
                subset.set_authorship(&key, authorship.clone());
            }
        }
    }
    for json in documents {
        let Some(metadata) = parse_metadata(json) else {
            continue;
        };
        let key = Key::document(&metadata.namespace, &metadata.collection, &metadata.id);
        let ownership = metadata.owner.or_else(|| identity.ownership(&key).cloned());
        subset.set_ownership(&key, ownership.unwrap_or_default());
        let stored_authorship = identity.authorship(&key).cloned();
        if let Some(authorship) =
            stored_authorship.or_else(|| serde_json::from_str::<Authorship>(json).ok())
        {
            subset.set_authorship(&key, authorship);
        }
    }
    subset
}

/// Whether a document is an internal plugin or ACME record.
pub(super) fn is_record(json: &str) -> bool {
    json.contains(PLUGIN_RECORDS)
        && parse_metadata(json).is_some_and(|metadata| metadata.namespace == PLUGIN_RECORDS)
}

/// Whether a document is the record that marks a module's setting as sensitive.
pub(super) fn is_sensitive_mark(json: &str) -> bool {
    is_record(json)
        && parse_metadata(json).is_some_and(|metadata| metadata.collection == SENSITIVE_SETTINGS)
}

fn parse_metadata(json: &str) -> Option<DocumentMetadata> {
    serde_json::from_str(json).ok()
}
