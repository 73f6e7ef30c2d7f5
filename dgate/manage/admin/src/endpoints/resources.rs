//! The `GET`, `PUT`, `PATCH` and `DELETE` handlers for individual resources and documents.

use super::backlog;
use super::warning_headers::warning_headers;
use crate::Shared;
use crate::blocking::{catch_up_if_consistent, commit, run_blocking};
use crate::call::{ApiResult, Call, dry_run_response};
use crate::etag::{EntityTags, IfMatch};
use crate::problem::ApiError;
use axum::Json;
use axum::response::IntoResponse;
use dgate_api::merge_patch::{merge, replace_module_origin};
use dgate_api::messages::{DeleteQuery, WriteQuery};
use dgate_control::{Applied, ChangeSet, Control, Options, StoredDocument};
use dgate_model::config::Node;
use dgate_model::resource::{Key, Kind, Spec, State, Stored, masks};
use http::{HeaderMap, HeaderName, StatusCode, header};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of attempts to merge a patch if other writers change the resource at the same
/// time.
pub(super) const MAX_PATCH_ATTEMPTS: usize = 16;

/// How long a `DELETE` request waits for the deleted documents to be removed from storage.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

const DOCUMENT_PATH_HINT: &str = "the path of a document is /document/NAMESPACE/COLLECTION/ID";

pub(super) fn kind(text: &str) -> Result<Kind, ApiError> {
    Kind::parse(text).ok_or_else(|| {
        let known: Vec<_> = Kind::EVERY.iter().map(|k| k.singular()).collect();
        ApiError::not_found(format!(
            "unknown kind `{text}`: use one of {}",
            known.join(", ")
        ))
    })
}

/// Builds a resource key from the URL's path parameters.
fn key(path: &[(String, String)]) -> Result<Key, ApiError> {
    let values: Vec<&str> = path.iter().map(|(_, value)| value.as_str()).collect();
    let [kind_text, names @ ..] = &values[..] else {
        return Err(ApiError::not_found("unknown endpoint"));
    };
    let detail = match (kind(kind_text)?, names) {
        (Kind::Document, [namespace, collection, id]) => {
            return document_key(namespace, collection, id);
        }
        // DGate 2 served documents at this path.
        (Kind::Collection, [_, _, _]) => {
            format!("the path has too many segments for a collection: {DOCUMENT_PATH_HINT}")
        }
        (kind, [_, _, _]) => format!("the path has too many segments for a {kind}"),
        (Kind::Document, _) => DOCUMENT_PATH_HINT.to_owned(),
        (Kind::Namespace, [name]) => return Ok(Key::namespace(name)),
        (Kind::Namespace, _) => "the path of a namespace is /namespace/NAME".to_owned(),
        (kind, [namespace, name]) => return Ok(Key::new(kind, *namespace, *name)),
        (kind, _) => format!("the path of a {kind} is /{kind}/NAMESPACE/NAME"),
    };
    Err(ApiError::not_found(detail))
}

pub(super) fn document_key(namespace: &str, collection: &str, id: &str) -> Result<Key, ApiError> {
    // With a slash, the key would belong to a document in another collection.
    if collection.contains('/') {
        let detail = format!("invalid collection name `{collection}`");
        return Err(ApiError::not_found(detail));
    }
    Ok(Key::document(namespace, collection, id))
}

pub(super) fn not_found_error(key: &Key) -> ApiError {
    ApiError::not_found(format!("{key} does not exist"))
}

/// A stored resource or document.
enum StoredItem {
    Resource(Arc<Stored>),
    Document(Box<StoredDocument>),
}

impl StoredItem {
    /// Reads a resource. `None` if it does not exist.
    fn in_state(shared: &Shared, key: &Key, state: &State) -> Result<Option<Self>, ApiError> {
        let ledger = shared.gateway.control().ledger();
        Ok(match key.kind {
            // Reading a single document is fast enough to do on the async runtime.
            Kind::Document => ledger.document(key)?.map(Box::new).map(Self::Document),
            _ => state.get(key).cloned().map(Self::Resource),
        })
    }

    /// The resource after a write.
    fn after_write(applied: &Applied, key: &Key) -> Option<Self> {
        match key.kind {
            Kind::Document => applied.document.clone().map(Box::new).map(Self::Document),
            _ => applied.state.get(key).cloned().map(Self::Resource),
        }
    }

    /// The value that `If-Match` compares.
    fn tag(&self) -> u64 {
        match self {
            Self::Resource(stored) => stored.revision,
            Self::Document(document) => document.revision,
        }
    }

    fn spec_json(&self) -> Value {
        match self {
            Self::Resource(stored) => stored.spec.to_json(),
            Self::Document(document) => Spec::Document(Box::new(document.document())).to_json(),
        }
    }

    fn to_json(&self, control: &Control) -> Value {
        match self {
            Self::Resource(stored) => masks::hidden(stored.to_json(), &control.plugin_schemas()),
            Self::Document(document) => document.to_json(),
        }
    }

    fn etag(&self, control: &Control) -> [(HeaderName, String); 1] {
        [(header::ETAG, EntityTags::new(control).header(self.tag()))]
    }
}

pub(super) async fn get(call: Call) -> ApiResult {
    let key = key(&call.path)?;
    let control = call.control();
    let state = control.state();
    let item = StoredItem::in_state(&call.shared, &key, &state)?;
    let item = item.ok_or_else(|| not_found_error(&key))?;
    let etag = item.etag(&control);
    let tags = EntityTags::new(&control);
    let response = if tags.matches_if_none_match(item.tag(), &call.head.headers) {
        (StatusCode::NOT_MODIFIED, etag).into_response()
    } else {
        let mut json = item.to_json(&control);
        if state.queue(&key).is_some() {
            json["backlog"] = run_blocking(move || backlog::read(control.ledger(), &key)).await?;
        }
        (etag, Json(json)).into_response()
    };
    // ETags can repeat after the storage is recreated, so caches must not use them for
    // revalidation.
    Ok(([(header::CACHE_CONTROL, "no-store")], response).into_response())
}

/// Makes a write fail unless its resource or document is at this revision.
fn expect_revision(options: &mut Options, key: &Key, revision: u64) {
    if key.kind == Kind::Document {
        options.if_document_revision = Some(revision);
        // Otherwise revision 0 would match a missing document.
        options.if_exists = true;
    } else {
        options.if_match = Some(revision);
    }
}

fn expects_revision(options: &Options) -> bool {
    options.if_match.is_some() || options.if_document_revision.is_some()
}

/// Converts a write's `If-Match` and `If-None-Match` headers into options.
pub(super) fn precondition_options(
    shared: &Shared,
    key: &Key,
    headers: &HeaderMap,
) -> Result<Options, ApiError> {
    let mut options = Options::default();
    match EntityTags::new(shared.gateway.control()).if_match(headers)? {
        None => {}
        Some(IfMatch::Any) => options.if_exists = true,
        Some(IfMatch::OneOf(tags)) => {
            let item = StoredItem::in_state(shared, key, &shared.gateway.control().committed())?;
            let current = item.map(|item| item.tag());
            // The commit accepts one expected tag and checks it again atomically, so pick the
            // listed tag that currently matches, if any.
            let expected = current.filter(|current| tags.contains(current));
            let expected = expected.or(tags.first().copied()).ok_or_else(|| {
                ApiError::precondition(format!(
                    "the ETag in If-Match was not issued by this gateway, or predates its restart: read {key} again"
                ))
            });
            expect_revision(&mut options, key, expected?);
        }
    }
    if let Some(value) = headers.get(header::IF_NONE_MATCH) {
        if value != "*" {
            return Err(ApiError::malformed("If-None-Match must be `*`"));
        }
        options.if_none_match = true;
    }
    Ok(options)
}

/// Responds to a write with the resource, or with the changes of a dry run.
pub(super) fn write_response<B>(
    call: &Call<WriteQuery, B>,
    key: &Key,
    status: StatusCode,
    applied: &Applied,
) -> ApiResult {
    if call.query.dry_run {
        return Ok(dry_run_response(applied));
    }
    // The response contains the resource as written by this request, even if others have changed it
    // since. The `ETag` must belong to the resource that the client sees.
    let item = StoredItem::after_write(applied, key).ok_or_else(|| not_found_error(key))?;
    let control = call.control();
    let mut json = item.to_json(&control);
    applied.add_warnings(&mut json);
    Ok((status, item.etag(&control), Json(json)).into_response())
}

/// The default message of a write that disables or enables a consumer.
fn describe_suspension(call: &Call<WriteQuery>, key: &Key, spec: &Spec) -> Option<&'static str> {
    let Spec::Consumer(written) = spec else {
        return None;
    };
    let state = call.control().committed();
    let Spec::Consumer(stored) = &state.get(key)?.spec else {
        return None;
    };
    match (stored.disabled, written.disabled) {
        (false, true) => Some("disable consumer"),
        (true, false) => Some("enable consumer"),
        _ => None,
    }
}

async fn write(call: &Call<WriteQuery>, key: Key, spec: Spec, options: Options) -> ApiResult {
    if let Spec::Document(document) = &spec
        && document
            .expires_at
            .is_some_and(|at| at <= dgate_control::clock::now())
    {
        let detail = "expires_at is in the past: delete the document instead";
        return Err(ApiError::invalid_at("/expires_at", detail));
    }
    // A write with an expected revision, which includes every patch, cannot create a resource.
    let must_exist = expects_revision(&options);
    let mut message = call.message(call.query.message.as_deref())?;
    if message.is_empty() {
        message.push_str(describe_suspension(call, &key, &spec).unwrap_or_default());
    }
    let change = ChangeSet {
        message,
        ..ChangeSet::put(spec)
    };
    let dry_run = call.query.dry_run;
    let applied = commit(&call.shared, change, Options { dry_run, ..options }).await?;
    let mut changes = applied.changes.iter();
    let created = !must_exist && changes.any(|c| c.op == "create" && c.key == key);
    let status = if created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    write_response(call, &key, status, &applied)
}

pub(super) async fn put(call: Call<WriteQuery>) -> ApiResult {
    let shared = &call.shared;
    let key = key(&call.path)?;
    let options = precondition_options(shared, &key, &call.head.headers)?;
    let spec = Spec::read_at(&key, &call.body_tree()?).map_err(ApiError::invalid)?;
    write(&call, key, spec, options).await
}

pub(super) async fn patch(call: Call<WriteQuery>) -> ApiResult {
    let shared = &call.shared;
    let key = key(&call.path)?;
    let options = precondition_options(shared, &key, &call.head.headers)?;
    let mut patch = call.body_tree()?.to_json();
    if !patch.is_object() {
        return Err(ApiError::malformed(
            "a merge patch (RFC 7396) must be an object",
        ));
    }
    if key.kind == Kind::Module {
        replace_module_origin(&mut patch);
    }
    let has_tag = expects_revision(&options);
    // A lagging node would patch an older version than `If-Match` specifies.
    catch_up_if_consistent(shared, has_tag).await?;
    let mut attempts = 1;
    loop {
        // Use the committed state, because the published state lags until the disk sync completes.
        let item = StoredItem::in_state(shared, &key, &shared.gateway.control().committed())?;
        let item = item.ok_or_else(|| {
            let detail = format!("{key} does not exist");
            if options.if_exists || has_tag {
                ApiError::precondition(detail)
            } else {
                ApiError::not_found(detail)
            }
        })?;
        let mut merged = item.spec_json();
        merge(&mut merged, patch.clone());
        let spec = Spec::read_at(&key, &Node::from_json(&merged)).map_err(ApiError::invalid)?;
        let mut options = options.clone();
        // The resource must not change between the merge and the write. Without `If-Match`, the
        // merge is repeated.
        if !has_tag {
            expect_revision(&mut options, &key, item.tag());
        }
        options.removes_handler_order = patch
            .get("request_handlers")
            .is_some_and(|value| value.is_null());
        match write(&call, key.clone(), spec, options).await {
            Err(error) if !has_tag && attempts < MAX_PATCH_ATTEMPTS && error.is_precondition() => {
                attempts += 1;
            }
            done => return done,
        }
    }
}

pub(super) async fn delete(call: Call<DeleteQuery>) -> ApiResult {
    let shared = &call.shared;
    let key = key(&call.path)?;
    let options = Options {
        cascade: call.query.cascade,
        dry_run: call.query.dry_run,
        ..precondition_options(shared, &key, &call.head.headers)?
    };
    let change = ChangeSet {
        message: call.message(call.query.message.as_deref())?,
        ..ChangeSet::delete(key)
    };
    let applied = commit(shared, change, options).await?;
    if call.query.dry_run {
        return Ok(dry_run_response(&applied));
    }
    if applied.has_unlisted_deletions {
        let ledger = shared.gateway.control().ledger().clone();
        // The change is already committed, so a failure here is ignored.
        let _ =
            dgate_model::blocking::spawn_blocking(move || ledger.remove_deleted(REMOVAL_TIMEOUT))
                .await;
    }
    Ok((StatusCode::NO_CONTENT, warning_headers(&applied.warnings)).into_response())
}
