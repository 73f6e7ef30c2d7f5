//! Collects the access audit's findings: one warning for each pair of a public route or stream and
//! the protection that it bypasses, unless an `opens:` tag suppresses the warning.

use dgate_model::problem::{AccessFinding, Warning};
use dgate_model::resource::{Key, Kind};
use std::collections::BTreeMap;

/// Maximum number of findings per audit. A thousand routes can produce a quarter of a million.
const MAX_FINDINGS: usize = 10_000;

/// Maximum number of notes per audit.
const MAX_NOTES: usize = 100;

/// The Kubernetes object kinds from which the controller creates routes and streams.
const KUBERNETES_KINDS: [&str; 5] = ["GRPCRoute", "HTTPRoute", "Ingress", "TCPRoute", "TLSRoute"];

/// The result of an access audit.
#[derive(Default)]
pub struct ExposureFindings {
    /// The findings, sorted by resource key.
    pub all: Vec<AccessFinding>,
    /// `false` if the audit stopped at the maximum number of findings.
    pub is_complete: bool,
    /// Warnings without a confirmed bypass: a route that was not analyzed, or that cannot satisfy
    /// `require_auth`.
    pub notes: Vec<Warning>,
}

/// A finding whose message has not been formatted yet.
pub(super) struct Finding<'a> {
    /// The public route or stream.
    pub(super) key: Key,
    pub(super) tags: &'a [String],
    pub(super) code: &'static str,
    /// The name of the route, service, module or plugin whose protection is bypassed or lost.
    pub(super) bypassed: String,
    pub(super) method: Option<String>,
    pub(super) url: Option<String>,
    /// A description of the problem, including the URL and both resource names.
    pub(super) problem: String,
    pub(super) remedy: String,
}

#[derive(Default)]
pub(super) struct Findings {
    by_pair: BTreeMap<(Key, String), AccessFinding>,
    notes: Vec<Warning>,
    /// Whether a search has stopped at a limit of its own.
    pub(super) is_cut_short: bool,
}

impl Findings {
    /// Adds a finding unless it is suppressed or the same pair has already been reported.
    pub(super) fn add(&mut self, finding: Finding<'_>) {
        let Finding {
            key,
            bypassed,
            problem,
            remedy,
            ..
        } = finding;
        if self.is_full() || is_suppressed(finding.tags, &bypassed) {
            return;
        }
        let detail = match kubernetes_source(finding.tags) {
            // These objects can set neither `clients` nor tags, and the controller reverts manual
            // changes.
            Some((kind, name)) if key.kind == Kind::Stream => format!(
                "{problem}: the stream comes from {kind} `{name}`. If this is not intended, delete that object, or limit who \
                 reaches the port with `loadBalancerSourceRanges` of the gateway's Service or with a NetworkPolicy. The gateway \
                 cannot see such a limit, so it still warns"
            ),
            Some((kind, name)) => format!(
                "{problem}: the route comes from {kind} `{name}`. If this is not intended, protect that object with a Filter"
            ),
            None => format!(
                "{problem}: {remedy}. If this is intended, add the tag `opens:{bypassed}` to {} `{}`",
                key.kind, key.name
            ),
        };
        let access_finding = AccessFinding {
            warning: Warning {
                key: key.clone(),
                detail,
            },
            code: finding.code,
            around: bypassed.clone(),
            method: finding.method,
            url: finding.url,
            is_from_kubernetes: kubernetes_source(finding.tags).is_some(),
        };
        self.by_pair
            .entry((key, bypassed))
            .or_insert(access_finding);
    }

    pub(super) fn note(&mut self, key: Key, detail: String) {
        let note = Warning { key, detail };
        if self.notes.len() < MAX_NOTES && !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Adds the findings that are in `new` but not in `old`.
    pub(super) fn add_difference(&mut self, new: Self, old: &Self) {
        for (pair, access_finding) in new.by_pair {
            if !old.by_pair.contains_key(&pair) && !self.is_full() {
                self.by_pair.entry(pair).or_insert(access_finding);
            }
        }
    }

    pub(super) fn count(&self) -> usize {
        self.by_pair.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_pair.len() >= MAX_FINDINGS
    }

    pub(super) fn finish(self) -> ExposureFindings {
        ExposureFindings {
            is_complete: !self.is_full() && !self.is_cut_short,
            all: self.by_pair.into_values().collect(),
            notes: self.notes,
        }
    }
}

/// The kind and the name in a tag such as `source:TCPRoute/shop/db`.
fn kubernetes_source(tags: &[String]) -> Option<(&str, &str)> {
    tags.iter()
        .filter_map(|tag| tag.strip_prefix("source:")?.split_once('/'))
        .find(|(kind, _)| KUBERNETES_KINDS.contains(kind))
}

pub(super) fn is_suppressed(tags: &[String], bypassed: &str) -> bool {
    let mut suppressed = tags.iter().filter_map(|tag| tag.strip_prefix("opens:"));
    suppressed.any(|name| name == "*" || name == bypassed)
}

/// Returns a resource's name for a warning in `namespace`, qualified if the resource is in another
/// namespace.
pub(super) fn relative_name(namespace: &str, route: &Key) -> String {
    if route.namespace == namespace {
        route.name.clone()
    } else {
        route.path()
    }
}
