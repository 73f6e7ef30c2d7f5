//! `error-pages`: replaces the body of error responses with a page.
//!
//! ```
//! use dgate_core::{Body, Error, ErrorKind, Pipeline, Plugin, Request, Response, Setup};
//! use dgate_plugin_error_pages::{ErrorPagesConfig, ErrorPagesLayer, Page};
//! use tower::{ServiceExt, service_fn};
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let config = ErrorPagesConfig::default().page("5xx", Page::body("<h1>Back soon</h1>"));
//! let stack = Pipeline::builder()
//!     .layer(ErrorPagesLayer::new(config, &Setup::default())?)
//!     .service(service_fn(|_: Request| async { Err::<Response, _>(Error::new(ErrorKind::UpstreamConnect)) }));
//! let response = stack.oneshot(Request::new(Body::empty())).await?;
//! assert_eq!(response.status(), 502);
//! assert_eq!(response.headers()["content-type"], "text/html; charset=utf-8");
//! # Ok(()) }
//! ```

mod accept;
mod page;
mod remote;

pub use page::Page;

use dgate_core::grpc::is_grpc;
use dgate_core::plugin::CacheRole;
use dgate_core::reply::{OnResponseLayer, is_converted_error, is_for_error};
use dgate_core::{
    BoxError, Exchange, FieldError, HookSet, Pipeline, PipelineLayer, Plugin, Request, Response,
    Setup,
};
use http::{HeaderMap, HeaderValue, header};
use page::PreparedPage;
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use tower_layer::Layer;

/// Replaces error responses with custom pages.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ErrorPagesConfig {
    /// Maps status codes, such as `404`, to pages. `4xx` and `5xx` cover all codes without their
    /// own page.
    pub pages: BTreeMap<String, Page>,
    /// Also replaces error responses from the upstream.
    #[serde(default)]
    pub upstream: bool,
    /// Replaces placeholders such as `{request.id}` in `body` and `Location`. By default, only in
    /// `Location`.
    #[serde(default)]
    pub placeholders: Option<bool>,
}

impl ErrorPagesConfig {
    /// Adds the page for a status such as `404` or `5xx`.
    pub fn page(mut self, status: impl Into<String>, page: Page) -> Self {
        self.pages.insert(status.into(), page);
        self
    }
}

/// The `error-pages` plugin, which replaces error bodies with custom pages. In a custom stack,
/// place it outside the layers whose errors it should handle.
#[derive(Clone, Debug)]
pub struct ErrorPagesLayer(Arc<Pages>);

#[derive(Debug)]
struct Pages {
    /// Keyed by status code, or by its first digit for `4xx` and `5xx`.
    pages: BTreeMap<u16, PreparedPage>,
    upstream: bool,
    has_remote_page: bool,
}

/// Marks a response that a more specific plugin instance has already handled.
#[derive(Clone, Copy)]
struct PageChosen;

// `#[plugin]` is not used because this plugin has no hooks, only an outer layer.
impl Plugin for ErrorPagesLayer {
    const NAME: &'static str = "error-pages";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    const HOOKS: HookSet = HookSet::NONE;
    type Config = ErrorPagesConfig;

    fn new(config: ErrorPagesConfig, setup: &Setup) -> Result<Self, BoxError> {
        let has_text = |page: &Page| page.body.is_some() || page.location().is_some();
        if config.placeholders == Some(true) && !config.pages.values().any(has_text) {
            let detail = "`placeholders` has no effect on a `file`: put the text into `body`";
            setup.warn("/placeholders", detail);
        }
        if config.pages.is_empty() {
            return Err(FieldError::new(
                "/pages",
                "no pages are configured: add one, such as `404: { file: 404.html }`",
            )
            .into());
        }
        let has_remote_page = config.pages.values().any(|page| page.url.is_some());
        let mut pages = BTreeMap::new();
        for (status, page) in config.pages {
            let pointer = format!("/pages/{}", status.replace('~', "~0").replace('/', "~1"));
            let key = match (&*status.to_ascii_lowercase(), status.parse()) {
                ("4xx", _) => 4,
                ("5xx", _) => 5,
                (_, Ok(status @ 400..=599)) => status,
                _ => {
                    let detail = format!(
                        "invalid status `{status}`: expected one from 400 to 599, `4xx` or `5xx`"
                    );
                    return Err(FieldError::new(pointer, detail).into());
                }
            };
            pages.insert(
                key,
                PreparedPage::new(page, &pointer, config.placeholders, setup)?,
            );
        }
        let layer = Self(Arc::new(Pages {
            pages,
            upstream: config.upstream,
            has_remote_page,
        }));
        setup.outer_layer(PipelineLayer::new(layer.clone()));
        Ok(layer)
    }
}

impl Layer<Pipeline> for ErrorPagesLayer {
    type Service = Pipeline;
    fn layer(&self, inner: Pipeline) -> Pipeline {
        let pages = self.0.clone();
        let prepare = move |ctx: &Exchange, req: &Request| {
            for page in pages.pages.values() {
                page.capture_placeholders(ctx, req);
            }
            let pages = pages.clone();
            let accept = req.headers().get(header::ACCEPT).cloned();
            let is_grpc = is_grpc(req.headers());
            let fetch_headers = pages
                .has_remote_page
                .then(|| Box::new(remote::headers_for_page(req)));
            move |ctx: Exchange, mut response: Response| async move {
                if !is_grpc {
                    pages
                        .replace(&ctx, &mut response, accept, fetch_headers)
                        .await?;
                }
                Ok(response)
            }
        };
        OnResponseLayer::new(prepare).layer(inner)
    }
}

impl Pages {
    async fn replace(
        &self,
        ctx: &Exchange,
        response: &mut Response,
        accept: Option<HeaderValue>,
        fetch_headers: Option<Box<HeaderMap>>,
    ) -> Result<(), BoxError> {
        let status = response.status().as_u16();
        let page = self
            .pages
            .get(&status)
            .or_else(|| self.pages.get(&(status / 100)));
        let Some(page) = page else {
            return Ok(());
        };
        // A response from a module's error handler is already a custom page.
        let is_covered = is_converted_error(response) || self.upstream && !is_for_error(response);
        if !is_covered || response.extensions().get::<PageChosen>().is_some() {
            return Ok(());
        }
        response.extensions_mut().insert(PageChosen);
        if accept::is_negotiable(page.content_type()) {
            let name = HeaderValue::from_static("accept");
            response.headers_mut().append(header::VARY, name);
        }
        if let Some(accept) = &accept
            && accept::prefers_json(accept, page.content_type())
        {
            return Ok(());
        }
        let fetch_headers = fetch_headers.unwrap_or_default();
        Box::pin(page.apply(ctx, response, *fetch_headers)).await
    }
}
