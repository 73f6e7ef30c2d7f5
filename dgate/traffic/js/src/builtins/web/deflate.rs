//! Native gzip, deflate and deflate-raw codecs for `compression.ts`, which work in steps of bounded
//! size.
//!
//! This file handles the gzip header and trailer (RFC 1952) itself, because `flate2`'s gzip types
//! are unsuitable: its writers produce unbounded output, and its readers withhold output until more
//! input arrives.

use crate::engine::json::time_limit_error;
use crate::engine::raw::{self, MemoryCharge};
use crate::engine::text::Text;
use crate::engine::vm::vm;
use flate2::{Compress, Compression, Crc, Decompress, FlushCompress, FlushDecompress, Status};
use rquickjs::class::Trace;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, Exception, JsLifetime, Object, Result, Value};

/// Maximum output per step, in bytes.
const MAX_STEP_OUTPUT: usize = 64 * 1024;

/// The memory used by each codec's tables and window.
const COMPRESSOR_BYTES: usize = 320 * 1024;
const DECOMPRESSOR_BYTES: usize = 48 * 1024;

/// A minimal header: deflate compression, no file name or timestamp, and an unknown operating
/// system.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];

/// Maximum size of a gzip header. The extra field alone can be 64 KiB.
const MAX_HEADER: usize = 128 * 1024;

const INVALID_DATA: &str = "the compressed data is invalid";

type StepResult<T> = std::result::Result<T, &'static str>;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("codec", Func::from(codec))
}

fn codec(ctx: Ctx<'_>, Text(format): Text, compresses: bool) -> Result<Class<'_, Codec>> {
    let size = if compresses {
        COMPRESSOR_BYTES
    } else {
        DECOMPRESSOR_BYTES
    };
    let charge = vm(&ctx)?.charge(&ctx, size)?;
    let state = Some((CodecState::new(&format, compresses), charge));
    Class::instance(ctx, Codec { state })
}

/// The native state of a compression stream. User modules cannot access it.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub(crate) struct Codec {
    #[qjs(skip_trace)]
    state: Option<(CodecState, MemoryCharge)>,
}

#[rquickjs::methods]
impl Codec {
    /// Runs one step and returns `{read, output, ended}`. `last` marks the end of the input.
    fn step<'js>(&mut self, ctx: Ctx<'js>, input: Value<'js>, last: bool) -> Result<Object<'js>> {
        if vm(&ctx)?.clock.is_cpu_budget_exhausted() {
            return Err(time_limit_error(&ctx));
        }
        let Some((state, _)) = &mut self.state else {
            return Err(Exception::throw_type(&ctx, "the stream has ended"));
        };
        let input = raw::copy_bytes(&input).unwrap_or_default();
        let mut output = Vec::with_capacity(MAX_STEP_OUTPUT);
        let read = state
            .step(&input, &mut output, last)
            .map_err(|message| Exception::throw_type(&ctx, message))?;
        let result = Object::new(ctx.clone())?;
        result.set("read", read)?;
        result.set("output", raw::bytes_array(&ctx, &output)?)?;
        result.set("ended", state.stage == Stage::End)?;
        Ok(result)
    }

    /// Frees the codec immediately, because the garbage collector is unaware of its size.
    fn free(&mut self) {
        self.state = None;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Header,
    Data,
    Trailer,
    End,
}

enum Direction {
    Compress(Compress),
    Decompress(Decompress),
}

pub(super) struct CodecState {
    direction: Direction,
    pub(super) stage: Stage,
    /// The checksum of the uncompressed data, for gzip only.
    crc: Option<Crc>,
    /// The header or trailer bytes received so far.
    frame: Vec<u8>,
}

impl CodecState {
    pub(super) fn new(format: &str, compresses: bool) -> Self {
        let is_gzip = format == "gzip";
        let is_zlib = format == "deflate";
        Self {
            direction: if compresses {
                Direction::Compress(Compress::new(Compression::default(), is_zlib))
            } else {
                Direction::Decompress(Decompress::new(is_zlib))
            },
            stage: if is_gzip { Stage::Header } else { Stage::Data },
            crc: is_gzip.then(Crc::new),
            frame: Vec::new(),
        }
    }

    /// Advances the current stage and returns the number of input bytes consumed. `output` must be
    /// empty, and is filled at most to its capacity.
    pub(super) fn step(
        &mut self,
        input: &[u8],
        output: &mut Vec<u8>,
        last: bool,
    ) -> StepResult<usize> {
        let compresses = matches!(self.direction, Direction::Compress(_));
        match self.stage {
            Stage::Header if compresses => {
                output.extend(GZIP_HEADER);
                self.stage = Stage::Data;
                self.process_data(input, output, last)
            }
            Stage::Header => self.read_header(input),
            Stage::Data => self.process_data(input, output, last),
            Stage::Trailer if compresses => {
                output.extend(self.trailer());
                self.stage = Stage::End;
                Ok(0)
            }
            Stage::Trailer => self.read_trailer(input),
            Stage::End if input.is_empty() => Ok(0),
            Stage::End => Err("there are more bytes after the end of the compressed data"),
        }
    }

    fn process_data(
        &mut self,
        input: &[u8],
        output: &mut Vec<u8>,
        last: bool,
    ) -> StepResult<usize> {
        let (status, read, uncompressed) = match &mut self.direction {
            Direction::Compress(compress) => {
                let before = compress.total_in();
                let flush = if last {
                    FlushCompress::Finish
                } else {
                    FlushCompress::None
                };
                let status = compress.compress_vec(input, output, flush);
                let read = (compress.total_in() - before) as usize;
                (status.ok(), read, input.get(..read).unwrap_or_default())
            }
            Direction::Decompress(decompress) => {
                let before = decompress.total_in();
                let status = decompress.decompress_vec(input, output, FlushDecompress::None);
                let read = (decompress.total_in() - before) as usize;
                (status.ok(), read, output.as_slice())
            }
        };
        if let Some(crc) = &mut self.crc {
            crc.update(uncompressed);
        }
        if status.ok_or(INVALID_DATA)? == Status::StreamEnd {
            self.stage = match self.crc {
                Some(_) => Stage::Trailer,
                None => Stage::End,
            };
        }
        Ok(read)
    }

    fn read_header(&mut self, input: &[u8]) -> StepResult<usize> {
        let before = self.frame.len();
        self.frame.extend(input);
        let is_gzip = self
            .frame
            .iter()
            .zip(&GZIP_HEADER[..3])
            .all(|(a, b)| a == b);
        // Byte 3 holds the flags, whose top three bits are reserved and must be zero.
        if !is_gzip || self.frame.get(3).is_some_and(|flags| *flags >= 0x20) {
            return Err("the data does not start with a gzip header");
        }
        let Some(length) = header_length(&self.frame) else {
            return if self.frame.len() > MAX_HEADER {
                Err("the gzip header is longer than 128 KiB")
            } else {
                Ok(input.len())
            };
        };
        let frame = std::mem::take(&mut self.frame);
        if frame[3] & HAS_CHECKSUM != 0 {
            let (header, sum) = frame[..length].split_at(length - 2);
            let mut crc = Crc::new();
            crc.update(header);
            if crc.sum().to_le_bytes()[..2] != *sum {
                return Err("the checksum of the gzip header is wrong");
            }
        }
        self.stage = Stage::Data;
        Ok(length - before)
    }

    fn trailer(&self) -> Vec<u8> {
        let numbers = self.crc.iter().flat_map(|crc| [crc.sum(), crc.amount()]);
        numbers.flat_map(u32::to_le_bytes).collect()
    }

    fn read_trailer(&mut self, input: &[u8]) -> StepResult<usize> {
        let expected = self.trailer();
        let read = input.len().min(expected.len() - self.frame.len());
        self.frame.extend(&input[..read]);
        if !expected.starts_with(&self.frame) {
            return Err("the checksum or the length of the gzip data is wrong");
        }
        if self.frame.len() == expected.len() {
            self.stage = Stage::End;
        }
        Ok(read)
    }
}

/// The flags of a gzip header.
const HAS_CHECKSUM: u8 = 2;
const HAS_EXTRA: u8 = 4;
const HAS_NAME: u8 = 8;
const HAS_COMMENT: u8 = 16;

/// The length of the gzip header at the start of `bytes`. `None` if it is incomplete.
fn header_length(bytes: &[u8]) -> Option<usize> {
    let flags = *bytes.get(3)?;
    let mut length = GZIP_HEADER.len();
    if flags & HAS_EXTRA != 0 {
        let extra = bytes.get(length..)?.first_chunk()?;
        length += 2 + usize::from(u16::from_le_bytes(*extra));
    }
    for text in [HAS_NAME, HAS_COMMENT] {
        if flags & text != 0 {
            length += memchr::memchr(0, bytes.get(length..)?)? + 1;
        }
    }
    if flags & HAS_CHECKSUM != 0 {
        length += 2;
    }
    (length <= bytes.len()).then_some(length)
}
