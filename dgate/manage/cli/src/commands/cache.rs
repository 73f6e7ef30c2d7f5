//! `dgate cache`: purges responses stored by the `cache` plugin.

use super::failure::Failure;
use super::{Client, WriteOptions};
use dgate_api::endpoints::{PURGE_NAMESPACE, PURGE_ROUTE};
use dgate_api::messages::{PurgeQuery, Purged};

#[derive(clap::Subcommand)]
pub enum Cache {
    /// Purge cached responses on all nodes, optionally filtered by path or tag
    #[command(aliases = ["clear", "flush"])]
    Purge(Purge),
}

/// The responses to remove.
#[derive(clap::Args)]
pub struct Purge {
    /// NAMESPACE for all its routes, or NAMESPACE/ROUTE
    #[arg(default_value = "default")]
    place: String,
    /// Path and query string, such as '/shop?id=1', or a prefix ending in *, such as '/shop/*'
    #[arg(long)]
    path: Option<String>,
    /// Tag from the upstream's Cache-Tag or Surrogate-Key header; can be repeated
    #[arg(long)]
    tag: Vec<String>,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    client: Client,
}

impl Cache {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let Self::Purge(Purge {
            place,
            path,
            tag,
            options,
            client,
        }) = self;
        let query = PurgeQuery {
            path: path.clone(),
            tag: (!tag.is_empty()).then(|| tag.join(",")),
            dry_run: options.dry_run,
            message: options.message.clone(),
        };
        let line = match place.split_once('/') {
            Some((namespace, route)) => PURGE_ROUTE.line(&[namespace, route], &query),
            None => PURGE_NAMESPACE.line(&[place], &query),
        };
        let response = client.connection.open()?.call(&line, None)?;
        let response = response.read::<Purged>(
            "cache purge",
            "`dgate cache purge --help` shows the arguments, and `dgate list routes` the names",
        )?;
        let count = response.purged;
        if options.dry_run {
            let text = format!(
                "responses to remove on this node: {count}\nnothing was changed: this is a dry run\n"
            );
            return Ok(client.output.show(&response.json, |_| text)?);
        }
        let text = format!("responses removed on this node: {count}\n");
        Ok(client.output.show_change(&response.json, |_| text)?)
    }
}
