//! Publishes the backlog and the delivery attempts of each queue as metrics.

use dgate_control::Control;
use dgate_core::metrics::CURRENT;
use metrics::{Label, counter, gauge};

/// Sets the series of all queues. A series that is not set again, because its queue was deleted,
/// disappears.
pub(super) fn publish(control: &Control) {
    // `dgate_storage_failed` reports a store that has failed.
    for queue in control.queue_statuses(|_| true).unwrap_or_default() {
        let labels = vec![
            Label::new("namespace", queue.key.namespace),
            Label::new("queue", queue.key.name),
        ];
        let with_label = |name, value| [&labels[..], &[Label::new(name, value)]].concat();
        let backlog = queue.backlog;
        for (state, count) in [
            ("ready", backlog.ready),
            ("delayed", backlog.delayed),
            ("dead", backlog.dead),
        ] {
            gauge!(target: CURRENT, "dgate_queue_messages", with_label("state", state))
                .set(count as f64);
        }
        for (result, count) in [
            ("acknowledged", queue.activity.acknowledged),
            ("retried", queue.activity.retried),
            ("exhausted", queue.activity.exhausted),
        ] {
            counter!(target: CURRENT, "dgate_queue_attempts_total", with_label("result", result))
                .absolute(count);
        }
        gauge!(target: CURRENT, "dgate_queue_messages_limit", labels.clone())
            .set(queue.max_messages as f64);
        gauge!(target: CURRENT, "dgate_queue_age_seconds", labels.clone()).set(queue.age);
        counter!(target: CURRENT, "dgate_queue_expired_total", labels).absolute(backlog.expired);
    }
}
