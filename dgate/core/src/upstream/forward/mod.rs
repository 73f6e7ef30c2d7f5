//! The forwarding layer, which applies the proxy rules of [RFC 9110
//! §7.6](https://www.rfc-editor.org/rfc/rfc9110#section-7.6) to the request path, request headers
//! and response headers.

mod advice;
mod assigned;
mod cookies;
mod hidden_client;
mod location;
mod request;

pub(super) use advice::PreserveHostHint;
pub use assigned::{AssignedHeader, HeaderSetter};
pub use cookies::CookieRules;
pub use hidden_client::ClientHeaders;
pub use request::{AssignedHost, PassProxyAuthorization, UnsolicitedUpgrade};

use super::endpoint::Attempt;
use super::hop::{self, ViaName};
use super::rewrite_location::RewriteLocation;
use crate::body::{BoxError, Response};
use crate::error::Error;
use crate::layer::rewrite::stripped_prefix;
use crate::pipeline::step::{Call, Step};
use http::header::HOST;
use std::sync::Arc;
use tower_layer::Layer;

/// The forwarding settings of a route and its service.
#[derive(Clone, Debug)]
pub(super) struct ForwardLayer {
    pub(super) via: ViaName,
    pub(super) keep_query: bool,
    pub(super) preserve_host: bool,
    /// Whether to leave out `Via`.
    pub(super) hide_via: bool,
    /// The service name if `hide_client` is enabled. Empty for an unnamed upstream.
    pub(super) hide_client_from: Option<Arc<str>>,
    pub(super) rewrite_location: RewriteLocation,
    pub(super) cookies: Option<Arc<CookieRules>>,
    /// Whether a retry needs the original headers. If not, they are moved into the first attempt
    /// rather than copied.
    pub(super) keeps_headers: bool,
    pub(super) host_advice: Arc<PreserveHostHint>,
}

impl ForwardLayer {
    /// The name for `Via` in responses.
    pub(super) fn response_via(&self) -> Option<&ViaName> {
        (!self.hide_via).then_some(&self.via)
    }

    /// Builds an attempt's request. A request from an earlier attempt is reused with a new path and
    /// host.
    fn prepare(&self, call: &mut Call, attempt: &mut Attempt) -> Result<(), Error> {
        let path = request::path(call, &attempt.endpoint.peer.target, self)?;
        let needs_original_headers = call.may_be_retried
            && (self.keeps_headers || call.ctx.has_deferred_hook() && call.ctx.has_attempt_hooks());
        let request = match &mut attempt.request {
            Some(earlier) if !needs_original_headers => {
                earlier.path = path;
                earlier
            }
            slot => {
                let headers = if needs_original_headers {
                    call.head.headers.clone()
                } else {
                    std::mem::take(&mut call.head.headers)
                };
                slot.insert(request::outgoing(call, path, headers, self)?)
            }
        };
        if !request.keeps_host {
            request.headers.insert(HOST, attempt.endpoint.host.clone());
        }
        if let Some(deadline) = call.deadline() {
            deadline.propagate(&mut request.headers);
        }
        if let Some(service) = &self.hide_client_from {
            ClientHeaders::remove(&call.ctx, service, &mut request.headers, |_| true);
        } else if let Some(span_guard) = &attempt.span_guard {
            span_guard.propagate(&mut request.headers);
        }
        if call.ctx.has_passed_through_module() || call.ctx.has_deferred_hook() {
            assigned::report_dropped(&call.ctx, &call.head.extensions, &request.headers, self);
        }
        Ok(())
    }

    /// Removes a response's hop-by-hop headers, rewrites its cookies and redirects, and logs a hint
    /// if it suggests that `preserve_host` is needed.
    fn finish(&self, call: &Call, attempt: &Attempt, response: &mut Response) -> Result<(), Error> {
        let has_urls = hop::process_response(response, self.response_via().map(ViaName::get))?;
        if let Some(cookies) = &self.cookies {
            cookies.rewrite(response.headers_mut());
        }
        let Some(public) = &call.ctx.client().address else {
            return Ok(());
        };
        let endpoint = &attempt.endpoint;
        if has_urls && self.rewrite_location != RewriteLocation::Off {
            let urls = location::PublicUrls {
                endpoint: &endpoint.peer.target,
                public,
                stripped: &stripped_prefix(call),
                restores_prefix: self.rewrite_location == RewriteLocation::Prefix,
            };
            urls.rewrite(response.headers_mut());
        }
        if has_urls
            && !self.preserve_host
            && public.host != endpoint.host
            && call.head.method.is_safe()
            && response.status().is_redirection()
            && location::is_requested_url(response.headers(), public, &call.head.uri)
        {
            self.host_advice.report_redirect_loop();
        }
        if public.same_origin && !self.preserve_host && public.host != endpoint.host {
            self.host_advice.observe(response.status());
        }
        Ok(())
    }
}

impl<S> Layer<S> for ForwardLayer {
    type Service = Forward<S>;
    fn layer(&self, inner: S) -> Forward<S> {
        Forward {
            inner,
            rules: self.clone(),
        }
    }
}

pub(super) struct Forward<S> {
    inner: S,
    rules: ForwardLayer,
}

impl<S: Step<Attempt>> Step<Attempt> for Forward<S> {
    async fn run(&self, call: &mut Call, attempt: &mut Attempt) -> Result<Response, BoxError> {
        self.rules.prepare(call, attempt)?;
        let mut result = self.inner.run(call, attempt).await;
        if let Ok(response) = &mut result {
            self.rules.finish(call, attempt, response)?;
        }
        result
    }
}
