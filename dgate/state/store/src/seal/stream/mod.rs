//! Streaming encryption for large backups, so that neither the writer nor the reader holds a whole
//! backup in memory. The key is derived as in the `passphrase` module.
//!
//! ```text
//! dgate-backup.v2.<memory in KiB>-<passes>-<lanes>.<salt>\n
//! <length: 4 bytes, big-endian><nonce, ciphertext, tag>      for each chunk
//! ```
//!
//! Each chunk is authenticated together with the header line and its sequence number, and only the
//! last chunk is empty. Modified, reordered or missing chunks and truncation are therefore
//! detected.

mod read;

pub use read::{BackupKey, is_stream, start};

use super::passphrase::{ARGON2_COST, new_key};
use super::seal_with;
use aws_lc_rs::aead::LessSafeKey;

/// A backup whose documents total at most this many bytes is not streamed, and is restored as one
/// change.
pub const MAX_UNSTREAMED_BYTES: usize = 16 << 20;

const FORMAT: &str = "dgate-backup.v2";

/// The maximum plaintext size of a chunk in bytes.
const MAX_CHUNK: usize = 1 << 20;

/// Returns the associated data that binds a chunk to its header and position.
fn associated_data(head: &str, number: u64) -> String {
    format!("{head}/{number}")
}

/// Encrypts a stream.
pub struct Writer {
    key: LessSafeKey,
    head: String,
    chunks: u64,
}

impl Writer {
    /// Returns a writer and the stream's header line. Key derivation deliberately takes a few
    /// hundred milliseconds and 64 MiB of memory.
    pub fn new(passphrase: &[u8]) -> (Self, Vec<u8>) {
        let (head, key) = new_key(FORMAT, ARGON2_COST, passphrase);
        let line = format!("{head}\n").into_bytes();
        let chunks = 0;
        (Self { key, head, chunks }, line)
    }

    /// Encrypts `plain`, and returns the bytes to append to the stream.
    pub fn seal(&mut self, plain: &[u8]) -> Vec<u8> {
        let chunks: Vec<_> = plain
            .chunks(MAX_CHUNK)
            .map(|part| self.chunk(part))
            .collect();
        chunks.concat()
    }

    /// Returns the empty chunk that terminates the stream.
    pub fn finish(mut self) -> Vec<u8> {
        self.chunk(&[])
    }

    fn chunk(&mut self, plain: &[u8]) -> Vec<u8> {
        let sealed = seal_with(&self.key, &associated_data(&self.head, self.chunks), plain);
        self.chunks += 1;
        // The cast is safe, because a chunk is at most about 1 MiB.
        [&(sealed.len() as u32).to_be_bytes()[..], &sealed].concat()
    }
}
