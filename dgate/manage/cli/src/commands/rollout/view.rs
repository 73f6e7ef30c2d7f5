//! Formats rollouts as human-readable tables and status lines.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::stats;
use crate::commands::output::{Colors, sanitize};
use crate::commands::received::WithRawJson;
use crate::commands::table::{self, cell_text, labelled, listing, optional};
use crate::commands::{changes, progress};
use dgate_api::messages::{Rollout, WaitingFor};

/// A table with one row per rollout.
pub(super) fn list(rollouts: &[WithRawJson<Rollout>]) -> String {
    let head = [
        "id",
        "namespace",
        "status",
        "share",
        "revision",
        "created",
        "author",
        "message",
    ];
    listing(&head, rollouts, |item| {
        let share = item.is_in_progress().then(|| {
            let name = step_name(item).map_or(String::new(), |name| format!(" ({name})"));
            item.share.clone() + &name
        });
        vec![
            item.id.to_string(),
            item.settings.namespace.clone(),
            item.status.clone(),
            share.unwrap_or_default(),
            optional(item.revision),
            table::time(&item.created_at),
            item.author.clone(),
            item.settings.message.clone(),
        ]
    })
}

/// The state in one line: `rollout 7 running at 10% (step 2 of 3)`.
pub(super) fn headline(rollout: &Rollout) -> String {
    let id = rollout.id;
    let status = rollout.status.replace('_', " ");
    let mut line = if rollout.is_completed() {
        format!(
            "rollout {id} completed: revision {}",
            optional(rollout.revision)
        )
    } else {
        let share = &rollout.share;
        let (step, steps) = position(rollout);
        let name = step_name(rollout).map_or(String::new(), |name| format!(": {name}"));
        format!("rollout {id} {status} at {share} (step {step} of {steps}{name})")
    };
    if let Some(reason) = &rollout.reason {
        line += &format!(": {reason}");
    }
    sanitize(&line) + "\n"
}

/// Returns the current step's name (`hold` or `shadow`), or `None` for a percentage step.
fn step_name(rollout: &Rollout) -> Option<&str> {
    let step = rollout.settings.steps.get(rollout.step)?;
    if step.ends_with('%') {
        None
    } else {
        Some(step)
    }
}

/// Returns the condition that a rollout is waiting for.
pub(super) fn waiting_for(rollout: &Rollout) -> Option<WaitingFor> {
    if rollout.status == "running" && step_name(rollout) == Some("hold") {
        let id = rollout.id;
        let (step, _) = position(rollout);
        let command = format!("`dgate rollout next {id} --step {step}`");
        return Some(WaitingFor {
            code: "next".to_owned(),
            detail: command,
        });
    }
    let reported = rollout.waiting_for.as_ref()?;
    Some(WaitingFor {
        code: sanitize(&reported.code),
        detail: sanitize(&reported.detail),
    })
}

/// The current step, counted from 1, and the number of steps.
fn position(rollout: &Rollout) -> (usize, usize) {
    (rollout.step + 1, rollout.settings.steps.len())
}

/// Formats a rollout's state, settings, changes and statistics.
pub(super) fn details(rollout: &Rollout) -> String {
    let settings = &rollout.settings;
    let guard: Vec<_> = settings
        .guard
        .iter()
        .map(|(name, value)| format!("{name}={}", cell_text(value)))
        .collect();
    let notifications = rollout.notifications.as_ref().map(|counts| {
        format!(
            "{} delivered, {} failed, {} pending",
            counts.delivered, counts.failed, counts.pending
        )
    });
    let preview_header = settings.preview.as_ref().map(|preview| &preview.header);
    let fields = labelled(&[
        ("namespace", settings.namespace.clone()),
        ("created", table::time(&rollout.created_at)),
        ("author", rollout.author.clone()),
        ("message", settings.message.clone()),
        ("steps", settings.steps.join(", ")),
        ("interval", settings.interval.clone()),
        ("deadline", optional(settings.deadline.as_ref())),
        ("sticky", cell_text(&settings.sticky)),
        ("preview header", optional(preview_header)),
        ("guard", guard.join(", ")),
        ("on failure", settings.on_failure.clone()),
        ("on untried", settings.on_untried.clone()),
        ("notifications", optional(notifications)),
    ]);
    let changes = changes::list(&rollout.changes, Colors::for_stdout());
    let routes = stats::by_route(&rollout.figures);
    let resources = stats::by_resource(&rollout.figures, rollout.is_in_progress());
    headline(rollout) + &fields + "\n" + &changes + &panel(rollout) + &routes + &resources
}

/// Formats the live-updating panel: traffic percentage, time until the next step, and statistics.
/// It starts with an empty line.
pub(super) fn panel(rollout: &Rollout) -> String {
    let mut text = String::from("\n");
    let has_requests =
        rollout.figures.live.total.requests > 0 || rollout.figures.candidate.total.requests > 0;
    if rollout.is_in_progress() {
        text += &(progress_line(rollout) + "\n");
    } else if !has_requests {
        return String::new();
    }
    text + &stats::totals(&rollout.figures)
}

/// Formats the traffic percentage as a progress bar, followed by the wait condition.
pub(super) fn progress_line(rollout: &Rollout) -> String {
    let share = sanitize(&rollout.share);
    let bar = progress::bar(share.trim_end_matches('%').parse().unwrap_or(0.0));
    format!(
        "{bar} {share}, {}",
        describe_next_step(rollout, OffsetDateTime::now_utc())
    )
}

/// Describes when the rollout will advance.
fn describe_next_step(rollout: &Rollout, now: OffsetDateTime) -> String {
    if rollout.status == "paused" {
        return "paused until resume, promote or abort".to_owned();
    }
    if let Some(WaitingFor { code, detail }) = waiting_for(rollout)
        && code != "interval"
    {
        return format!("waits for {detail}");
    }
    let (step, steps) = position(rollout);
    let event = if step < steps { "next step" } else { "commit" };
    let due = rollout.next_at.as_deref();
    let due = due.and_then(|due| OffsetDateTime::parse(due, &Rfc3339).ok());
    match due.map_or(0, |due| (due - now).whole_seconds()) {
        ..=0 => format!("{event} is due"),
        s @ 1..60 => format!("{event} in {s}s"),
        s @ 60..3600 => format!("{event} in {}m {}s", s / 60, s % 60),
        s => format!("{event} in {}h {}m", s / 3600, s % 3600 / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn describes_next_step_conditions() {
        for (step, due, wanted) in [
            (0, Some("00:01:05"), "next step in 1m 5s"),
            (1, Some("02:30:00"), "commit in 2h 30m"),
            (1, None, "commit is due"),
        ] {
            let rollout = json!({"status": "running", "step": step, "steps": ["1%", "5%"],
                "next_at": due.map(|time| format!("1970-01-01T{time}Z"))});
            let rollout = serde_json::from_value(rollout).unwrap();
            assert_eq!(
                describe_next_step(&rollout, OffsetDateTime::UNIX_EPOCH),
                wanted
            );
        }
    }

    #[test]
    fn the_bar_is_empty_only_without_a_share() {
        let full = [0.0, 0.1, 50.0, 100.0].map(|share| progress::bar(share).matches('#').count());
        assert_eq!(full, [0, 1, 10, 20]);
    }
}
