//! Assigns imported Kong plugins to the namespace, a service or a route.
//!
//! DGate runs plugins in that order, whereas Kong orders them by priority. A plugin can therefore
//! stay global or on its service only if it is in the common prefix of all affected routes' chains.

use super::chain::{Level, Step};
use serde_json::Value;
use std::collections::BTreeMap;

/// The plugins of a route, in the order in which they must run.
pub(super) struct RouteSteps {
    pub(super) service: Option<String>,
    pub(super) steps: Vec<Step>,
    /// Whether the route fails closed, in which case no plugin may respond before its 500.
    pub(super) fails_closed: bool,
}

pub(super) struct PluginLists {
    pub(super) global: Vec<Value>,
    pub(super) services: BTreeMap<String, Vec<Value>>,
    pub(super) routes: Vec<Vec<Value>>,
}

pub(super) fn assign_plugins(mut routes: Vec<RouteSteps>) -> PluginLists {
    // As in Kong, `cors` always runs first, and only the most specific instance applies.
    let mut route_cors = Vec::new();
    for route in &mut routes {
        let position = route
            .steps
            .iter()
            .position(|step| step.plugin["name"] == "cors");
        route_cors.push(position.map(|position| route.steps.remove(position)));
    }
    let global = take_shared(Vec::from_iter(&mut routes), Level::Global);
    let mut by_service = BTreeMap::<String, Vec<&mut RouteSteps>>::new();
    for route in &mut routes {
        if let Some(service) = route.service.clone() {
            by_service.entry(service).or_default().push(route);
        }
    }
    let services = by_service
        .into_iter()
        .map(|(name, routes)| (name, take_shared(routes, Level::Service)))
        .collect();
    let route_plugins =
        |route: &RouteSteps| route.steps.iter().map(|step| step.plugin.clone()).collect();
    let mut lists = PluginLists {
        global,
        services,
        routes: routes.iter().map(route_plugins).collect(),
    };
    for (position, cors) in route_cors.into_iter().enumerate() {
        let Some(cors) = cors else {
            continue;
        };
        let list = match (cors.level, &routes[position].service) {
            (Level::Global, _) => &mut lists.global,
            (Level::Service, Some(service)) => lists.services.entry(service.clone()).or_default(),
            _ => &mut lists.routes[position],
        };
        if !list.contains(&cors.plugin) {
            list.insert(0, cors.plugin);
        }
    }
    lists.remove_needless_zones();
    lists
}

/// Moves a global `cors` plugin to the services and returns it. On the namespace, it would respond
/// to preflights that match no route.
pub(super) fn move_cors_to_services(routes: &mut [RouteSteps]) -> Option<Value> {
    let mut moved = None;
    for step in routes.iter_mut().flat_map(|route| &mut route.steps) {
        if step.level == Level::Global && step.plugin["name"] == "cors" {
            step.level = Level::Service;
            moved = Some(step.plugin.clone());
        }
    }
    moved
}

/// Disables preflight handling on a route that does not accept `OPTIONS`. Kong routes preflights by
/// their actual method, not by `Access-Control-Request-Method`.
pub(super) fn ignore_preflights(route: &mut RouteSteps) {
    for step in &mut route.steps {
        if step.plugin["name"] == "cors" {
            step.plugin["config"]["ignore_preflights"] = Value::Bool(true);
            step.level = Level::Route;
        }
    }
}

/// Removes and returns the leading plugins that all routes share and that were declared at `level`
/// or above.
fn take_shared(mut routes: Vec<&mut RouteSteps>, level: Level) -> Vec<Value> {
    let mut shared = Vec::new();
    while let Some(step) = routes
        .first()
        .and_then(|route| route.steps.first())
        .cloned()
    {
        let starts_with_step =
            |route: &&mut RouteSteps| !route.fails_closed && route.steps.first() == Some(&step);
        if step.level > level || step.responds() || !routes.iter().all(starts_with_step) {
            break;
        }
        for route in &mut routes {
            route.steps.remove(0);
        }
        shared.push(step.plugin);
    }
    shared
}

impl PluginLists {
    fn all(&mut self) -> impl Iterator<Item = &mut Vec<Value>> {
        std::iter::once(&mut self.global)
            .chain(self.services.values_mut())
            .chain(&mut self.routes)
    }

    /// Removes `zone` from rate limits that appear in only one list.
    fn remove_needless_zones(&mut self) {
        let mut counts = BTreeMap::<String, usize>::new();
        let is_rate_limit = |plugin: &&mut Value| plugin["name"] == "rate-limit";
        for plugin in self.all().flatten().filter(is_rate_limit) {
            *counts.entry(plugin.to_string()).or_default() += 1;
        }
        for plugin in self.all().flatten().filter(is_rate_limit) {
            if counts.get(&plugin.to_string()) == Some(&1)
                && let Some(config) = plugin["config"].as_object_mut()
            {
                config.remove("zone");
            }
        }
    }
}
