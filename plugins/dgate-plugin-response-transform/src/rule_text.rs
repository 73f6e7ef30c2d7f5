//! A string in a `replace_urls` or `replace_text` rule, either a literal or a template with
//! placeholders.

use dgate_core::placeholder::{Escape, Template};
use dgate_core::{Exchange, FieldError, Request, Setup};

pub(crate) enum RuleText {
    Literal(String),
    Template(Template),
}

impl RuleText {
    pub(crate) fn new(
        text: &str,
        placeholders: Option<bool>,
        pointer: &str,
        escape: Escape,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        let template = setup.template(placeholders, pointer, text, escape)?;
        Ok(template.map_or_else(|| Self::Literal(text.to_owned()), Self::Template))
    }

    /// Reparses the source `text` with different escaping, without repeating any warnings.
    pub(crate) fn with_escape(&self, text: &str, escape: Escape) -> Self {
        if matches!(self, Self::Template(_))
            && let Ok(template) = Template::parse(text, escape)
        {
            return Self::Template(template);
        }
        Self::Literal(text.to_owned())
    }

    /// Captures the request values that the placeholders need.
    pub(crate) fn capture_placeholders(&self, ctx: &Exchange, req: &Request) {
        if let Self::Template(template) = self {
            template.keep(ctx, req);
        }
    }

    pub(crate) fn render(&self, ctx: &Exchange) -> Vec<u8> {
        match self {
            Self::Literal(text) => text.as_bytes().to_vec(),
            // Only the escaping of URLs can fail, and it is not used here.
            Self::Template(template) => template.render(ctx).unwrap_or_default(),
        }
    }
}
