//! The machine-readable format for command failures and `dgate check` results:
//!
//! ```json
//! {"code": "invalid", "detail": "…", "errors": [{"file": "a.yaml", "line": 4, "column": 13, "detail": "…"}]}
//! ```
//!
//! The errors are parsed from the lines printed to stderr, so both outputs always agree.

use std::path::Path;

use serde_json::{Value, json};

use super::output::{OutputFormat, format_record, print};

/// The `--output` option of `dgate check`.
#[derive(clap::Args)]
pub struct ReportFormat {
    /// Also print the errors and warnings to stdout, with file, line and column
    #[arg(
        short = 'o',
        long = "output",
        value_enum,
        default_value_t,
        value_name = "FORM"
    )]
    form: OutputFormat,
}

impl ReportFormat {
    /// Prints the result as JSON or YAML, if requested. The arguments are the messages that were
    /// printed to stderr.
    pub fn print(&self, errors: &[String], warnings: &[String]) {
        if self.form == OutputFormat::Table {
            return;
        }
        let mut json = if errors.is_empty() {
            document("ok", "check: the input is valid", errors)
        } else {
            document("invalid", "check: the input is invalid", errors)
        };
        json["warnings"] = parse_diagnostics(warnings);
        // Ignore write errors, because the exit code still reports the result.
        let _ = print(&format_record(&json, self.form));
    }
}

/// Builds a JSON object with the fields common to all results.
pub(super) fn document(code: &str, detail: &str, errors: &[String]) -> Value {
    json!({"code": code, "detail": detail, "errors": parse_diagnostics(errors)})
}

fn parse_diagnostics(messages: &[String]) -> Value {
    let lines = messages.iter().flat_map(|text| text.lines()).map(str::trim);
    lines
        .filter(|line| !line.is_empty())
        .map(parse_diagnostic)
        .collect()
}

/// Parses `FILE:LINE:COLUMN: detail`, `FILE: detail` or a bare detail. Missing parts are null.
fn parse_diagnostic(text: &str) -> Value {
    // Both the file name and the detail may contain colons, so use the shortest prefix that is an
    // existing file.
    let mut splits = text.match_indices(':').map(|(at, _)| text.split_at(at));
    let found = splits.find(|(name, _)| *name == "stdin" || Path::new(name).exists());
    let Some((file, mut rest)) = found else {
        return json!({"file": null, "line": null, "column": null, "detail": text});
    };
    let mut number = || {
        let after = rest.strip_prefix(':')?;
        let (digits, more) = after.split_at(after.find(':')?);
        let number = digits.parse::<u64>().ok()?;
        rest = more;
        Some(number)
    };
    let line = number();
    let column = number();
    let detail = rest.trim_start_matches(':').trim_start();
    let detail = detail.strip_prefix("warning: ").unwrap_or(detail);
    json!({"file": file, "line": line, "column": column, "detail": detail})
}
