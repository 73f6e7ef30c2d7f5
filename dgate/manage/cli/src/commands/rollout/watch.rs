//! `dgate rollout watch`: prints a line for each state change and wait condition. If stdout is a
//! terminal, a panel below shows live statistics. If only stderr is a terminal, it shows a progress
//! line.

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use super::{HINT, view};
use crate::commands::failure::{Failure, ignore_closed_output};
use crate::commands::http::Api;
use crate::commands::output::{Output, OutputFormat, can_redraw, format_record, note, print};
use crate::commands::progress;
use crate::commands::received::WithRawJson;
use dgate_api::endpoints::GET_ROLLOUT;
use dgate_api::messages::{Rollout, WaitingFor};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long the gateway may be unavailable, for example during a restart.
const MAX_OUTAGE: Duration = Duration::from_secs(300);

/// Follows rollouts until all have ended. Returns a success code only if they all completed.
pub(super) fn follow(
    api: &Api,
    mut rollouts: Vec<WithRawJson<Rollout>>,
    output: &Output,
) -> Result<ExitCode, Failure> {
    let mut screen = Screen::new(output);
    if screen.has_panel {
        poll_until_ended(api, &mut rollouts, &mut screen)?;
    } else {
        progress::during("rollout watch", "", || {
            poll_until_ended(api, &mut rollouts, &mut screen)
        })?;
    }
    let mut code = ExitCode::SUCCESS;
    for rollout in rollouts.iter().filter(|rollout| !rollout.is_completed()) {
        if output.quiet {
            note(view::headline(rollout).trim_end());
        }
        code = ExitCode::FAILURE;
    }
    Ok(code)
}

fn poll_until_ended(
    api: &Api,
    rollouts: &mut [WithRawJson<Rollout>],
    screen: &mut Screen<'_>,
) -> Result<(), Failure> {
    loop {
        ignore_closed_output(screen.show(rollouts))?;
        let Some(first) = rollouts.iter().find(|rollout| rollout.is_in_progress()) else {
            return Ok(());
        };
        progress::report(&view::progress_line(first));
        std::thread::sleep(POLL_INTERVAL);
        for rollout in rollouts
            .iter_mut()
            .filter(|rollout| rollout.is_in_progress())
        {
            *rollout = poll(api, &rollout.id.to_string(), screen)?;
        }
    }
}

/// Reads the rollout again, and retries while the gateway is unavailable.
fn poll(api: &Api, id: &str, screen: &mut Screen<'_>) -> Result<WithRawJson<Rollout>, Failure> {
    let mut outage_start = None;
    loop {
        let response = api.call(&GET_ROLLOUT.line_with_path(&[id]), None);
        let is_available = response.as_ref().is_ok_and(|a| !a.status.is_server_error());
        if is_available
            || outage_start.is_some_and(|outage_start: Instant| outage_start.elapsed() > MAX_OUTAGE)
        {
            return response?.read("rollout watch", HINT);
        }
        if outage_start.is_none() {
            outage_start = Some(Instant::now());
            ignore_closed_output(print(&screen.erase()))?;
            let base = api.base_url();
            let minutes = MAX_OUTAGE.as_secs() / 60;
            progress::report(&format!("waiting for {base}"));
            note(&format!(
                "rollout watch: {base} is unavailable, retrying for {minutes} minutes"
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Prints state changes, and redraws the statistics panel below them.
struct Screen<'a> {
    output: &'a Output,
    has_panel: bool,
    /// One for each rollout.
    printed: Vec<PrintedState>,
    /// Height of the panel that is on the screen.
    rows: usize,
}

/// What was printed about a rollout.
#[derive(Default)]
struct PrintedState {
    headline: String,
    /// The wait conditions reported since `headline` was printed, so that each appears only once.
    reported_wait_codes: Vec<String>,
}

impl PrintedState {
    /// Returns the lines that have not been printed yet. Wait conditions are omitted if the panel
    /// shows them.
    fn new_lines(&mut self, rollout: &Rollout, has_panel: bool) -> String {
        let mut lines = String::new();
        let headline = view::headline(rollout);
        if headline != self.headline {
            lines += &headline;
            self.headline = headline;
            self.reported_wait_codes.clear();
        }
        if let Some(WaitingFor { code, detail }) = view::waiting_for(rollout)
            && !has_panel
            && !self.reported_wait_codes.contains(&code)
        {
            lines += &format!("rollout {} waits for {detail}\n", rollout.id);
            self.reported_wait_codes.push(code);
        }
        lines
    }
}

impl<'a> Screen<'a> {
    fn new(output: &'a Output) -> Self {
        let is_for_panel = output.is_human_readable() && can_redraw();
        Self {
            output,
            has_panel: is_for_panel && io::stdout().is_terminal(),
            printed: Vec::new(),
            rows: 0,
        }
    }

    fn show(&mut self, rollouts: &[WithRawJson<Rollout>]) -> io::Result<()> {
        if self.output.quiet {
            return Ok(());
        }
        let mut text = self.erase();
        self.printed
            .resize_with(rollouts.len(), PrintedState::default);
        for (rollout, printed) in rollouts.iter().zip(&mut self.printed) {
            let lines = printed.new_lines(rollout, self.has_panel);
            text += &match self.output.form {
                form if form != OutputFormat::Table && !lines.is_empty() => {
                    format_record(&rollout.json, form)
                }
                _ => lines,
            };
        }
        if self.has_panel {
            let panel = |rollout: &WithRawJson<Rollout>| match rollouts.len() {
                1 => view::panel(rollout),
                _ => format!(
                    "\nrollout {}:\n{}",
                    rollout.id,
                    view::panel(rollout).trim_start()
                ),
            };
            let panel: String = rollouts.iter().map(panel).collect();
            self.rows = panel.lines().count();
            // Line wrapping is off for the panel, so that its height is the same on a narrow
            // terminal.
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
