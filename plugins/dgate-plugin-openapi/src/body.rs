//! Validates a request body according to its media type.
//!
//! `prepare` selects the media type and starts recording the body. After authentication, `receive`
//! waits for the complete body and `check` validates it against the schema.

use crate::document::{Document, entries};
use crate::media::{has_form_charset, has_parameters_of, includes, is_json, parameters};
use crate::parameters::{Form, ShapeCache};
use crate::recording::Recording;
use crate::schema::{SchemaCompiler, SchemaId, Schemas};
use crate::violation::{Violation, rejection, with_body_violation};
use bytes::Bytes;
use dgate_core::content::{JsonBody, essence, is_encoded, media_type};
use dgate_core::json_schema::Instance;
use dgate_core::{Error, ErrorKind, Exchange, Request, query};
use http::{HeaderMap, Version, header};
use http_body::Body as _;
use serde_json::Value;
use std::cmp::Reverse;

const FORM: &str = "application/x-www-form-urlencoded";
const MAX_FORM_FIELDS: usize = 10_000;

enum Format {
    Json(SchemaId),
    Form(SchemaId, Form),
    /// The body is forwarded without validation.
    Opaque,
}

/// An entry in a request body's `content` map.
struct MediaTypeRule {
    /// A media type, possibly with a wildcard, such as `image/*`.
    media_range: String,
    /// The entry's key, which may have parameters, as in `application/json; version=2`.
    declared: String,
    format: Format,
}

/// The entry of the `content` map that a request's `Content-Type` selects.
#[derive(Clone, Copy)]
pub(crate) struct MediaTypeChoice {
    index: usize,
    /// Whether the request has all of the entry's parameters. If no entry matches in this way, the
    /// body may satisfy any entry with the same range.
    is_exact: bool,
}

/// The bodies that an operation accepts.
pub(crate) struct BodyRules {
    is_required: bool,
    /// The most specific range comes first.
    media_types: Vec<MediaTypeRule>,
}

/// The body validation to perform after authentication.
pub(crate) enum BodyCheck {
    Missing,
    /// The media type is not declared, so the body must turn out to be empty.
    Undeclared(Recording),
    /// The headers specify an unsupported encoding or charset.
    Unreadable(Box<HeaderMap>),
    /// The recorded body and the media type to pass to [`BodyRules::check`].
    Content(Recording, MediaTypeChoice),
}

/// Whether the request appears to have a body. In HTTP/3, even a bodyless request's stream may
/// still be open, so the headers decide.
pub(crate) fn has_request_body(req: &Request) -> bool {
    !req.body().is_end_stream()
        && (req.version() != Version::HTTP_3
            || req.headers().contains_key(header::CONTENT_TYPE)
            || req.body().size_hint().lower() > 0)
}

impl BodyRules {
    /// Reads a Request Body Object.
    pub(crate) fn new<'a>(
        document: &Document<'a>,
        definition: &'a Value,
        schemas: &mut SchemaCompiler<'a>,
        shapes: &mut ShapeCache,
    ) -> Option<Self> {
        let mut media_types = Vec::new();
        for (name, media) in entries(&definition["content"]) {
            let media_range = essence(name).to_ascii_lowercase();
            let schema = &media["schema"];
            let parts = document.with_inherited(schema);
            let is_file = parts.iter().any(|part| part["format"] == "binary");
            let is_text = schema.is_null() || parts.iter().any(|part| part["type"] == "string");
            let format = if media_range == FORM
                && let Some(form) = Form::new(document, media, shapes)
            {
                Format::Form(schemas.add(schema), form)
            } else if !is_file && (is_json(&media_range) || media_range.ends_with('*') && !is_text)
            {
                Format::Json(schemas.add(schema))
            } else {
                Format::Opaque
            };
            media_types.push(MediaTypeRule {
                media_range,
                declared: name.to_owned(),
                format,
            });
        }
        if media_types.is_empty()
            || media_types
                .iter()
                .any(|content| !content.media_range.contains('/'))
        {
            document.warn(definition, "`content` must be a map of media types");
            return None;
        }
        media_types.sort_by_key(|content| {
            (
                content.media_range.contains('*'),
                Reverse(content.media_range.len()),
                Reverse(parameters(&content.declared).count()),
            )
        });
        Some(Self {
            is_required: definition["required"] == true,
            media_types,
        })
    }

    /// Decides how to check a request's body, and starts to record it if necessary.
    pub(crate) fn prepare(&self, ctx: &Exchange, req: &mut Request) -> Option<BodyCheck> {
        // Browsers cannot send a body with GET, whatever a document demands.
        if matches!(req.method().as_str(), "GET" | "HEAD") && !has_request_body(req) {
            return None;
        }
        let headers = req.headers();
        let is_empty = req.body().is_end_stream();
        if is_empty && !(self.is_required && headers.contains_key(header::CONTENT_TYPE)) {
            return Some(BodyCheck::Missing);
        }
        let value = media_type(headers);
        let content_type = match &value {
            Some(value) => std::str::from_utf8(value.as_bytes()).ok(),
            None if headers.contains_key(header::CONTENT_TYPE) => None,
            None => Some("application/octet-stream"),
        };
        let Some(choice) = content_type.and_then(|content_type| self.choose(content_type)) else {
            return Some(BodyCheck::Undeclared(Recording::start(
                ctx,
                req.body_mut(),
                0,
            )));
        };
        let is_readable = match self.media_types[choice.index].format {
            Format::Json(_) if content_type.is_some_and(is_json) => {
                JsonBody::check_request_headers(headers).is_ok()
            }
            Format::Form(..) => !is_encoded(headers) && has_form_charset(headers),
            Format::Json(_) if is_empty => return Some(BodyCheck::Missing),
            Format::Json(_) | Format::Opaque => return None,
        };
        if !is_readable {
            return Some(BodyCheck::Unreadable(Box::new(headers.clone())));
        }
        let recording = Recording::start(ctx, req.body_mut(), ctx.max_buffered_body());
        Some(BodyCheck::Content(recording, choice))
    }

    /// Selects the most specific range, and within that range the entry with the most parameters
    /// that the request also has.
    fn choose(&self, content_type: &str) -> Option<MediaTypeChoice> {
        let request_type = essence(content_type);
        let first = self
            .media_types
            .iter()
            .position(|rule| includes(&rule.media_range, request_type))?;
        let range = &self.media_types[first].media_range;
        let exact = self.media_types.iter().position(|rule| {
            rule.media_range == *range && has_parameters_of(content_type, &rule.declared)
        });
        Some(MediaTypeChoice {
            index: exact.unwrap_or(first),
            is_exact: exact.is_some(),
        })
    }

    /// Waits for the body. Returns the arguments for [`Self::check`], unless there is no body.
    pub(crate) async fn receive(
        &self,
        check: &BodyCheck,
    ) -> Result<Option<(MediaTypeChoice, Bytes)>, Error> {
        match check {
            BodyCheck::Missing => {}
            BodyCheck::Undeclared(recording) => {
                recording
                    .finish()
                    .await
                    .map_err(|_| self.unsupported_type())?;
            }
            BodyCheck::Unreadable(headers) => {
                JsonBody::check_request_headers(headers)?;
                return Err(self.unsupported_type());
            }
            BodyCheck::Content(recording, choice) => {
                let bytes = recording.finish().await?;
                // An empty body is a form without fields, so validate it if a body is required.
                let is_form = matches!(self.media_types[choice.index].format, Format::Form(..));
                if !bytes.is_empty() || is_form && self.is_required {
                    return Ok(Some((*choice, bytes)));
                }
            }
        }
        if self.is_required {
            return Err(Error::new(ErrorKind::InvalidBody).with_detail("the request has no body"));
        }
        Ok(None)
    }

    fn unsupported_type(&self) -> Error {
        let ranges = Vec::from_iter(
            self.media_types
                .iter()
                .map(|content| content.media_range.as_str()),
        );
        Error::new(ErrorKind::UnsupportedMediaType).with_detail(format!(
            "Content-Type must be one of: {}",
            ranges.join(", ")
        ))
    }

    /// Validates a body.
    pub(crate) fn check(
        &self,
        schemas: &Schemas,
        choice: MediaTypeChoice,
        body: &Bytes,
    ) -> Result<(), Error> {
        let first = &self.media_types[choice.index];
        let result = first.check(schemas, body);
        if choice.is_exact {
            return result;
        }
        let mut others = self.media_types[choice.index + 1..]
            .iter()
            .filter(|other| other.media_range == first.media_range);
        if result.is_err() && others.any(|other| other.check(schemas, body).is_ok()) {
            return Ok(());
        }
        result
    }
}

impl MediaTypeRule {
    fn check(&self, schemas: &Schemas, body: &Bytes) -> Result<(), Error> {
        let errors = match &self.format {
            Format::Json(schema) => {
                let instance = Instance::parse(body).map_err(|reason| {
                    let detail = format!("the body is not valid JSON: {reason}");
                    with_body_violation(Error::new(ErrorKind::BadRequest).with_detail(detail))
                })?;
                schemas.errors(schema, instance)
            }
            Format::Form(schema, form) => {
                let text = String::from_utf8_lossy(body);
                if query::parameters(&text).nth(MAX_FORM_FIELDS).is_some() {
                    let detail = format!("the form has more than {MAX_FORM_FIELDS} fields");
                    return Err(with_body_violation(
                        Error::new(ErrorKind::BodyTooLarge).with_detail(detail),
                    ));
                }
                // Some upstreams remove a byte order mark, which must not hide the first field.
                match form.check(schemas, schema, text.trim_start_matches('\u{feff}')) {
                    Ok(()) => Vec::new(),
                    Err(value) => schemas.explain(&value),
                }
            }
            Format::Opaque => Vec::new(),
        };
        if errors.is_empty() {
            return Ok(());
        }
        let violations = errors
            .iter()
            .map(|error| Violation::new("body", &error.pointer, &error.message));
        Err(rejection(
            ErrorKind::InvalidBody,
            &Vec::from_iter(violations),
        ))
    }
}
