//! Incrementally splits a response into JSON objects. Supports a single object, newline-delimited
//! JSON (Ollama, Cohere) and an array of objects (Gemini).

use crate::scan::{ScanResult, Scanner};

#[derive(Default)]
pub(crate) struct DocumentReader {
    pub(crate) scanner: Scanner,
    is_in_object: bool,
    is_stream: bool,
}

impl DocumentReader {
    /// Creates a reader for a streaming media type such as NDJSON.
    pub(crate) fn for_stream() -> Self {
        Self {
            is_stream: true,
            ..Self::default()
        }
    }

    /// Calls `on_object` for each object that ends in `chunk`. Its second argument is true if the
    /// object is the whole response.
    pub(crate) fn feed(&mut self, mut chunk: &[u8], mut on_object: impl FnMut(&ScanResult, bool)) {
        while let Some((&first, rest)) = chunk.split_first() {
            self.is_in_object |= first == b'{';
            if !self.is_in_object {
                self.is_stream |= first == b'[';
                chunk = rest;
                continue;
            }
            chunk = self.scanner.feed_to_end(chunk);
            if self.scanner.result.is_complete {
                on_object(&self.scanner.result, !self.is_stream);
                self.scanner.reset();
                self.is_in_object = false;
            }
        }
    }
}
