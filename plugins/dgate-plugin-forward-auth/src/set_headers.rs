//! Implements `set_headers`, which sets templated headers on the authentication request.

use dgate_core::authenticate::{drop_all, is_same_name};
use dgate_core::placeholder::{Escape, Template};
use dgate_core::transform::is_framing;
use dgate_core::{Exchange, FieldError, Request, Setup};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::collections::BTreeMap;

pub(crate) struct SetHeaders(Vec<(HeaderName, Template)>);

impl SetHeaders {
    pub(crate) fn parse(
        values: &BTreeMap<String, String>,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        let mut headers = Vec::new();
        for (text, value) in values {
            let pointer = format!("/set_headers/{text}");
            let invalid = |detail: &str| FieldError::new(pointer.clone(), detail);
            let name = HeaderName::try_from(text).map_err(|_| invalid("invalid header name"))?;
            if is_framing(&name) {
                return Err(invalid(
                    "connection-specific headers cannot be set: remove this header",
                ));
            }
            HeaderValue::from_bytes(value.as_bytes())
                .map_err(|_| invalid("invalid header value"))?;
            let template = template(setup, &pointer, value, Escape::of_header(&name))?;
            headers.push((name, template));
        }
        Ok(Self(headers))
    }

    pub(crate) fn has_host(&self) -> bool {
        self.0.iter().any(|(name, _)| name == header::HOST)
    }

    /// Replaces each header, including variants with different separators. An empty value removes
    /// the header.
    pub(crate) fn apply(&self, ctx: &Exchange, req: &Request, headers: &mut HeaderMap) {
        for (name, template) in &self.0 {
            template.keep(ctx, req);
            drop_all(headers, |other| is_same_name(other.as_str(), name.as_str()));
            if let Some(value) = template.header_value(ctx) {
                headers.insert(name, value);
            }
        }
    }
}

/// Parses a template with placeholders enabled. A constant string is also valid.
pub(crate) fn template(
    setup: &Setup,
    pointer: &str,
    text: &str,
    escape: Escape,
) -> Result<Template, FieldError> {
    if let Some(template) = setup.template(true, pointer, text, escape)? {
        return Ok(template);
    }
    Template::parse(text, escape).map_err(|error| FieldError::new(pointer, error.to_string()))
}
