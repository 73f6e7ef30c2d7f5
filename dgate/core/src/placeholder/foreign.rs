//! Detects other proxies' variable syntax, such as `$1` and `$host`, in templates. DGate does not
//! expand these variables, so it warns and suggests the equivalent placeholder.

use super::Escape;

/// The hint for replacing a numbered capture group such as `$1`.
pub(crate) const GROUP_HINT: &str = "capture groups must be named: write `(?<rest>…)` in the regular expression, and `{rest}` instead of `$1`";

/// Each DGate placeholder with its equivalents in nginx, APISIX, Caddy, Envoy and Apache.
const VARIABLES: [(&str, &[&str]); 11] = [
    ("{client.port}", &["$remote_port"]),
    ("{request.time.unix}", &["$msec", "${msec}"]),
    (
        "{client.ip}",
        &[
            "$remote_addr",
            "$proxy_add_x_forwarded_for",
            "{http.request.remote.host}",
            "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
        ],
    ),
    (
        "{request.host}",
        &[
            "$host",
            "$http_host",
            "$server_name",
            "{http.request.host}",
            "%{HTTP_HOST}",
        ],
    ),
    ("{request.id}", &["$request_id"]),
    ("{request.method}", &["$request_method"]),
    ("{request.path}", &["$uri", "{http.request.uri.path}"]),
    ("{request.port}", &["$server_port"]),
    ("{request.query}", &["$args", "$query_string"]),
    ("{request.scheme}", &["$scheme"]),
    (
        "{request.uri}",
        &["$request_uri", "{http.request.uri}", "%{REQUEST_URI}"],
    ),
];

/// Like `VARIABLES`, for variable prefixes that are followed by a name. Also covers Kong.
const PREFIXES: [(&str, &[&str]); 4] = [
    (
        "{request.header.NAME}",
        &["$http_", "$(headers", "{http.request.header.", "%REQ("],
    ),
    ("{request.query.NAME}", &["$arg_", "$(query_params"]),
    ("{request.cookie.NAME}", &["$cookie_"]),
    ("{params.NAME}", &["$(uri_captures"]),
];

/// Returns a warning if the string contains a variable in another proxy's syntax.
pub fn foreign_variable(text: &str, escape: Escape) -> Option<String> {
    if is_document(text, escape) {
        return None;
    }
    if let Some(group) = numbered_group(text, escape) {
        return Some(format!("`{group}` is sent literally, because {GROUP_HINT}"));
    }
    for (placeholder, variables) in VARIABLES {
        if let Some(variable) = variables
            .iter()
            .find(|variable| has_variable(text, variable))
        {
            return Some(format!(
                "`{variable}` is sent literally: write `{placeholder}`"
            ));
        }
    }
    for (placeholder, prefixes) in PREFIXES {
        if let Some(prefix) = prefixes.iter().find(|prefix| text.contains(**prefix)) {
            return Some(format!(
                "`{prefix}…` is sent literally: write `{placeholder}`"
            ));
        }
    }
    None
}

/// Returns a warning for `{NAME}` on a route without that parameter, or `None` if the braces may be
/// intended literally.
pub(crate) fn unknown_parameter(name: &str, escape: Escape) -> Option<String> {
    if !matches!(escape, Escape::Url | Escape::Header) {
        return None;
    }
    // Recognise Caddy's shorthand placeholders.
    let hint = match name {
        "host" | "scheme" | "uri" => format!("write `{{request.{name}}}`"),
        "client_ip" | "remote_host" => "write `{client.ip}`".to_owned(),
        _ if escape == Escape::Url => "add this parameter to a path of the route".to_owned(),
        _ => return None,
    };
    Some(format!("`{{{name}}}` is sent literally: {hint}"))
}

/// Whether the template looks like a body containing prose or a script, where a literal `$host` may
/// be intentional.
fn is_document(text: &str, escape: Escape) -> bool {
    matches!(escape, Escape::None | Escape::Html | Escape::Json)
        && text.trim().contains(char::is_whitespace)
}

/// Finds a capture group reference such as `$1` or `${1}`. Outside a URL or path, it must be the
/// entire string, because it is otherwise more likely a price or part of a password.
fn numbered_group(text: &str, escape: Escape) -> Option<String> {
    let is_url = escape == Escape::Url || text.starts_with('/');
    if !is_url && !matches!(text, "$1" | "${1}") {
        return None;
    }
    let mut groups = (1..=9).flat_map(|number| [format!("${number}"), format!("${{{number}}}")]);
    groups.find(|group| has_variable(text, group))
}

/// Whether `text` contains `variable` as a whole name, rather than as the prefix of a longer one.
fn has_variable(text: &str, variable: &str) -> bool {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut rests = text.split(variable).skip(1);
    rests.any(|rest| !variable.ends_with(is_in_name) || !rest.starts_with(is_in_name))
}
