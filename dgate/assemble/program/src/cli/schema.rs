//! `dgate schema`: prints the JSON Schema of a file, for editors.

use crate::start::Builder;
use dgate_cli::commands as client;
use dgate_model::config::schema;
use std::process::ExitCode;

/// Arguments of `dgate schema`.
#[derive(clap::Args)]
pub(super) struct Schema {
    /// File type to print the schema for
    #[arg(value_enum, default_value_t = File::Bundle)]
    file: File,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum File {
    /// A bundle of resources, for `dgate apply`
    Bundle,
    /// The configuration file, for `dgate serve`
    Config,
}

impl Schema {
    pub(super) fn run(self, builder: &Builder) -> ExitCode {
        let plugins = builder.all_plugins();
        let schema = match self.file {
            File::Bundle => schema::bundle(&plugins),
            File::Config => schema::config(&plugins),
        };
        client::print(&format!("{schema:#}\n"))
    }
}
