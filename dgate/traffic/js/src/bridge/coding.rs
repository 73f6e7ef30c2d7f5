//! Content codings (RFC 9110 §8.4). Modules read decompressed bodies, but a body that is only
//! forwarded stays compressed.
//!
//! Modules often copy headers to a new message with a different body. A copied `Content-Encoding`
//! is then wrong, whereas one that the module sets for its own bytes is correct. To distinguish
//! them, the original header value is *marked* with a flag that survives copying. Iterating over
//! `Headers` omits a marked value, because a JavaScript string cannot carry the flag.

use super::budget::BufferBudget;
use super::framing::set_header;
use async_compression::Level;
use async_compression::brotli::EncoderParams;
use async_compression::tokio::bufread::{
    BrotliDecoder, BrotliEncoder, DeflateDecoder, GzipDecoder, GzipEncoder, ZlibDecoder,
    ZstdDecoder,
};
use async_compression::zstd::DParameter;
use bytes::BytesMut;
use dgate_core::content::weighted_items;
use dgate_core::{Body, Error, ErrorKind};
use futures_util::{TryStreamExt, stream};
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderValue};
use smallvec::SmallVec;
use std::io;
use std::pin::Pin;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio_util::io::{ReaderStream, StreamReader};

/// Maximum number of codings of one body. Each needs a decoder with its own window.
const MAX_CODINGS: usize = 3;

/// The largest decoded chunk, in bytes.
const CHUNK_BYTES: usize = 32 * 1024;

/// HTTP limits the zstd window to 8 MiB (RFC 9659).
pub(crate) const ZSTD_WINDOW_LOG: u32 = 23;

/// The settings for compressing a Worker's response. Higher ones cost far more time and memory.
const ENCODER_LEVEL: Level = Level::Precise(4);
const BROTLI_WINDOW_LOG: i32 = 18;

/// Who compresses the body of a Worker's response to match its `Content-Encoding`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EncodeBody {
    /// The gateway.
    Automatic,
    /// The Worker.
    Manual,
}

type BoxBufRead = Pin<Box<dyn AsyncBufRead + Send>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Gzip,
    Deflate,
    Brotli,
    Zstd,
}

impl Format {
    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
            Self::Brotli => "br",
            Self::Zstd => "zstd",
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        if name.eq_ignore_ascii_case("x-gzip") {
            return Some(Self::Gzip);
        }
        let mut all = [Self::Gzip, Self::Deflate, Self::Brotli, Self::Zstd].into_iter();
        all.find(|format| name.eq_ignore_ascii_case(format.name()))
    }

    /// Returns an upper bound on the decoder's window memory after `output` bytes. `first_byte` is
    /// the first input byte.
    pub(crate) fn window(self, first_byte: u8, output: usize) -> usize {
        match self {
            // The decoder may fill its whole window before it returns a chunk. RFC 7932 §9.1
            // defines the size.
            Self::Brotli if output >= CHUNK_BYTES && first_byte & 1 == 1 => {
                1 << (17 + ((first_byte >> 1) & 7))
            }
            Self::Zstd => output.min(1 << ZSTD_WINDOW_LOG),
            _ => 0,
        }
    }

    fn decoder(self, first_byte: u8, input: BoxBufRead) -> io::Result<BoxBufRead> {
        // `multiple_members` makes the decoder consume all input. Otherwise the upstream could
        // receive data that the module has not seen.
        macro_rules! reader {
            ($decoder:expr) => {{
                let mut decoder = $decoder;
                decoder.multiple_members(true);
                Box::pin(BufReader::with_capacity(CHUNK_BYTES, decoder)) as BoxBufRead
            }};
        }
        Ok(match self {
            Self::Gzip => reader!(GzipDecoder::new(input)),
            // The low four bits of a zlib header are the compression method, which is 8 (RFC 1950).
            Self::Deflate if first_byte & 0x0f == 8 => reader!(ZlibDecoder::new(input)),
            // Some servers omit the zlib header, and browsers accept that.
            Self::Deflate => reader!(DeflateDecoder::new(input)),
            Self::Brotli if has_large_brotli_window(first_byte) => {
                return Err(io::Error::other("the brotli window is too large"));
            }
            Self::Brotli => brotli(input),
            Self::Zstd => {
                let window = DParameter::window_log_max(ZSTD_WINDOW_LOG);
                reader!(ZstdDecoder::with_params(input, &[window]))
            }
        })
    }
}

/// Whether brotli data with this first byte uses an extension with windows of up to 1 GiB. The
/// library accepts that, but it is not valid in `br`.
pub(crate) fn has_large_brotli_window(first_byte: u8) -> bool {
    first_byte & 0x7f == 0x11
}

/// Decodes one brotli stream. Further data is an error, because a second stream would have an
/// unchecked window.
fn brotli(input: BoxBufRead) -> BoxBufRead {
    type Decoder = BrotliDecoder<BoxBufRead>;
    async fn next(mut decoder: Decoder) -> io::Result<Option<(BytesMut, Decoder)>> {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        if decoder.read_buf(&mut chunk).await? > 0 {
            return Ok(Some((chunk, decoder)));
        }
        let mut rest = decoder.into_inner();
        if !rest.fill_buf().await?.is_empty() {
            return Err(io::Error::other("data follows the brotli stream"));
        }
        Ok(None)
    }
    let chunks = stream::try_unfold(Decoder::new(input), next);
    Box::pin(StreamReader::new(chunks))
}

/// The codings of a body, in the order in which they were applied.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Coding(SmallVec<Format, MAX_CODINGS>);

impl Coding {
    /// Parses `Content-Encoding`. Returns `None` if it is missing or unsupported.
    pub(super) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut formats = SmallVec::<Format, MAX_CODINGS>::new();
        for value in headers.get_all(CONTENT_ENCODING) {
            for name in value.to_str().ok()?.split(',').map(str::trim) {
                if !name.is_empty() && !name.eq_ignore_ascii_case("identity") {
                    formats.push(Format::from_name(name)?);
                }
            }
        }
        (1..=MAX_CODINGS)
            .contains(&formats.len())
            .then_some(Self(formats))
    }

    /// Like [`Self::from_headers`], and marks the header as the original one.
    pub(super) fn mark(headers: &mut HeaderMap) -> Option<Self> {
        // Fast path: most messages are not compressed.
        headers.get(CONTENT_ENCODING)?;
        let coding = Self::from_headers(headers);
        set_original_encoding_flag(headers, coding.is_some());
        coding
    }

    /// Sets `Content-Encoding`.
    pub(super) fn declare(&self, headers: &mut HeaderMap) {
        let names: Vec<_> = self.0.iter().map(|format| format.name()).collect();
        if let Ok(value) = HeaderValue::try_from(names.join(", ")) {
            set_header(headers, CONTENT_ENCODING, value);
        }
    }

    /// Whether this `Accept-Encoding` lists the coding.
    pub(super) fn is_accepted(&self, accept_encoding: Option<&HeaderValue>) -> bool {
        accept_encoding.is_some_and(|list| self.0.iter().all(|f| formats(list).any(|a| a == *f)))
    }

    /// Whether Cloudflare applies this coding to a Worker's response. For any other, it sends the
    /// body unchanged.
    pub(super) fn is_automatic(&self) -> bool {
        matches!(*self.0, [Format::Gzip | Format::Brotli])
    }

    /// Compresses a streaming body with an [automatic](Self::is_automatic) coding. The encoder
    /// flushes whenever its input pauses, so events are not delayed.
    pub(super) fn encode(&self, body: Body) -> Body {
        let input = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
        // Yield to other requests between the pieces of a large chunk.
        let pieces = ReaderStream::with_capacity(input, CHUNK_BYTES).and_then(|piece| async move {
            if piece.len() >= CHUNK_BYTES {
                tokio::task::yield_now().await;
            }
            Ok(piece)
        });
        let input: BoxBufRead = Box::pin(StreamReader::new(pieces));
        let encoder: Pin<Box<dyn AsyncRead + Send>> = if self.0.contains(&Format::Brotli) {
            let params = EncoderParams::default().quality(ENCODER_LEVEL);
            Box::pin(BrotliEncoder::with_params(
                input,
                params.window_size(BROTLI_WINDOW_LOG),
            ))
        } else {
            Box::pin(GzipEncoder::with_quality(input, ENCODER_LEVEL))
        };
        let chunks = ReaderStream::with_capacity(encoder, CHUNK_BYTES);
        Body::from_stream(chunks.map_err(|error: io::Error| {
            match error.downcast::<axum_core::Error>() {
                Ok(body_error) => Error::classify(body_error.into()),
                Err(error) => Error::new(ErrorKind::Internal).with_cause(error),
            }
        }))
    }

    /// Decompresses a streaming body. Corrupt data causes an error of kind `error_kind`, and
    /// decoder memory is charged to `windows`.
    pub(super) fn decode(
        self,
        body: Body,
        error_kind: ErrorKind,
        windows: Option<BufferBudget>,
    ) -> Body {
        let chunks = stream::once(async move {
            let input = body.into_data_stream().map_err(io::Error::other);
            let mut reader: BoxBufRead = Box::pin(StreamReader::new(input));
            for format in self.0.into_iter().rev() {
                let Some(first_byte) = reader.fill_buf().await?.first().copied() else {
                    reader = Box::pin(tokio::io::empty());
                    break;
                };
                let chunks =
                    ReaderStream::with_capacity(format.decoder(first_byte, reader)?, CHUNK_BYTES);
                let mut reservation = windows.as_ref().map(BufferBudget::new_reservation);
                let mut output = 0_usize;
                reader = Box::pin(StreamReader::new(chunks.and_then(move |chunk| {
                    output = output.saturating_add(chunk.len());
                    let reserved = match &mut reservation {
                        Some(reservation) => {
                            reservation.grow_window(format.window(first_byte, output))
                        }
                        None => Ok(()),
                    };
                    async move {
                        if let Err(error) = reserved {
                            return Err(io::Error::other(axum_core::Error::new(error)));
                        }
                        // A few bytes can expand to gigabytes, so yield to other requests after
                        // each chunk.
                        tokio::task::yield_now().await;
                        Ok(chunk)
                    }
                })));
            }
            io::Result::Ok(ReaderStream::with_capacity(reader, CHUNK_BYTES))
        });
        Body::from_stream(chunks.try_flatten().map_err(move |error: io::Error| {
            match error.downcast::<axum_core::Error>() {
                Ok(body_error) => Error::classify(body_error.into()),
                Err(error) => Error::new(error_kind)
                    .with_detail("the body does not match its Content-Encoding")
                    .with_cause(error),
            }
        }))
    }
}

/// Decompresses a streaming response body. Returns `None` if the headers declare no supported
/// coding.
pub fn decoded(headers: &HeaderMap, body: Body) -> Option<Body> {
    Some(Coding::from_headers(headers)?.decode(body, ErrorKind::UpstreamProtocol, None))
}

/// Whether `Content-Encoding` originates from a received message instead of being set by the
/// module.
pub(super) fn has_original_encoding(headers: &HeaderMap) -> bool {
    headers
        .get(CONTENT_ENCODING)
        .is_some_and(HeaderValue::is_sensitive)
}

/// Marks or unmarks `Content-Encoding` through the `sensitive` flag, which is the only metadata in
/// a `HeaderValue`.
pub(super) fn set_original_encoding_flag(headers: &mut HeaderMap, is_original: bool) {
    if let Some(value) = headers.get_mut(CONTENT_ENCODING) {
        value.set_sensitive(is_original);
    }
}

/// The supported formats that an `Accept-Encoding` allows.
fn formats(accept_encoding: &HeaderValue) -> impl Iterator<Item = Format> {
    allowed_names(accept_encoding).filter_map(Format::from_name)
}

fn allowed_names(accept_encoding: &HeaderValue) -> impl Iterator<Item = &str> {
    let allowed = weighted_items(accept_encoding).filter(|(_, weight)| *weight > 0.0);
    allowed.filter_map(|(name, _)| str::from_utf8(name).ok())
}

/// Whether `Accept-Encoding` allows a coding that a module could not decode, such as one with a
/// shared dictionary.
pub(super) fn offers_unsupported(headers: &HeaderMap) -> bool {
    // Some clients still offer `compress`, but servers no longer use it.
    const HARMLESS: [&str; 3] = ["*", "compress", "identity"];
    let mut names = headers
        .get_all(ACCEPT_ENCODING)
        .iter()
        .flat_map(allowed_names);
    names.any(|name| {
        Format::from_name(name).is_none()
            && !HARMLESS
                .iter()
                .any(|known| name.eq_ignore_ascii_case(known))
    })
}

/// Removes unsupported codings from `Accept-Encoding`, because a module may have copied the
/// client's header.
pub(crate) fn narrow_accept_encoding(headers: &mut HeaderMap) {
    if !headers.contains_key(ACCEPT_ENCODING) {
        return;
    }
    let lists = headers.get_all(ACCEPT_ENCODING).iter();
    let mut names: Vec<_> = lists.flat_map(formats).map(Format::name).collect();
    if names.is_empty() {
        names.push("identity");
    }
    if let Ok(value) = HeaderValue::try_from(names.join(", ")) {
        set_header(headers, ACCEPT_ENCODING, value);
    }
}
