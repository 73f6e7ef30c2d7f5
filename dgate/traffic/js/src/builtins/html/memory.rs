//! Estimates how much memory an `HTMLRewriter` uses for a document, because `lol_html` does not
//! report it. Each document has two parsers: one records handler calls and one applies the edits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The memory limit that `lol_html` enforces per parser, covering an incomplete token and the open
/// elements.
pub(super) const MAX_PARSER_BYTES: usize = 4 * 1024 * 1024;

/// The memory that both parsers use per open element, excluding its name.
pub(super) const ELEMENT_BYTES: usize = 400;

/// The overhead per rule or edit attached to an open element, excluding content.
pub(super) const ENTRY_BYTES: usize = 128;

/// The overhead per attribute of an incomplete tag.
const ATTRIBUTE_BYTES: usize = 64;

/// Counts the bytes that are held until an end tag.
#[derive(Default)]
pub(super) struct ByteCounter {
    current: AtomicUsize,
    peak: AtomicUsize,
}

impl ByteCounter {
    /// Counts `size` bytes until the reservation is dropped. Move the reservation into an end tag
    /// handler, which the parser drops together with the element.
    pub(super) fn reserve(self: &Arc<Self>, size: usize) -> Reservation {
        let before = self.current.fetch_add(size, Relaxed);
        self.peak.fetch_max(before + size, Relaxed);
        Reservation {
            counter: self.clone(),
            size,
        }
    }

    pub(super) fn current(&self) -> usize {
        self.current.load(Relaxed)
    }

    pub(super) fn peak(&self) -> usize {
        self.peak.load(Relaxed)
    }
}

pub(super) struct Reservation {
    counter: Arc<ByteCounter>,
    size: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.counter.current.fetch_sub(self.size, Relaxed);
    }
}

/// Tracks the memory that a parser buffers for a token that spans several input chunks.
#[derive(Default)]
pub(super) struct IncompleteToken {
    length: usize,
    /// The largest `length` so far, because a parser's buffer never shrinks.
    largest: usize,
    /// An upper bound on the token's attribute count. It overestimates for comments and quoted
    /// values, so it is not enforced as a limit.
    attributes: usize,
}

impl IncompleteToken {
    /// Accounts for an input chunk. `completed_token` is whether the parser completed a token in
    /// this chunk.
    pub(super) fn add(&mut self, input: &[u8], completed_token: bool) {
        if completed_token {
            self.length = 0;
            self.attributes = 0;
        } else {
            self.attributes += input
                .iter()
                .filter(|byte| byte.is_ascii_whitespace() || b"/\"'".contains(byte))
                .count();
        }
        self.length += input.len();
        self.largest = self.largest.max(self.length);
    }

    pub(super) fn bytes(&self) -> usize {
        (self.largest + self.attributes * ATTRIBUTE_BYTES).min(MAX_PARSER_BYTES)
    }
}
