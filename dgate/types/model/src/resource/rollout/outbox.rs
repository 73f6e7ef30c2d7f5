//! The queue of undelivered webhook notifications for a rollout (canary release). It is stored with
//! the rollout, so it is encrypted at rest and survives restarts and leader changes.

use super::{Notify, Rollout, Status, Step};
use crate::resource::rfc3339;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use std::sync::Arc;
use time::OffsetDateTime;

/// The maximum number of pending events per rollout. When the queue is full, the oldest event is
/// dropped and counted as failed.
const MAX_PENDING: usize = 32;

/// A rollout's pending notifications and delivery counters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outbox {
    /// The destination. Cleared once the rollout has ended and the queue is empty.
    pub webhook: Option<Notify>,
    /// The undelivered events, oldest first.
    pub pending: Vec<Event>,
    delivered: u64,
    failed: u64,
}

/// A notification about one state change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The event's number within its rollout, starting at 1.
    pub sequence: u64,
    /// The `type` in the body.
    pub kind: String,
    #[serde(with = "time::serde::rfc3339")]
    pub at: OffsetDateTime,
    /// The request body. It captures the state at the time of the event, so every delivery attempt
    /// is identical.
    pub body: Arc<str>,
}

impl Outbox {
    pub fn new(webhook: Notify) -> Self {
        Self {
            webhook: Some(webhook),
            ..Self::default()
        }
    }

    /// Queues an event for a state change. `before` is `None` when the rollout starts.
    pub fn add(&mut self, before: Option<&Rollout>, rollout: &Rollout) {
        if self.pending.len() >= MAX_PENDING {
            self.pending.remove(0);
            self.failed += 1;
        }
        let sequence = self.delivered + self.failed + self.pending.len() as u64 + 1;
        let change = transition_name(before, rollout);
        let kind = format!("rollout.{change}");
        let report = rollout.to_json(Json::Null);
        let mut data = json!({"sequence": sequence});
        for field in EVENT_FIELDS {
            data[field] = report[field].clone();
        }
        let body = json!({
            "type": kind,
            "timestamp": rfc3339(rollout.updated_at),
            "text": escape_slack_markup(&format_summary(change, rollout)),
            "data": data,
        });
        self.pending.push(Event {
            sequence,
            kind,
            at: rollout.updated_at,
            body: body.to_string().into(),
        });
    }

    /// Removes an event and counts it as delivered or failed. Returns `false` if it is no longer
    /// pending.
    pub fn settle(&mut self, sequence: u64, delivered: bool) -> bool {
        let Some(at) = self.pending.iter().position(|e| e.sequence == sequence) else {
            return false;
        };
        self.pending.remove(at);
        if delivered {
            self.delivered += 1;
        } else {
            self.failed += 1;
        }
        true
    }

    /// Returns the `notifications` field for the Admin API.
    pub(crate) fn to_json(&self) -> Json {
        json!({"delivered": self.delivered, "pending": self.pending.len(), "failed": self.failed})
    }
}

/// The rollout fields included in an event. This is an allowlist, because other fields are secret:
/// anyone who knows the preview header can reach the candidate.
const EVENT_FIELDS: [&str; 10] = [
    "id",
    "namespace",
    "status",
    "step",
    "steps",
    "share",
    "reason",
    "revision",
    "author",
    "message",
];

/// Names the state transition from `before` to `rollout`, for the event's type.
fn transition_name(before: Option<&Rollout>, rollout: &Rollout) -> &'static str {
    let Some(before) = before else {
        return "started";
    };
    match rollout.status {
        Status::Running if before.step == rollout.step => "resumed",
        Status::Running if rollout.is_held() => "held",
        Status::Running => "advanced",
        Status::Paused => "paused",
        Status::Completed => "completed",
        Status::RolledBack => "rolled_back",
        Status::Aborted => "aborted",
    }
}

/// Formats a human-readable summary, such as
/// `Rollout 7 in namespace shop (discounts) advanced to 10% (step 2 of 3)`.
fn format_summary(change: &str, rollout: &Rollout) -> String {
    let id = rollout.id;
    let settings = &rollout.settings;
    let mut text = format!("Rollout {id} in namespace {}", settings.namespace);
    if let Some(title) = settings.message.lines().next() {
        text += &format!(" ({title})");
    }
    let verb = change.replace('_', " ");
    let step = rollout.step + 1;
    let steps = settings.steps.len();
    let serving = match rollout.serving_step() {
        Step::Shadow => "shadow traffic".to_owned(),
        share => share.to_string(),
    };
    text += &match (rollout.revision, change) {
        (Some(revision), _) => format!(" {verb}: revision {revision}"),
        (_, "advanced") => format!(" {verb} to {serving} (step {step} of {steps})"),
        _ => format!(" {verb} at {serving} (step {step} of {steps})"),
    };
    if let Some(reason) = &rollout.reason {
        text += &format!(": {reason}");
    } else if rollout.status == Status::Running && rollout.is_held() {
        text += &format!(
            ": waits for `dgate rollout next {id} --step {}`",
            rollout.step + 1
        );
    }
    text
}

/// Escapes the characters that Slack interprets as markup, as in `<!channel>`.
fn escape_slack_markup(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
