//! Builds the paths and URLs for the Gateway API `RequestRedirect` and `URLRewrite` filters.

use super::attachment::Port;
use crate::kubernetes::objects::route::{PathChange, UrlChange};
use crate::kubernetes::translate::matcher::{PathMatch, literal_path};

pub(super) fn replaces_prefix(change: &PathChange) -> bool {
    change.r#type == "ReplacePrefixMatch"
}

/// Returns the template for the new path. For a prefix replacement, also changes `path` to capture
/// the remainder as `rest`.
pub(super) fn new_path(change: &PathChange, path: &mut PathMatch) -> String {
    if !replaces_prefix(change) {
        return with_leading_slash(&change.replace_full_path);
    }
    let prefix = regex::escape(&path.text);
    let replacement = change.replace_prefix_match.trim_end_matches('/');
    if replacement.is_empty() {
        *path = path
            .clone()
            .with_regex(&format!("^{prefix}(?:/(?<rest>.*))?$"));
        return "/{rest}".to_owned();
    }
    *path = path.clone().with_regex(&format!("^{prefix}(?<rest>/.*)?$"));
    with_leading_slash(replacement) + "{rest}"
}

fn with_leading_slash(path: &str) -> String {
    format!("/{}", literal_path(path.strip_prefix('/').unwrap_or(path)))
}

/// Returns the redirect URL template for a port. Components that the filter omits come from the
/// request.
pub(super) fn location(redirect: &UrlChange, new_path: Option<&str>, port: Port) -> String {
    let scheme = redirect.scheme.as_deref();
    let is_https = scheme.map_or(port.terminates_tls, |scheme| scheme == "https");
    let default_port = if is_https { 443 } else { 80 };
    let own_port = if scheme.is_some() {
        default_port
    } else {
        port.public
    };
    let number = redirect.port.unwrap_or(own_port);
    let port = if number == default_port {
        String::new()
    } else {
        format!(":{number}")
    };
    let scheme = scheme.unwrap_or("{request.scheme}");
    let host = redirect.hostname.as_deref().unwrap_or("{request.host}");
    let path = new_path.unwrap_or("{request.path}");
    format!("{scheme}://{host}{port}{path}?{{request.query}}")
}
