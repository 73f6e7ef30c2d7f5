//! `dgate cluster`: the nodes of a cluster, and their certificates.

use std::path::PathBuf;

use clap::ValueHint;
use http::Method;
use serde_json::{Value, json};

use super::Client;
use super::failure::Failure;
use super::table::{Table, plain};
use crate::cli::certificates;

const HINT: &str = "`dgate cluster status` lists the nodes";

/// The subcommands.
#[derive(clap::Subcommand)]
pub(in crate::cli) enum Cluster {
    /// Show the nodes, with their roles, revisions and lag
    Status(Status),
    /// Add a running node that has neither `seeds` nor `bootstrap`
    ///
    /// The node joins as a learner. `dgate cluster promote` makes it a voter.
    Add {
        #[command(flatten)]
        node: Node,
        /// `cluster.advertise` of the node, as HOST:PORT
        address: String,
    },
    /// Remove a node permanently; its id cannot be used again
    Remove(Node),
    /// Give a node a vote
    Promote(Node),
    /// Turn a voter into a learner
    Demote(Node),
    /// Make another node the leader
    TransferLeader(Node),
    /// Create certificates for mutual TLS between the nodes
    Cert {
        #[command(subcommand)]
        command: Cert,
    },
}

/// Arguments of `dgate cluster status`.
#[derive(clap::Args)]
pub(in crate::cli) struct Status {
    #[command(flatten)]
    client: Client,
}

/// A node, by its id.
#[derive(clap::Args)]
pub(in crate::cli) struct Node {
    /// `node.id` of the node
    id: u64,
    #[command(flatten)]
    client: Client,
}

#[derive(clap::Subcommand)]
pub(in crate::cli) enum Cert {
    /// Create the certificate authority of a new cluster: ca.pem and ca.key
    ///
    /// Keep ca.key in a safe place. Only `dgate cluster cert node` needs it.
    Init {
        /// The folder
        #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
        dir: PathBuf,
    },
    /// Create the certificate and the key of a node: node-ADDRESS.pem and node-ADDRESS.key
    Node {
        /// Folder with ca.pem and ca.key
        #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
        dir: PathBuf,
        /// IP addresses and host names of the node
        #[arg(value_name = "ADDRESS", required = true)]
        addresses: Vec<String>,
    },
}

impl Cluster {
    pub(super) fn run(&self) -> Result<(), Failure> {
        match self {
            Self::Status(status) => {
                let api = status.client.connection.open()?;
                let answer = api.get("/api/v1/cluster")?.or_fail("cluster status", "")?;
                Ok(status.client.output.show(&answer, table)?)
            }
            Self::Add { node, address } => node.change("add", Some(address)),
            Self::Remove(node) => node.change("remove", None),
            Self::Promote(node) => node.change("promote", None),
            Self::Demote(node) => node.change("demote", None),
            Self::TransferLeader(node) => node.change("transfer-leader", None),
            Self::Cert { command } => {
                let made = match command {
                    Cert::Init { dir } => certificates::authority(dir),
                    Cert::Node { dir, addresses } => certificates::node(dir, addresses),
                };
                let files = made.map_err(|error| {
                    Failure::new(
                        "cluster cert",
                        error,
                        "existing files are never replaced: move them away to renew a certificate",
                    )
                })?;
                Ok(super::output::print(&files)?)
            }
        }
    }
}

impl Node {
    fn change(&self, change: &str, address: Option<&String>) -> Result<(), Failure> {
        let api = self.client.connection.open()?;
        let mut body = json!({"id": self.id});
        if let Some(address) = address {
            body["address"] = address.as_str().into();
        }
        let answer = api.call(
            Method::POST,
            &format!("/api/v1/cluster/{change}"),
            Some(&body),
        )?;
        let answer = answer.or_fail(&format!("cluster {change}"), HINT)?;
        Ok(self.client.output.done(&answer, table)?)
    }
}

fn table(status: &Value) -> String {
    let mut table = Table::new(vec!["id", "role", "address", "revision", "lag", "state"]);
    for node in status["nodes"].as_array().into_iter().flatten() {
        let hash = plain(&node["state_hash"]);
        table.row(vec![
            plain(&node["id"]),
            match node["reachable"] == false {
                true => format!("{}, unreachable", plain(&node["role"])),
                false => plain(&node["role"]),
            },
            plain(&node["address"]),
            plain(&node["applied_revision"]),
            plain(&node["lag"]),
            hash.get(..12).unwrap_or(&hash).to_owned(),
        ]);
    }
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let problems = nodes
        .filter(|node| node["problem"].is_string())
        .map(|node| format!("node {}: {}\n", node["id"], plain(&node["problem"])));
    table.text() + &problems.collect::<String>()
}
