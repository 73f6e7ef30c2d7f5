//! Translates Traefik's `ratelimit`, `inflightreq` and `retry` middlewares. Each function consumes
//! the options it supports and leaves the rest for the caller to report.

use super::options::Options;
use crate::resource::plugin;
use serde_json::{Value, json};
use std::time::Duration;

/// The maximum number of retries that the gateway accepts.
const MAX_RETRIES: u32 = 100;

/// Returns the `rate-limit` plugin, or `None` if the rate is unlimited. Routes with the same `zone`
/// share counters.
pub(super) fn rate_limit(options: &mut Options, zone: &str) -> Result<Option<Value>, String> {
    let average: u64 = options.take_number("average")?.unwrap_or(0);
    let burst: u64 = options.take_number("burst")?.unwrap_or(1);
    let period = options
        .take_duration("period")?
        .unwrap_or(Duration::from_secs(1));
    let config = json!({
        "limit": average,
        "burst": burst.max(1),
        "window": milliseconds(period),
        "by": source(options, "client_ip")?,
        "zone": zone,
    });
    Ok((average > 0).then(|| plugin("rate-limit", config)))
}

pub(super) fn concurrency_limit(options: &mut Options) -> Result<Value, String> {
    let amount: u32 = options
        .take_number("amount")?
        .ok_or("`amount` is missing")?;
    let config = json!({"max_inflight": amount, "by": source(options, "header:Host")?});
    Ok(plugin("concurrency-limit", config))
}

/// Returns a service's `retry` setting. Unlike DGate, Traefik includes the first attempt in
/// `attempts`.
pub(super) fn retry(options: &mut Options) -> Result<Value, String> {
    let attempts: u32 = options
        .take_number("attempts")?
        .ok_or("`attempts` is missing")?;
    let mut retry = json!({"attempts": attempts.saturating_sub(1).min(MAX_RETRIES)});
    if let Some(interval) = options.take_duration("initialinterval")? {
        let longest = milliseconds(interval.saturating_mul(2));
        retry["backoff"] = json!({"base": longest, "max": longest});
    }
    Ok(retry)
}

/// Returns the key that a limit groups requests by. The gateway's `proxy.trusted_proxies` replaces
/// the `ipstrategy` options.
fn source(options: &mut Options, default: &str) -> Result<String, String> {
    if let Some(header) = options.take("sourcecriterion.requestheadername") {
        http::HeaderName::try_from(&header)
            .map_err(|_| "`requestheadername` is not a valid header name")?;
        return Ok(format!("header:{header}"));
    }
    if options.take_flag("sourcecriterion.requesthost")? == Some(true) {
        return Ok("header:Host".to_owned());
    }
    let by_address = options
        .names()
        .any(|name| name.starts_with("sourcecriterion.ipstrategy"));
    Ok(if by_address { "client_ip" } else { default }.to_owned())
}

fn milliseconds(time: Duration) -> String {
    format!("{}ms", time.as_millis().max(1))
}
