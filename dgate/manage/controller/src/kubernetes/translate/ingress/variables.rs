//! Converts nginx variables in annotations, such as `$host`, to gateway placeholders.

use super::rule::PathRule;
use regex::Regex;
use std::sync::LazyLock;

/// Matches text that the gateway would interpret as a placeholder.
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"\{(raw\.)?(client|request|consumer|params)\.[^\s{}"\\]*\}"#)
        .expect("the expression is valid")
});

/// Replaces each `$name` and `${name}` in a URL with the result of `lookup`. Other braces are
/// percent-encoded so that they remain literal.
pub(super) fn expand_url(
    text: &str,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    replace(text, lookup, encode_braces)
}

/// Replaces the variables in the value of a header.
pub(super) fn expand_header(text: &str, rule: &PathRule<'_>) -> Result<String, String> {
    expand_header_with(text, |name| value(rule, name))
}

/// Like [`expand_header`], with the variables that `lookup` returns.
pub(super) fn expand_header_with(
    text: &str,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    // Outside a URL, `$is_args` would leave a `?` without a query.
    let text = text.replace("$uri$is_args$args", "${request_uri}");
    replace(
        &text,
        |name| lookup(name).filter(|_| name != "is_args"),
        literal_header,
    )
}

/// Escapes the value of a header, so that it has no placeholders.
pub(super) fn literal_header(text: &str) -> String {
    PLACEHOLDER.replace_all(text, "{${0}}").into_owned()
}

fn replace(
    text: &str,
    lookup: impl Fn(&str) -> Option<String>,
    escape: fn(&str) -> String,
) -> Result<String, String> {
    let mut pieces = text.split('$');
    let mut replaced = escape(pieces.next().unwrap_or_default());
    for piece in pieces {
        let (name, rest) = split_name(piece);
        let value =
            lookup(name).ok_or_else(|| format!("the variable `${name}` is not supported here"))?;
        replaced += &value;
        replaced += &escape(rest);
    }
    Ok(replaced)
}

/// Returns a variable's constant value or placeholder.
pub(super) fn value(rule: &PathRule<'_>, name: &str) -> Option<String> {
    constant(rule, name).or_else(|| placeholder(name))
}

/// The placeholder for a variable such as `$1`, in a path with `count` capture groups. A missing
/// group is empty, as in nginx.
pub(super) fn path_group(name: &str, count: usize) -> Option<String> {
    let group: usize = name.parse().ok()?;
    if !(1..=count).contains(&group) {
        return Some(String::new());
    }
    Some(format!("{{g{group}}}"))
}

/// A variable that is the same for all requests of a rule.
pub(super) fn constant(rule: &PathRule<'_>, name: &str) -> Option<String> {
    let service = rule.backend.service.as_ref();
    Some(match name {
        "namespace" => rule.key.namespace.clone(),
        "ingress_name" => rule.key.name.clone(),
        "server_name" => rule.host.to_owned(),
        "service_name" => service?.name.clone(),
        "service_port" => match service?.port.number {
            Some(number) => number.to_string(),
            None => service?.port.name.clone()?,
        },
        "location_path" => encode_braces(rule.path.map_or("/", |path| path.text())),
        "literal_dollar" => "$".to_owned(),
        _ => return None,
    })
}

fn placeholder(name: &str) -> Option<String> {
    let field = match name {
        "host" => "request.host",
        "best_http_host" => "request.header.host",
        "content_type" => "request.header.content-type",
        "scheme" | "pass_access_scheme" => "request.scheme",
        "server_port" | "pass_port" | "pass_server_port" => "request.port",
        "server_protocol" => "request.protocol",
        "request_method" => "request.method",
        // The gateway escapes each value according to its context.
        "request_uri" | "escaped_request_uri" => "request.uri",
        "uri" | "document_uri" => "request.path",
        "args" | "query_string" => "request.query",
        // In a URL, the gateway drops a `?` without a query.
        "is_args" => return Some("?".to_owned()),
        "req_id" | "request_id" => "request.id",
        "hostname" => "request.direct.machine",
        "msec" => "request.time.unix",
        "time_iso8601" => "request.time.iso",
        "remote_user" => "request.claimed_user",
        "remote_addr" | "binary_remote_addr" | "proxy_protocol_addr" => "client.ip",
        "remote_port" => "client.port",
        "proxy_add_x_forwarded_for" | "full_x_forwarded_for" => "client.chain",
        "ssl_protocol" => "client.tls.version",
        "ssl_cipher" => "client.tls.cipher",
        "ssl_server_name" => "client.tls.sni",
        "ssl_client_escaped_cert" => "client.cert.pem",
        "ssl_client_fingerprint" => "client.cert.sha1",
        "ssl_client_i_dn" => "client.cert.issuer",
        "ssl_client_s_dn" => "client.cert.subject",
        "ssl_client_serial" => "client.cert.serial",
        "ssl_client_verify" => "client.cert.status",
        _ => {
            let (part, field) = request_field(name)?;
            return Some(format!("{{request.{part}.{field}}}"));
        }
    };
    Some(format!("{{{field}}}"))
}

/// Splits a variable such as `http_x_user` into its source (`header`, `query` or `cookie`) and
/// field name.
pub(super) fn request_field(variable: &str) -> Option<(&'static str, String)> {
    if !variable.chars().all(is_name_char) {
        return None;
    }
    match variable.split_once('_')? {
        (_, "") => None,
        ("http", name) => Some(("header", name.replace('_', "-").to_ascii_lowercase())),
        ("arg", name) => Some(("query", name.to_owned())),
        ("cookie", name) => Some(("cookie", name.to_owned())),
        _ => None,
    }
}

fn is_name_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Splits the text after a `$` into the variable name and the remainder. A capture group number is
/// a single digit.
fn split_name(piece: &str) -> (&str, &str) {
    if let Some(braced) = piece
        .strip_prefix('{')
        .and_then(|rest| rest.split_once('}'))
    {
        return braced;
    }
    if piece.starts_with(|c: char| c.is_ascii_digit()) {
        return piece.split_at(1);
    }
    let end = piece.find(|character| !is_name_char(character));
    piece.split_at(end.unwrap_or(piece.len()))
}

fn encode_braces(text: &str) -> String {
    text.replace('{', "%7B").replace('}', "%7D")
}
