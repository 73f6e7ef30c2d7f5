//! Encodes the heads and trailers of responses (RFC 7541). h2 decodes those of requests.

use super::huffman;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use std::collections::VecDeque;

/// The size of the dynamic table until the client asks for a smaller one.
const DEFAULT_TABLE_SIZE: usize = 4096;
/// What an entry counts beside its name and its value.
const ENTRY_OVERHEAD: usize = 32;
/// The index of the newest entry of the dynamic table.
const FIRST_DYNAMIC_INDEX: usize = 62;
/// The index of `:status: 200`. The other statuses of the static table follow it.
const STATUS_INDEX: usize = 8;
const STATIC_STATUSES: [u16; 7] = [200, 204, 206, 304, 400, 404, 500];
const CONTENT_LENGTH_INDEX: usize = 28;
/// The Huffman code would save one byte at most on a shorter text.
const MIN_HUFFMAN_LENGTH: usize = 6;
/// The number of chains in which entries are looked up.
const CHAINS: usize = 64;

/// The start of a representation: its first bits, and how many bits of that byte are left for an integer.
#[derive(Clone, Copy)]
struct Prefix(u8, u32);

const INDEXED: Prefix = Prefix(0x80, 7);
const LITERAL_TO_INDEX: Prefix = Prefix(0x40, 6);
const TABLE_SIZE: Prefix = Prefix(0x20, 5);
const LITERAL_NEVER_INDEXED: Prefix = Prefix(0x10, 4);
const LITERAL: Prefix = Prefix(0, 4);
const HUFFMAN_TEXT: Prefix = Prefix(0x80, 7);
const PLAIN_TEXT: Prefix = Prefix(0, 7);

/// The encoder of one connection. The client must get its output in the same order.
pub(super) struct Encoder {
    /// The dynamic table, newest first.
    entries: VecDeque<Entry>,
    size: usize,
    max_size: usize,
    /// The number of the newest entry. They count from 1.
    newest: u64,
    /// The number of the newest entry of each chain, or 0.
    chains: [u64; CHAINS],
}

struct Entry {
    name: HeaderName,
    /// A copy, because a `HeaderValue` may keep the buffer of its upstream.
    value: Box<[u8]>,
    /// The number of the next older entry in its chain.
    older: u64,
}

impl Encoder {
    pub(super) fn new() -> Self {
        Self {
            entries: VecDeque::new(),
            size: 0,
            max_size: DEFAULT_TABLE_SIZE,
            newest: 0,
            chains: [0; CHAINS],
        }
    }

    /// Applies and appends the changes of the table size with which another block begins. Returns its other bytes.
    pub(super) fn copy_size_updates<'b>(
        &mut self,
        mut block: &'b [u8],
        out: &mut Vec<u8>,
    ) -> &'b [u8] {
        while let Some(size) = take_size_update(&mut block) {
            self.max_size = size.min(DEFAULT_TABLE_SIZE);
            self.evict();
            put_integer(TABLE_SIZE, self.max_size, out);
        }
        block
    }

    /// Appends a head, or trailers if there is no status.
    pub(super) fn encode(
        &mut self,
        status: Option<StatusCode>,
        fields: &HeaderMap,
        out: &mut Vec<u8>,
    ) {
        if let Some(status) = status {
            put_status(status, out);
        }
        for (name, value) in fields {
            // Almost every response has it, and it never has an entry.
            if name == CONTENT_LENGTH {
                put_integer(LITERAL, CONTENT_LENGTH_INDEX, out);
                put_text(value.as_bytes(), out);
                continue;
            }
            match self.find(name, value) {
                Some(index) => put_integer(INDEXED, index, out),
                None => self.put_literal(name, value, out),
            }
        }
    }

    /// The index of a field in the dynamic table.
    #[inline]
    fn find(&self, name: &HeaderName, value: &HeaderValue) -> Option<usize> {
        if value.is_sensitive() {
            return None;
        }
        let mut number = self.chains[chain_of(value.as_bytes())];
        loop {
            let age = usize::try_from(self.newest - number).ok()?;
            let entry = self.entries.get(age)?;
            if *entry.value == *value.as_bytes() && entry.name == *name {
                return Some(FIRST_DYNAMIC_INDEX + age);
            }
            number = entry.older;
        }
    }

    #[inline(never)]
    fn put_literal(&mut self, name: &HeaderName, value: &HeaderValue, out: &mut Vec<u8>) {
        let text = name.as_str();
        let name_index = static_index(text).or_else(|| {
            let age = self.entries.iter().position(|entry| entry.name == *name)?;
            Some(FIRST_DYNAMIC_INDEX + age)
        });
        // A large entry would evict most others.
        let is_small = entry_size(name, value.as_bytes()) * 4 <= self.max_size * 3;
        let is_added = is_small && !value.is_sensitive() && is_worth_an_entry(text);
        let prefix = if is_added {
            LITERAL_TO_INDEX
        } else if value.is_sensitive() {
            LITERAL_NEVER_INDEXED
        } else {
            LITERAL
        };
        put_integer(prefix, name_index.unwrap_or(0), out);
        if name_index.is_none() {
            put_text(text.as_bytes(), out);
        }
        put_text(value.as_bytes(), out);
        if is_added {
            self.add(name, value.as_bytes());
        }
    }

    fn add(&mut self, name: &HeaderName, value: &[u8]) {
        self.newest += 1;
        let older = std::mem::replace(&mut self.chains[chain_of(value)], self.newest);
        self.entries.push_front(Entry {
            name: name.clone(),
            value: value.into(),
            older,
        });
        self.size += entry_size(name, value);
        self.evict();
    }

    fn evict(&mut self) {
        while self.size > self.max_size
            && let Some(oldest) = self.entries.pop_back()
        {
            self.size -= entry_size(&oldest.name, &oldest.value);
        }
    }
}

fn entry_size(name: &HeaderName, value: &[u8]) -> usize {
    name.as_str().len() + value.len() + ENTRY_OVERHEAD
}

/// A weak hash is enough, because a table has at most 128 entries.
#[inline]
fn chain_of(value: &[u8]) -> usize {
    let last = value.last().copied().unwrap_or(0);
    (value.len() * 5 + usize::from(last)) % CHAINS
}

/// The other fields rarely repeat, or have secrets that the size of a response must not reveal (RFC 7541 §7.1).
fn is_worth_an_entry(name: &str) -> bool {
    !matches!(
        name,
        "age"
            | "authorization"
            | "cookie"
            | "etag"
            | "if-modified-since"
            | "if-none-match"
            | "location"
            | "set-cookie"
    )
}

/// The index of a name of responses in the static table (RFC 7541, appendix A).
fn static_index(name: &str) -> Option<usize> {
    Some(match name {
        "accept-ranges" => 18,
        "access-control-allow-origin" => 20,
        "age" => 21,
        "allow" => 22,
        "cache-control" => 24,
        "content-disposition" => 25,
        "content-encoding" => 26,
        "content-language" => 27,
        "content-location" => 29,
        "content-range" => 30,
        "content-type" => 31,
        "date" => 33,
        "etag" => 34,
        "expires" => 36,
        "last-modified" => 44,
        "link" => 45,
        "location" => 46,
        "proxy-authenticate" => 48,
        "refresh" => 52,
        "retry-after" => 53,
        "server" => 54,
        "set-cookie" => 55,
        "strict-transport-security" => 56,
        "vary" => 59,
        "via" => 60,
        "www-authenticate" => 61,
        _ => return None,
    })
}

fn put_status(status: StatusCode, out: &mut Vec<u8>) {
    match STATIC_STATUSES.iter().position(|known| status == *known) {
        Some(at) => put_integer(INDEXED, STATUS_INDEX + at, out),
        None => {
            put_integer(LITERAL, STATUS_INDEX, out);
            put_text(status.as_str().as_bytes(), out);
        }
    }
}

#[inline]
fn put_text(text: &[u8], out: &mut Vec<u8>) {
    if text.len() >= MIN_HUFFMAN_LENGTH
        && let Some(length) = huffman::encoded_length(text)
    {
        put_integer(HUFFMAN_TEXT, length, out);
        return huffman::encode(text, out);
    }
    put_integer(PLAIN_TEXT, text.len(), out);
    out.extend_from_slice(text);
}

/// RFC 7541 §5.1.
#[inline(always)]
fn put_integer(Prefix(first_bits, bits): Prefix, value: usize, out: &mut Vec<u8>) {
    let mask = u8::MAX >> (8 - bits);
    let Some(mut rest) = value.checked_sub(mask.into()) else {
        return out.push(first_bits | value as u8);
    };
    out.push(first_bits | mask);
    while rest >= 0x80 {
        out.push(0x80 | rest as u8);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Removes a change of the table size from the start of a block, and returns the new size.
fn take_size_update(block: &mut &[u8]) -> Option<usize> {
    let Prefix(first_bits, bits) = TABLE_SIZE;
    let mask = u8::MAX >> (8 - bits);
    if block.first()? & !mask != first_bits {
        return None;
    }
    let mut size = usize::from(block.split_off_first()? & mask);
    if size < usize::from(mask) {
        return Some(size);
    }
    for shift in [0, 7, 14, 21] {
        let byte = block.split_off_first()?;
        size += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            break;
        }
    }
    Some(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(encoder: &mut Encoder, name: &'static str, value: HeaderValue) -> Vec<u8> {
        let fields = HeaderMap::from_iter([(HeaderName::from_static(name), value)]);
        let mut out = Vec::new();
        encoder.encode(None, &fields, &mut out);
        out
    }

    #[test]
    fn a_repeated_field_takes_one_byte() {
        let mut encoder = Encoder::new();
        let private = HeaderValue::from_static("private");
        // From RFC 7541, appendix C.6.1.
        let first = encoded(&mut encoder, "cache-control", private.clone());
        assert_eq!(first, b"\x58\x85\xae\xc3\x77\x1a\x4b");
        assert_eq!(encoded(&mut encoder, "cache-control", private), [0xbe]);
    }

    #[test]
    fn secrets_stay_out_of_the_table() {
        let mut encoder = Encoder::new();
        let mut secret = HeaderValue::from_static("a=1");
        encoded(&mut encoder, "set-cookie", secret.clone());
        secret.set_sensitive(true);
        assert_eq!(encoded(&mut encoder, "x-key", secret)[0], 0x10);
        assert!(encoder.entries.is_empty());
    }

    #[test]
    fn follows_changes_of_the_table_size() {
        let mut encoder = Encoder::new();
        encoded(&mut encoder, "vary", HeaderValue::from_static("origin"));
        let mut out = Vec::new();
        // 0, and then 1,337.
        let rest = encoder.copy_size_updates(b"\x20\x3f\x9a\x0a\x88", &mut out);
        assert_eq!(rest, [0x88]);
        assert_eq!(out, b"\x20\x3f\x9a\x0a");
        assert_eq!(encoder.max_size, 1337);
        assert!(encoder.entries.is_empty());
    }
}
