//! Lists of media types.

use http::HeaderValue;

/// Media types such as `text/html`. One `*` stands for any text: `text/*`, `application/*+json`.
///
/// ```
/// use dgate_core::content::MediaTypes;
/// let types = MediaTypes::parse(["application/*+json"]).unwrap();
/// assert!(types.contains(&"Application/Problem+JSON; charset=utf-8".parse().unwrap()));
/// ```
#[derive(Clone, Debug)]
pub struct MediaTypes(Vec<(Box<str>, Option<Box<str>>)>);

impl MediaTypes {
    /// Parses a list.
    ///
    /// # Errors
    /// The index of an invalid item, and a message.
    pub fn parse(list: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, (usize, &'static str)> {
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"!#$&^_.+-*".contains(&byte))
        };
        let pattern = |(at, text): (usize, &str)| {
            let text = if text == "*/*" { "*" } else { text };
            let is_type = text
                .split_once('/')
                .is_some_and(|(kind, subtype)| is_name(kind) && is_name(subtype));
            match text.split_once('*') {
                Some((start, end)) if (is_type || text == "*") && !end.contains('*') => {
                    Ok((start.into(), Some(end.into())))
                }
                None if is_type => Ok((text.into(), None)),
                _ => Err((
                    at,
                    "expected a media type without parameters, such as `text/html` or `text/*`",
                )),
            }
        };
        let patterns = list
            .into_iter()
            .enumerate()
            .map(|(at, text)| pattern((at, text.as_ref())));
        patterns.collect::<Result<_, _>>().map(Self)
    }

    /// Whether the list has the type in a `Content-Type`. Case and parameters do not count.
    pub fn contains(&self, value: &HeaderValue) -> bool {
        let name = value
            .as_bytes()
            .split(|byte| *byte == b';')
            .next()
            .unwrap_or_default()
            .trim_ascii();
        self.0.iter().any(|(start, end)| {
            let (Some(end), true) = (end, name.len() >= start.len()) else {
                return name.eq_ignore_ascii_case(start.as_bytes());
            };
            let (first, rest) = name.split_at(start.len());
            let last = &rest[rest.len().saturating_sub(end.len())..];
            first.eq_ignore_ascii_case(start.as_bytes())
                && last.eq_ignore_ascii_case(end.as_bytes())
        })
    }
}

/// Whether a `Content-Type`, or the first choice of an `Accept`, is a type for streams.
pub fn is_stream(value: &HeaderValue) -> bool {
    let is = |name: &str| {
        let start = value.as_bytes().get(..name.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
    };
    is("text/event-stream")
        || is("multipart/x-mixed-replace")
        || crate::grpc::Variant::of_type(value).is_some()
}
