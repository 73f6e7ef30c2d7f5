//! `GET /api/v1/access`: the access audit, which lists who can reach each route and stream. The
//! search, references and status endpoints reuse parts of the result.
//!
//! The first query on a snapshot scans it for authentication bypasses, so the work must run on a
//! blocking thread.

use super::lists::{is_in_namespaces, namespaces};
use crate::auth::{Caller, caller};
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call, raw_page};
use crate::conditions::bypasses::INCOMPLETE_AUDIT_WARNING;
use crate::problem::ApiError;
use dgate_api::WARNING_HEADER;
use dgate_api::messages::{AccessItem, AccessQuery, page_size};
use dgate_control::PAGE_BYTES;
use dgate_model::problem::AccessFinding;
use dgate_model::resource::{Key, Kind};
use dgate_snapshot::Snapshot;
use http::HeaderValue;
use serde_json::json;

pub(super) async fn list(call: Call<AccessQuery>) -> ApiResult {
    let snapshot = call.control().snapshot().load_full();
    let query = call.query;
    let after = query.cursor.as_deref().map(parse_cursor).transpose()?;
    let limit = page_size(query.limit);
    let in_code = query.in_code;
    let namespaces = namespaces(query.namespace);
    let caller = caller();
    let page = move || -> ApiResult {
        let keys = if in_code {
            snapshot.app_route_keys()
        } else {
            snapshot.access_keys()
        };
        let remaining = keys
            .iter()
            .filter(|key| is_in_namespaces(key, namespaces.as_ref()))
            .filter(|key| after.as_ref().is_none_or(|after| *key > after));
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        let mut next = None;
        for key in remaining {
            if items.len() == limit || bytes > PAGE_BYTES {
                next = last.map(cursor_after);
                break;
            }
            let Some(item) = visible_item(&snapshot, &caller, key) else {
                continue;
            };
            let text = json!(item).to_string();
            bytes += text.len();
            last = Some(key);
            items.push(text);
        }
        let mut response = raw_page(&items, next, snapshot.revision());
        if after.is_none() && !snapshot.auth_bypasses().is_complete {
            let warning = HeaderValue::from_static(INCOMPLETE_AUDIT_WARNING);
            response.headers_mut().insert(WARNING_HEADER, warning);
        }
        Ok(response)
    };
    run_blocking(page).await
}

/// Builds a cursor that includes the kind, because a route and a stream can share a name.
fn cursor_after(key: &Key) -> String {
    format!("{}/{}", key.kind.singular(), key.path())
}

fn parse_cursor(cursor: &str) -> ApiResult<Key> {
    // Routes defined in Rust code have slashes in their names.
    let parts: Vec<_> = cursor.splitn(3, '/').collect();
    match parts[..] {
        ["route", namespace, name] => Ok(Key::new(Kind::Route, namespace, name)),
        ["stream", namespace, name] => Ok(Key::new(Kind::Stream, namespace, name)),
        _ => Err(ApiError::malformed(
            "invalid cursor: use the `next` value from the previous page",
        )),
    }
}

/// Returns the audit result for a route or stream, redacted for the caller. Returns `None` for
/// other kinds.
pub(super) fn visible_item(snapshot: &Snapshot, caller: &Caller, key: &Key) -> Option<AccessItem> {
    if !matches!(key.kind, Kind::Route | Kind::Stream) {
        return None;
    }
    let mut item =
        snapshot.access_summary(key, &|namespace| caller.can_read_namespace(namespace))?;
    for check in &mut item.checks {
        if check.origin == "global" && !caller.can_read_all_namespaces() {
            check.allow.clear();
            check.deny.clear();
        }
    }
    for warning in &mut item.warnings {
        caller.hide_other_namespaces(&mut warning.detail);
    }
    Some(item)
}

/// Whether the finding bypasses this route's authentication.
pub(super) fn bypasses_route(bypass: &AccessFinding, route: &Key) -> bool {
    match bypass.other_namespace() {
        Some(_) => bypass.around == route.path(),
        None => bypass.warning.key.namespace == route.namespace && bypass.around == route.name,
    }
}
