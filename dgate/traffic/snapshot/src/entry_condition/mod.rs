//! The `when` and `unless` of a plugin entry. This file matches requests with the router's
//! patterns, and `gate` turns the result into layers.
//!
//! A match has three results, because upstreams can read a request in several ways. An entry is
//! skipped only if every reading says so.

mod gate;

pub(crate) use gate::{Gate, depending_on_any};

use crate::router::{Audience, Methods};
use dgate_core::authenticate::{omits_claim, original_path};
use dgate_core::exchange::Identity;
use dgate_core::{Exchange, PipelineLayer};
use dgate_pattern::host::{DomainPattern, is_ambiguous_host};
use dgate_pattern::matcher::Matchers;
use dgate_pattern::path;
use dgate_pattern::path_set::{PathMatch, PathSet};
use http::{HeaderMap, Method, Request, header};
use std::net::IpAddr;

/// The result of a match. Of several results, the smallest is their conjunction, and the largest
/// their disjunction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Truth {
    No,
    Unknown,
    Yes,
}

impl From<bool> for Truth {
    fn from(holds: bool) -> Self {
        if holds { Self::Yes } else { Self::No }
    }
}

/// What is known about the consumer of a request.
#[derive(Clone, Copy)]
pub(crate) enum Consumer<'a> {
    /// Authentication is still to come.
    Pending,
    Known(Option<&'a Identity>),
}

/// The parts of a request that a condition reads.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) method: &'a Method,
    pub(crate) host: &'a str,
    /// The path as the upstream receives it, with its dot segments.
    pub(crate) path: &'a str,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) query: Option<&'a str>,
    pub(crate) ip: Option<IpAddr>,
    pub(crate) consumer: Consumer<'a>,
}

impl<'a> Subject<'a> {
    pub(crate) fn new<B>(ctx: &'a Exchange, req: &'a Request<B>) -> Self {
        let host = match req.headers().get(header::HOST) {
            Some(host) => host.to_str().ok(),
            None => req.uri().host(),
        };
        Self {
            method: req.method(),
            host: host.unwrap_or_default(),
            path: original_path(ctx, req.uri().path()),
            headers: req.headers(),
            query: req.uri().query(),
            ip: ctx.client().ip,
            consumer: Consumer::Known(ctx.identity()),
        }
    }

    pub(crate) fn before_authentication(self) -> Self {
        Self {
            consumer: Consumer::Pending,
            ..self
        }
    }

    /// The method of the request that a CORS preflight announces.
    fn announced_method(&self) -> Option<Method> {
        if self.method != Method::OPTIONS || !self.headers.contains_key(header::ORIGIN) {
            return None;
        }
        let method = self.headers.get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
        Method::from_bytes(method.as_bytes()).ok()
    }
}

/// One match of `when` or `unless`. A field that is not set matches every request.
pub(crate) struct Alternative {
    pub(crate) paths: Option<PathSet>,
    /// The patterns of `paths` as written.
    pub(crate) path_patterns: Vec<String>,
    pub(crate) hosts: Vec<DomainPattern>,
    pub(crate) methods: Methods,
    pub(crate) matchers: Matchers,
    pub(crate) clients: Audience,
    pub(crate) groups: Vec<String>,
    /// For messages. It omits the values of headers and parameters, which may be secret.
    pub(crate) description: String,
}

impl Alternative {
    /// With `announced`, this matches the request that a preflight announces.
    fn matches(&self, subject: &Subject<'_>, announced: Option<&Method>) -> Truth {
        let result = Truth::from(self.clients.includes_address(subject.ip))
            .min(self.matches_method(announced.unwrap_or(subject.method)))
            .min(self.matches_host(subject.host))
            .min(self.matches_groups(subject.consumer));
        if result == Truth::No {
            return result;
        }
        let fields = if announced.is_none() || self.matchers.headers.is_empty() {
            self.matchers.matches(subject.headers, subject.query).into()
        } else {
            // A preflight contains only the names of the headers.
            let may_match = self
                .matchers
                .may_match(subject.headers, subject.query, false);
            Truth::from(may_match).min(Truth::Unknown)
        };
        result.min(fields).min(self.matches_path(subject.path))
    }

    fn matches_path(&self, path: &str) -> Truth {
        match self.paths.as_ref().map(|paths| paths.matches(path)) {
            None | Some(PathMatch::Yes) => Truth::Yes,
            Some(PathMatch::Ambiguous) => Truth::Unknown,
            Some(PathMatch::No) => Truth::No,
        }
    }

    fn matches_method(&self, method: &Method) -> Truth {
        if self.methods.accepts(method) {
            return Truth::Yes;
        }
        // Django and Flask read `post` as `POST`.
        if method
            .as_str()
            .bytes()
            .any(|byte| byte.is_ascii_lowercase())
        {
            return Truth::Unknown;
        }
        Truth::No
    }

    fn matches_host(&self, host: &str) -> Truth {
        if self.hosts.is_empty() {
            return Truth::Yes;
        }
        // Without a host, the upstream selects its default site.
        if host.is_empty() || is_ambiguous_host(host) {
            return Truth::Unknown;
        }
        self.hosts.iter().any(|known| known.matches(host)).into()
    }

    fn matches_groups(&self, consumer: Consumer<'_>) -> Truth {
        if self.groups.is_empty() {
            return Truth::Yes;
        }
        let identity = match consumer {
            Consumer::Pending => return Truth::Unknown,
            Consumer::Known(None) => return Truth::No,
            Consumer::Known(Some(identity)) => identity,
        };
        let claims = identity.metadata.as_object();
        if identity.groups.is_empty() && claims.is_some_and(|all| omits_claim(all, "groups")) {
            return Truth::Unknown;
        }
        let mut groups = identity.groups.iter();
        groups.any(|group| self.groups.contains(group)).into()
    }
}

/// What a condition says about a request.
#[derive(Clone, Copy)]
pub(crate) enum Verdict<'a> {
    Runs,
    /// The result depends on something unknown, so the entry is not skipped.
    Uncertain,
    Skipped(Skip<'a>),
}

impl Verdict<'_> {
    pub(crate) fn is_skipped(self) -> bool {
        matches!(self, Self::Skipped(_))
    }
}

/// Why an entry is skipped.
#[derive(Clone, Copy)]
pub(crate) enum Skip<'a> {
    When(&'a [Alternative]),
    Unless(&'a Alternative),
}

impl std::fmt::Display for Skip<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::When(all) => write!(f, "`when` does not match ({})", describe(all)),
            Self::Unless(found) => write!(f, "`unless` matches ({})", found.description),
        }
    }
}

fn describe(alternatives: &[Alternative]) -> String {
    let all: Vec<_> = alternatives.iter().map(|one| &*one.description).collect();
    all.join(" or ")
}

/// How an entry responds to all requests for which it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FixedResponse {
    /// In a request hook or a layer, with content or a redirect.
    Early,
    Rejection,
}

/// How an entry relates to the response cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheEffect {
    None,
    /// A stored response may depend on whether the entry has run.
    ChangesResponses,
    IsCache,
}

/// The compiled `when` and `unless` of one entry, with the entry's declarations that they suspend.
pub(crate) struct EntryCondition {
    /// The name of the entry.
    pub(crate) name: String,
    /// Empty if the entry has no `when`.
    pub(crate) when: Vec<Alternative>,
    pub(crate) unless: Vec<Alternative>,
    /// Equal for equal conditions.
    pub(crate) digest: u64,
    pub(crate) response: Option<FixedResponse>,
    pub(crate) cache_effect: CacheEffect,
    /// Whether the entry responds to preflights, as `cors` does. Its condition then applies to the
    /// announced request.
    pub(crate) handles_preflights: bool,
    /// The layers that the entry puts around all plugins.
    pub(crate) outer: Vec<PipelineLayer>,
}

impl EntryCondition {
    pub(crate) fn verdict(&self, subject: &Subject<'_>) -> Verdict<'_> {
        let announced = if self.handles_preflights {
            subject.announced_method()
        } else {
            None
        };
        let matches = |one: &Alternative| one.matches(subject, announced.as_ref());
        let mut runs = self.when.iter().map(matches).max().unwrap_or(Truth::Yes);
        if runs == Truth::No {
            return Verdict::Skipped(Skip::When(&self.when));
        }
        for exception in &self.unless {
            match matches(exception) {
                Truth::Yes => return Verdict::Skipped(Skip::Unless(exception)),
                Truth::Unknown => runs = Truth::Unknown,
                Truth::No => {}
            }
        }
        if runs == Truth::Yes {
            Verdict::Runs
        } else {
            Verdict::Uncertain
        }
    }

    /// Whether dot segments or escapes can move the path into or out of the condition. Running the
    /// entry is then no safer than skipping it, because it may add a credential.
    pub(crate) fn is_evaded_by(&self, path: &str) -> bool {
        let is_ambiguous = |one: &Alternative| one.matches_path(path) == Truth::Unknown;
        !path::is_plain(path) && self.alternatives().any(is_ambiguous)
    }

    pub(crate) fn path_patterns(&self) -> impl Iterator<Item = &str> {
        let all = self.alternatives().flat_map(|one| &one.path_patterns);
        all.map(String::as_str)
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = &DomainPattern> {
        self.alternatives().flat_map(|one| &one.hosts)
    }

    pub(crate) fn methods(&self) -> impl Iterator<Item = Method> {
        let names = self.alternatives().flat_map(|one| one.methods.names());
        names.filter_map(|name| name.parse::<Method>().ok())
    }

    /// Whether another entry can change the result by modifying the request.
    pub(crate) fn reads_request(&self) -> bool {
        self.alternatives().any(|one| {
            one.paths.is_some()
                || !one.hosts.is_empty()
                || !one.methods.is_all()
                || !one.matchers.headers.is_empty()
                || !one.matchers.query.is_empty()
        })
    }

    /// Whether the condition has `headers` or `query`.
    pub(crate) fn reads_fields(&self) -> bool {
        self.alternatives()
            .any(|one| !one.matchers.headers.is_empty() || !one.matchers.query.is_empty())
    }

    pub(crate) fn reads_groups(&self) -> bool {
        self.alternatives().any(|one| !one.groups.is_empty())
    }

    /// Whether only clients on an allowlist can skip the entry.
    pub(crate) fn exempts_only_listed_clients(&self) -> bool {
        let has_allowlist = |one: &Alternative| !one.clients.allows_any_client();
        self.when.is_empty() && self.unless.iter().all(has_allowlist)
    }

    fn alternatives(&self) -> impl Iterator<Item = &Alternative> {
        self.when.iter().chain(&self.unless)
    }
}

/// For example, `when methods GET, unless paths /public/**`.
impl std::fmt::Display for EntryCondition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut parts = Vec::new();
        for (field, alternatives) in [("when", &self.when), ("unless", &self.unless)] {
            if !alternatives.is_empty() {
                parts.push(format!("{field} {}", describe(alternatives)));
            }
        }
        f.write_str(&parts.join(", "))
    }
}
