//! `dgate cache`: removes responses that the plugin `cache` has stored.

use super::failure::Failure;
use super::{Client, Trial};
use dgate_api::endpoints::{PURGE_NAMESPACE, PURGE_ROUTE};
use dgate_api::messages::PurgeQuery;
use serde_json::Value;

#[derive(clap::Subcommand)]
pub enum Cache {
    /// Remove stored responses on all nodes: all of them, or those with a path or a tag
    Purge(Purge),
}

/// The responses to remove.
#[derive(clap::Args)]
pub struct Purge {
    /// NAMESPACE for all its routes, or NAMESPACE/ROUTE
    #[arg(default_value = "default")]
    place: String,
    /// Path with its query, such as '/shop?id=1', or with * for any rest: '/shop/*'
    #[arg(long)]
    path: Option<String>,
    /// Tag from the header Cache-Tag or Surrogate-Key of the upstream; can be repeated
    #[arg(long)]
    tag: Vec<String>,
    #[command(flatten)]
    trial: Trial,
    #[command(flatten)]
    client: Client,
}

impl Cache {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let Self::Purge(Purge {
            place,
            path,
            tag,
            trial,
            client,
        }) = self;
        let query = PurgeQuery {
            path: path.clone(),
            tag: (!tag.is_empty()).then(|| tag.join(",")),
            dry_run: trial.dry_run,
            message: trial.message.clone(),
        };
        let line = match place.split_once('/') {
            Some((namespace, route)) => PURGE_ROUTE.line(&[namespace, route], &query),
            None => PURGE_NAMESPACE.line(&[place], &query),
        };
        let answer = client.connection.open()?.call(&line, None)?;
        let answer = answer.or_fail(
            "cache purge",
            "`dgate cache purge --help` shows the arguments, and `dgate list routes` the names",
        )?;
        if trial.dry_run {
            let count = &answer["purged"];
            let text = format!(
                "responses to remove on this node: {count}\nnothing was changed: this is a dry run\n"
            );
            return Ok(client.output.show(&answer, |_| text)?);
        }
        let text =
            |answer: &Value| format!("responses removed on this node: {}\n", answer["purged"]);
        Ok(client.output.done(&answer, text)?)
    }
}
