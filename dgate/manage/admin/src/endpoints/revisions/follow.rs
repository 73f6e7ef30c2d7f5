//! Streams revisions as server-sent events, using the revision number as the event ID.
//!
//! Each follower keeps only a position, and reads from the store when its connection is writable. A
//! slow follower therefore never delays commits and uses little memory. It receives a `lost` event
//! only if unread revisions have been pruned from the history.

use super::view::{RevisionView, invalid};
use crate::blocking::{catch_up_if_consistent, run_blocking};
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use crate::stream::{self, KEEP_ALIVE};
use axum::response::sse::Event;
use dgate_api::messages::{MAX_LIMIT, RevisionsQuery};
use dgate_control::{Control, Ledger, LedgerError};
use futures_util::stream::{StreamExt, iter, unfold};
use http::HeaderMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, timeout_at};

const LOG_TARGET: &str = "dgate::admin::endpoints::revisions::follow";

/// A follower reads about this many bytes at a time.
const BATCH_BYTES: usize = 256 << 10;

pub(super) async fn follow(call: Call<RevisionsQuery>, view: RevisionView) -> ApiResult {
    if call.query.cursor.is_some() {
        return Err(invalid(
            "`cursor` is not supported for streams: send Last-Event-ID",
        ));
    }
    let last = last_event_id(&call.head.headers)?;
    let permit = call.shared.followers.try_acquire()?;
    let control = call.control();
    let view = Arc::new(view);
    // The id may come from a node that is ahead of this one.
    let is_ahead = last.is_some_and(|id| id > control.state().revision());
    catch_up_if_consistent(&call.shared, is_ahead).await?;
    let position = match last {
        Some(id) => id,
        None => find_start_position(control.clone(), view.clone(), call.query.limit).await?,
    };
    let follower = Follower {
        commits: control.revisions(),
        control,
        view,
        position,
        _permit: permit,
    };
    let batches = unfold(follower, |mut follower| async move {
        Some((iter(follower.next().await?), follower))
    });
    Ok(stream::respond(
        &call.shared,
        call.head.headers,
        batches.flatten(),
    ))
}

fn last_event_id(headers: &HeaderMap) -> ApiResult<Option<u64>> {
    // An empty id means that the client has none.
    let Some(value) = headers.get("last-event-id").filter(|v| !v.is_empty()) else {
        return Ok(None);
    };
    let id = value.to_str().ok().and_then(|text| text.parse().ok());
    id.map(Some)
        .ok_or_else(|| ApiError::malformed("Last-Event-ID must be the number of a revision"))
}

/// Returns the position from which the stream replays the last `replay_count` matching revisions.
async fn find_start_position(
    control: Arc<Control>,
    view: Arc<RevisionView>,
    replay_count: Option<usize>,
) -> ApiResult<u64> {
    let current_revision = control.state().revision();
    let Some(limit @ 1..) = replay_count else {
        return Ok(current_revision);
    };
    let read = move || {
        let ledger = control.ledger();
        ledger.revisions_where(Some(current_revision + 1), limit.min(MAX_LIMIT), &|r| {
            view.matches(r)
        })
    };
    let (found, _) = run_blocking(read).await?;
    Ok(found
        .last()
        .map_or(current_revision, |oldest| oldest.id - 1))
}

/// The state of one client's stream.
struct Follower {
    control: Arc<Control>,
    view: Arc<RevisionView>,
    commits: watch::Receiver<u64>,
    /// The last revision that was sent or filtered out.
    position: u64,
    _permit: OwnedSemaphorePermit,
}

impl Follower {
    /// Waits for the next events. `None` if the store cannot be read.
    async fn next(&mut self) -> Option<Vec<Event>> {
        let last_sent_id = self.position;
        let keep_alive_deadline = Instant::now() + KEEP_ALIVE;
        loop {
            self.commits.mark_unchanged();
            if self.position != self.control.state().revision() {
                let control = self.control.clone();
                let view = self.view.clone();
                let after = self.position;
                let read = run_blocking(move || read_batch(control.ledger(), &view, after)).await;
                let (events, position) = read.inspect_err(|error: &ApiError| tracing::warn!(target: LOG_TARGET, ?error, "revision stream failed")).ok()?;
                self.position = position;
                if !events.is_empty() {
                    return Some(events);
                }
            } else if self.position == last_sent_id {
                self.commits.changed().await.ok()?;
            } else if timeout_at(keep_alive_deadline, self.commits.changed())
                .await
                .is_err()
            {
                // An id without data only moves the client's position. Otherwise a client with a
                // filter could resume at a revision that the history has deleted meanwhile.
                return Some(vec![Event::default().id(self.position.to_string())]);
            }
        }
    }
}

/// Reads the next batch of revisions, and returns their events and the new position.
fn read_batch(
    ledger: &Ledger,
    view: &RevisionView,
    after: u64,
) -> Result<(Vec<Event>, u64), LedgerError> {
    let newest = ledger.published().revision();
    let history_was_reset = after > newest;
    let mut position = if history_was_reset { 0 } else { after };
    let found = ledger.revisions_after(position, BATCH_BYTES)?;
    let pruned_count = found.first().map_or(newest, |first| first.id - 1) - position;
    position += pruned_count;
    let mut events = Vec::new();
    if history_was_reset || pruned_count > 0 {
        // The number of missed revisions is unknown if the gateway has lost its state.
        let lost = stream::lost_event((!history_was_reset).then_some(pruned_count));
        events.push(lost.id(position.to_string()));
    }
    let mut bytes = 0;
    for revision in found {
        // Consumer changes and deployments leave the history separately, so it can have gaps.
        let missed = revision.id - position - 1;
        if missed > 0 {
            events.push(stream::lost_event(Some(missed)).id((revision.id - 1).to_string()));
        }
        position = revision.id;
        if view.matches(&revision) {
            let data = view.list_item(ledger, revision)?.to_string();
            bytes += data.len();
            events.push(Event::default().id(position.to_string()).data(data));
        }
        if bytes > BATCH_BYTES {
            break;
        }
    }
    Ok((events, position))
}
