//! Derives the resource names for a Worker. Stored data depends on this naming scheme, so it must
//! not change.

use dgate_model::config::is_name;

/// Leaves room for the checksum suffix within the 64-character name limit.
const MAX_PREFIX_LEN: usize = 50;

/// Returns the name of a Worker's module, which is also used for its first route.
pub(super) fn module(worker: &str) -> String {
    to_valid_name(worker)
}

/// Returns the name of the Worker's route with a zero-based `index`.
pub(super) fn route(module: &str, index: usize) -> String {
    match index {
        0 => module.to_owned(),
        _ => to_valid_name(&format!("{module}.{}", index + 1)),
    }
}

/// Returns the collection name for a KV binding. Workers with the same KV namespace ID share a
/// collection. A missing or placeholder ID, common in templates, gives a per-Worker name.
pub(super) fn collection(module: &str, binding: &str, id: Option<&str>) -> String {
    let is_cloudflare_id =
        |id: &&str| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    match id.filter(is_cloudflare_id) {
        Some(id) => format!("kv-{}", id.to_ascii_lowercase()),
        None => for_binding(module, binding),
    }
}

/// Returns the collection name for a queue. Workers that name the same queue share it.
pub(super) fn queue(name: &str) -> String {
    to_valid_name(name)
}

/// Returns the secret or collection name for a binding, such as `shop.api_key` for `API_KEY`.
pub(super) fn for_binding(module: &str, binding: &str) -> String {
    let in_lower_case = format!("{module}.{}", binding.to_ascii_lowercase());
    if binding == binding.to_ascii_uppercase() && is_name(&in_lower_case) {
        return in_lower_case;
    }
    with_checksum(&format!("{module}.{binding}"))
}

fn to_valid_name(text: &str) -> String {
    if is_name(text) {
        return text.to_owned();
    }
    with_checksum(text)
}

/// Sanitizes a name and appends a checksum, so that inputs with the same sanitized form stay
/// distinct.
fn with_checksum(text: &str) -> String {
    let sanitize_char = |c: char| {
        if c.is_ascii_alphanumeric() || "._".contains(c) {
            c.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    let start: String = text
        .chars()
        .map(sanitize_char)
        .take(MAX_PREFIX_LEN)
        .collect();
    let checksum = text.bytes().fold(0_u32, |sum, byte| {
        sum.wrapping_mul(31).wrapping_add(byte.into())
    });
    let name = format!("{start}-{checksum:08x}");
    name.trim_start_matches(['-', '.', '_']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_bindings_get_different_valid_names() {
        assert_eq!(for_binding("shop", "API_KEY"), "shop.api_key");
        let long = "A".repeat(80);
        let names = [
            "API_KEY",
            "api_key",
            "Api_Key",
            "KEY_",
            "KEY-",
            "É",
            &long,
            &long[1..],
        ]
        .map(|binding| for_binding("shop", binding));
        assert!(names.iter().all(|name| is_name(name)), "{names:?}");
        assert_eq!(
            std::collections::BTreeSet::from(names.clone()).len(),
            names.len()
        );
        assert!(is_name(&module("<My Worker>")));
    }
}
