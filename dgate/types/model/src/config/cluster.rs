//! The `cluster` section, which configures membership and communication between nodes.

use super::{Config, ListenAddr};
use crate::input::Node;
use crate::input::diagnostic::Diagnostic;
use dgate_core::units::{Duration, Size};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;

/// The shortest shared secret, in characters.
const MIN_SECRET: usize = 16;

/// A cluster, whose nodes share all resources, documents and secrets.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// Listen address for traffic between nodes. A non-loopback address requires `tls`.
    #[serde(default = "listen")]
    pub listen: ListenAddr,
    /// Host and port that other nodes use to reach this node. Default: `listen`. With `expect` and
    /// a listener on all interfaces, the node advertises the interface that routes to the seeds.
    #[serde(default)]
    pub advertise: Option<String>,
    /// Creates a new cluster when this node first starts.
    #[serde(default)]
    pub bootstrap: bool,
    /// Existing nodes to contact when joining the cluster, as `host:port`. A DNS name may resolve
    /// to several addresses. With neither `seeds` nor `bootstrap`, the node waits for
    /// `dgate cluster add`.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// Expected number of voters, for nodes that share one configuration file. The cluster forms as
    /// soon as this many nodes respond. Node IDs are generated, and lost nodes are replaced
    /// automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 9))]
    pub expect: Option<u64>,
    /// Whether this node may become a voter. With `false`, it remains a non-voting learner, which
    /// suits nodes in other regions.
    #[serde(default = "voter")]
    pub voter: bool,
    /// Certificates for mutual TLS between the nodes.
    #[serde(default)]
    pub tls: Option<ClusterTlsConfig>,
    /// A shared secret of at least 16 characters instead of `tls`, for nodes on one machine.
    #[serde(default, skip_serializing)]
    #[schemars(extend("writeOnly" = true))]
    pub secret: Option<String>,
    /// Interval at which the leader sends heartbeats.
    #[serde(default = "heartbeat")]
    pub heartbeat: Duration,
    /// Minimum and maximum time that a node waits without a leader before it starts an election.
    #[serde(default = "election_timeout")]
    pub election_timeout: [Duration; 2],
    /// Number of log entries after which a node makes a snapshot and removes older entries.
    #[serde(default = "snapshot_after")]
    #[schemars(range(min = 10))]
    pub snapshot_after: u64,
    /// Raft log size above which a node removes older entries, regardless of their number.
    #[serde(default = "max_log")]
    pub max_log: Size,
}

/// A node's PEM-encoded certificates. Create them with `dgate cluster cert`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterTlsConfig {
    /// File with the cluster's CA certificate, relative to the configuration file.
    pub ca_cert_file: PathBuf,
    /// File with the certificate of this node, relative to the configuration file. It serves as
    /// both server and client certificate.
    pub cert_file: PathBuf,
    /// File with this node's private key, relative to the configuration file.
    pub key_file: PathBuf,
}

fn listen() -> ListenAddr {
    ListenAddr::loopback(9090)
}

fn voter() -> bool {
    true
}

fn heartbeat() -> Duration {
    Duration::from_millis(100)
}

fn election_timeout() -> [Duration; 2] {
    [Duration::from_millis(500), Duration::from_secs(1)]
}

fn snapshot_after() -> u64 {
    1000
}

fn max_log() -> Size {
    Size::mib(64)
}

impl fmt::Debug for ClusterConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterConfig")
            .field("listen", &self.listen)
            .field("advertise", &self.advertise)
            .field("seeds", &self.seeds)
            .field("expect", &self.expect)
            .field("tls", &self.tls)
            .finish_non_exhaustive()
    }
}

impl ClusterConfig {
    /// Returns the address that other nodes use to reach this node: `advertise` if set, and
    /// otherwise `listen`.
    pub fn address(&self) -> String {
        self.advertise
            .clone()
            .unwrap_or_else(|| self.listen.to_string())
    }

    /// A warning about a `node.id` that has no effect.
    pub fn warning(&self, id: u64) -> Option<super::warnings::ConfigWarning> {
        (self.expect.is_some() && id != 1).then_some(super::warnings::ConfigWarning {
            pointer: "/node/id",
            detail: "`node.id` has no effect with `cluster.expect`, because the id is in the storage: remove it",
        })
    }

    /// Returns whether a string has the form `host:port`.
    pub fn is_address(text: &str) -> bool {
        text.parse::<http::uri::Authority>().is_ok_and(|at| {
            !at.host().is_empty()
                && !text.contains('@')
                && at.port_u16().is_some_and(|port| port > 0)
        })
    }

    pub(super) fn check(&self, config: &Config, node: &Node, errors: &mut Vec<Diagnostic>) {
        let mut report = |field: &str, detail: &str| {
            errors.push(node.diagnose(&format!("/cluster{field}"), detail));
        };
        if config.storage.is_none() {
            report(
                "",
                "a cluster needs `storage`, because nodes must persist acknowledged writes",
            );
        }
        match (&self.tls, &self.secret) {
            (Some(_), Some(_)) => report("/secret", "`secret` and `tls` are mutually exclusive"),
            (None, _) if !self.listen.is_loopback() => {
                report(
                    "/listen",
                    "a cluster that listens beyond loopback needs `cluster.tls`",
                );
            }
            (None, None) => report(
                "",
                "expected `tls` or `secret`, so that no other process can join",
            ),
            (None, Some(secret)) if secret.chars().count() < MIN_SECRET => {
                report("/secret", "the secret must have at least 16 characters");
            }
            (None, Some(secret))
                if secret.trim() != secret || !secret.bytes().all(|b| matches!(b, b' '..=b'~')) =>
            {
                report(
                    "/secret",
                    "the secret must be printable ASCII, without leading or trailing spaces",
                );
            }
            _ => {}
        }
        for (at, seed) in self.seeds.iter().enumerate() {
            if !Self::is_address(seed) {
                report(&format!("/seeds/{at}"), "expected host:port");
            }
        }
        if !Self::is_address(&self.address()) {
            let field = if self.advertise.is_some() {
                "/advertise"
            } else {
                "/listen"
            };
            report(field, "expected host:port, with a port other than 0");
        }
        if self.heartbeat < Duration::from_millis(10) {
            report("/heartbeat", "heartbeat must be at least 10ms");
        }
        let [shortest, longest] = self.election_timeout;
        if shortest >= longest {
            report(
                "/election_timeout",
                "the minimum must be shorter than the maximum",
            );
        }
        if self.heartbeat.get().saturating_mul(2) > shortest.get() {
            report(
                "/heartbeat",
                "heartbeat must be at most half of the shorter election_timeout",
            );
        }
        if !self.voter && (self.bootstrap || self.expect.is_some() && self.seeds.is_empty()) {
            report(
                "/voter",
                "a node with `voter: false` cannot create a cluster: give it `seeds` and no `bootstrap`",
            );
        }
        match self.expect {
            Some(_) if self.bootstrap => report(
                "/bootstrap",
                "`bootstrap` and `expect` are mutually exclusive: remove `bootstrap`, and the nodes create the cluster together",
            ),
            Some(2..) if self.seeds.is_empty() => report(
                "/expect",
                "`expect` needs `seeds`: a DNS name with the addresses of all nodes, or a list of them",
            ),
            _ => {}
        }
        if self.expect.is_none()
            && self.advertise.is_none()
            && self.listen.get().ip().is_unspecified()
        {
            report(
                "/advertise",
                "`advertise` is required, because `listen` is a wildcard address",
            );
        }
    }
}
