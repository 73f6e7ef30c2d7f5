//! The container model, and the Docker Engine API responses it is built from.
//!
//! Map fields are optional because Docker and Podman send null for an empty map.

use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The maximum total size of one container's DGate and Traefik labels.
const MAX_LABEL_BYTES: usize = 256 << 10;

pub(super) type Labels = BTreeMap<String, String>;

#[derive(Clone, Debug, Default)]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) name: String,
    /// The creation time, in seconds since the Unix epoch.
    pub(super) created: i64,
    pub(super) labels: Labels,
    /// Whether the container is running and not paused.
    pub(super) is_running: bool,
    /// Whether the container passes its health check or has none.
    pub(super) is_healthy: bool,
    /// The exposed TCP ports.
    pub(super) ports: BTreeSet<u16>,
    /// The network mode, such as `host` or `container:ID`.
    pub(super) network_mode: String,
    pub(super) networks: BTreeMap<String, Network>,
    /// The error from inspecting the container. If set, the details are missing or stale.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Network {
    pub(super) address: Option<IpAddr>,
    /// The host's IP address on this network.
    pub(super) gateway: Option<IpAddr>,
}

impl Container {
    pub(super) fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(|value| value.trim())
    }

    pub(super) fn has_label_prefix(&self, prefix: &str) -> bool {
        self.labels.keys().any(|name| name.starts_with(prefix))
    }

    /// The labels for DGate and for Traefik.
    pub(super) fn routing_labels(&self) -> impl Iterator<Item = (&String, &String)> {
        self.labels
            .iter()
            .filter(|(name, _)| name.starts_with("dgate.") || name.starts_with("traefik."))
    }

    pub(super) fn check_label_size(&self) -> Result<(), String> {
        let size: usize = self
            .routing_labels()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        if size > MAX_LABEL_BYTES {
            return Err(format!(
                "its labels exceed {} KiB: move large values to the gateway configuration",
                MAX_LABEL_BYTES >> 10
            ));
        }
        Ok(())
    }

    /// Adds the fields that are available only by inspecting the container.
    pub(super) fn add_details(&mut self, details: Details) {
        let health = details
            .state
            .health
            .map(|health| health.status)
            .unwrap_or_default();
        self.is_running = details.state.status == "running";
        self.is_healthy = matches!(health.as_str(), "" | "none" | "healthy");
        let settings = details.network_settings.unwrap_or_default();
        let ports = details
            .config
            .exposed_ports
            .iter()
            .chain(&settings.ports)
            .flat_map(BTreeMap::keys);
        self.ports = ports
            .filter_map(|port| port.strip_suffix("/tcp")?.parse().ok())
            .collect();
        self.network_mode = details.host_config.unwrap_or_default().network_mode;
        self.networks = networks(settings);
    }
}

/// An entry in the container list response.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Summary {
    id: String,
    names: Option<Vec<String>>,
    created: i64,
    labels: Option<Labels>,
    host_config: Option<HostConfig>,
    network_settings: Option<NetworkSettings>,
}

impl From<Summary> for Container {
    fn from(summary: Summary) -> Self {
        // Skip link aliases such as `/web/db`.
        let names = summary
            .names
            .iter()
            .flatten()
            .map(|name| name.trim_start_matches('/'));
        let name = names
            .min_by_key(|name| name.contains('/'))
            .unwrap_or(&summary.id)
            .to_owned();
        Self {
            id: summary.id,
            name,
            created: summary.created,
            labels: summary.labels.unwrap_or_default(),
            network_mode: summary.host_config.unwrap_or_default().network_mode,
            networks: networks(summary.network_settings.unwrap_or_default()),
            ..Self::default()
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Details {
    state: State,
    config: Config,
    host_config: Option<HostConfig>,
    network_settings: Option<NetworkSettings>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct State {
    status: String,
    health: Option<Health>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Health {
    status: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Config {
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostConfig {
    network_mode: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NetworkSettings {
    ports: Option<BTreeMap<String, IgnoredAny>>,
    networks: Option<BTreeMap<String, Option<Attachment>>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Attachment {
    #[serde(rename = "IPAddress")]
    ipv4: String,
    #[serde(rename = "GlobalIPv6Address")]
    ipv6: String,
    #[serde(rename = "Gateway")]
    gateway: String,
}

fn networks(settings: NetworkSettings) -> BTreeMap<String, Network> {
    let mut networks = BTreeMap::new();
    for (name, attachment) in settings.networks.unwrap_or_default() {
        let attachment = attachment.unwrap_or_default();
        let network = Network {
            address: attachment
                .ipv4
                .parse()
                .or_else(|_| attachment.ipv6.parse())
                .ok(),
            gateway: attachment.gateway.parse().ok(),
        };
        networks.insert(name, network);
    }
    networks
}
