//! `dgate reload`: reloads the configuration file of a running gateway, and fails if the gateway
//! rejects it. With `--replace`, a new process takes over instead.

use super::print_error;
use crate::start::reload_socket::{Action, Request};
use dgate_admin::ReloadOutcome;
use dgate_cli::INVALID;
use dgate_cli::commands::{self, Connection};
use std::io;
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `dgate reload`.
#[derive(clap::Args)]
pub(super) struct Reload {
    /// Process ID of a local `dgate serve`, to reload it without the Admin API
    #[arg(value_name = "PID")]
    pid: Option<u32>,
    /// Replace the process of a systemd service with one from the installed binary, without a restart
    #[arg(long, requires = "pid")]
    replace: bool,
    /// Timeout in seconds
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    timeout: u64,
    #[command(flatten)]
    connection: Connection,
}

impl Reload {
    pub(super) fn run(self) -> ExitCode {
        let limit = Duration::from_secs(self.timeout.max(1));
        let Some(pid) = self.pid else {
            return match commands::reload(&self.connection, limit) {
                Ok(pending_restart) => report_success(&pending_restart),
                Err(failure) => failure.report(),
            };
        };
        if self.replace {
            return super::replace::run(pid, limit);
        }
        let reload = async { Request::send(Action::Reload, pid)?.result().await };
        match run_within(limit, reload) {
            Ok(ReloadOutcome::Applied(pending_restart)) => report_success(&pending_restart),
            Ok(ReloadOutcome::Invalid(errors)) => {
                eprintln!("{errors}");
                let what = "reload: the file is invalid, so the old configuration stays active";
                print_error(what, Some("correct the file, and reload again"));
                ExitCode::from(INVALID)
            }
            Ok(ReloadOutcome::Failed(cause)) => {
                let hint = "the old configuration stays active; the gateway's log shows more";
                print_error(&format!("reload: {cause}"), Some(hint));
                ExitCode::FAILURE
            }
            Err(error) => {
                let hint = match error.kind() {
                    io::ErrorKind::TimedOut => "the reload may still happen: see the gateway's log",
                    _ => {
                        "PID must be a running `dgate serve` of the same user; `kill -HUP PID` reloads without reporting the result"
                    }
                };
                let what = format!("reload: no result from process {pid}: {error}");
                print_error(&what, Some(hint));
                ExitCode::FAILURE
            }
        }
    }
}

fn report_success(pending_restart: &[String]) -> ExitCode {
    for setting in pending_restart {
        let setting = commands::sanitize(setting);
        eprintln!("dgate: warning: {setting} has changed: restart to use the new one");
    }
    ExitCode::SUCCESS
}

fn run_within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async { tokio::time::timeout(limit, work).await })?
}
