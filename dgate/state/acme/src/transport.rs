//! The HTTP client for instant-acme. It preserves information that the crate discards, such as an
//! error's `Retry-After`, and normalizes differences between certificate authorities (CAs).

use super::failure::{Failure, FailureKind};
use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use dgate_core::BoxFuture;
use dgate_core::upstream::Fetcher;
use http::header::{RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use serde_json::Value as Json;
use std::cell::Cell;
use time::{Duration, OffsetDateTime};

/// The `User-Agent`, which names the program and its ACME library (RFC 8555 §6.1).
const AGENT: &str = concat!("dgate/", env!("CARGO_PKG_VERSION"), " instant-acme");
/// The delay in seconds when a renewal information response has no valid `Retry-After`.
const DEFAULT_RETRY_AFTER_SECS: u64 = 6 * 3600;
const MAX_RETRY_AFTER_SECS: u64 = 24 * 3600;

tokio::task_local! {
    /// The last `Retry-After` received within [`capture_retry_after`].
    static LAST_RETRY_AFTER: Cell<Option<std::time::Duration>>;
}

/// Runs an instant-acme call and returns the response's `Retry-After`, which the crate does not
/// expose.
pub(super) async fn capture_retry_after<T>(
    call: impl Future<Output = Result<T, Error>>,
) -> Result<Option<std::time::Duration>, Failure> {
    let watched = async {
        call.await?;
        Ok(LAST_RETRY_AFTER.with(Cell::get))
    };
    LAST_RETRY_AFTER.scope(Cell::new(None), watched).await
}

pub(super) struct Transport(pub(super) Fetcher);

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<Result<BytesResponse, Error>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let response = send(&client, Request::from_parts(head, body.to_bytes())).await;
            let (parts, body) = response
                .map_err(|failure| Error::Other(failure.into()))?
                .into_parts();
            Ok(BytesResponse {
                parts,
                body: Box::new(body),
            })
        })
    }
}

/// Sends a request. Error responses become `Err`, except for `badNonce`, which the caller retries.
pub(super) async fn send(
    client: &Fetcher,
    mut request: Request<Bytes>,
) -> Result<Response<Bytes>, Failure> {
    request
        .headers_mut()
        .insert(USER_AGENT, HeaderValue::from_static(AGENT));
    let host = request
        .uri()
        .authority()
        .map(ToString::to_string)
        .unwrap_or_default();
    let replaces = replaces(request.body());
    let is_get = request.method() == Method::GET;
    let mut response = client.send(request).await.map_err(|error| {
        Failure::new(
            FailureKind::Outage,
            format!("the authority {host} does not respond: {error}"),
        )
    })?;
    if !response.status().is_success() {
        return match parse_failure(&response, &host) {
            Some(failure) => Err(failure),
            None => Ok(response),
        };
    }
    let delay = dgate_core::internal::retry_after(response.headers());
    let _ = LAST_RETRY_AFTER.try_with(|requested| requested.set(delay));
    // instant-acme panics on a huge `Retry-After` and rejects renewal information without a valid
    // one.
    response.headers_mut().remove(RETRY_AFTER);
    if is_get {
        let seconds = delay.map_or(DEFAULT_RETRY_AFTER_SECS, |delay| {
            delay.as_secs().min(MAX_RETRY_AFTER_SECS)
        });
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    // instant-acme also rejects an order that does not echo the request's `replaces` field.
    if let Some(replaces) = replaces
        && let Ok(Json::Object(mut order)) = serde_json::from_slice(response.body())
    {
        order.insert("replaces".to_owned(), replaces);
        *response.body_mut() = Json::Object(order).to_string().into();
    }
    interpret_error_field(&mut response)?;
    Ok(response)
}

/// Handles the `error` field of a challenge or order, which instant-acme treats as fatal. While the
/// CA is still retrying, the field only describes an earlier attempt (RFC 8555 §8.2), so it is
/// removed.
fn interpret_error_field(response: &mut Response<Bytes>) -> Result<(), Failure> {
    let Ok(Json::Object(mut object)) = serde_json::from_slice(response.body()) else {
        return Ok(());
    };
    let Some(error) = object.remove("error") else {
        return Ok(());
    };
    let status = object.get("status").and_then(Json::as_str);
    let is_challenge = object.contains_key("token");
    if matches!(status, Some("processing" | "valid")) {
        *response.body_mut() = Json::Object(object).to_string().into();
    } else if is_challenge && let Ok(problem) = serde_json::from_value::<Problem>(error) {
        // The CA validated the challenge synchronously.
        let mut failure = Failure::from(&problem);
        if failure.kind == FailureKind::Rejected {
            failure.kind = FailureKind::ValidationFailed;
        }
        return Err(failure);
    }
    Ok(())
}

/// Parses an error response. Returns `None` for `badNonce`, which instant-acme retries.
fn parse_failure(response: &Response<Bytes>, host: &str) -> Option<Failure> {
    let status = response.status();
    let problem = serde_json::from_slice::<Problem>(response.body()).ok();
    let mut failure = match problem.filter(|problem| problem.r#type.is_some()) {
        Some(Problem {
            r#type: Some(urn), ..
        }) if urn.ends_with(":badNonce") => return None,
        Some(problem) => Failure::from(&problem),
        None => Failure::new(
            FailureKind::Outage,
            format!("the authority {host} responds with {status}"),
        ),
    };
    if let Some(page) = user_action_url(response.body()) {
        failure = Failure::new(failure.kind, format!("{failure} (visit {page})"));
    }
    if status == StatusCode::TOO_MANY_REQUESTS {
        failure.kind = FailureKind::RateLimited;
    } else if status.is_server_error() {
        failure.kind = FailureKind::Outage;
    }
    failure.retry_after = retry_at(response.headers());
    Some(failure)
}

/// Returns the URL where an operator can accept new terms of service (RFC 8555 §7.3.3).
fn user_action_url(body: &[u8]) -> Option<String> {
    let problem: Json = serde_json::from_slice(body).ok()?;
    if !problem["type"].as_str()?.ends_with(":userActionRequired") {
        return None;
    }
    problem["instance"].as_str().map(str::to_owned)
}

/// Converts `Retry-After` to an absolute time. The `schedule` module caps it.
fn retry_at(headers: &HeaderMap) -> Option<OffsetDateTime> {
    let wait = dgate_core::internal::retry_after(headers)?;
    let wait = Duration::try_from(wait).unwrap_or(Duration::MAX);
    Some(dgate_control::clock::now().saturating_add(wait))
}

/// Extracts the `replaces` field from a signed request's payload.
fn replaces(body: &[u8]) -> Option<Json> {
    let signed: Json = serde_json::from_slice(body).ok()?;
    let payload = BASE64URL_NOPAD
        .decode(signed.get("payload")?.as_str()?.as_bytes())
        .ok()?;
    serde_json::from_slice::<Json>(&payload)
        .ok()?
        .get("replaces")
        .cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_for(retry_after: &'static str) -> Duration {
        let mut headers = HeaderMap::new();
        headers.insert(
            "date",
            HeaderValue::from_static("Sun, 06 Nov 1994 12:00:00 GMT"),
        );
        headers.insert(RETRY_AFTER, HeaderValue::from_static(retry_after));
        retry_at(&headers).unwrap() - dgate_control::clock::now()
    }

    #[test]
    fn retry_after_dates_are_relative_to_the_date_header() {
        assert_eq!(wait_for("Sun, 06 Nov 1994 14:30:00 GMT").whole_hours(), 2);
    }

    #[test]
    fn a_huge_wait_does_not_overflow() {
        assert!(wait_for("18446744073709551615") > Duration::days(365));
    }
}
