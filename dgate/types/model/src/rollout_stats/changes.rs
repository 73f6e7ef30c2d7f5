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

/// The number of standard errors by which the error rate of a `degraded` resource exceeds the live
/// rate. It is below the guard's threshold, so that a resource that causes a rollback has this state.
const DEGRADED_Z_SCORE: f64 = 2.5;

/// The error rate with which a resource without live uses is compared.
const ASSUMED_ERROR_RATE: f64 = 0.01;

/// The number of errors after which the guard judges a route that always fails (its `EARLY_FAILURES`).
const JUDGED_ROUTE_ERRORS: u64 = 50;

/// A route, service, endpoint, module or job that a rollout changes.
#[derive(Clone, Debug)]
pub struct ChangedResource {
    pub key: UseKey,
    /// Whether this is a deleted route. Its requests must then succeed elsewhere.
    pub is_deleted: bool,
    /// For a module, the modules whose uses count as its own: itself, or those that import a
    /// library.
    pub modules: Vec<Arc<str>>,
    /// For a route or service, the modules to which it gives new settings. Their failures count
    /// against it, but their successes prove nothing.
    pub configured_modules: Vec<Arc<str>>,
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
            configured_modules: Vec::new(),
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
        let uncorrected = self.successes.saturating_sub(self.corrections);
        uncorrected.min(self.uses.saturating_sub(self.errors))
    }

    /// Adds the responses of a module to the runs of its hooks. A handler's call appears in both, so
    /// only responses without a run, such as assets, are further uses.
    fn add_responses(&mut self, responses: &Self) {
        self.uses = self.uses.max(responses.uses);
        self.successes = self.successes.max(responses.successes);
        self.redirects = self.redirects.max(responses.redirects);
        self.errors += responses.errors;
        self.corrections += responses.corrections;
    }

    /// Whether the error rate is higher than the live version's by more than chance explains.
    fn has_more_errors_than(&self, live: &Self) -> bool {
        if self.uses == 0 {
            return false;
        }
        let uses = self.uses as f64;
        let rate = (self.errors as f64 / uses).min(1.0);
        if live.uses == 0 {
            let variance = ASSUMED_ERROR_RATE * (1.0 - ASSUMED_ERROR_RATE) / uses;
            return rate - ASSUMED_ERROR_RATE > DEGRADED_Z_SCORE * variance.sqrt();
        }
        let live_uses = live.uses as f64;
        let pooled = (self.errors + live.errors) as f64 / (uses + live_uses);
        let variance = pooled * (1.0 - pooled) * (1.0 / uses + 1.0 / live_uses);
        rate - live.errors as f64 / live_uses > DEGRADED_Z_SCORE * variance.sqrt()
    }

    fn has_only_failed(&self) -> bool {
        self.errors > 0 && self.errors >= self.uses
    }

    fn to_json(self) -> Json {
        json!({"uses": self.uses, "successes": self.successes(), "errors": self.errors})
    }
}

/// A kind of use, with its totals indexed by [`Version`].
type Row<'a> = (&'a UseKey, &'a [UseTotals; 2]);

impl RolloutStats {
    /// Returns the rows of uses that belong to a resource, including those for single routes.
    pub fn rows_of(&self, resource: &ChangedResource) -> Vec<Row<'_>> {
        let keys = resource.rows();
        keys.iter().flat_map(|key| self.rows_within(key)).collect()
    }

    /// Returns the row of `whole`, and the rows that narrow it.
    fn rows_within(&self, whole: &UseKey) -> Vec<Row<'_>> {
        let rows = self.use_totals.range(whole..).take_while(|(key, _)| {
            key.kind == whole.kind
                && key.name == whole.name
                && (whole.part.is_none() || key.part == whole.part)
        });
        rows.collect()
    }

    /// Returns the rows whose errors count against a resource.
    fn parts_of(&self, resource: &ChangedResource) -> Vec<Row<'_>> {
        let owner = &resource.key;
        let mut parts = self.rows_of(resource);
        for name in &resource.configured_modules {
            let rows = self.rows_within(&UseKey::new(UseKind::Module, name.clone()));
            parts.extend(rows.into_iter().filter(|(key, _)| {
                owner.kind != UseKind::Route || key.route.as_ref() == Some(&owner.name)
            }));
        }
        parts
    }

    /// Returns a hook, an endpoint or a route's uses of the resource that have only failed on the
    /// candidate, and never on the live version.
    fn broken_part(&self, resource: &ChangedResource) -> Option<Row<'_>> {
        let mut parts = self.parts_of(resource).into_iter();
        parts.find(|(key, [live, candidate])| {
            candidate.has_only_failed()
                && live.errors == 0
                && (live.uses > 0 || !self.is_judged_with_its_route(key))
        })
    }

    /// Whether these are the uses by a route whose clients have seen enough errors for the guard's
    /// comparison of routes. Unlike the totals, it can tell a broken route from one client that keeps
    /// hitting a bug of both versions.
    fn is_judged_with_its_route(&self, key: &UseKey) -> bool {
        let Some(name) = &key.route else {
            return false;
        };
        let route = UseKey::new(UseKind::Route, name.clone());
        self.use_totals.get(&route).is_some_and(|[_, candidate]| {
            candidate.has_only_failed() && candidate.errors >= JUDGED_ROUTE_ERRORS
        })
    }

    /// Like [`Self::broken_part`], for a part that fails more often than on the live version.
    fn degraded_part(&self, resource: &ChangedResource) -> Option<Row<'_>> {
        let mut parts = self.parts_of(resource).into_iter();
        parts.find(|(key, [live, candidate])| {
            // A new endpoint or route of a service has no baseline, but the service's own row has one.
            let is_repeated = resource.key.kind == UseKind::Service && *key != &resource.key;
            (live.uses > 0 || !is_repeated) && candidate.has_more_errors_than(live)
        })
    }

    /// Names what has only failed in a resource whose proof is [`Proof::Failing`].
    pub fn failing_part<'a>(&'a self, resource: &'a ChangedResource) -> &'a UseKey {
        self.broken_part(resource)
            .map_or(&resource.key, |(key, _)| key)
    }

    /// Returns a resource's uses on both versions, indexed by [`Version`].
    pub fn totals_of(&self, resource: &ChangedResource) -> [UseTotals; 2] {
        let rows = self.rows_of(resource);
        [Version::Live, Version::Candidate].map(|version| {
            let mut sum = UseTotals::default();
            let mut responses = UseTotals::default();
            for (key, totals) in rows.iter().filter(|(key, _)| key.route.is_none()) {
                let totals = &totals[version as usize];
                match key.kind {
                    UseKind::Function => responses.add(totals),
                    // A service's last attempt is also counted for its endpoint.
                    UseKind::Endpoint if resource.key.kind == UseKind::Service => {}
                    _ => sum.add(totals),
                }
            }
            sum.add_responses(&responses);
            sum
        })
    }

    pub fn proof_of(&self, resource: &ChangedResource) -> Proof {
        let [live, candidate] = self.totals_of(resource);
        let has_broken_part = self.broken_part(resource).is_some();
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
            .map(|resource| {
                let part = self
                    .broken_part(resource)
                    .or_else(|| self.degraded_part(resource));
                (self.proof_of(resource), resource, part)
            })
            .collect();
        rows.sort_by_key(|(proof, _, part)| (*proof, part.is_none()));
        rows.truncate(MAX_LISTED_RESOURCES);
        let rows = rows.into_iter();
        rows.map(|(proof, resource, part)| self.resource_to_json(resource, proof, part))
            .collect()
    }

    fn resource_to_json(
        &self,
        resource: &ChangedResource,
        proof: Proof,
        failing_part: Option<Row<'_>>,
    ) -> Json {
        let [live, mut candidate] = self.totals_of(resource);
        let is_degraded = failing_part.is_some() || candidate.has_more_errors_than(&live);
        // The resource's own uses lack retried attempts, and the failures of its plugins.
        if let Some((_, [_, part])) = failing_part {
            candidate.errors = candidate.errors.max(part.errors);
            candidate.uses = candidate.uses.max(candidate.errors);
        }
        json!({
            "kind": resource.key.kind,
            "name": resource.key.name,
            "url": resource.key.part,
            "state": match proof {
                Proof::Failing => "failing",
                Proof::LiveOnly | Proof::Unused => "not_tried",
                Proof::Succeeded if is_degraded => "degraded",
                Proof::Succeeded => "succeeded",
                Proof::NotNeeded => "unused",
            },
            "failing_part": failing_part.map(|(key, _)| key.to_string()),
            "live": live.to_json(),
            "candidate": candidate.to_json(),
        })
    }
}
