//! Replaces the main process of a systemd service with one from the installed binary, for
//! `dgate reload --replace PID`.
//!
//! `systemctl restart` starts the new process only after the old one has exited, so one open event
//! stream makes all new requests wait. Here, the old process starts its successor with the same
//! arguments and sockets. The successor waits for the storage only after its `rehearsal`. The old
//! process then reports it as `MAINPID`, and shuts down.

use super::notify::ServiceManager;
use super::out_of_service;
use dgate_control::Control;
use dgate_server::PassedSockets;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use sd_notify::NotifyState;
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Command;
use std::time::Duration;
use tokio::time::timeout;

const LOG_TARGET: &str = "dgate::start::replace";

/// How long the successor's rehearsal may take, unless the command gives up earlier.
const START_TIMEOUT: Duration = Duration::from_secs(600);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of a request to replace the process.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReplaceOutcome {
    /// The process with this ID takes over.
    Started(u32),
    /// The new process has exited, and the old one continues.
    Exited,
    /// No process takes over, for this reason.
    Failed(String),
}

/// What is needed to start a successor.
pub(super) struct Replacer {
    /// See [`executable`].
    executable: Option<PathBuf>,
    sockets: PassedSockets,
}

impl Replacer {
    pub(super) fn new(executable: Option<PathBuf>, sockets: PassedSockets) -> Self {
        Self {
            executable,
            sockets,
        }
    }

    /// Starts a successor. After [`ReplaceOutcome::Started`], this process must shut down. If
    /// `cancelled` completes first, the successor is stopped.
    pub(super) async fn replace(
        &self,
        control: &Control,
        manager: &ServiceManager,
        cancelled: impl Future<Output = ()>,
    ) -> ReplaceOutcome {
        self.try_replace(control, manager, cancelled)
            .await
            .unwrap_or_else(|error| {
                tracing::warn!(target: LOG_TARGET, %error, "cannot replace this process");
                ReplaceOutcome::Failed(error.to_string())
            })
    }

    async fn try_replace(
        &self,
        control: &Control,
        manager: &ServiceManager,
        cancelled: impl Future<Output = ()>,
    ) -> io::Result<ReplaceOutcome> {
        let ledger = control.ledger();
        // A container ends with its first process.
        if !manager.is_present() || std::process::id() == 1 {
            return Err(io::Error::other(
                "the gateway is not a systemd service with `Type=notify`",
            ));
        }
        if ledger.is_in_memory() {
            return Err(io::Error::other("the gateway has no storage to hand over"));
        }
        if ledger.is_lock_requested() {
            return Err(io::Error::other(
                "another process already waits for the storage",
            ));
        }
        let executable = self.executable.as_deref();
        let executable =
            executable.ok_or_else(|| io::Error::other("the path of the binary is unknown"))?;
        let pid = self.spawn(executable, control)?;
        let mut waiting = pin!(timeout(START_TIMEOUT, cancelled));
        while !ledger.is_lock_requested() {
            if !is_running(pid) {
                tracing::error!(target: LOG_TARGET, pid, "the new process has exited during startup: this process continues");
                return Ok(ReplaceOutcome::Exited);
            }
            if timeout(POLL_INTERVAL, &mut waiting).await.is_ok() {
                let _ = to_pid(pid).map(|pid| kill_process(pid, Signal::TERM));
                return Err(io::Error::other("the new process was not ready in time"));
            }
        }
        tracing::info!(target: LOG_TARGET, pid, "a new process takes over");
        manager.send_state(&[NotifyState::MainPid(pid)]);
        Ok(ReplaceOutcome::Started(pid))
    }

    /// Returns the successor's process ID. A shell starts it and exits, which makes the successor a
    /// child of systemd. Otherwise, systemd would not notice its exit.
    fn spawn(&self, executable: &Path, control: &Control) -> io::Result<u32> {
        let (pid_reader, pid_writer) = UnixStream::pair()?;
        let mut shell = Command::new("/bin/sh");
        // The ID goes to stdin, because the successor needs the other two streams for its log.
        shell
            .args(["-c", r#""$@" </dev/null & echo $! >&0"#, "sh"])
            .arg(executable)
            .args(std::env::args_os().skip(1))
            .env(out_of_service::VARIABLE, out_of_service::list(control))
            .stdin(OwnedFd::from(pid_writer));
        self.sockets.run_with(shell)?;
        let mut line = String::new();
        BufReader::new(pid_reader).read_line(&mut line)?;
        let pid = line.trim().parse();
        pid.map_err(|_| io::Error::other("/bin/sh has not started the new process"))
    }
}

/// The path by which this process was started, with its symbolic links, which may lead to another
/// release later. Call it early in the startup, while the path still leads to this binary.
pub(super) fn executable() -> Option<PathBuf> {
    let resolved = std::env::current_exe().ok()?;
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let candidates = if program.components().count() > 1 {
        vec![program]
    } else {
        let search_path = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::env::split_paths(&search_path);
        folders.map(|folder| folder.join(&program)).collect()
    };
    // The parent process may have passed any name as the first argument.
    let as_started = candidates
        .into_iter()
        .filter_map(|path| std::path::absolute(path).ok())
        .find(|path| path.canonicalize().is_ok_and(|target| target == resolved));
    Some(as_started.unwrap_or(resolved))
}

fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(pid.try_into().ok()?)
}

pub(super) fn is_running(pid: u32) -> bool {
    to_pid(pid).is_some_and(|pid| test_kill_process(pid).is_ok())
}
