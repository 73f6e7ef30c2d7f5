//! Parses a route's matching rules and converts them into router entries. Both configured routes
//! and routes defined in code use this.

use super::super::CompiledRoute;
use super::super::domain::DomainPattern;
use super::super::router::{Audience, Entry, Methods, Pattern, ScopedEntry, port_list};
use super::Compilation;
use dgate_model::config::join;
use dgate_model::resource::{self, Key, TrailingSlash};
use dgate_pattern::matcher::{Matcher, Matchers, PatternError};
use dgate_pattern::route::Rest;
use std::sync::Arc;

/// The parsed hosts, paths and conditions of a route.
#[derive(Clone)]
pub struct Matching {
    pub hosts: Vec<DomainPattern>,
    pub(super) paths: Vec<Pattern>,
    pub methods: Methods,
    has_exact_methods: bool,
    matchers: Matchers,
    query_string: Option<Matcher>,
    pub audience: Arc<Audience>,
    pub priority: i32,
    pub trailing_slash: TrailingSlash,
}

impl Matching {
    /// Matches every request for `path`.
    pub fn for_path(path: Pattern) -> Self {
        Self {
            hosts: Vec::new(),
            paths: vec![path],
            methods: Methods::all(),
            has_exact_methods: false,
            matchers: Matchers::default(),
            query_string: None,
            audience: Arc::default(),
            priority: 0,
            trailing_slash: TrailingSlash::Strict,
        }
    }

    /// Generates a name for a route defined in code from its methods, hosts, path, ports and
    /// clients.
    pub fn name(&self) -> String {
        let methods = (!self.methods.is_all()).then(|| self.methods.allow_header() + " ");
        let hosts: Vec<_> = self.hosts.iter().map(DomainPattern::as_str).collect();
        let mut name = methods.unwrap_or_default()
            + &hosts.join(",")
            + &self.paths.iter().map(Pattern::as_str).collect::<String>();
        if self.audience.has_ports() {
            name += &format!(" on {}", port_list(self.audience.ports()));
        }
        if self.audience.has_clients() {
            name += &format!(" for {}", self.audience.clients().join(","));
        }
        name
    }

    /// Returns a router entry for each of the route's paths, including trailing-slash variants.
    pub(super) fn entries(
        &self,
        name: &str,
        route: &Arc<CompiledRoute>,
    ) -> Vec<ScopedEntry<Arc<CompiledRoute>>> {
        let mut methods = self.methods.clone();
        if !self.has_exact_methods {
            methods = methods.with_implied_head();
        }
        let declared = self.paths.iter().map(|pattern| (pattern.clone(), route));
        let slash_variants = self
            .slash_variants()
            .map(|variant| (variant, route.redirect.as_ref().unwrap_or(route)));
        let entries = declared
            .chain(slash_variants)
            .map(|(pattern, route)| Entry {
                name: name.to_owned(),
                pattern,
                priority: self.priority,
                methods: methods.clone(),
                matchers: self.matchers.clone(),
                query_string: self.query_string.clone(),
                value: route.clone(),
            });
        let scoped = |entry| ScopedEntry {
            hosts: self.hosts.clone(),
            audience: self.audience.clone(),
            entry,
        };
        entries.map(scoped).collect()
    }

    /// The paths that `trailing_slash` adds.
    fn slash_variants(&self) -> impl Iterator<Item = Pattern> {
        #[deny(clippy::wildcard_enum_match_arm)]
        let has_variant = |path: &&Pattern| match self.trailing_slash {
            TrailingSlash::Strict => false,
            // `/app/**` matches both forms anyway.
            TrailingSlash::Ignore => path.rest.is_none(),
            // Listing `/app` next to `/app/**` only exempts `/app` from the redirect.
            TrailingSlash::Redirect => {
                let covers = |other: &Pattern| {
                    other.rest == Some(Rest::Any) && other.segments == path.segments
                };
                path.rest.is_some() || !self.paths.iter().any(covers)
            }
            _ => false,
        };
        self.paths
            .iter()
            .filter(has_variant)
            .filter_map(Pattern::with_toggled_trailing_slash)
    }
}

/// Returns the pattern for everything below the valid segments at the start of an invalid path.
fn enclosing_pattern(path: &str) -> Option<Pattern> {
    let parents = path.rmatch_indices('/').map(|(at, _)| &path[..at]);
    let mut parents = parents.filter(|parent| parent.starts_with('/')).chain([""]);
    parents.find_map(|parent| Pattern::parse(&format!("{parent}/**")).ok())
}

impl Compilation<'_> {
    /// Parses the fields of a route, and reports the invalid ones. It is unknown which requests
    /// such a route should get, so it gets all that it might match, before other routes of its
    /// priority do.
    pub(super) fn matching(
        &mut self,
        key: &Key,
        spec: &resource::Route,
        parsed_paths: Option<&[Pattern]>,
    ) -> Matching {
        let problem_count = self.problems.len();
        let mut methods = Methods::default();
        for (at, text) in spec.methods.iter().enumerate() {
            if let Some(method) = self.method(key, &format!("/methods/{at}"), text) {
                methods.insert(method);
            }
        }
        if spec.methods.is_empty() || self.problems.len() > problem_count {
            methods = Methods::all();
        }
        let matchers = Matchers::parse(&spec.headers, &spec.query).unwrap_or_else(|errors| {
            for error in errors {
                self.invalid(
                    key,
                    join(&join("", error.field), &error.name),
                    error.to_string(),
                );
            }
            Matchers::default()
        });
        if spec.paths.is_empty() && spec.hosts.is_empty() {
            self.invalid(key, "/paths", resource::Route::NEEDS_PATHS);
        }
        let mut hosts = self.parse_list(key, "/hosts", &spec.hosts, DomainPattern::parse);
        if hosts.len() < spec.hosts.len() {
            hosts.clear();
        }
        let texts = spec.effective_paths();
        let mut paths = match parsed_paths {
            Some(known) => known.to_vec(),
            None => self.parse_list(key, "/paths", &texts, Pattern::parse),
        };
        if paths.len() < texts.len() {
            let invalid = texts.iter().filter(|text| Pattern::parse(text).is_err());
            paths.extend(invalid.filter_map(|text| enclosing_pattern(text)));
        }
        let audience = Audience::parse(&spec.ports, &spec.clients);
        let audience = audience.unwrap_or_else(|(pointer, message)| {
            self.invalid(key, pointer, message);
            Audience::default()
        });
        let query_string = spec.query_string.as_deref().map(Matcher::parse);
        let query_string = query_string.transpose().unwrap_or_else(|error| {
            self.invalid(key, "/query_string", error.to_string());
            None
        });
        let is_valid = self.problems.len() == problem_count;
        Matching {
            hosts,
            paths,
            methods,
            has_exact_methods: spec.exact_methods,
            matchers,
            query_string,
            audience: Arc::new(audience),
            priority: spec.priority.saturating_add(i32::from(!is_valid)),
            trailing_slash: spec.trailing_slash,
        }
    }

    pub(super) fn parse_list<T>(
        &mut self,
        key: &Key,
        list: &str,
        texts: &[String],
        parse: fn(&str) -> Result<T, PatternError>,
    ) -> Vec<T> {
        let parsed = texts.iter().enumerate().filter_map(|(at, text)| {
            parse(text)
                .map_err(|error| self.invalid(key, format!("{list}/{at}"), error.to_string()))
                .ok()
        });
        parsed.collect()
    }
}
