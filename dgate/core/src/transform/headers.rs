//! Configurable operations that remove, rename, replace and add request or response headers.

use super::text::Text;
use super::{Operations, ParsedOperations};
use crate::authenticate::drop_all;
use crate::exchange::Exchange;
use crate::hop_by_hop::is_hop_by_hop;
use crate::placeholder::Escape;
use crate::plugin::{FieldError, Setup};
use crate::wildcard;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::str::FromStr;

/// Validated operations on a header map.
#[derive(Clone, Debug, Default)]
pub struct HeaderOperations(ParsedOperations<HeaderName, Text<HeaderValue>>);

impl Text<HeaderValue> {
    /// Returns the header value, or `None` if the template renders as empty.
    fn value(&self, ctx: Option<&Exchange>) -> Option<HeaderValue> {
        match self {
            Self::Literal(value) => Some(value.clone()),
            Self::Template(template) => template.header_value(ctx?),
        }
    }
}

/// Whether a header defines the length of a message or belongs to one connection (RFC 9110 §7.6.1,
/// RFC 9112 §6). Only the sender of a message may set these headers; otherwise configuration could
/// forge message boundaries.
#[inline]
pub fn is_framing(name: &HeaderName) -> bool {
    is_hop_by_hop(name) || matches!(*name, header::CONTENT_LENGTH | header::TRAILER)
}

fn parse_name(text: &str) -> Result<HeaderName, String> {
    let name = HeaderName::from_str(text).map_err(|_| format!("invalid header name `{text}`"))?;
    if is_framing(&name) {
        return Err(format!(
            "`{name}` belongs to the connection and cannot be changed"
        ));
    }
    Ok(name)
}

/// Returns a parser that takes a configured value, its header name and its JSON pointer.
fn value_parser(
    has_placeholders: bool,
    setup: &Setup,
) -> impl Fn(&String, &HeaderName, &str) -> Result<Text<HeaderValue>, String> {
    move |text: &String, name: &HeaderName, pointer: &str| {
        let value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| "invalid header value")?;
        let template = setup.template(has_placeholders, pointer, text, Escape::of_header(name));
        let template = template.map_err(|error| error.to_string())?;
        Ok(template.map_or(Text::Literal(value), Text::Template))
    }
}

impl HeaderOperations {
    /// Validates the configured operations.
    ///
    /// # Errors
    /// Returns an error at `/operation/headers/entry` for an invalid header name or value, or a
    /// [framing](is_framing) header.
    pub fn new(operations: Operations<'_, String>) -> Result<Self, FieldError> {
        Self::with_placeholders(operations, false, &Setup::default())
    }

    /// Like [`Self::new`], with placeholders in the values if they are `enabled`: see
    /// [`Setup::template`].
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::new`], or if a placeholder is unknown.
    pub fn with_placeholders(
        operations: Operations<'_, String>,
        enabled: bool,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        let parse_value = value_parser(enabled, setup);
        ParsedOperations::new(operations, "headers", parse_name, parse_value).map(Self)
    }

    /// Adds a `set` operation, which creates or overwrites the given headers.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::with_placeholders`], with the error at
    /// `/set/headers/entry`.
    pub fn with_set(
        mut self,
        values: &BTreeMap<String, String>,
        has_placeholders: bool,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        let parse_value = value_parser(has_placeholders, setup);
        self.0.set =
            ParsedOperations::parse_values("set", values, "headers", parse_name, parse_value)?;
        Ok(self)
    }

    /// Captures the request values that the placeholders need. See
    /// [`Template::keep`](crate::placeholder::Template::keep).
    pub fn keep<B>(&self, ctx: &Exchange, req: &http::Request<B>) {
        self.0.keep(ctx, req);
    }

    /// Applies all operations: remove, rename, replace, set, add, append. The entries of a map run
    /// in the order of their names, but `rename` reads all its sources first.
    pub fn apply(&self, headers: &mut HeaderMap) {
        self.apply_operations(None, headers, false);
    }

    /// Applies the operations, filling in placeholders from the exchange. If a value renders as
    /// empty, the header is not added, and `replace` and `set` remove it.
    ///
    /// Set `is_not_modified` for a 304 response. `add` and `append` do not create headers there,
    /// because these would overwrite the values in the client's cached response (RFC 9111 §3.2).
    /// `Set-Cookie` is exempt because it is not cached.
    pub fn apply_for(&self, ctx: &Exchange, headers: &mut HeaderMap, is_not_modified: bool) {
        self.apply_operations(Some(ctx), headers, is_not_modified);
    }

    fn apply_operations(
        &self,
        ctx: Option<&Exchange>,
        headers: &mut HeaderMap,
        is_not_modified: bool,
    ) {
        self.apply_overwrites(ctx, headers);
        let may_add = |name: &HeaderName| !is_not_modified || *name == header::SET_COOKIE;
        for (name, text) in self.0.add.iter().filter(|(name, _)| may_add(name)) {
            if let header::Entry::Vacant(absent) = headers.entry(name)
                && let Some(value) = text.value(ctx)
            {
                absent.insert(value);
            }
        }
        for (name, text) in &self.0.append {
            if (may_add(name) || headers.contains_key(name))
                && let Some(value) = text.value(ctx)
            {
                headers.append(name, value);
            }
        }
    }

    /// Takes all sources before writing any destination, so that no rename overwrites another's
    /// source or reads another's result.
    fn rename(&self, headers: &mut HeaderMap) {
        let renames = &self.0.rename;
        let sources: SmallVec<_, 4> = renames
            .iter()
            .map(|(from, _)| take_values(headers, from))
            .collect();
        for ((_, to), source) in renames.iter().zip(sources) {
            let Some(values) = source else {
                continue;
            };
            headers.remove(to);
            for value in values {
                headers.append(to, value);
            }
        }
    }

    /// Applies `remove`, `rename`, `replace` and `set`. These are also valid for a 304, because
    /// they do not depend on the headers that it omits.
    fn apply_overwrites(&self, ctx: Option<&Exchange>, headers: &mut HeaderMap) {
        for name in &self.0.remove {
            let pattern = name.as_str();
            if pattern.contains('*') {
                drop_all(headers, |header| {
                    wildcard::matches(pattern, header.as_str()) && !is_framing(header)
                });
            } else {
                headers.remove(name);
            }
        }
        if !self.0.rename.is_empty() {
            self.rename(headers);
        }
        for (name, text) in &self.0.replace {
            if headers.contains_key(name) {
                match text.value(ctx) {
                    Some(value) => headers.insert(name, value),
                    None => headers.remove(name),
                };
            }
        }
        for (name, text) in &self.0.set {
            match text.value(ctx) {
                Some(value) => headers.insert(name, value),
                None => headers.remove(name),
            };
        }
    }
}

fn take_values(headers: &mut HeaderMap, name: &HeaderName) -> Option<Vec<HeaderValue>> {
    let header::Entry::Occupied(entry) = headers.entry(name) else {
        return None;
    };
    let (_, values) = entry.remove_entry_mult();
    Some(values.collect())
}
