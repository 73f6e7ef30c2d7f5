//! Translates containers into gateway resources, using their DGate or Traefik labels. This module
//! performs no I/O.

use super::application::{Settings, Translation, applications};
use super::container::Container;
use super::{labels, traefik};
use crate::apply::Applier;
use crate::resource::DesiredResource;
use std::collections::BTreeSet;

/// Whether the translation needs the state and the ports of a container.
pub(super) fn needs_details(container: &Container, settings: &Settings) -> bool {
    labels::is_published(container) || is_for_traefik(container, settings)
}

/// Whether the container's Traefik labels apply. They are ignored if DGate labels publish the
/// container.
fn is_for_traefik(container: &Container, settings: &Settings) -> bool {
    settings.reads_traefik && traefik::is_enabled(container) && !labels::is_published(container)
}

pub(super) fn translate(
    containers: &[Container],
    settings: &Settings,
    traefik_setup: &traefik::TraefikSetup,
) -> Translation {
    let mut translation = Translation::default();
    labels::translate(
        &applications(containers, settings, labels::is_published),
        &mut translation,
    );
    let for_traefik = applications(containers, settings, |container| {
        is_for_traefik(container, settings)
    });
    traefik::translate(&for_traefik, traefik_setup, &mut translation);
    let is_unpublished = |container: &&Container| {
        container.has_label_prefix("dgate.") && !needs_details(container, settings)
    };
    for container in containers {
        let failure = container
            .failure
            .iter()
            .map(|cause| format!("container {}: {cause}", container.name));
        translation.problems.extend(failure);
    }
    for container in containers.iter().filter(is_unpublished) {
        let problem = format!(
            "container {}: it is not published: add the label `dgate.hosts` or `dgate.paths`",
            container.name
        );
        translation.problems.insert(problem);
    }
    translation.problems.extend(swarm_problem(containers));
    translation
}

/// Warns if no Swarm container has routing labels. Swarm stores `deploy.labels` on services, where
/// the controller cannot see them. One labeled container shows that the operator is aware of this.
fn swarm_problem(containers: &[Container]) -> Option<String> {
    let tasks: Vec<_> = containers
        .iter()
        .filter(|container| container.label("com.docker.swarm.service.name").is_some())
        .collect();
    let has_labels = tasks
        .iter()
        .any(|task| task.routing_labels().next().is_some());
    (!tasks.is_empty() && !has_labels).then(|| {
        "no Swarm container is published, and `deploy.labels` are not read: move them to the service's `labels`".to_owned()
    })
}

impl Translation {
    pub(super) fn resources(&self) -> Vec<DesiredResource> {
        self.desired
            .iter()
            .map(|(_, desired)| desired.clone())
            .collect()
    }

    /// Returns the problems found by the translation and by the gateway, each as a single line.
    pub(super) fn all_problems(&self, applier: &Applier) -> BTreeSet<String> {
        let mut problems = self.problems.clone();
        for (container, desired) in &self.desired {
            let messages = applier.messages(&desired.resource.key);
            problems.extend(messages.map(|message| format!("container {container}: {message}")));
        }
        problems
            .iter()
            .map(|problem| problem.replace(char::is_control, " "))
            .collect()
    }
}
