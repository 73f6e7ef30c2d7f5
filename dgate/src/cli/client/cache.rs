//! `dgate cache`: removes responses that the plugin `cache` has stored.

use super::Client;
use super::failure::Failure;
use crate::admin::endpoints::{PURGE_NAMESPACE, PURGE_ROUTE};
use crate::admin::messages::PurgeQuery;
use serde_json::Value;

#[derive(clap::Subcommand)]
pub(in crate::cli) enum Cache {
    /// Remove stored responses on all nodes: all of them, or those with a path or a tag
    Purge(Purge),
}

/// The responses to remove.
#[derive(clap::Args)]
pub(in crate::cli) struct Purge {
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
    client: Client,
}

impl Cache {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let Self::Purge(Purge {
            place,
            path,
            tag,
            client,
        }) = self;
        let query = PurgeQuery {
            path: path.clone(),
            tag: (!tag.is_empty()).then(|| tag.join(",")),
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
        let text =
            |answer: &Value| format!("responses removed on this node: {}\n", answer["purged"]);
        Ok(client.output.done(&answer, text)?)
    }
}
