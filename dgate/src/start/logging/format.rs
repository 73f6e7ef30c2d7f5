//! Formats access records as `tracing_subscriber` formats all other lines, as text or JSON.

use dgate_core::layer::trace::access::{AccessRecord, Value};
use std::io::Write;
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;

/// Writes the lines of access records. Results of writes are ignored, because writing to a vector cannot fail.
pub(super) struct Format {
    json: bool,
    /// The second of the last line, and its text.
    second: Option<u64>,
    date: String,
}

impl Format {
    pub(super) fn new(json: bool) -> Self {
        Self {
            json,
            second: None,
            date: String::new(),
        }
    }

    pub(super) fn line(&mut self, out: &mut Vec<u8>, time: SystemTime, record: &AccessRecord) {
        if self.json {
            out.extend_from_slice(br#"{"timestamp":""#);
            self.time(out, time);
            out.extend_from_slice(br#"","level":"INFO","message":"#);
            self.value(out, Value::Text(AccessRecord::MESSAGE));
            record.fields(|name, value| {
                out.extend_from_slice(b",\"");
                out.extend_from_slice(name.as_bytes());
                out.extend_from_slice(b"\":");
                self.value(out, value);
            });
            out.extend_from_slice(br#","target":"dgate::access"}"#);
        } else {
            self.time(out, time);
            out.extend_from_slice(b"  INFO dgate::access: ");
            out.extend_from_slice(AccessRecord::MESSAGE.as_bytes());
            record.fields(|name, value| {
                out.push(b' ');
                out.extend_from_slice(name.as_bytes());
                out.push(b'=');
                self.value(out, value);
            });
        }
        out.push(b'\n');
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

    fn value(&self, out: &mut Vec<u8>, value: Value<'_>) {
        match value {
            Value::Text(text) if is_plain(text) => {
                out.push(b'"');
                out.extend_from_slice(text.as_bytes());
                out.push(b'"');
            }
            Value::Text(text) if self.json => _ = serde_json::to_writer(out, text),
            Value::Text(text) => _ = write!(out, "{text:?}"),
            Value::Number(value) => number(out, value),
            Value::Thousandths(value) => {
                number(out, value / 1000);
                out.push(b'.');
                let places = digits::<3>(value);
                let last = places.iter().rposition(|digit| *digit != b'0');
                out.extend_from_slice(&places[..=last.unwrap_or(0)]);
            }
            Value::Address(ip) if self.json => {
                out.push(b'"');
                address(out, ip);
                out.push(b'"');
            }
            Value::Address(ip) => address(out, ip),
        }
    }
}

/// Whether neither format escapes a character of the text. The loop has no early exit, so that it is vectorized.
fn is_plain(text: &str) -> bool {
    let plain = |b: u8| (b' '..=b'~').contains(&b) & (b != b'"') & (b != b'\\');
    text.bytes().fold(true, |all, b| all & plain(b))
}

fn number(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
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

fn address(out: &mut Vec<u8>, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => {
            for octet in ip.octets() {
                number(out, octet.into());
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
            Format::new(false).value(&mut out, Value::Thousandths(micros));
            assert_eq!(out, format!("{:?}", micros as f64 / 1000.0).into_bytes());
        }
    }
}
