//! `redirect`: responds with a redirect.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, plugin};
//! use dgate_plugin_redirect::{Redirect, RedirectConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let layer = plugin::new::<Redirect>(RedirectConfig::new("https://new.example.com/"))?;
//! let stack = Pipeline::builder()
//!     .layer(layer)
//!     .service(Pipeline::handler(|_: Exchange| async { "never reached" }));
//! let response = stack.oneshot(http::Request::new(Body::empty())).await?;
//! assert_eq!(response.status(), 302);
//! assert_eq!(response.headers()["location"], "https://new.example.com/");
//! # Ok(()) }
//! ```

use dgate_core::placeholder::{Escape, Template};
use dgate_core::plugin::{Behavior, CacheRole, Placement};
use dgate_core::{
    Body, BoxError, Exchange, FieldError, Flow, Interrupt, Plugin, Request, Response, Setup, plugin,
};
use http::{HeaderValue, StatusCode, header};
use schemars::JsonSchema;
use serde::Deserialize;

/// Redirects requests to another URL.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RedirectConfig {
    /// The redirect target: a URL, or a path on the same host.
    #[schemars(length(min = 1))]
    pub location: String,
    /// Response status. `301` and `308` are permanent, the others temporary. `307` and `308` keep
    /// the method. Default 302.
    #[serde(default = "default_status")]
    #[schemars(extend("enum" = [301, 302, 303, 307, 308]))]
    pub status: u16,
    /// Replaces placeholders such as `{request.uri}` in `location`. Default true.
    #[serde(default = "enabled")]
    pub placeholders: bool,
}

fn enabled() -> bool {
    true
}

fn default_status() -> u16 {
    302
}

impl RedirectConfig {
    /// Creates a configuration for a temporary redirect (302) to `location`.
    pub fn new(location: impl Into<String>) -> Self {
        Self {
            location: location.into(),
            status: default_status(),
            placeholders: true,
        }
    }
}

/// The `redirect` plugin, which responds with an HTTP redirect.
#[derive(Clone, Debug)]
pub struct Redirect {
    location: HeaderValue,
    /// Used instead of `location` if the target contains placeholders.
    template: Option<Template>,
    status: StatusCode,
}

#[plugin]
impl Plugin for Redirect {
    const NAME: &'static str = "redirect";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::Responder;
    type Config = RedirectConfig;

    fn new(config: RedirectConfig, setup: &Setup) -> Result<Self, BoxError> {
        let text = &config.location;
        // URIs consist of visible ASCII characters. Other characters must be percent-encoded in the
        // configuration.
        let is_visible_ascii = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_visible_ascii {
            let detail =
                format!("invalid URL `{text}`: percent-encode all characters except visible ASCII");
            return Err(FieldError::new("/location", detail).into());
        }
        let location = HeaderValue::from_bytes(text.as_bytes())?;
        if !matches!(config.status, 301..=303 | 307 | 308) {
            let text = "expected one of 301, 302, 303, 307, 308";
            return Err(FieldError::new("/status", text).into());
        }
        let status = StatusCode::from_u16(config.status)?;
        if starts_with_host(text) {
            let detail = format!(
                "browsers interpret `{text}` as a path on the same host: begin it with `https://`"
            );
            setup.warn("/location", detail);
        }
        let template = setup.template(config.placeholders, "/location", text, Escape::Url)?;
        let plugin = Self {
            location,
            template,
            status,
        };
        setup.renders_in_place();
        setup.always_responds();
        setup.declare("", Behavior::Redirects);
        Ok(plugin)
    }

    /// Responds at its position in the list, before plugins that are listed later.
    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        Err(Interrupt::reply(self.respond(ctx, &req)?))
    }
}

impl Redirect {
    fn respond(&self, ctx: &Exchange, req: &Request) -> Flow<Response> {
        let location = match &self.template {
            Some(template) => {
                template.keep(ctx, req);
                HeaderValue::try_from(template.render(ctx)?)?
            }
            None => self.location.clone(),
        };
        let mut response = Response::new(Body::empty());
        *response.status_mut() = self.status;
        response.headers_mut().insert(header::LOCATION, location);
        Ok(response)
    }
}

/// Whether a location looks like a URL without a scheme. Only common TLDs are recognized, because
/// others may be file extensions, as in `index.pl`.
fn starts_with_host(location: &str) -> bool {
    let start = location
        .split(['/', '?', '#', '{', ':'])
        .next()
        .unwrap_or_default();
    start.starts_with("www.")
        || location.starts_with("{request.host}")
        || [".com", ".org", ".net", ".io", ".dev"]
            .iter()
            .any(|end| start.ends_with(end))
}
