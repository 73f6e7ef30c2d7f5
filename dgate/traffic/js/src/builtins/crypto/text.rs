//! Encodes and decodes bytes as text: hex, base64 and base64url (RFC 4648), latin1 and UTF-8.

use crate::engine::text::text;
use data_encoding::{BASE64, BASE64URL_NOPAD, HEXLOWER_PERMISSIVE};
use rquickjs::{Ctx, Exception, Result, Value};
use std::sync::LazyLock;

/// A string encoding supported by `node:crypto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Utf8,
    Hex,
    Base64,
    Base64Url,
    Latin1,
}

impl Encoding {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        const NAMES: [(&str, Encoding); 8] = [
            ("hex", Encoding::Hex),
            ("base64", Encoding::Base64),
            ("base64url", Encoding::Base64Url),
            ("utf8", Encoding::Utf8),
            ("utf-8", Encoding::Utf8),
            ("latin1", Encoding::Latin1),
            ("binary", Encoding::Latin1),
            ("ascii", Encoding::Latin1),
        ];
        let known = NAMES
            .iter()
            .find(|(known, _)| name.eq_ignore_ascii_case(known));
        known.map(|(_, encoding)| *encoding)
    }

    pub(super) fn encode(self, bytes: &[u8]) -> String {
        match self {
            Self::Utf8 => String::from_utf8_lossy(bytes).into_owned(),
            Self::Hex => hex(bytes),
            Self::Base64 => BASE64.encode(bytes),
            Self::Base64Url => base64url(bytes),
            Self::Latin1 => bytes.iter().map(|byte| char::from(*byte)).collect(),
        }
    }

    /// Decodes a string, or returns `None` if it is not valid in this encoding. Base64 accepts both
    /// alphabets, missing padding and line breaks.
    pub(super) fn decode(self, text: String) -> Option<Vec<u8>> {
        match self {
            Self::Utf8 => Some(text.into_bytes()),
            Self::Hex => HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok(),
            Self::Base64 | Self::Base64Url => decode_base64(text),
            Self::Latin1 => Some(text.encode_utf16().map(|unit| unit as u8).collect()),
        }
    }
}

/// Base64url without padding, as in a JWK (RFC 7515, section 2). Like Node.js, it ignores unused
/// trailing bits.
static LENIENT_BASE64URL: LazyLock<data_encoding::Encoding> = LazyLock::new(|| {
    let mut lenient = BASE64URL_NOPAD.specification();
    lenient.check_trailing_bits = false;
    lenient
        .encoding()
        .expect("the specification comes from a valid encoding")
});

pub(super) fn hex(bytes: &[u8]) -> String {
    HEXLOWER_PERMISSIVE.encode(bytes)
}

pub(super) fn base64url(bytes: &[u8]) -> String {
    LENIENT_BASE64URL.encode(bytes)
}

/// Decodes a member of a JWK.
pub(super) fn decode_base64url(text: &str) -> Option<Vec<u8>> {
    LENIENT_BASE64URL.decode(text.as_bytes()).ok()
}

fn decode_base64(mut text: String) -> Option<Vec<u8>> {
    text.retain(|c| !matches!(c, ' ' | '\n' | '\r' | '\t'));
    text.truncate(text.trim_end_matches('=').len());
    let mut text = text.into_bytes();
    for byte in &mut text {
        match byte {
            b'+' => *byte = b'-',
            b'/' => *byte = b'_',
            _ => {}
        }
    }
    LENIENT_BASE64URL.decode(&text).ok()
}

/// Converts a JavaScript string to a Rust string. Throws a `TypeError` for any other value.
pub(super) fn string<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<String> {
    let Some(string) = value.as_string() else {
        return Err(Exception::throw_type(ctx, "a string is expected"));
    };
    text(string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_base64_as_in_rfc_4648() {
        let vectors = [
            "", "Zg==", "Zm8=", "Zm9v", "Zm9vYg==", "Zm9vYmE=", "Zm9vYmFy",
        ];
        for (len, text) in vectors.iter().enumerate() {
            let bytes = &b"foobar"[..len];
            assert_eq!(Encoding::Base64.encode(bytes), *text);
            assert_eq!(base64url(bytes), text.trim_end_matches('='));
            assert_eq!(Encoding::Base64.decode((*text).into()).unwrap(), bytes);
            assert_eq!(decode_base64url(text.trim_end_matches('=')).unwrap(), bytes);
        }
        assert_eq!(base64url(&[0xfb, 0xff]), "-_8");
        assert_eq!(
            Encoding::Base64.decode("+/\n8=".into()).unwrap(),
            [0xfb, 0xff]
        );
        for bad in ["Zg==", "Zg", "Z", "+_8", "Zm9v\n", "é"] {
            assert_eq!(decode_base64url(bad).is_some(), bad == "Zg", "{bad}");
        }
        assert!(Encoding::Base64.decode("Zg==Zg".into()).is_none());
    }

    #[test]
    fn base64_ignores_spaces_padding_and_unused_bits() {
        for text in ["Zg", "Zh", "Zg=", "Z g=\r\n==\t"] {
            assert_eq!(
                Encoding::Base64.decode(text.into()).unwrap(),
                b"f",
                "{text}"
            );
        }
        assert_eq!(Encoding::Base64.decode("+_8".into()).unwrap(), [0xfb, 0xff]);
        assert_eq!(decode_base64url("Zh").unwrap(), b"f");
        for bad in ["Z=", "=Zg", "Zg\x0c"] {
            assert!(Encoding::Base64.decode(bad.into()).is_none(), "{bad}");
        }
    }

    #[test]
    fn decodes_hex_in_both_cases_and_whole_bytes() {
        assert_eq!(
            Encoding::Hex.decode("00fFA0".into()).unwrap(),
            [0, 0xff, 0xa0]
        );
        assert_eq!(hex(&[0, 0xff, 0xa0]), "00ffa0");
        for bad in ["0", "0g", "é"] {
            assert!(Encoding::Hex.decode(bad.into()).is_none());
        }
    }
}
