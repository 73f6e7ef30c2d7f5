//! Rollouts (canary releases), in which a change serves a share of the traffic before it is
//! committed.
//!
//! The *candidate* is the configuration with the change applied, and the *live* version is the one
//! without it. The *guard* compares their request statistics, and pauses or rolls back a candidate
//! that performs worse.
//!
//! Rollouts are part of the [`State`](super::State), but do not affect its hash or revisions.

mod notify;
mod outbox;
mod percent;
mod settings;
mod step;

pub use notify::Notify;
pub(super) use notify::secret_name;
pub use outbox::{Event, Outbox};
pub use percent::Percent;
pub use settings::{Guard, OnFailure, OnUntried, Settings};
pub use step::Step;

use super::{Key, Kind, Spec, rfc3339};
use crate::input::Node;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use time::OffsetDateTime;

/// A rollout as it is stored and replicated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rollout {
    pub id: u64,
    pub settings: Settings,
    pub status: Status,
    /// The index of the current step in `settings.steps`.
    pub step: usize,
    /// Identifies the current measurement period for statistics. Incremented by each step and each
    /// `resume`.
    pub round: u64,
    /// When the current measurement period started.
    #[serde(with = "time::serde::rfc3339")]
    pub round_at: OffsetDateTime,
    #[serde(with = "time::serde::rfc3339")]
    pub created_at: OffsetDateTime,
    #[serde(with = "time::serde::rfc3339")]
    pub updated_at: OffsetDateTime,
    pub author: String,
    /// The deployment pipeline that gets the candidate's resources when the rollout completes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The names of the empty collections that the owner no longer declares. Both versions share
    /// them until the rollout completes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_collections: Vec<String>,
    /// The revision that the change is based on.
    pub base_revision: u64,
    /// The revision that committed the change.
    pub revision: Option<u64>,
    /// Why the rollout was paused or ended.
    pub reason: Option<String>,
    /// The round in which a failure paused the rollout, so that the guard reports that failure only
    /// once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_round: Option<u64>,
    /// The list of changes, as in the response of `apply`.
    pub changes: Json,
    /// The resources that differ from the live version. Cleared when the rollout ends.
    pub candidate: Specs,
    /// The [versions](super::State::version) of the candidate's resources. Set when the rollout
    /// ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
    /// The final statistics. Set when the rollout ends.
    pub figures: Option<Json>,
    /// Each resource `before` and `after` the change, without sensitive fields. Set when the rollout
    /// ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tried: Vec<Json>,
    /// The guard's statistics for the live version from earlier steps. Cleared when the rollout
    /// ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Arc<str>>,
    /// The subjects that have paused the rollout for a review, such as a route with more 4xx
    /// responses. Each can pause it only once. The subjects of one pause are the lines of one item.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub questioned: Vec<String>,
    /// The webhook notification queue, if the rollout was started with `notify`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outbox: Option<Outbox>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Running,
    Paused,
    Completed,
    RolledBack,
    Aborted,
}

/// A list of resources whose serialized form includes sensitive fields.
#[derive(Clone, Debug, Default)]
pub struct Specs(pub Arc<[Spec]>);

/// Returns whether a rollout can create, change and delete resources of this kind. It can also write
/// secrets. The candidate and the live version share all other kinds.
pub fn supports_rollout(kind: Kind) -> bool {
    matches!(kind, Kind::Route | Kind::Service | Kind::Module)
}

impl Rollout {
    /// Whether the candidate serves requests.
    pub fn is_active(&self) -> bool {
        matches!(self.status, Status::Running | Status::Paused)
    }

    /// Whether both records have the same status, step and reason.
    pub fn has_same_state(&self, other: &Self) -> bool {
        (self.status, self.step, &self.reason) == (other.status, other.step, &other.reason)
    }

    /// Whether the current step is `hold`.
    pub fn is_held(&self) -> bool {
        self.settings.steps.get(self.step) == Some(&Step::Hold)
    }

    /// The step that assigns the traffic: the current one, or the one before a `hold`.
    pub fn serving_step(&self) -> Step {
        let steps_so_far = self.settings.steps.iter().take(self.step + 1);
        let last = steps_so_far.rev().find(|step| **step != Step::Hold);
        last.copied().unwrap_or(Step::Share(Percent(0)))
    }

    /// The share of the clients that the candidate serves.
    pub fn share(&self) -> Percent {
        self.serving_step().share().unwrap_or_default()
    }

    /// Returns when the rollout will be aborted, if it has a deadline.
    pub fn deadline_at(&self) -> Option<OffsetDateTime> {
        let deadline = self.settings.deadline?.get().try_into().ok()?;
        self.created_at.checked_add(deadline)
    }

    /// Returns the earliest time for the next step, or `None` if the rollout is on hold or not
    /// running.
    pub fn next_at(&self) -> Option<OffsetDateTime> {
        let interval = self.settings.interval.get().try_into().ok()?;
        let at = self.round_at.checked_add(interval)?;
        (self.status == Status::Running && !self.is_held()).then_some(at)
    }

    /// Returns the resources that the rollout creates, updates or deletes.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        self.changed().map(|(_, key)| key)
    }

    /// Returns the resources that the rollout deletes.
    pub fn deletes(&self) -> impl Iterator<Item = Key> {
        self.changed()
            .filter_map(|(op, key)| (op == "delete").then_some(key))
    }

    fn changed(&self) -> impl Iterator<Item = (&str, Key)> {
        let changes = self.changes.as_array().into_iter().flatten();
        changes.filter_map(|change| {
            let kind = Kind::parse(change["kind"].as_str()?)?;
            let (namespace, name) = change["key"].as_str()?.split_once('/')?;
            Some((change["op"].as_str()?, Key::new(kind, namespace, name)))
        })
    }

    /// Returns the first resource of this rollout that an `apply` of the `applied_keys` resources
    /// would affect. With `prune`, an `apply` affects whole namespaces.
    pub fn first_affected_key(&self, applied_keys: &BTreeSet<Key>, prune: bool) -> Option<Key> {
        let namespace = &self.settings.namespace;
        let is_pruned = prune && applied_keys.iter().any(|key| key.namespace == *namespace);
        self.keys()
            .find(|key| is_pruned || applied_keys.contains(key))
    }

    /// Serializes the rollout for the Admin API. Stored final statistics take precedence over the
    /// ones passed in.
    pub fn to_json(&self, current_stats: Json) -> Json {
        let mut json = json!({
            "id": self.id,
            "status": self.status,
            "step": self.step,
            "share": if self.status == Status::Completed { Percent::ALL } else { self.share() },
            "created_at": rfc3339(self.created_at),
            "updated_at": rfc3339(self.updated_at),
            "next_at": self.next_at().map(rfc3339),
            "deadline": null,
            "on_untried": self.settings.on_untried,
            "deadline_at": self.deadline_at().map(rfc3339),
            "author": self.author,
            "base_revision": self.base_revision,
            "revision": self.revision,
            "reason": self.reason,
            "changes": self.changes,
            "notifications": self.outbox.as_ref().map(Outbox::to_json),
            "figures": self.figures.clone().unwrap_or(current_stats),
        });
        if let Json::Object(fields) = &mut json
            && let Json::Object(settings) = json!(self.settings)
        {
            fields.extend(settings);
        }
        json
    }
}

impl Serialize for Specs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(
            self.0
                .iter()
                .map(|spec| (spec.key().kind.singular(), spec.to_replicated_json())),
        )
    }
}

impl<'de> Deserialize<'de> for Specs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let read = |(name, json): (String, Json)| {
            Kind::parse(&name)
                .and_then(|kind| Spec::stored(kind, &Node::from_json(&json)).ok())
                .ok_or_else(|| de::Error::custom(format!("a {name} is not valid in this release")))
        };
        let all = Vec::deserialize(deserializer)?.into_iter().map(read);
        all.collect::<Result<_, _>>().map(Self)
    }
}
