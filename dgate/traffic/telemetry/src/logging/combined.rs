//! Writes access records in the Apache and nginx "combined" log format:
//!
//! ```text
//! 203.0.113.7 - alice [31/Jan/2026:12:00:00 +0000] "GET /orders HTTP/1.1" 200 512 "-" "curl/8.5.0"
//! ```

use dgate_core::layer::trace::access::{AccessRecord, Text};
use std::io::Write;
use std::net::Ipv4Addr;
use std::time::SystemTime;
use time::OffsetDateTime;

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];
/// Field length limits. Together they keep a line below 4 KiB, because GoAccess splits longer
/// lines.
const MAX_PATH: usize = 2048;
const MAX_HEADER: usize = 768;
const MAX_NAME: usize = 128;

/// Appends the line. Writing to a vector cannot fail.
pub(super) fn write(out: &mut Vec<u8>, time: SystemTime, record: &AccessRecord) {
    // Parsers of this format reject lines without an IP address.
    let client = record.client().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    _ = write!(out, "{client} - ");
    text(out, record.raw(Text::Consumer), MAX_NAME, false);
    let time = OffsetDateTime::from(time);
    let (year, month, day) = time.to_calendar_date();
    let month = MONTHS[month as usize - 1];
    let (hour, minute, second) = time.to_hms();
    _ = write!(
        out,
        " [{day:02}/{month}/{year}:{hour:02}:{minute:02}:{second:02} +0000] \""
    );
    text(out, record.raw(Text::Method), MAX_NAME, false);
    if record.raw(Text::Method).is_some() {
        out.push(b' ');
        text(out, record.raw(Text::Path), MAX_PATH, false);
        // The head of a rejected request may end before its version.
        _ = write!(out, " {}", record.protocol().unwrap_or("HTTP/1.1"));
    }
    _ = write!(out, "\" {} {} \"", record.status(), record.bytes());
    text(out, record.raw(Text::Referer), MAX_HEADER, true);
    out.extend_from_slice(b"\" \"");
    text(out, record.raw(Text::UserAgent), MAX_HEADER, true);
    out.push(b'"');
    if let Some(result) = record.cache() {
        _ = write!(out, " cache={result}");
    }
    out.push(b'\n');
}

/// Writes a value with nginx-style escaping, or `-` if it is absent.
fn text(out: &mut Vec<u8>, text: Option<&[u8]>, max_bytes: usize, keep_spaces: bool) {
    let end = out.len() + max_bytes;
    for &byte in text.unwrap_or(b"-") {
        if out.len() >= end {
            return out.extend_from_slice(b"...");
        }
        match byte {
            b' ' if keep_spaces => out.push(byte),
            b'!'..=b'~' if byte != b'"' && byte != b'\\' => out.push(byte),
            _ => _ = write!(out, "\\x{byte:02X}"),
        }
    }
}
