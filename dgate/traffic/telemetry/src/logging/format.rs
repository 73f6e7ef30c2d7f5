//! Formats access records.
//!
//! Most records are short and need no escaping. In the text and JSON formats, these take a fast
//! path that produces the same output as [`Style::write`] several times faster.

use super::line::Style;
use super::record::Record;
use super::{brief, combined};
use dgate_core::layer::trace::access::{AccessRecord, Value, Visitor};
use dgate_model::config::LogFormat;
use std::io::Write;
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;

/// The maximum total string size for the fast path, chosen so that the line never needs truncating.
const MAX_FAST_PATH_BYTES: usize = 6 << 10;

/// Writes the lines of access records. Results of writes are ignored, because writing to a vector
/// cannot fail.
pub(super) struct AccessFormatter {
    style: Style,
    /// The Unix second for which `date` caches the formatted timestamp.
    second: Option<u64>,
    date: String,
}

impl AccessFormatter {
    pub(super) fn new(style: Style) -> Self {
        Self {
            style,
            second: None,
            date: String::new(),
        }
    }

    pub(super) fn line(&mut self, out: &mut Vec<u8>, time: SystemTime, record: &AccessRecord) {
        let strings = record.all_texts();
        let use_fast_path = strings.len() <= MAX_FAST_PATH_BYTES
            && needs_no_escaping(strings)
            && record.added().len() == 0;
        match self.style.format {
            LogFormat::Combined => combined::write(out, time, record),
            _ if self.style.is_compact => {
                brief::write(self.style, out, Record::from_access(time, record), None);
            }
            LogFormat::Json if use_fast_path => {
                out.extend_from_slice(br#"{"timestamp":""#);
                self.time(out, time);
                out.extend_from_slice(br#"","level":"INFO","severity":"INFO","message":""#);
                out.extend_from_slice(AccessRecord::MESSAGE.as_bytes());
                out.push(b'"');
                record.fields(&mut UnescapedWriter::<true>(out));
                out.extend_from_slice(b",\"target\":\"dgate::access\"}\n");
            }
            LogFormat::Text if use_fast_path && !self.style.color => {
                self.time(out, time);
                out.extend_from_slice(b"  INFO dgate::access: ");
                out.extend_from_slice(AccessRecord::MESSAGE.as_bytes());
                record.fields(&mut UnescapedWriter::<false>(out));
                out.push(b'\n');
            }
            _ => self.style.write(out, &Record::from_access(time, record)),
        }
    }

    fn time(&mut self, out: &mut Vec<u8>, time: SystemTime) {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        if self.second != Some(since.as_secs()) {
            self.second = Some(since.as_secs());
            let time = OffsetDateTime::from(time);
            let (hour, minute, second) = time.to_hms();
            self.date = format!("{}T{hour:02}:{minute:02}:{second:02}.", time.date());
        }
        out.extend_from_slice(self.date.as_bytes());
        out.extend_from_slice(&digits::<6>(since.subsec_micros().into()));
        out.push(b'Z');
    }
}

/// Writes fields that have nothing to escape, as JSON or as text.
struct UnescapedWriter<'a, const JSON: bool>(&'a mut Vec<u8>);

impl<const JSON: bool> Visitor for UnescapedWriter<'_, JSON> {
    #[inline(always)]
    fn field(&mut self, name: &'static str, value: Value<'_>) {
        let out = &mut *self.0;
        let quoted = matches!(value, Value::Text(_)) || JSON && matches!(value, Value::Address(_));
        let (before, after): (&[u8], &[u8]) = match (JSON, quoted) {
            (true, true) => (b",\"", b"\":\""),
            (true, false) => (b",\"", b"\":"),
            (false, true) => (b" ", b"=\""),
            (false, false) => (b" ", b"="),
        };
        // Assemble the separator and name on the stack, in a buffer that fits the longest field
        // name. After inlining, they become one constant, so the vector needs only one capacity
        // check.
        let mut start = [0; 32];
        let name_start = before.len();
        let name_end = before.len() + name.len();
        start[..name_start].copy_from_slice(before);
        start[name_start..name_end].copy_from_slice(name.as_bytes());
        start[name_end..name_end + after.len()].copy_from_slice(after);
        out.extend_from_slice(&start[..name_end + after.len()]);
        match value {
            Value::Text(text) => out.extend_from_slice(text),
            Value::Number(value) => write_number(out, value),
            Value::Thousandths(value) => write_thousandths(out, value),
            Value::Address(ip) => write_address(out, ip),
        }
        if quoted {
            out.push(b'"');
        }
    }
}

/// Whether the string can be written unescaped in both the text and JSON formats. The loop has no
/// early exit, so that the compiler can vectorize it.
fn needs_no_escaping(text: &[u8]) -> bool {
    let is_safe_byte = |b: u8| (b' '..=b'~').contains(&b) & (b != b'"') & (b != b'\\');
    text.iter().fold(true, |all, b| all & is_safe_byte(*b))
}

/// Writes `value / 1000` with one to three decimal places, such as `1.5` for 1500.
fn write_thousandths(out: &mut Vec<u8>, value: u64) {
    write_number(out, value / 1000);
    let [first, second, third] = digits::<3>(value);
    out.extend_from_slice(&[b'.', first, second, third]);
    let zeros = usize::from(third == b'0') + usize::from(third == b'0' && second == b'0');
    out.truncate(out.len() - zeros);
}

fn write_number(out: &mut Vec<u8>, value: u64) {
    match value {
        0..10 => out.push(b'0' + value as u8),
        _ => out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes()),
    }
}

/// The last `N` decimal digits.
fn digits<const N: usize>(mut value: u64) -> [u8; N] {
    let mut digits = [b'0'; N];
    for digit in digits.iter_mut().rev() {
        *digit += (value % 10) as u8;
        value /= 10;
    }
    digits
}

fn write_address(out: &mut Vec<u8>, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => {
            for octet in ip.octets() {
                write_number(out, octet.into());
                out.push(b'.');
            }
            out.pop();
        }
        IpAddr::V6(ip) => _ = write!(out, "{ip}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_look_like_floats() {
        for micros in (0..2100).chain([86_400_000_001]) {
            let mut out = Vec::new();
            write_thousandths(&mut out, micros);
            assert_eq!(out, format!("{:?}", micros as f64 / 1000.0).into_bytes());
        }
    }
}
