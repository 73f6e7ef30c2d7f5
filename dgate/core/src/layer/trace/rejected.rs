//! Extracts access log fields, on a best-effort basis, from a request head that the HTTP parser
//! rejected.

use super::access::{Head, without_query};
use http::{Method, Version};

/// Extracts the request line, `Host` and `User-Agent`. The input may be incomplete or not HTTP at
/// all.
pub(super) fn read(bytes: &[u8]) -> Head<'_> {
    let mut head = Head::default();
    let mut lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let mut words = lines.next().unwrap_or_default().split(|byte| *byte == b' ');
    let method = words.next().unwrap_or_default();
    let Some(target) = words.next() else {
        return head;
    };
    // Log only origin-form targets, because other forms may contain credentials.
    if Method::from_bytes(method).is_err() || !target.starts_with(b"/") {
        return head;
    }
    head.method = method;
    head.path = without_query(target);
    head.version = match words.next_back() {
        Some(b"HTTP/1.0") => Some(Version::HTTP_10),
        Some(b"HTTP/1.1") => Some(Version::HTTP_11),
        _ => None,
    };
    for line in lines.take_while(|line| !line.is_empty()) {
        let value = |name: &[u8]| {
            let (start, rest) = line.split_at_checked(name.len())?;
            start.eq_ignore_ascii_case(name).then(|| rest.trim_ascii())
        };
        head.host = value(b"host:").unwrap_or(head.host);
        head.user_agent = value(b"user-agent:").unwrap_or(head.user_agent);
    }
    head
}
