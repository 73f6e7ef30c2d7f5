//! Parses the `grpc-timeout` header and propagates the resulting deadline to upstreams.

use http::{HeaderMap, HeaderName, HeaderValue};
use std::time::Duration;
use tokio::time::Instant;

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// Longer timeouts are treated as unlimited.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);
/// The header allows at most eight digits.
const MAX_COUNT: u128 = 99_999_999;
/// The minimum margin for `Deadline::is_nearly_expired`, because servers' coarse timers can fire
/// early.
const MIN_MARGIN: Duration = Duration::from_millis(5);

/// A gRPC call's deadline, stored in the request extensions. In the response extensions, it
/// indicates that the body is terminated at the deadline.
#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    pub(crate) at: Instant,
    pub(crate) timeout: Duration,
}

impl Deadline {
    /// Parses `grpc-timeout`. Returns `None` if the header is missing or invalid, leaving an
    /// invalid value for the upstream to handle.
    pub(crate) fn requested_timeout(headers: &HeaderMap) -> Option<Duration> {
        parse(headers.get(GRPC_TIMEOUT)?.as_bytes())
    }

    /// Whether at most a tenth of the timeout remains. Servers abort calls shortly before the
    /// deadline, with a variety of errors.
    pub(crate) fn is_nearly_expired(self) -> bool {
        self.remaining() <= MIN_MARGIN.max(self.timeout / 10)
    }

    /// Reduces the request's `grpc-timeout` to the remaining time.
    pub(crate) fn propagate(self, headers: &mut HeaderMap) {
        let remaining = self.remaining();
        if Self::requested_timeout(headers).is_some_and(|requested| requested > remaining) {
            headers.insert(GRPC_TIMEOUT, format(remaining));
        }
    }

    fn remaining(self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }
}

/// Parses a number with a unit, such as `300m`.
fn parse(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    let count = std::str::from_utf8(digits).ok()?.parse().ok()?;
    let timeout = unit.checked_mul(count)?;
    (timeout <= MAX_TIMEOUT).then_some(timeout)
}

/// Formats a timeout in the most precise unit that fits in eight digits. The protocol does not
/// allow zero.
fn format(timeout: Duration) -> HeaderValue {
    let text = if timeout.as_micros() <= MAX_COUNT {
        format!("{}u", timeout.as_micros().max(1))
    } else if timeout.as_millis() <= MAX_COUNT {
        format!("{}m", timeout.as_millis())
    } else {
        format!("{}S", timeout.as_secs())
    };
    HeaderValue::try_from(text).expect("digits and a letter are a valid header value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn passes_on_the_time_that_is_left() {
        for (sent, spent_millis, passed_on) in [
            ("2S", 500, "1500000u"),
            ("2S", 0, "2S"),
            ("2S", 3000, "1u"),
            ("1H", 1, "3599999m"),
            ("8760H", 1000, "31535999S"),
        ] {
            let mut headers =
                HeaderMap::from_iter([(GRPC_TIMEOUT, HeaderValue::from_static(sent))]);
            let timeout = Deadline::requested_timeout(&headers).expect("a valid timeout");
            let at = Instant::now() + timeout;
            tokio::time::advance(Duration::from_millis(spent_millis)).await;
            Deadline { at, timeout }.propagate(&mut headers);
            assert_eq!(headers[GRPC_TIMEOUT], passed_on);
        }
    }
}
