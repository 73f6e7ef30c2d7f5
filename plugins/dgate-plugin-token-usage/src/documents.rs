//! Reads JSON objects that arrive in pieces: a single one, one on each line (Ollama, Cohere), or a list of them (Gemini).

use crate::scan::{Findings, Scanner};

#[derive(Default)]
pub(crate) struct DocumentReader {
    pub(crate) scanner: Scanner,
    is_in_object: bool,
    is_stream: bool,
}

impl DocumentReader {
    /// For a media type that announces several objects.
    pub(crate) fn for_stream() -> Self {
        Self {
            is_stream: true,
            ..Self::default()
        }
    }

    /// Calls `on_object` for each object that ends in a chunk, and tells it whether that is the whole response.
    pub(crate) fn feed(&mut self, mut chunk: &[u8], mut on_object: impl FnMut(&Findings, bool)) {
        while let Some((&first, rest)) = chunk.split_first() {
            self.is_in_object |= first == b'{';
            if !self.is_in_object {
                self.is_stream |= first == b'[';
                chunk = rest;
                continue;
            }
            chunk = self.scanner.feed_to_end(chunk);
            if self.scanner.findings.is_complete {
                on_object(&self.scanner.findings, !self.is_stream);
                self.scanner.reset();
                self.is_in_object = false;
            }
        }
    }
}
