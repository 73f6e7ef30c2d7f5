//! Decrypts a streamed backup. Invalid content is reported as an I/O error that wraps a
//! [`SealError`].

use super::{FORMAT, MAX_CHUNK, associated_data};
use crate::seal::passphrase::key_from_header;
use crate::seal::{SealError, open_with};
use aws_lc_rs::aead::{LessSafeKey, MAX_TAG_LEN, NONCE_LEN};
use std::io::{self, BufRead, Read};
use zeroize::Zeroizing;

/// Maximum length of the first line in bytes.
const MAX_HEAD: u64 = 256;

/// Reads as many bytes as [`is_stream`] needs.
pub fn start(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    input.take(FORMAT.len() as u64).read_to_end(&mut start)?;
    Ok(start)
}

/// Whether these are the first bytes of a streamed backup.
pub fn is_stream(start: &[u8]) -> bool {
    start.starts_with(FORMAT.as_bytes())
}

fn incomplete() -> io::Error {
    io::Error::other(SealError::Incomplete)
}

/// The key of one backup.
pub struct BackupKey {
    key: LessSafeKey,
    head: String,
}

impl BackupKey {
    /// Reads the first line of a backup, and derives its key.
    pub fn read(input: &mut impl BufRead, passphrase: &[u8]) -> io::Result<Self> {
        let mut line = Vec::new();
        input.take(MAX_HEAD).read_until(b'\n', &mut line)?;
        let line = line.strip_suffix(b"\n").ok_or_else(incomplete)?;
        let head = String::from_utf8_lossy(line).into_owned();
        let key = key_from_header(FORMAT, &head, passphrase).ok_or_else(incomplete)?;
        Ok(Self { key, head })
    }

    /// Returns a reader that decrypts the data after the header line. It reaches EOF only if the
    /// backup is complete.
    pub fn open<R: Read>(&self, input: R) -> DecryptingReader<'_, R> {
        DecryptingReader {
            key: self,
            input,
            chunks: 0,
            chunk: Zeroizing::default(),
            consumed: 0,
            ended: false,
        }
    }
}

/// A reader that yields a backup's plaintext.
pub struct DecryptingReader<'a, R> {
    key: &'a BackupKey,
    input: R,
    chunks: u64,
    chunk: Zeroizing<Vec<u8>>,
    consumed: usize,
    ended: bool,
}

impl<R: Read> DecryptingReader<'_, R> {
    fn read_input(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let read = self.input.read_exact(buffer);
        read.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => incomplete(),
            _ => error,
        })
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let mut length = [0; 4];
        self.read_input(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > NONCE_LEN + MAX_CHUNK + MAX_TAG_LEN {
            return Err(incomplete());
        }
        let mut sealed = vec![0; length];
        self.read_input(&mut sealed)?;
        let BackupKey { key, head } = self.key;
        let chunk = open_with(key, &associated_data(head, self.chunks), sealed);
        let chunk = chunk.ok_or_else(|| match self.chunks {
            0 => io::Error::other(SealError::Passphrase),
            _ => incomplete(),
        })?;
        if chunk.is_empty() && self.input.read(&mut [0])? > 0 {
            return Err(incomplete());
        }
        self.chunks += 1;
        self.ended = chunk.is_empty();
        self.consumed = 0;
        self.chunk = chunk;
        Ok(())
    }
}

impl<R: Read> BufRead for DecryptingReader<'_, R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.consumed == self.chunk.len() && !self.ended {
            self.next_chunk()?;
        }
        Ok(&self.chunk[self.consumed..])
    }

    fn consume(&mut self, count: usize) {
        self.consumed = self.chunk.len().min(self.consumed + count);
    }
}

impl<R: Read> Read for DecryptingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Writer;
    use super::*;

    #[test]
    fn detects_changed_moved_and_missing_chunks() {
        let (mut writer, head) = Writer::new(b"a passphrase");
        let one = writer.seal(b"one");
        let two = writer.seal(b"two");
        let end = writer.finish();
        let key = BackupKey::read(&mut &head[..], b"a passphrase").unwrap();
        let open = |bytes: &[u8]| io::read_to_string(key.open(bytes));
        let whole = [&one[..], &two, &end].concat();
        assert_eq!(open(&whole).unwrap(), "onetwo");
        for at in 0..whole.len() {
            assert!(open(&whole[..at]).is_err(), "cut at {at}");
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(open(&changed).is_err(), "changed at {at}");
        }
        for chunks in [
            [&two[..], &one, &end],
            [&one[..], &end, &[]],
            [&whole[..], &two, &[]],
        ] {
            assert!(open(&chunks.concat()).is_err());
        }
    }
}
