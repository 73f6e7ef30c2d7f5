//! Converts an OpenAPI path template into a route pattern.

use dgate_pattern::path::normalize;
use dgate_pattern::route::Pattern;

pub(super) struct Template {
    pub(super) pattern: String,
    /// The pattern without parameter names. Routes with the same shape conflict.
    pub(super) shape: String,
    /// Whether a `?` or `#` suffix was removed. Some documents use one to distinguish operations.
    pub(super) had_query: bool,
}

impl Template {
    pub(super) fn parse(source: &str) -> Option<Self> {
        let path = source.split(['?', '#']).next()?.trim_end();
        let mut template = Self {
            pattern: String::new(),
            shape: String::new(),
            had_query: source.contains(['?', '#']),
        };
        let mut names = Vec::new();
        // `{?page}` is an RFC 6570 query expansion.
        let mut rest = path.trim_end_matches('{');
        while let Some((text, after)) = rest.split_once('{') {
            let (name, after) = after.split_once('}')?;
            rest = after;
            template.push_text(text);
            // Adjacent parameters match the same paths as a single parameter.
            if template.pattern.ends_with('}') {
                continue;
            }
            // AWS's `{proxy+}` and `{*path}` capture the rest of the path.
            let takes_rest = (name.ends_with('+') || name.starts_with('*'))
                && rest.is_empty()
                && template.pattern.ends_with('/');
            let star = if takes_rest { "*" } else { "" };
            let name = unused_name(name, &names);
            template.pattern.push_str(&format!("{{{star}{name}}}"));
            template.shape.push_str(&format!("{{{star}}}"));
            names.push(name);
        }
        template.push_text(rest);
        template.shape = normalize(&template.shape).into_owned();
        Pattern::parse(&template.pattern).ok()?;
        Some(template)
    }

    fn push_text(&mut self, text: &str) {
        self.pattern.push_str(text);
        self.shape.push_str(text);
    }
}

fn unused_name(source: &str, used: &[String]) -> String {
    let is_invalid_char = |ch: char| !ch.is_ascii_alphanumeric() && !matches!(ch, '_' | '-');
    let stem = match source.trim_matches(is_invalid_char) {
        "" => "value".to_owned(),
        name => name.replace(is_invalid_char, "_"),
    };
    let mut name = stem.clone();
    let mut number = 1;
    while used.contains(&name) {
        number += 1;
        name = format!("{stem}{number}");
    }
    name
}
