//! Makes the headers of an outgoing message consistent with its body: length, content coding,
//! validators and upgrade headers.
//!
//! Modules copy headers between messages, so these headers often describe a different body.

use super::body::OutgoingBody;
use super::body_buffer::BodySource;
use super::coding::{Coding, EncodeBody, has_original_encoding, set_original_encoding_flag};
use super::framing::{is_framing, remove_framing, set_header, upgrade};
use super::headers::replace_map;
use super::validators::{Validators, if_none_match_contains};
use crate::engine::call::Call;
use crate::engine::module_info::ModuleInfo;
use crate::engine::vm::Vm;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::hook::request_full_response;
use dgate_core::{Exchange, Response};
use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG,
    HeaderMap, HeaderValue, IF_MATCH, IF_NONE_MATCH, TRAILER, UPGRADE, VARY,
};
use http::{Method, StatusCode};
use rquickjs::{Ctx, Exception, Result};

/// Records which headers that need special handling are present in a request. One pass over the
/// names is cheaper than separate lookups.
#[derive(Clone, Copy, Default)]
pub(crate) struct SpecialHeaderFlags {
    has_accept_encoding: bool,
    has_if_none_match: bool,
    pub(crate) has_if_match: bool,
    pub(crate) has_upgrade: bool,
}

impl From<&HeaderMap> for SpecialHeaderFlags {
    #[inline]
    fn from(headers: &HeaderMap) -> Self {
        let mut notable = Self::default();
        for name in headers.keys() {
            match *name {
                ACCEPT_ENCODING => notable.has_accept_encoding = true,
                IF_NONE_MATCH => notable.has_if_none_match = true,
                IF_MATCH => notable.has_if_match = true,
                UPGRADE => notable.has_upgrade = true,
                _ => {}
            }
        }
        notable
    }
}

/// The request properties used for content negotiation and conditional responses. Rarely used
/// fields are boxed, because every hook call moves this struct several times.
#[derive(Clone, Default)]
pub(crate) struct Negotiation {
    is_get_or_head: bool,
    pub(super) is_head: bool,
    accept_encoding: Option<HeaderValue>,
    if_none_match: Option<Box<HeaderValue>>,
    /// Whether the hook has a `ctx.response`.
    has_response: bool,
    /// The `ETag` and `Last-Modified` of `ctx.response`, if present.
    original_validators: Option<Box<Validators>>,
}

impl Negotiation {
    #[inline]
    pub(crate) fn new(method: &Method, headers: &HeaderMap, notable: SpecialHeaderFlags) -> Self {
        let mut negotiation = Self {
            is_get_or_head: matches!(*method, Method::GET | Method::HEAD),
            is_head: method == Method::HEAD,
            ..Self::default()
        };
        if notable.has_accept_encoding {
            negotiation.accept_encoding = headers.get(ACCEPT_ENCODING).cloned();
        }
        if notable.has_if_none_match {
            negotiation.if_none_match = headers.get(IF_NONE_MATCH).cloned().map(Box::new);
        }
        negotiation
    }

    /// Records the response that is passed to a response modifier.
    pub(crate) fn with_response(
        mut self,
        exchange: &Exchange,
        module: &ModuleInfo,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> Self {
        self.has_response = true;
        let validators = Validators::from_headers(headers);
        if !validators.is_empty() {
            self.original_validators = Some(Box::new(validators));
        }
        ReceivedResponses::record_status(exchange, module, status, headers);
        self
    }

    /// Updates copied validators for a new body. Returns whether the new `ETag` matches the
    /// client's `If-None-Match`.
    fn revalidate(&self, vm: &Vm<'_>, headers: &mut HeaderMap, body: Option<&[u8]>) -> bool {
        if !self.is_get_or_head || Validators::from_headers(headers).is_empty() {
            return false;
        }
        let fetched = ReceivedResponses::with(vm, |received| Some(received.validators.clone()));
        let mut has_new_etag = false;
        let original = self.original_validators.as_deref();
        for validators in original.into_iter().chain(fetched.iter().flatten()) {
            has_new_etag |= validators.renew(headers, body);
        }
        let Some(client_tags) = &self.if_none_match else {
            return false;
        };
        has_new_etag
            && headers
                .get(ETAG)
                .is_some_and(|tag| if_none_match_contains(client_tags, tag))
    }
}

/// The [`ReceivedResponses`] values of a call, keyed by `ModuleInfo` pointer.
#[derive(Clone, Default)]
struct ReceivedByModule(Vec<(usize, ReceivedResponses)>);

/// Metadata of the responses that a module received during one call, and may copy to a new
/// response.
#[derive(Clone, Default)]
pub(crate) struct ReceivedResponses {
    /// The validators of `fetch` responses.
    validators: Vec<Validators>,
    /// The most recent status code that forbids a body.
    bodiless_status: Option<u16>,
    /// The protocol that an upstream has switched to.
    protocol: Option<HeaderValue>,
    /// The `Content-Range` of each 206 response, or `None` for a multipart response.
    ranges: Vec<Option<HeaderValue>>,
    /// The responses to `ctx.next` that have a `Content-Encoding`.
    encoded: Vec<EncodedResponse>,
}

#[derive(Clone)]
struct EncodedResponse {
    /// The `Accept-Encoding` that the module forwarded.
    accept_encoding: Option<HeaderValue>,
    status: StatusCode,
    coding: Option<Coding>,
    /// The lines of `Content-Encoding`, in the upstream's spelling.
    lines: Vec<HeaderValue>,
}

impl ReceivedResponses {
    /// Records a response to `ctx.next`, whose request had this `Accept-Encoding`.
    pub(super) fn record_forwarded(
        call: &Call,
        accept_encoding: Option<HeaderValue>,
        response: &Response,
    ) {
        Self::record_fetched(call, response);
        let headers = response.headers();
        if !headers.contains_key(CONTENT_ENCODING) {
            return;
        }
        let encoded = EncodedResponse {
            accept_encoding,
            status: response.status(),
            coding: Coding::from_headers(headers),
            lines: headers.get_all(CONTENT_ENCODING).iter().cloned().collect(),
        };
        Self::update(&call.exchange(), &call.module, |received| {
            received.encoded.push(encoded)
        });
    }

    /// Returns the `Content-Encoding` of a matching `ctx.next` response. Returns `None` if the
    /// module changed `Accept-Encoding`, because the client might not support the coding.
    fn negotiated_by_client(
        vm: &Vm<'_>,
        negotiation: &Negotiation,
        matches: impl Fn(&EncodedResponse) -> bool,
    ) -> Option<Vec<HeaderValue>> {
        Self::with(vm, |received| {
            let entries = &received.encoded;
            if entries
                .iter()
                .any(|response| response.accept_encoding != negotiation.accept_encoding)
            {
                return None;
            }
            Some(
                entries
                    .iter()
                    .find(|response| matches(response))?
                    .lines
                    .clone(),
            )
        })
    }

    /// Records a response to `fetch`.
    pub(crate) fn record_fetched(call: &Call, response: &Response) {
        let exchange = call.exchange();
        Self::record_status(
            &exchange,
            &call.module,
            response.status(),
            response.headers(),
        );
        let validators = Validators::from_headers(response.headers());
        if !validators.is_empty() {
            Self::update(&exchange, &call.module, |received| {
                received.validators.push(validators)
            });
        }
    }

    /// Requests the full response if the hook failed after receiving partial content, which may be
    /// truncated JSON, for example.
    pub(crate) fn after_failure(exchange: &Exchange, module: &ModuleInfo) {
        let received_partial = Self::read(exchange, module, |received| {
            Some(!received.ranges.is_empty())
        });
        if received_partial == Some(true) {
            request_full_response(exchange);
        }
    }

    /// Whether a new response is derived from partial content, but claims to be the same range or
    /// the full representation.
    fn is_modified_range(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        body: &OutgoingBody<'_>,
    ) -> bool {
        if self.ranges.is_empty() {
            return false;
        }
        if status != StatusCode::PARTIAL_CONTENT {
            return status == StatusCode::OK;
        }
        // Assume that audio and video are unmodified: modules normally only pipe them, and media
        // players depend on range responses. `dgate-core` still checks that the length matches the
        // range.
        if matches!(body, OutgoingBody::Native(_)) || is_audio_or_video(headers) {
            return false;
        }
        self.ranges.contains(&headers.get(CONTENT_RANGE).cloned())
    }

    fn record_status(
        exchange: &Exchange,
        module: &ModuleInfo,
        status: StatusCode,
        headers: &HeaderMap,
    ) {
        if status == StatusCode::PARTIAL_CONTENT {
            let range = headers.get(CONTENT_RANGE).cloned();
            Self::update(exchange, module, |received| received.ranges.push(range));
        }
        if is_bodiless(status.as_u16()) {
            Self::update(exchange, module, |received| match status {
                StatusCode::SWITCHING_PROTOCOLS => {
                    received.protocol = headers.get(UPGRADE).cloned()
                }
                _ => received.bodiless_status = Some(status.as_u16()),
            });
        }
    }

    /// Whether the current module has received a response with this bodiless status.
    pub(super) fn has_status(vm: &Vm<'_>, status: u16) -> bool {
        let matches_status = |received: &Self| match status {
            101 => Some(received.protocol.is_some()),
            _ => Some(received.bodiless_status == Some(status)),
        };
        Self::with(vm, matches_status).unwrap_or(false)
    }

    fn with<T>(vm: &Vm<'_>, read: impl FnOnce(&Self) -> Option<T>) -> Option<T> {
        let current = vm.current.borrow();
        let call = current.as_ref()?;
        Self::read(&call.exchange(), &call.module, read)
    }

    fn read<T>(
        exchange: &Exchange,
        module: &ModuleInfo,
        read: impl FnOnce(&Self) -> Option<T>,
    ) -> Option<T> {
        let address = std::ptr::from_ref(module).addr();
        let locals = exchange.locals();
        let ReceivedByModule(entries) = locals.get()?;
        let (_, received) = entries.iter().find(|(owner, _)| *owner == address)?;
        read(received)
    }

    fn update(exchange: &Exchange, module: &ModuleInfo, update: impl FnOnce(&mut Self)) {
        let address = std::ptr::from_ref(module).addr();
        let mut locals = exchange.locals();
        let ReceivedByModule(entries) = locals.get_or_insert_default();
        if let Some((_, received)) = entries.iter_mut().find(|(owner, _)| *owner == address) {
            return update(received);
        }
        let mut received = Self::default();
        update(&mut received);
        entries.push((address, received));
    }
}

fn is_audio_or_video(headers: &HeaderMap) -> bool {
    let Some(content_type) = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes) else {
        return false;
    };
    content_type.starts_with(b"audio/") || content_type.starts_with(b"video/")
}

/// Whether responses with this status never have a body.
pub(super) fn is_bodiless(status: u16) -> bool {
    matches!(status, 101 | 204 | 205 | 304)
}

/// Restores the original framing headers of a message whose body is unchanged.
pub(crate) fn reframe(headers: &mut HeaderMap, original: &HeaderMap) {
    remove_framing(headers);
    set_original_encoding_flag(headers, false);
    for (name, value) in original.iter().filter(|(name, _)| is_framing(name)) {
        drop(headers.try_append(name, value.clone()));
    }
}

/// Reconciles a request's `Content-Encoding` with its body. By default, a client upload stays
/// compressed and other bodies are decompressed.
pub(super) fn request<'js>(headers: &mut HeaderMap, body: OutgoingBody<'js>) -> OutgoingBody<'js> {
    reconcile_coding(headers, body, |_, source, _| {
        matches!(source, BodySource::Request | BodySource::HandlerRequest)
    })
}

/// Reconciles `Content-Encoding` with the body. If the headers omit the body's coding,
/// `keeps_coding` decides whether the body stays compressed.
fn reconcile_coding<'js>(
    headers: &mut HeaderMap,
    body: OutgoingBody<'js>,
    keeps_coding: impl FnOnce(&Coding, BodySource, &mut HeaderMap) -> bool,
) -> OutgoingBody<'js> {
    let coding = match &body {
        OutgoingBody::Native(cursor) => cursor.coding(),
        _ => None,
    };
    if coding.is_some() && coding == Coding::from_headers(headers) {
        set_original_encoding_flag(headers, false);
        return body;
    }
    if has_original_encoding(headers) {
        headers.remove(CONTENT_ENCODING);
    }
    match (body, coding) {
        (OutgoingBody::Native(cursor), Some(coding)) => {
            if headers.contains_key(CONTENT_ENCODING)
                || !keeps_coding(&coding, cursor.source(), headers)
            {
                return OutgoingBody::Decoded(cursor);
            }
            coding.declare(headers);
            OutgoingBody::Native(cursor)
        }
        (body, _) => body,
    }
}

/// Restores `Content-Encoding` on an unchanged `ctx.next` response. The service has already seen
/// the client's `Accept-Encoding`, and an object store sends the stored encoding regardless.
fn restore_coding(
    vm: &Vm<'_>,
    negotiation: &Negotiation,
    status: StatusCode,
    headers: &mut HeaderMap,
    body: &OutgoingBody<'_>,
) {
    match body {
        OutgoingBody::Native(cursor) if matches!(cursor.source(), BodySource::Service(_)) => {
            let coding = cursor.coding();
            if coding.is_none() || headers.contains_key(CONTENT_ENCODING) {
                return;
            }
            let lines = ReceivedResponses::negotiated_by_client(vm, negotiation, |response| {
                response.coding == coding
            });
            for line in lines.unwrap_or_default() {
                drop(headers.try_append(CONTENT_ENCODING, line));
            }
        }
        OutgoingBody::Empty if has_original_encoding(headers) => {
            let lines = ReceivedResponses::negotiated_by_client(vm, negotiation, |response| {
                response.status == status
            });
            set_original_encoding_flag(headers, lines.is_none());
        }
        _ => {}
    }
}

/// Removes the framing headers. A forwarded body keeps `Trailer`, because HTTP/1.1 sends only
/// announced trailers.
pub(super) fn remove_framing_for(headers: &mut HeaderMap, body: &OutgoingBody<'_>) {
    if !matches!(body, OutgoingBody::Native(_)) || !headers.contains_key(TRAILER) {
        remove_framing(headers);
        return;
    }
    let trailer_names: Vec<_> = headers.get_all(TRAILER).iter().cloned().collect();
    remove_framing(headers);
    for names in trailer_names {
        drop(headers.try_append(TRAILER, names));
    }
}

fn vary_by_coding(headers: &mut HeaderMap) {
    let values = headers.get_all(VARY).iter();
    let mut names = values.flat_map(|value| value.as_bytes().split(|b| *b == b','));
    if !names.any(|name| name.trim_ascii().eq_ignore_ascii_case(b"accept-encoding")) {
        drop(headers.try_append(VARY, HeaderValue::from_static("accept-encoding")));
    }
}

/// Returns the coding that a Worker has declared for an uncompressed body. The header is removed
/// instead if the client does not accept the coding, or if the body is only a range.
fn automatic_coding(
    negotiation: &Negotiation,
    status: StatusCode,
    headers: &mut HeaderMap,
    body: &OutgoingBody<'_>,
) -> Option<Coding> {
    let coding = Coding::from_headers(headers).filter(Coding::is_automatic)?;
    match body {
        OutgoingBody::Empty => return None,
        OutgoingBody::Native(cursor) if cursor.coding().is_some() => return None,
        _ => {}
    }
    vary_by_coding(headers);
    if status == StatusCode::PARTIAL_CONTENT
        || !coding.is_accepted(negotiation.accept_encoding.as_ref())
    {
        headers.remove(CONTENT_ENCODING);
        return None;
    }
    Some(coding)
}

/// If this is the unchanged body of a `ctx.next` call, records that and returns the call's status.
fn note_returned_body(vm: &Vm<'_>, body: &OutgoingBody<'_>) -> Option<StatusCode> {
    let OutgoingBody::Native(cursor) = body else {
        return None;
    };
    let BodySource::Service(number) = cursor.source() else {
        return None;
    };
    let current = vm.current.borrow();
    let mut forwarding = current.as_ref()?.forwarding.lock();
    let progress = forwarding.as_mut()?.progress.as_mut()?;
    progress.returned_body = Some(number);
    let result = progress
        .results
        .iter()
        .find(|result| result.number == number)?;
    Some(result.status)
}

/// Builds the Rust response for a `Response` that a module created or fetched.
pub(super) fn response<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    negotiation: &Negotiation,
    mut status: StatusCode,
    mut headers: HeaderMap,
    mut body: OutgoingBody<'js>,
    encode_body: EncodeBody,
) -> Result<Response> {
    let source_status = note_returned_body(vm, &body);
    let client_has_body = match &body {
        _ if !status.is_success() => false,
        OutgoingBody::Bytes(bytes) => negotiation.revalidate(vm, &mut headers, Some(bytes)),
        OutgoingBody::Stream(_) => negotiation.revalidate(vm, &mut headers, None),
        _ => false,
    };
    // The headers of a HEAD response describe the GET body, unless a response modifier replaced
    // that body.
    let describes_get = negotiation.is_head
        && match &body {
            OutgoingBody::Empty => true,
            OutgoingBody::Bytes(bytes) => bytes.is_empty() && !negotiation.has_response,
            _ => false,
        };
    let mut length = None;
    if describes_get && !is_bodiless(status.as_u16()) {
        let declared = headers.get(CONTENT_LENGTH);
        length = declared.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        set_original_encoding_flag(&mut headers, false);
    }
    remove_framing_for(&mut headers, &body);
    restore_coding(vm, negotiation, status, &mut headers, &body);
    if let Some(length) = length {
        set_header(&mut headers, CONTENT_LENGTH, length.into());
    }
    if client_has_body && status == StatusCode::OK {
        status = StatusCode::NOT_MODIFIED;
        body = OutgoingBody::Empty;
    }
    if status == StatusCode::SWITCHING_PROTOCOLS {
        let protocol = ReceivedResponses::with(vm, |received| received.protocol.clone());
        upgrade(
            &mut headers,
            protocol.ok_or_else(|| {
                Exception::throw_range(ctx, "status 101 must come from an upstream")
            })?,
        );
    }
    let body = reconcile_coding(&mut headers, body, |coding, _, headers| {
        vary_by_coding(headers);
        coding.is_accepted(negotiation.accept_encoding.as_ref())
    });
    let is_modified_range =
        |received: &ReceivedResponses| Some(received.is_modified_range(status, &headers, &body));
    if !negotiation.is_head
        && source_status != Some(StatusCode::OK)
        && ReceivedResponses::with(vm, is_modified_range) == Some(true)
        && let Some(call) = &*vm.current.borrow()
    {
        request_full_response(&call.exchange());
    }
    let may_encode =
        encode_body == EncodeBody::Automatic && !describes_get && vm.runs_worker() == Some(true);
    let coding = may_encode.then(|| automatic_coding(negotiation, status, &mut headers, &body));
    let mut body = body.into_response_body(ctx, vm, &headers)?;
    if let Some(coding) = coding.flatten() {
        body = coding.encode(body);
    }
    let mut response = Response::new(body);
    *response.status_mut() = status;
    replace_map(response.headers_mut(), headers);
    Ok(response)
}
