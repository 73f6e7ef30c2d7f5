//! Encodes response heads for the HTTP/1.1 fast path. The body's framing is chosen here too, so it
//! always matches the headers.

use crate::date;
use dgate_core::internal::buffer::{parse_length, put_header};
use http::{HeaderValue, Response, StatusCode, header};
use http_body::Body;
use hyper::ext::ReasonPhrase;

const LOG_TARGET: &str = "dgate::server::direct::response";

/// Enough for a typical head and a small body.
const INITIAL_CAPACITY: usize = 1024;

/// An encoded head.
pub(super) struct Head {
    pub(super) buffer: Vec<u8>,
    pub(super) framing: Framing,
    /// Whether the connection closes after this response.
    pub(super) closes_connection: bool,
}

/// How the body is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    Length(u64),
    Chunks,
}

/// Encodes a response head. Set `head_only` for HEAD requests. With `title_case`, header names are
/// written like `Content-Type`.
pub(super) fn head(response: &Response<impl Body>, head_only: bool, title_case: bool) -> Head {
    let mut out = HeadWriter {
        buffer: Vec::with_capacity(INITIAL_CAPACITY),
        title_case,
    };
    let status = response.status();
    if status.is_informational() {
        tracing::warn!(target: LOG_TARGET, %status, "a final response must not have an informational status");
        return internal_error(out);
    }
    out.status(status, response.extensions().get());
    let status_forbids_body = matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let body_length = if response.body().is_end_stream() {
        Some(0)
    } else {
        response.body().size_hint().exact()
    };
    let mut framing = None;
    let mut has_date = false;
    let mut closes_connection = false;
    let mut needs_chunked_header = false;
    for (name, value) in response.headers() {
        match *name {
            header::CONTENT_LENGTH => {
                // The response to HEAD has the length that GET would return.
                let declared = parse_length(value.as_bytes());
                let length = if head_only {
                    declared
                } else {
                    body_length.or(declared)
                };
                if let Some(length) = length
                    && framing.is_none()
                    && (head_only || !status_forbids_body)
                {
                    out.length(length);
                    framing = Some(Framing::Length(length));
                }
                continue;
            }
            header::TRANSFER_ENCODING | header::TRAILER if head_only || status_forbids_body => {
                continue;
            }
            header::TRANSFER_ENCODING if matches!(framing, Some(Framing::Length(_))) => continue,
            header::TRANSFER_ENCODING => {
                framing = Some(Framing::Chunks);
                needs_chunked_header = !list_items(value)
                    .next_back()
                    .is_some_and(is_token("chunked"));
            }
            header::CONNECTION => closes_connection |= list_items(value).any(is_token("close")),
            header::DATE => has_date = true,
            _ => {}
        }
        out.line(name.as_str(), value.as_bytes());
    }
    match (framing, body_length) {
        (Some(_), _) => {}
        (None, _) if status_forbids_body => {}
        (None, None | Some(0)) if head_only => {}
        (None, Some(length)) => {
            out.length(length);
            framing = Some(Framing::Length(length));
        }
        (None, None) => {
            framing = Some(Framing::Chunks);
            needs_chunked_header = true;
        }
    }
    if needs_chunked_header {
        out.line("transfer-encoding", b"chunked");
    }
    let framing = match framing {
        Some(framing) if !head_only => framing,
        _ => Framing::Length(0),
    };
    Head {
        buffer: out.end(has_date),
        framing,
        closes_connection,
    }
}

#[cold]
fn internal_error(mut out: HeadWriter) -> Head {
    out.status(StatusCode::INTERNAL_SERVER_ERROR, None);
    out.length(0);
    out.line("connection", b"close");
    Head {
        buffer: out.end(false),
        framing: Framing::Length(0),
        closes_connection: true,
    }
}

fn list_items(value: &HeaderValue) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.as_bytes().split(|byte| *byte == b',')
}

fn is_token(word: &str) -> impl Fn(&[u8]) -> bool {
    move |item| item.trim_ascii().eq_ignore_ascii_case(word.as_bytes())
}

struct HeadWriter {
    buffer: Vec<u8>,
    title_case: bool,
}

impl HeadWriter {
    fn status(&mut self, status: StatusCode, custom_reason: Option<&ReasonPhrase>) {
        let reason = match custom_reason {
            Some(reason) => reason.as_bytes(),
            None => status.canonical_reason().unwrap_or("<none>").as_bytes(),
        };
        self.buffer.extend_from_slice(b"HTTP/1.1 ");
        self.buffer.extend_from_slice(status.as_str().as_bytes());
        self.buffer.push(b' ');
        self.buffer.extend_from_slice(reason);
        self.buffer.extend_from_slice(b"\r\n");
    }

    #[inline]
    fn line(&mut self, name: &str, value: &[u8]) {
        put_header(&mut self.buffer, name, value, self.title_case);
    }

    fn length(&mut self, length: u64) {
        let mut digits = itoa::Buffer::new();
        self.line("content-length", digits.format(length).as_bytes());
    }

    fn end(mut self, has_date: bool) -> Vec<u8> {
        if !has_date {
            date::with_current(|date| self.line("date", date.as_bytes()));
        }
        self.buffer.extend_from_slice(b"\r\n");
        self.buffer
    }
}
