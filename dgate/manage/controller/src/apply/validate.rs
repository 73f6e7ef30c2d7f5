//! Asks the gateway whether it would accept resources, without applying them.

use super::admin::{Admin, ApplyOutcome};
use super::change::{Change, Item, Put, ResourceForm};
use crate::resource::Resource;
use dgate_model::input::DiagnosticKind;
use std::sync::Arc;

pub(crate) struct ValidationError {
    /// `None` if the gateway has identified no resource.
    pub(crate) resource: Option<Arc<Resource>>,
    /// A JSON pointer into the resource.
    pub(crate) pointer: String,
    pub(crate) detail: String,
    pub(crate) kind: DiagnosticKind,
}

/// Returns the gateway's errors, or none if it would accept the resources.
pub(crate) async fn validate(
    admin: &Admin,
    resources: Vec<Arc<Resource>>,
) -> Result<Vec<ValidationError>, String> {
    let mut change = Change::default();
    change
        .puts
        .extend(resources.into_iter().map(|resource| Put {
            desired: resource.into(),
            form: ResourceForm::Full,
        }));
    change.puts.sort_unstable_by(|a, b| a.key().cmp(b.key()));
    change.puts.dedup_by(|a, b| a.key() == b.key());
    let ApplyOutcome::Rejected(rejection) = admin.dry_run(change.to_json_text()).await? else {
        return Ok(Vec::new());
    };
    let mut errors = Vec::new();
    for error in rejection.errors {
        let resource = match change.item_at(&error.pointer) {
            Some(Item::Put(put)) => Some(put.desired.resource.clone()),
            _ => None,
        };
        // Skip the kind and the index, as in `/routes/3`.
        let steps = error.pointer.split('/').skip(3);
        errors.push(ValidationError {
            resource,
            pointer: steps.flat_map(|step| ["/", step]).collect(),
            kind: error.kind(),
            detail: error.detail,
        });
    }
    if errors.is_empty() {
        errors.push(ValidationError {
            resource: None,
            pointer: String::new(),
            detail: rejection.reason,
            kind: DiagnosticKind::Other,
        });
    }
    Ok(errors)
}
