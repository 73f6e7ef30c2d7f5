//! Implements `query_string`, which replaces the entire query while preserving the configured order
//! and encoding.

use dgate_core::placeholder::{Escape, Template};
use dgate_core::transform::Text;
use dgate_core::{Error, Exchange, FieldError, Request, Setup};

const POINTER: &str = "/query_string";

/// The replacement query. Templates are prefixed with `?` so that placeholder values are
/// query-encoded.
pub(crate) struct QueryString(Text<String>);

impl QueryString {
    pub(crate) fn new(text: &str, placeholders: bool, setup: &Setup) -> Result<Self, FieldError> {
        let is_valid = |byte: u8| byte.is_ascii_graphic() && !b"#\"<>".contains(&byte);
        if text.starts_with('?') || !text.bytes().all(is_valid) {
            let detail = "expected a query without `?`, such as `a=1&b=two%20words`: percent-encode other characters";
            return Err(FieldError::new(POINTER, detail));
        }
        let template = setup.template(placeholders, POINTER, &format!("?{text}"), Escape::Url)?;
        Ok(Self(template.map_or_else(
            || Text::Literal(text.to_owned()),
            Text::Template,
        )))
    }

    /// Captures the request values that the placeholders need.
    pub(crate) fn capture_placeholders(&self, ctx: &Exchange, req: &Request) {
        if let Text::Template(template) = &self.0 {
            template.keep(ctx, req);
        }
    }

    pub(crate) fn render(&self, ctx: &Exchange) -> Result<String, Error> {
        match &self.0 {
            Text::Literal(text) => Ok(text.clone()),
            Text::Template(template) => render_without_question_mark(template, ctx),
        }
    }
}

fn render_without_question_mark(template: &Template, ctx: &Exchange) -> Result<String, Error> {
    let url = template.render(ctx)?;
    let query = url.strip_prefix(b"?").unwrap_or_default();
    Ok(String::from_utf8_lossy(query).into_owned())
}
