//! Explains in a live trace why a browser will reject a preflight. The gateway only sends its
//! policy, so this repeats the browser's check (Fetch standard, "CORS-preflight fetch").

use dgate_core::{Exchange, Request};
use http::{HeaderMap, HeaderName, header};

pub(crate) struct TracedPreflight {
    ctx: Exchange,
    request: HeaderMap,
}

impl TracedPreflight {
    /// Returns `None` unless the request is being traced.
    pub(crate) fn new(req: &Request) -> Option<Box<Self>> {
        let ctx = Exchange::of(req).filter(|ctx| ctx.is_traced())?;
        Some(Box::new(Self {
            ctx: ctx.clone(),
            request: req.headers().clone(),
        }))
    }

    pub(crate) fn explain(&self, response: &HeaderMap) {
        self.ctx.trace_note(|| "responded to a preflight");
        for method in items(&self.request, header::ACCESS_CONTROL_REQUEST_METHOD) {
            let mut allowed = items(response, header::ACCESS_CONTROL_ALLOW_METHODS);
            if !matches!(method, "GET" | "HEAD" | "POST")
                && !allowed.any(|item| item == method || item == "*")
            {
                self.ctx
                    .trace_note(|| format!("the method {method} is not in `allow_methods`"));
            }
        }
        for name in items(&self.request, header::ACCESS_CONTROL_REQUEST_HEADERS) {
            let matches_wildcard = !name.eq_ignore_ascii_case("authorization");
            let mut allowed = items(response, header::ACCESS_CONTROL_ALLOW_HEADERS);
            if !allowed
                .any(|item| item.eq_ignore_ascii_case(name) || item == "*" && matches_wildcard)
            {
                let hint = if matches_wildcard {
                    ""
                } else {
                    " (`*` does not include it)"
                };
                self.ctx
                    .trace_note(|| format!("the header {name} is not in `allow_headers`{hint}"));
            }
        }
    }
}

fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers
        .get_all(name)
        .into_iter()
        .filter_map(|line| line.to_str().ok());
    lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|item| !item.is_empty())
}
