//! Indexes the routers, services and middlewares defined by Traefik labels.
//!
//! A name resolves to the container's own definition first, and then to another container's.

use super::budget::Budget;
use super::entry_points::EntryPoints;
use super::files::Files;
use super::options::{Options, section};
use crate::docker::application::Application;
use std::collections::{BTreeMap, HashMap};

/// The routers, services and middlewares that one application defines.
pub(super) struct Definitions<'d> {
    pub(super) application: &'d Application<'d>,
    pub(super) routers: BTreeMap<String, Options>,
    pub(super) services: BTreeMap<String, Options>,
    middlewares: BTreeMap<String, Options>,
    pub(super) budget: Budget,
}

impl<'d> Definitions<'d> {
    /// Reads the labels. Like Traefik, adds a default service and router if none is defined.
    pub(super) fn new(application: &'d Application<'d>) -> Self {
        let container = application.primary;
        let mut definitions = Self {
            application,
            routers: section(container, "routers"),
            services: section(container, "services"),
            middlewares: section(container, "middlewares"),
            budget: Budget::default(),
        };
        if definitions.services.is_empty() {
            definitions
                .services
                .insert(definitions.default_name(), Options::default());
        }
        // A container that only defines middlewares, or has TCP routers, is not meant to get
        // requests.
        let has_other_purpose = !definitions.middlewares.is_empty() || definitions.has_streams();
        if definitions.routers.is_empty() && !has_other_purpose {
            definitions
                .routers
                .insert(definitions.default_name(), Options::default());
        }
        definitions
    }

    pub(super) fn has_streams(&self) -> bool {
        let container = self.application.primary;
        container.has_label_prefix("traefik.tcp.") || container.has_label_prefix("traefik.udp.")
    }

    pub(super) fn default_name(&self) -> String {
        let name = self.application.names().join("-").to_ascii_lowercase();
        let words = name
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty());
        words.collect::<Vec<_>>().join("-")
    }

    /// Whether same-named services of the two applications should be merged. Traefik also merges
    /// unrelated projects that happen to share a name, which would let requests bypass one
    /// project's authentication.
    pub(super) fn shares_services_with(&self, other: &Definitions<'_>) -> bool {
        let has_common_router = self
            .routers
            .iter()
            .any(|(name, definition)| other.routers.get(name) == Some(definition));
        let project = self.application.project();
        let only_adds_endpoints = !other.routers.is_empty()
            && other
                .routers
                .values()
                .all(|router| *router == Options::default());
        let is_related = has_common_router
            || only_adds_endpoints
            || (project.is_some() && project == other.application.project());
        is_related
            && are_consistent(&self.routers, &other.routers)
            && are_consistent(&self.middlewares, &other.middlewares)
    }
}

/// Whether every name that appears in both maps has the same definition.
fn are_consistent(first: &BTreeMap<String, Options>, other: &BTreeMap<String, Options>) -> bool {
    first.iter().all(|(name, definition)| {
        other
            .get(name)
            .is_none_or(|other_definition| other_definition == definition)
    })
}

/// Everything that the labels of a container can refer to.
pub(super) struct Catalog<'c> {
    pub(super) entry_points: &'c EntryPoints,
    pub(super) files: &'c Files,
    /// The applications that define each name.
    services: HashMap<&'c str, Vec<&'c Definitions<'c>>>,
    middlewares: HashMap<&'c str, Vec<&'c Definitions<'c>>>,
}

impl<'c> Catalog<'c> {
    pub(super) fn new(
        all: &'c [Definitions<'c>],
        entry_points: &'c EntryPoints,
        files: &'c Files,
    ) -> Self {
        let mut catalog = Self {
            entry_points,
            files,
            services: HashMap::new(),
            middlewares: HashMap::new(),
        };
        for owner in all {
            for name in owner.services.keys() {
                catalog.services.entry(name).or_default().push(owner);
            }
            for name in owner.middlewares.keys() {
                catalog.middlewares.entry(name).or_default().push(owner);
            }
        }
        catalog
    }

    pub(super) fn owners_of_service(&self, name: &str) -> &[&'c Definitions<'c>] {
        self.services.get(name).map_or(&[], Vec::as_slice)
    }

    pub(super) fn middleware(
        &self,
        referrer: &'c Definitions<'c>,
        reference: &str,
    ) -> Result<&'c Options, String> {
        if let Some(name) = reference.strip_suffix("@file") {
            return self.files.middleware(&name.to_ascii_lowercase());
        }
        let name = docker_provider_name(reference, "middleware")?;
        if let Some(definition) = referrer.middlewares.get(&name) {
            return Ok(definition);
        }
        let mut owners = self
            .middlewares
            .get(name.as_str())
            .cloned()
            .unwrap_or_default();
        if owners
            .iter()
            .any(|owner| owner.application.primary.is_running)
        {
            owners.retain(|owner| owner.application.primary.is_running);
        }
        let mut found = owners.into_iter().map(|owner| &owner.middlewares[&name]);
        let first = found
            .next()
            .ok_or_else(|| format!("no container defines the middleware `{reference}`"))?;
        if found.any(|other| other != first) {
            return Err(format!(
                "several containers define the middleware `{reference}` differently: rename one"
            ));
        }
        Ok(first)
    }
}

/// Extracts the name from a reference such as `login@docker`. Fails for other providers.
pub(super) fn docker_provider_name(reference: &str, kind: &str) -> Result<String, String> {
    match reference.split_once('@').unwrap_or((reference, "docker")) {
        (name, "docker") => Ok(name.to_ascii_lowercase()),
        (_, "internal") => Err(format!(
            "the {kind} `{reference}` is a part of Traefik itself, such as its dashboard: remove the router"
        )),
        _ => Err(format!(
            "the {kind} `{reference}` is not defined by labels: define it on a container"
        )),
    }
}
