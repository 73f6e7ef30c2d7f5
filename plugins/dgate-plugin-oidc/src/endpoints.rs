//! Dispatches requests to the login, callback and logout endpoints, which the plugin serves without
//! a route.

use crate::browser::BrowserRequest;
use crate::client::{Client, Clients, Endpoint};
use crate::{back_channel, login, logout};
use dgate_core::pipeline::Answer;
use dgate_core::{BoxError, BoxFuture, Error, ErrorKind, Exchange, Request, Response};
use http::{HeaderValue, Method, header};
use std::collections::HashMap;
use std::sync::Arc;

/// The service for one endpoint. If several clients share its path, `client` is any one of them.
#[derive(Clone)]
pub(crate) struct EndpointService {
    pub(crate) endpoint: Endpoint,
    pub(crate) client: Arc<Client>,
    pub(crate) clients: Arc<Clients>,
}

impl Answer for EndpointService {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let service = self.clone();
        Box::pin(async move { Ok(service.serve(&ctx, req).await?) })
    }
}

impl EndpointService {
    pub(crate) async fn serve(&self, ctx: &Exchange, req: Request) -> Result<Response, Error> {
        // A shadow request would consume the authorization code.
        if ctx.is_shadow() {
            ctx.discard_shadow();
            return Err(Error::new(ErrorKind::AuthUnavailable));
        }
        check_method(self.endpoint, req.method())?;
        let browser = BrowserRequest::new(&self.client, ctx, &req)?;
        let query = parameters(req.uri().query().unwrap_or(""));
        // A prefetch is not a user action, so it must not log anyone in or out.
        let is_prefetch = req.headers().contains_key("sec-purpose");
        match self.endpoint {
            Endpoint::Login | Endpoint::Logout if is_prefetch => {
                Err(Error::new(ErrorKind::Forbidden)
                    .with_detail("login and logout pages cannot be prefetched"))
            }
            Endpoint::Login => {
                login::serve_login(
                    &self.clients.with_fewest_parameters(&self.client),
                    &browser,
                    &query,
                )
                .await
            }
            Endpoint::Callback => login::callback(&self.clients, browser, &query).await,
            Endpoint::Logout => logout::serve(&self.client, &self.clients, &browser).await,
            Endpoint::BackChannelLogout => {
                back_channel::serve(&self.clients, req.into_body()).await
            }
        }
    }
}

fn check_method(endpoint: Endpoint, method: &Method) -> Result<(), Error> {
    let allowed = match endpoint {
        Endpoint::Login | Endpoint::Callback => "GET",
        Endpoint::Logout => "GET, POST",
        Endpoint::BackChannelLogout => "POST",
    };
    if allowed.split(", ").any(|name| name == method) {
        return Ok(());
    }
    Err(Error::new(ErrorKind::MethodNotAllowed)
        .with_header(header::ALLOW, HeaderValue::from_static(allowed)))
}

fn parameters(query: &str) -> HashMap<String, String> {
    dgate_core::query::parameters(query)
        .map(|parameter| {
            (
                parameter.name().into_owned(),
                parameter.value().into_owned(),
            )
        })
        .collect()
}
