//! Groups containers into applications, such as the replicas of a compose service, and finds the
//! addresses at which the gateway reaches them.

use super::container::Container;
use crate::resource::{DesiredResource, Resource, ResourceKey};
use dgate_model::resource::Kind;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

const PROJECT: &str = "com.docker.compose.project";
const SERVICE: &str = "com.docker.compose.service";

#[derive(Default)]
pub(super) struct Settings {
    pub(super) network: Option<String>,
    pub(super) reads_traefik: bool,
    pub(super) has_automatic_certificates: bool,
    /// The controller's hostname. In a container, it defaults to a prefix of the container ID.
    pub(super) hostname: String,
}

/// The resources and warnings produced for all applications.
#[derive(Default)]
pub(super) struct Translation {
    /// Pairs of container name and resource.
    pub(super) desired: Vec<(String, DesiredResource)>,
    pub(super) problems: BTreeSet<String>,
}

pub(super) struct Application<'a> {
    /// The replica that supplies the labels. This is the newest running replica, so authentication
    /// added by a rolling update applies immediately.
    pub(super) primary: &'a Container,
    pub(super) settings: &'a Settings,
    replicas: Vec<&'a Container>,
    all: &'a [Container],
}

/// Groups the selected containers into applications, sorted with ready applications first and then
/// from oldest to newest.
pub(super) fn applications<'a>(
    all: &'a [Container],
    settings: &'a Settings,
    selects: impl Fn(&Container) -> bool,
) -> Vec<Application<'a>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    // `docker compose run` gives a job the labels of its service.
    let is_job =
        |container: &Container| container.label("com.docker.compose.oneoff") == Some("True");
    for container in all
        .iter()
        .filter(|container| selects(container) && !is_job(container))
    {
        groups
            .entry(replica_group_key(container))
            .or_default()
            .push(container);
    }
    let mut applications = Vec::new();
    for replicas in groups.into_values() {
        let newest = replicas
            .iter()
            .max_by_key(|replica| (replica.is_running, replica.created, &replica.name));
        applications.extend(newest.copied().map(|primary| Application {
            primary,
            settings,
            replicas,
            all,
        }));
    }
    applications
        .sort_by_key(|application| (Reverse(application.is_ready()), application.primary.created));
    applications
}

/// Returns a key shared by replicas: containers that belong to the same Compose service or declare
/// the same routes.
fn replica_group_key(container: &Container) -> Vec<&str> {
    if let (Some(project), Some(service)) = (container.label(PROJECT), container.label(SERVICE)) {
        return vec![project, service];
    }
    let label_parts: Vec<_> = container
        .routing_labels()
        .flat_map(|(name, value)| [name.as_str(), value.as_str()])
        .collect();
    let declares_routes = label_parts.iter().any(|text| {
        [".hosts", ".paths", ".rule"]
            .iter()
            .any(|end| text.ends_with(end))
    });
    if declares_routes {
        label_parts
    } else {
        vec![&container.name]
    }
}

impl Application<'_> {
    pub(super) fn is_ready(&self) -> bool {
        self.replicas
            .iter()
            .any(|replica| replica.is_running && replica.is_healthy)
    }

    /// The application's Compose project.
    pub(super) fn project(&self) -> Option<&str> {
        self.primary.label(PROJECT)
    }

    /// The Compose service and project names, or else the container name.
    pub(super) fn names(&self) -> Vec<&str> {
        match (self.primary.label(SERVICE), self.primary.label(PROJECT)) {
            (Some(service), Some(project)) => vec![service, project],
            _ => vec![&self.primary.name],
        }
    }

    /// Builds a resource key. `part` appears in the name and distinguishes the application's
    /// resources.
    pub(super) fn key(&self, kind: Kind, part: &str, identity: &Value) -> ResourceKey {
        let names = self.names();
        ResourceKey::new(kind, [&names.join("-"), part], &json!([names, identity]))
    }

    pub(super) fn resource(
        &self,
        key: ResourceKey,
        fields: Value,
        dependencies: Vec<ResourceKey>,
    ) -> Arc<Resource> {
        Resource::new(
            key,
            &format!("container/{}", self.names().join("-")),
            fields,
            dependencies,
        )
    }

    pub(super) fn add(&self, translation: &mut Translation, desired: impl Into<DesiredResource>) {
        translation
            .desired
            .push((self.primary.name.clone(), desired.into()));
    }

    pub(super) fn warn(&self, translation: &mut Translation, message: &str) {
        translation
            .problems
            .insert(format!("container {}: {message}", self.primary.name));
    }

    /// Returns the URLs of the ready replicas. `network` is the network selected by a label.
    pub(super) fn urls(
        &self,
        translation: &mut Translation,
        scheme: &str,
        port: u16,
        network: Option<&str>,
    ) -> BTreeSet<String> {
        let mut urls = BTreeSet::new();
        for replica in self
            .replicas
            .iter()
            .filter(|replica| replica.is_running && replica.is_healthy)
        {
            match self.address(replica, network) {
                Ok(address) => {
                    urls.insert(format!("{scheme}://{}", SocketAddr::new(address, port)));
                }
                Err(cause) => self.warn(
                    translation,
                    &format!("{} gets no requests, because {cause}", replica.name),
                ),
            }
        }
        urls
    }

    fn address(&self, replica: &Container, label: Option<&str>) -> Result<IpAddr, String> {
        let owner = self.network_owner(replica);
        let own_networks = self.own_container().map(|controller| &controller.networks);
        if owner.network_mode == "host" {
            let host = own_networks
                .into_iter()
                .flatten()
                .find_map(|(_, network)| network.gateway);
            return Ok(host.unwrap_or(Ipv4Addr::LOCALHOST.into()));
        }
        let addresses: Vec<_> = owner
            .networks
            .iter()
            .filter_map(|(name, network)| Some((name.as_str(), network.address?)))
            .collect();
        // Compose names a network `PROJECT_NETWORK`.
        let with_project =
            |name: &str| format!("{}_{name}", replica.label(PROJECT).unwrap_or_default());
        let find_network = |requested: &str| {
            addresses
                .iter()
                .find(|(name, _)| *name == requested || *name == with_project(requested))
        };
        let shared_network = || {
            addresses.iter().find(|(name, _)| {
                own_networks
                    .is_some_and(|controller_networks| controller_networks.contains_key(*name))
            })
        };
        let selected_network = label
            .and_then(find_network)
            .or_else(|| find_network(self.settings.network.as_deref()?))
            .or_else(shared_network);
        match (selected_network, &addresses[..]) {
            (Some((_, address)), _) | (None, [(_, address)]) => Ok(*address),
            (None, []) => {
                Err("it has no IP address: connect it to one of the gateway's networks".to_owned())
            }
            (None, _) => {
                let names: Vec<_> = addresses.iter().map(|(name, _)| *name).collect();
                Err(format!(
                    "it is attached to several networks ({}): select the gateway's network with `--network` or the `dgate.network` label",
                    names.join(", ")
                ))
            }
        }
    }

    /// Resolves the `container:NAME` network mode to the container that owns the network namespace.
    fn network_owner<'c>(&'c self, container: &'c Container) -> &'c Container {
        let Some(owner) = container.network_mode.strip_prefix("container:") else {
            return container;
        };
        let found = self
            .all
            .iter()
            .find(|other| other.id.starts_with(owner) || other.name == owner);
        found.unwrap_or(container)
    }

    /// Returns the controller's own container, which usually shares its networks with the gateway.
    fn own_container(&self) -> Option<&Container> {
        const SHORT_ID: usize = 12;
        let hostname = &self.settings.hostname;
        let controller = self
            .all
            .iter()
            .find(|container| hostname.len() >= SHORT_ID && container.id.starts_with(hostname))?;
        Some(self.network_owner(controller))
    }
}
