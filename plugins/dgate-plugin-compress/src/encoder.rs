//! A common interface for the Brotli, Zstandard and gzip encoders. Input is compressed in slices,
//! yielding to other tasks between them.

use crate::capacity;
use crate::config::{Encoding, Levels};
use brotli::CompressorWriter;
use brotli::enc::BrotliEncoderParams;
use bytes::Bytes;
use flate2::{Compress, Compression, FlushCompress, Status};
use std::cell::Cell;
use std::io::{self, Write};
use zstd::stream::raw::CParameter;

/// Input bytes compressed between yields, which takes about a millisecond.
pub(crate) const BYTES_PER_YIELD: usize = 32 * 1024;
/// The largest window of Brotli and Zstandard is 512 KiB. It determines the memory of the encoder
/// and the decoder.
const WINDOW_BITS: u32 = 19;
/// A slow client keeps a streaming encoder alive, so its window is 128 KiB. Text becomes about 2 %
/// larger.
const STREAM_WINDOW_BITS: u32 = 17;

thread_local! {
    /// A reusable gzip encoder and its level. Creating an encoder costs more than compressing a
    /// small body.
    static SPARE_GZIP: Cell<Option<(u8, Compress)>> = const { Cell::new(None) };
}

pub(crate) struct Encoder {
    codec: Codec,
    bytes_since_yield: usize,
}

enum Codec {
    Br(Box<CompressorWriter<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
    Gzip(u8, Compress, Vec<u8>),
}

impl Encoder {
    /// Creates an encoder. Passing the exact input `size` reduces memory usage for small bodies.
    pub(crate) fn new(encoding: Encoding, levels: Levels, size: Option<usize>) -> io::Result<Self> {
        let window_bits = if size.is_some() {
            WINDOW_BITS
        } else {
            STREAM_WINDOW_BITS
        };
        let codec = match encoding {
            Encoding::Br => {
                let needed = size.map_or(window_bits, |size| size.max(1).ilog2() + 1);
                let params = BrotliEncoderParams {
                    quality: levels.br.into(),
                    lgwin: needed.clamp(16, window_bits).cast_signed(),
                    size_hint: size.unwrap_or(0),
                    ..BrotliEncoderParams::default()
                };
                Codec::Br(Box::new(CompressorWriter::with_params(
                    Vec::new(),
                    8192,
                    &params,
                )))
            }
            Encoding::Zstd => {
                let mut codec = zstd::stream::write::Encoder::new(Vec::new(), levels.zstd.into())?;
                codec.set_parameter(CParameter::WindowLog(window_bits))?;
                codec.set_pledged_src_size(size.map(|size| size as u64))?;
                Codec::Zstd(codec)
            }
            Encoding::Gzip => {
                let state = match SPARE_GZIP.take() {
                    Some((level, mut state)) if level == levels.gzip => {
                        state.reset();
                        state
                    }
                    // 15 window bits select the largest DEFLATE window, 32 KiB.
                    _ => Compress::new_gzip(Compression::new(levels.gzip.into()), 15),
                };
                Codec::Gzip(levels.gzip, state, Vec::new())
            }
        };
        Ok(Self {
            codec,
            bytes_since_yield: 0,
        })
    }

    /// Consumes and compresses the next slice of `input`.
    pub(crate) async fn write(&mut self, input: &mut Bytes) -> io::Result<()> {
        if self.bytes_since_yield >= BYTES_PER_YIELD {
            self.bytes_since_yield = 0;
            capacity::yield_cpu().await;
        }
        let slice = input.split_to(input.len().min(BYTES_PER_YIELD));
        self.bytes_since_yield += slice.len();
        match &mut self.codec {
            Codec::Br(codec) => codec.write_all(&slice),
            Codec::Zstd(codec) => codec.write_all(&slice),
            Codec::Gzip(_, state, output) => deflate(state, &slice, output, FlushCompress::None),
        }
    }

    /// Writes enough output for the client to decode all input.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        match &mut self.codec {
            Codec::Br(codec) => codec.flush(),
            Codec::Zstd(codec) => codec.flush(),
            Codec::Gzip(_, state, output) => deflate(state, &[], output, FlushCompress::Sync),
        }
    }

    /// Returns the buffer of pending output.
    pub(crate) fn output(&mut self) -> &mut Vec<u8> {
        match &mut self.codec {
            Codec::Br(codec) => codec.get_mut(),
            Codec::Zstd(codec) => codec.get_mut(),
            Codec::Gzip(_, _, output) => output,
        }
    }

    /// Returns the rest of the output.
    pub(crate) fn finish(self) -> io::Result<Vec<u8>> {
        match self.codec {
            Codec::Br(codec) => codec.finish(),
            Codec::Zstd(codec) => codec.finish(),
            Codec::Gzip(level, mut state, mut output) => {
                deflate(&mut state, &[], &mut output, FlushCompress::Finish)?;
                SPARE_GZIP.set(Some((level, state)));
                Ok(output)
            }
        }
    }
}

fn deflate(
    state: &mut Compress,
    mut input: &[u8],
    output: &mut Vec<u8>,
    flush: FlushCompress,
) -> io::Result<()> {
    loop {
        output.reserve(4096);
        let before = state.total_in();
        let status = state.compress_vec(input, output, flush)?;
        input = &input[(state.total_in() - before) as usize..];
        // If room is left, the codec has nothing more to write.
        if status == Status::StreamEnd || input.is_empty() && output.len() < output.capacity() {
            return Ok(());
        }
    }
}
