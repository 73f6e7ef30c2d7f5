//! Commands that read or change a running gateway through its Admin API.

mod access;
mod apply;
mod backup;
mod backup_settings;
mod budgets;
mod bundle;
mod bundled_source;
mod cache;
mod certificates;
mod changes;
#[cfg(feature = "cluster")]
mod cluster;
mod columns;
mod credentials;
#[cfg(feature = "js")]
mod deploy;
mod diff;
mod drain;
mod edit_plugins;
mod events;
mod explain;
mod failure;
pub mod fields;
mod global_plugins;
mod history;
mod http;
mod json_report;
mod kinds;
pub mod legacy_cli;
mod log_line;
mod log_ranking;
mod logs;
mod messages;
mod next_steps;
mod output;
mod pages;
mod parts;
mod plugin_fields;
mod plugins;
mod progress;
mod received;
mod resources;
mod restore;
mod rollout;
pub mod service_urls;
mod settings;
#[cfg(feature = "js")]
mod sources;
mod stats;
mod status;
mod table;
mod target;
mod trace;
mod unreachable;
mod usage;
mod version_check;
mod wait;
mod worker_routes;
mod write;
mod write_options;
mod write_response;

use crate::Program;
pub use access::Access;
#[cfg(feature = "cluster")]
pub use cluster::Recover;
pub use failure::Failure;
pub use http::tls;
pub use http::{Api, ApiResponse, Connection};
pub use json_report::ReportFormat;
pub use output::sanitize;
pub use settings::reload;
use write_options::WriteOptions;

use std::process::ExitCode;

/// The options shared by all client commands.
#[derive(clap::Args)]
pub struct Client {
    #[command(flatten)]
    pub(crate) connection: Connection,
    #[command(flatten)]
    pub(crate) output: output::Output,
}

#[allow(rustdoc::bare_urls, reason = "these comments are the help texts")]
#[derive(clap::Subcommand)]
pub enum Command {
    /// List resources of one kind, or the available plugins
    #[command(alias = "ls")]
    List(resources::List),
    /// Show a resource, or a plugin with its fields
    #[command(aliases = ["show", "describe"])]
    Get(resources::Get),
    /// Create or replace a resource
    ///
    /// For example: dgate put service api urls=127.0.0.1:9000 timeouts.request=5s
    ///
    /// To route requests to that service: dgate put route api hosts=api.example.com service=api
    ///
    /// To serve static files: dgate put route web 'paths=/**' plugins.files.root=$PWD/dist
    ///
    /// To add a function that routes can run with plugins=module/hello: dgate put module hello
    /// source=@hello.ts
    ///
    /// `dgate get kind route` describes a kind's fields. Omitted fields are reset to their
    /// defaults, so use `dgate patch` for a partial update.
    Put(Box<write::Write>),
    /// Change some fields of a resource
    ///
    /// For example: dgate patch module greet source=@greet.ts
    ///
    /// To try a change on a few clients first: dgate patch service api urls=127.0.0.1:9001
    /// --rollout
    ///
    /// To replay a queue's dead letters: dgate patch documents --collection jobs --state dead
    /// delivery:=null
    ///
    /// `name:=null` resets a field. Lists are replaced as a whole (JSON Merge Patch, RFC 7396).
    Patch(Box<write::Patch>),
    /// Delete a resource
    ///
    /// To delete a queue's dead letters: dgate delete documents --collection jobs --state dead
    #[command(aliases = ["rm", "remove"])]
    Delete(Box<resources::Delete>),
    /// Add, change or remove a plugin on a route, service or namespace
    Plugin {
        #[command(subcommand)]
        command: Box<edit_plugins::Plugin>,
    },
    /// List, add or remove a consumer's credentials
    Credential {
        #[command(subcommand)]
        command: credentials::Credential,
    },
    /// Apply files as one atomic change
    ///
    /// For example: dgate apply -f gateway --overlay production.yaml --owner git --rollout --watch
    ///
    /// A file can also be the output of `dgate export` or `dgate get`, or a backup from
    /// `dgate backup`.
    ///
    /// Documents that are too large for one change are not applied atomically: they follow the
    /// resources in batches. If the command is interrupted, run it again.
    Apply(Box<apply::Apply>),
    /// Show what `dgate apply` would change
    Diff(Box<diff::Diff>),
    /// Deploy a Cloudflare Worker project: code, assets, variables, collections and routes
    ///
    /// For example: dgate deploy --route shop.example.com --secrets-file .prod.vars
    ///
    /// Reads wrangler.toml, wrangler.json or wrangler.jsonc and applies the project as one change.
    /// The Worker's existing secrets, permissions and plugins are preserved.
    #[cfg(feature = "js")]
    Deploy(Box<deploy::Deploy>),
    /// Run a canary release: shift traffic to a change gradually, with automatic rollback
    ///
    /// To start one, add --rollout to `dgate put`, `patch`, `delete`, `plugin` or `apply`. After it
    /// has completed, `dgate undo` reverts its revision.
    Rollout {
        #[command(subcommand)]
        command: rollout::Rollout,
    },
    /// List or follow revisions, show one in detail, or show who changed a resource
    ///
    /// For example: dgate revisions route shop/orders
    #[command(alias = "history")]
    Revisions(history::Revisions),
    /// Restore the resources of an earlier revision, except consumers, documents and secrets
    ///
    /// This also reverts every later change. To revert only one, use `dgate undo`.
    Rollback(history::Rollback),
    /// Revert what one revision changed, and nothing else
    ///
    /// `dgate revisions` lists the numbers, and what each revision changed.
    Undo(history::Undo),
    /// Print all resources as a bundle, in YAML or JSON
    ///
    /// To manage resources in git: dgate export > gateway.yaml, and after each edit: dgate apply -f
    /// gateway.yaml --owner git
    ///
    /// Documents and sensitive fields are omitted, so `dgate apply` keeps them. --with-secrets FILE
    /// is the same as `dgate backup FILE`.
    Export(history::Export),
    /// Back up a running gateway to one encrypted file
    ///
    /// For example: dgate backup gate.backup
    Backup(backup::Backup),
    /// Restore a backup to an existing or new gateway
    ///
    /// For example: dgate restore gate.backup
    ///
    /// All routes change atomically. If the command is interrupted, run it again.
    Restore(Box<apply::Restore>),
    /// Stop sending new requests to an endpoint, and wait for its remaining requests
    ///
    /// For example: dgate drain orders 10.0.0.2:3000
    ///
    /// This sets the endpoint's weight to 0 in a new revision, which `dgate undo` reverts. It fails
    /// if all the other endpoints are down or failing. Sticky sessions continue.
    Drain(Box<drain::Drain>),
    /// Remove responses from the cache
    Cache {
        #[command(subcommand)]
        command: cache::Cache,
    },
    /// List, print or renew TLS certificates
    #[command(alias = "cert")]
    Certificate {
        #[command(subcommand)]
        command: certificates::Certificate,
    },
    /// Manage the nodes of a cluster
    #[cfg(feature = "cluster")]
    Cluster {
        #[command(subcommand)]
        command: cluster::Cluster,
    },
    /// Show what the gateway would do with a request, and why
    ///
    /// For example: dgate explain POST https://shop.example.com/cart -H 'accept: text/html'
    ///
    /// Nothing is sent to the proxy, and no plugin or module runs, unless you add --send.
    Explain(explain::Explain),
    /// Show recent log lines, or follow the log
    ///
    /// With -o json, each line is a JSON object.
    #[command(alias = "log")]
    Logs(logs::Logs),
    /// Wait for live requests, and show what each plugin and upstream did with them
    ///
    /// The trace covers all nodes of a cluster. Credentials are redacted, and bodies are never
    /// captured. With -o json, each line is a JSON object.
    ///
    /// With --profile, it samples the modules of one node, and prints the ten costliest functions.
    ///
    /// To send one request yourself and see its steps, use `dgate explain --send`.
    Trace(trace::Trace),
    /// Show gateway health: listeners, errors, endpoints, certificates, cluster and rollouts
    Status(status::Status),
    /// Show the effective server settings, and where each value comes from
    ///
    /// The source is a default, the configuration file, an environment variable or a flag. Secrets
    /// are hidden.
    Settings(settings::Settings),
    /// Show counters and latencies since startup
    ///
    /// To find out whether something is wrong now, use `dgate status`.
    Stats(stats::Stats),
    /// Show remaining quotas and budgets, or reset them for a consumer
    ///
    /// For the totals of a day or month, for example for billing, use `dgate usage`.
    Budgets(Box<budgets::Budgets>),
    /// Show each consumer's usage of daily and monthly quotas
    ///
    /// For example: dgate usage --period 2027-01 -o csv
    ///
    /// To see what remains of a limit, or to reset it, use `dgate budgets`.
    Usage(usage::Usage),
}

impl Command {
    /// Runs the command. `arguments` provides the output options that all commands share.
    pub fn run(self, program: &Program, arguments: &clap::ArgMatches) -> ExitCode {
        let output::Output { form, quiet } = output::Output::from_arguments(arguments);
        let done = |()| ExitCode::SUCCESS;
        let is_runtime_state = matches!(self, Self::Cache { .. } | Self::Budgets(_));
        let result = match self {
            Self::List(list) => list.run().map(done),
            Self::Get(get) => get.run().map(done),
            Self::Put(write) => write.put(program),
            Self::Patch(patch) => patch.run(program),
            Self::Delete(delete) => delete.run(),
            Self::Plugin { command } => command.run(),
            Self::Credential { command } => command.run().map(done),
            Self::Apply(apply) => apply.run(program),
            Self::Diff(diff) => diff.run(program),
            #[cfg(feature = "js")]
            Self::Deploy(deploy) => deploy.run(program),
            Self::Rollout { command } => command.run(program),
            Self::Revisions(revisions) => revisions.run().map(done),
            Self::Rollback(rollback) => rollback.run().map(done),
            Self::Undo(undo) => undo.run().map(done),
            Self::Export(export) => export.run().map(done),
            Self::Backup(backup) => backup.run().map(done),
            Self::Restore(restore) => restore.run(program),
            Self::Drain(drain) => drain.run().map(done),
            Self::Cache { command } => command.run().map(done),
            Self::Certificate { command } => command.run().map(done),
            #[cfg(feature = "cluster")]
            Self::Cluster { command } => command.run(program),
            Self::Explain(explain) => explain.run().map(done),
            Self::Logs(logs) => logs.run().map(done),
            Self::Trace(trace) => trace.run().map(done),
            Self::Status(status) => status.run(),
            Self::Settings(settings) => settings.run().map(done),
            Self::Stats(stats) => stats.run().map(done),
            Self::Budgets(budgets) => budgets.run().map(done),
            Self::Usage(usage) => usage.run().map(done),
        };
        if http::has_made_temporary_write() && !is_runtime_state && !quiet {
            output::note(
                "warning: this change is temporary: the gateway has no `storage`, so it is lost at the next restart",
            );
        }
        result.unwrap_or_else(|failure| failure.report_in(form))
    }
}

/// Prints to stdout and returns an exit code. A broken pipe counts as success.
pub fn print(text: &str) -> ExitCode {
    match output::print(text) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => Failure::from(error).report(),
    }
}
