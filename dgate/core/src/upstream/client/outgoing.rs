//! A request as an endpoint gets it. It has the form of HTTP/1.1, because the version is not known before the connection.

use super::owned::has_login;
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

/// The head of a request.
pub(crate) struct Outgoing {
    pub(crate) method: Method,
    pub(crate) path: PathAndQuery,
    /// With `Host`.
    pub(crate) headers: HeaderMap,
    /// Whether `Host` is the same for all endpoints.
    pub(crate) keeps_host: bool,
    /// Whether it has credentials for the connection.
    pub(crate) has_login: bool,
    /// Whether it has several `Cookie` fields, which only HTTP/2 allows.
    pub(crate) has_split_cookies: bool,
}

impl Outgoing {
    /// A head to which the forwarding rules were applied already. `host` is the default for `Host`.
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
            has_login: has_login(&head.headers),
            has_split_cookies: false,
            headers: head.headers,
        }
    }

    /// Shows a live trace what an attempt sends.
    #[cold]
    pub(crate) fn show_in(&self, step: &Step) {
        let head = RequestHead {
            method: self.method.clone(),
            target: self.path.to_string(),
            headers: self.headers.clone(),
        };
        step.update(|step| step.request_out = Some(head));
    }

    /// gRPC needs HTTP/2.
    pub(super) fn is_grpc(&self) -> bool {
        crate::grpc::is_grpc(&self.headers)
    }

    pub(crate) fn join_cookies(&mut self) {
        if std::mem::take(&mut self.has_split_cookies) {
            join_cookies(&mut self.headers);
        }
    }

    /// A copy with the whole URL of `target`, and with the length of `body`.
    pub(crate) fn to_request(&self, target: &Target, body: Body) -> Result<Request, Error> {
        let authority = Authority::try_from(target.authority());
        let authority = authority.map_err(|e| Error::new(ErrorKind::Internal).with_cause(e))?;
        self.copy(target, authority, body)
    }

    /// A copy in the form of HTTP/2.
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
            // A body of unknown length is framed by the new connection alone.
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
