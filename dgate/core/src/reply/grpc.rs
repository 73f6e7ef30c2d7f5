//! Converts errors to gRPC statuses, because gRPC clients do not read problem documents.
//!
//! This conversion happens last, so all other layers see the HTTP status or the body error.

use crate::body::{Body, Response};
use crate::error::ErrorKind;
use crate::grpc::{self, Code, Decoder, Encoder, MessageFramer, Variant};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, Version, header};
use http_body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// The ASCII characters that are percent-encoded in `grpc-message`, in addition to all non-ASCII
/// bytes.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');

/// The message formats that an error response echoes in its media type, because some clients
/// compare it with their request's.
const FORMATS: [&[u8]; 3] = [b"", b"+proto", b"+json"];

/// The properties of a gRPC client that determine how errors are sent to it.
#[derive(Clone, Copy)]
pub(crate) struct GrpcClient {
    variant: Variant,
    /// An index into [`FORMATS`], which keeps the per-request state small.
    format: u8,
    reads_trailers: bool,
}

impl GrpcClient {
    /// Returns `None` if the request is not a gRPC call.
    #[inline]
    pub(crate) fn from_request<B>(req: &http::Request<B>) -> Option<Self> {
        let variant = Variant::from_request(req)?;
        let (_, suffix) = Variant::parse(req.headers().get(header::CONTENT_TYPE)?)?;
        let format = FORMATS.iter().position(|known| *known == suffix);
        Some(Self {
            variant,
            format: format.unwrap_or(0) as u8,
            reads_trailers: req.version() >= Version::HTTP_2,
        })
    }

    /// Whether the client's HTTP version always delivers trailers.
    pub(crate) fn reads_trailers(self) -> bool {
        self.reads_trailers
    }

    /// Converts an HTTP error's headers into a response that ends the gRPC call. Other headers,
    /// such as CORS headers, are kept.
    pub(crate) fn convert_error<B>(
        self,
        response: &mut http::Response<B>,
        error: Option<ErrorKind>,
    ) {
        let status = std::mem::replace(response.status_mut(), StatusCode::OK);
        let title = error.map(ErrorKind::title).or(status.canonical_reason());
        let headers = response.headers_mut();
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::CONTENT_ENCODING);
        let media_type = self.variant.media_type(FORMATS[usize::from(self.format)]);
        // Fails only if the map is full.
        let _ = headers.try_insert(header::CONTENT_TYPE, media_type);
        add_status(headers, status, title.unwrap_or("The request has failed"));
    }

    /// Wraps the body so that a failure ends it with a gRPC status.
    pub(crate) fn end_with_status(self, response: &mut Response) {
        let is_translated = response
            .extensions()
            .get::<grpc::GrpcWebResponse>()
            .is_some();
        let headers = response.headers_mut();
        let variant = match Variant::from_headers(headers) {
            _ if crate::content::is_encoded(headers) => return,
            Some(Variant::Native) if self.reads_trailers => Variant::Native,
            // A trailers frame cannot be appended to a body with a fixed `Content-Length`.
            Some(web) if web.is_web() && !headers.contains_key(header::CONTENT_LENGTH) => web,
            _ => return,
        };
        headers.remove(header::CONTENT_LENGTH);
        let body = std::mem::take(response.body_mut());
        *response.body_mut() = Body::new(StatusOnErrorBody {
            body,
            variant,
            is_translated,
            messages: MessageFramer::default(),
            decoder: Some(Decoder::default()),
            has_ended: false,
            trailers: None,
        });
    }
}

/// Whether the gateway, a plugin or a module has responded with an HTTP error.
pub(crate) fn is_local_error(response: &Response) -> bool {
    response.status().as_u16() >= 400 && response.extensions().get::<grpc::FromService>().is_none()
}

/// Adds `grpc-status` and `grpc-message`, unless a plugin or a module has set them.
fn add_status(headers: &mut HeaderMap, status: StatusCode, title: &str) {
    let message = HeaderValue::try_from(utf8_percent_encode(title, ENCODED).to_string());
    let code = Code::from_http_status(status);
    let values = [
        (grpc::STATUS, Some(HeaderValue::from(code.number()))),
        (grpc::MESSAGE, message.ok()),
    ];
    for (name, value) in values {
        if let Some(value) = value
            && !headers.contains_key(&name)
        {
            // Fails only if the map is full.
            let _ = headers.try_insert(name, value);
        }
    }
}

/// A response body that converts a read error to a gRPC status.
struct StatusOnErrorBody {
    body: Body,
    variant: Variant,
    is_translated: bool,
    messages: MessageFramer,
    /// Decodes a base64 body to find its message boundaries. `None` after invalid input.
    decoder: Option<Decoder>,
    /// Whether `body` has ended.
    has_ended: bool,
    /// The trailers, held until the remaining data has been sent.
    trailers: Option<HeaderMap>,
}

type NextFrame = Option<Result<Frame<Bytes>, axum_core::Error>>;

impl StatusOnErrorBody {
    /// Returns the data that can be sent now. Base64 bodies are never buffered, because the
    /// `grpc_web` layer already emits whole messages.
    fn sendable_data(&mut self, data: Bytes) -> Bytes {
        if self.variant != Variant::WebText {
            return self.messages.push(data);
        }
        match self.decoder.as_mut().and_then(|text| text.push(&data)) {
            Some(decoded) => _ = self.messages.follow(&decoded),
            None => self.decoder = None,
        }
        data
    }

    /// Handles the end of the inner body by flushing buffered data and forwarding its trailers.
    fn end(&mut self, trailers: Option<HeaderMap>) -> NextFrame {
        let buffered = self.messages.take_buffered();
        let has_failed = trailers.as_ref().is_some_and(grpc::has_failed);
        self.trailers = if self.is_translated { None } else { trailers };
        // Drop a partial message if the call failed, because it would hide the status from the
        // client.
        if buffered.is_empty() || has_failed {
            return self.take_trailers();
        }
        Some(Ok(Frame::data(buffered)))
    }

    fn take_trailers(&mut self) -> NextFrame {
        self.trailers.take().map(Frame::trailers).map(Ok)
    }

    fn fail(&self, error: axum_core::Error) -> NextFrame {
        let kind = ErrorKind::of_response_body(&error);
        let mut trailers = HeaderMap::new();
        add_status(&mut trailers, kind.status(), kind.title());
        let is_inside_message = self.messages.is_partly_sent()
            || self.decoder.as_ref().is_none_or(Decoder::is_incomplete);
        let frame = match self.variant {
            Variant::Native => Frame::trailers(trailers),
            // The client would read the frame as a part of the message.
            _ if is_inside_message => return Some(Err(error)),
            _ if self.messages.has_trailers() => return None,
            Variant::Web => Frame::data(grpc::trailer_frame(&trailers)),
            Variant::WebText => {
                Frame::data(Encoder::default().flush(&grpc::trailer_frame(&trailers)))
            }
        };
        Some(Ok(frame))
    }
}

impl http_body::Body for StatusOnErrorBody {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let this = self.get_mut();
        if this.has_ended {
            return Poll::Ready(this.take_trailers());
        }
        let last = loop {
            let next = ready!(Pin::new(&mut this.body).poll_frame(cx));
            match next.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => {
                    let data = this.sendable_data(data);
                    if !data.is_empty() {
                        return Poll::Ready(Some(Ok(Frame::data(data))));
                    }
                }
                Some(Ok(Err(frame))) => break this.end(frame.into_trailers().ok()),
                Some(Err(error)) => break this.fail(error),
                None => break this.end(None),
            }
        };
        this.has_ended = true;
        Poll::Ready(last)
    }

    fn is_end_stream(&self) -> bool {
        if self.has_ended {
            self.trailers.is_none()
        } else {
            !self.messages.is_incomplete() && self.body.is_end_stream()
        }
    }
}
