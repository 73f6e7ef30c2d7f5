//! The status check for the system clock.

use super::{Check, Components, problem};
use dgate_core::condition::{Condition, Severity};
use dgate_core::internal::clock::{self, Doubt};

pub(super) const CHECKS: &[Check] = &[check_clock];

fn check_clock(_: &Components) -> Option<Condition> {
    let mut severity = Severity::Warning;
    let (summary, detail) = match clock::doubt()? {
        Doubt::Unset => {
            let summary = "the system clock is not set".to_owned();
            let detail = "it shows a year before 2024: synchronize it, for example with NTP";
            (summary, detail)
        }
        Doubt::Differs(seconds) => {
            let direction = if seconds > 0 { "ahead of" } else { "behind" };
            let offset = format_seconds(seconds);
            let summary = format!("the system clock is {offset} {direction} gateway time");
            let detail = "synchronize the clock. If it is right, restart a standalone gateway or check the clocks of the other nodes";
            (summary, detail)
        }
        Doubt::BeforeStoredTime(seconds) => {
            let offset = format_seconds(seconds);
            let summary = format!("the system clock is {offset} behind the last stored change");
            let detail =
                "synchronize the clock. If it is right, this warning ends 10 minutes after startup";
            (summary, detail)
        }
        Doubt::LongAfterStoredTime(seconds) => {
            // A gateway can also be idle for that long.
            severity = Severity::Notice;
            let offset = format_seconds(seconds);
            let summary = format!("the system clock is {offset} ahead of the last stored change");
            let detail = "check the date: expired documents and usage totals are deleted 10 minutes after startup";
            (summary, detail)
        }
    };
    let detail = Some(detail.to_owned());
    problem(severity, "proxy", "clock_doubtful", &summary, detail)
}

/// Rounds a time difference to a unit that suits its size, without its sign.
pub(super) fn format_seconds(seconds: i64) -> String {
    let seconds = seconds.unsigned_abs();
    for (length, unit) in [(86_400, "days"), (3600, "hours"), (60, "minutes")] {
        if seconds >= 2 * length {
            return format!("{} {unit}", (seconds + length / 2) / length);
        }
    }
    format!("{seconds} seconds")
}
