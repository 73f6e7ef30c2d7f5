//! Serializes values as canonical JSON (RFC 8785), the input to the state hash.

use serde_json::Value as Json;

/// Larger integers are rounded, because RFC 8785 only supports floating-point numbers.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

pub(super) fn to_string(value: &Json) -> String {
    // Prefer serde_json, which is several times faster, because every resource is serialized at
    // startup.
    let text = if is_canonical_in_serde(value) {
        serde_json::to_string(value)
    } else {
        serde_json_canonicalizer::to_string(value)
    };
    text.expect("a JSON value has only finite numbers, and maps with string keys")
}

/// Returns whether serde_json's output is already canonical. It can only differ in number
/// formatting and key order.
fn is_canonical_in_serde(value: &Json) -> bool {
    match value {
        Json::Null | Json::Bool(_) | Json::String(_) => true,
        Json::Number(number) => number.as_u64().is_some_and(|n| n <= MAX_EXACT_INTEGER),
        Json::Array(items) => items.iter().all(is_canonical_in_serde),
        Json::Object(fields) => {
            // The application may have enabled serde_json's `preserve_order` feature.
            fields.keys().is_sorted()
                && fields.keys().all(|name| name.is_ascii())
                && fields.values().all(is_canonical_in_serde)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn agrees_with_the_library() {
        let text: String = ('\0'..='\u{ff}').chain(['\u{2028}', '😀']).collect();
        let ascii_keys: Json = ('\0'..='\x7f').map(|name| (name, 1)).collect();
        for value in [
            json!([null, true, {}, [], text]),
            ascii_keys,
            json!({"\u{fb33}": 1, "😀": 2}),
            json!([0, MAX_EXACT_INTEGER]),
            json!(MAX_EXACT_INTEGER + 1),
            json!(u64::MAX),
            json!(i64::MIN),
            json!({"a": [1.0]}),
            json!([-0.0, 1e21, 1e-7]),
        ] {
            let expected = serde_json_canonicalizer::to_string(&value).unwrap();
            assert_eq!(to_string(&value), expected);
        }
    }
}
