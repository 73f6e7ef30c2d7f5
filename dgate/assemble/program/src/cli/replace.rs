//! `dgate reload --replace`: asks a gateway to start its successor, and reports the result.
//!
//! The Debian package restarts the service after exit code 1. A new process that was started and
//! has not taken over therefore always gives 78, because a restart could fail in the same way.

use super::print_error;
use crate::start::reload_socket::{Action, Request, wait_until_serving};
use crate::start::replace::ReplaceOutcome;
use crate::start::successor_report::{ReportChannel, ReportListener};
use dgate_cli::INVALID;
use dgate_cli::commands::sanitize;
use std::io;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::timeout;

const LOG_HINT: &str = "`journalctl -u dgate` shows the log of both processes";
const RESTART_HINT: &str = "`systemctl restart dgate` works with every gateway";

/// Replaces process `pid`. `limit` applies to the new process's preparation, and to its takeover.
pub(super) fn run(pid: u32, limit: Duration) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let result = runtime.and_then(|runtime| runtime.block_on(replace(pid, limit)));
    result.unwrap_or_else(|error| {
        let what = format!(
            "no result from process {pid}, which must be a gateway of release 4.0 or later: {error}"
        );
        fail(&what, RESTART_HINT, ExitCode::FAILURE)
    })
}

async fn replace(pid: u32, limit: Duration) -> io::Result<ExitCode> {
    // If another command has the socket, the cause of a failure is only in the log.
    let reports = ReportListener::open(pid).ok();
    let request = Request::send(Action::Replace, pid)?;
    let user = request.user();
    let outcome = timeout(limit, request.result()).await;
    let outcome = outcome.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let successor = reports.and_then(|reports| reports.accept(user));
    let cause = match outcome {
        Ok(ReplaceOutcome::Started(new_pid)) => {
            return Ok(wait_for_takeover(new_pid, limit, successor).await);
        }
        Ok(ReplaceOutcome::Exited) => {
            print_cause(successor);
            let what = "the new process cannot start, so the old one continues";
            return Ok(fail(what, LOG_HINT, ExitCode::from(INVALID)));
        }
        Ok(ReplaceOutcome::Failed(cause)) if successor.is_none() => {
            return Ok(fail(&cause, RESTART_HINT, ExitCode::FAILURE));
        }
        Ok(ReplaceOutcome::Failed(cause)) => cause,
        Err(error) if successor.is_some() && error.kind() == io::ErrorKind::TimedOut => {
            format!("the new process was not ready within {limit:?}: raise --timeout")
        }
        Err(error) => return Err(error),
    };
    let what = format!("the old process continues, because {cause}");
    Ok(fail(&what, LOG_HINT, ExitCode::from(INVALID)))
}

async fn wait_for_takeover(
    new_pid: u32,
    limit: Duration,
    successor: Option<ReportChannel>,
) -> ExitCode {
    let serving = timeout(limit, wait_until_serving(new_pid)).await;
    match serving.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(true) => {}
        Ok(false) => {
            print_cause(successor);
            let what = "the new process has exited after it took over";
            return fail(what, LOG_HINT, ExitCode::FAILURE);
        }
        // A restart would not help a slow startup, such as a migration of the storage.
        Err(error) => eprintln!(
            "dgate: warning: process {new_pid} has taken over, but may still be starting: {error}"
        ),
    }
    ExitCode::SUCCESS
}

fn print_cause(successor: Option<ReportChannel>) {
    let cause = successor.map(ReportChannel::receive).unwrap_or_default();
    for line in cause.lines() {
        eprintln!("{}", sanitize(line));
    }
}

fn fail(what: &str, hint: &str, exit_code: ExitCode) -> ExitCode {
    print_error(&format!("reload: {what}"), Some(hint));
    exit_code
}
