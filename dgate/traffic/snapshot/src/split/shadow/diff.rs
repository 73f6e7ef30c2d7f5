//! Aggregates the differences between live and candidate responses in a shadow rollout, by status,
//! header and JSON path. The diff contains no response values and is kept only in memory.
//!
//! The same merge operation adds a single comparison or another node's whole diff.

use super::names::REDACTED;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The path segment that represents all items of an array, as in `$.items.[].price`.
pub const ITEMS: &str = "[]";

/// Maximum number of distinct status pairs, headers and JSON paths, each per route.
pub(super) const MAX_NAMES: usize = 100;

/// An object with more differing keys is treated as a map, and its keys are redacted.
const MAX_KEYS: usize = 32;

/// The differences in a rollout.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Diff {
    pub routes: BTreeMap<String, RouteDiff>,
    /// The requests that were not copied, by reason.
    pub skipped: BTreeMap<String, u64>,
}

/// The differences on one route. All numbers count pairs of responses.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteDiff {
    pub compared: u64,
    /// Copies that were not compared, for example because they attempted a write.
    pub discarded: u64,
    /// The counts for each `(live, candidate)` status pair.
    pub statuses: Vec<((u16, u16), u64)>,
    pub headers: BTreeMap<String, u64>,
    pub paths: BTreeMap<String, u64>,
    /// The paths of the objects that have exceeded [`MAX_KEYS`].
    pub(super) maps: BTreeSet<String>,
    /// Bodies that differ and are not JSON.
    pub other_bodies: u64,
    pub bodies_not_compared: u64,
    /// Whether differences are missing because of `MAX_NAMES`.
    pub truncated: bool,
}

impl Diff {
    pub(super) fn route(&mut self, name: &str) -> &mut RouteDiff {
        self.routes.entry(name.to_owned()).or_default()
    }

    /// Adds the diff of another node.
    pub fn add(&mut self, other: Self) {
        for (name, route) in other.routes {
            self.route(&name).add(route);
        }
        for (reason, count) in other.skipped {
            *self.skipped.entry(reason).or_default() += count;
        }
    }
}

impl RouteDiff {
    pub(super) fn add(&mut self, other: Self) {
        self.compared += other.compared;
        self.discarded += other.discarded;
        self.other_bodies += other.other_bodies;
        self.bodies_not_compared += other.bodies_not_compared;
        self.truncated |= other.truncated;
        for (pair, count) in other.statuses {
            match self.statuses.iter().position(|(known, _)| *known == pair) {
                Some(at) => self.statuses[at].1 += count,
                None if self.statuses.len() < MAX_NAMES => self.statuses.push((pair, count)),
                None => self.truncated = true,
            }
        }
        for (name, count) in other.headers {
            self.truncated |= !increment(&mut self.headers, name, count);
        }
        for map in other.maps {
            self.redact_keys(map);
        }
        for (path, count) in other.paths {
            let path = self.redact(&path);
            let known = self.paths.len();
            self.truncated |= !increment(&mut self.paths, path.clone(), count);
            if self.paths.len() > known
                && let Some(map) = self.oversized_object(&path)
            {
                self.redact_keys(map.to_owned());
            }
        }
        // Redaction may have merged several keys from one response into the same path.
        for count in self.paths.values_mut() {
            *count = self.compared.min(*count);
        }
    }

    /// Returns the outermost object along `path` that has too many differing keys.
    fn oversized_object<'p>(&self, path: &'p str) -> Option<&'p str> {
        let objects = path.match_indices('.').map(|(at, _)| &path[..=at]);
        let mut oversized_object = objects.filter(|object| {
            let below = self.paths.keys().filter_map(|p| p.strip_prefix(*object));
            let keys: BTreeSet<_> = below.map(|rest| rest.split('.').next()).collect();
            keys.len() > MAX_KEYS
        });
        oversized_object.next()?.strip_suffix('.')
    }

    /// Redacts an object's keys in existing and future paths.
    fn redact_keys(&mut self, map: String) {
        if self.maps.len() >= MAX_NAMES || !self.maps.insert(map) {
            return;
        }
        self.maps = self.maps.iter().map(|map| self.redact(map)).collect();
        for (path, count) in std::mem::take(&mut self.paths) {
            let path = self.redact(&path);
            increment(&mut self.paths, path, count);
        }
    }

    /// Returns `path` with the keys of [`Self::maps`] redacted.
    fn redact(&self, path: &str) -> String {
        let mut shown = String::with_capacity(path.len());
        for segment in path.split('.') {
            let is_key = segment != ITEMS && self.maps.contains(&shown);
            if !shown.is_empty() {
                shown.push('.');
            }
            shown.push_str(if is_key { REDACTED } else { segment });
        }
        shown
    }
}

/// Adds to the count of a name. Returns false if the name is new and the map is full.
fn increment(counts: &mut BTreeMap<String, u64>, name: String, count: u64) -> bool {
    let has_room = counts.len() < MAX_NAMES || counts.contains_key(&name);
    if has_room {
        *counts.entry(name).or_default() += count;
    }
    has_room
}
