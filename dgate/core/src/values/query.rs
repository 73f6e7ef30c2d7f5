//! The query string parser shared by routes, placeholders, the load balancer and plugins, so that
//! they all see the same values.
//!
//! `&` separates parameters, and the first `=` ends a name. `+` decodes to a space. Invalid escapes
//! are left unchanged.

use http::Uri;
use percent_encoding::percent_decode_str;
use std::borrow::Cow;

/// One `name=value` pair from a query string.
#[non_exhaustive]
#[derive(Debug, Clone, Copy)]
pub struct Parameter<'a> {
    /// The whole `name=value` pair, without decoding.
    pub raw: &'a str,
    /// The parameter's name, without decoding.
    pub raw_name: &'a str,
    /// The parameter's value, without decoding. Empty if the parameter contains no `=`.
    pub raw_value: &'a str,
}

impl<'a> Parameter<'a> {
    fn parse(raw: &'a str) -> Self {
        let (raw_name, raw_value) = raw.split_once('=').unwrap_or((raw, ""));
        Self {
            raw,
            raw_name,
            raw_value,
        }
    }

    /// The decoded name.
    pub fn name(&self) -> Cow<'a, str> {
        decode(self.raw_name)
    }

    /// The decoded value.
    pub fn value(&self) -> Cow<'a, str> {
        decode(self.raw_value)
    }
}

/// Iterates over the parameters in a query string, which must not include the leading `?`.
pub fn parameters(query: &str) -> impl Iterator<Item = Parameter<'_>> {
    parameters_with_empty(query).filter(|parameter| !parameter.raw.is_empty())
}

/// Like [`parameters`], but includes empty parameters, as in `a&&b`. Use this to rebuild a query
/// string byte for byte.
pub fn parameters_with_empty(query: &str) -> impl Iterator<Item = Parameter<'_>> {
    query.split('&').map(Parameter::parse)
}

/// Returns the decoded value of the first parameter whose raw or decoded name equals `name`.
pub fn first_value<'a>(query: &'a str, name: &str) -> Option<Cow<'a, [u8]>> {
    let has_name =
        |parameter: &Parameter<'_>| parameter.raw_name == name || parameter.name() == name;
    let parameter = parameters(query).find(has_name)?;
    Some(decode_bytes(parameter.raw_value))
}

/// Returns `target` with another query string, or with none if `query` is empty.
pub(crate) fn replace(target: &Uri, query: &str) -> Result<Uri, http::Error> {
    let path_and_query = match query {
        "" => target.path().to_owned(),
        query => format!("{}?{query}", target.path()),
    };
    let mut parts = target.clone().into_parts();
    parts.path_and_query = Some(path_and_query.parse()?);
    Ok(Uri::from_parts(parts)?)
}

/// Decodes a name or a value. Invalid UTF-8 becomes U+FFFD.
pub fn decode(text: &str) -> Cow<'_, str> {
    match decode_bytes(text) {
        Cow::Borrowed(_) => Cow::Borrowed(text),
        Cow::Owned(bytes) => Cow::Owned(String::from_utf8_lossy(&bytes).into_owned()),
    }
}

fn decode_bytes(text: &str) -> Cow<'_, [u8]> {
    if !text.contains(['%', '+']) {
        return Cow::Borrowed(text.as_bytes());
    }
    let spaced = text.replace('+', " ");
    Cow::Owned(percent_decode_str(&spaced).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_names_and_values() {
        let decoded: Vec<_> = parameters("a+b=c%20d&&flag&e=f=%2B&g=%zz%ff")
            .map(|parameter| format!("{}:{}", parameter.name(), parameter.value()))
            .collect();
        assert_eq!(decoded, ["a b:c d", "flag:", "e:f=+", "g:%zz\u{fffd}"]);
    }

    #[test]
    fn the_first_value_keeps_bytes_that_are_not_text() {
        assert_eq!(*first_value("%69d=%ff&id=2", "id").unwrap(), [0xff]);
        assert_eq!(first_value("ids=1", "id"), None);
    }

    #[test]
    fn finds_a_name_as_it_is_written() {
        assert_eq!(*first_value("id%5B%5D=1", "id%5B%5D").unwrap(), *b"1");
    }
}
