//! What a rollout changes, and whether requests have shown that each change works.
//!
//! The statistics for comparing two versions start anew in each step. The evidence here covers the
//! whole rollout, because a cache that one step has filled may keep later steps from a service.

use super::{RolloutStats, UseKey, UseKind, UseResult, Version};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use std::sync::Arc;

/// The maximum number of changed resources listed in an Admin API response.
const MAX_LISTED_RESOURCES: usize = 1000;

/// A route, service, endpoint, module or job that a rollout changes.
#[derive(Clone, Debug)]
pub struct ChangedResource {
    pub key: UseKey,
    /// Whether this is a deleted route. Its requests must then succeed elsewhere.
    pub is_deleted: bool,
    /// For a module, the modules whose uses count as its own: itself, or those that import a
    /// library.
    pub modules: Vec<Arc<str>>,
}

/// How the uses of something have ended on one version.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UseTotals {
    pub uses: u64,
    /// The successes that show that the resource works.
    successes: u64,
    /// The redirects that would count as `successes` if they were not redirects.
    redirects: u64,
    pub errors: u64,
    /// The number of successes whose response body has later failed.
    corrections: u64,
}

/// What requests have shown about a changed resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proof {
    /// On the candidate, the resource or one of its parts has only failed.
    Failing,
    /// It has succeeded on the live version, but not on the candidate.
    LiveOnly,
    /// It has succeeded on neither version.
    Unused,
    Succeeded,
    /// A deleted route has had no successful requests that could be lost.
    NotNeeded,
}

impl ChangedResource {
    pub fn new(key: UseKey) -> Self {
        Self {
            key,
            is_deleted: false,
            modules: Vec::new(),
        }
    }

    /// The kind and name of each row of uses that belongs to this resource.
    pub fn rows(&self) -> Vec<UseKey> {
        let name = &self.key.name;
        match self.key.kind {
            UseKind::Route | UseKind::Endpoint => vec![self.key.clone()],
            UseKind::Service => vec![self.key.clone(), UseKey::new(UseKind::Endpoint, &**name)],
            UseKind::Module | UseKind::Function => {
                let kinds = [UseKind::Module, UseKind::Function];
                let rows = |name: &Arc<str>| kinds.map(|kind| UseKey::new(kind, name.clone()));
                self.modules.iter().flat_map(rows).collect()
            }
            UseKind::Job => Vec::new(),
        }
    }
}

impl UseTotals {
    /// `is_proof` says whether a success or a redirect shows that the resource works.
    pub(super) fn record(&mut self, result: UseResult, is_correction: bool, is_proof: bool) {
        if is_correction {
            self.corrections += 1;
        } else {
            self.uses += 1;
        }
        match result {
            UseResult::Success if is_proof => self.successes += 1,
            UseResult::Redirect if is_proof => self.redirects += 1,
            UseResult::Error => self.errors += 1,
            _ => {}
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.uses += other.uses;
        self.successes += other.successes;
        self.redirects += other.redirects;
        self.errors += other.errors;
        self.corrections += other.corrections;
    }

    fn successes(&self) -> u64 {
        self.successes.saturating_sub(self.corrections)
    }

    fn has_only_failed(&self) -> bool {
        self.errors > 0 && self.errors >= self.uses
    }

    fn to_json(self) -> Json {
        json!({"uses": self.uses, "successes": self.successes(), "errors": self.errors})
    }
}

impl RolloutStats {
    /// Returns the rows of uses that belong to a resource, with the totals of both versions.
    pub fn rows_of(&self, resource: &ChangedResource) -> Vec<(&UseKey, &[UseTotals; 2])> {
        let mut found = Vec::new();
        for first in resource.rows() {
            let rows = self.use_totals.range(&first..).take_while(|(key, _)| {
                key.kind == first.kind
                    && key.name == first.name
                    && (first.part.is_none() || key.part == first.part)
            });
            found.extend(rows);
        }
        found
    }

    /// Returns a resource's uses on both versions, indexed by [`Version`].
    pub fn totals_of(&self, resource: &ChangedResource) -> [UseTotals; 2] {
        let mut sums = [UseTotals::default(); 2];
        for (key, totals) in self.rows_of(resource) {
            // A service's last attempt is also counted for its endpoint.
            if key.kind != UseKind::Endpoint || resource.key.kind == UseKind::Endpoint {
                for (sum, part) in sums.iter_mut().zip(totals) {
                    sum.add(part);
                }
            }
        }
        sums
    }

    pub fn proof_of(&self, resource: &ChangedResource) -> Proof {
        let [live, candidate] = self.totals_of(resource);
        let has_broken_part = self
            .rows_of(resource)
            .iter()
            .any(|(_, [live, candidate])| candidate.has_only_failed() && live.errors == 0);
        // A redirect is the normal response only of a resource that has no other.
        let has_succeeded =
            candidate.successes() > 0 || candidate.redirects > 0 && live.successes() == 0;
        if has_broken_part || candidate.errors > 0 && !has_succeeded {
            Proof::Failing
        } else if has_succeeded {
            Proof::Succeeded
        } else if live.successes() > 0 || live.redirects > 0 {
            Proof::LiveOnly
        } else if resource.is_deleted {
            Proof::NotNeeded
        } else {
            Proof::Unused
        }
    }

    /// Lists the changed resources for the Admin API, starting with those that have not succeeded.
    pub(super) fn changes_to_json(&self) -> Json {
        let mut rows: Vec<_> = self
            .changes
            .iter()
            .map(|resource| (self.proof_of(resource), resource))
            .collect();
        rows.sort_by_key(|(proof, _)| *proof);
        rows.truncate(MAX_LISTED_RESOURCES);
        let row = |(proof, resource): (Proof, &ChangedResource)| {
            let totals = self.totals_of(resource);
            json!({
                "kind": resource.key.kind,
                "name": resource.key.name,
                "url": resource.key.part,
                "state": match proof {
                    Proof::Failing => "failing",
                    Proof::LiveOnly | Proof::Unused => "not_tried",
                    Proof::Succeeded => "succeeded",
                    Proof::NotNeeded => "unused",
                },
                "live": totals[Version::Live as usize].to_json(),
                "candidate": totals[Version::Candidate as usize].to_json(),
            })
        };
        rows.into_iter().map(row).collect()
    }
}
