//! Warns about settings that cannot have an effect.

use crate::config::CacheConfig;
use crate::policy::is_request_specific;
use dgate_core::Setup;
use dgate_core::plugin::Fact;
use dgate_core::units::Statuses;
use http::StatusCode;

const NEVER_STORED: &str = "responses with 1xx, 206, 304, 412 and 416 are never stored";

pub(crate) fn report(config: &CacheConfig, setup: &Setup) {
    report_lifetimes(config, setup);
    report_names(config, setup);
    report_ignored_headers(config, setup);
    report_authentication(config, setup);
    let has_custom_max_body = config.max_body != CacheConfig::default().max_body;
    if has_custom_max_body && config.max_body.bytes() > config.max_size.bytes() / 4 {
        let detail = "bodies above a quarter of `max_size` are not stored: set `max_size` to at least four times `max_body`";
        setup.warn("/max_body", detail);
    }
}

fn storable(range: Statuses) -> impl Iterator<Item = StatusCode> {
    let all = (100..600).filter_map(|number| StatusCode::from_u16(number).ok());
    all.filter(move |status| range.contains(*status) && !is_request_specific(*status))
}

fn report_lifetimes(config: &CacheConfig, setup: &Setup) {
    let has_ttl = config.ttl.get().is_some();
    if config.force_ttl && !has_ttl && config.ttl_by_status.is_empty() {
        let detail = "`force_ttl` has no effect without a lifetime: set `ttl` or `ttl_by_status`";
        setup.warn("/force_ttl", detail);
    }
    for (index, range) in config.statuses.iter().enumerate() {
        if storable(*range).next().is_none() {
            let detail = format!("{NEVER_STORED}: remove `{range}` from `statuses`");
            setup.warn(format!("/statuses/{index}"), detail);
        }
    }
    let mut overridden_ranges = Vec::new();
    for (text, ttl) in &config.ttl_by_status {
        let Ok(range) = text.parse::<Statuses>() else {
            continue;
        };
        if !ttl.is_zero() && storable(range).next().is_none() {
            let detail = format!("{NEVER_STORED}: remove `{text}` from `ttl_by_status`");
            setup.warn(format!("/ttl_by_status/{text}"), detail);
        }
        overridden_ranges.push(range);
    }
    let has_ttl_override = |status| overridden_ranges.iter().any(|range| range.contains(status));
    let ttl_applies = |status| config.ttl_covers(status) && !has_ttl_override(status);
    if has_ttl
        && !overridden_ranges.is_empty()
        && !storable(Statuses::new(100, 599)).any(ttl_applies)
    {
        let detail = "`ttl` has no effect, because `ttl_by_status` overrides it for every status: remove `ttl`, or extend `statuses`";
        setup.warn("/ttl", detail);
    }
}

/// Registers warnings that depend on a route's authentication, which only the gateway can evaluate.
fn report_authentication(config: &CacheConfig, setup: &Setup) {
    if config.per_consumer {
        setup.reads_later("/per_consumer", Fact::Consumer);
        return;
    }
    let field = if config.ttl.get().is_some_and(|ttl| !ttl.is_zero()) {
        "ttl"
    } else if config.ttl_by_status.values().any(|ttl| !ttl.is_zero()) {
        "ttl_by_status"
    } else {
        return;
    };
    let detail = format!(
        "on an authenticated route, `{field}` applies only to responses with `Cache-Control: public`: send that for shared content, \
         or set `per_consumer: true` if authentication identifies a consumer, which `forward-auth` does not"
    );
    setup.warn_if_authentication_required(format!("/{field}"), detail);
}

fn report_ignored_headers(config: &CacheConfig, setup: &Setup) {
    for (index, name) in config.ignore_headers.iter().enumerate() {
        let detail = match name.to_ascii_lowercase().as_str() {
            "authorization" | "cookie" => format!(
                "`{name}` identifies users, so ignoring it can expose one user's response to others: \
                 remove it from `ignore_headers`"
            ),
            // This setting is easily confused with nginx's `proxy_ignore_headers`.
            "cache-control" | "expires" | "set-cookie" | "vary" => format!(
                "`ignore_headers` only applies to requests, so the `{name}` response header is still honored: remove it, \
                 and set `force_ttl` to override the cache lifetime"
            ),
            _ => continue,
        };
        let pointer = format!("/ignore_headers/{index}");
        // A public site may have cookies that identify nobody.
        if name.eq_ignore_ascii_case("authorization") {
            setup.warn_outdated(&pointer, &detail);
        } else {
            setup.warn(pointer, detail);
        }
    }
}

fn report_names(config: &CacheConfig, setup: &Setup) {
    for (index, pattern) in config.bypass.cookies.iter().enumerate() {
        let name = pattern.strip_suffix('*').unwrap_or(pattern);
        if !name
            .chars()
            .all(|c| c == ' ' || c.is_ascii_graphic() || c.is_alphanumeric())
        {
            let detail = "the cookie name contains an invisible character: type it again";
            setup.warn_outdated(&format!("/bypass/cookies/{index}"), detail);
        } else if name.contains(['*', '=', ';', ' ', ',', '|', '/']) || name.starts_with(['^', '~'])
        {
            let detail = format!(
                "`{pattern}` is compared literally with cookie names: use a single name, optionally ending in `*`"
            );
            setup.warn_outdated(&format!("/bypass/cookies/{index}"), &detail);
        }
    }
    let header_lists = [
        ("/bypass/headers", &config.bypass.headers),
        ("/ignore_headers", &config.ignore_headers),
        ("/vary_headers", &config.vary_headers),
    ];
    for (field, names) in header_lists {
        for (index, name) in names.iter().enumerate() {
            if !name.contains(['*', '^', '|', '~']) {
                continue;
            }
            let pointer = format!("{field}/{index}");
            let detail = format!(
                "`{name}` is a name, not a wildcard or a regular expression: list each header"
            );
            // The other lists keep one client's response from reaching others.
            if field == "/ignore_headers" {
                setup.warn(pointer, detail);
            } else {
                setup.warn_outdated(&pointer, &detail);
            }
        }
    }
}
