//! The endpoint that atomically increments a counter in a document.

use super::resources::{document_key, not_found_error, precondition_options};
use crate::auth::{author, caller};
use crate::blocking::write_documents;
use crate::call::{ApiResult, Call, dry_run_response, json_response};
use crate::etag::EntityTags;
use crate::problem::ApiError;
use axum::response::IntoResponse;
use dgate_api::messages::{Incremented, WriteQuery};
use dgate_control::{ChangeSet, Options};
use dgate_ledger::{Command, Entry};
use dgate_model::resource::{Increment, document_id_error};
use http::header;

/// Returns the document, and the new value of the counter as `value`. The body is optional.
pub(super) async fn increment(call: Call<WriteQuery>) -> ApiResult {
    let namespace = call.parameter("namespace");
    let collection = call.parameter("collection");
    let id = call.parameter("id");
    let key = document_key(namespace, collection, id)?;
    if let Some(detail) = document_id_error(key.place().1) {
        return Err(ApiError::invalid_at("/id", detail));
    }
    let increment = if call.bytes.is_empty() {
        Increment::default()
    } else {
        Increment::read(&call.body_tree()?).map_err(ApiError::invalid)?
    };
    let options = Options {
        dry_run: call.query.dry_run,
        scope: caller().scope(),
        ..precondition_options(&call.shared, &key, &call.head.headers)?
    };
    let command = Command::Increment(Box::new((key.clone(), increment)));
    let change = ChangeSet {
        author: author(),
        ..ChangeSet::default()
    };
    let entry = Entry::with_command(command, change, options);
    let applied = write_documents(&call.shared, entry).await?;
    if call.query.dry_run {
        return Ok(dry_run_response(&applied));
    }
    let document = applied.document.ok_or_else(|| not_found_error(&key))?;
    let body = Incremented {
        document: document.to_json(),
        value: applied.counter,
    };
    let etag = EntityTags::new(&call.control()).header(document.revision);
    Ok(([(header::ETAG, etag)], json_response(&body)).into_response())
}
