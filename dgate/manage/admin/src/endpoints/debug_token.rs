//! `/api/v1/explain/token`: creates a debug token. The gateway stores nothing, so this is a read.

use crate::auth::caller;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use dgate_api::messages::{DebugToken, DebugTokenQuery};
use dgate_gateway::debug_token::{HEADER, issue};
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const MIN_TTL: Duration = Duration::from_secs(1);
const DEFAULT_TTL: Duration = Duration::from_secs(10 * 60);
/// The lifetime is short because tokens cannot be revoked.
const MAX_TTL: Duration = Duration::from_secs(60 * 60);

pub(super) async fn create(call: Call<DebugTokenQuery>) -> ApiResult<DebugToken> {
    let ttl = call.query.ttl.map_or(DEFAULT_TTL, Into::into);
    if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
        return Err(ApiError::malformed(
            "the query: ttl: expected a duration from 1s to 1h",
        ));
    }
    // Rounded up to a whole second.
    let end = (dgate_control::clock::now() + ttl).unix_timestamp() + 1;
    let expires = OffsetDateTime::from_unix_timestamp(end).ok();
    let expires = expires.and_then(|time| time.format(&Rfc3339).ok());
    let namespaces = caller().visible_namespaces();
    Ok(DebugToken {
        token: issue(
            &call.control().state(),
            end.try_into().unwrap_or(0),
            namespaces,
        ),
        header: HEADER.to_string(),
        expires: expires.unwrap_or_default(),
    })
}
