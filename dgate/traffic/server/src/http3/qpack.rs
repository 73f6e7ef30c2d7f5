//! A minimal QPACK decoder that yields a HEADERS frame's field lines in order (RFC 9204 §4.5), for
//! validation in `fields.rs`.
//!
//! h3 also decodes the frame, but discards duplicate pseudo-headers and their positions. The
//! gateway disables the dynamic table, so each line is a literal or a static table reference.

/// The printable characters in Huffman code order (RFC 7541, appendix B), grouped by code length in
/// bits. The code is canonical, so codes of one length are consecutive and the next length
/// continues from them.
const HUFFMAN_CODES: [(u32, &[u8]); 11] = [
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
/// The longer codes, as pairs of length and count. They encode control characters and non-ASCII
/// bytes.
const OTHER_CODES: [(u32, usize); 10] = [
    (20, 8),
    (21, 13),
    (22, 26),
    (23, 29),
    (24, 12),
    (25, 4),
    (26, 15),
    (27, 19),
    (28, 29),
    (30, 4),
];
/// The placeholder returned for any of the [`OTHER_CODES`].
const OTHER: u8 = 0xff;

/// A header or a trailer.
pub(super) struct FieldLine<'a> {
    /// Empty for static table entries other than pseudo-headers.
    pub(super) name: FieldString<'a>,
    /// `None` if the value comes from the static table.
    pub(super) value: Option<FieldString<'a>>,
}

/// Iterates over a field section. It stops at an invalid line, for which h3 closes the connection.
pub(super) struct FieldLines<'a>(&'a [u8]);

impl<'a> FieldLines<'a> {
    /// Skips the section prefix (Required Insert Count and Base). Returns `None` if the prefix is
    /// invalid.
    pub(super) fn new(section: &'a [u8]) -> Option<Self> {
        let mut lines = Self(section);
        lines.integer(8)?;
        lines.integer(7)?;
        Some(lines)
    }

    /// Reads an integer that begins in the lowest `bits` of the next byte (RFC 7541 §5.1).
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let mask = u8::MAX >> (8 - bits);
        let first = self.0.split_off_first()? & mask;
        let mut value = u128::from(first);
        if first < mask {
            return Some(first.into());
        }
        for shift in (0..=63).step_by(7) {
            let byte = self.0.split_off_first()?;
            value += u128::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return value.try_into().ok();
            }
        }
        None
    }

    /// Reads a string whose length starts in the lowest `bits` of the next byte. The next higher
    /// bit is the Huffman flag.
    fn string(&mut self, bits: u32) -> Option<FieldString<'a>> {
        let is_huffman = self.0.first()? & (1 << bits) != 0;
        let length = self.integer(bits)?;
        Some(FieldString::new(self.0.split_off(..length)?, is_huffman))
    }
}

impl<'a> Iterator for FieldLines<'a> {
    type Item = FieldLine<'a>;

    fn next(&mut self) -> Option<FieldLine<'a>> {
        let name = match self.0.first()? >> 4 {
            // An indexed field line from the static table (§4.5.2).
            0b1100..=0b1111 => {
                let name = static_name(self.integer(6)?);
                return Some(FieldLine { name, value: None });
            }
            // A literal value with a name from the static table (§4.5.4).
            0b0101 | 0b0111 => static_name(self.integer(4)?),
            // A literal name and value (§4.5.6).
            0b0010 | 0b0011 => self.string(3)?,
            // A reference to the dynamic table.
            _ => return None,
        };
        let value = Some(self.string(7)?);
        Some(FieldLine { name, value })
    }
}

/// The name of a pseudo-header in the static table (RFC 9204, appendix A).
fn static_name(index: usize) -> FieldString<'static> {
    let name = match index {
        0 => ":authority",
        1 => ":path",
        15..=21 => ":method",
        22 | 23 => ":scheme",
        24..=28 | 63..=71 => ":status",
        _ => "",
    };
    FieldString::new(name.as_bytes(), false)
}

/// Lazily decodes the bytes of a field name or value.
#[derive(Clone)]
pub(super) struct FieldString<'a> {
    unread: &'a [u8],
    is_huffman: bool,
    /// Undecoded bits, aligned to the most significant bit.
    bits: u64,
    bit_count: u32,
}

impl<'a> FieldString<'a> {
    fn new(bytes: &'a [u8], is_huffman: bool) -> Self {
        Self {
            unread: bytes,
            is_huffman,
            bits: 0,
            bit_count: 0,
        }
    }

    /// The next character and the length of its code.
    fn peek_code(&self) -> Option<(u8, u32)> {
        // The first code of the current length, aligned to the most significant bit.
        let mut first = 0_u64;
        let mut position_among = |length: u32, count: usize| {
            let position = ((self.bits - first) >> (64 - length)) as usize;
            first = first.wrapping_add((count as u64) << (64 - length));
            (position < count).then_some(position)
        };
        for (length, characters) in HUFFMAN_CODES {
            if let Some(position) = position_among(length, characters.len()) {
                return Some((characters[position], length));
            }
        }
        for (length, count) in OTHER_CODES {
            if position_among(length, count).is_some() {
                return Some((OTHER, length));
            }
        }
        None
    }
}

impl Iterator for FieldString<'_> {
    type Item = u8;

    fn next(&mut self) -> Option<u8> {
        if !self.is_huffman {
            return self.unread.split_off_first().copied();
        }
        // Refill the 64-bit buffer while it has room for another byte.
        while self.bit_count <= 56
            && let Some(byte) = self.unread.split_off_first()
        {
            self.bits |= u64::from(*byte) << (56 - self.bit_count);
            self.bit_count += 8;
        }
        let (character, length) = self.peek_code()?;
        // Trailing padding is only a prefix of a code, so the subtraction fails and ends the
        // string.
        self.bit_count = self.bit_count.checked_sub(length)?;
        self.bits <<= length;
        Some(character)
    }
}
