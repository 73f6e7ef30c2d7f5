//! Fetches paginated lists from the Admin API.

use serde::de::DeserializeOwned;

use super::failure::Failure;
use super::http::Api;
use dgate_api::line::RequestLine;
use dgate_api::messages::{MAX_LIMIT, Page};

/// Fetches pages until the list ends or `limit` items have been collected.
pub(super) fn pages<T: DeserializeOwned>(
    api: &Api,
    line: &RequestLine,
    limit: Option<usize>,
    operation: &str,
) -> Result<Vec<T>, Failure> {
    let mut items = Vec::new();
    let mut cursor: Option<String> = None;
    loop {
        let left = limit.map_or(MAX_LIMIT, |l| l.saturating_sub(items.len()).min(MAX_LIMIT));
        if left == 0 {
            return Ok(items);
        }
        let mut line = line.clone().with_parameter("limit", &left.to_string());
        if let Some(cursor) = &cursor {
            line = line.with_parameter("cursor", cursor);
        }
        let response = api.call(&line, None)?;
        response.print_warnings();
        let hint = "`dgate healthcheck` checks the gateway";
        let page = response.read::<Page<T>>(operation, hint)?.message;
        items.extend(page.items);
        let next = page.next;
        // A repeated cursor would cause an endless loop.
        if next.is_none() || next == cursor {
            items.truncate(limit.unwrap_or(usize::MAX));
            return Ok(items);
        }
        cursor = next;
    }
}
