//! Matches names against patterns in which `*` stands for any number of characters.

/// Whether the whole `name` matches `pattern`. The comparison is case-sensitive.
///
/// ```
/// use dgate_core::wildcard;
/// assert!(wildcard::matches("utm_*", "utm_source"));
/// assert!(!wildcard::matches("*_id", "id"));
/// ```
pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((start, after_start)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let Some(mut rest) = name.strip_prefix(start) else {
        return false;
    };
    let (middle, end) = after_start.rsplit_once('*').unwrap_or(("", after_start));
    for part in middle.split('*') {
        let Some((_, after_part)) = rest.split_once(part) else {
            return false;
        };
        rest = after_part;
    }
    rest.ends_with(end)
}
