//! Adds to a counter in a document as one change.

use super::resources::{absent, conditions, document_key};
use crate::admin::auth::{author, caller};
use crate::admin::blocking::change_by;
use crate::admin::call::{Answer, Call, dry_run_response};
use crate::admin::etag::Tags;
use crate::admin::messages::WriteQuery;
use crate::admin::problem::Refusal;
use crate::control::Options;
use crate::resource::{Increment, id_problem};
use axum::Json;
use axum::response::IntoResponse;
use http::header;

/// Returns the document, and the new value of the counter as `value`. The body is optional.
pub(super) async fn increment(call: Call<WriteQuery>) -> Answer {
    let [namespace, collection, id] = ["namespace", "collection", "id"].map(|n| call.parameter(n));
    let key = document_key(namespace, collection, id)?;
    if let Some(detail) = id_problem(key.place().1) {
        return Err(Refusal::invalid_at("/id", detail));
    }
    let increment = match call.bytes.is_empty() {
        true => Increment::default(),
        false => Increment::read(&call.node()?).map_err(Refusal::invalid)?,
    };
    let options = Options {
        dry_run: call.query.dry_run,
        scope: caller().scope(),
        ..conditions(&call.shared, &key, &call.head.headers)?
    };
    let (counter, author) = (key.clone(), author());
    let applied = change_by(&call.shared, move |control| {
        control.increment_by(author, counter, increment, options)
    })
    .await?;
    if call.query.dry_run {
        return Ok(dry_run_response(&applied));
    }
    let document = applied.document.ok_or_else(|| absent(&key))?;
    let mut json = document.to_json();
    json["value"] = applied.counter.into();
    let etag = Tags::of(&call.control()).header(document.version);
    Ok(([(header::ETAG, etag)], Json(json)).into_response())
}
