//! Matches header names against configured lists, which support prefix wildcards such as
//! `Remote-*`.

use dgate_core::authenticate::{drop_all, is_same_name};
use dgate_core::transform::is_framing;
use dgate_core::{Body, FieldError, Request};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use http_body::{Body as _, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

#[derive(Clone, Debug)]
pub(crate) struct HeaderPatterns(Arc<[Entry]>);

#[derive(Clone, Debug)]
struct Entry {
    name: HeaderName,
    is_prefix: bool,
}

/// Whether a header is specific to one message or connection and so must not be copied.
fn is_message_specific(name: &HeaderName) -> bool {
    is_framing(name) || matches!(*name, header::HOST | header::CONTENT_ENCODING)
}

impl HeaderPatterns {
    pub(crate) fn parse(field: &str, list: &[String]) -> Result<Self, FieldError> {
        let entries = list.iter().enumerate().map(|(index, text)| {
            let error = |detail: String| FieldError::new(format!("/{field}/{index}"), detail);
            let start = text.strip_suffix('*');
            let name = start.unwrap_or(text).parse::<HeaderName>().ok();
            match name.filter(|name| !name.as_str().contains('*')) {
                None => Err(error(format!(
                    "invalid header name `{text}`: write `Remote-User` or `Remote-*`"
                ))),
                Some(name) if start.is_none() && is_message_specific(&name) => Err(error(format!(
                    "`{text}` is specific to one message and cannot be copied: remove it"
                ))),
                Some(name) => Ok(Entry {
                    name,
                    is_prefix: start.is_some(),
                }),
            }
        });
        entries.collect::<Result<_, _>>().map(Self)
    }

    /// The names without a wildcard.
    pub(crate) fn exact(&self) -> impl Iterator<Item = &HeaderName> {
        self.0
            .iter()
            .filter(|entry| !entry.is_prefix)
            .map(|entry| &entry.name)
    }

    /// Whether `name` matches the list, ignoring differences in case and separators.
    pub(crate) fn contains(&self, name: &HeaderName) -> bool {
        let is_listed = self.0.iter().any(|entry| {
            let name = name.as_str();
            let listed = entry.name.as_str();
            let start = name.get(..listed.len()).filter(|_| entry.is_prefix);
            is_same_name(start.unwrap_or(name), listed)
        });
        is_listed && !is_message_specific(name)
    }

    /// Removes the listed headers from a request, and from its trailers, which some servers treat
    /// as headers.
    pub(crate) fn remove_from(&self, req: &mut Request) {
        drop_all(req.headers_mut(), |name| self.contains(name));
        if !req.body().is_end_stream() {
            let body = std::mem::take(req.body_mut());
            *req.body_mut() = Body::new(WithoutTrailers {
                body,
                names: self.clone(),
            });
        }
    }

    /// The listed headers, with all their values.
    pub(crate) fn select<'a>(
        &'a self,
        headers: &'a HeaderMap,
    ) -> impl Iterator<Item = (HeaderName, HeaderValue)> + 'a {
        let listed = headers.iter().filter(|(name, _)| self.contains(name));
        listed.map(|(name, value)| (name.clone(), value.clone()))
    }
}

/// A body without the listed trailers. `BodyExt::map_frame` would lose its length.
struct WithoutTrailers {
    body: Body,
    names: HeaderPatterns,
}

impl http_body::Body for WithoutTrailers {
    type Data = <Body as http_body::Body>::Data;
    type Error = <Body as http_body::Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx).map_ok(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                drop_all(trailers, |name| self.names.contains(name));
            }
            frame
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
