//! Warns about passwords and API keys that are probably unusable, such as a hash in the `password`
//! field. The compiler cannot detect these mistakes, because it only sees hashes.

use crate::input::diagnostic::steps;

/// The hash prefixes of `htpasswd`, `openssl passwd` and Argon2.
const HASH_PREFIXES: [&str; 11] = [
    "$argon2", "$2a$", "$2b$", "$2x$", "$2y$", "$apr1$", "$1$", "$5$", "$6$", "$y$", "{SHA}",
];

/// The minimum length of a hash with one of these prefixes.
const SHORTEST_HASH: usize = 26;

/// Checks the value of a credential field, such as `basic.password`. The warning never includes the
/// value.
pub fn warning(field: &str, text: &str) -> Option<String> {
    if !["key", "basic.username", "basic.password"].contains(&field) {
        return None;
    }
    if field == "basic.password" && looks_like_hash(text) {
        return Some(
            "`basic.password` looks like a hash, so the user would have to type that hash: put it into `basic.password_hash`"
                .to_owned(),
        );
    }
    text.ends_with(char::is_whitespace).then(|| {
        format!("`{field}` ends with a blank or a line break, which clients would have to send too: remove the trailing whitespace")
    })
}

/// Like [`warning`], but identifies the field by its JSON pointer in a bundle or configuration
/// file.
pub(super) fn warning_at(pointer: &str, text: &str) -> Option<String> {
    let in_bundle = pointer.strip_prefix("/resources").unwrap_or(pointer);
    let path: Vec<String> = steps(in_bundle.strip_prefix("/consumers")?).collect();
    match path.as_slice() {
        [_, list, _, field @ ..] if list == "credentials" => warning(&field.join("."), text),
        _ => None,
    }
}

/// Returns whether a string looks like a password hash or an `htpasswd` line (`USER:HASH`).
fn looks_like_hash(text: &str) -> bool {
    let hash = text.split_once(':').map_or(text, |(_, hash)| hash);
    hash.len() >= SHORTEST_HASH && HASH_PREFIXES.iter().any(|prefix| hash.starts_with(prefix))
}
