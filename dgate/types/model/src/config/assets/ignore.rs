//! Parses and matches `.assetsignore`, which uses `.gitignore` syntax. As in Wrangler, matching is
//! case-insensitive.

use crate::input::text::numbered_lines;
use dgate_core::content::is_hidden_name;
use regex::{Regex, RegexBuilder};

/// The patterns of an ignore file, in file order.
pub(super) struct IgnoreList(Vec<Pattern>);

struct Pattern {
    regex: Regex,
    is_negated: bool,
    is_for_folders: bool,
}

impl IgnoreList {
    /// Parses an ignore file. An invalid pattern is an error, because skipping it could publish
    /// private files.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut patterns = Vec::new();
        for (_, line) in numbered_lines(text) {
            let line = line.trim_end();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let pattern = Pattern::parse(line);
            patterns.push(pattern.ok_or_else(|| format!("invalid pattern `{line}`"))?);
        }
        Ok(Self(patterns))
    }

    /// Whether a path such as `/css/site.css` is ignored. The caller does not enter ignored
    /// folders.
    pub(super) fn ignores(&self, path: &str, is_folder: bool) -> bool {
        if path.rsplit('/').next().is_some_and(is_variables_file) {
            return true;
        }
        match self.last_match(path, is_folder) {
            // A negated pattern can include a hidden file, which then causes a warning on its
            // module.
            Some(pattern) => !pattern.is_negated,
            None => path.rsplit('/').next().is_some_and(is_hidden_name),
        }
    }

    /// Whether a negated pattern includes the path explicitly. As in git, a pattern for folders does
    /// not match a link, so the common `!*/` publishes none.
    pub(super) fn includes(&self, path: &str) -> bool {
        self.last_match(path, false)
            .is_some_and(|pattern| pattern.is_negated)
    }

    fn last_match(&self, path: &str, is_folder: bool) -> Option<&Pattern> {
        self.0
            .iter()
            .rfind(|pattern| (is_folder || !pattern.is_for_folders) && pattern.regex.is_match(path))
    }
}

/// Whether a file such as `.env` or `.env.local` contains local secrets. No pattern can include it.
fn is_variables_file(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    [".env", ".dev.vars"].iter().any(|stem| {
        let suffix = name.strip_prefix(stem);
        suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('.'))
    })
}

impl Pattern {
    fn parse(line: &str) -> Option<Self> {
        let is_negated = line.starts_with('!');
        let glob = line.strip_prefix('!').unwrap_or(line);
        let is_for_folders = glob.ends_with('/');
        let glob = glob.trim_end_matches('/');
        // A name without a slash matches at any depth.
        let mut regex_source = String::from(if glob.contains('/') { "^" } else { "" });
        let mut names = glob.trim_start_matches('/').split('/').peekable();
        while let Some(name) = names.next() {
            match name {
                "**" if names.peek().is_some() => regex_source.push_str("(?:/[^/]+)*"),
                "**" => regex_source.push_str("/.+"),
                _ => push_component_regex(&mut regex_source, name),
            }
        }
        regex_source.push('$');
        let regex = RegexBuilder::new(&regex_source)
            .case_insensitive(true)
            .build();
        Some(Self {
            regex: regex.ok()?,
            is_negated,
            is_for_folders,
        })
    }
}

/// Appends the regular expression for one path component.
fn push_component_regex(regex_source: &mut String, name: &str) {
    regex_source.push('/');
    let mut chars = name.chars();
    while let Some(next) = chars.next() {
        if next == '['
            && let Some((class, rest)) = chars.as_str().split_once(']')
        {
            let members = class.trim_start_matches(['!', '^']);
            regex_source.push_str(if members == class { "[" } else { "[^/" });
            regex_source.push_str(&regex::escape(members).replace(r"\-", "-"));
            regex_source.push(']');
            chars = rest.chars();
            continue;
        }
        match next {
            '*' => regex_source.push_str("[^/]*"),
            '?' => regex_source.push_str("[^/]"),
            '\\' => regex_source.push_str(&regex::escape(&chars.next().unwrap_or(' ').to_string())),
            _ => regex_source.push_str(&regex::escape(&next.to_string())),
        }
    }
}
