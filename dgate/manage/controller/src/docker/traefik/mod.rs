//! Translates `traefik.*` container labels into gateway resources, preserving Traefik's semantics.

mod budget;
mod definitions;
mod entry_points;
mod expression;
mod files;
mod headers;
mod intersection;
mod limits;
mod matcher;
mod middlewares;
mod options;
mod paths;
mod rewrite;
mod router;
mod rule;
mod service;

pub(super) use entry_points::EntryPoints;
pub(super) use files::Files;

use super::application::{Application, Translation};
use super::container::Container;
use crate::resource::DesiredResource;
use definitions::{Catalog, Definitions};
use entry_points::Tier;
use matcher::Alternative;
use router::{RankedRoute, Router};
use std::collections::HashSet;

/// The maximum number of fail-closed routes for a container with oversized labels.
const MAX_CLOSED_ROUTES: usize = 1000;

/// The Traefik configuration that does not come from labels.
#[derive(Default)]
pub(super) struct TraefikSetup {
    pub(super) entry_points: EntryPoints,
    pub(super) files: Files,
}

pub(super) fn is_enabled(container: &Container) -> bool {
    container
        .label("traefik.enable")
        .and_then(options::parse_flag)
        == Some(true)
}

pub(super) fn translate(
    applications: &[Application<'_>],
    setup: &TraefikSetup,
    translation: &mut Translation,
) {
    translation.problems.extend(setup.files.problems());
    let all: Vec<_> = applications.iter().map(Definitions::new).collect();
    let catalog = Catalog::new(&all, &setup.entry_points, &setup.files);
    let mut routers: Vec<Vec<_>> = Vec::new();
    for definitions in &all {
        let names = definitions.routers.keys();
        routers.push(
            names
                .map(|name| Router::new(definitions, &catalog, name))
                .collect(),
        );
    }
    reject_unknown_methods(&mut routers);
    let mut routes = Vec::new();
    for (definitions, routers) in all.iter().zip(&routers) {
        let output = container_routes(definitions, routers, translation);
        routes.extend(
            output
                .into_iter()
                .map(|route| (definitions.application, route)),
        );
    }
    routes.sort_by_key(|(_, route)| route.rank);
    let mut added = HashSet::new();
    routes.retain(|(_, route)| added.insert(route.resource.key.clone()));
    for ((application, RankedRoute { resource, .. }), position) in routes.into_iter().zip(1..) {
        // Negative priorities give manually created routes precedence.
        let priority = -position;
        application.add(translation, DesiredResource { resource, priority });
    }
}

/// Prevents unknown methods from bypassing a `!Method` router, which matches only known methods.
/// All routers of the same container, or of a container with the same host, are restricted to known
/// methods too.
fn reject_unknown_methods(by_container: &mut [Vec<Router<'_>>]) {
    let all = by_container.iter().flatten().flat_map(Router::alternatives);
    let hosts: HashSet<_> = all
        .filter(|alternative| alternative.excludes_methods)
        .map(|alternative| alternative.host.clone())
        .collect();
    for routers in by_container {
        if routers
            .iter()
            .flat_map(Router::alternatives)
            .any(|alternative| hosts.contains(&alternative.host))
        {
            routers
                .iter_mut()
                .for_each(Router::accept_only_known_methods);
        }
    }
}

fn container_routes(
    definitions: &Definitions<'_>,
    routers: &[Router<'_>],
    translation: &mut Translation,
) -> Vec<RankedRoute> {
    let application = definitions.application;
    if definitions.has_streams() {
        application.warn(
            translation,
            "TCP and UDP labels are not supported: create a stream instead",
        );
    }
    translate_routers(definitions, routers, translation).unwrap_or_else(|cause| {
        application.warn(translation, &format!("requests get 500, because {cause}"));
        fail_closed_routes(routers)
    })
}

/// Translates a container's routers. Fails if the labels or the resulting resources are too large.
fn translate_routers(
    definitions: &Definitions<'_>,
    routers: &[Router<'_>],
    translation: &mut Translation,
) -> Result<Vec<RankedRoute>, String> {
    let application = definitions.application;
    application.primary.check_label_size()?;
    definitions.budget.check()?;
    let mut output = Translation::default();
    let error = routers
        .iter()
        .find_map(Router::bypass_error)
        .or(ignored_label_error(application.primary));
    if let Some(error) = &error {
        application.warn(&mut output, error);
    }
    let mut routes = Vec::new();
    for router in routers {
        routes.extend(router.routes(error.as_ref(), &mut output)?);
    }
    translation.desired.extend(output.desired);
    translation.problems.extend(output.problems);
    Ok(routes)
}

/// Builds routes that respond with 500 for a container with oversized labels. If there are too many
/// rules, the routes cover entire hosts.
fn fail_closed_routes(routers: &[Router<'_>]) -> Vec<RankedRoute> {
    let is_within_limit =
        routers.iter().flat_map(Router::alternatives).count() <= MAX_CLOSED_ROUTES;
    let mut routes = Vec::new();
    for router in routers {
        let mut hosts = HashSet::new();
        for alternative in router.alternatives() {
            let host = alternative.exact_host();
            if routes.len() == MAX_CLOSED_ROUTES {
                return routes;
            }
            if is_within_limit && (host.is_some() || alternative.unsupported.is_none()) {
                routes.push(router.fixed_status_route(alternative, Tier::Direct, 500));
            } else if host.is_some() && hosts.insert(host) {
                let whole_host = Alternative {
                    host: alternative.host.clone(),
                    ..Alternative::default()
                };
                routes.push(router.fixed_status_route(&whole_host, Tier::Direct, 500));
            }
        }
    }
    routes
}

/// Returns an error message for an ignored label that may be intended to restrict access.
fn ignored_label_error(container: &Container) -> Option<String> {
    let label = container
        .labels
        .keys()
        .find(|label| is_ignored_restriction(&label.to_ascii_lowercase()))?;
    Some(format!(
        "the label `{label}` has no effect here, and may restrict access"
    ))
}

fn is_ignored_restriction(label: &str) -> bool {
    let parts: Vec<_> = label.split('.').collect();
    match parts[..] {
        ["traefik", "http", section, ..] => {
            !["routers", "services", "middlewares"].contains(&section)
        }
        ["traefik", "tcp" | "udp", ..] | ["dgate", "network"] => false,
        // Access control labels from Traefik 1.
        ["traefik", ..] => parts
            .iter()
            .any(|part| ["auth", "whitelist", "whitelistsourcerange"].contains(part)),
        ["dgate", ..] => true,
        _ => false,
    }
}
