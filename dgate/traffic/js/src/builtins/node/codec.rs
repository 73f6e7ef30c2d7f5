//! Native functions for `codec.ts`: `Buffer` encodings, and byte comparison and search.
//!
//! As in Node, the decoders accept any input: `"6g"` decodes to no bytes as hex, and base64 skips
//! unknown characters. Each function runs in linear time, and allocates at most a few copies of a
//! value that already counts towards the memory limit. Large conversions are moved off the worker
//! thread.

use crate::engine::long_calls::{self, estimate_for_text};
use crate::engine::raw;
use crate::engine::text::{self, Text};
use memchr::memmem;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Result, String as JsString, TypedArray, Value};

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("encode", Func::from(encode))?;
    native.set("decode", Func::from(decode))?;
    native.set("utf8Length", Func::from(utf8_length))?;
    native.set("isUtf8", Func::from(is_utf8))?;
    native.set("isAscii", Func::from(is_ascii))?;
    native.set("compare", Func::from(compare))?;
    native.set("find", Func::from(find))
}

fn bytes(value: &Value<'_>) -> Vec<u8> {
    raw::copy_bytes(value).unwrap_or_default()
}

/// Converts a string to bytes, like `Buffer.from(string, encoding)`.
fn encode<'js>(
    ctx: Ctx<'js>,
    string: JsString<'js>,
    Text(encoding): Text,
) -> Result<TypedArray<'js, u8>> {
    if encoding == "utf8" {
        return raw::bytes_array(&ctx, text::text(&string)?.as_bytes());
    }
    let text = raw::with_bytes(&string, <[u8]>::to_vec)?;
    let estimate = estimate_for_text(text.len());
    let bytes = long_calls::run(&ctx, estimate, move || match encoding.as_str() {
        "utf16le" => utf16_units(&text).flat_map(u16::to_le_bytes).collect(),
        "hex" => from_hex(&low_bytes(text)),
        "base64" | "base64url" => from_base64(&low_bytes(text)),
        _ => low_bytes(text),
    })?;
    raw::bytes_array(&ctx, &bytes)
}

/// Converts the engine's UTF-8, which may contain lone surrogates, to UTF-16 code units.
fn utf16_units(text: &[u8]) -> impl Iterator<Item = u16> {
    let characters = text.chunk_by(|_, next| next & 0xc0 == 0x80);
    characters.flat_map(|character| {
        let mask = match character.len() {
            1 => 0x7f,
            2 => 0x1f,
            3 => 0x0f,
            _ => 0x07,
        };
        let first = u32::from(character[0] & mask);
        let rest = character[1..].iter();
        let code = rest.fold(first, |code, byte| (code << 6) | u32::from(byte & 0x3f));
        let (high, low) = match code.checked_sub(0x1_0000) {
            Some(above) => (0xd800 | (above >> 10), Some(0xdc00 | (above & 0x3ff))),
            None => (code, None),
        };
        std::iter::once(high).chain(low).map(|unit| unit as u16)
    })
}

/// The low byte of each code unit.
fn low_bytes(text: Vec<u8>) -> Vec<u8> {
    if text.is_ascii() {
        return text;
    }
    utf16_units(&text).map(|unit| unit as u8).collect()
}

/// Decodes pairs of digits up to the first invalid one.
fn from_hex(text: &[u8]) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    text.as_chunks()
        .0
        .iter()
        .map_while(|&[high, low]: &[u8; 2]| Some((digit(high)? * 16 + digit(low)?) as u8))
        .collect()
}

/// Decodes standard or URL-safe base64, stopping at the first `=`.
fn from_base64(text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len() / 4 * 3 + 2);
    let mut bits = 0u32;
    let mut count = 0;
    for &byte in text {
        let value = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' | b'-' => 62,
            b'/' | b'_' => 63,
            b'=' => break,
            _ => continue,
        };
        bits = (bits << 6) | u32::from(value);
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count) as u8);
        }
    }
    bytes
}

/// Decodes `utf8`, `latin1`, `ascii` or `utf16le` bytes to a string. Returns `None` for UTF-16 with
/// a lone surrogate, which Rust strings cannot represent.
fn decode<'js>(
    ctx: Ctx<'js>,
    view: Value<'js>,
    Text(encoding): Text,
) -> Result<Option<JsString<'js>>> {
    let bytes = bytes(&view);
    let estimate = estimate_for_text(bytes.len());
    let text = long_calls::run(&ctx, estimate, move || decode_bytes(bytes, &encoding))?;
    text.map(|text| JsString::from_str(ctx, &text)).transpose()
}

fn decode_bytes(bytes: Vec<u8>, encoding: &str) -> Option<String> {
    let text = match encoding {
        "latin1" => encoding_rs::mem::decode_latin1(&bytes).into_owned(),
        "ascii" => bytes.iter().map(|byte| char::from(byte & 0x7f)).collect(),
        "utf16le" => encoding_rs::UTF_16LE
            .decode_without_bom_handling_and_without_replacement(&bytes[..bytes.len() & !1])?
            .into_owned(),
        _ => String::from_utf8(bytes)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()),
    };
    Some(text)
}

/// Returns a string's UTF-8 length. Lone surrogates need no special case, because they take three
/// bytes, like U+FFFD.
fn utf8_length(string: JsString<'_>) -> Result<usize> {
    raw::with_bytes(&string, <[u8]>::len)
}

fn is_utf8(view: Value<'_>) -> bool {
    std::str::from_utf8(&bytes(&view)).is_ok()
}

fn is_ascii(view: Value<'_>) -> bool {
    bytes(&view).is_ascii()
}

/// Returns -1, 0 or 1.
fn compare<'js>(a: Value<'js>, b: Value<'js>) -> i32 {
    bytes(&a).cmp(&bytes(&b)) as i32
}

/// Returns the position of the first occurrence of `needle`, or of the last occurrence if `last` is
/// set.
fn find<'js>(haystack: Value<'js>, needle: Value<'js>, last: bool) -> Option<usize> {
    let search = if last { memmem::rfind } else { memmem::find };
    search(&bytes(&haystack), &bytes(&needle))
}
