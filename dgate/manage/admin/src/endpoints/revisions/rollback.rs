//! `POST /api/v1/rollback`: returns to an earlier revision, or undoes one.

use crate::auth::{Caller, caller};
use crate::blocking::{catch_up_if_consistent, run_blocking, run_change};
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use axum::Json;
use axum::response::IntoResponse;
use dgate_api::messages::{Rollback, RollbackQuery};
use dgate_control::{Control, Options, Rejection};
use std::sync::Arc;

/// The requested operation and its revision ID.
#[derive(Clone, Copy)]
enum Action {
    /// Restores all resources to their state at this revision.
    ReturnTo(u64),
    /// Reverts only this revision's changes.
    Undo(u64),
}

impl Action {
    fn from_body(body: &Rollback) -> ApiResult<Self> {
        match (body.to, body.undo) {
            (Some(id), None) => Ok(Self::ReturnTo(id)),
            (None, Some(id)) => Ok(Self::Undo(id)),
            (None, None) => {
                let detail =
                    "missing field: set `to` to return to a revision, or `undo` to revert one";
                Err(ApiError::invalid_at("/to", detail))
            }
            (Some(_), Some(_)) => {
                let detail = "`to` and `undo` are mutually exclusive: remove one of them";
                Err(ApiError::invalid_at("/undo", detail))
            }
        }
    }
}

pub(crate) async fn rollback(call: Call<RollbackQuery, Rollback>) -> ApiResult {
    let body = call.body()?;
    let query = &call.query;
    let caller = caller();
    let action = Action::from_body(&body)?;
    match action {
        Action::ReturnTo(_) if query.dry_run => caller.require_all_namespaces("a rollback")?,
        Action::ReturnTo(_) => caller.require_admin("a rollback")?,
        // Authorization depends on the revision's changes, which are checked below.
        Action::Undo(_) => {}
    }
    let mut message = revision_message(query, body.message)?;
    if let Action::Undo(id) = action
        && message.is_empty()
    {
        message = format!("Undo revision {id}");
    }
    // A lagging node might not have the revision yet, or might find nothing to change.
    let is_write = !query.dry_run;
    catch_up_if_consistent(&call.shared, is_write).await?;
    if let Action::Undo(id) = action {
        require_visible_changes(call.control(), &caller, id).await?;
    }
    let options = Options {
        dry_run: query.dry_run,
        unchanged_since: query.unchanged_since,
        scope: caller.scope(),
        ..Options::default()
    };
    let change = move |control: &Control| match action {
        Action::ReturnTo(id) => control.rollback_with(id, caller.name(), &message, &options),
        Action::Undo(id) => control.undo(id, caller.name(), &message, &options),
    };
    let applied = run_change(&call.shared, change).await?;
    Ok(Json(applied.to_json()).into_response())
}

/// The comment for the revision, from the body or the query.
fn revision_message(query: &RollbackQuery, in_body: Option<String>) -> ApiResult<String> {
    let in_query = query.message.clone().unwrap_or_default();
    let in_body = in_body.unwrap_or_default();
    if in_body.is_empty() {
        return Ok(in_query);
    }
    if in_query.is_empty() || in_query == in_body {
        return Ok(in_body);
    }
    let detail = "the request has two different messages: remove one of them";
    Err(ApiError::invalid_at("/message", detail))
}

/// Rejects an undo if the revision changes resources that the caller cannot read, without naming
/// those resources.
async fn require_visible_changes(control: Arc<Control>, caller: &Caller, id: u64) -> ApiResult<()> {
    if caller.can_read_all_namespaces() {
        return Ok(());
    }
    let revision = run_blocking(move || control.ledger().revision(id)).await?;
    let revision = revision.ok_or(Rejection::NoRevision(id))?;
    if revision.changes.iter().all(|c| caller.can_read(&c.key)) {
        return Ok(());
    }
    let detail = format!(
        "revision {id} has changes outside your namespaces: undoing it requires write access to all affected namespaces"
    );
    Err(ApiError::forbidden(detail))
}
