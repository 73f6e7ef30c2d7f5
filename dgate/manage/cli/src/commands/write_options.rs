//! The `--dry-run` and `--message` options shared by commands that modify a gateway.

use crate::free_text::FreeText;
use dgate_api::line::RequestLine;

/// The options shared by commands that make changes.
#[derive(clap::Args)]
pub(crate) struct WriteOptions {
    /// Validate and show the changes, without making them
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Comment for the revision
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true, value_parser = FreeText)]
    pub(super) message: Option<String>,
}

impl WriteOptions {
    /// Adds both options to the query of a request.
    pub(super) fn add_to(&self, mut line: RequestLine) -> RequestLine {
        if self.dry_run {
            line = line.with_parameter("dry_run", "true");
        }
        match &self.message {
            Some(message) => line.with_parameter("message", message),
            None => line,
        }
    }
}
