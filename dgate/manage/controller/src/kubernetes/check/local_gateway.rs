//! Runs a temporary gateway that has no storage and listens only on the loopback address.

use crate::apply::Admin;
use crate::kubernetes::OWNER;
use clap::Parser;
use dgate_cli::commands::Connection;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

const PROGRAM: &str = "dgate";
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct LocalGateway {
    pub(super) admin: Admin,
    _process: KillOnDrop,
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[derive(Parser)]
struct AdminFlags {
    #[command(flatten)]
    connection: Connection,
}

impl LocalGateway {
    pub(super) fn start(program: Option<&Path>) -> Result<Self, String> {
        let program = program.map_or_else(default_program, Path::to_owned);
        let describe = |cause: String| {
            format!(
                "cannot run {}, which validates plugins and modules: {cause}: install DGate, or set --dgate",
                program.display()
            )
        };
        let mut process = spawn(&program).map_err(|error| describe(error.to_string()))?;
        let log = process.0.stderr.take().expect("`spawn` pipes stderr");
        let (sender, receiver) = mpsc::channel();
        // The thread ends with the process.
        std::thread::spawn(move || follow_log(log, &sender));
        let address = receiver
            .recv_timeout(STARTUP_TIMEOUT)
            .unwrap_or_else(|_| Err("it has not started in time".to_owned()))
            .map_err(describe)?;
        let flags = AdminFlags::try_parse_from([PROGRAM, "--admin", address.as_str()])
            .map_err(|error| error.to_string())?;
        Ok(Self {
            admin: Admin::new(&flags.connection, OWNER)?,
            _process: process,
        })
    }
}

fn default_program() -> PathBuf {
    let sibling = std::env::current_exe().map(|own| own.with_file_name(PROGRAM));
    let existing = sibling.ok().filter(|path| path.is_file());
    existing.unwrap_or_else(|| PROGRAM.into())
}

fn spawn(program: &Path) -> std::io::Result<KillOnDrop> {
    let mut command = Command::new(program);
    command
        .args(["serve", "--config", "/dev/stdin"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .env_remove("RUST_LOG");
    // These variables would override the configuration, for example with a real gateway's storage.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("DGATE_") && !text.starts_with("DGATE_TEST_") {
            command.env_remove(&name);
        }
    }
    command.env("DGATE_STORAGE", "none");
    let mut process = KillOnDrop(command.spawn()?);
    let config = json!({
        "version": 1,
        "proxy": {"listen": "127.0.0.1:0", "workers": 1},
        "admin": {"listen": "127.0.0.1:0", "max_body": "256MiB"},
        "log": {"format": "json"},
    });
    let mut input = process.0.stdin.take().expect("stdin is piped");
    input.write_all(config.to_string().as_bytes())?;
    Ok(process)
}

/// Sends the address of the Admin API, or the last line if the gateway exits first. It keeps
/// reading, because a full pipe would block the gateway.
fn follow_log(log: ChildStderr, sender: &Sender<Result<String, String>>) {
    let mut last_line = String::new();
    for line in BufReader::new(log).lines().map_while(Result::ok) {
        let record: Value = serde_json::from_str(&line).unwrap_or_default();
        // The gateway logs the addresses of two listeners, and only the proxy's has a scheme.
        if record["scheme"].is_null()
            && let Some(address) = record["address"].as_str()
        {
            let _ = sender.send(Ok(address.to_owned()));
        }
        last_line = line;
    }
    // Nobody listens if the gateway had started.
    let _ = sender.send(Err(format!("it has exited ({last_line})")));
}
