//! Incrementally parses [server-sent events], and can filter out the event that reports token
//! usage.
//!
//! [server-sent events]: https://html.spec.whatwg.org/multipage/server-sent-events.html#event-stream-interpretation

use crate::scan::{ScanResult, Scanner};
use bytes::Bytes;

const DATA: &[u8] = b"data:";

/// Maximum bytes buffered for an incomplete event. The usage event is much smaller, so longer
/// events are forwarded early.
const MAX_BUFFERED_BYTES: usize = 16 << 10;

/// The type of the current line, based on the bytes received so far.
#[derive(Clone, Copy, Default, PartialEq)]
enum Line {
    #[default]
    Empty,
    /// This many bytes of the [`DATA`] prefix have matched.
    MaybeData(usize),
    Data,
    Other,
}

/// Where [`EventReader::read`] has stopped.
#[derive(Clone, Copy, PartialEq)]
enum Boundary {
    /// Between two events, as after a comment.
    BetweenEvents,
    InEvent,
    EndOfEvent,
    /// After the LF of a CRLF whose CR has ended an event.
    TrailingLf,
}

/// Splits a stream into events, and scans their data.
#[derive(Default)]
pub(crate) struct EventReader {
    scanner: Scanner,
    line: Line,
    /// Whether the current event contains a non-comment line.
    is_in_event: bool,
    follows_cr: bool,
    /// Set if the usage event must be removed.
    usage_filter: Option<UsageFilter>,
}

#[derive(Default)]
struct UsageFilter {
    /// The start of the current event, from earlier chunks.
    buffered_bytes: Vec<u8>,
    /// Whether the start of the current event was already forwarded.
    is_partly_forwarded: bool,
    dropped_last_event: bool,
}

impl EventReader {
    pub(crate) fn new(strips_usage_event: bool) -> Self {
        Self {
            usage_filter: strips_usage_event.then(UsageFilter::default),
            ..Self::default()
        }
    }

    /// Calls `on_event` for each event that ends in `chunk`. Returns the bytes to forward to the
    /// client.
    pub(crate) fn feed(&mut self, chunk: Bytes, mut on_event: impl FnMut(&ScanResult)) -> Bytes {
        let mut output = FilteredChunk::new(&chunk);
        let mut start = 0;
        while start < chunk.len() {
            let (size, boundary) = self.read(&chunk[start..]);
            let end = start + size;
            let mut is_only_usage = false;
            if boundary == Boundary::EndOfEvent {
                let event = &self.scanner.result;
                is_only_usage = !event.usage.is_empty() && !event.has_choice && !event.has_error;
                on_event(event);
                self.scanner.reset();
            }
            if let Some(usage_filter) = &mut self.usage_filter {
                usage_filter.filter(&mut output, start..end, boundary, is_only_usage);
            }
            start = end;
        }
        output.finish()
    }

    /// Takes the buffered bytes of an unterminated event.
    pub(crate) fn take_buffered(&mut self) -> Bytes {
        let buffered_bytes = self
            .usage_filter
            .as_mut()
            .map(|usage_filter| std::mem::take(&mut usage_filter.buffered_bytes));
        buffered_bytes.unwrap_or_default().into()
    }

    /// Returns the scan results for the unterminated event.
    pub(crate) fn unfinished(&self) -> &ScanResult {
        &self.scanner.result
    }

    /// Reads up to the end of an event, of a comment before an event, or of the input. Returns the
    /// number of bytes read.
    fn read(&mut self, input: &[u8]) -> (usize, Boundary) {
        let mut size = 0;
        while let Some(&first) = input.get(size) {
            if std::mem::take(&mut self.follows_cr) && first == b'\n' {
                size += 1;
                if !self.is_in_event {
                    return (size, Boundary::TrailingLf);
                }
                continue;
            }
            let rest = &input[size..];
            let Some(line_end) = memchr::memchr2(b'\n', b'\r', rest) else {
                self.add_to_line(rest);
                size = input.len();
                break;
            };
            self.add_to_line(&rest[..line_end]);
            self.follows_cr = rest[line_end] == b'\r';
            size += line_end + 1;
            let was_blank = std::mem::take(&mut self.line) == Line::Empty;
            if was_blank && std::mem::take(&mut self.is_in_event) {
                return (size, Boundary::EndOfEvent);
            }
            if !self.is_in_event {
                break;
            }
        }
        if self.is_in_event {
            (size, Boundary::InEvent)
        } else {
            (size, Boundary::BetweenEvents)
        }
    }

    fn add_to_line(&mut self, mut part: &[u8]) {
        while let Some((&byte, rest)) = part.split_first() {
            let matched = match self.line {
                Line::Data => return self.scanner.feed(part),
                Line::Other => return,
                Line::MaybeData(matched) => matched,
                Line::Empty => {
                    self.is_in_event |= byte != b':';
                    0
                }
            };
            self.line = if byte != DATA[matched] {
                Line::Other
            } else if matched + 1 == DATA.len() {
                Line::Data
            } else {
                Line::MaybeData(matched + 1)
            };
            part = rest;
        }
    }
}

impl UsageFilter {
    /// Forwards, buffers or drops a range of the chunk.
    fn filter(
        &mut self,
        output: &mut FilteredChunk<'_>,
        part: std::ops::Range<usize>,
        boundary: Boundary,
        is_only_usage: bool,
    ) {
        match boundary {
            Boundary::TrailingLf if self.dropped_last_event => output.omit(part),
            Boundary::TrailingLf => {}
            Boundary::BetweenEvents => self.dropped_last_event = false,
            Boundary::InEvent
                if self.is_partly_forwarded
                    || self.buffered_bytes.len() + part.len() > MAX_BUFFERED_BYTES =>
            {
                self.is_partly_forwarded = true;
                output.prepend(std::mem::take(&mut self.buffered_bytes));
            }
            Boundary::InEvent => {
                self.buffered_bytes
                    .extend_from_slice(&output.chunk[part.clone()]);
                output.omit(part);
            }
            Boundary::EndOfEvent => {
                let buffered_bytes = std::mem::take(&mut self.buffered_bytes);
                let was_partly_forwarded = std::mem::take(&mut self.is_partly_forwarded);
                self.dropped_last_event = is_only_usage && !was_partly_forwarded;
                if self.dropped_last_event {
                    output.omit(part);
                } else {
                    output.prepend(buffered_bytes);
                }
            }
        }
    }
}

/// A chunk without some of its parts. It is copied only if something changes.
struct FilteredChunk<'a> {
    chunk: &'a Bytes,
    /// The output for the chunk up to the offset `copied`.
    start: Vec<u8>,
    copied: usize,
}

impl<'a> FilteredChunk<'a> {
    fn new(chunk: &'a Bytes) -> Self {
        Self {
            chunk,
            start: Vec::new(),
            copied: 0,
        }
    }

    /// Prepends bytes buffered from earlier chunks, which can only belong to this chunk's first
    /// event.
    fn prepend(&mut self, buffered_bytes: Vec<u8>) {
        if !buffered_bytes.is_empty() {
            self.start = buffered_bytes;
        }
    }

    fn omit(&mut self, part: std::ops::Range<usize>) {
        self.start
            .extend_from_slice(&self.chunk[self.copied..part.start]);
        self.copied = part.end;
    }

    fn finish(mut self) -> Bytes {
        if self.start.is_empty() {
            return self.chunk.slice(self.copied..);
        }
        self.start.extend_from_slice(&self.chunk[self.copied..]);
        self.start.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "id: 1\ndata:{\"choices\": [{\"delta\":\ndata: {\"content\": \"thé\"}}], \"usage\": null}\n\n: ping\n";
    const USAGE: &str = "id: 2\ndata: {\"choices\": [], \"usage\": {\"prompt_tokens\": 3}}\n\n";
    const END: &str = "data: [DONE]\n\n";

    /// Returns the forwarded bytes and the number of events.
    fn pass(reader: &mut EventReader, pieces: &[&[u8]]) -> (Vec<u8>, usize) {
        let mut output = Vec::new();
        let mut events = 0;
        for piece in pieces {
            output.extend(reader.feed(Bytes::copy_from_slice(piece), |_| events += 1));
        }
        (output, events)
    }

    #[test]
    fn hides_exactly_the_usage_wherever_the_chunks_end() {
        for line_end in ["\n", "\r\n", "\r"] {
            let stream = [TEXT, USAGE, END]
                .concat()
                .replace('\n', line_end)
                .into_bytes();
            let expected = [TEXT, END].concat().replace('\n', line_end).into_bytes();
            for first in 0..stream.len() {
                for second in (first..stream.len()).step_by(7) {
                    let pieces = [&stream[..first], &stream[first..second], &stream[second..]];
                    assert_eq!(
                        pass(&mut EventReader::new(true), &pieces),
                        (expected.clone(), 3),
                        "{first} {second}"
                    );
                    assert_eq!(
                        pass(&mut EventReader::new(false), &pieces),
                        (stream.clone(), 3)
                    );
                }
            }
        }
    }

    #[test]
    fn a_comment_and_a_large_event_do_not_wait() {
        let mut reader = EventReader::new(true);
        assert_eq!(pass(&mut reader, &[b": pi", b"ng\n"]).0, b": ping\n");
        assert_eq!(pass(&mut reader, &[b"data: {"]).0, b"");
        let spaces = [b' '; MAX_BUFFERED_BYTES];
        assert_eq!(
            pass(&mut reader, &[&spaces]).0.len(),
            MAX_BUFFERED_BYTES + 7
        );
        let rest = b"\"usage\": {}}\n\n";
        assert_eq!(pass(&mut reader, &[rest]).0, rest);
    }
}
