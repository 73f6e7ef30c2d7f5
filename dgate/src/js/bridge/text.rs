//! Converts JavaScript strings.

use rquickjs::{Ctx, Error, Function, Object, Result, String as JsString, function::This};
use std::borrow::Cow;

/// The text of a string. Lone surrogates become U+FFFD, as in all UTF-8 conversions of the WHATWG standards.
pub(crate) fn text<'js>(ctx: &Ctx<'js>, string: &JsString<'js>) -> Result<String> {
    match string.to_string() {
        Err(Error::Utf8(_)) => {
            let prototype: Object = ctx.globals().get::<_, Object>("String")?.get("prototype")?;
            let well_formed: Function = prototype.get("toWellFormed")?;
            well_formed
                .call::<_, JsString>((This(string.clone()),))?
                .to_string()
        }
        other => other,
    }
}

/// Decodes UTF-8. Like `TextDecoder`, it removes a byte order mark and replaces invalid bytes.
pub(crate) fn decoded(bytes: &[u8]) -> Cow<'_, str> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    match std::str::from_utf8(bytes) {
        // Eight times as fast for valid text, the usual case.
        Ok(text) => Cow::Borrowed(text),
        Err(_) => String::from_utf8_lossy(bytes),
    }
}
