//! A JSON tokenizer (RFC 8259) for `json.rs`. It reports no error details, because QuickJS parses
//! invalid input again.
//!
//! A serde visitor takes twice as many instructions. `builtins/web/fuzz.rs` compares this tokenizer
//! with serde_json.
//!
//! ```ignore
//! let mut reader = JsonReader::new("[1]");
//! assert!(matches!(reader.token(), Some(Token::Array)));
//! assert_eq!(reader.has_item(true), Some(true));
//! ```

use std::borrow::Cow;

/// Integers with at most this number of digits are exact in an `f64`.
const MAX_EXACT_DIGITS: usize = 15;

/// Whether a byte may appear unescaped in a string.
static IS_LITERAL: [bool; 256] = {
    let mut is_literal = [false; 256];
    let mut byte = b' ' as usize;
    while byte < 256 {
        is_literal[byte] = !matches!(byte as u8, b'"' | b'\\');
        byte += 1;
    }
    is_literal
};

/// A value, or the start of one.
pub(crate) enum Token<'t> {
    Null,
    Bool(bool),
    Number(f64),
    String(Cow<'t, str>),
    /// Continue with [`JsonReader::has_item`].
    Array,
    /// Continue with [`JsonReader::has_member`].
    Object,
}

/// A cursor over JSON input. Its methods return `None` for invalid JSON and for escaped lone
/// surrogates.
pub(crate) struct JsonReader<'t> {
    text: &'t str,
    position: usize,
}

impl<'t> JsonReader<'t> {
    pub(crate) fn new(text: &'t str) -> Self {
        Self { text, position: 0 }
    }

    /// Reads the next value, or its opening bracket.
    #[inline(always)]
    pub(crate) fn token(&mut self) -> Option<Token<'t>> {
        match self.skip_whitespace()? {
            b'"' => self.string().map(Token::String),
            b'[' => self.word("[", Token::Array),
            b'{' => self.word("{", Token::Object),
            b'n' => self.word("null", Token::Null),
            b't' => self.word("true", Token::Bool(true)),
            b'f' => self.word("false", Token::Bool(false)),
            _ => self.number().map(Token::Number),
        }
    }

    /// Whether an array has another item. Reads the comma before it, or the closing bracket.
    #[inline]
    pub(crate) fn has_item(&mut self, is_first: bool) -> Option<bool> {
        self.continues(is_first, b']')
    }

    /// Like [`Self::has_item`], for an object. Continue with [`Self::key`].
    #[inline]
    pub(crate) fn has_member(&mut self, is_first: bool) -> Option<bool> {
        self.continues(is_first, b'}')
    }

    /// Reads a key and its colon.
    #[inline]
    pub(crate) fn key(&mut self) -> Option<Cow<'t, str>> {
        if self.skip_whitespace()? != b'"' {
            return None;
        }
        let key = self.string()?;
        self.skip_whitespace()?;
        self.skip(b':').then_some(key)
    }

    /// Whether only whitespace is left.
    pub(crate) fn is_at_end(&mut self) -> bool {
        self.skip_whitespace().is_none()
    }

    #[inline]
    fn continues(&mut self, is_first: bool, closing: u8) -> Option<bool> {
        self.skip_whitespace()?;
        if self.skip(closing) {
            return Some(false);
        }
        (is_first || self.skip(b',')).then_some(true)
    }

    #[inline]
    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.position).copied()
    }

    /// Consumes `byte` if it is next.
    #[inline]
    fn skip(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.position += usize::from(is_next);
        is_next
    }

    /// Skips whitespace and peeks at the next byte.
    #[inline]
    fn skip_whitespace(&mut self) -> Option<u8> {
        loop {
            match self.peek()? {
                b' ' | b'\t' | b'\n' | b'\r' => self.position += 1,
                byte => return Some(byte),
            }
        }
    }

    #[inline]
    fn word(&mut self, word: &str, token: Token<'t>) -> Option<Token<'t>> {
        let rest = self.text.as_bytes().get(self.position..)?;
        self.position += word.len();
        rest.starts_with(word.as_bytes()).then_some(token)
    }

    /// Reads a string from its opening quote.
    #[inline(always)]
    fn string(&mut self) -> Option<Cow<'t, str>> {
        let start = self.position + 1;
        let end = start + literal_length(self.text.as_bytes().get(start..)?);
        if self.text.as_bytes().get(end) != Some(&b'"') {
            return self.escaped_string().map(Cow::Owned);
        }
        self.position = end + 1;
        self.text.get(start..end).map(Cow::Borrowed)
    }

    #[inline(never)]
    fn escaped_string(&mut self) -> Option<String> {
        let rest = self.text.get(self.position..)?;
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        let string = strings.next()?.ok()?;
        self.position += strings.byte_offset();
        Some(string)
    }

    fn number(&mut self) -> Option<f64> {
        let start = self.position;
        let sign = if self.skip(b'-') { -1.0 } else { 1.0 };
        let integer_digits = self.digits()?;
        if matches!(integer_digits, [b'0', _, ..]) {
            return None;
        }
        let integer_end = self.position;
        if self.skip(b'.') {
            self.digits()?;
        }
        if self.skip(b'e') || self.skip(b'E') {
            if !self.skip(b'+') {
                self.skip(b'-');
            }
            self.digits()?;
        }
        if self.position > integer_end || integer_digits.len() > MAX_EXACT_DIGITS {
            return self.text.get(start..self.position)?.parse().ok();
        }
        Some(
            sign * integer_digits.iter().fold(0, |number: i64, digit: &u8| {
                number * 10 + i64::from(digit - b'0')
            }) as f64,
        )
    }

    /// Reads one or more digits.
    #[inline]
    fn digits(&mut self) -> Option<&'t [u8]> {
        let rest = self.text.as_bytes().get(self.position..)?;
        let count = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.position += count;
        (count > 0).then(|| &rest[..count])
    }
}

/// Returns the length of the prefix that contains no quote, backslash or control character.
#[inline]
fn literal_length(bytes: &[u8]) -> usize {
    let is_special = |byte: &u8| !IS_LITERAL[usize::from(*byte)];
    // The compiler unrolls the search in a chunk, which halves its cost.
    let (chunks, rest) = bytes.as_chunks::<8>();
    for (index, chunk) in chunks.iter().enumerate() {
        if let Some(position) = chunk.iter().position(is_special) {
            return index * 8 + position;
        }
    }
    chunks.len() * 8 + rest.iter().position(is_special).unwrap_or(rest.len())
}
