//! Serves the assets of a module in front of its request handler.

use super::JsModule;
use crate::assets::{AssetRequest, Rewrite, Site};
use dgate_core::hook::Flow;
use dgate_core::{Exchange, Next, Request, Response};
use futures_util::future::BoxFuture;
use http::header::HOST;
use std::future::ready;
use std::sync::Arc;

/// The assets of a compiled module.
#[derive(Clone)]
pub(crate) struct ModuleAssets {
    pub(crate) site: Arc<Site>,
    /// Whether the code of the module has a request handler.
    pub(crate) has_handler: bool,
}

impl JsModule {
    /// The addresses of its assets if `_redirects` has a rule with status 200, and otherwise none.
    #[doc(hidden)]
    pub fn rewritable_assets(&self) -> Vec<String> {
        match &self.0.assets {
            Some(assets) => assets.site.rewritable_addresses(),
            None => Vec::new(),
        }
    }

    /// The requests for which a rule with status 200 serves the asset at this address.
    #[doc(hidden)]
    pub fn rewrites_to_asset(&self, address: &str) -> Vec<Rewrite> {
        match &self.0.assets {
            Some(assets) => assets.site.rewrites_to(address),
            None => Vec::new(),
        }
    }

    /// Answers with an asset, or passes the request to the handler. The service stands in for a missing handler.
    #[inline(never)]
    pub(super) fn handle_with_assets<'a>(
        &'a self,
        assets: &ModuleAssets,
        ctx: &'a Exchange,
        req: Request,
        next: Option<Next>,
    ) -> BoxFuture<'a, Flow<Response>> {
        let request = asset_request(&req);
        let has_service = ctx.route().is_some_and(|route| route.service.is_some());
        let response = if assets.has_handler || has_service {
            assets.site.intercept(&request)
        } else {
            None
        };
        match (response, next) {
            (Some(response), _) => Box::pin(ready(Ok(response))),
            (None, next) if assets.has_handler => self.handle(ctx, req, next),
            (None, Some(next)) if has_service => Box::pin(async move { Ok(next.run(req).await?) }),
            (None, _) => Box::pin(ready(Ok(assets.site.respond(&request)))),
        }
    }
}

fn asset_request(req: &Request) -> AssetRequest<'_> {
    let sent = req.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = sent.or(req.uri().host()).unwrap_or_default();
    let without_port = host.rsplit_once(':').filter(|_| !host.ends_with(']'));
    AssetRequest {
        method: req.method(),
        host: without_port.map_or(host, |(name, _)| name),
        path: req.uri().path(),
        query: req.uri().query(),
        headers: req.headers(),
    }
}
