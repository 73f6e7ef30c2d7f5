//! Parses and applies a site's `_redirects` file. Each line contains a source path or pattern, a
//! target, and an optional status. The first matching rule wins.

use super::pages::merge_slashes;
use super::pattern::{Pattern, is_dynamic, normalize, read_lines, split_host};
use super::with_query;
use dgate_model::resource::HtmlHandling;
use http::StatusCode;
use std::collections::HashMap;
use url::Position;

/// The maximum numbers of static rules and pattern rules, as on Cloudflare.
const MAX_STATIC: usize = 2000;
const MAX_DYNAMIC: usize = 100;

#[derive(Default)]
pub(super) struct Redirects {
    by_path: HashMap<String, Rule>,
    by_pattern: Vec<(Pattern, Rule)>,
    /// A reverse index of rewrites (status 200), keyed by literal target.
    sources_by_path: HashMap<String, Vec<RuleSource>>,
    /// The reverse index for targets with placeholders.
    sources_by_pattern: Vec<(Pattern, RuleSource)>,
}

struct Rule {
    /// The rule's position among the file's rules.
    index: usize,
    to: String,
    status: StatusCode,
}

/// The source of a rewrite, used to find the requests that reach its target.
struct RuleSource {
    line: String,
    /// The source, with `:splat` for `*`.
    template: String,
}

/// A request path that serves another path's file, and so may bypass that path's access control.
pub struct AssetAlias {
    /// The `_redirects` rule as written. `None` if `path` is the canonical path of an HTML file.
    pub rule: Option<String>,
    /// The path of the request.
    pub path: String,
    /// The rule's target, or a non-canonical path of the HTML file.
    pub target: String,
}

pub(super) enum Target {
    Redirect(StatusCode, String),
    /// The file at this path is served instead.
    Rewrite(String),
}

impl Redirects {
    pub(super) fn parse(text: &str, html: HtmlHandling, warnings: &mut Vec<String>) -> Self {
        let mut redirects = Self::default();
        read_lines("_redirects", text, warnings, |line| {
            redirects.add(line.within_limit()?, html)
        });
        redirects
    }

    fn add(&mut self, line: &str, html: HtmlHandling) -> Result<(), &'static str> {
        let words = line
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'));
        let words: Vec<_> = words.collect();
        let (from, to, status) = match words[..] {
            [from, to] => (from, to, "302"),
            [from, to, status] => (from, to, status),
            _ => return Err("write a path, a target and optionally a status"),
        };
        if !from.starts_with('/') && from.contains("://") {
            return Err("the source must be a path without a host");
        }
        let from = format!("/{}", from.trim_start_matches('/'));
        let from = normalize(&from, Position::AfterPath).ok_or("the source is not a valid path")?;
        let to = normalize(to, Position::AfterFragment)
            .ok_or("the target must start with `/` or `https://`")?;
        let rule = Rule {
            index: self.by_path.len() + self.by_pattern.len(),
            to,
            status: parse_status(status)
                .ok_or("the status must be 200, 301, 302, 303, 307 or 308")?,
        };
        rule.check(&from, html)?;
        let pattern = self.compile_source(&from)?;
        if rule.status == StatusCode::OK {
            self.add_source(words.join(" "), &from, &rule.to);
        }
        match pattern {
            Some(pattern) => self.by_pattern.push((pattern, rule)),
            None => drop(self.by_path.insert(from, rule)),
        }
        Ok(())
    }

    /// Checks the rule limits and rejects duplicates before compiling the source's pattern, if it
    /// has one.
    fn compile_source(&self, from: &str) -> Result<Option<Pattern>, &'static str> {
        if is_dynamic(from) {
            if self.by_pattern.len() == MAX_DYNAMIC {
                return Err("the file can contain at most 100 rules with patterns");
            }
            return Pattern::with_placeholders(from).map(Some);
        }
        if self.by_path.len() == MAX_STATIC {
            return Err("the file can contain at most 2000 rules without patterns");
        }
        if self.by_path.contains_key(from) {
            return Err("an earlier rule has the same path");
        }
        Ok(None)
    }

    fn add_source(&mut self, line: String, from: &str, to: &str) {
        let source = RuleSource {
            line,
            template: from.replace('*', ":splat"),
        };
        let (path, _) = to.split_once(['?', '#']).unwrap_or((to, ""));
        let path = merge_slashes(path.to_owned());
        if !is_dynamic(from) || !is_dynamic(&path) {
            self.sources_by_path.entry(path).or_default().push(source);
            return;
        }
        if let Ok(pattern) = Pattern::with_placeholders(&path.replace(":splat", "*")) {
            self.sources_by_pattern.push((pattern, source));
        }
    }

    pub(super) fn has_rewrites(&self) -> bool {
        !self.sources_by_path.is_empty() || !self.sources_by_pattern.is_empty()
    }

    /// Returns an example request for each rule that rewrites to this canonical path. Placeholders
    /// that do not occur in the target are left unexpanded.
    pub(super) fn rewrites_to(&self, url: &str) -> Vec<AssetAlias> {
        let mut rewrites = Vec::new();
        let mut add = |source: &RuleSource, path: String| {
            // An earlier rule may match the request first.
            if matches!(self.target(&path, None), Some(Target::Rewrite(to)) if to == url) {
                rewrites.push(AssetAlias {
                    rule: Some(source.line.clone()),
                    path,
                    target: url.to_owned(),
                });
            }
        };
        for source in self.sources_by_path.get(url).into_iter().flatten() {
            add(source, source.template.clone());
        }
        for (pattern, source) in &self.sources_by_pattern {
            if let Some(values) = pattern.values(url)
                && let Some(path) = values.expand(&source.template)
            {
                add(source, path);
            }
        }
        rewrites
    }

    pub(super) fn target(&self, path: &str, query: Option<&str>) -> Option<Target> {
        let exact = self.by_path.get(path);
        let is_earlier = |rule: &Rule| exact.is_none_or(|exact| rule.index < exact.index);
        for (pattern, rule) in self
            .by_pattern
            .iter()
            .take_while(|(_, rule)| is_earlier(rule))
        {
            if let Some(values) = pattern.values(path) {
                return Some(rule.target(&values.expand(&rule.to)?, query));
            }
        }
        exact.map(|rule| rule.target(&rule.to, query))
    }
}

fn parse_status(text: &str) -> Option<StatusCode> {
    let status: StatusCode = text.parse().ok()?;
    matches!(status.as_u16(), 200 | 301..=303 | 307 | 308).then_some(status)
}

impl Rule {
    fn check(&self, from: &str, html: HtmlHandling) -> Result<(), &'static str> {
        if split_host(&self.to).is_some() {
            if self.status == StatusCode::OK {
                return Err("with status 200, the target must be a path without a host");
            }
            return Ok(());
        }
        let is_to_index = self.to.ends_with("/index") || self.to.ends_with("/index.html");
        let matches_its_folder =
            from.ends_with("/*") || from.ends_with('/') && html != HtmlHandling::None;
        if is_to_index && matches_its_folder {
            return Err(
                "it would cause a redirect loop; for a single-page application, set `not_found_handling`",
            );
        }
        Ok(())
    }

    /// Builds the redirect or rewrite for the expanded target `to`. A redirect without a query
    /// inherits the request's query.
    fn target(&self, to: &str, query: Option<&str>) -> Target {
        let (url, fragment) = to.split_at(to.find('#').unwrap_or(to.len()));
        let (path, target_query) = url.split_once('?').unwrap_or((url, ""));
        // Browsers treat a backslash as a slash, which would allow an open redirect.
        let mut path = path.replace('\\', "%5C");
        if path.starts_with('/') {
            path = merge_slashes(path);
        }
        if self.status == StatusCode::OK {
            return Target::Rewrite(path);
        }
        let query = if target_query.is_empty() {
            query
        } else {
            Some(target_query)
        };
        Target::Redirect(self.status, with_query(path, query) + fragment)
    }
}
