//! Translates the `enable-cors` and `cors-*` annotations. An invalid entry is skipped with a
//! warning, which can only make the policy stricter.

use super::annotations::{invalid, items, number_or_warn};
use crate::cors::Cors;
use crate::kubernetes::objects::ingress::Ingress;
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::translation::TranslationBuilder;

/// The defaults of ingress-nginx.
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT, Keep-Alive, User-Agent, X-Requested-With, If-Modified-Since, Cache-Control, Content-Type, Range, Authorization";
const CORS_MAX_AGE: u32 = 1_728_000;

pub(super) fn add(
    builder: &mut TranslationBuilder<'_>,
    ingress: &Ingress,
    handler: &mut RouteHandler,
) {
    if !ingress.has_nginx_flag("enable-cors") {
        return;
    }
    let max_age = number_or_warn(builder, ingress, "cors-max-age").unwrap_or(CORS_MAX_AGE);
    let mut list = |name, default, is_valid: fn(&str) -> bool| {
        let mut entries = items(ingress.nginx(name).unwrap_or(default));
        for entry in entries.extract_if(.., |entry| !is_valid(entry)) {
            builder.warn(invalid(name, &format!("`{entry}` is ignored")));
        }
        entries
    };
    let origins = list("cors-allow-origin", "*", is_origin);
    if origins.is_empty() {
        return;
    }
    // ingress-nginx sends a literal `*`, with which browsers send no credentials.
    let allows_all = origins.iter().any(|origin| origin == "*");
    let settings = Cors {
        allow_origins: origins
            .iter()
            .map(|origin| origin_pattern(origin))
            .collect(),
        allow_methods: list("cors-allow-methods", CORS_METHODS, is_token),
        allow_headers: list("cors-allow-headers", CORS_HEADERS, is_token),
        expose_headers: list("cors-expose-headers", "", is_token),
        allow_credentials: !allows_all
            && ingress.nginx_flag("cors-allow-credentials") != Some(false),
        max_age: Some(max_age),
    };
    handler.add_plugin("cors", settings.to_config());
}

fn is_token(text: &str) -> bool {
    http::HeaderName::try_from(text).is_ok()
}

fn is_origin(text: &str) -> bool {
    let Some((_, host)) = text.trim_end_matches('/').split_once("://") else {
        return matches!(text, "*" | "null");
    };
    host.chars()
        .all(|c| c.is_ascii_alphanumeric() || "*-._:[]".contains(c))
}

/// Converts an origin to a `cors` plugin pattern. A wildcard matches one DNS label, and everything
/// else is literal.
fn origin_pattern(origin: &str) -> String {
    if origin == "*" || (origin.starts_with("http") && !origin.contains('*')) {
        return origin.trim_end_matches('/').to_owned();
    }
    format!(
        "/(?i){}/",
        regex::escape(origin).replacen("\\*", "[a-z0-9-]+", 1)
    )
}
