//! Functions for the headers that describe a message body, for use in plugins that read, transform,
//! cache or serve bodies.

mod accept;
mod charset;
pub mod compressed_tag;
mod content_type;
mod encodings;
mod file_types;
mod hidden;
mod json_body;
mod media;
mod private;
mod private_files;
mod range;
mod signed;
pub mod tag_suffix;
mod validators;

pub use accept::{accepted_encodings, weighted_items};
pub(crate) use content_type::ContentType;
pub use content_type::{essence, media_type};
pub use encodings::Encodings;
pub use file_types::file_media_type;
pub use hidden::is_hidden_name;
pub use json_body::JsonBody;
pub use media::FromFiles;
pub use media::{MediaTypes, is_stream};
pub(crate) use private::make_private;
pub use private_files::{
    is_private_file, is_private_resolved, is_project_file, keep_in_project, keep_private,
};
pub use range::cut_to_range;
pub use signed::is_signed;
pub(crate) use signed::signs_expect;
pub use validators::invalidate_body_headers;
pub(crate) use validators::remove_digests;

use http::HeaderMap;
use http::header::{AsHeaderName, CONTENT_ENCODING, CONTENT_LENGTH};

/// Iterates over the comma-separated items in all values of a header, with whitespace trimmed.
/// Commas inside quotes are also treated as separators.
pub fn list_items(headers: &HeaderMap, name: impl AsHeaderName) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(name).into_iter();
    let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items
        .map(<[u8]>::trim_ascii)
        .filter(|item| !item.is_empty())
}

/// Returns whether the message has a `Content-Encoding` other than `identity`.
pub fn is_encoded(headers: &HeaderMap) -> bool {
    list_items(headers, CONTENT_ENCODING).any(|name| !name.eq_ignore_ascii_case(b"identity"))
}

/// Parses the `Content-Length` header. Returns `None` if it is missing or invalid.
pub fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}
