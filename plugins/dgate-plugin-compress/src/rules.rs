//! Decides whether and how a response is compressed, and sets its headers.

use crate::config::{CompressConfig, Encoding, Levels};
use dgate_core::content::{
    MediaTypes, accepted_encodings, compressed_tag, declared_length, invalidate_body_headers,
    is_encoded, is_stream, list_items,
};
use dgate_core::hook::require_whole_body;
use dgate_core::metrics::Counter;
use dgate_core::{Exchange, FieldError, Request, Response};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct CompressionRules {
    encodings: Vec<Encoding>,
    types: MediaTypes,
    restores_if_match: bool,
    compresses_proxied: bool,
    pub(crate) min_bytes: u64,
    pub(crate) levels: Levels,
    /// Counts the responses that are sent uncompressed for lack of capacity. `None` outside a
    /// gateway.
    pub(crate) skipped: Option<Counter>,
}

/// The encodings that both the client and the configuration allow.
#[derive(Clone, Copy)]
pub(crate) struct Negotiated {
    pub(crate) preferred: Encoding,
    /// Whether gzip, which needs the least memory, may replace the preferred encoding.
    pub(crate) allows_gzip: bool,
}

/// The request properties that determine how its response is compressed.
pub(crate) struct RequestInfo {
    encoding: Option<Negotiated>,
    is_head: bool,
    /// Whether `If-None-Match` contains a weak ETag, which compressed responses use.
    pub(crate) has_weak_tag: bool,
}

impl CompressionRules {
    pub(crate) fn new(config: CompressConfig) -> Result<Self, FieldError> {
        let Levels { br, zstd, gzip } = config.levels;
        // Higher levels can run for many milliseconds without yielding.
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
            compresses_proxied: config.proxied,
            min_bytes: config.min_bytes.bytes().max(1),
            levels: config.levels,
            skipped: None,
        })
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.encodings.is_empty()
    }

    /// Adjusts request preconditions that may refer to a compressed response.
    pub(crate) fn prepare_request(self: &Arc<Self>, ctx: &Exchange, req: &mut Request) {
        if req.headers().contains_key(header::IF_MATCH) {
            compressed_tag::restore(req.headers_mut(), header::IF_MATCH);
        }
        // Only a strong ETag proves that the client is resuming the uncompressed body, because both
        // representations have the same date.
        let condition = req.headers().get(header::IF_RANGE);
        if condition.is_some_and(|validator| !validator.as_bytes().starts_with(b"\""))
            && self.negotiate(req.headers()).is_some()
        {
            let rules = self.clone();
            require_whole_body(ctx, req, move |res| {
                res.status().is_success() && rules.applies_to(res.status(), res.headers())
            });
        }
    }

    /// Whether the headers and status permit compression, regardless of body size and ranges.
    fn applies_to(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        let is_listed = match headers.get(header::CONTENT_TYPE) {
            Some(media) => self.types.contains(media) && !is_stream(media),
            None => status == StatusCode::NOT_MODIFIED,
        };
        let has_no_transform = list_items(headers, header::CACHE_CONTROL)
            .any(|name| name.eq_ignore_ascii_case(b"no-transform"));
        // A response signature (RFC 9421) usually covers the body's digest or length.
        let is_signed = headers.contains_key("signature");
        is_listed
            && !has_no_transform
            && !is_signed
            && !is_encoded(headers)
            && !status.is_informational()
    }

    /// Weakens the ETag and removes the headers that describe the uncompressed bytes.
    fn invalidate_headers(&self, headers: &mut HeaderMap, is_empty: bool) {
        if self.restores_if_match {
            compressed_tag::mark(headers);
        }
        invalidate_body_headers(headers, is_empty);
    }

    pub(crate) fn request_info(&self, req: &Request) -> RequestInfo {
        RequestInfo {
            encoding: self.negotiate(req.headers()),
            is_head: req.method() == Method::HEAD,
            has_weak_tag: list_items(req.headers(), header::IF_NONE_MATCH)
                .any(|tag| tag.starts_with(b"W/")),
        }
    }

    /// Selects the client's preferred encoding (RFC 9110 §12.5.3). Selects none without
    /// `Accept-Encoding`, because many such clients cannot decompress.
    fn negotiate(&self, headers: &HeaderMap) -> Option<Negotiated> {
        if !self.compresses_proxied && headers.contains_key(header::VIA) {
            return None;
        }
        let weights = Weights::from_headers(headers);
        let mut best = None;
        let mut best_weight = 0.0;
        for encoding in &self.encodings {
            if let Some(weight) = weights.get(*encoding)
                && weight > best_weight
            {
                best = Some(*encoding);
                best_weight = weight;
            }
        }
        let is_acceptable = |weight: f32| weight > 0.0 && weight >= weights.identity.unwrap_or(0.0);
        if !is_acceptable(best_weight) {
            return None;
        }
        Some(Negotiated {
            preferred: best?,
            allows_gzip: self.encodings.contains(&Encoding::Gzip)
                && weights.get(Encoding::Gzip).is_some_and(is_acceptable),
        })
    }

    /// Sets the headers that do not depend on the body. Returns the encoding if there may be a body
    /// to compress.
    pub(crate) fn prepare(
        &self,
        request_info: &RequestInfo,
        response: &mut Response,
    ) -> Option<Negotiated> {
        let status = response.status();
        let headers = response.headers_mut();
        if !self.applies_to(status, headers) {
            return None;
        }
        let covers = |name: &[u8]| name == b"*" || name.eq_ignore_ascii_case(b"accept-encoding");
        if !list_items(headers, header::VARY).any(covers) {
            // Merge all values into one `Vary` header, because some clients and caches read only
            // the first.
            let names: Vec<_> = list_items(headers, header::VARY)
                .chain([&b"Accept-Encoding"[..]])
                .collect();
            headers.insert(
                header::VARY,
                HeaderValue::from_bytes(&names.join(&b", "[..])).ok()?,
            );
        }
        let encoding = request_info.encoding?;
        if status == StatusCode::NOT_MODIFIED && request_info.has_weak_tag {
            // The client cached a compressed response, so the 304 must carry the same weak ETag.
            self.invalidate_headers(headers, true);
        }
        let has_full_body = !matches!(status.as_u16(), 204..=206 | 304)
            && !headers.contains_key(header::CONTENT_RANGE);
        if !has_full_body || declared_length(headers).is_some_and(|length| length < self.min_bytes)
        {
            return None;
        }
        if request_info.is_head {
            set_encoding_headers(self, headers, encoding.preferred, None);
            return None;
        }
        Some(encoding)
    }
}

/// The weights in `Accept-Encoding`. `None` for a name that is not listed.
#[derive(Default)]
struct Weights {
    br: Option<f32>,
    zstd: Option<f32>,
    gzip: Option<f32>,
    x_gzip: Option<f32>,
    any: Option<f32>,
    identity: Option<f32>,
}

impl Weights {
    fn from_headers(headers: &HeaderMap) -> Self {
        let mut weights = Self::default();
        for (name, weight) in accepted_encodings(headers) {
            let field = match name {
                name if name.eq_ignore_ascii_case(b"br") => &mut weights.br,
                name if name.eq_ignore_ascii_case(b"zstd") => &mut weights.zstd,
                name if name.eq_ignore_ascii_case(b"gzip") => &mut weights.gzip,
                name if name.eq_ignore_ascii_case(b"x-gzip") => &mut weights.x_gzip,
                name if name.eq_ignore_ascii_case(b"identity") => &mut weights.identity,
                b"*" => &mut weights.any,
                _ => continue,
            };
            *field = Some(weight);
        }
        weights
    }

    fn get(&self, encoding: Encoding) -> Option<f32> {
        let listed = match encoding {
            Encoding::Br => self.br,
            Encoding::Zstd => self.zstd,
            Encoding::Gzip => self.gzip.or(self.x_gzip),
        };
        listed.or(self.any)
    }
}

/// Sets the headers of a compressed body.
pub(crate) fn set_encoding_headers(
    rules: &CompressionRules,
    headers: &mut HeaderMap,
    encoding: Encoding,
    length: Option<usize>,
) {
    rules.invalidate_headers(headers, false);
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
