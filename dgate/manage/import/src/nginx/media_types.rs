//! Determines nginx's media types for `return` responses and for headers selected by
//! `map $sent_http_content_type`.

use super::map_keys;
use super::paths::Paths;
use super::symbolic_request::{SymbolicRequest, single_variable};
use super::syntax::Directive;
use super::template::Template;
use std::collections::BTreeMap;

/// Common entries of nginx's `mime.types`, with their file extensions.
const TYPES: [(&str, &str); 24] = [
    ("text/html", "html|htm"),
    ("text/css", "css"),
    ("text/plain", "txt"),
    ("text/xml", "xml"),
    ("application/atom+xml", "atom"),
    ("application/javascript", "js"),
    ("application/json", "json"),
    ("application/pdf", "pdf"),
    ("application/rss+xml", "rss"),
    ("application/vnd.ms-fontobject", "eot"),
    ("application/wasm", "wasm"),
    ("application/zip", "zip"),
    ("audio/mpeg", "mp3"),
    ("font/woff", "woff"),
    ("font/woff2", "woff2"),
    ("image/avif", "avif"),
    ("image/gif", "gif"),
    ("image/jpeg", "jpg|jpeg"),
    ("image/png", "png"),
    ("image/svg+xml", "svg|svgz"),
    ("image/webp", "webp"),
    ("image/x-icon", "ico"),
    ("video/mp4", "mp4"),
    ("video/webm", "webm"),
];

/// Returns the media type for the path's extension. A prefix such as `/robots.txt` is treated as an
/// exact path.
pub(super) fn by_extension<'a>(request: &SymbolicRequest<'a>) -> Option<&'a str> {
    let path = match (request.path.constant(), &request.selection.paths) {
        (Some(path), _) => path,
        (None, Paths::Exact(path) | Paths::Prefix(path)) if request.path == Template::path() => {
            path
        }
        _ => return None,
    };
    let name = path.rsplit('/').next()?.to_ascii_lowercase();
    let (_, extension) = name.rsplit_once('.')?;
    let blocks = request.scope.all("types");
    let mut entries = blocks.iter().flat_map(|types| types.children());
    if let Some(entry) = entries.find(|entry| entry.has_arg(extension)) {
        return Some(&entry.name);
    }
    // A `types` block usually extends `mime.types`, but an empty one disables type detection.
    if blocks.iter().any(|types| types.children().is_empty()) {
        return None;
    }
    standard_media_type(&name)
}

fn standard_media_type(path: &str) -> Option<&'static str> {
    if path.ends_with('/') {
        return Some("text/html");
    }
    let (_, extension) = path.rsplit_once('.')?;
    let has_extension = |extensions: &str| extensions.split('|').any(|known| known == extension);
    TYPES
        .iter()
        .find(|known| has_extension(known.1))
        .map(|known| known.0)
}

fn value_for<'a>(map: &'a Directive, media_type: &str) -> Option<&'a str> {
    let mut entries = Vec::from_iter(map.children());
    entries.sort_by_key(|entry| entry.name.starts_with('~'));
    let accepts = |entry: &&Directive| {
        map_keys::key_predicate(&entry.name, "")
            .is_some_and(|predicate| predicate.accepts(media_type))
    };
    let entry = entries.into_iter().find(accepts).or(map.child("default"));
    entry.map(|entry| entry.arg(0))
}

/// Groups common media types by their mapped value, if `text` is a variable mapped from the
/// response's content type.
pub(super) fn by_value<'a>(
    request: &SymbolicRequest<'a>,
    text: &str,
) -> Option<BTreeMap<&'a str, Vec<&'static str>>> {
    let map = request.http.find_map_block(&single_variable(text)?)?;
    if !matches!(
        map.arg(0),
        "$sent_http_content_type" | "$upstream_http_content_type"
    ) {
        return None;
    }
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (media_type, extensions) in TYPES {
        let types = groups
            .entry(value_for(map, media_type).unwrap_or_default())
            .or_default();
        // The `files` plugin serves scripts as `text/javascript`.
        types.push(if extensions == "js" {
            "*/javascript"
        } else {
            media_type
        });
    }
    Some(groups)
}
