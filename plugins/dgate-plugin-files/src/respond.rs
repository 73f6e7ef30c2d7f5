//! Builds the response for an open file: its encoding, validators and range. [`FileBody`] is the
//! body.

use crate::body::FileBody;
use crate::conditions::Conditions;
use crate::media_types::MediaTypes;
use crate::root::{FoundFile, OpenFile, Root};
use crate::tags::{EtagCache, reliable_time, tag_from_time};
use crate::variants::open_preferred;
use dgate_core::{Body, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use http_range_header::parse_range_header;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Room for a file's headers and for the headers that the gateway adds, so that the map does not
/// grow.
const HEADER_CAPACITY: usize = 12;

/// The part of a file that a request asks for.
enum Extent {
    Whole,
    Part(Range<u64>),
    Unsatisfiable,
}

#[derive(Clone, Debug)]
pub(crate) struct Responder {
    precompressed: bool,
    types: MediaTypes,
    tags: Arc<EtagCache>,
}

impl Responder {
    pub(crate) fn new(precompressed: bool, types: MediaTypes, tags: Arc<EtagCache>) -> Self {
        Self {
            precompressed,
            types,
            tags,
        }
    }

    pub(crate) async fn respond(
        &self,
        root: &Root,
        found: FoundFile,
        mut head: Parts,
    ) -> io::Result<Response> {
        let mut file = found.file;
        let mut headers = HeaderMap::with_capacity(HEADER_CAPACITY);
        let content_type = self.types.content_type(&found.name);
        headers.insert(header::CONTENT_TYPE, content_type);
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        if self.precompressed {
            let preferred = open_preferred(root, &found.name, &file.metadata, &head.headers).await;
            if let Some(variant) = preferred {
                headers.insert(
                    header::CONTENT_ENCODING,
                    HeaderValue::from_static(variant.coding),
                );
                file = variant.file;
            }
            headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        }
        self.add_validators(&file, &mut headers).await?;
        let length = file.metadata.len();
        headers.insert(header::CONTENT_LENGTH, length.into());
        if let Some(conditions) = Conditions::take(&mut head.headers)
            && let Some(status) = conditions.status(&headers)
        {
            return Ok(without_content(status, headers));
        }
        let (status, body) = match requested_extent(&head, &headers, length) {
            Extent::Whole if head.method == Method::HEAD => (StatusCode::OK, Body::empty()),
            Extent::Whole => (StatusCode::OK, Body::new(FileBody::new(file, 0..length))),
            Extent::Part(range) => {
                let text = format!("bytes {}-{}/{length}", range.start, range.end - 1);
                headers.insert(header::CONTENT_RANGE, header_value(text)?);
                headers.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
                (
                    StatusCode::PARTIAL_CONTENT,
                    Body::new(FileBody::new(file, range)),
                )
            }
            Extent::Unsatisfiable => {
                headers.insert(
                    header::CONTENT_RANGE,
                    header_value(format!("bytes */{length}"))?,
                );
                headers.remove(header::CONTENT_TYPE);
                headers.remove(header::CONTENT_ENCODING);
                headers.remove(header::CONTENT_LENGTH);
                (StatusCode::RANGE_NOT_SATISFIABLE, Body::empty())
            }
        };
        let mut response = Response::new(body);
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Ok(response)
    }

    async fn add_validators(
        &self,
        file: &Arc<OpenFile>,
        headers: &mut HeaderMap,
    ) -> io::Result<()> {
        let Some(modified) = reliable_time(&file.metadata) else {
            headers.insert(header::ETAG, self.tags.get(file).await?);
            return Ok(());
        };
        let date = httpdate::fmt_http_date(modified);
        headers.insert(header::LAST_MODIFIED, header_value(date)?);
        headers.insert(header::ETAG, header_value(tag_from_time(&file.metadata))?);
        Ok(())
    }
}

fn header_value(text: String) -> io::Result<HeaderValue> {
    HeaderValue::try_from(text).map_err(io::Error::other)
}

/// Builds a 304 or 412 with the headers that caches need. The remaining headers are stored in an
/// extension, so that `response-transform` can inspect the representation that the client has
/// cached.
fn without_content(status: StatusCode, mut full_headers: HeaderMap) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    for name in [header::ETAG, header::LAST_MODIFIED, header::VARY] {
        if let Some(value) = full_headers.remove(&name) {
            response.headers_mut().insert(name, value);
        }
    }
    response.extensions_mut().insert(full_headers);
    response
}

/// Evaluates `Range` and `If-Range` (RFC 9110 §13.1.5, §14.2). Only GET has ranges, and unknown
/// units are ignored.
fn requested_extent(request: &Parts, response: &HeaderMap, length: u64) -> Extent {
    let Some(Ok(text)) = request.headers.get(header::RANGE).map(HeaderValue::to_str) else {
        return Extent::Whole;
    };
    let has_changed = request.headers.get(header::IF_RANGE).is_some_and(|value| {
        response.get(header::ETAG) != Some(value)
            && response.get(header::LAST_MODIFIED) != Some(value)
    });
    if has_changed || request.method == Method::HEAD || !text.starts_with("bytes=") {
        return Extent::Whole;
    }
    let ranges = match parse_range_header(text) {
        Ok(parsed) if parsed.len() > 1 || length == 0 => return Extent::Whole,
        Ok(parsed) => parsed.validate(length).unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    match ranges.first() {
        Some(range) => Extent::Part(*range.start()..*range.end() + 1),
        None => Extent::Unsatisfiable,
    }
}
