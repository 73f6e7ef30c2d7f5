//! Serves a module's static assets before its request handler runs.

use super::JsModule;
use crate::assets::{AssetAlias, AssetRequest, Site};
use dgate_core::hook::{Flow, HookSet};
use dgate_core::{Exchange, Next, Request, Response};
use futures_util::future::BoxFuture;
use http::header::HOST;
use std::future::ready;
use std::sync::Arc;

/// The assets of a compiled module.
#[derive(Clone)]
pub(crate) struct ModuleAssets {
    pub(crate) site: Arc<Site>,
    /// The hooks that the module's code exports.
    pub(crate) javascript_hooks: HookSet,
}

impl ModuleAssets {
    /// Whether the module's code exports a request handler.
    fn has_handler(&self) -> bool {
        self.javascript_hooks.contains(HookSet::REQUEST_HANDLER)
    }
}

// Needed by `dgate-snapshot`.
#[doc(hidden)]
impl JsModule {
    /// Whether the module has static assets.
    pub fn has_assets(&self) -> bool {
        self.0.assets.is_some()
    }

    /// Returns the module's [exports](Self::exports), excluding the implicit handler that serves
    /// assets.
    pub fn javascript_hooks(&self) -> HookSet {
        match &self.0.assets {
            Some(assets) => assets.javascript_hooks,
            None => self.exports(),
        }
    }

    /// Whether the module's `_redirects` file contains a rewrite (status 200).
    pub fn has_asset_rewrites(&self) -> bool {
        let assets = self.0.assets.as_ref();
        assets.is_some_and(|assets| assets.site.has_rewrites())
    }

    /// Returns the alternative paths that also serve the assets under `prefix`.
    pub fn asset_detours(&self, prefix: &str) -> Vec<AssetAlias> {
        match &self.0.assets {
            Some(assets) => assets.site.aliases(prefix),
            None => Vec::new(),
        }
    }

    /// Returns the paths that serve an asset while bypassing the handler that `run_worker_first`
    /// requires.
    pub fn asset_detours_around_handler(&self) -> Vec<AssetAlias> {
        match &self.0.assets {
            Some(assets) if assets.has_handler() => assets.site.aliases_bypassing_module(),
            _ => Vec::new(),
        }
    }

    /// Serves a matching asset. Other requests go to the handler, or to the route's service if
    /// there is no handler.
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
        let response = if assets.has_handler() || has_service {
            assets.site.intercept(&request)
        } else {
            None
        };
        let response = match (response, next) {
            (Some(response), _) => response,
            (None, next) if assets.has_handler() => return self.handle(ctx, req, next),
            (None, Some(next)) if has_service => {
                return Box::pin(async move { Ok(next.run(req).await?) });
            }
            (None, _) => assets.site.respond(&request),
        };
        self.0.meta.report_response(ctx, response.status());
        Box::pin(ready(Ok(response)))
    }
}

fn asset_request(req: &Request) -> AssetRequest<'_> {
    let host_header = req.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = host_header.or(req.uri().host()).unwrap_or_default();
    let without_port = host.rsplit_once(':').filter(|_| !host.ends_with(']'));
    AssetRequest {
        method: req.method(),
        host: without_port.map_or(host, |(name, _)| name),
        path: req.uri().path(),
        query: req.uri().query(),
        headers: req.headers(),
    }
}
