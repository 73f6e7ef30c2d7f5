//! `GET /api/v1/logs`: the newest log lines of the process, or a stream of new ones (server-sent events).
//!
//! A [`LogRing`] stores the lines. A tracing layer (`LogRing::layer`, feature `cli`) fills it.

#[cfg(feature = "cli")]
mod fields;
mod json;
#[cfg(feature = "cli")]
mod layer;
mod ring;

#[cfg(feature = "cli")]
pub use layer::LogLayer;
#[cfg(feature = "cli")]
pub(crate) use ring::Line;
pub use ring::LogRing;

use super::Closed;
use super::call::{Answer, Call, raw_page};
use super::messages::{LogQuery, MAX_LIMIT, page_size};
use super::problem::Refusal;
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::stream::{self, Stream, StreamExt};
use http::header;
use ring::{Filter, Tail};
use std::convert::Infallible;

pub(super) async fn logs(call: Call<LogQuery>) -> Answer {
    let (shared, query) = (call.shared, call.query);
    let filter = Filter::new(&query);
    let accept = call.head.headers.get(header::ACCEPT);
    let accept = accept.and_then(|v| v.to_str().ok());
    if accept.is_some_and(|a| a.contains("text/event-stream")) {
        // A stream starts with new lines. A limit adds earlier ones.
        let limit = query.limit.unwrap_or(0).min(MAX_LIMIT);
        let busy = || Refusal::unavailable("too_many_readers", "too many clients follow the log");
        let tail = shared.logs.follow(filter, limit).ok_or_else(busy)?;
        return Ok(Sse::new(events(tail, shared.closed))
            .keep_alive(KeepAlive::default())
            .into_response());
    }
    let limit = page_size(query.limit);
    let (lines, next) = shared.logs.newest(&filter, limit, query.cursor);
    let revision = shared.gateway.control().state().revision();
    let items: Vec<_> = lines.iter().map(|line| line.to_json()).collect();
    Ok(raw_page(&items, next.map(|n| n.to_string()), revision))
}

/// Sends an event for each line, and `lost` with a count if the client was too slow. The stream ends with the Admin
/// API.
fn events(tail: Tail, mut closed: Closed) -> impl Stream<Item = Result<Event, Infallible>> {
    let lines = stream::unfold(tail, async |mut tail| {
        let event = if let Some(lost) = tail.lost() {
            Event::default()
                .event("lost")
                .data(format!("{{\"lost\":{lost}}}"))
        } else {
            Event::default().data(tail.next().await?.to_json())
        };
        Some((Ok(event), tail))
    });
    lines.take_until(async move { while closed.changed().await.is_ok() {} })
}
