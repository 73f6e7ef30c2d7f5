//! Applies header operations to aliases, which are names that differ only in their separators. CGI,
//! WSGI, PHP and Rack treat `X_Email` as `X-Email`, so a client could otherwise spoof a header that
//! the operator removed, replaced or set.

use crate::RequestTransformConfig;
use crate::keep::ALWAYS_ALLOWED;
use dgate_core::authenticate::{claims_identity, drop_all, is_same_name};
use dgate_core::placeholder::{Escape, Template};
use dgate_core::transform::{HeaderOperations, is_framing};
use dgate_core::{Exchange, FieldError, Request, Setup, wildcard};
use http::{HeaderMap, HeaderName};

/// Removes or overwrites aliases of the configured headers. All names are lowercase.
pub(crate) struct HeaderAliases {
    /// The names in `set`, whose aliases are all removed.
    set: Vec<String>,
    /// The names in `remove`. Their hyphenated aliases are in `client_values`.
    removed: Vec<String>,
    /// The hyphenated aliases of the names in `remove`, each with a template for the value that the
    /// client has sent. Only that value is removed, because `remove: [Remote_User]` may be meant to
    /// protect a `Remote-User` that an earlier plugin has set.
    client_values: Vec<(HeaderName, Template)>,
    /// The wildcard patterns in `remove`, with hyphens as their only separators.
    removed_patterns: Vec<String>,
    /// The names in `replace`. All aliases except the hyphenated one also get the new value.
    replaced: Vec<String>,
    /// Sets the values of `replace`.
    replacements: HeaderOperations,
    /// Names that appear explicitly in an operation, which are never treated as aliases.
    explicit: Vec<String>,
}

impl HeaderAliases {
    /// Returns `None` if no configured name can have an alias.
    pub(crate) fn new(
        config: &RequestTransformConfig,
        setup: &Setup,
    ) -> Result<Option<Self>, FieldError> {
        let set = with_separators(config.set.headers.keys());
        let removed = with_separators(&config.remove.headers);
        let replaced = with_separators(config.replace.headers.keys());
        let mut explicit = [&set[..], &removed[..], &replaced[..]].concat();
        if explicit.is_empty() {
            return Ok(None);
        }
        explicit.extend(with_separators(config.keep.headers.iter().flatten()));
        explicit.extend(with_separators(config.rename.headers.keys()));
        explicit.extend(with_separators(config.rename.headers.values()));
        explicit.extend(with_separators(config.add.headers.keys()));
        explicit.extend(with_separators(config.append.headers.keys()));
        // A default `Setup` suffices, because the plugin already validates these values and
        // captures their placeholders.
        let replacements = HeaderOperations::default().with_set(
            &config.replace.headers,
            config.placeholders,
            &Setup::default(),
        )?;
        let patterns = removed.iter().filter(|name| name.contains('*'));
        let client_values: Vec<_> = removed
            .iter()
            .filter(|name| !name.contains('*'))
            .map(|name| hyphenated(name))
            .filter(|alias| !explicit.contains(alias))
            .filter_map(|alias| client_value(&alias, setup))
            .collect();
        Ok(Some(Self {
            client_values,
            removed_patterns: patterns.map(|pattern| hyphenated(pattern)).collect(),
            set,
            removed,
            replaced,
            replacements,
            explicit,
        }))
    }

    pub(crate) fn capture_placeholders(&self, ctx: &Exchange, req: &Request) {
        for (_, template) in &self.client_values {
            template.keep(ctx, req);
        }
    }

    pub(crate) fn apply(&self, ctx: &Exchange, headers: &mut HeaderMap) {
        for (alias, template) in &self.client_values {
            if let Some(value) = headers.get(alias)
                && template
                    .render(ctx)
                    .is_ok_and(|sent| sent == value.as_bytes())
            {
                headers.remove(alias);
            }
        }
        drop_all(headers, |header| {
            self.is_alias(header, &self.set)
                || self.is_alias(header, &self.removed) && has_non_hyphen_separator(header)
                || self.is_alias_of_pattern(header)
        });
        if !self.replaced.is_empty() {
            self.replace(ctx, headers);
        }
    }

    fn replace(&self, ctx: &Exchange, headers: &mut HeaderMap) {
        let is_replaced = |header: &&HeaderName| {
            self.is_alias(header, &self.replaced) && has_non_hyphen_separator(header)
        };
        let header_aliases: Vec<_> = headers.keys().filter(is_replaced).cloned().collect();
        if header_aliases.is_empty() {
            return;
        }
        let mut values = HeaderMap::new();
        self.replacements.apply_for(ctx, &mut values, false);
        for alias in header_aliases {
            let replacement = values
                .iter()
                .find(|(name, _)| is_same_name(name.as_str(), alias.as_str()));
            match replacement {
                Some((_, value)) => headers.insert(alias, value.clone()),
                None => headers.remove(alias),
            };
        }
    }

    /// Whether `header` is an alias of one of `names` and is not explicitly configured.
    #[inline]
    fn is_alias(&self, header: &HeaderName, names: &[String]) -> bool {
        let alias = header.as_str();
        names.iter().any(|name| is_same_name(alias, name)) && self.can_be_alias(header)
    }

    fn is_alias_of_pattern(&self, header: &HeaderName) -> bool {
        if self.removed_patterns.is_empty() || !has_non_hyphen_separator(header) {
            return false;
        }
        let name = header.as_str().replace(is_separator, "-");
        let mut patterns = self.removed_patterns.iter();
        patterns.any(|pattern| wildcard::matches(pattern, &name)) && self.can_be_alias(header)
    }

    fn can_be_alias(&self, header: &HeaderName) -> bool {
        !self.explicit.iter().any(|name| name == header.as_str()) && !is_framing(header)
    }
}

/// Returns a template for the client's value of a header, unless the gateway manages that header.
fn client_value(name: &str, setup: &Setup) -> Option<(HeaderName, Template)> {
    let header: HeaderName = name.parse().ok()?;
    if ALWAYS_ALLOWED.contains(&name) || claims_identity(&header) || is_framing(&header) {
        return None;
    }
    let template = Template::parse(&format!("{{request.header.{name}}}"), Escape::None).ok()?;
    setup.captures(&template);
    Some((header, template))
}

fn hyphenated(pattern: &str) -> String {
    pattern.replace(|c| is_separator(c) && c != '*', "-")
}

fn is_separator(c: char) -> bool {
    !c.is_ascii_alphanumeric()
}

/// Whether a name contains a separator other than a hyphen.
fn has_non_hyphen_separator(header: &HeaderName) -> bool {
    header.as_str().contains(|c| is_separator(c) && c != '-')
}

/// Returns the names that contain a separator, in lowercase.
fn with_separators<'c>(names: impl IntoIterator<Item = &'c String>) -> Vec<String> {
    let names = names.into_iter().filter(|name| name.contains(is_separator));
    names.map(|name| name.to_ascii_lowercase()).collect()
}
