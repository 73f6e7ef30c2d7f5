//! Native compression and decompression for `node:zlib` (see `zlib_codec.ts`). Uses the same codecs
//! as HTTP body decoding, and works in steps of bounded size.

use crate::bridge::coding::{Format, ZSTD_WINDOW_LOG, has_large_brotli_window};
use crate::engine::json::time_limit_error;
use crate::engine::raw::{self, MemoryCharge};
use crate::engine::text::Text;
use crate::engine::vm::vm;
use async_compression::Level;
use async_compression::brotli::EncoderParams;
use async_compression::codecs::{
    BrotliDecoder, BrotliEncoder, DecodeV2, DeflateDecoder, DeflateEncoder, EncodeV2, GzipDecoder,
    GzipEncoder, ZlibDecoder, ZlibEncoder, ZstdDecoder, ZstdEncoder,
};
use async_compression::core::util::{PartialBuffer, WriteBuffer};
use async_compression::zstd::{CParameter, DParameter};
use rquickjs::class::Trace;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, Exception, JsLifetime, Object, Result, Value};
use std::io;

/// Maximum output per step, in bytes.
const MAX_STEP_OUTPUT: usize = 64 * 1024;

/// The maximum compression level and window for Brotli and zstd. With higher values, a single step
/// could far exceed a module's limits.
const MAX_LEVEL: i32 = 5;
const WINDOW_LOG: u8 = 18;

/// The estimated memory usage of each codec, excluding a decoder's window.
const DEFLATE_ENCODER_BYTES: usize = 320 * 1024;
const DEFLATE_DECODER_BYTES: usize = 48 * 1024;
const OTHER_ENCODER_BYTES: usize = 6 * 1024 * 1024;
const OTHER_DECODER_BYTES: usize = 512 * 1024;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("encoder", Func::from(encoder))?;
    native.set("decoder", Func::from(decoder))
}

/// Maps a `zlib_codec.ts` format to the HTTP content coding with the same memory requirements.
fn coding_for_format(format: &str) -> Format {
    match format {
        "brotli" => Format::Brotli,
        "zstd" => Format::Zstd,
        _ => Format::Deflate,
    }
}

fn encoder(ctx: Ctx<'_>, Text(format): Text, level: i32) -> Result<Class<'_, ZlibCodec>> {
    let size = match coding_for_format(&format) {
        Format::Brotli | Format::Zstd => OTHER_ENCODER_BYTES,
        Format::Gzip | Format::Deflate => DEFLATE_ENCODER_BYTES,
    };
    let charge = vm(&ctx)?.charge(&ctx, size)?;
    let encoder: Box<dyn EncodeV2> = match &*format {
        "gzip" => Box::new(GzipEncoder::new(Level::Precise(level).into())),
        "deflate" => Box::new(ZlibEncoder::new(Level::Precise(level).into())),
        "brotli" => {
            let quality = Level::Precise(level.min(MAX_LEVEL));
            let params = EncoderParams::default().quality(quality);
            Box::new(BrotliEncoder::new(params.window_size(WINDOW_LOG.into())))
        }
        "zstd" => {
            let window = CParameter::window_log(WINDOW_LOG.into());
            let level = level.clamp(-MAX_LEVEL, MAX_LEVEL);
            Box::new(ZstdEncoder::new_with_params(level, &[window]))
        }
        _ => Box::new(DeflateEncoder::new(Level::Precise(level).into())),
    };
    let state = Some((Direction::Encode(encoder), charge));
    Class::instance(ctx, ZlibCodec { state })
}

/// Creates a decoder. `first` is the first input byte, which determines the Brotli window size.
fn decoder(ctx: Ctx<'_>, Text(format): Text, first: u8) -> Result<Class<'_, ZlibCodec>> {
    let coding = coding_for_format(&format);
    if coding == Format::Brotli && has_large_brotli_window(first) {
        return Err(Exception::throw_type(&ctx, "the window is too large"));
    }
    let size = match coding {
        Format::Brotli | Format::Zstd => OTHER_DECODER_BYTES,
        Format::Gzip | Format::Deflate => DEFLATE_DECODER_BYTES,
    };
    let largest_window = coding.window(first, usize::MAX);
    let charge = vm(&ctx)?.charge(&ctx, size + largest_window)?;
    let decoder: Box<dyn DecodeV2> = match &*format {
        "gzip" => Box::new(GzipDecoder::new()),
        "deflate" => Box::new(ZlibDecoder::new()),
        "brotli" => Box::new(BrotliDecoder::new()),
        "zstd" => {
            let window = DParameter::window_log_max(ZSTD_WINDOW_LOG);
            Box::new(ZstdDecoder::new_with_params(&[window]))
        }
        _ => Box::new(DeflateDecoder::new()),
    };
    let state = Some((Direction::Decode(decoder), charge));
    Class::instance(ctx, ZlibCodec { state })
}

enum Direction {
    Encode(Box<dyn EncodeV2>),
    Decode(Box<dyn DecodeV2>),
}

impl Direction {
    /// Runs one step and returns whether the action is complete. A `write` is only complete at the
    /// end of the compressed data.
    fn step(
        &mut self,
        action: &str,
        input: &mut PartialBuffer<&[u8]>,
        output: &mut WriteBuffer<'_>,
    ) -> io::Result<bool> {
        match (self, action) {
            (Self::Encode(encoder), "flush") => encoder.flush(output),
            (Self::Encode(encoder), "finish") => encoder.finish(output),
            (Self::Encode(encoder), _) => encoder.encode(input, output).map(|()| false),
            (Self::Decode(decoder), "flush") => decoder.flush(output),
            (Self::Decode(decoder), "finish") => decoder.finish(output),
            (Self::Decode(decoder), _) => decoder.decode(input, output),
        }
    }
}

/// An encoder or decoder. JavaScript stores it in a private field, so user modules cannot access
/// it.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub(crate) struct ZlibCodec {
    #[qjs(skip_trace)]
    state: Option<(Direction, MemoryCharge)>,
}

#[rquickjs::methods]
impl ZlibCodec {
    /// Runs one step and returns `{read, output, isComplete}`. Throws a `TypeError` for invalid
    /// data.
    fn step<'js>(&mut self, ctx: Ctx<'js>, action: Text, input: Value<'js>) -> Result<Object<'js>> {
        if vm(&ctx)?.clock.is_cpu_budget_exhausted() {
            return Err(time_limit_error(&ctx));
        }
        let Some((direction, _)) = &mut self.state else {
            return Err(Exception::throw_type(&ctx, "the stream has ended"));
        };
        let input = raw::copy_bytes(&input).unwrap_or_default();
        let mut input = PartialBuffer::new(&input[..]);
        let mut space = Vec::with_capacity(MAX_STEP_OUTPUT);
        let mut output = WriteBuffer::new_uninitialized(space.spare_capacity_mut());
        let is_complete = direction
            .step(&action.0, &mut input, &mut output)
            .map_err(|error| Exception::throw_type(&ctx, &error.to_string()))?;
        let result = Object::new(ctx.clone())?;
        result.set("read", input.written_len())?;
        result.set("output", raw::bytes_array(&ctx, output.written())?)?;
        result.set("isComplete", is_complete)?;
        Ok(result)
    }

    /// Frees the codec immediately, because the garbage collector is unaware of its size.
    fn free(&mut self) {
        self.state = None;
    }
}
