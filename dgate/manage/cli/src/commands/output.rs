//! Command output: human-readable text, JSON and YAML, terminal colours, and escaping of untrusted
//! strings.

use anstream::{AutoStream, ColorChoice};
use std::io::{self, Write};

use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde_json::Value;

use dgate_model::config::to_yaml;

/// A command's output options.
#[derive(clap::Args)]
#[command(next_help_heading = "Output")]
pub(crate) struct Output {
    /// Output format
    #[arg(
        short = 'o',
        long = "output",
        alias = "format",
        value_enum,
        default_value_t,
        value_name = "FORM"
    )]
    pub(crate) form: OutputFormat,
    /// Print nothing after a successful change
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

/// An output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// A table
    #[default]
    Table,
    /// JSON, as the Admin API returns it
    Json,
    /// The API response as YAML
    Yaml,
}

impl Output {
    /// The output options of the innermost subcommand, whichever command it is.
    pub(super) fn from_arguments(arguments: &clap::ArgMatches) -> Self {
        if let Some((_, inner)) = arguments.subcommand() {
            return Self::from_arguments(inner);
        }
        // `dgate usage` stores another type, because it also supports CSV.
        let form = arguments
            .try_get_raw("form")
            .ok()
            .flatten()
            .and_then(|mut values| clap::ValueEnum::from_str(values.next()?.to_str()?, true).ok());
        Self {
            form: form.unwrap_or_default(),
            quiet: matches!(arguments.try_get_one::<bool>("quiet"), Ok(Some(true))),
        }
    }

    /// Whether the output is human-readable and not quiet, so that hints should be printed.
    pub(super) fn is_human_readable(&self) -> bool {
        self.form == OutputFormat::Table && !self.quiet
    }

    /// Prints `value` as JSON or YAML, or renders it with `render_text` in table format.
    pub(crate) fn show(
        &self,
        value: &Value,
        render_text: impl FnOnce(&Value) -> String,
    ) -> io::Result<()> {
        match self.form {
            OutputFormat::Table => print(&render_text(value)),
            OutputFormat::Json => print(&format!("{value:#}\n")),
            OutputFormat::Yaml => print(&to_yaml(value)),
        }
    }

    /// Prints the result of a change, unless `--quiet` is set.
    pub(crate) fn show_change(
        &self,
        value: &Value,
        render_text: impl FnOnce(&Value) -> String,
    ) -> io::Result<()> {
        if self.quiet {
            return Ok(());
        }
        self.show(value, render_text)
    }
}

/// Formats one record of a stream as a JSON line or a YAML document.
pub(super) fn format_record(value: &Value, form: OutputFormat) -> String {
    match form {
        OutputFormat::Yaml => format!("---\n{}", to_yaml(value)),
        OutputFormat::Json | OutputFormat::Table => format!("{value}\n"),
    }
}

/// Writes to stdout and flushes. Unlike `println!`, this returns an error instead of panicking on a
/// broken pipe.
pub(crate) fn print(text: &str) -> io::Result<()> {
    if text.is_empty() {
        return Ok(());
    }
    let _guard = suspend_progress();
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}

/// Prints an additional message to stderr.
pub(super) fn note(text: &str) {
    let _guard = suspend_progress();
    eprintln!("dgate: {}", sanitize_lines(text));
}

/// The progress line currently displayed, which the next output overwrites.
static TRANSIENT: Mutex<String> = Mutex::new(String::new());

/// Whether a terminal understands the control sequences that replace lines.
pub(super) fn can_redraw() -> bool {
    std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Shows a line on stderr until the next output. An empty string clears it.
pub(super) fn show_transient(line: &str) {
    replace(&mut TRANSIENT.lock(), line);
}

/// Clears the transient line and prevents redraws until the guard is dropped.
fn suspend_progress() -> MutexGuard<'static, String> {
    let mut current_line = TRANSIENT.lock();
    replace(&mut current_line, "");
    current_line
}

fn replace(current_line: &mut String, line: &str) {
    if current_line != line {
        // Continue even if the terminal was closed.
        let _ = io::stderr().write_all(format!("\r{line}\x1b[K").as_bytes());
        line.clone_into(current_line);
    }
}

/// Colours for terminals, unless `NO_COLOR` is set.
#[derive(Clone, Copy)]
pub(super) struct Colors(bool);

impl Colors {
    pub(super) fn for_stdout() -> Self {
        Self(AutoStream::choice(&io::stdout()) != ColorChoice::Never)
    }

    #[cfg(test)]
    pub(super) const NONE: Self = Self(false);

    pub(super) fn bold(self, text: &str) -> String {
        self.with("1", text)
    }

    /// Colours `text` according to a diff marker: `+`, `-` or `~`.
    pub(super) fn change(self, sign: char, text: &str) -> String {
        match sign {
            '+' => self.with("32", text),
            '-' => self.with("31", text),
            _ => self.with("33", text),
        }
    }

    /// Colours `text` according to a log level.
    pub(super) fn level(self, level: &str, text: &str) -> String {
        match level {
            "error" => self.with("31", text),
            "warn" => self.with("33", text),
            _ => text.to_owned(),
        }
    }

    fn with(self, code: &str, text: &str) -> String {
        if self.0 {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}

/// Converts an untrusted string to a single line with control characters escaped.
pub fn sanitize(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        match c {
            '\n' | '\t' | '\r' => out.push(' '),
            c if c.is_control()
                || matches!(c, '\u{200e}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') =>
            {
                out.extend(c.escape_unicode());
            }
            c => out.push(c),
        }
    }
    out
}

/// Like [`sanitize`], but keeps the line breaks.
pub(super) fn sanitize_lines(text: &str) -> String {
    let lines: Vec<String> = text.split('\n').map(sanitize).collect();
    lines.join("\n")
}

/// Returns a formatter that deserializes a response as `T` and renders it. It falls back to YAML if
/// another release's response has a different shape.
pub(super) fn as_message<T: DeserializeOwned>(text: fn(&T) -> String) -> impl Fn(&Value) -> String {
    move |value| T::deserialize(value).map_or_else(|_| to_yaml(value), |message| text(&message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_terminal_control_characters() {
        assert_eq!(
            sanitize("a\x1b[31mb\nc\u{202e}"),
            "a\\u{1b}[31mb c\\u{202e}"
        );
    }

    #[test]
    fn keeps_text_unchanged_without_colours() {
        assert_eq!(Colors::NONE.bold("x"), "x");
        assert_eq!(Colors(true).change('+', "x"), "\x1b[32mx\x1b[0m");
    }
}
