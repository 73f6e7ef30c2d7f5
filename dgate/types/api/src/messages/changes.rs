//! Admin API types for write results and the revisions that writes create.

use super::lenient;
use super::settings::SettingChange;
use dgate_model::problem::{AccessFinding, Warning};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A resource that a bundle with `part=changes` deletes.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Deletion {
    /// The kind, such as `route`.
    pub kind: String,
    /// `NAMESPACE/NAME`, or the name of a namespace.
    pub key: String,
}

impl Deletion {
    /// The bundle field that lists deletions.
    pub const FIELD: &str = "x-delete";
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Applied {
    pub revision: u64,
    pub changes: Vec<Change>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<ChangeWarning>,
    /// In a reload preview with `x-settings`, the server settings that would change.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<SettingChange>")]
    pub settings: Option<Vec<SettingChange>>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Change {
    #[schemars(extend("enum" = ["create", "update", "delete"]))]
    pub op: String,
    pub kind: String,
    pub key: String,
    /// The resource before the change, in a dry run or a revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = ["object", "null"]))]
    pub before: Option<Value>,
    /// The resource after the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = ["object", "null"]))]
    pub after: Option<Value>,
    /// The manual changes that are reverted by applying this owner's bundle, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reverts: Vec<RevertedChange>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct RevertedChange {
    /// The revision that made the manual change. It may no longer be in the history.
    pub revision: u64,
    pub author: String,
    /// The reverted fields. Empty if the resource was deleted.
    pub fields: Vec<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct ChangeWarning {
    pub kind: String,
    pub key: String,
    pub detail: String,
    /// `side_door` or `opened` if unauthenticated clients can reach something protected. Other
    /// warnings omit `around`, `method` and `url`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub code: Option<String>,
    /// The name of the protected route, or of the plugin or module that is skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub around: Option<String>,
    /// The method of an example request that bypasses the protection. Absent for a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub method: Option<String>,
    /// The URL of the example request, or `null` if none can be constructed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = ["string", "null"]))]
    pub url: Option<Value>,
    /// In a restore, the collection's documents that were changed or deleted after the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "NewerDocuments")]
    pub newer_documents: Option<NewerDocuments>,
}

/// The documents of one collection that were changed or deleted after a backup.
#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub struct NewerDocuments {
    /// The number of changed documents.
    pub count: u64,
    /// The number of deleted documents. Only collections with `on_restore: keep_newer` record them.
    pub deleted: u64,
    /// Whether the restore keeps these changes, instead of overwriting them.
    pub kept: bool,
}

impl NewerDocuments {
    /// Creates the warning for the collection `NAMESPACE/NAME`.
    pub fn warning(self, collection: String) -> ChangeWarning {
        let mut parts = Vec::new();
        for (count, noun) in [(self.count, "document"), (self.deleted, "deletion")] {
            match count {
                0 => {}
                1 => parts.push(format!("1 newer {noun}")),
                _ => parts.push(format!("{count} newer {noun}s")),
            }
        }
        let changes = parts.join(" and ");
        let detail = if self.kept {
            format!(
                "a restore keeps {changes}: to get the backup's version, use `dgate restore --overwrite {collection}[/ID]`"
            )
        } else {
            format!("a restore overwrites {changes} only with `--overwrite`")
        };
        ChangeWarning {
            kind: "collection".to_owned(),
            key: collection,
            detail,
            newer_documents: Some(self),
            ..ChangeWarning::default()
        }
    }
}

impl From<&Warning> for ChangeWarning {
    fn from(warning: &Warning) -> Self {
        Self {
            kind: warning.key.kind.singular().to_owned(),
            key: warning.key.path(),
            detail: warning.detail.clone(),
            ..Self::default()
        }
    }
}

impl From<&AccessFinding> for ChangeWarning {
    fn from(opening: &AccessFinding) -> Self {
        Self {
            code: Some(opening.code.to_owned()),
            around: Some(opening.around.clone()),
            method: opening.method.clone(),
            url: Some(opening.url.clone().into()),
            ..Self::from(&opening.warning)
        }
    }
}

/// The fields shared by all stored resources and write responses.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct WriteMetadata {
    pub revision: Option<u64>,
    /// The document version, which documents use instead of a revision.
    #[serde(deserialize_with = "lenient::or_default")]
    pub version: Option<u64>,
    #[serde(deserialize_with = "lenient::or_default")]
    pub warnings: Vec<ChangeWarning>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Revision {
    pub id: u64,
    #[schemars(extend("format" = "date-time"))]
    pub created_at: String,
    pub author: String,
    pub message: String,
    /// The rollout that the revision completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub rollout: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "usize")]
    pub change_count: Option<usize>,
    pub changes: Vec<Change>,
}

/// The result of an increment: the document's fields and the new `value`.
#[derive(Serialize, JsonSchema)]
pub struct Incremented {
    #[serde(flatten)]
    #[schemars(with = "DocumentFields")]
    pub document: Value,
    /// The new value of the counter.
    #[schemars(with = "i64")]
    pub value: Option<i64>,
}

/// The fields that each stored document has.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct DocumentFields {
    pub namespace: String,
    pub collection: String,
    pub id: String,
    /// The content of the document.
    pub data: Value,
    pub version: u64,
}
