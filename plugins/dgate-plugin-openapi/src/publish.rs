//! Publishes the OpenAPI document with the gateway as its only server, preserving field order.

use bytes::Bytes;
use dgate_core::{Body, Exchange, Response};
use http::{HeaderValue, header};
use http_body::{Frame, SizeHint};
use indexmap::IndexMap;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

pub(crate) struct Publication {
    pub(crate) path: String,
    /// The document without its servers and its closing brace.
    start: Bytes,
}

impl Publication {
    pub(crate) fn new(path: String, document: &str) -> serde_json::Result<Self> {
        let stripped = without_servers(serde_json::from_str(document)?, Level::Root)?;
        let mut text = stripped.get().to_owned();
        text.pop();
        Ok(Self {
            path,
            start: text.into(),
        })
    }

    pub(crate) fn respond(&self, ctx: &Exchange, base_path: &str) -> Response {
        let mut url = String::new();
        if let Some(address) = &ctx.client().address {
            url += if address.https { "https://" } else { "http://" };
            url += &String::from_utf8_lossy(address.host.as_bytes());
            url += address
                .prefix
                .as_deref()
                .unwrap_or_default()
                .trim_end_matches('/');
        }
        url += base_path.trim_end_matches('/');
        if url.is_empty() {
            url.push('/');
        }
        let end = format!(",\"servers\":{}}}", json!([{"url": url}]));
        let body = Chunks([self.start.clone(), end.into()].into_iter());
        let mut response = Response::new(Body::new(body));
        let media_type = HeaderValue::from_static("application/json");
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, media_type);
        response
    }
}

/// The objects that can lead to a `servers` list. Elsewhere, `servers` may be an ordinary property
/// name.
#[derive(Clone, Copy)]
enum Level {
    Root,
    Components,
    Paths,
    PathItem,
    Operations,
    Operation,
}

fn without_servers(value: &RawValue, level: Level) -> serde_json::Result<Box<RawValue>> {
    let Ok(fields) = serde_json::from_str::<IndexMap<String, &RawValue>>(value.get()) else {
        return Ok(value.to_owned());
    };
    let mut retained_fields = IndexMap::new();
    for (name, value) in fields {
        let value = match (level, name.as_str()) {
            (Level::Root | Level::PathItem | Level::Operation, "servers") => continue,
            (Level::Root, "components") => without_servers(value, Level::Components)?,
            (Level::Root, "paths") | (Level::Components, "pathItems") => {
                without_servers(value, Level::Paths)?
            }
            (Level::Paths, _) => without_servers(value, Level::PathItem)?,
            (Level::PathItem, "additionalOperations") => without_servers(value, Level::Operations)?,
            (Level::PathItem | Level::Operations, _) => without_servers(value, Level::Operation)?,
            _ => value.to_owned(),
        };
        retained_fields.insert(name, value);
    }
    to_raw_value(&retained_fields)
}

/// A body in two parts, so that responses share the large one.
struct Chunks(std::array::IntoIter<Bytes, 2>);

impl http_body::Body for Chunks {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.next().map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_slice().is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(
            self.0
                .as_slice()
                .iter()
                .map(|chunk| chunk.len() as u64)
                .sum(),
        )
    }
}
