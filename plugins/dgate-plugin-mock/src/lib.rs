//! `mock`: returns a fixed response.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, plugin};
//! use dgate_plugin_mock::{Mock, MockConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let config = MockConfig::default().status(201).body("not real");
//! let stack = Pipeline::builder()
//!     .layer(plugin::new::<Mock>(config)?)
//!     .service(Pipeline::handler(|_: Exchange| async { "never reached" }));
//! let response = stack.oneshot(http::Request::new(Body::empty())).await?;
//! assert_eq!(response.status(), 201);
//! # Ok(()) }
//! ```

use bytes::Bytes;
use dgate_core::placeholder::{Escape, Template};
use dgate_core::plugin::{Behavior, CacheRole, Placement};
use dgate_core::transform::is_framing;
use dgate_core::units::Duration;
use dgate_core::{
    Body, BoxError, Exchange, FieldError, Flow, Interrupt, Plugin, Request, Response, Setup, plugin,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Returns a fixed response.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MockConfig {
    /// Response status. Default 200.
    #[schemars(range(min = 200, max = 599))]
    pub status: u16,
    /// Response headers. Without a `Content-Type`, a body is `text/plain` or `application/json`.
    pub headers: BTreeMap<String, String>,
    /// Response body: a string is sent as text, anything else as JSON. Empty by default.
    pub body: Option<Value>,
    /// Delay before the response. Default 0s.
    pub delay: Duration,
    /// Replaces placeholders such as `{client.ip}` in `headers` and `body`. By default, only in
    /// `headers`.
    pub placeholders: Option<bool>,
    /// Marks the response as a stand-in for missing configuration, so that `dgate check` warns about
    /// it. `dgate import` sets this on the routes that it cannot translate.
    pub incomplete: bool,
}

impl Default for MockConfig {
    fn default() -> Self {
        Self {
            status: 200,
            headers: BTreeMap::new(),
            body: None,
            delay: Duration::ZERO,
            placeholders: None,
            incomplete: false,
        }
    }
}

impl MockConfig {
    /// Sets the response status.
    pub fn status(mut self, status: u16) -> Self {
        self.status = status;
        self
    }

    /// Sets the response body.
    pub fn body(mut self, body: impl Into<Value>) -> Self {
        self.body = Some(body.into());
        self
    }
}

/// The `mock` plugin, which returns a fixed response.
#[derive(Clone, Debug)]
pub struct Mock {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
    /// The headers with placeholders. They are not in `headers`.
    header_templates: Vec<(HeaderName, Template)>,
    body_template: Option<Template>,
    delay: std::time::Duration,
}

#[plugin]
impl Plugin for Mock {
    const NAME: &'static str = "mock";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::Responder;
    type Config = MockConfig;

    fn new(config: MockConfig, setup: &Setup) -> Result<Self, BoxError> {
        let status = StatusCode::from_u16(config.status)
            .ok()
            .filter(|status| (200..600).contains(&status.as_u16()))
            .ok_or_else(|| FieldError::new("/status", "expected a status from 200 to 599"))?;
        let is_json = config.body.as_ref().is_some_and(|body| !body.is_string());
        let (body, media_type) = match config.body {
            None => (String::new(), None),
            Some(Value::String(text)) => (text, Some("text/plain; charset=utf-8")),
            Some(other) => (other.to_string(), Some("application/json")),
        };
        // These responses have no body (RFC 9110 §15.3.5, §15.3.6, §15.4.5).
        if matches!(config.status, 204 | 205 | 304) && !body.is_empty() {
            let text = format!(
                "a response with status {} cannot have a body",
                config.status
            );
            return Err(FieldError::new("/body", text).into());
        }
        let mut headers = HeaderMap::new();
        if let Some(media_type) = media_type {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        }
        let mut header_templates = Vec::new();
        let mut escape = Escape::None;
        for (raw_name, text) in &config.headers {
            let pointer = format!(
                "/headers/{}",
                raw_name.replace('~', "~0").replace('/', "~1")
            );
            let invalid = |detail: &str| FieldError::new(&*pointer, detail);
            let name: HeaderName = raw_name
                .parse()
                .map_err(|_| invalid("invalid header name"))?;
            if is_framing(&name) {
                return Err(
                    invalid("this header belongs to the connection and cannot be set").into(),
                );
            }
            let value = HeaderValue::from_bytes(text.as_bytes())
                .map_err(|_| invalid("invalid header value"))?;
            if name == header::CONTENT_TYPE {
                escape = Escape::from_content_type(text);
            }
            match setup.template(
                config.placeholders.unwrap_or(true),
                &pointer,
                text,
                Escape::of_header(&name),
            )? {
                Some(template) => header_templates.push((name, template)),
                None => {
                    headers.insert(name, value);
                }
            }
        }
        // JSON's structural braces never form a placeholder, so every substituted value is inside a
        // string.
        let escape = if is_json { Escape::Json } else { escape };
        let plugin = Self {
            status,
            headers,
            header_templates,
            body_template: setup.template(config.placeholders, "/body", &body, escape)?,
            body: body.into(),
            delay: config.delay.get(),
        };
        if config.incomplete {
            let detail = format!(
                "every request gets {}, because the configuration is incomplete: add what is missing, and then remove this plugin",
                config.status
            );
            setup.warn("/incomplete", detail);
        }
        setup.renders_in_place();
        setup.always_responds();
        if status.is_client_error() || status.is_server_error() {
            setup.always_rejects();
        }
        if status == StatusCode::SERVICE_UNAVAILABLE {
            setup.declare("/status", Behavior::RejectsTemporarily);
        }
        Ok(plugin)
    }

    /// Responds at its position in the list, before plugins that are listed later.
    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        Err(Interrupt::reply(self.respond(ctx, req).await?))
    }
}

impl Mock {
    async fn respond(&self, ctx: &Exchange, req: Request) -> Flow<Response> {
        if !self.delay.is_zero() {
            tokio::time::sleep(self.delay).await;
        }
        let mut response = Response::new(match &self.body_template {
            Some(template) => {
                template.keep(ctx, &req);
                Body::from(template.render(ctx)?)
            }
            None => Body::from(self.body.clone()),
        });
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers.clone();
        for (name, template) in &self.header_templates {
            template.keep(ctx, &req);
            if let Some(value) = template.header_value(ctx) {
                response.headers_mut().insert(name, value);
            }
        }
        Ok(response)
    }
}
