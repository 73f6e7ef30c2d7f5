//! `response-transform`: changes the headers and the body of responses.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, plugin};
//! use dgate_plugin_response_transform::{ResponseTransform, ResponseTransformConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let mut config = ResponseTransformConfig::default();
//! config.remove.headers.push("x-powered-by".to_owned());
//! let layer = plugin::new::<ResponseTransform>(config)?;
//! let stack = Pipeline::builder()
//!     .layer(layer)
//!     .service(Pipeline::handler(|_: Exchange| async { ([("x-powered-by", "php")], "ok") }));
//! let response = stack.oneshot(http::Request::new(Body::empty())).await?;
//! assert!(!response.headers().contains_key("x-powered-by"));
//! # Ok(()) }
//! ```

mod rule_text;
mod selection;
mod text;
mod urls;
mod validators;

pub use text::TextReplacement;
pub use urls::UrlReplacement;

use dgate_core::content::{is_encoded, list_items, tag_suffix};
use dgate_core::hook::require_whole_body;
use dgate_core::plugin::{Behavior, CacheRole};
use dgate_core::reply::{OnResponseLayer, is_for_error};
use dgate_core::transform::{BodyTransform, HeaderOperations, JsonOperations};
use dgate_core::units::{Duration, Size, Statuses};
use dgate_core::{
    Body, BoxError, Error, ErrorKind, Exchange, FieldError, Flow, PipelineLayer, Plugin, Request,
    Response, Setup, plugin,
};
use dgate_core::{transform_operations, wildcard};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body::Body as _;
use schemars::JsonSchema;
use selection::Selection;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use text::TextRule;
use urls::UrlRule;
use validators::ClientEtags;

/// Maximum number of entries in each of `replace_urls` and `replace_text`.
const MAX_RULES: usize = 100;

/// Changes the headers and the body of responses.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ResponseTransformConfig {
    /// Fields to delete.
    pub remove: Removals,
    /// Fields to rename. An existing field with the new name is overwritten.
    pub rename: Renames,
    /// New values for existing fields.
    pub replace: Values,
    /// Fields to set, overwriting any values from the upstream.
    pub set: Values,
    /// Fields to add if the upstream has not sent them.
    pub add: Values,
    /// Values to append, even if the field already exists.
    pub append: Values,
    /// Maximum size of a JSON body to transform. Larger responses cause 502 `upstream_protocol`.
    /// Default 1MiB.
    pub max_body: Size,
    /// Also transforms the gateway's own error responses. On a namespace, this includes 404 and 405
    /// responses when no route matches.
    pub errors: bool,
    /// Replaces placeholders such as `{client.ip}` in the values of headers, `replace_urls` and
    /// `replace_text`. By default, not in `replace_text`.
    pub placeholders: Option<bool>,
    /// Changes only responses with these statuses.
    pub statuses: Vec<Statuses>,
    /// Changes only responses with these media types. Each may contain one `*` wildcard.
    pub content_types: Vec<String>,
    /// `true` changes only responses from the `files` plugin, and `false` changes only other
    /// responses.
    pub from_files: Option<bool>,
    /// Adds headers to 304 responses in the same way as to other responses.
    pub not_modified: bool,
    /// Sets `Expires` to the time of the response plus this duration. A `max-age` directive takes
    /// precedence.
    pub expires: Option<Duration>,
    /// Adds this charset to a `Content-Type` that has none. Needs `content_types`.
    pub charset: Option<String>,
    /// Rewrites URLs in `Location` and `Refresh`, using the first matching entry.
    pub replace_urls: Vec<UrlReplacement>,
    /// Replaces strings in the body as it streams. Requires `content_types`.
    pub replace_text: Vec<TextReplacement>,
}

impl Default for ResponseTransformConfig {
    fn default() -> Self {
        Self {
            remove: Removals::default(),
            rename: Renames::default(),
            replace: Values::default(),
            set: Values::default(),
            add: Values::default(),
            append: Values::default(),
            max_body: Size::mib(1),
            errors: false,
            placeholders: None,
            statuses: Vec::new(),
            content_types: Vec::new(),
            from_files: None,
            not_modified: false,
            expires: None,
            charset: None,
            replace_urls: Vec::new(),
            replace_text: Vec::new(),
        }
    }
}

/// Fields to delete.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub struct Removals {
    /// Names of the headers to remove. `*` is a wildcard, as in `X-Internal-*`.
    pub headers: Vec<String>,
    /// JSON Pointers to the body fields to remove, such as `/user/password` or `/users/*/password`.
    pub json: Vec<String>,
}

/// Fields to rename, as maps from old name to new name.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub struct Renames {
    /// Maps old header names to new names.
    pub headers: BTreeMap<String, String>,
    /// Moves body fields, as a map from old JSON Pointer to new JSON Pointer.
    pub json: BTreeMap<String, String>,
}

/// Values for headers and JSON body fields.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub struct Values {
    /// Maps header names to values.
    pub headers: BTreeMap<String, String>,
    /// Maps JSON Pointers in the body to any JSON values.
    pub json: BTreeMap<String, Value>,
}

/// The `response-transform` plugin, which modifies response headers and bodies.
pub struct ResponseTransform(Arc<Transforms>);

struct Transforms {
    headers: HeaderOperations,
    /// The headers whose values come only from this plugin, because it removes the original ones.
    overwritten_headers: Vec<HeaderName>,
    body: BodyTransform,
    /// A hash of the JSON operations, used in ETags.
    json_hash: u64,
    selection: Selection,
    adds_to_not_modified: bool,
    expires: Option<Duration>,
    charset: Option<String>,
    urls: Vec<UrlRule>,
    text_rules: Vec<TextRule>,
}

#[plugin]
impl Plugin for ResponseTransform {
    const NAME: &'static str = "response-transform";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    type Config = ResponseTransformConfig;

    fn new(config: ResponseTransformConfig, setup: &Setup) -> Result<Self, BoxError> {
        transform_operations!(config.headers).warn("headers", setup);
        transform_operations!(config.json).warn("json", setup);
        let expands_headers = config.placeholders.unwrap_or(true);
        transform_operations!(config.json).check_written_fields(
            &config.set.json,
            expands_headers,
            setup,
        );
        setup.declare("", Behavior::TransformsResponses);
        let headers = transform_operations!(config.headers);
        let headers = HeaderOperations::with_placeholders(headers, expands_headers, setup)?;
        let headers = headers.with_set(&config.set.headers, expands_headers, setup)?;
        let json = JsonOperations::new(transform_operations!(config.json))?;
        let json = json.with_set(&config.set.json)?;
        let body = BodyTransform::for_responses(json, config.max_body);
        if body.is_empty() && config.max_body != ResponseTransformConfig::default().max_body {
            let detail = "`max_body` has no effect without an operation on `json`: remove it";
            setup.warn("/max_body", detail);
        }
        validate(&config)?;
        let urls = config.replace_urls.iter().enumerate();
        let urls = urls.map(|(at, rule)| UrlRule::new(rule, at, expands_headers, setup));
        let text_rules = config.replace_text.iter().enumerate();
        let text_rules =
            text_rules.map(|(at, rule)| TextRule::new(rule, at, config.placeholders, setup));
        let plugin = Self(Arc::new(Transforms {
            headers,
            overwritten_headers: overwritten_headers(&config),
            body,
            json_hash: json_hash(&config),
            selection: Selection::new(&config)?,
            adds_to_not_modified: config.not_modified,
            expires: config.expires,
            charset: config.charset.clone(),
            urls: urls.collect::<Result<_, _>>()?,
            text_rules: text_rules.collect::<Result<_, _>>()?,
        }));
        if config.errors {
            setup.outer_layer(plugin.error_layer());
        }
        Ok(plugin)
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        self.0.capture_placeholders(ctx, &req);
        if self.0.changes_bodies() {
            self.request_transformable_body(ctx, &mut req);
        }
        Ok(req)
    }

    async fn response_modifier(&self, ctx: &Exchange, res: Response) -> Flow<Response> {
        let mut res = self.0.apply(ctx, res).await?;
        if self.0.changes_bodies() {
            ClientEtags::revalidate(ctx, &mut res, self.instance());
        }
        Ok(res)
    }
}

impl ResponseTransform {
    /// Returns a layer that converts errors to responses and transforms them. The gateway adds it
    /// when `errors: true` is set. In a custom stack, place it outside the layers whose errors it
    /// should handle.
    pub fn error_layer(&self) -> PipelineLayer {
        let transforms = self.0.clone();
        PipelineLayer::new(OnResponseLayer::new(
            move |ctx: &Exchange, req: &Request| {
                transforms.capture_placeholders(ctx, req);
                let transforms = transforms.clone();
                move |ctx: Exchange, res: Response| async move {
                    if is_for_error(&res) {
                        transforms.apply(&ctx, res).await
                    } else {
                        Ok(res)
                    }
                }
            },
        ))
    }

    /// Distinguishes this instance from others on the same route.
    fn instance(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    /// Ensures that a body to be transformed arrives complete and uncompressed.
    fn request_transformable_body(&self, ctx: &Exchange, req: &mut Request) {
        let can_be_repeated = req.method().is_safe();
        let headers = req.headers_mut();
        headers.insert(
            header::ACCEPT_ENCODING,
            HeaderValue::from_static("identity"),
        );
        tag_suffix::restore_if_match(headers);
        if !self.0.body.is_empty() || !can_be_repeated && has_several_byte_ranges(headers) {
            // A partial body could contain a field or a string that is to be removed.
            headers.remove(header::RANGE);
        }
        let is_conditional_or_range = [
            header::RANGE,
            header::IF_NONE_MATCH,
            header::IF_MODIFIED_SINCE,
        ]
        .iter()
        .any(|name| headers.contains_key(name));
        if !is_conditional_or_range {
            return;
        }
        ClientEtags::capture(ctx, req, self.instance());
        let transforms = self.0.clone();
        let types = validators::likely_types(req);
        let is_likely_transformed = types.is_empty()
            || types
                .iter()
                .any(|media_type| transforms.changes_type(media_type));
        require_whole_body(ctx, req, move |res| {
            transforms.changes_whole_body(res, is_likely_transformed)
        });
    }
}

/// Whether a request asks for a multipart response. A single range can also be the position of an
/// upload, and other units select a page of items.
fn has_several_byte_ranges(headers: &HeaderMap) -> bool {
    let mut ranges = headers.get_all(header::RANGE).iter();
    ranges.any(|range| range.as_bytes().to_ascii_lowercase().starts_with(b"bytes"))
        && list_items(headers, header::RANGE).count() > 1
}

/// Removes a `Content-Encoding` that some applications send with an uncompressed body, and that
/// browsers ignore.
fn remove_false_encoding(headers: &mut HeaderMap) {
    let is_false =
        |name: &[u8]| name.eq_ignore_ascii_case(b"none") || name.eq_ignore_ascii_case(b"utf-8");
    if list_items(headers, header::CONTENT_ENCODING).all(is_false) {
        headers.remove(header::CONTENT_ENCODING);
    }
}

/// A hash that is the same on all nodes, and after a restart.
fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn json_hash(config: &ResponseTransformConfig) -> u64 {
    let values =
        [&config.replace, &config.set, &config.add, &config.append].map(|values| &values.json);
    hash(&(&config.remove.json, &config.rename.json, values))
}

fn validate(config: &ResponseTransformConfig) -> Result<(), FieldError> {
    let lists = [
        ("/replace_urls", config.replace_urls.len()),
        ("/replace_text", config.replace_text.len()),
    ];
    for (pointer, length) in lists {
        if length > MAX_RULES {
            let detail = format!("expected at most {MAX_RULES} entries");
            return Err(FieldError::new(pointer, detail));
        }
    }
    let is_charset_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    if let Some(charset) = &config.charset
        && (charset.is_empty() || !charset.bytes().all(is_charset_byte))
    {
        let detail = "expected the name of a charset, such as `utf-8`";
        return Err(FieldError::new("/charset", detail));
    }
    Ok(())
}

fn overwritten_headers(config: &ResponseTransformConfig) -> Vec<HeaderName> {
    let is_overwritten = |name: &&String| {
        let is_same = |other: &String| other.eq_ignore_ascii_case(name);
        let lowercase = name.to_ascii_lowercase();
        let covers =
            |pattern: &String| wildcard::matches(&pattern.to_ascii_lowercase(), &lowercase);
        config.remove.headers.iter().any(covers) && !config.rename.headers.values().any(is_same)
    };
    let added = config
        .add
        .headers
        .keys()
        .chain(config.append.headers.keys());
    let names = added
        .filter(is_overwritten)
        .filter_map(|name| name.parse().ok());
    names.collect()
}

impl Transforms {
    /// Captures the request values that the placeholders need.
    fn capture_placeholders(&self, ctx: &Exchange, req: &Request) {
        self.headers.keep(ctx, req);
        for rule in &self.urls {
            rule.capture_placeholders(ctx, req);
        }
        for rule in &self.text_rules {
            rule.capture_placeholders(ctx, req);
        }
    }

    fn changes_bodies(&self) -> bool {
        !self.body.is_empty() || !self.text_rules.is_empty()
    }

    /// Whether bodies of this media type are transformed.
    fn changes_type(&self, media_type: &HeaderValue) -> bool {
        if !self.selection.contains_type(Some(media_type)) {
            return false;
        }
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, media_type.clone())]);
        !self.text_rules.is_empty() || self.body.applies_to(&headers)
    }

    /// Whether the full response corresponding to a 206 or 304 would be transformed.
    /// `is_likely_transformed` is the guess to use for a 304 without a media type.
    fn changes_whole_body(&self, res: &Response, is_likely_transformed: bool) -> bool {
        if !self.selection.contains_with_status(res, StatusCode::OK) {
            return false;
        }
        // The `files` plugin attaches the headers that it omitted from the response.
        let omitted = res.extensions().get::<HeaderMap>();
        let media_type = res.headers().get(header::CONTENT_TYPE);
        match media_type.or_else(|| omitted?.get(header::CONTENT_TYPE)) {
            Some(media_type) => self.changes_type(media_type),
            None => is_likely_transformed && res.status() == StatusCode::NOT_MODIFIED,
        }
    }

    async fn apply(&self, ctx: &Exchange, res: Response) -> Result<Response, BoxError> {
        if !self.selection.contains(&res) {
            return Ok(res);
        }
        let (mut head, mut body) = res.into_parts();
        if self.changes_bodies() {
            remove_false_encoding(&mut head.headers);
        }
        if self
            .body
            .applies_to_response(&head.headers, &mut body)
            .await?
        {
            validators::update_for_transformed_body(
                &mut head.headers,
                self.json_hash,
                body.is_end_stream(),
            );
            body = self.body.apply_to_response(&mut head.headers, body).await?;
        }
        let body = self.replace_text(ctx, &mut head, body)?;
        urls::replace(&self.urls, ctx, &mut head.headers);
        if head.status == StatusCode::NOT_MODIFIED && !self.adds_to_not_modified {
            self.transform_not_modified(ctx, &mut head);
        } else {
            self.headers.apply_for(ctx, &mut head.headers, false);
        }
        self.set_expires(&mut head.headers);
        self.add_charset(&mut head.headers);
        Ok(Response::from_parts(head, body))
    }

    fn replace_text(
        &self,
        ctx: &Exchange,
        head: &mut http::response::Parts,
        body: Body,
    ) -> Result<Body, BoxError> {
        if self.text_rules.is_empty() {
            return Ok(body);
        }
        if is_encoded(&head.headers) && !body.is_end_stream() {
            let detail = "`replace_text` cannot transform a compressed response: make the upstream respect `Accept-Encoding: identity`, or omit this type from `content_types`";
            let error = Error::new(ErrorKind::UpstreamProtocol).with_detail(detail);
            return Err(error.into());
        }
        let range = head.headers.get(header::CONTENT_RANGE);
        if head.status == StatusCode::PARTIAL_CONTENT
            && range.is_some_and(|range| range.as_bytes().starts_with(b"bytes"))
        {
            // The range was not replaced by a full response, because an inner layer set the media
            // type afterwards. Fail, because the client would combine this range with transformed
            // data and corrupt the file.
            return Err("`replace_text` cannot transform a partial response: remove `Range` with `request-transform`".into());
        }
        let rendered_rules = text::render_rules(&self.text_rules, ctx, &head.headers);
        validators::update_for_transformed_body(
            &mut head.headers,
            hash(&rendered_rules),
            body.is_end_stream(),
        );
        if body.is_end_stream() {
            return Ok(body);
        }
        head.headers.remove(header::CONTENT_LENGTH);
        Ok(text::replace(rendered_rules, body))
    }

    fn set_expires(&self, headers: &mut HeaderMap) {
        let Some(expires) = self.expires else {
            return;
        };
        let date = httpdate::fmt_http_date(dgate_core::clock::now() + expires.get());
        if let Ok(date) = HeaderValue::try_from(date) {
            headers.insert(header::EXPIRES, date);
        }
    }

    fn add_charset(&self, headers: &mut HeaderMap) {
        let Some(charset) = &self.charset else {
            return;
        };
        let media_type = headers.get(header::CONTENT_TYPE);
        let Some(media_type) = media_type.and_then(|value| value.to_str().ok()) else {
            return;
        };
        if media_type.to_ascii_lowercase().contains("charset=") {
            return;
        }
        if let Ok(value) = HeaderValue::try_from(format!("{media_type}; charset={charset}")) {
            headers.insert(header::CONTENT_TYPE, value);
        }
    }

    /// Transforms a 304. Its headers replace the client's cached headers, so a header is only added
    /// if its value in the full response is known.
    fn transform_not_modified(&self, ctx: &Exchange, head: &mut http::response::Parts) {
        // The `files` plugin attaches the headers that it omitted from the response.
        if let Some(omitted) = head.extensions.get::<HeaderMap>() {
            self.headers.apply_for(ctx, &mut head.headers, false);
            for name in omitted.keys() {
                head.headers.remove(name);
            }
            return;
        }
        self.headers.apply_for(ctx, &mut head.headers, true);
        if self.overwritten_headers.is_empty() {
            return;
        }
        let mut added = HeaderMap::new();
        self.headers.apply_for(ctx, &mut added, false);
        for name in &self.overwritten_headers {
            head.headers.remove(name);
            for value in added.get_all(name) {
                head.headers.append(name, value.clone());
            }
        }
    }
}
