//! Serves a single static asset, with its media type, `ETag` validation and range support.

use super::{AssetRequest, empty};
use bytes::Bytes;
use dgate_core::content::{cut_to_range, file_media_type, list_items};
use dgate_core::{Body, Response};
use http::header::{self, HeaderValue};
use http::{Method, StatusCode};
use std::sync::Arc;

/// Makes browsers revalidate on every use. They receive 304 if the file is unchanged.
const REVALIDATE: HeaderValue = HeaderValue::from_static("public, max-age=0, must-revalidate");

pub(super) struct File {
    content: Bytes,
    etag: HeaderValue,
    media_type: Option<HeaderValue>,
}

impl File {
    /// Creates an asset without copying `content`. Returns `None` if `hash` cannot be used as an
    /// `ETag`.
    pub(super) fn new(path: &str, hash: &str, content: Arc<[u8]>) -> Option<Self> {
        // The first 32 hex digits (128 bits) are enough to identify the content.
        let etag = format!("\"{}\"", hash.get(..32)?);
        Some(Self {
            content: Bytes::from_owner(content),
            etag: etag.try_into().ok()?,
            media_type: media_type(path),
        })
    }

    pub(super) fn respond(&self, mut status: StatusCode, request: &AssetRequest<'_>) -> Response {
        let is_not_modified = status == StatusCode::OK && self.matches_if_none_match(request);
        let mut response = empty(if is_not_modified {
            StatusCode::NOT_MODIFIED
        } else {
            status
        });
        let headers = response.headers_mut();
        headers.insert(header::ETAG, self.etag.clone());
        if !request.headers.contains_key(header::AUTHORIZATION) {
            headers.insert(header::CACHE_CONTROL, REVALIDATE);
        }
        if is_not_modified {
            return response;
        }
        headers.insert(header::CONTENT_LENGTH, self.content.len().into());
        if let Some(media_type) = &self.media_type {
            headers.insert(header::CONTENT_TYPE, media_type.clone());
        }
        if status == StatusCode::OK {
            headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        }
        if request.method == Method::HEAD {
            return response;
        }
        let mut content = self.content.clone();
        if status == StatusCode::OK {
            cut_to_range(request.headers, &mut status, headers, &mut content);
        }
        *response.status_mut() = status;
        *response.body_mut() = Body::from(content);
        response
    }

    /// Returns whether `If-None-Match` matches the file's `ETag`, using weak comparison.
    fn matches_if_none_match(&self, request: &AssetRequest<'_>) -> bool {
        let mut candidates = list_items(request.headers, header::IF_NONE_MATCH);
        candidates.any(|etag| {
            etag == b"*" || etag.strip_prefix(b"W/").unwrap_or(etag) == self.etag.as_bytes()
        })
    }
}

fn media_type(path: &str) -> Option<HeaderValue> {
    let name = file_media_type(path)?;
    let charset = if name.starts_with("text/") {
        "; charset=utf-8"
    } else {
        ""
    };
    format!("{name}{charset}").try_into().ok()
}
