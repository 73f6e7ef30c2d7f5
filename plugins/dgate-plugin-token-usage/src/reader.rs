//! Selects the parser for an LLM response's format, and feeds the parsed events to the usage
//! tracker.

use crate::documents::DocumentReader;
use crate::events::EventReader;
use crate::frames::FrameReader;
use crate::tracker::UsageTracker;
use bytes::Bytes;
use dgate_core::content::essence;
use http::HeaderMap;
use http::header::CONTENT_TYPE;

/// The parser for a response format.
#[derive(Default)]
pub(crate) enum ResponseReader {
    /// There is no response yet, or it cannot be read.
    #[default]
    Unreadable,
    Documents(DocumentReader),
    Events(EventReader),
    Frames(FrameReader),
    /// Plain text, such as a transcription. Some servers give JSON this type, so the first byte
    /// decides.
    TextOrJson,
    Text,
}

impl ResponseReader {
    /// Selects a parser by `Content-Type`. `strips_usage_event` removes the usage-only event from
    /// an event stream.
    pub(crate) fn from_headers(headers: &HeaderMap, strips_usage_event: bool) -> Self {
        let value = headers
            .get(CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());
        let value = value.unwrap_or("text/plain").to_ascii_lowercase();
        match essence(&value) {
            "text/event-stream" => Self::Events(EventReader::new(strips_usage_event)),
            "application/vnd.amazon.eventstream" => Self::Frames(FrameReader::default()),
            "application/x-ndjson" | "application/jsonl" | "application/stream+json" => {
                Self::Documents(DocumentReader::for_stream())
            }
            other if other.contains("json") => Self::Documents(DocumentReader::default()),
            other if other.starts_with("text/") => Self::TextOrJson,
            _ => Self::Unreadable,
        }
    }

    /// Parses a decoded chunk. Returns the bytes to forward to the client.
    pub(crate) fn feed(&mut self, chunk: Bytes, tracker: &mut UsageTracker) -> Bytes {
        if matches!(self, Self::TextOrJson) {
            match chunk.trim_ascii_start().first() {
                Some(b'{') => *self = Self::Documents(DocumentReader::default()),
                Some(_) => *self = Self::Text,
                None => {}
            }
        }
        match self {
            Self::Unreadable | Self::TextOrJson => {}
            Self::Text => tracker.add_output(chunk.len() as u64),
            Self::Documents(documents) => documents.feed(&chunk, |object, is_entire_response| {
                if is_entire_response {
                    tracker.add_document(object);
                } else {
                    tracker.add_event(object);
                }
            }),
            Self::Frames(frames) => frames.feed(&chunk, |event| tracker.add_event(event)),
            Self::Events(events) => return events.feed(chunk, |event| tracker.add_event(event)),
        }
        chunk
    }

    /// Reports a partially received document to the tracker.
    pub(crate) fn record_unfinished(&self, tracker: &mut UsageTracker) {
        if let Self::Documents(DocumentReader { scanner, .. }) = self {
            tracker.set_unfinished(&scanner.result, scanner.unfinished_output_bytes());
        }
    }

    /// Handles the normal end of the response. Returns any buffered bytes.
    pub(crate) fn end(&mut self, tracker: &mut UsageTracker) -> Bytes {
        let mut buffered_bytes = Bytes::new();
        if let Self::Events(events) = self {
            // Some providers leave out the last empty line.
            if events.unfinished().is_complete {
                tracker.add_event(events.unfinished());
            }
            buffered_bytes = events.take_buffered();
        }
        tracker.end();
        buffered_bytes
    }
}
