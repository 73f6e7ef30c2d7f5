//! `dgate export`: prints the resources as a bundle, or writes a backup.

use std::path::PathBuf;

use clap::ValueHint;

use crate::commands::backup::{self, Passphrase};
use crate::commands::failure::Failure;
use crate::commands::output::{OutputFormat, print};
use crate::commands::{Client, progress};
use dgate_api::endpoints::EXPORT;
use dgate_api::messages::ExportQuery;

/// Arguments of `dgate export`.
#[derive(clap::Args)]
pub struct Export {
    /// Export only this namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Include the documents; applying the file then resets them to these values
    #[arg(long)]
    with_documents: bool,
    /// Write everything, including sensitive fields, to an encrypted backup; `-` for stdout
    #[arg(long, value_name = "FILE", conflicts_with_all = ["namespace", "form"], value_hint = ValueHint::FilePath)]
    with_secrets: Option<PathBuf>,
    #[command(flatten)]
    passphrase: Passphrase,
    #[command(flatten)]
    client: Client,
}

impl Export {
    pub(in crate::commands) fn run(&self) -> Result<(), Failure> {
        if let Some(path) = &self.with_secrets {
            let api = self.client.connection.open()?;
            return backup::save(
                &api,
                "export --with-secrets",
                path,
                &self.passphrase,
                self.client.output.quiet,
            );
        }
        let api = self.client.connection.open()?;
        let line = EXPORT.line_with_query(&ExportQuery {
            namespace: self.namespace.clone(),
            format: None,
            without_documents: !self.with_documents,
        });
        let waiting = format!("waiting for {}", api.base_url());
        let response = progress::during("export", &waiting, || api.call(&line, None))?;
        let hint = match self.namespace {
            Some(_) => "`dgate list ns` lists all of them",
            None => "`dgate healthcheck` checks the gateway",
        };
        let mut bundle = response.or_fail("export", hint)?;
        if !self.with_documents
            && let Some(lists) = bundle.as_object_mut()
        {
            lists.remove("documents");
        }
        // Remove the export marker and escape `${…}` instead, so that users can add variables to
        // the file.
        dgate_model::config::export_mark::remove(&mut bundle);
        dgate_model::config::escape_variables(&mut bundle);
        let text = match self.client.output.form {
            OutputFormat::Json => format!("{bundle:#}\n"),
            // A bundle has no table form, because it is meant for a file.
            OutputFormat::Table | OutputFormat::Yaml => dgate_model::config::to_yaml(&bundle),
        };
        Ok(print(&text)?)
    }
}
