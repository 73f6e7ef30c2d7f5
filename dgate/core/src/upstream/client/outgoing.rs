//! The request head to send to an endpoint. It is stored in HTTP/1.1 form and converted on demand,
//! because the HTTP version is unknown until a connection is chosen.

use super::connection_auth::has_connection_auth;
use crate::body::{Body, Request};
use crate::error::{Error, ErrorKind};
use crate::target::Target;
use crate::timeline::live::{RequestHead, Step};
use crate::upstream::hop::join_cookies;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, UPGRADE};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, Uri, Version};
use http_body::Body as _;

/// A request head after the forwarding rules have been applied.
pub(crate) struct OutgoingRequest {
    pub(crate) method: Method,
    pub(crate) path: PathAndQuery,
    /// Includes `Host`.
    pub(crate) headers: HeaderMap,
    /// Whether `Host` is the same for all endpoints.
    pub(crate) keeps_host: bool,
    /// Whether the request carries connection-based credentials, such as NTLM.
    pub(crate) has_connection_auth: bool,
    /// Whether the request contains several `Cookie` fields, which HTTP/1.1 does not allow.
    pub(crate) has_split_cookies: bool,
}

impl OutgoingRequest {
    /// Wraps a head to which the forwarding rules have already been applied. `host` is the default
    /// for `Host`.
    pub(crate) fn from_head(mut head: Parts, host: &HeaderValue) -> Self {
        let host = head.headers.get(HOST).unwrap_or(host).clone();
        head.headers.insert(HOST, host);
        Self {
            method: head.method,
            path: head
                .uri
                .into_parts()
                .path_and_query
                .unwrap_or_else(|| PathAndQuery::from_static("/")),
            keeps_host: true,
            has_connection_auth: has_connection_auth(&head.headers),
            has_split_cookies: false,
            headers: head.headers,
        }
    }

    /// Records the request head in a live trace step.
    #[cold]
    pub(crate) fn record_in_trace(&self, step: &Step) {
        let head = RequestHead {
            method: self.method.clone(),
            target: self.path.to_string(),
            headers: self.headers.clone(),
        };
        step.update(|step| step.request_out = Some(head));
    }

    pub(super) fn is_grpc(&self) -> bool {
        crate::grpc::is_grpc(&self.headers)
    }

    pub(crate) fn join_cookies(&mut self) {
        if std::mem::take(&mut self.has_split_cookies) {
            join_cookies(&mut self.headers);
        }
    }

    /// Builds a request with an absolute URL for `target` and a `Content-Length` that matches
    /// `body`.
    pub(crate) fn to_request(&self, target: &Target, body: Body) -> Result<Request, Error> {
        let authority = Authority::try_from(target.authority());
        let authority = authority.map_err(|e| Error::new(ErrorKind::Internal).with_cause(e))?;
        self.copy(target, authority, body)
    }

    /// Builds an HTTP/2 request, moving `Host` to the URI and removing connection-specific headers.
    pub(super) fn to_http2(&self, target: &Target, body: Body) -> Result<Request, Error> {
        let host = self
            .headers
            .get(HOST)
            .map_or(&[][..], HeaderValue::as_bytes);
        let authority = Authority::try_from(host).map_err(|e| {
            Error::new(ErrorKind::BadRequest)
                .with_detail("invalid Host header")
                .with_cause(e)
        })?;
        let mut request = self.copy(target, authority, body)?;
        *request.version_mut() = Version::HTTP_2;
        for name in [HOST, CONNECTION, UPGRADE] {
            request.headers_mut().remove(name);
        }
        Ok(request)
    }

    fn copy(&self, target: &Target, authority: Authority, body: Body) -> Result<Request, Error> {
        let mut headers = self.headers.clone();
        match body.size_hint().exact() {
            Some(0) if !headers.contains_key(CONTENT_LENGTH) => {}
            Some(length) => drop(headers.insert(CONTENT_LENGTH, length.into())),
            // The upstream connection chooses the framing for a body of unknown length.
            None => drop(headers.remove(CONTENT_LENGTH)),
        }
        let mut uri = http::uri::Parts::default();
        uri.scheme = Some(if target.https() {
            Scheme::HTTPS
        } else {
            Scheme::HTTP
        });
        uri.authority = Some(authority);
        uri.path_and_query = Some(self.path.clone());
        let mut request = Request::new(body);
        *request.uri_mut() =
            Uri::from_parts(uri).map_err(|e| Error::new(ErrorKind::Internal).with_cause(e))?;
        *request.method_mut() = self.method.clone();
        *request.headers_mut() = headers;
        Ok(request)
    }
}
