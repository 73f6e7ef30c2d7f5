//! One error page: its configuration, and how it replaces the body of a response.

use crate::remote::RemotePage;
use bytes::Bytes;
use dgate_core::content::{file_media_type, is_private_file};
use dgate_core::placeholder::{Escape, Template};
use dgate_core::plugin::WatchedFile;
use dgate_core::transform::{HeaderOperations, Operations};
use dgate_core::{Body, BoxError, Exchange, FieldError, Request, Response, Setup};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Headers that describe the original body and must be removed with it.
const BODY_HEADERS: [&str; 14] = [
    "accept-ranges",
    "content-digest",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-length",
    "content-md5",
    "content-range",
    "digest",
    "etag",
    "last-modified",
    "repr-digest",
    "trailer",
    "transfer-encoding",
];

/// A custom error page, taken from `file`, `body` or `url`.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub struct Page {
    /// Path to the page, relative to the configuration file. Edits to the page take effect within a
    /// second.
    pub file: Option<PathBuf>,
    /// The page's content, given inline.
    pub body: Option<String>,
    /// URL from which the page is fetched for each error.
    pub url: Option<String>,
    /// Sends the client's `Host` to `url`.
    pub preserve_host: bool,
    /// The page's `Content-Type`. Default: inferred from the `file` extension or the `url`
    /// response, and otherwise HTML.
    pub content_type: Option<String>,
    /// Additional response headers.
    pub headers: BTreeMap<String, String>,
    /// Headers to remove from the response.
    pub remove_headers: Vec<String>,
    /// Overrides the original status code. A redirect requires `Location` in `headers`.
    #[schemars(range(min = 200, max = 599))]
    pub status: Option<u16>,
}

impl Page {
    /// Creates an error page that is loaded from a file.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self {
            file: Some(path.into()),
            ..Self::default()
        }
    }

    /// Creates an error page from an HTML string.
    pub fn body(html: impl Into<String>) -> Self {
        Self {
            body: Some(html.into()),
            ..Self::default()
        }
    }

    pub(crate) fn location(&self) -> Option<&str> {
        let mut headers = self.headers.iter();
        let (_, url) = headers.find(|(name, _)| name.eq_ignore_ascii_case("location"))?;
        Some(url)
    }
}

#[derive(Debug)]
pub(crate) struct PreparedPage {
    content: Content,
    content_type: HeaderValue,
    has_configured_type: bool,
    headers: HeaderOperations,
    /// `Location`, if it has placeholders.
    location: Option<Template>,
    status: Option<StatusCode>,
}

#[derive(Debug)]
enum Content {
    Text(Bytes),
    Template(Template),
    /// The content is `None` if the file is private.
    File(WatchedFile<Option<Bytes>>),
    Remote(RemotePage),
}

fn watch_file(pointer: &str, file: &Path, setup: &Setup) -> WatchedFile<Option<Bytes>> {
    let path = setup.path(file);
    if is_private_file(&path) {
        let detail =
            "the gateway never serves its configuration, keys or storage: choose another file";
        setup.warn_outdated(pointer, detail);
    }
    setup.file(pointer, file, move |bytes, _| {
        (!is_private_file(&path)).then(|| bytes.into())
    })
}

impl PreparedPage {
    pub(crate) fn new(
        page: Page,
        pointer: &str,
        placeholders: Option<bool>,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        let field_pointer = |field: &str| format!("{pointer}/{field}");
        if page.preserve_host && page.url.is_none() {
            let detail = "`preserve_host` has no effect without `url`: remove it";
            setup.warn(field_pointer("preserve_host"), detail);
        }
        let has_location = page.location().is_some();
        let url = page.location().unwrap_or_default();
        let expands_location = placeholders.unwrap_or(true);
        let location = setup.template(
            expands_location,
            &field_pointer("headers"),
            url,
            Escape::Url,
        )?;
        let has_configured_type = page.content_type.is_some();
        let content_type = page.content_type.unwrap_or_else(|| match &page.file {
            // Omit the charset, because it would override an encoding declared inside the file.
            Some(file) => file_media_type(&file.to_string_lossy())
                .unwrap_or("text/html")
                .to_owned(),
            None => "text/html; charset=utf-8".to_owned(),
        });
        let content = match (page.file, page.body, page.url) {
            (None, None, Some(url)) => {
                let remote = RemotePage::new(&url, page.preserve_host, setup.condition_flag());
                Content::Remote(
                    remote
                        .map_err(|detail: String| FieldError::new(field_pointer("url"), detail))?,
                )
            }
            (Some(file), None, None) => {
                Content::File(watch_file(&field_pointer("file"), &file, setup))
            }
            (None, Some(body), None) => {
                let template = setup.template(
                    placeholders,
                    &field_pointer("body"),
                    &body,
                    Escape::from_content_type(&content_type),
                )?;
                template.map_or_else(|| Content::Text(body.into()), Content::Template)
            }
            _ => {
                return Err(FieldError::new(
                    pointer,
                    "a page requires exactly one of `file`, `body` or `url`",
                ));
            }
        };
        let status = page
            .status
            .map(|status| match StatusCode::from_u16(status) {
                Ok(valid) if matches!(status, 200..=203 | 400..=599) => Ok(valid),
                Ok(valid) if has_location && matches!(status, 301..=303 | 307 | 308) => Ok(valid),
                _ => Err(FieldError::new(
                    field_pointer("status"),
                    "expected a status from 200 to 203 or 400 to 599; a redirect requires `Location` in `headers`",
                )),
            });
        let content_type = HeaderValue::from_bytes(content_type.as_bytes());
        let none = BTreeMap::new();
        let headers = HeaderOperations::new(Operations {
            remove: &page.remove_headers,
            rename: &none,
            replace: &page.headers,
            add: &page.headers,
            append: &none,
        });
        Ok(Self {
            content,
            has_configured_type,
            location,
            headers: headers
                .map_err(|error| FieldError::new(field_pointer("headers"), error.to_string()))?,
            content_type: content_type.map_err(|_| {
                FieldError::new(field_pointer("content_type"), "invalid header value")
            })?,
            status: status.transpose()?,
        })
    }

    pub(crate) fn content_type(&self) -> &[u8] {
        self.content_type.as_bytes()
    }

    /// Captures the request values that the placeholders need.
    pub(crate) fn capture_placeholders(&self, ctx: &Exchange, req: &Request) {
        if let Content::Template(template) = &self.content {
            template.keep(ctx, req);
        }
        if let Some(location) = &self.location {
            location.keep(ctx, req);
        }
    }

    /// Replaces the body but preserves unrelated headers, because clients need `WWW-Authenticate`,
    /// `Retry-After` and the CORS headers. If the file or URL cannot be read, the response is
    /// unchanged.
    pub(crate) async fn apply(
        &self,
        ctx: &Exchange,
        response: &mut Response,
        fetch_headers: HeaderMap,
    ) -> Result<(), BoxError> {
        let Some(page) = self.load(ctx, fetch_headers, response.status()).await? else {
            return Ok(());
        };
        let mut location = None;
        if let Some(template) = &self.location {
            location = template.header_value(ctx);
            // A placeholder's value is invalid in the URL, so keep the original error.
            if location.is_none() {
                return Ok(());
            }
        }
        let (head, body) = page.into_parts();
        let headers = response.headers_mut();
        for name in BODY_HEADERS {
            headers.remove(name);
        }
        for name in [header::CONTENT_ENCODING, header::CONTENT_LANGUAGE] {
            if let Some(value) = head.headers.get(&name) {
                headers.insert(name, value.clone());
            }
        }
        for value in head.headers.get_all(header::VARY) {
            headers.append(header::VARY, value.clone());
        }
        let fetched_type = head.headers.get(header::CONTENT_TYPE);
        let fetched_type = fetched_type.filter(|_| !self.has_configured_type);
        let content_type = fetched_type.unwrap_or(&self.content_type);
        headers.insert(header::CONTENT_TYPE, content_type.clone());
        self.headers.apply(headers);
        if let Some(location) = location {
            headers.insert(header::LOCATION, location);
        }
        *response.body_mut() = body;
        *response.status_mut() = self.status.unwrap_or(response.status());
        Ok(())
    }

    /// Loads the page as a response. Only remote pages have headers.
    async fn load(
        &self,
        ctx: &Exchange,
        fetch_headers: HeaderMap,
        error: StatusCode,
    ) -> Result<Option<Response>, BoxError> {
        let body: Bytes = match &self.content {
            Content::Text(text) => text.clone(),
            Content::Template(template) => template.render(ctx)?.into(),
            Content::File(file) => {
                file.refresh().await;
                let Some(content) = file.get().and_then(Arc::unwrap_or_clone) else {
                    return Ok(None);
                };
                content
            }
            Content::Remote(remote) => return Ok(remote.fetch(ctx, fetch_headers, error).await),
        };
        Ok(Some(Response::new(Body::from(body))))
    }
}
