//! Checks the frames of a stream before h3 reads them.
//!
//! h3 buffers every non-DATA frame until it is complete, regardless of its length. It also mistakes
//! an empty DATA frame for the end of the body, and panics if a stream ends inside a DATA frame.
//! [`CheckedStream`] therefore forwards only non-empty DATA frames and complete frames of a limited
//! size, and skips the rest without buffering. It also validates the pseudo-headers in each HEADERS
//! frame.

use super::fields::{self, Section};
use bytes::{Buf, Bytes};
use h3::error::Code;
use h3::quic::{RecvStream, StreamErrorIncoming, StreamId};
use std::mem::{replace, take};
use std::task::{Context, Poll, ready};

const DATA: u64 = 0;
const HEADERS: u64 = 1;
/// The type of the control stream.
const CONTROL: u64 = 0;
/// The maximum total size of known frames on the control stream. Clients send one SETTINGS frame
/// and possibly GOAWAY.
const CONTROL_BYTES: usize = 16 * 1024;
/// Maximum number of empty and unknown frames in a row on a request stream.
const MAX_IGNORED_FRAMES: u32 = 1024;

/// A protocol violation by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("a frame is too large")]
    TooLarge,
    #[error("too many empty or unknown frames")]
    Flood,
    #[error("the stream ends inside a frame")]
    Truncated,
    #[error("a frame is not allowed on this stream")]
    Unexpected,
    #[error("{0}")]
    Malformed(&'static str),
}

impl Violation {
    pub(super) fn code(self) -> Code {
        match self {
            Self::TooLarge | Self::Flood => Code::H3_EXCESSIVE_LOAD,
            Self::Truncated => Code::H3_FRAME_ERROR,
            Self::Unexpected => Code::H3_FRAME_UNEXPECTED,
            Self::Malformed(_) => Code::H3_MESSAGE_ERROR,
        }
    }
}

/// Wraps an incoming stream and validates its frames.
pub(super) struct CheckedStream<S> {
    stream: S,
    /// Received bytes that have not been validated yet.
    input: Bytes,
    parser: FrameParser,
    violation: Option<Violation>,
}

impl<S> CheckedStream<S> {
    /// Wraps a request stream, limiting its head and trailers to `limit` bytes each.
    pub(super) fn request(stream: S, limit: usize) -> Self {
        Self::new(stream, ReadState::Header, true, limit)
    }

    /// Wraps a unidirectional stream, which starts with its stream type.
    pub(super) fn unidirectional(stream: S) -> Self {
        Self::new(stream, ReadState::StreamType, false, CONTROL_BYTES)
    }

    fn new(stream: S, state: ReadState, is_request: bool, limit: usize) -> Self {
        let parser = FrameParser {
            state,
            is_request,
            limit,
            buffered: Vec::new(),
            ignored_frames: 0,
            section: Section::Head,
        };
        Self {
            stream,
            input: Bytes::new(),
            parser,
            violation: None,
        }
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        self.violation
    }
}

impl<S: RecvStream<Buf = Bytes>> RecvStream for CheckedStream<S> {
    type Buf = Bytes;

    /// Returns one chunk per call, because h3 consumes only one buffered chunk per read.
    fn poll_data(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, StreamErrorIncoming>> {
        loop {
            if let Some(violation) = self.violation {
                return Poll::Ready(Err(StreamErrorIncoming::Unknown(violation.into())));
            }
            match self.parser.next(&mut self.input) {
                Ok(Some(piece)) => return Poll::Ready(Ok(Some(piece))),
                Ok(None) => match ready!(self.stream.poll_data(cx))? {
                    Some(input) => self.input = input,
                    None if self.parser.may_end() => return Poll::Ready(Ok(None)),
                    None => self.violation = Some(Violation::Truncated),
                },
                Err(violation) => self.violation = Some(violation),
            }
        }
    }

    fn stop_sending(&mut self, code: u64) {
        self.stream.stop_sending(code);
    }

    fn recv_id(&self) -> StreamId {
        self.stream.recv_id()
    }
}

/// An incremental parser for a stream's frames.
struct FrameParser {
    state: ReadState,
    is_request: bool,
    limit: usize,
    /// The received part of a frame that must be passed to h3 in one chunk.
    buffered: Vec<u8>,
    ignored_frames: u32,
    /// What the next HEADERS frame contains.
    section: Section,
}

/// The parser's state. The numbers are the bytes remaining in the current frame.
#[derive(Clone, Copy)]
enum ReadState {
    StreamType,
    /// The type and the length of a frame.
    Header,
    Data(u64),
    Buffering(u64),
    Skipping(u64),
    /// A stream without frames, of which h3 reads only the start.
    Unframed,
}

impl FrameParser {
    /// Returns the next non-empty chunk for h3, or `None` if `input` is exhausted.
    fn next(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, Violation> {
        while !input.is_empty() {
            let complete = match self.state {
                ReadState::Unframed => return Ok(Some(take(input))),
                ReadState::StreamType => {
                    self.buffered.push(input.get_u8());
                    self.begin_stream()
                }
                ReadState::Header => {
                    self.buffered.push(input.get_u8());
                    self.begin_frame()?
                }
                ReadState::Data(remaining) => {
                    return Ok(Some(self.take(input, remaining, ReadState::Data)));
                }
                ReadState::Buffering(remaining) => {
                    let piece = self.take(input, remaining, ReadState::Buffering);
                    self.buffered.extend_from_slice(&piece);
                    matches!(self.state, ReadState::Header)
                }
                ReadState::Skipping(remaining) => {
                    self.take(input, remaining, ReadState::Skipping);
                    false
                }
            };
            if complete {
                self.check_fields()?;
                return Ok(Some(take(&mut self.buffered).into()));
            }
        }
        Ok(None)
    }

    /// Checks the buffered frame, if it is a HEADERS frame.
    fn check_fields(&mut self) -> Result<(), Violation> {
        if self.is_request
            && let Some((HEADERS, after_kind)) = parse_varint(&self.buffered)
            && let Some((_, payload)) = parse_varint(after_kind)
        {
            let section = replace(&mut self.section, Section::Trailers);
            fields::check_encoded(payload, section).map_err(Violation::Malformed)?;
        }
        Ok(())
    }

    /// Consumes up to `remaining` bytes of the current frame.
    fn take(&mut self, input: &mut Bytes, remaining: u64, state: fn(u64) -> ReadState) -> Bytes {
        let length = remaining.min(input.len() as u64);
        self.set_remaining(remaining - length, state);
        input.split_to(length as usize)
    }

    fn set_remaining(&mut self, remaining: u64, state: fn(u64) -> ReadState) {
        self.state = if remaining == 0 {
            ReadState::Header
        } else {
            state(remaining)
        };
    }

    /// Parses the stream type, and returns whether it is complete.
    fn begin_stream(&mut self) -> bool {
        self.state = match parse_varint(&self.buffered) {
            None => return false,
            Some((CONTROL, _)) => ReadState::Header,
            Some(_) => ReadState::Unframed,
        };
        true
    }

    /// Parses a frame header, and returns whether it should be passed to h3 now.
    fn begin_frame(&mut self) -> Result<bool, Violation> {
        let Some((kind, after_kind)) = parse_varint(&self.buffered) else {
            return Ok(false);
        };
        let Some((length, _)) = parse_varint(after_kind) else {
            return Ok(false);
        };
        // RFC 9114 defines frame types 0x0 to 0x9 and MAX_PUSH_ID (0xd). The range includes the
        // reserved HTTP/2 types, which are errors in HTTP/3 (§7.2.8).
        let is_known_type = matches!(kind, 0..=9 | 0xd);
        if is_known_type && self.is_request != matches!(kind, DATA | HEADERS) {
            return Err(Violation::Unexpected);
        }
        if !is_known_type || (kind == DATA && length == 0) {
            // The control stream is exempt, because browsers keep sending priority updates on it.
            self.ignored_frames += u32::from(self.is_request);
            if self.ignored_frames > MAX_IGNORED_FRAMES {
                return Err(Violation::Flood);
            }
            self.buffered.clear();
            self.set_remaining(length, ReadState::Skipping);
            return Ok(false);
        }
        self.ignored_frames = 0;
        if kind == DATA {
            self.set_remaining(length, ReadState::Data);
            return Ok(true);
        }
        let size = length.saturating_add(self.buffered.len() as u64);
        let rest = (self.limit as u64).checked_sub(size);
        let rest = rest.ok_or(Violation::TooLarge)?;
        // The limit is cumulative, because h3 waits forever on a truncated control frame and
        // buffers all later frames.
        if !self.is_request {
            self.limit = rest as usize;
        }
        self.set_remaining(length, ReadState::Buffering);
        Ok(length == 0)
    }

    fn may_end(&self) -> bool {
        match self.state {
            ReadState::StreamType | ReadState::Unframed => true,
            ReadState::Header => self.buffered.is_empty(),
            ReadState::Data(_) | ReadState::Buffering(_) | ReadState::Skipping(_) => false,
        }
    }
}

/// Parses a variable-length integer (RFC 9000 §16), and returns it with the remaining bytes.
/// Returns `None` if it is incomplete.
fn parse_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let (more, rest) = rest.split_at_checked((1 << (first >> 6)) - 1)?;
    Some((
        more.iter()
            .fold(u64::from(first & 0x3f), |value: u64, byte: &u8| {
                (value << 8) | u64::from(*byte)
            }),
        rest,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_on_the_same_bytes_however_they_are_cut() {
        let head = b"\x01\x03abc";
        let data = b"\x00\x40\x02de";
        let sent = [b"\x21\x02xx", &head[..], b"\x00\x00\x40\x41\x00", data].concat();
        for size in 1..=sent.len() {
            let mut parser = CheckedStream::request((), 5).parser;
            let mut passed = Vec::new();
            for chunk in sent.chunks(size) {
                let mut input = Bytes::copy_from_slice(chunk);
                while let Some(piece) = parser.next(&mut input).unwrap() {
                    passed.push(piece);
                }
            }
            assert_eq!(passed[0], head[..]);
            assert_eq!(passed[1..].concat(), data);
            assert!(parser.may_end());
        }
    }
}
