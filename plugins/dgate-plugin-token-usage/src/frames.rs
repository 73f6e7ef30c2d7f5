//! Incrementally parses Amazon Bedrock's binary stream format,
//! `application/vnd.amazon.eventstream`.
//!
//! ```text
//! length of the frame (4) | length of the headers (4) | checksum (4) | headers | JSON | checksum (4)
//! ```

use crate::scan::{ScanResult, Scanner};
use serde::Deserialize;

const PRELUDE_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;
/// A larger frame is skipped.
const MAX_FRAME_BYTES: usize = 1 << 20;

/// The header of a frame that reports a failure: its name, the type "string", and its value.
const EXCEPTION_HEADER: &[u8] = b"\x0d:message-type\x07\x00\x09exception";

/// The Base64 wrapper that `invoke-with-response-stream` puts around a model event.
#[derive(Deserialize)]
struct WrappedEvent {
    bytes: String,
}

#[derive(Default)]
pub(crate) struct FrameReader {
    scanner: Scanner,
    /// The buffered bytes of the current frame, at most `MAX_FRAME_BYTES`.
    frame: Vec<u8>,
    received: usize,
}

impl FrameReader {
    /// Calls `on_event` for each frame that ends in a chunk.
    pub(crate) fn feed(&mut self, mut chunk: &[u8], mut on_event: impl FnMut(&ScanResult)) {
        while !chunk.is_empty() {
            let (part, rest) = chunk.split_at(chunk.len().min(self.frame_size() - self.received));
            chunk = rest;
            self.received += part.len();
            if self.received <= MAX_FRAME_BYTES {
                self.frame.extend_from_slice(part);
            }
            if self.received == self.frame_size() {
                if let Some(event) = self.scan_frame() {
                    on_event(event);
                }
                self.frame.clear();
                self.received = 0;
            }
        }
    }

    /// The current frame's size, or the prelude's size until the length is known.
    fn frame_size(&self) -> usize {
        self.length_at(0).unwrap_or(0).max(PRELUDE_BYTES)
    }

    fn length_at(&self, offset: usize) -> Option<usize> {
        let bytes = self.frame.get(offset..)?.first_chunk()?;
        Some(u32::from_be_bytes(*bytes) as usize)
    }

    fn scan_frame(&mut self) -> Option<&ScanResult> {
        let start = self.length_at(4)?.checked_add(PRELUDE_BYTES)?;
        let json = self.frame.get(start..self.received - CHECKSUM_BYTES)?;
        self.scanner.reset();
        match serde_json::from_slice::<WrappedEvent>(json) {
            Ok(event) => self
                .scanner
                .feed(&dgate_core::base64::decode(event.bytes.as_bytes())?),
            Err(_) => self.scanner.feed(json),
        }
        let headers = self.frame.get(PRELUDE_BYTES..start)?;
        self.scanner.result.has_error |= memchr::memmem::find(headers, EXCEPTION_HEADER).is_some();
        Some(&self.scanner.result)
    }
}
