//! The match conditions of an imported route, with set operations for comparing and narrowing them.

use super::hosts::Host;
use super::networks;
use super::paths::Paths;
use super::work_budget;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// The key in `query` that refers to the entire raw query string.
pub(super) const WHOLE_QUERY: &str = "?";

/// A set of requests that one route can match.
#[derive(Clone, PartialEq)]
pub(super) struct Selection {
    pub(super) hosts: Vec<Host>,
    pub(super) ports: BTreeSet<u16>,
    pub(super) paths: Paths,
    /// An empty list matches all methods.
    pub(super) methods: Vec<String>,
    /// An empty list matches all clients.
    pub(super) clients: Vec<IpNet>,
    /// A value or `/regex/` for each name.
    pub(super) headers: BTreeMap<String, String>,
    pub(super) query: BTreeMap<String, String>,
}

impl Selection {
    pub(super) fn new(hosts: Vec<Host>, ports: BTreeSet<u16>) -> Self {
        Self {
            hosts,
            ports,
            paths: Paths::all(),
            methods: Vec::new(),
            clients: Vec::new(),
            headers: BTreeMap::new(),
            query: BTreeMap::new(),
        }
    }

    /// Returns whether the selections may overlap, ignoring paths.
    pub(super) fn overlaps_ignoring_paths(&self, other: &Self) -> bool {
        work_budget::spend(1);
        let shares_host = |host: &Host| other.hosts.iter().any(|theirs| theirs.overlaps(host));
        let shares_method = self.methods.is_empty()
            || other.methods.is_empty()
            || self.methods.iter().any(|name| other.methods.contains(name));
        shares_method && !self.ports.is_disjoint(&other.ports) && self.hosts.iter().any(shares_host)
    }

    /// Returns the number of header and query conditions.
    pub(super) fn field_condition_count(&self) -> usize {
        self.headers.len() + self.query.len()
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.overlaps_ignoring_paths(other) && self.paths.overlaps(&other.paths)
    }

    /// Returns whether this selection is a superset of `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.covers_conditions(other) && self.paths.covers(&other.paths)
    }

    fn covers_conditions(&self, other: &Self) -> bool {
        work_budget::spend(1);
        let covers_host = |host: &Host| self.hosts.iter().any(|ours| ours.covers(host));
        self.ports.is_superset(&other.ports)
            && other.hosts.iter().all(covers_host)
            && self.covers_methods(&other.methods)
            && self.covers_clients(&other.clients)
            && is_part_of(&self.headers, &other.headers)
            && is_part_of(&self.query, &other.query)
    }

    /// If this selection adds a condition to `wider` that is too inexact for access control,
    /// returns the reason.
    pub(super) fn inexact_condition(&self, wider: &Self) -> Option<&'static str> {
        let is_new = |(name, value): (&String, &String)| {
            name != WHOLE_QUERY && wider.query.get(name) != Some(value)
        };
        if self.query.iter().any(is_new) {
            return Some(
                "a route's `query` condition is case-sensitive and matches any repeated value",
            );
        }
        if self.headers.get("x-forwarded-proto") != wider.headers.get("x-forwarded-proto") {
            return Some(
                "DGate sets `X-Forwarded-Proto` itself, unless a trusted proxy has sent it",
            );
        }
        None
    }

    fn covers_methods(&self, methods: &[String]) -> bool {
        let has_all = methods.iter().all(|name| self.methods.contains(name));
        self.methods.is_empty() || (!methods.is_empty() && has_all)
    }

    fn covers_clients(&self, clients: &[IpNet]) -> bool {
        self.clients.is_empty()
            || (!clients.is_empty() && networks::subtract(clients, &self.clients).is_empty())
    }

    /// Restricts the selection to `methods`. Returns `None` if the result is empty.
    pub(super) fn with_methods(&self, mut methods: Vec<String>) -> Option<Self> {
        methods.retain(|name| self.methods.is_empty() || self.methods.contains(name));
        if methods.is_empty() {
            return None;
        }
        let mut narrowed = self.clone();
        narrowed.methods = methods;
        Some(narrowed)
    }

    /// Restricts the selection to `clients`. Returns `None` if the result is empty.
    pub(super) fn with_clients(&self, mut clients: Vec<IpNet>) -> Option<Self> {
        if !self.clients.is_empty() {
            clients = networks::intersection(&clients, &self.clients);
        }
        if clients.is_empty() {
            return None;
        }
        let mut narrowed = self.clone();
        narrowed.clients = clients;
        Some(narrowed)
    }
}

fn is_part_of(part: &BTreeMap<String, String>, whole: &BTreeMap<String, String>) -> bool {
    part.iter()
        .all(|(name, value)| whole.get(name) == Some(value))
}
