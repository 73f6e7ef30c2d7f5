//! `dgate rollout watch`: prints a line for each change of state. On a terminal, the current figures are below.

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{HINT, is_in_progress, path_of, view};
use crate::cli::client::failure::Failure;
use crate::cli::client::http::Api;
use crate::cli::client::output::{Form, Output, note, print};
use crate::config::to_yaml;

const POLL: Duration = Duration::from_millis(500);

/// How long the gateway may be unavailable, for example during a restart.
const OUTAGE: Duration = Duration::from_secs(300);

/// Follows a rollout until it ends. The exit code tells whether it completed.
pub(super) fn follow(api: &Api, mut rollout: Value, output: &Output) -> Result<ExitCode, Failure> {
    let path = path_of(&rollout);
    let mut screen = Screen::new(output);
    loop {
        unless_closed(screen.show(&rollout))?;
        if rollout["status"] == "completed" {
            return Ok(ExitCode::SUCCESS);
        }
        if !is_in_progress(&rollout) {
            if output.quiet {
                note(view::headline(&rollout).trim_end());
            }
            return Ok(ExitCode::FAILURE);
        }
        rollout = poll(api, &path, &mut screen)?;
    }
}

/// Ignores that the reader has closed the output. Other commands exit with 0 then, but here that means "completed".
pub(super) fn unless_closed(printed: io::Result<()>) -> Result<(), Failure> {
    match printed.map_err(Failure::from) {
        Err(failure) if !failure.is_silent() => Err(failure),
        _ => Ok(()),
    }
}

/// Reads the rollout again after a pause, and retries while the gateway is unavailable.
fn poll(api: &Api, path: &str, screen: &mut Screen<'_>) -> Result<Value, Failure> {
    let mut since = None;
    loop {
        std::thread::sleep(POLL);
        let answer = api.get(path);
        let is_available = answer.as_ref().is_ok_and(|a| !a.status.is_server_error());
        if is_available || since.is_some_and(|since: Instant| since.elapsed() > OUTAGE) {
            return answer?.or_fail("rollout watch", HINT);
        }
        if since.is_none() {
            since = Some(Instant::now());
            unless_closed(print(&screen.erase()))?;
            let (base, minutes) = (api.base(), OUTAGE.as_secs() / 60);
            note(&format!(
                "rollout watch: {base} is unavailable, retrying for {minutes} minutes"
            ));
        }
    }
}

struct Screen<'a> {
    output: &'a Output,
    has_panel: bool,
    /// The state that was printed last.
    headline: String,
    /// Height of the panel that is on the screen.
    rows: usize,
}

impl<'a> Screen<'a> {
    fn new(output: &'a Output) -> Self {
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Self {
            output,
            has_panel: output.form == Form::Table && io::stdout().is_terminal() && !is_dumb,
            headline: String::new(),
            rows: 0,
        }
    }

    fn show(&mut self, rollout: &Value) -> io::Result<()> {
        if self.output.quiet {
            return Ok(());
        }
        let mut text = self.erase();
        let headline = view::headline(rollout);
        if headline != self.headline {
            text += &match self.output.form {
                Form::Table => headline.clone(),
                Form::Json => format!("{rollout}\n"),
                Form::Yaml => format!("---\n{}", to_yaml(rollout)),
            };
            self.headline = headline;
        }
        if self.has_panel {
            let panel = view::panel(rollout);
            self.rows = panel.lines().count();
            // Line wrapping is off for the panel, so that its height is the same on a narrow terminal.
            text += &format!("\x1b[?7l{panel}\x1b[?7h");
        }
        print(&text)
    }

    /// The control sequence that removes the panel.
    fn erase(&mut self) -> String {
        match std::mem::take(&mut self.rows) {
            0 => String::new(),
            rows => format!("\r\x1b[{rows}A\x1b[J"),
        }
    }
}
