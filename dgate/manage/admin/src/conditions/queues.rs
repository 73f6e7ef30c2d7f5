//! Status checks for queues that are full, contain dead letters, or are not being consumed.

use super::{Components, MAX_LISTED, format_count, problem};
use crate::auth::Caller;
use dgate_control::QueueStatus;
use dgate_core::condition::{Condition, Severity};
use std::time::Duration;

/// A queue is stalled when a ready message has waited this long.
const MAX_AGE: Duration = Duration::from_mins(5);

/// One kind of problem, which any number of queues can have.
struct QueueCheck {
    code: &'static str,
    severity: Severity,
    singular: &'static str,
    plural: &'static str,
    /// Describes the problem and its remedy, if the queue has the problem.
    describe: fn(&QueueStatus) -> Option<String>,
}

const CHECKS: [QueueCheck; 3] = [
    QueueCheck {
        code: "queue_full",
        severity: Severity::Error,
        singular: "queue is full",
        plural: "queues are full",
        describe: describe_full,
    },
    QueueCheck {
        code: "queue_stalled",
        severity: Severity::Warning,
        singular: "queue is stalled",
        plural: "queues are stalled",
        describe: describe_stalled,
    },
    QueueCheck {
        code: "queue_dead_letters",
        severity: Severity::Warning,
        singular: "queue has dead letters",
        plural: "queues have dead letters",
        describe: describe_dead_letters,
    },
];

/// Checks the queues that the caller can read.
pub(super) fn check(node: &Components, caller: &Caller) -> Vec<Condition> {
    let control = node.gateway.control();
    // The storage check reports a store that has failed.
    let queues = control
        .queue_statuses(|key| caller.can_read(key))
        .unwrap_or_default();
    CHECKS
        .iter()
        .filter_map(|check| check.run(&queues))
        .collect()
}

impl QueueCheck {
    fn run(&self, queues: &[QueueStatus]) -> Option<Condition> {
        let mut lines = Vec::new();
        for queue in queues {
            if let Some(description) = (self.describe)(queue) {
                lines.push(format!("{}: {description}", queue.key.path()));
            }
        }
        let summary = format_count(lines.len(), self.singular, self.plural)?;
        lines.truncate(MAX_LISTED);
        let detail = Some(lines.join("\n"));
        problem(self.severity, "queues", self.code, &summary, detail)
    }
}

fn describe_full(queue: &QueueStatus) -> Option<String> {
    let backlog = &queue.backlog;
    let limit = queue.max_messages;
    (backlog.ready + backlog.delayed + backlog.dead >= limit).then(|| {
        format!(
            "sends fail at `max_messages: {limit}`: consume or delete messages, or raise the limit"
        )
    })
}

fn describe_stalled(queue: &QueueStatus) -> Option<String> {
    let waiting = format_count(
        queue.backlog.ready as usize,
        "message waits",
        "messages wait",
    )?;
    if !queue.has_working_consumer {
        return Some(format!(
            "{waiting} without a working consumer: add the queue to a module's `consumes`, or repair that module"
        ));
    }
    let minutes = queue.age.as_secs() / 60;
    (queue.age >= MAX_AGE).then(|| {
        format!("{waiting}, the oldest for {minutes} minutes: check the consumer, or raise its `max_concurrency`")
    })
}

fn describe_dead_letters(queue: &QueueStatus) -> Option<String> {
    let count = format_count(queue.backlog.dead as usize, "dead letter", "dead letters")?;
    let namespace = &queue.key.namespace;
    let name = &queue.key.name;
    Some(format!(
        "{count}: see `dgate list documents --namespace {namespace} --collection {name} --state dead`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_ledger::queues::Backlog;
    use dgate_model::resource::{Key, Kind};

    #[test]
    fn a_queue_with_a_working_consumer_stalls_after_five_minutes() {
        let after = |seconds| {
            describe_stalled(&QueueStatus {
                key: Key::new(Kind::Collection, "shop", "jobs"),
                backlog: Backlog {
                    ready: 2,
                    ..Backlog::default()
                },
                age: Duration::from_secs(seconds),
                max_messages: 10,
                has_working_consumer: true,
                activity: Default::default(),
            })
        };
        assert_eq!(after(299), None);
        let description = after(300).unwrap();
        assert!(description.starts_with("2 messages wait, the oldest for 5 minutes"));
    }
}
