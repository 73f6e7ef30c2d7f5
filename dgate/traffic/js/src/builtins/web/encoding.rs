//! Native functions for `TextEncoder` and `TextDecoder` (`encoding.js`), based on `encoding_rs`.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, PoisonError};

use encoding_rs::{CoderResult, Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use rquickjs::{Array, Class, Ctx, Function, JsLifetime, Object, Result, TypedArray, class::Trace};

use crate::engine::long_calls::{self, estimate_for_text};
use crate::engine::raw;
use crate::engine::text::Text;

/// Installs `utf8Encode`, `utf8EncodeInto`, `encodingName`, `decodeAll` and `decoder` on `native`.
pub(crate) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("utf8Encode", Function::new(ctx.clone(), encode)?)?;
    native.set("utf8EncodeInto", Function::new(ctx.clone(), encode_into)?)?;
    native.set("encodingName", Function::new(ctx.clone(), encoding_name)?)?;
    native.set("decodeAll", Function::new(ctx.clone(), decode_all)?)?;
    native.set("decoder", Function::new(ctx.clone(), decoder)?)
}

fn encode<'js>(ctx: Ctx<'js>, Text(text): Text) -> Result<TypedArray<'js, u8>> {
    raw::bytes_array(&ctx, text.as_bytes())
}

/// Returns `[UTF-16 units read, bytes]` for the longest prefix of whole characters that fits into
/// `capacity` bytes.
fn encode_into<'js>(ctx: Ctx<'js>, Text(mut text): Text, capacity: usize) -> Result<Array<'js>> {
    text.truncate(text.floor_char_boundary(capacity));
    let result = Array::new(ctx.clone())?;
    result.set(0, text.chars().map(char::len_utf16).sum::<usize>())?;
    result.set(1, raw::bytes_array(&ctx, text.as_bytes())?)?;
    Ok(result)
}

/// The name of the encoding for a label, as in the `encoding` attribute.
fn encoding_name(Text(label): Text) -> Option<String> {
    let encoding = Encoding::for_label_no_replacement(label.as_bytes())?;
    Some(encoding.name().to_ascii_lowercase())
}

fn encoding(name: &str) -> &'static Encoding {
    Encoding::for_label_no_replacement(name.as_bytes()).unwrap_or(UTF_8)
}

/// Decodes `bytes`. Returns `None` if they are malformed and `fatal` is set.
fn decode_all<'js>(
    ctx: Ctx<'js>,
    Text(name): Text,
    bytes: TypedArray<'js, u8>,
    fatal: bool,
    keep_bom: bool,
) -> Result<Option<rquickjs::String<'js>>> {
    let encoding = encoding(&name);
    let bytes = raw::copy_bytes(bytes.as_value()).unwrap_or_default();
    let estimate = estimate_for_text(bytes.len());
    let text = if long_calls::is_long(estimate) {
        long_calls::run(&ctx, estimate, move || {
            decoded(encoding, &bytes, fatal, keep_bom).map(Cow::into_owned)
        })?
        .map(Cow::Owned)
    } else {
        decoded(encoding, &bytes, fatal, keep_bom)
    };
    text.map(|text| rquickjs::String::from_str(ctx, &text))
        .transpose()
}

fn decoded<'a>(
    encoding: &'static Encoding,
    bytes: &'a [u8],
    fatal: bool,
    keep_bom: bool,
) -> Option<Cow<'a, str>> {
    let mut rest = bytes;
    if !keep_bom {
        let bom: &[u8] = match encoding {
            e if e == UTF_8 => b"\xef\xbb\xbf",
            e if e == UTF_16LE => b"\xff\xfe",
            e if e == UTF_16BE => b"\xfe\xff",
            _ => b"",
        };
        rest = rest.strip_prefix(bom).unwrap_or(rest);
    }
    if fatal {
        encoding.decode_without_bom_handling_and_without_replacement(rest)
    } else {
        Some(encoding.decode_without_bom_handling(rest).0)
    }
}

/// Creates a decoder that keeps the bytes of an incomplete character, for `{ stream: true }`.
fn decoder(
    ctx: Ctx<'_>,
    Text(name): Text,
    fatal: bool,
    keep_bom: bool,
) -> Result<Class<'_, StreamDecoder>> {
    let encoding = encoding(&name);
    let inner = if keep_bom {
        encoding.new_decoder_without_bom_handling()
    } else {
        encoding.new_decoder_with_bom_removal()
    };
    Class::instance(
        ctx,
        StreamDecoder {
            fatal,
            inner: Arc::new(Mutex::new(inner)),
        },
    )
}

/// The state of a `TextDecoder` between two chunks. It is in a private field, so modules cannot
/// access it.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub(crate) struct StreamDecoder {
    fatal: bool,
    #[qjs(skip_trace)]
    inner: Arc<Mutex<Decoder>>,
}

#[rquickjs::methods]
impl StreamDecoder {
    /// Decodes the next chunk. Returns `None` if it is malformed and `fatal` is set.
    fn decode<'js>(
        &self,
        ctx: Ctx<'js>,
        bytes: TypedArray<'js, u8>,
        last: bool,
    ) -> Result<Option<String>> {
        let bytes = raw::copy_bytes(bytes.as_value()).unwrap_or_default();
        let decoder = self.inner.clone();
        let fatal = self.fatal;
        long_calls::run(&ctx, estimate_for_text(bytes.len()), move || {
            let mut decoder = decoder.lock().unwrap_or_else(PoisonError::into_inner);
            decode_chunk(&mut decoder, &bytes, fatal, last)
        })
    }
}

fn decode_chunk(decoder: &mut Decoder, bytes: &[u8], fatal: bool, last: bool) -> Option<String> {
    let mut text = String::new();
    let mut rest = bytes;
    loop {
        let capacity = if fatal {
            decoder.max_utf8_buffer_length_without_replacement(rest.len())
        } else {
            decoder.max_utf8_buffer_length(rest.len())
        };
        text.reserve(capacity?);
        let read = if fatal {
            match decoder.decode_to_string_without_replacement(rest, &mut text, last) {
                (DecoderResult::InputEmpty, _) => return Some(text),
                (DecoderResult::Malformed(..), _) => return None,
                (DecoderResult::OutputFull, read) => read,
            }
        } else {
            match decoder.decode_to_string(rest, &mut text, last) {
                (CoderResult::InputEmpty, ..) => return Some(text),
                (CoderResult::OutputFull, read, _) => read,
            }
        };
        rest = &rest[read..];
    }
}
