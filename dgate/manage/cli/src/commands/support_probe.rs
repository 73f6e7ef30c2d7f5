//! Checks that a gateway supports `--dry-run` and `--message` before a write relies on them.
//!
//! `apply` rejects unknown parameters in all releases, but other write endpoints in older releases
//! ignore them. A dry run would then be applied for real, and a message would be lost. Such writes
//! are therefore preceded by a read that detects support.

use http::StatusCode;

use super::failure::{Failure, Problem, UPGRADE_HINT};
use dgate_api::endpoints::{APPLY, LIST_RESOURCES, LIST_ROLLOUTS, ROLLBACK};
use dgate_api::line::RequestLine;
use dgate_model::config::Diagnostic;

/// A read request that succeeds only if the gateway supports an option.
pub(super) struct SupportProbe {
    option: &'static str,
    pub(super) line: RequestLine,
}

impl SupportProbe {
    /// Returns the probe to send first, if an older gateway could ignore one of the request's
    /// parameters.
    pub(super) fn before(line: &RequestLine) -> Option<Self> {
        if line.method.is_safe() || line.is_for(APPLY.path) {
            return None;
        }
        let owner_filter_probe = || {
            LIST_RESOURCES
                .line_with_path(&["namespace"])
                .with_parameter("owner", "none")
        };
        // Each probe uses a feature introduced in the same release as the parameter.
        let (option, read) = match (line.has_parameter("dry_run"), line.has_parameter("message")) {
            (true, false) if line.is_for(ROLLBACK.path) => {
                ("--dry-run", LIST_ROLLOUTS.line_with_path(&[]))
            }
            (true, _) => ("--dry-run", owner_filter_probe()),
            (false, true) => ("--message", owner_filter_probe()),
            (false, false) => return None,
        };
        let line = read.with_parameter("limit", "1");
        Some(Self { option, line })
    }

    /// Converts a rejected probe to a command failure. `base` is the gateway's URL.
    pub(super) fn failure(&self, problem: Problem, base: &str) -> Failure {
        match problem.status {
            StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND if problem.is_from_gateway => {
                let cause = format!("{base} does not support it for this command");
                Failure::new(self.option, cause, UPGRADE_HINT).with_code("unsupported")
            }
            _ => problem.into_failure(self.option, "nothing was changed", Diagnostic::to_string),
        }
    }
}
