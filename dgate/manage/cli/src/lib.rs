//! The commands that do not need an in-process gateway: the Admin API client and the bundler.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It changes a
//! gateway only through the Admin API. It may use `dgate-api`, `dgate-model`, import handling from
//! `dgate-js`, and backups from `dgate-store`. `dgate` supplies everything else through a
//! [`Program`].
//!
//! Data goes to stdout, and everything else to stderr.
//!
//! - `commands` changes only gateways of release 4.0.0 or later, and checks the version before its
//!   first write. It omits parameters that have their default value, because a gateway rejects
//!   those that it does not know. With `-o json`, it prints the response verbatim, or the failure
//!   as JSON.
//! - `bundler` bundles packages. Only the command line does that, so a gateway never reads
//!   `node_modules`.
//! - `wrangler` converts a Cloudflare Workers project to resources, for `dgate dev` and
//!   `dgate deploy`.
//! - `translate` contains the tables that map DGate 1 and 2 fields, used by `dgate-cli` and
//!   `dgate-import`.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

#[cfg(feature = "js")]
pub mod bundler;
pub mod commands;
pub mod free_text;
pub mod healthcheck;
pub mod translate;
pub mod usage_error;
#[cfg(feature = "js")]
pub mod wrangler;

use clap::ValueHint;
use dgate_core::Registry;
use std::path::PathBuf;

/// The exit code for an invalid configuration (`EX_CONFIG` in sysexits.h).
pub const INVALID: u8 = 78;

/// Callbacks that the binary provides to the client commands.
pub struct Program {
    /// The plugins whose schemas are known without a request to the gateway.
    pub built_in_plugins: fn() -> Registry,
    /// Runs `dgate cluster recover`, which opens the storage.
    #[cfg(feature = "cluster")]
    pub recover: fn(&commands::Recover) -> Result<std::process::ExitCode, commands::Failure>,
}

/// The `--config` option.
#[derive(clap::Args)]
pub struct ConfigFile {
    /// Configuration file (YAML, JSON or TOML by its extension)
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub config: Option<PathBuf>,
}

/// Prints an error and a hint.
pub fn print_error(message: &str, hint: Option<&str>) {
    eprintln!("dgate: {message}");
    if let Some(hint) = hint {
        eprintln!("hint: {hint}");
    }
}
