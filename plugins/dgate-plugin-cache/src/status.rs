//! Reports what the cache has done with a request: in `Cache-Status` (RFC 9211), in the access log
//! and in the metrics.

use dgate_core::exchange::CacheResult;
use dgate_core::metrics::Counter;
use dgate_core::reply::is_for_error;
use dgate_core::{Exchange, Response, Setup};
use http::{HeaderMap, HeaderName, HeaderValue, header};

const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// Whether these headers have come through the cache.
pub(crate) fn is_reported(headers: &HeaderMap) -> bool {
    headers.contains_key(CACHE_STATUS)
}

/// Appends `stored` to `Cache-Status` when a response is stored after the header was set.
pub(crate) fn add_stored(headers: &mut HeaderMap) {
    let Ok(header::Entry::Occupied(mut entry)) = headers.try_entry(CACHE_STATUS) else {
        return;
    };
    let Some(report) = entry.iter_mut().last() else {
        return;
    };
    let completed = match report.as_bytes() {
        b"dgate; fwd=miss" => "dgate; fwd=miss; stored",
        b"dgate; fwd=stale" => "dgate; fwd=stale; stored",
        b"dgate; fwd=request" => "dgate; fwd=request; stored",
        _ => return,
    };
    *report = HeaderValue::from_static(completed);
}

pub(crate) struct Reporter([Counter; CacheResult::ALL.len()]);

impl Reporter {
    pub(crate) fn new(setup: &Setup) -> Self {
        Self(std::array::from_fn(|number| {
            let result = CacheResult::ALL[number];
            let labels = [
                ("namespace", &*setup.namespace),
                ("place", &setup.place),
                ("result", result.as_str()),
            ];
            setup.counter("dgate_cache_requests_total", &labels)
        }))
    }

    pub(crate) fn hit(&self, ctx: &Exchange, response: Response) -> Response {
        self.record(
            ctx,
            CacheResult::Hit,
            response,
            HeaderValue::from_static("dgate; hit"),
        )
    }

    /// Records the result and adds a `Cache-Status` header with the given `parameters`.
    pub(crate) fn report(
        &self,
        ctx: &Exchange,
        result: CacheResult,
        response: Response,
        parameters: std::fmt::Arguments<'_>,
    ) -> Response {
        if matches!(result, CacheResult::Stale | CacheResult::Revalidated) {
            ctx.trace_note(|| format!("served {} ({parameters})", result.as_str()));
        }
        let value = HeaderValue::from_bytes(format!("dgate; {parameters}").as_bytes());
        self.record(
            ctx,
            result,
            response,
            value.unwrap_or(HeaderValue::from_static("dgate")),
        )
    }

    fn record(
        &self,
        ctx: &Exchange,
        result: CacheResult,
        mut response: Response,
        value: HeaderValue,
    ) -> Response {
        ctx.set_cache_result(result);
        self.0[result as usize].add(1);
        // RFC 9211 excludes the responses that an intermediary generates itself.
        if !is_for_error(&response) {
            response.headers_mut().append(CACHE_STATUS, value);
        }
        response
    }
}
