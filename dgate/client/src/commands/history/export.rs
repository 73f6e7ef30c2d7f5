//! `dgate export`: prints the resources as a bundle, or writes a backup.

use std::path::PathBuf;

use clap::ValueHint;

use crate::admin::endpoints::EXPORT;
use crate::admin::messages::ExportQuery;
use crate::cli::client::backup::{self, Passphrase};
use crate::cli::client::failure::Failure;
use crate::cli::client::output::{Form, print};
use crate::cli::client::{Client, progress};

/// Arguments of `dgate export`.
#[derive(clap::Args)]
pub(in crate::cli) struct Export {
    /// Only this namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Write everything, with sensitive fields, to an encrypted backup; `-` for stdout
    #[arg(long, value_name = "FILE", conflicts_with_all = ["namespace", "form"], value_hint = ValueHint::FilePath)]
    with_secrets: Option<PathBuf>,
    #[command(flatten)]
    passphrase: Passphrase,
    #[command(flatten)]
    client: Client,
}

impl Export {
    pub(in crate::cli::client) fn run(&self) -> Result<(), Failure> {
        if let Some(path) = &self.with_secrets {
            let api = self.client.connection.open()?;
            return backup::save(&api, path, &self.passphrase, self.client.output.quiet);
        }
        let line = EXPORT.with(&ExportQuery {
            namespace: self.namespace.clone(),
            format: None,
        });
        let api = self.client.connection.open()?;
        let waiting = format!("waiting for {}", api.base());
        let answer = progress::during("export", &waiting, || api.call(&line, None))?;
        let hint = match self.namespace {
            Some(_) => "`dgate list ns` lists all of them",
            None => "`dgate healthcheck` checks the gateway",
        };
        let mut bundle = answer.or_fail("export", hint)?;
        // Escapes `${…}`, so that `apply` does not replace it.
        crate::config::escape_variables(&mut bundle);
        let text = match self.client.output.form {
            Form::Json => format!("{bundle:#}\n"),
            // A bundle has no table form, because it is meant for a file.
            Form::Table | Form::Yaml => crate::config::to_yaml(&bundle),
        };
        Ok(print(&text)?)
    }
}
