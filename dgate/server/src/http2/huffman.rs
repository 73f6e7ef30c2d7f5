//! The Huffman code of HPACK and QPACK (RFC 7541, appendix B), as far as usual text needs it.

/// The visible characters, in the order of their Huffman codes (RFC 7541, appendix B). Each entry has the length of its
/// codes in bits. The codes of one length are consecutive numbers, and the next length continues them.
pub(crate) const HUFFMAN_CODES: [(u32, &[u8]); 11] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\\\xc3\xd0"),
];

#[derive(Clone, Copy)]
struct Code {
    value: u32,
    /// 0 for a byte that is not in [`HUFFMAN_CODES`].
    bits: u32,
}

static CODE_OF_BYTE: [Code; 256] = {
    let mut table = [Code { value: 0, bits: 0 }; 256];
    let mut next = Code { value: 0, bits: 0 };
    let mut group = 0;
    while group < HUFFMAN_CODES.len() {
        let (bits, bytes) = HUFFMAN_CODES[group];
        next.value <<= bits - next.bits;
        next.bits = bits;
        let mut at = 0;
        while at < bytes.len() {
            table[bytes[at] as usize] = next;
            next.value += 1;
            at += 1;
        }
        group += 1;
    }
    table
};

/// The length of the encoded text in bytes. `None` if it has a rare byte, or would not become shorter.
pub(super) fn encoded_length(text: &[u8]) -> Option<usize> {
    let mut bits = 0;
    for byte in text {
        match CODE_OF_BYTE[usize::from(*byte)].bits {
            0 => return None,
            more => bits += more as usize,
        }
    }
    let length = bits.div_ceil(8);
    (length < text.len()).then_some(length)
}

/// Appends a text that has an [`encoded_length`].
pub(super) fn encode(text: &[u8], out: &mut Vec<u8>) {
    let mut unwritten = 0_u64;
    let mut bits = 0;
    for byte in text {
        let code = CODE_OF_BYTE[usize::from(*byte)];
        unwritten = unwritten << code.bits | u64::from(code.value);
        bits += code.bits;
        while bits >= 8 {
            bits -= 8;
            out.push((unwritten >> bits) as u8);
        }
    }
    // The last byte is filled with ones.
    if bits > 0 {
        out.push((unwritten << (8 - bits)) as u8 | u8::MAX >> bits);
    }
}
