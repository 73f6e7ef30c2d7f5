//! The endpoints for the revision history: listing (newest first), streaming, rollback and undo.

mod follow;
mod rollback;
mod view;

pub(super) use rollback::rollback;

use crate::auth::caller;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call, raw_page};
use crate::problem::ApiError;
use crate::stream;
use axum::Json;
use axum::response::IntoResponse;
use dgate_api::messages::{RevisionsQuery, page_size};
use dgate_control::LedgerError;
use http::StatusCode;
use view::RevisionView;

pub(super) async fn list(call: Call<RevisionsQuery>) -> ApiResult {
    let view = RevisionView::filtered(caller(), &call.control(), &call.query)?;
    if stream::is_requested(&call.head.headers) {
        return follow::follow(call, view).await;
    }
    let control = call.control();
    let query = call.query;
    run_blocking(move || {
        // Cap the page at `revision`, so that a client that streams from there receives no
        // duplicates.
        let ledger = control.ledger();
        let revision = control.state().revision();
        let before = query.cursor.unwrap_or(u64::MAX).min(revision + 1);
        let page = view.page(ledger, before, page_size(query.limit))?;
        // A string, like the cursors of other lists.
        let next = page.next.map(|id| id.to_string());
        Ok::<_, LedgerError>(raw_page(&page.items, next, revision))
    })
    .await
}

pub(super) async fn get(call: Call) -> ApiResult {
    let control = call.control();
    let text = call.parameter("id");
    let view = RevisionView::unfiltered(caller(), &control);
    let absent = || {
        ApiError::not_found(format!(
            "revision `{text}` does not exist or is no longer stored"
        ))
    };
    let id = text.parse().map_err(|_| absent())?;
    let read = move || -> ApiResult<_> {
        let ledger = control.ledger();
        match ledger.revision(id)? {
            Some(revision) if view.matches(&revision) => {
                Ok(Some(view.detailed_json(ledger, revision)?))
            }
            Some(_) => {
                let detail = format!("revision {id} changes nothing in your namespaces");
                Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", detail))
            }
            None => Ok(None),
        }
    };
    Ok(Json(run_blocking(read).await?.ok_or_else(absent)?).into_response())
}
