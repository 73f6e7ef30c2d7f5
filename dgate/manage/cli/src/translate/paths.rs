//! Translates the path patterns of DGate 1 and 2 to the current syntax. One old pattern may need
//! two new ones.

use dgate_pattern::route::Pattern;

/// The name of the capture group that matches everything after a path's literal prefix.
pub(super) const REST_GROUP: &str = "_rest";

/// Translates a version 1 pattern, where a trailing `*` matches any suffix, even within a segment.
pub(super) fn from_version_1(old: &str) -> Vec<String> {
    let segments = old
        .split('/')
        .map(|segment| if segment == "{}" { "*" } else { segment });
    let path = segments.collect::<Vec<_>>().join("/");
    if !old.ends_with('*') {
        return vec![path];
    }
    let prefix = path.trim_end_matches('*');
    let mut new = vec![format!("{}/**", prefix.trim_end_matches('/'))];
    // `/api*` also matches `/api2/x`, which needs a second pattern. Use a parameter for it, because
    // a regex (`~`) path would take precedence over longer prefixes.
    if !prefix.is_empty() && !prefix.ends_with(['/', '}']) {
        new.push(format!("{prefix}{{{REST_GROUP}}}/**"));
    }
    new
}

/// Translates a version 2 pattern, where wildcards and parameters can appear anywhere, `*` can
/// match nothing, and all other text is a regular expression.
pub(super) fn from_version_2(old: &str, strips_path: bool) -> Vec<String> {
    let mut path = String::new();
    let mut regex = String::new();
    let mut remaining = old;
    // Track the length of the literal prefix in `regex`, up to its last slash, and whether the
    // pattern is still literal. `strip_path` removes this prefix.
    let mut literal_prefix_len = 0;
    let mut is_literal_so_far = true;
    let mut is_regex = false;
    while let Some(first) = remaining.chars().next() {
        let length = match first {
            '*' if remaining.starts_with("**") => 2,
            '$' | '{' if remaining.trim_start_matches('$').starts_with('{') => {
                remaining.find('}').map_or(1, |end| end + 1)
            }
            ':' => remaining[1..]
                .find(|next: char| !next.is_alphanumeric() && next != '_')
                .map_or(remaining.len(), |end| end + 1),
            _ => first.len_utf8(),
        };
        let token;
        (token, remaining) = remaining.split_at(length);
        let is_parameter = matches!(first, ':' | '{') && length > 1;
        let name = token.trim_matches([':', '{', '}']);
        if is_parameter {
            path += &format!("{{{name}}}");
        } else {
            path += token;
        }
        match token {
            "**" => regex += ".*",
            "*" => regex += "[^/]*",
            "." => regex += r"\.",
            _ if is_parameter => regex += &format!("(?<{name}>[^/]+)"),
            _ => regex += token,
        }
        is_regex |= "([|+?\\".contains(first);
        is_literal_so_far &= !is_regex && !is_parameter && first != '*';
        if is_literal_so_far && first == '/' {
            literal_prefix_len = regex.len();
        }
    }
    if path.starts_with('/') && (is_regex || path.contains('*') && Pattern::parse(&path).is_err()) {
        let (prefix, rest) = regex.split_at(literal_prefix_len);
        return vec![if strips_path {
            format!("~^{prefix}(?<{REST_GROUP}>{rest})$")
        } else {
            format!("~^{regex}$")
        }];
    }
    let with_empty_wildcard = path.strip_suffix("/*").map(|parent| format!("{parent}/"));
    [path].into_iter().chain(with_empty_wildcard).collect()
}

/// Returns a key that is equal for equivalent patterns, such as two that differ only in parameter
/// names.
pub(super) fn canonical_form(path: &str) -> String {
    match Pattern::parse(path) {
        Ok(new) if new.regex.is_none() && !path.contains("${") => {
            format!("{:?}", (new.segments, new.rest))
        }
        _ => path.to_owned(),
    }
}
