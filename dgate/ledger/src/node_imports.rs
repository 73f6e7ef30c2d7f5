//! Finds imports of the built-in modules that releases without the letter `f` lack. They cannot compile such a source.
//!
//! The text is searched and not parsed, so an import statement in a comment counts too.

const NEW_MODULES: [&str; 18] = [
    "async_hooks",
    "cloudflare:email",
    "cloudflare:sockets",
    "cloudflare:workers",
    "cloudflare:workflows",
    "console",
    "dgate/events",
    "dgate/metrics",
    "diagnostics_channel",
    "module",
    "perf_hooks",
    "stream",
    "stream/consumers",
    "stream/promises",
    "stream/web",
    "timers",
    "timers/promises",
    "tty",
];

/// The name of the first new module, or new function, that a source imports.
pub(crate) fn first_new(source: &str) -> Option<&'static str> {
    let after = |word| source.split(word).skip(1);
    after("import")
        .chain(after("export"))
        .find_map(new_in_statement)
}

/// `statement` is the text after the word `import` or `export`.
fn new_in_statement(statement: &str) -> Option<&'static str> {
    let quotes = ['"', '\''];
    let (names, rest) = statement.split_once(quotes)?;
    let names = names.trim();
    let is_static = names.is_empty() || names.ends_with("from");
    if !is_static || names.starts_with("type ") {
        return None;
    }
    let specifier = rest.split_once(quotes)?.0;
    let module = specifier.strip_prefix("node:").unwrap_or(specifier);
    if module == "crypto" && names.contains("scrypt") {
        return Some("scrypt");
    }
    NEW_MODULES.into_iter().find(|new| *new == module)
}

#[cfg(test)]
mod tests {
    #[test]
    fn finds_only_imports_that_an_earlier_release_rejects() {
        for (source, found) in [
            ("import { Readable } from 'node:stream';", Some("stream")),
            ("import a from'url';import b from\"tty\"", Some("tty")),
            (
                "import { env } from 'cloudflare:workers'",
                Some("cloudflare:workers"),
            ),
            ("import 'timers/promises'", Some("timers/promises")),
            ("import { scryptSync } from 'node:crypto'", Some("scrypt")),
            ("import { hash } from 'node:crypto'; scrypt()", None),
            ("import type { Readable } from 'stream'", None),
            ("await import('node:async_hooks')", None),
            ("import a from './stream'; const b = 'stream'", None),
        ] {
            assert_eq!(super::first_new(source), found, "{source}");
        }
    }
}
