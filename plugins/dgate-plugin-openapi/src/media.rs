//! Compares media types.

/// A media type without its parameters.
pub(crate) fn essence(media_type: &str) -> &str {
    media_type.split(';').next().unwrap_or_default().trim()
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
