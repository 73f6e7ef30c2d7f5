//! The media types of file extensions, for the `files` plugin, assets and error pages.

/// The IANA types of the extensions for which `mime_guess` has no type, or an outdated one.
const CORRECTIONS: [(&str, &str); 12] = [
    ("cjs", "text/javascript"),
    ("ico", "image/vnd.microsoft.icon"),
    ("m3u8", "application/vnd.apple.mpegurl"),
    ("m4s", "video/iso.segment"),
    ("map", "application/json"),
    ("mjs", "text/javascript"),
    ("otf", "font/otf"),
    ("ts", "video/mp2t"),
    ("woff", "font/woff"),
    ("xml", "application/xml"),
    ("yaml", "application/yaml"),
    ("yml", "application/yaml"),
];

/// Returns the media type for the extension of a file name or path, without a charset.
///
/// ```
/// use dgate_core::content::file_media_type;
/// assert_eq!(file_media_type("lib/index.cjs"), Some("text/javascript"));
/// assert_eq!(file_media_type("README"), None);
/// ```
pub fn file_media_type(name: &str) -> Option<&'static str> {
    let (_, extension) = name.rsplit_once('.')?;
    let mut corrections = CORRECTIONS.iter();
    match corrections.find(|(known, _)| extension.eq_ignore_ascii_case(known)) {
        Some((_, media_type)) => Some(media_type),
        None => mime_guess::from_ext(extension).first_raw(),
    }
}
