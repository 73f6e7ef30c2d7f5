//! Converts JavaScript strings to Rust strings. Every string that leaves the engine goes through
//! this module.
//!
//! A JavaScript string may contain a lone surrogate, such as `"😀".slice(0, 1)`, which UTF-8 cannot
//! represent. It is replaced with U+FFFD, as in the WHATWG standards. rquickjs would fail instead,
//! so native functions must take [`Text`] or [`JsonText`], never `String` or `Coerced<String>`.

use super::raw;
use rquickjs::{Coerced, Ctx, FromJs, Result, String as JsString, Value};
use std::borrow::Cow;

/// A parameter that must be a string.
pub(crate) struct Text(pub(crate) String);

impl<'js> FromJs<'js> for Text {
    fn from_js(ctx: &Ctx<'js>, value: Value<'js>) -> Result<Self> {
        text(&JsString::from_js(ctx, value)?).map(Self)
    }
}

/// A parameter containing `JSON.stringify` output, sanitized for a Rust JSON parser.
pub(crate) struct JsonText(pub(crate) String);

impl<'js> FromJs<'js> for JsonText {
    fn from_js(ctx: &Ctx<'js>, value: Value<'js>) -> Result<Self> {
        let mut json = Text::from_js(ctx, value)?.0.into_bytes();
        replace_lone_escapes(&mut json);
        Ok(Self(String::from_utf8(json).map_err(|e| e.utf8_error())?))
    }
}

/// Converts a JavaScript string, replacing lone surrogates.
pub(crate) fn text(string: &JsString<'_>) -> Result<String> {
    raw::with_bytes(string, |bytes| match simdutf8::basic::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => without_surrogates(bytes),
    })
}

/// Converts any value to a string, as a template literal would.
pub(crate) fn coerced<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<String> {
    match value.as_string() {
        Some(string) => text(string),
        None => text(&Coerced::<JsString>::from_js(ctx, value.clone())?.0),
    }
}

/// Replaces each lone surrogate with one U+FFFD. QuickJS encodes a surrogate as three bytes
/// starting with 0xED, which `String::from_utf8_lossy` would replace individually.
#[cold]
fn without_surrogates(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        if chunk.invalid().starts_with(&[0xed]) {
            text.push(char::REPLACEMENT_CHARACTER);
        }
    }
    text
}

/// Replaces the escapes of lone surrogates in JSON, such as `\ud83d`. `JSON.stringify` writes them,
/// and serde_json rejects them.
pub(crate) fn replace_lone_escapes(json: &mut [u8]) {
    const ESCAPE: &[u8] = br"\ufffd";
    let unit = |json: &[u8], at: usize| {
        let digits = json.get(at..at + ESCAPE.len())?.strip_prefix(br"\u")?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    // Fast path: most JSON contains no escapes.
    if !json.contains(&b'\\') {
        return;
    }
    let mut at = 0;
    while let Some(&byte) = json.get(at) {
        if byte != b'\\' {
            at += 1;
            continue;
        }
        let next = at + ESCAPE.len();
        at = match (unit(json, at), unit(json, next)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => next + ESCAPE.len(),
            (Some(0xd800..=0xdfff), _) => {
                json[at..next].copy_from_slice(ESCAPE);
                next
            }
            // Skip the escaped character too, so that the second half of `\\` does not start an
            // escape.
            _ => at + 2,
        };
    }
}

/// Decodes UTF-8. Like `TextDecoder`, it removes a byte order mark and replaces invalid bytes.
pub(crate) fn decoded(bytes: &[u8]) -> Cow<'_, str> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    match std::str::from_utf8(bytes) {
        // For valid UTF-8, this is eight times as fast as `from_utf8_lossy`.
        Ok(text) => Cow::Borrowed(text),
        Err(_) => String::from_utf8_lossy(bytes),
    }
}
