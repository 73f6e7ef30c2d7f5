//! Connects a gateway to its [automatic certificates](dgate_acme), and responds to ACME HTTP-01
//! challenges.

use super::DataPlane;
use crate::Gateway;
use dgate_acme::{self as acme, Acme};
use dgate_core::reply::ResponseCause;
use dgate_core::{Body, Pipeline, Request, Response};
use http::{HeaderValue, header};
use std::sync::Arc;

impl Gateway {
    /// Returns the ACME client, if automatic certificates are enabled.
    pub fn acme(&self) -> Option<Arc<Acme>> {
        self.0.data_plane.acme.load_full()
    }

    /// Sets or removes the ACME client.
    pub fn set_acme(&self, acme: Option<Arc<Acme>>) {
        self.0.data_plane.acme.store(acme);
    }
}

impl DataPlane {
    /// Returns the response to one of this gateway's challenges. Access rules and layers do not
    /// apply, because the CA has no credentials. Requests with unknown tokens are routed normally.
    #[inline]
    pub(super) fn challenge(&self, req: &Request) -> Option<Pipeline> {
        self.response_to(req.uri().path().strip_prefix(acme::PATH)?)
    }

    /// Returns whether this is a challenge request, even with an unknown token. Such requests are
    /// not redirected to HTTPS, because an upstream may order its own certificates.
    pub(super) fn is_challenge(&self, req: &Request) -> bool {
        let is_token = |text: &str| {
            text.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        req.uri()
            .path()
            .strip_prefix(acme::PATH)
            .is_some_and(is_token)
            && self.acme.load().is_some()
    }

    #[cold]
    fn response_to(&self, token: &str) -> Option<Pipeline> {
        let text = self.acme.load().as_ref()?.http_challenge(token)?;
        Some(Pipeline::handler(move |_| {
            let mut response = Response::new(Body::from(text.clone()));
            let media = HeaderValue::from_static("application/octet-stream");
            response.headers_mut().insert(header::CONTENT_TYPE, media);
            let cause = ResponseCause::new("`proxy.tls.acme`", "the request is an ACME challenge");
            response.extensions_mut().insert(cause);
            std::future::ready(response)
        }))
    }
}
