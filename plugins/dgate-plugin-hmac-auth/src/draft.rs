//! Parses the `Authorization: Signature` format from the IETF draft
//! [Signing HTTP Messages](https://datatracker.ietf.org/doc/html/draft-cavage-http-signatures-12).

use crate::signed::{Message, UnverifiedSignature, check_components, unix_seconds};
use dgate_core::base64;

const MALFORMED: &str =
    "expected `Authorization: Signature keyId=\"…\",headers=\"…\",signature=\"…\"`";

/// Strips the `Signature` scheme from an `Authorization` value. Returns `None` for other schemes.
pub(crate) fn credentials(authorization: &[u8]) -> Option<&[u8]> {
    let (scheme, rest) = authorization.split_first_chunk::<10>()?;
    scheme.eq_ignore_ascii_case(b"signature ").then_some(rest)
}

pub(crate) fn parse(
    message: &Message<'_>,
    credentials: &[u8],
) -> Result<UnverifiedSignature, String> {
    let parameters = str::from_utf8(credentials)
        .ok()
        .and_then(parameters)
        .ok_or(MALFORMED)?;
    let get = |name: &str| {
        let (_, value) = parameters
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(*value)
    };
    let required = |name: &str| get(name).ok_or_else(|| format!("the signature needs `{name}`"));
    let number = |name: &str| {
        required(name)?
            .parse::<i64>()
            .map_err(|_| format!("`{name}` must be an integer"))
    };
    if !matches!(get("algorithm"), None | Some("hmac-sha256" | "hs2019")) {
        return Err("`algorithm` must be `hmac-sha256`".into());
    }
    let components: Vec<_> = get("headers")
        .unwrap_or("date")
        .split_ascii_whitespace()
        .map(str::to_ascii_lowercase)
        .collect();
    check_components(&components)?;
    let mut lines = Vec::new();
    for component in &components {
        let value = match component.as_str() {
            "(request-target)" => format!(
                "{} {}",
                message.method().to_ascii_lowercase(),
                message.target()
            )
            .into(),
            "(created)" => required("created")?.into(),
            "(expires)" => required("expires")?.into(),
            name => message.signed_header(name)?,
        };
        lines.push([component.as_bytes(), b": ", &value].concat());
    }
    let mut signed = UnverifiedSignature {
        key_id: required("keyId")?.into(),
        signature: base64::decode(required("signature")?).ok_or("`signature` must be in base64")?,
        base: lines.join(&b'\n'),
        components,
        created: 0,
        expires: get("expires").map(|_| number("expires")).transpose()?,
    };
    // `X-Date` is accepted because browser scripts cannot set `Date`.
    signed.require(&[
        &["(request-target)"],
        &["host"],
        &["date", "x-date", "(created)"],
    ])?;
    signed.created = match ["x-date", "date"]
        .into_iter()
        .find(|name| signed.covers(name))
    {
        Some(name) if !signed.covers("(created)") => date(name, &message.signed_header(name)?)?,
        _ => number("created")?,
    };
    Ok(signed)
}

fn date(name: &str, value: &[u8]) -> Result<i64, String> {
    let time = str::from_utf8(value)
        .ok()
        .and_then(|text| httpdate::parse_http_date(text).ok());
    time.map(unix_seconds)
        .ok_or_else(|| format!("`{name}` must have the form `Sun, 06 Nov 1994 08:49:37 GMT`"))
}

/// Splits `a="b,c", d=1` into its names and values.
fn parameters(mut text: &str) -> Option<Vec<(&str, &str)>> {
    let mut pairs = Vec::new();
    while !text.is_empty() {
        let (name, rest) = text.split_once('=')?;
        let (value, rest) = match rest.trim_start().strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => rest.split_once(',').unwrap_or((rest, "")),
        };
        pairs.push((name.trim(), value.trim()));
        text = rest.trim_start_matches([',', ' ', '\t']);
    }
    Some(pairs)
}
