//! Rejects a form that contains a field which the JSON operations remove or set. Rails, Laravel and
//! Express read `admin=true` like `{"admin":true}`, so a client could otherwise supply the field.

use super::json::{JsonOperations, matches_ignoring_case};
use crate::body::Body;
use crate::content::ContentType;
use crate::error::{Error, ErrorKind};
use crate::query;
use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The number of segments of a name that are compared.
const MAX_DEPTH: usize = 32;
/// The maximum length of a part's `Content-Disposition`.
const MAX_HEADER: usize = 8192;
const DISPOSITION: &[u8] = b"content-disposition:";

/// The segments of the JSON pointers that a form must not contain.
#[derive(Clone, Debug, Default)]
pub(super) struct ProtectedFields(Arc<[Vec<String>]>);

impl ProtectedFields {
    pub(super) fn new(operations: &JsonOperations) -> Self {
        Self(operations.removed_or_set().cloned().collect())
    }

    /// Whether the body needs [`Self::check_urlencoded`].
    pub(super) fn applies_to_urlencoded(&self, headers: &HeaderMap) -> bool {
        !self.0.is_empty() && has_type(headers, b"application/x-www-form-urlencoded")
    }

    /// Whether the body needs [`Self::check_multipart`].
    pub(super) fn applies_to_multipart(&self, headers: &HeaderMap) -> bool {
        !self.0.is_empty() && has_type(headers, b"multipart/")
    }

    pub(super) fn check_urlencoded(&self, form: &[u8]) -> Result<(), Error> {
        let form = String::from_utf8_lossy(form);
        query::parameters(&form).try_for_each(|parameter| self.check_name(&parameter.name()))
    }

    /// Makes the body fail before the value of a protected field. Uploads keep streaming.
    pub(super) fn check_multipart(&self, body: Body) -> Body {
        Body::new(PartScanner {
            body,
            fields: self.clone(),
            line: Vec::new(),
            is_line_complete: false,
        })
    }

    fn check_name(&self, name: &str) -> Result<(), Error> {
        let name = name.split('\0').next().unwrap_or_default();
        let name = name.trim_start_matches([' ', '[', ']']);
        // `curl -d` sends JSON with the media type of a form.
        if name.starts_with('{') {
            return Ok(());
        }
        // A dot is a part of the name, or starts a nested field, or is `_` as in PHP.
        let in_php = if name.contains(']') {
            name.replace([' ', '.'], "_")
        } else {
            name.replace([' ', '.', '['], "_")
        };
        for reading in [name, &name.replace('.', "["), &in_php] {
            let path: Vec<_> = reading.split(['[', ']']).take(MAX_DEPTH).collect();
            if self.0.iter().any(|pointer| covers(pointer, &path)) {
                let detail =
                    "the form contains a field that this route does not accept from clients";
                return Err(Error::new(ErrorKind::BadRequest).with_detail(detail));
            }
        }
        Ok(())
    }
}

fn has_type(headers: &HeaderMap, prefix: &[u8]) -> bool {
    ContentType::in_headers(headers).any(|media_type| has_prefix(media_type.name(), prefix))
}

fn has_prefix(text: &[u8], prefix: &[u8]) -> bool {
    let start = text.get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// Whether `path` is the pointer's field, or is inside it. The pointer may omit a list's index.
fn covers(pointer: &[String], path: &[&str]) -> bool {
    let Some((segment, inner_pointer)) = pointer.split_first() else {
        return true;
    };
    let Some((name, inner_path)) = path.split_first() else {
        return false;
    };
    if matches_ignoring_case(segment, name) && covers(inner_pointer, inner_path) {
        return true;
    }
    name.bytes().all(|byte| byte.is_ascii_digit()) && covers(pointer, inner_path)
}

/// Finds each `Content-Disposition` line. It ignores boundaries, because parsers disagree on them.
struct PartScanner {
    body: Body,
    fields: ProtectedFields,
    /// The start of the current line, with its continuation lines.
    line: Vec<u8>,
    is_line_complete: bool,
}

impl http_body::Body for PartScanner {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else {
            return Poll::Ready(None);
        };
        let frame = frame.map_err(|error| Error::classify(error.into_inner()))?;
        if let Some(data) = frame.data_ref() {
            self.scan(data)?;
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    /// Keeps `Content-Length`, because some upstreams cannot read a chunked upload.
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl PartScanner {
    fn scan(&mut self, data: &[u8]) -> Result<(), Error> {
        for piece in data.split_inclusive(|byte| *byte == b'\n') {
            if self.is_line_complete && !matches!(piece.first(), Some(b' ' | b'\t')) {
                self.check_line()?;
                self.line.clear();
            }
            let room = MAX_HEADER - self.line.len();
            self.line.extend_from_slice(&piece[..piece.len().min(room)]);
            self.is_line_complete = piece.ends_with(b"\n");
        }
        Ok(())
    }

    fn check_line(&self) -> Result<(), Error> {
        if !has_prefix(&self.line, DISPOSITION) {
            return Ok(());
        }
        if self.line.len() == MAX_HEADER {
            let detail = "a `Content-Disposition` in the form is too long";
            return Err(Error::new(ErrorKind::BadRequest).with_detail(detail));
        }
        let header = String::from_utf8_lossy(&self.line[DISPOSITION.len()..]);
        for (key, value) in header.split(';').filter_map(|pair| pair.split_once('=')) {
            let name = match key.trim().to_ascii_lowercase().as_str() {
                "name" => value,
                // The name follows a charset and a language (RFC 8187).
                "name*" => value.rsplit('\'').next().unwrap_or_default(),
                _ => continue,
            };
            let name = name.trim().replace(['"', '\'', '\\'], "");
            self.fields.check_name(&query::decode(&name))?;
        }
        Ok(())
    }
}
