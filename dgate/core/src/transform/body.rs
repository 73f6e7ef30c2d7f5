//! Buffers a JSON body, applies transform operations to it and updates its headers.

use super::form::ProtectedFields;
use super::{JsonOperations, sniff, stream};
use crate::body::Body;
use crate::content::{ContentType, JsonBody, declared_length};
use crate::error::{Error, ErrorKind};
use crate::grpc::Variant;
use crate::units::Size;
use bytes::Bytes;
use http::{HeaderMap, header};
use http_body::Body as _;
use std::sync::Arc;
use std::time::Duration;

/// The result of a transformation.
#[derive(Debug)]
pub enum Rewritten {
    /// The body was changed. `Content-Length` has the new length.
    Done(Body),
    /// The body was not changed, because it is empty or its `Content-Type` is not JSON.
    Untouched(Body),
}

impl Rewritten {
    /// The body, whether or not it was changed.
    pub fn into_body(self) -> Body {
        match self {
            Self::Done(body) | Self::Untouched(body) => body,
        }
    }
}

/// A JSON body transformation, including its size limit and the error kinds to report on failure.
#[derive(Clone, Debug)]
pub struct BodyTransform {
    operations: Arc<JsonOperations>,
    form_fields: ProtectedFields,
    limit: u64,
    too_large: ErrorKind,
    invalid: ErrorKind,
}

impl BodyTransform {
    /// Creates a transformation for request bodies. Failures are reported as client errors.
    pub fn for_requests(operations: JsonOperations, max_body: Size) -> Self {
        Self {
            form_fields: ProtectedFields::new(&operations),
            operations: Arc::new(operations.for_requests()),
            limit: max_body.bytes(),
            too_large: ErrorKind::BodyTooLarge,
            invalid: ErrorKind::BadRequest,
        }
    }

    /// Creates a transformation for response bodies. Failures are reported as upstream errors.
    pub fn for_responses(operations: JsonOperations, max_body: Size) -> Self {
        Self {
            operations: Arc::new(operations),
            form_fields: ProtectedFields::default(),
            limit: max_body.bytes(),
            too_large: ErrorKind::UpstreamProtocol,
            invalid: ErrorKind::UpstreamProtocol,
        }
    }

    /// Whether there are no operations.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Returns whether the transformation applies to a response with these headers, whatever its
    /// body contains.
    pub fn applies_to(&self, headers: &HeaderMap) -> bool {
        !self.is_empty() && is_json(headers)
            || self.operations.has_removals() && is_json_sequence(headers)
    }

    /// Returns whether a request's body may be JSON, whatever its `Content-Type`, or is a form to
    /// check. If so, pass it to [`Self::apply_to_request`]. This may read the start of the body,
    /// which it puts back. A multipart form fails when it reaches a field of `remove` or `set`.
    ///
    /// # Errors
    /// The body fails, or sends nothing for `timeout`.
    pub async fn applies_to_request(
        &self,
        headers: &HeaderMap,
        body: &mut Body,
        timeout: Option<Duration>,
    ) -> Result<bool, Error> {
        if self.is_empty() || body.is_end_stream() {
            return Ok(false);
        }
        if self.form_fields.applies_to_multipart(headers) {
            *body = self.form_fields.check_multipart(std::mem::take(body));
        }
        if is_json(headers)
            || crate::content::is_encoded(headers)
            || self.form_fields.applies_to_urlencoded(headers)
        {
            return Ok(true);
        }
        if Variant::from_headers(headers) == Some(Variant::Native) {
            *body = sniff::require_grpc_message(std::mem::take(body));
            return Ok(false);
        }
        sniff::starts_like_json(body, sniff::opens_json, timeout).await
    }

    /// Like [`Self::apply`], for any `Content-Type`. A body that is neither declared as JSON nor
    /// valid is left unchanged, provided that it cannot contain a field.
    ///
    /// # Errors
    /// Fails in the same cases as [`rewrite`], and if a form contains a field of `remove` or `set`.
    pub async fn apply_to_request(
        &self,
        headers: &mut HeaderMap,
        body: Body,
    ) -> Result<Body, Error> {
        let json = read(headers, body, self.limit, self.too_large, self.invalid).await?;
        if self.form_fields.applies_to_urlencoded(headers) {
            self.form_fields.check_urlencoded(json.as_bytes())?;
            if !is_json(headers) && sniff::opens_json(json.as_bytes()) != Some(true) {
                return Ok(json.into_body());
            }
        }
        match replace(&self.operations, headers, &json, self.invalid) {
            Err(_) if !is_json(headers) && !sniff::may_contain_field(json.as_bytes()) => {
                Ok(json.into_body())
            }
            result => result,
        }
    }

    /// Returns whether to pass a response's body to [`Self::apply_to_response`]. With `remove`, that
    /// includes newline-delimited JSON, and text that may be JSON. This reads the start of a text
    /// whose length is known, and puts it back.
    ///
    /// # Errors
    /// The body fails.
    pub async fn applies_to_response(
        &self,
        headers: &HeaderMap,
        body: &mut Body,
    ) -> Result<bool, Error> {
        if self.applies_to(headers) {
            return Ok(true);
        }
        if !self.operations.has_removals() || body.is_end_stream() || !is_inline_text(headers) {
            return Ok(false);
        }
        if has_unknown_length(headers, body) {
            return Ok(true);
        }
        sniff::starts_like_json(body, sniff::opens_valid_json, None).await
    }

    /// Like [`Self::apply`], for any `Content-Type`. Newline-delimited JSON and text of unknown
    /// length are transformed while they are read, so their errors come from the returned body.
    ///
    /// # Errors
    /// Fails in the same cases as [`rewrite`].
    pub async fn apply_to_response(
        &self,
        headers: &mut HeaderMap,
        body: Body,
    ) -> Result<Body, Error> {
        if body.is_end_stream() {
            return Ok(body);
        }
        if is_json(headers) {
            return self.apply(headers, body).await.map(Rewritten::into_body);
        }
        if is_json_sequence(headers) {
            return self.apply_to_lines(headers, body);
        }
        if has_unknown_length(headers, &body) {
            crate::content::remove_digests(headers);
            let transformed = self.clone().apply_to_text_stream(headers.clone(), body);
            return Ok(stream::deferred(transformed));
        }
        self.apply_to_text(headers, body).await
    }

    fn apply_to_lines(&self, headers: &mut HeaderMap, body: Body) -> Result<Body, Error> {
        require_uncompressed(headers, self.invalid)?;
        headers.remove(header::CONTENT_LENGTH);
        crate::content::remove_digests(headers);
        let Self {
            limit, too_large, ..
        } = *self;
        let transform = self.clone();
        let headers = headers.clone();
        Ok(stream::map_lines(
            body,
            limit,
            move || too_large_error(too_large, limit),
            move |line| transform.apply_to_line(&headers, line),
        ))
    }

    fn apply_to_line(&self, headers: &HeaderMap, line: &[u8]) -> Result<Vec<u8>, Error> {
        // In `application/json-seq`, a record separator precedes each document (RFC 7464).
        let (separator, rest) = line.split_at(usize::from(line.starts_with(b"\x1e")));
        let (document, line_ending) = rest.split_at(rest.trim_ascii_end().len());
        let json = JsonBody::new(headers, Bytes::copy_from_slice(document));
        let output = transform_document(&self.operations, headers, &json, self.invalid)?;
        Ok([separator, output.as_slice(), line_ending].concat())
    }

    async fn apply_to_text_stream(
        self,
        mut headers: HeaderMap,
        mut body: Body,
    ) -> Result<Body, Error> {
        if !sniff::starts_like_json(&mut body, sniff::opens_valid_json, None).await? {
            return Ok(body);
        }
        self.apply_to_text(&mut headers, body).await
    }

    async fn apply_to_text(&self, headers: &mut HeaderMap, body: Body) -> Result<Body, Error> {
        let json = read(headers, body, self.limit, self.too_large, self.invalid).await?;
        // The first frame may have been too short to tell.
        let bytes = json.as_bytes();
        if sniff::opens_valid_json(bytes) != Some(true) || !sniff::may_contain_field(bytes) {
            return Ok(json.into_body());
        }
        replace(&self.operations, headers, &json, self.invalid)
    }

    /// Transforms a JSON body and updates its headers. See [`rewrite`].
    pub fn apply(
        &self,
        headers: &mut HeaderMap,
        body: Body,
    ) -> impl Future<Output = Result<Rewritten, Error>> {
        rewrite(
            &self.operations,
            headers,
            body,
            self.limit,
            self.too_large,
            self.invalid,
        )
    }
}

/// Whether a message has a JSON media type: `application/json`, `text/json`, or a type that ends in
/// `+json`. That includes `application/grpc+json`: some servers read and write it as plain JSON, so
/// a client could otherwise avoid a transformation. If `Content-Type` lists several types, one JSON
/// type is enough.
pub fn is_json(headers: &HeaderMap) -> bool {
    ContentType::in_headers(headers).any(ContentType::is_json)
}

/// Whether a message is declared as newline-delimited JSON or as a similar format.
fn is_json_sequence(headers: &HeaderMap) -> bool {
    let endings = ["ndjson", "jsonl", "jsonlines", "json-seq"];
    ContentType::in_headers(headers).any(|media_type| {
        let name = media_type.name().to_ascii_lowercase();
        endings
            .iter()
            .any(|ending| name.ends_with(ending.as_bytes()))
    })
}

/// Whether a body may be a stream, whose first bytes can follow long after the head.
fn has_unknown_length(headers: &HeaderMap, body: &Body) -> bool {
    body.size_hint().exact().is_none() && declared_length(headers).is_none()
}

/// Whether a response is uncompressed text or has no type, and is neither a download nor an event
/// stream.
fn is_inline_text(headers: &HeaderMap) -> bool {
    let is_download = headers
        .get(header::CONTENT_DISPOSITION)
        .is_some_and(|value| {
            value
                .as_bytes()
                .to_ascii_lowercase()
                .starts_with(b"attachment")
        });
    let is_text = ContentType::in_headers(headers).all(|media_type| {
        let name = media_type.name().to_ascii_lowercase();
        name.ends_with(b"javascript") || name.starts_with(b"text/") && name != b"text/event-stream"
    });
    is_text && !is_download && !crate::content::is_encoded(headers)
}

/// Applies the operations to a JSON body of at most `limit` bytes, and updates the headers that
/// describe it. The body may be UTF-8, with or without a byte order mark, or declared as Latin-1.
///
/// # Errors
/// `too_large` if the body exceeds the limit; `invalid` if it is compressed, cannot be decoded or
/// is not valid JSON.
pub async fn rewrite(
    operations: &JsonOperations,
    headers: &mut HeaderMap,
    body: Body,
    limit: u64,
    too_large: ErrorKind,
    invalid: ErrorKind,
) -> Result<Rewritten, Error> {
    if operations.is_empty() || body.is_end_stream() || !is_json(headers) {
        return Ok(Rewritten::Untouched(body));
    }
    let json = read(headers, body, limit, too_large, invalid).await?;
    replace(operations, headers, &json, invalid).map(Rewritten::Done)
}

async fn read(
    headers: &HeaderMap,
    body: Body,
    limit: u64,
    too_large: ErrorKind,
    invalid: ErrorKind,
) -> Result<JsonBody, Error> {
    require_uncompressed(headers, invalid)?;
    JsonBody::read(headers, body, limit)
        .await?
        .ok_or_else(|| too_large_error(too_large, limit))
}

fn require_uncompressed(headers: &HeaderMap, invalid: ErrorKind) -> Result<(), Error> {
    if crate::content::is_encoded(headers) {
        return Err(Error::new(invalid).with_detail("compressed bodies cannot be transformed"));
    }
    Ok(())
}

fn too_large_error(kind: ErrorKind, limit: u64) -> Error {
    Error::new(kind).with_detail(format!(
        "bodies larger than {limit} bytes cannot be transformed (`max_body` of the plugin)"
    ))
}

/// Returns the transformed body. The headers change only if that succeeds.
fn replace(
    operations: &JsonOperations,
    headers: &mut HeaderMap,
    json: &JsonBody,
    invalid: ErrorKind,
) -> Result<Body, Error> {
    let output = transform_document(operations, headers, json, invalid)?;
    headers.remove(header::TRANSFER_ENCODING);
    headers.insert(header::CONTENT_LENGTH, output.len().into());
    crate::content::remove_digests(headers);
    Ok(Body::from(output))
}

fn transform_document(
    operations: &JsonOperations,
    headers: &HeaderMap,
    json: &JsonBody,
    invalid: ErrorKind,
) -> Result<Vec<u8>, Error> {
    let output = if json.is_empty() {
        Vec::new()
    } else {
        let text = if operations.is_for_requests() {
            json.text()
        } else {
            json.lossy_text()
        };
        let text = text.ok_or_else(|| {
            Error::new(invalid).with_detail("the body cannot be transformed, because it is neither valid UTF-8 nor declared as ISO-8859-1")
        })?;
        operations.apply(text.as_bytes()).map_err(|error| {
            let detail = if error.is_data() {
                format!("the body cannot be transformed: {error}")
            } else if is_json(headers) {
                "the body is not valid JSON, although its Content-Type says JSON".to_owned()
            } else {
                "the body starts like JSON, but is not valid JSON".to_owned()
            };
            Error::new(invalid).with_detail(detail).with_cause(error)
        })?
    };
    // In UTF-7, `+` starts an escape, so the upstream could read different field names.
    if operations.is_for_requests() && json.is_utf_7() && output.contains(&b'+') {
        return Err(
            Error::new(ErrorKind::UnsupportedMediaType).with_detail("send the body in UTF-8")
        );
    }
    Ok(json.encode_replacement(output))
}
