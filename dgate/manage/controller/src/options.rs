//! The flags that `dgate-controller kubernetes` and `dgate-controller docker` share.

use dgate_cli::commands::Connection;
use std::net::SocketAddr;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Serve /metrics, /healthz and /readyz at this address; /readyz returns 200 after the first
    /// full sync
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) health: Option<SocketAddr>,
    /// Apply once, and exit
    #[arg(long)]
    pub(crate) once: bool,
    /// Print the resources without their secret values, and exit. This changes nothing
    #[arg(long)]
    pub(crate) print: bool,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

impl Options {
    pub(crate) fn runs_once(&self) -> bool {
        self.once || self.print
    }
}
