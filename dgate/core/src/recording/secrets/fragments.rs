//! Derives the strings to redact for a secret. Plugins often log only part of a setting, such as a
//! URL without its query, so significant fragments are redacted too.

use super::index::MIN_SEARCHED_BYTES;

/// The minimum length for redacting a secret's individual lines or URL path, because shorter ones
/// are often ordinary words.
const MIN_PART_BYTES: usize = 16;

/// Returns the strings to redact for a secret that occurs in the configuration value `field`.
pub(super) fn list<'a>(secret: &'a str, field: &'a str) -> Vec<&'a str> {
    // A secret from a file often ends with a line break.
    let secret = secret.trim();
    if secret.is_empty() {
        return Vec::new();
    }
    let mut fragments = vec![secret];
    if secret.len() < MIN_SEARCHED_BYTES {
        // The secret is too short for a substring search, so search for the enclosing value too.
        fragments.extend(
            [field.trim(), without_query(field)]
                .into_iter()
                .filter(|text| text.contains(secret)),
        );
    }
    let lines = secret.lines().map(str::trim);
    fragments
        .extend(lines.filter(|line| line.len() >= MIN_PART_BYTES && !line.starts_with("-----")));
    fragments.extend(parts_of_url(secret));
    fragments.sort_unstable();
    fragments.dedup();
    fragments
}

/// Returns the strings to redact for a module's secret. A short secret is also matched as a quoted
/// JSON string.
pub(super) fn list_for_module(secret: &str) -> Vec<String> {
    let quoted = format!("\"{}\"", secret.trim());
    let mut fragments = list(secret, &quoted);
    // Leave the database host visible, because connection errors and permission hints are useless
    // without it.
    let host = database_host(secret);
    fragments.retain(|text| Some(*text) != host);
    fragments.into_iter().map(str::to_owned).collect()
}

/// Returns the host and port of a non-HTTP URL.
fn database_host(url: &str) -> Option<&str> {
    let (scheme, rest) = without_query(url).split_once("://")?;
    if matches!(scheme, "http" | "https") {
        return None;
    }
    rest.split('/').next()?.rsplit('@').next()
}

fn without_query(url: &str) -> &str {
    let end = url.find(['?', '#']).unwrap_or(url.len());
    url[..end].trim().trim_end_matches('/')
}

fn parts_of_url(secret: &str) -> Vec<&str> {
    let base = without_query(secret);
    let Some((_, after_scheme)) = base.split_once("://") else {
        return Vec::new();
    };
    let path_start = after_scheme.find('/').unwrap_or(after_scheme.len());
    let (authority, path) = after_scheme.split_at(path_start);
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (_, password) = user.split_once(':').unwrap_or_default();
    let (_, query) = secret.split_once('?').unwrap_or_default();
    let mut parts = vec![base, host, password, query];
    if path.len() >= MIN_PART_BYTES {
        parts.push(path);
    }
    parts.retain(|part| part.len() >= MIN_SEARCHED_BYTES);
    parts
}
