//! Implements `replace_urls`, which rewrites the URLs in an upstream's redirects.
//!
//! With `{ from: "http://app/", to: /shop/ }`, `Location: http://app/cart` becomes
//! `Location: /shop/cart`.

use crate::rule_text::RuleText;
use dgate_core::placeholder::Escape;
use dgate_core::{Exchange, FieldError, Request, Setup};
use http::{HeaderMap, HeaderValue, header};
use regex::bytes::{Regex, RegexBuilder};
use schemars::JsonSchema;
use serde::Deserialize;

const MAX_REGEX_BYTES: usize = 1 << 20;

/// A rule that rewrites URLs in response headers, like nginx's `proxy_redirect`.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct UrlReplacement {
    /// A URL prefix, or `~` followed by a regular expression.
    pub from: String,
    /// The replacement prefix. With a regular expression, it replaces the whole URL and can use
    /// `$1` to `$9`.
    pub to: String,
}

pub(crate) struct UrlRule {
    pattern: Pattern,
    to: Vec<Part>,
    /// Whether `to` itself starts with `//`.
    is_scheme_relative: bool,
}

enum Pattern {
    Prefix(RuleText),
    Regex(Regex),
}

enum Part {
    Text(RuleText),
    Group(usize),
}

impl UrlRule {
    pub(crate) fn new(
        config: &UrlReplacement,
        index: usize,
        has_placeholders: bool,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        let from_pointer = format!("/replace_urls/{index}/from");
        let to_pointer = format!("/replace_urls/{index}/to");
        if HeaderValue::from_bytes(config.to.as_bytes()).is_err() {
            let detail = "invalid URL: remove the control characters";
            return Err(FieldError::new(to_pointer, detail));
        }
        let parse_text = |pointer: &str, text: &str| {
            RuleText::new(text, Some(has_placeholders), pointer, Escape::Header, setup)
        };
        let is_scheme_relative = config.to.starts_with("//");
        let Some(source) = config.from.strip_prefix('~') else {
            return Ok(Self {
                pattern: Pattern::Prefix(parse_text(&from_pointer, &config.from)?),
                to: vec![Part::Text(parse_text(&to_pointer, &config.to)?)],
                is_scheme_relative,
            });
        };
        let regex = compile(source).map_err(|detail| FieldError::new(from_pointer, detail))?;
        let mut to = Vec::new();
        let mut rest = config.to.as_str();
        while let Some((before, group, after)) = split_at_group(rest) {
            if group >= regex.captures_len() {
                let detail = format!("`from` has no group {group}: add one, or remove `${group}`");
                return Err(FieldError::new(to_pointer, detail));
            }
            to.push(Part::Text(parse_text(&to_pointer, before)?));
            to.push(Part::Group(group));
            rest = after;
        }
        to.push(Part::Text(parse_text(&to_pointer, rest)?));
        Ok(Self {
            pattern: Pattern::Regex(regex),
            to,
            is_scheme_relative,
        })
    }

    /// Captures the request values that the placeholders need.
    pub(crate) fn capture_placeholders(&self, ctx: &Exchange, req: &Request) {
        if let Pattern::Prefix(start) = &self.pattern {
            start.capture_placeholders(ctx, req);
        }
        for part in &self.to {
            if let Part::Text(text) = part {
                text.capture_placeholders(ctx, req);
            }
        }
    }

    /// The new URL. `None` if the rule does not match.
    fn apply(&self, ctx: &Exchange, url: &[u8]) -> Option<Vec<u8>> {
        let (groups, rest) = match &self.pattern {
            Pattern::Prefix(start) => (None, url.strip_prefix(start.render(ctx).as_slice())?),
            Pattern::Regex(regex) => (Some(regex.captures(url)?), &[][..]),
        };
        let mut changed = Vec::new();
        for part in &self.to {
            match part {
                Part::Text(text) => changed.extend(text.render(ctx)),
                Part::Group(number) => {
                    let group = groups.as_ref().and_then(|groups| groups.get(*number));
                    changed.extend(group.map_or(&[][..], |group| group.as_bytes()));
                }
            }
        }
        changed.extend(rest);
        // Prevent an open redirect. Browsers treat `//a.example` as another host, but
        // `/.//a.example` as a local path.
        let looks_like_host = matches!(changed[..], [b'/' | b'\\', b'/' | b'\\' | b'\t', ..]);
        if looks_like_host && !self.is_scheme_relative {
            return Some([&b"/."[..], &changed[..]].concat());
        }
        Some(changed)
    }
}

fn compile(source: &str) -> Result<Regex, String> {
    let mut builder = RegexBuilder::new(source);
    builder.unicode(false).size_limit(MAX_REGEX_BYTES);
    builder
        .build()
        .map_err(|error| format!("invalid regular expression: {error}"))
}

/// The text before the first of `$0` to `$9`, its number, and the text after it.
fn split_at_group(text: &str) -> Option<(&str, usize, &str)> {
    text.match_indices('$').find_map(|(at, _)| {
        let number = text.get(at + 1..at + 2)?.parse().ok()?;
        Some((&text[..at], number, &text[at + 2..]))
    })
}

/// Changes `Location` and `Refresh`, each by the first rule that matches.
pub(crate) fn replace(rules: &[UrlRule], ctx: &Exchange, headers: &mut HeaderMap) {
    if rules.is_empty() {
        return;
    }
    for (name, value) in headers.iter_mut() {
        let start = match *name {
            header::LOCATION => Some(0),
            header::REFRESH => start_in_refresh(value.as_bytes()),
            _ => None,
        };
        let Some(start) = start else {
            continue;
        };
        let (before, url) = value.as_bytes().split_at(start);
        if let Some(url) = rules.iter().find_map(|rule| rule.apply(ctx, url))
            && let Ok(changed) = HeaderValue::from_bytes(&[before, &url[..]].concat())
        {
            *value = changed;
        }
    }
}

fn start_in_refresh(value: &[u8]) -> Option<usize> {
    const NAME: &[u8] = b"url=";
    let mut windows = value.windows(NAME.len());
    Some(windows.position(|window| window.eq_ignore_ascii_case(NAME))? + NAME.len())
}
