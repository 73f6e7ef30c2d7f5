//! Reads an [event stream](https://html.spec.whatwg.org/multipage/server-sent-events.html#event-stream-interpretation) that
//! arrives in pieces, and can leave out the event with the usage.

use crate::scan::{Findings, Scanner};
use bytes::Bytes;

const DATA: &[u8] = b"data:";

/// The start of a longer event is passed on before its end. The event with the usage is much smaller.
const MAX_HELD_BYTES: usize = 16 << 10;

/// What the current line is, as far as it has arrived.
#[derive(Clone, Copy, Default, PartialEq)]
enum Line {
    #[default]
    Empty,
    /// So many bytes are the start of [`DATA`].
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
    RestOfEnd,
}

/// Splits a stream into events, and scans their data.
#[derive(Default)]
pub(crate) struct EventReader {
    scanner: Scanner,
    line: Line,
    /// Whether the current event has a line that is no comment.
    is_in_event: bool,
    follows_cr: bool,
    /// Set if the event with the usage is left out.
    hiding: Option<Hiding>,
}

#[derive(Default)]
struct Hiding {
    /// The start of the current event, from earlier chunks.
    held: Vec<u8>,
    /// Whether the client has got the start of the current event.
    is_released: bool,
    has_hidden_last: bool,
}

impl EventReader {
    pub(crate) fn new(hides_usage: bool) -> Self {
        Self {
            hiding: hides_usage.then(Hiding::default),
            ..Self::default()
        }
    }

    /// Calls `on_event` for each event that ends in a chunk. Returns what the client gets now.
    pub(crate) fn feed(&mut self, chunk: Bytes, mut on_event: impl FnMut(&Findings)) -> Bytes {
        let mut output = Output::new(&chunk);
        let mut start = 0;
        while start < chunk.len() {
            let (size, boundary) = self.read(&chunk[start..]);
            let end = start + size;
            let mut is_only_usage = false;
            if boundary == Boundary::EndOfEvent {
                let event = &self.scanner.findings;
                is_only_usage = !event.usage.is_empty() && !event.has_choice && !event.has_error;
                on_event(event);
                self.scanner.reset();
            }
            if let Some(hiding) = &mut self.hiding {
                hiding.sort(&mut output, start..end, boundary, is_only_usage);
            }
            start = end;
        }
        output.finish()
    }

    /// The start of an event that the stream has not ended.
    pub(crate) fn take_held(&mut self) -> Bytes {
        let held = self
            .hiding
            .as_mut()
            .map(|hiding| std::mem::take(&mut hiding.held));
        held.unwrap_or_default().into()
    }

    /// What the unfinished event has had so far.
    pub(crate) fn unfinished(&self) -> &Findings {
        &self.scanner.findings
    }

    /// Reads up to the end of an event, of a comment before an event, or of the input. Returns the number of bytes read.
    fn read(&mut self, input: &[u8]) -> (usize, Boundary) {
        let mut size = 0;
        while let Some(&first) = input.get(size) {
            if std::mem::take(&mut self.follows_cr) && first == b'\n' {
                size += 1;
                if !self.is_in_event {
                    return (size, Boundary::RestOfEnd);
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

impl Hiding {
    /// Decides whether a part of a chunk is passed on, held back or left out.
    fn sort(
        &mut self,
        output: &mut Output<'_>,
        part: std::ops::Range<usize>,
        boundary: Boundary,
        is_only_usage: bool,
    ) {
        match boundary {
            Boundary::RestOfEnd if self.has_hidden_last => output.leave_out(part),
            Boundary::RestOfEnd => {}
            Boundary::BetweenEvents => self.has_hidden_last = false,
            Boundary::InEvent
                if self.is_released || self.held.len() + part.len() > MAX_HELD_BYTES =>
            {
                self.is_released = true;
                output.put_first(std::mem::take(&mut self.held));
            }
            Boundary::InEvent => {
                self.held.extend_from_slice(&output.chunk[part.clone()]);
                output.leave_out(part);
            }
            Boundary::EndOfEvent => {
                let held = std::mem::take(&mut self.held);
                let was_released = std::mem::take(&mut self.is_released);
                self.has_hidden_last = is_only_usage && !was_released;
                if self.has_hidden_last {
                    output.leave_out(part);
                } else {
                    output.put_first(held);
                }
            }
        }
    }
}

/// A chunk without some of its parts. It is copied only if something changes.
struct Output<'a> {
    chunk: &'a Bytes,
    /// What the client gets for the chunk up to `copied`.
    start: Vec<u8>,
    copied: usize,
}

impl<'a> Output<'a> {
    fn new(chunk: &'a Bytes) -> Self {
        Self {
            chunk,
            start: Vec::new(),
            copied: 0,
        }
    }

    /// Adds what was held back of earlier chunks. Only the first event of a chunk has that.
    fn put_first(&mut self, held: Vec<u8>) {
        if !held.is_empty() {
            self.start = held;
        }
    }

    fn leave_out(&mut self, part: std::ops::Range<usize>) {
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

    /// What the client gets, and the number of events.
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
        let spaces = [b' '; MAX_HELD_BYTES];
        assert_eq!(pass(&mut reader, &[&spaces]).0.len(), MAX_HELD_BYTES + 7);
        let rest = b"\"usage\": {}}\n\n";
        assert_eq!(pass(&mut reader, &[rest]).0, rest);
    }
}
