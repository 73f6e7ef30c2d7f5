//! String templates with placeholders for request values, such as `{client.ip}`.
//!
//! A [`Template`] escapes each value for its output context. Plugins create templates with
//! [`Setup::template`](crate::Setup::template).
//!
//! ```
//! use dgate_core::Exchange;
//! use dgate_core::placeholder::{Escape, Template};
//!
//! let template = Template::parse("/login?next={request.uri}", Escape::Url)?;
//! let ctx = Exchange::new(Default::default());
//! let request = http::Request::get("/a?b=1").body(())?;
//! template.keep(&ctx, &request);
//! assert_eq!(template.render(&ctx)?, b"/login?next=%2Fa%3Fb%3D1");
//! # Ok::<(), dgate_core::BoxError>(())
//! ```

mod escape;
pub(crate) mod foreign;
mod name;
mod tls;
mod url;
pub(crate) mod values;

pub use escape::{Escape, escape_html};
pub(crate) use foreign::foreign_variable;
pub(crate) use foreign::{GROUP_HINT, unknown_parameter};
pub use name::PlaceholderError;
pub(crate) use url::INVALID_IN_URL;
pub(crate) use values::RequestParts;
pub use values::replaced_uri;

use crate::error::Error;
use crate::exchange::Exchange;
use escape::Quoting;
use http::HeaderValue;
use name::Name;
use url::{Url, UrlForm};
use values::Values;

const RAW_PREFIX: &str = "raw.";

/// A parsed string template with placeholders.
#[derive(Clone, Debug)]
pub struct Template {
    parts: Vec<Part>,
    escape: Escape,
    form: UrlForm,
    required_parts: RequestParts,
}

#[derive(Clone, Debug)]
enum Part {
    Text(String),
    Value {
        name: Name,
        /// The placeholder as written, with its braces.
        source: String,
        quoting: Quoting,
        /// Whether the name starts with `raw.`, which inserts the value into a URL query without
        /// re-encoding it.
        is_raw: bool,
    },
    /// `{{NAME}}`, which renders as a literal `{NAME}` if the route has that parameter, and
    /// unchanged otherwise.
    EscapedParameter(String),
}

impl Template {
    /// Parses a template. Braces that do not form a placeholder are kept, and `{{client.ip}}`
    /// produces the literal string `{client.ip}`.
    ///
    /// # Errors
    /// Fails if an unknown name follows `client.`, `request.` or `consumer.`.
    pub fn parse(text: &str, escape: Escape) -> Result<Self, PlaceholderError> {
        let mut parts = Vec::new();
        let mut rest = text;
        let mut quoting = Quoting::OutsideQuotes;
        while let Some(open) = rest.find('{') {
            let (before, braces) = rest.split_at(open);
            quoting = quoting.after(before);
            push_text(&mut parts, before);
            let double_braced =
                split_braced_name(&braces[1..]).filter(|(_, after)| after.starts_with('}'));
            rest = if let Some((word, after)) = double_braced {
                match Name::parse(strip_raw_prefix(word)) {
                    Ok(None) => push_text(&mut parts, &format!("{{{{{word}}}}}")),
                    Ok(Some(Name::Bare(name))) => parts.push(Part::EscapedParameter(name)),
                    _ => push_text(&mut parts, &format!("{{{word}}}")),
                }
                &after[1..]
            } else if let Some((word, after)) = split_braced_name(braces)
                && let Some(name) = Name::parse(strip_raw_prefix(word))?
            {
                let source = format!("{{{word}}}");
                parts.push(Part::Value {
                    name,
                    source,
                    quoting,
                    is_raw: word.starts_with(RAW_PREFIX),
                });
                after
            } else {
                push_text(&mut parts, "{");
                &braces[1..]
            };
        }
        push_text(&mut parts, rest);
        let texts = parts.iter().map(|part| part.text().unwrap_or("x"));
        let names = parts.iter().filter_map(Part::name);
        Ok(Self {
            form: UrlForm::detect(&texts.collect::<String>()),
            required_parts: names
                .map(RequestParts::needed_for)
                .max()
                .unwrap_or_default(),
            parts,
            escape,
        })
    }

    /// Captures the request values that the placeholders need. Call this before the request is
    /// modified or forwarded. Only the first call for an exchange has an effect, and a gateway
    /// makes that call before any plugin runs.
    #[doc(alias = "capture")]
    pub fn keep<B>(&self, ctx: &Exchange, req: &http::Request<B>) {
        self.required_parts.keep(ctx, req);
    }

    /// Renders the template with values from the exchange. Missing values render as empty strings.
    ///
    /// # Errors
    /// Only for [`Escape::Url`]: a value is not valid in the host of the URL, or is a dot segment.
    pub fn render(&self, ctx: &Exchange) -> Result<Vec<u8>, Error> {
        let values = Values::new(ctx, self.required_parts);
        let is_url = matches!(self.escape, Escape::Url | Escape::Path);
        let mut url = Url::new(self.form, self.escape == Escape::Url);
        for (at, part) in self.parts.iter().enumerate() {
            match part {
                Part::Text(text) if is_url => url.push_text(text),
                Part::Text(text) => url.out.extend(text.as_bytes()),
                Part::EscapedParameter(name) if values.is_parameter(name) => {
                    url.out.extend(format!("{{{name}}}").as_bytes());
                }
                Part::EscapedParameter(name) => {
                    url.out.extend(format!("{{{{{name}}}}}").as_bytes())
                }
                // An unknown `{NAME}` is literal text, except in a path, which cannot contain
                // braces.
                Part::Value {
                    name: Name::Bare(name),
                    source,
                    ..
                } if self.escape != Escape::Path && !values.is_parameter(name) => {
                    url.out.extend(source.as_bytes());
                }
                Part::Value {
                    name, is_raw: true, ..
                } if is_url && url.is_in_query() => url.push_raw(name, &values),
                Part::Value { name, .. } if is_url => {
                    let next = self.parts.get(at + 1).and_then(Part::text);
                    url.push_value(name, &values, next)?;
                }
                // When a header with attributes, such as `Cookie`, is copied whole, its separators
                // are preserved.
                Part::Value {
                    name: name @ Name::Header(header),
                    quoting: Quoting::OutsideQuotes,
                    ..
                } if self.escape == Escape::Attributes
                    && Escape::of_header(header) == self.escape
                    && !url.out.ends_with(b"=") =>
                {
                    Escape::Header.push(&mut url.out, &values.get(name), Quoting::OutsideQuotes);
                }
                Part::Value { name, quoting, .. } => {
                    self.escape.push(&mut url.out, &values.get(name), *quoting);
                }
            }
        }
        if is_url { url.finish() } else { Ok(url.out) }
    }

    /// Renders the template as a header value. Returns `None` if the result is empty or invalid, in
    /// which case the header should be omitted.
    pub fn header_value(&self, ctx: &Exchange) -> Option<HeaderValue> {
        let text = self.render(ctx).ok()?;
        let value = HeaderValue::from_bytes(text.trim_ascii()).ok();
        value.filter(|value| !value.is_empty())
    }

    /// Returns the parts of a request that the placeholders read.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn needed_request_parts(&self) -> RequestParts {
        self.required_parts
    }

    /// Returns whether any placeholder refers to the consumer.
    pub fn reads_consumer(&self) -> bool {
        let mut names = self.parts.iter().filter_map(Part::name);
        names.any(|name| matches!(name, Name::Consumer | Name::Groups | Name::Metadata(_)))
    }

    /// Returns whether any placeholder identifies the client, by referring to the consumer or the
    /// client certificate.
    pub fn reads_identity(&self) -> bool {
        let mut names = self.parts.iter().filter_map(Part::name);
        self.reads_consumer()
            || names.any(|name| matches!(name, Name::Tls(field) if field.is_about_certificate()))
    }

    /// Iterates over the placeholders, yielding each one's source text and, for path parameters,
    /// the parameter name.
    pub fn placeholders(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.parts.iter().filter_map(|part| match part {
            Part::Value { name, source, .. } => Some((&**source, name.parameter())),
            _ => None,
        })
    }

    /// Returns the template's text if it has no placeholders.
    // Used by `dgate-gateway`.
    #[doc(hidden)]
    pub fn literal(&self) -> Option<String> {
        self.parts.iter().map(Part::text).collect()
    }

    /// Iterates over the literal segments between placeholders.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().filter_map(Part::text)
    }
}

impl Part {
    fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    fn name(&self) -> Option<&Name> {
        match self {
            Self::Value { name, .. } => Some(name),
            _ => None,
        }
    }
}

fn push_text(parts: &mut Vec<Part>, text: &str) {
    match parts.last_mut() {
        Some(Part::Text(last)) => last.push_str(text),
        _ if text.is_empty() => {}
        _ => parts.push(Part::Text(text.to_owned())),
    }
}

/// Removes `raw.` from a word such as `raw.request.uri`.
fn strip_raw_prefix(word: &str) -> &str {
    let rest = word.strip_prefix(RAW_PREFIX);
    rest.filter(|rest| rest.contains('.')).unwrap_or(word)
}

/// If `text` starts with `{NAME}`, returns the name and the remaining input.
fn split_braced_name(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('{')?;
    let end = text.find(|c: char| c.is_whitespace() || "{}\"\\".contains(c))?;
    Some((&text[..end], text[end..].strip_prefix('}')?))
}

#[cfg(test)]
mod tests;
