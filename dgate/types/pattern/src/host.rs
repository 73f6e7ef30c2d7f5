//! Parses and matches a domain's host patterns: exact names, wildcards and regular expressions.

use std::borrow::Cow;
use std::cmp::Reverse;

use regex::Regex;

use super::matcher::{self, PatternError};

/// Returns whether an upstream may interpret the host differently, such as reading `a.test..` or
/// `a.test;x` as `a.test`.
#[inline]
pub fn is_ambiguous_host(host: &str) -> bool {
    let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    !host.bytes().all(is_host_byte) || host.contains("..")
}

/// A host pattern.
#[derive(Debug, Clone)]
pub struct DomainPattern {
    /// The pattern, lowercased unless it is a regex. Used by DGate's inner crates.
    pub text: String,
    /// The parsed pattern. Used by DGate's inner crates.
    pub kind: Kind,
}

/// The kinds of patterns in order of precedence.
#[derive(Debug, Clone)]
pub enum Kind {
    Exact,
    /// A literal with a `*` at its start, its end or both.
    Wildcard {
        core: String,
        before: bool,
        after: bool,
    },
    Regex(Regex),
}

impl DomainPattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Returns an error with the column number if the pattern is invalid.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        if let Some(regex) = matcher::regex_text(text) {
            let kind = Kind::Regex(matcher::compile_regex(regex, true)?);
            return Ok(Self {
                text: text.to_owned(),
                kind,
            });
        }
        if text.is_empty() {
            return Err(PatternError::new(1, "empty pattern; `*` matches any host"));
        }
        let lower = text.to_ascii_lowercase();
        if let Some(address) = as_ipv6_address(&lower) {
            return Ok(Self {
                text: address.to_owned(),
                kind: Kind::Exact,
            });
        }
        check_characters(text)?;
        check_stars(text)?;
        let lower = lower
            .strip_suffix('.')
            .filter(|rest| !rest.is_empty())
            .unwrap_or(&lower);
        let core = lower.trim_matches('*');
        // A label may be empty only next to a wildcard.
        if core.contains("..") || (core.len() == lower.len() && core.starts_with('.')) {
            let column = lower.find("..").map_or(1, |at| at + 2);
            return Err(PatternError::new(column, "empty label"));
        }
        let kind = if core.len() == lower.len() {
            Kind::Exact
        } else {
            let before = lower.starts_with('*');
            let after = lower.ends_with('*');
            Kind::Wildcard {
                core: core.to_owned(),
                before,
                after,
            }
        };
        Ok(Self {
            text: lower.to_owned(),
            kind,
        })
    }

    /// Returns the pattern in canonical form, so that equal patterns have equal strings. Host names
    /// are lowercased, and regexes are unchanged.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the pattern matches the host of a request.
    pub fn matches(&self, host: &str) -> bool {
        self.matches_normalized(&normalize_host(host))
    }
}

impl DomainPattern {
    /// Returns whether the pattern is a valid certificate name: `example.com`, `*.example.com` or
    /// an IP address.
    pub fn is_certificate_name(&self) -> bool {
        let name = self.text.strip_prefix("*.").unwrap_or(&self.text);
        // RFC 1035 limits a label to 63 characters, and a name to 253.
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b == b'-')
        };
        self.text.parse::<std::net::IpAddr>().is_ok()
            || self.text.len() <= 253 && name.split('.').all(is_label)
    }

    /// Like [`Self::matches`], for a host that is already normalized.
    pub fn matches_normalized(&self, host: &str) -> bool {
        match &self.kind {
            Kind::Exact => self.text == host,
            Kind::Wildcard {
                core,
                before: true,
                after: true,
            } => host.contains(core.as_str()),
            Kind::Wildcard {
                core, before: true, ..
            } => host.ends_with(core.as_str()),
            Kind::Wildcard { core, .. } => host.starts_with(core.as_str()),
            Kind::Regex(regex) => regex.is_match(host),
        }
    }

    /// The key for sorting by precedence: by kind, and then the longer pattern first.
    pub fn rank(&self) -> (u8, Reverse<usize>) {
        let kind = match self.kind {
            Kind::Exact => 0,
            Kind::Wildcard { .. } => 1,
            Kind::Regex(_) => 2,
        };
        (kind, Reverse(self.text.chars().count()))
    }
}

/// Removes the port, brackets and the trailing dot of a host, and converts it to lower case.
pub fn normalize_host(host: &str) -> Cow<'_, str> {
    let host = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        // With more than one colon, this is an IPv6 address without brackets and port.
        None => match host.split_once(':') {
            Some((name, port)) if !port.contains(':') => name,
            _ => host,
        },
    };
    let host = host.strip_suffix('.').unwrap_or(host);
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned(host.to_ascii_lowercase())
    } else {
        Cow::Borrowed(host)
    }
}

fn as_ipv6_address(text: &str) -> Option<&str> {
    let inner = match text.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?,
        None => text,
    };
    inner.parse::<std::net::Ipv6Addr>().is_ok().then_some(inner)
}

fn check_characters(text: &str) -> Result<(), PatternError> {
    for (at, character) in text.chars().enumerate() {
        let problem = match character {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_' | '.' | '*' => continue,
            ':' => "port or scheme in a host pattern; write only the host".into(),
            '/' => "slash in a host pattern; a regex starts and ends with one".into(),
            character if character.is_whitespace() => "space in a host pattern".into(),
            character if !character.is_ascii() => {
                format!("`{character}` is not ASCII; use punycode (`xn--…`), as clients do")
            }
            character => format!("invalid character `{character}`"),
        };
        return Err(PatternError::new(at + 1, problem));
    }
    Ok(())
}

fn check_stars(text: &str) -> Result<(), PatternError> {
    let stars: Vec<usize> = text.match_indices('*').map(|(at, _)| at).collect();
    if stars.len() > 2 {
        return Err(PatternError::new(stars[2] + 1, "more than two `*`"));
    }
    if let Some(middle) = stars.iter().find(|at| **at != 0 && **at + 1 != text.len()) {
        return Err(PatternError::new(
            middle + 1,
            "`*` in the middle; it is only allowed at the start or end",
        ));
    }
    if text == "**" {
        return Err(PatternError::new(
            2,
            "`*` twice; a single `*` matches any host",
        ));
    }
    Ok(())
}
