//! Decides whether and how a response is compressed, and sets its headers.

use crate::config::{CompressConfig, Encoding, Levels};
use dgate_core::content::{
    MediaTypes, about_another_body, declared_length, is_encoded, is_stream, list_items,
    restore_if_match,
};
use dgate_core::{FieldError, Request, Response};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The number of responses that are compressed while they stream. Each encoder keeps up to a few MiB.
const STREAMS: usize = 512;

#[derive(Debug)]
pub(crate) struct Rules {
    encodings: Vec<Encoding>,
    types: MediaTypes,
    restores_if_match: bool,
    pub(crate) min_bytes: u64,
    pub(crate) levels: Levels,
    pub(crate) streams: Arc<Semaphore>,
}

/// What a response needs to know about its request.
pub(crate) struct Asked {
    encoding: Option<Encoding>,
    is_head: bool,
    /// Whether the client's copy has a weak tag, as compressed ones have.
    has_weak_tag: bool,
}

impl Rules {
    pub(crate) fn new(config: CompressConfig) -> Result<Self, FieldError> {
        let Levels { br, zstd, gzip } = config.levels;
        // Higher levels work for many milliseconds without a pause.
        for (name, level, highest) in [("br", br, 6), ("zstd", zstd, 9), ("gzip", gzip, 9)] {
            if !(1..=highest).contains(&level) {
                return Err(FieldError::new(
                    format!("/levels/{name}"),
                    format!("expected a level from 1 to {highest}"),
                ));
            }
        }
        Ok(Self {
            types: MediaTypes::parse(&config.content_types)
                .map_err(|(at, detail)| FieldError::new(format!("/content_types/{at}"), detail))?,
            encodings: config.encodings,
            restores_if_match: config.restore_if_match,
            min_bytes: config.min_bytes.bytes().max(1),
            levels: config.levels,
            streams: Arc::new(Semaphore::new(STREAMS)),
        })
    }

    pub(crate) fn is_on(&self) -> bool {
        !self.encodings.is_empty()
    }

    /// Only a client that gets compressed responses can have a tag that the plugin has made weak.
    pub(crate) fn restore_tags(&self, headers: &mut HeaderMap) {
        if self.restores_if_match
            && headers.contains_key(header::IF_MATCH)
            && self.choose(headers).is_some()
        {
            restore_if_match(headers);
        }
    }

    pub(crate) fn asked(&self, req: &Request) -> Asked {
        Asked {
            encoding: self.choose(req.headers()),
            is_head: req.method() == Method::HEAD,
            has_weak_tag: list_items(req.headers(), header::IF_NONE_MATCH)
                .any(|tag| tag.starts_with(b"W/")),
        }
    }

    /// The encoding that the client likes best (RFC 9110 §12.5.3). Without the header it gets none, because many such
    /// clients cannot decode any.
    fn choose(&self, headers: &HeaderMap) -> Option<Encoding> {
        const NAMES: [&[u8]; 6] = [b"br", b"zstd", b"gzip", b"x-gzip", b"*", b"identity"];
        let mut weights = [None; NAMES.len()];
        for item in list_items(headers, header::ACCEPT_ENCODING) {
            let mut parts = item.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
            let name = parts.next().unwrap_or_default();
            if let Some(at) = NAMES
                .iter()
                .position(|known| name.eq_ignore_ascii_case(known))
            {
                weights[at] = Some(parts.next().map_or(1.0, |text| weight(text).unwrap_or(0.0)));
            }
        }
        let [br, zstd, gzip, x_gzip, any, identity] = weights;
        let mut best = (None, 0.0);
        for encoding in &self.encodings {
            let own = match encoding {
                Encoding::Br => br,
                Encoding::Zstd => zstd,
                Encoding::Gzip => gzip.or(x_gzip),
            };
            best = own
                .or(any)
                .filter(|own| *own > best.1)
                .map_or(best, |own| (Some(*encoding), own));
        }
        best.0.filter(|_| best.1 >= identity.unwrap_or(0.0))
    }

    /// Sets the headers that do not depend on the body. Returns the encoding if there may be a body to compress.
    pub(crate) fn prepare(&self, asked: &Asked, response: &mut Response) -> Option<Encoding> {
        let status = response.status();
        let headers = response.headers_mut();
        let is_listed = match headers.get(header::CONTENT_TYPE) {
            Some(media) => self.types.contains(media) && !is_stream(media),
            None => status == StatusCode::NOT_MODIFIED,
        };
        let forbids = list_items(headers, header::CACHE_CONTROL)
            .any(|name| name.eq_ignore_ascii_case(b"no-transform"));
        if !is_listed || forbids || is_encoded(headers) || status.is_informational() {
            return None;
        }
        let covers = |name: &[u8]| name == b"*" || name.eq_ignore_ascii_case(b"accept-encoding");
        if !list_items(headers, header::VARY).any(covers) {
            // Some clients and caches read only one line.
            let names: Vec<_> = list_items(headers, header::VARY)
                .chain([&b"Accept-Encoding"[..]])
                .collect();
            headers.insert(
                header::VARY,
                HeaderValue::from_bytes(&names.join(&b", "[..])).ok()?,
            );
        }
        let encoding = asked.encoding?;
        if status == StatusCode::NOT_MODIFIED && asked.has_weak_tag {
            about_another_body(headers, true);
        }
        let is_whole = !matches!(status.as_u16(), 204..=206 | 304)
            && !headers.contains_key(header::CONTENT_RANGE);
        if !is_whole || declared_length(headers).is_some_and(|length| length < self.min_bytes) {
            return None;
        }
        if asked.is_head {
            mark(headers, encoding, None);
        }
        (!asked.is_head).then_some(encoding)
    }
}

/// The number in `q=0.5`.
fn weight(parameter: &[u8]) -> Option<f32> {
    let (name, value) = str::from_utf8(parameter).ok()?.split_once('=')?;
    value
        .trim()
        .parse()
        .ok()
        .filter(|_| name.trim().eq_ignore_ascii_case("q"))
}

/// Sets the headers of a compressed body.
pub(crate) fn mark(headers: &mut HeaderMap, encoding: Encoding, length: Option<usize>) {
    about_another_body(headers, false);
    headers.insert(
        header::CONTENT_ENCODING,
        HeaderValue::from_static(encoding.name()),
    );
    match length {
        Some(length) => {
            headers.remove(header::TRANSFER_ENCODING);
            headers.insert(header::CONTENT_LENGTH, length.into())
        }
        None => headers.remove(header::CONTENT_LENGTH),
    };
}
