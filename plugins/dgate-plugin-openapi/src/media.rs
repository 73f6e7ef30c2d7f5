//! Matches request media types and charsets against the types that an OpenAPI document declares.

use dgate_core::content::essence;
use http::{HeaderMap, header};

/// Java's HTTP clients declare Latin-1 for forms by default.
const FORM_CHARSETS: [&str; 5] = ["utf-8", "utf8", "us-ascii", "iso-8859-1", "windows-1252"];

/// The names and values of a media type's parameters, except `charset`, which selects no schema.
pub(crate) fn parameters(media_type: &str) -> impl Iterator<Item = (&str, &str)> {
    media_type
        .split(';')
        .skip(1)
        .filter_map(|parameter| parameter.split_once('='))
        .map(|(name, value)| (name.trim(), value.trim().trim_matches('"')))
        .filter(|(name, _)| !name.eq_ignore_ascii_case("charset"))
}

/// Whether `media_type` includes all parameters of `declared`, ignoring case.
pub(crate) fn has_parameters_of(media_type: &str, declared: &str) -> bool {
    parameters(declared).all(|(name, value)| {
        parameters(media_type).any(|(other_name, other_value)| {
            name.eq_ignore_ascii_case(other_name) && value.eq_ignore_ascii_case(other_value)
        })
    })
}

pub(crate) fn is_json(media_type: &str) -> bool {
    let suffix = essence(media_type).rsplit(['/', '+']).next();
    suffix.is_some_and(|suffix| suffix.eq_ignore_ascii_case("json"))
}

/// Whether a lowercase range such as `image/*` includes a media type. Neither has parameters.
pub(crate) fn includes(range: &str, media_type: &str) -> bool {
    let Some((start, end)) = range.split_once('*') else {
        return range.eq_ignore_ascii_case(media_type);
    };
    let media_type = media_type.to_ascii_lowercase();
    range == "*/*" || media_type.starts_with(start) && media_type.ends_with(end)
}

/// Whether a form's charset is supported. In UTF-16 or EBCDIC, its fields would look undeclared.
pub(crate) fn has_form_charset(headers: &HeaderMap) -> bool {
    headers.get_all(header::CONTENT_TYPE).iter().all(|line| {
        let line = String::from_utf8_lossy(line.as_bytes()).to_ascii_lowercase();
        line.split([';', ','])
            .filter_map(|parameter| parameter.trim().strip_prefix("charset"))
            .all(|label| FORM_CHARSETS.contains(&label.trim_matches(['=', ' ', '"'])))
    })
}
