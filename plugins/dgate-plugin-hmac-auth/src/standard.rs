//! HTTP Message Signatures ([RFC 9421](https://www.rfc-editor.org/rfc/rfc9421)).

use crate::signed::{Message, UnverifiedSignature, check_components};
use http::HeaderName;
use sfv::{BareItem, Dictionary, InnerList, ListEntry, ListSerializer, Parser};

pub(crate) const SIGNATURE: HeaderName = HeaderName::from_static("signature");
pub(crate) const SIGNATURE_INPUT: HeaderName = HeaderName::from_static("signature-input");

/// Parses the first signature whose key `is_known`, or else the first one. Proxies may add their
/// own signatures.
pub(crate) fn parse(
    message: &Message<'_>,
    input: &[u8],
    is_known: impl Fn(&str) -> bool,
) -> Result<UnverifiedSignature, String> {
    let inputs = parse_dictionary("Signature-Input", input)?;
    let signatures =
        parse_dictionary("Signature", &message.header(&SIGNATURE).unwrap_or_default())?;
    let mut candidates = inputs.iter().filter_map(|(label, entry)| match entry {
        ListEntry::InnerList(list) => Some((label, entry, list)),
        ListEntry::Item(_) => None,
    });
    let known = candidates
        .clone()
        .find(|(_, _, list)| string_parameter(list, "keyid").is_some_and(&is_known));
    let (label, entry, list) = known
        .or_else(|| candidates.next())
        .ok_or("`Signature-Input` contains no component list")?;
    let signature = signatures.get(label).and_then(as_byte_sequence);
    let signature =
        signature.ok_or_else(|| format!("`Signature` needs `{}=:BASE64:`", label.as_str()))?;
    if parameter(list, "alg").is_some() && string_parameter(list, "alg") != Some("hmac-sha256") {
        return Err("`alg` must be `hmac-sha256`".into());
    }
    let components = component_names(list)?;
    let base = signature_base(message, &components, entry)?;
    let time = |name| {
        let number = |item: &BareItem| {
            item.as_integer()
                .map(i64::from)
                .ok_or_else(|| format!("`{name}` must be an integer"))
        };
        parameter(list, name).map(number).transpose()
    };
    let signed = UnverifiedSignature {
        key_id: string_parameter(list, "keyid")
            .ok_or("`Signature-Input` needs `keyid`")?
            .into(),
        signature: signature.into(),
        base,
        components,
        created: time("created")?.ok_or("`Signature-Input` needs `created`")?,
        expires: time("expires")?,
    };
    let required: [&[&str]; 4] = [
        &["@method"],
        &["@authority", "@target-uri", "host"],
        &["@path", "@target-uri", "@request-target"],
        &["@query", "@target-uri", "@request-target"],
    ];
    let has_query = message.uri.query().is_some_and(|query| !query.is_empty());
    signed.require(if has_query { &required } else { &required[..3] })?;
    Ok(signed)
}

/// Builds the signature base (RFC 9421 §2.5).
fn signature_base(
    message: &Message<'_>,
    components: &[String],
    input: &ListEntry,
) -> Result<Vec<u8>, String> {
    let mut base = Vec::new();
    for component in components {
        let value = component_value(message, component)?;
        let line = [&b"\""[..], component.as_bytes(), b"\": ", &value, b"\n"].concat();
        base.extend(line);
    }
    let mut parameters = ListSerializer::new();
    parameters.member(input);
    base.extend(b"\"@signature-params\": ");
    base.extend(parameters.finish().unwrap_or_default().as_bytes());
    Ok(base)
}

/// Parses a header that is a dictionary (RFC 9651).
pub(crate) fn parse_dictionary(name: &str, value: &[u8]) -> Result<Dictionary, String> {
    Parser::new(value)
        .parse()
        .map_err(|error| format!("invalid header `{name}`: {error}"))
}

pub(crate) fn as_byte_sequence(entry: &ListEntry) -> Option<&[u8]> {
    match entry {
        ListEntry::Item(item) => item.bare_item.as_byte_sequence(),
        ListEntry::InnerList(_) => None,
    }
}

fn parameter<'a>(list: &'a InnerList, name: &str) -> Option<&'a BareItem> {
    list.params
        .iter()
        .find(|(key, _)| key.as_str() == name)
        .map(|(_, value)| value)
}

fn string_parameter<'a>(list: &'a InnerList, name: &str) -> Option<&'a str> {
    Some(parameter(list, name)?.as_string()?.as_str())
}

fn component_names(list: &InnerList) -> Result<Vec<String>, String> {
    let names = list.items.iter().map(|item| {
        let name = item
            .bare_item
            .as_string()
            .ok_or("components in `Signature-Input` must be in double quotes")?
            .as_str();
        if item.params.is_empty() && !name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            Ok(name.to_owned())
        } else {
            Err(format!(
                "the component `{name}` must be in lower case and have no parameters"
            ))
        }
    });
    let names = names.collect::<Result<Vec<_>, String>>()?;
    check_components(&names)?;
    Ok(names)
}

/// Returns a component's value (RFC 9421 §2.1, §2.2).
fn component_value(message: &Message<'_>, name: &str) -> Result<Vec<u8>, String> {
    Ok(match name {
        "@method" => message.method().into(),
        "@scheme" => message.scheme().into(),
        "@authority" => message.authority().ok_or("the request has no host")?,
        "@path" => message.path().into(),
        "@query" => format!("?{}", message.uri.query().unwrap_or_default()).into(),
        "@request-target" => message.target().into(),
        "@target-uri" => [
            message.scheme().as_bytes(),
            b"://",
            &message.signed_header("host")?,
            message.target().as_bytes(),
        ]
        .concat(),
        _ if name.starts_with('@') => {
            return Err(format!("the component `{name}` is not supported"));
        }
        _ => message.signed_header(name)?,
    })
}
