//! Writes the routes of an nginx configuration, with their services and modules, and names them
//! after their locations.

use super::action::{Action, Service};
use super::handlers::DEFAULT_MAX_BODY;
use super::hosts::Host;
use super::paths::Paths;
use super::precedence::Route;
use super::{networks, placement, units};
use crate::draft::{Draft, Kind, set_exact_methods};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const WORDS_IN_A_NAME: usize = 3;

pub(super) fn add(routes: Vec<Route>, proxy: &mut Value, draft: &mut Draft) {
    let mut routes = join_equal_routes(routes);
    let max_body = most_common_max_body(&routes);
    proxy["limits"]["max_body"] = units::size_limit(max_body);
    let plugins = placement::hoist_shared_settings(
        routes
            .iter_mut()
            .map(|route| &mut route.rule.action)
            .collect(),
    );
    if !plugins.is_empty() {
        draft.add(
            Kind::Namespace,
            json!({"name": "default", "plugins": plugins}),
            Vec::new(),
        );
    }
    let sites = BTreeSet::from_iter(routes.iter().map(|route| &route.rule.server_label));
    let has_several_sites = sites.into_iter().filter(|site| *site != "default").count() > 1;
    let mut writer = ResourceWriter {
        draft,
        services: BTreeMap::new(),
        modules: BTreeMap::new(),
    };
    // A site's most general route comes last. Iterate in reverse so that it and its service get
    // names without a numeric suffix.
    let mut names = Vec::new();
    for route in routes.iter().rev() {
        names.push(
            writer
                .draft
                .reserve_name(Kind::Route, &name(route, has_several_sites)),
        );
        if let Some(service) = &route.rule.action.service {
            writer.service(service);
        }
    }
    let mut last_server = String::new();
    for (route, name) in routes.into_iter().zip(names.into_iter().rev()) {
        let mut fields = matching_fields(&route);
        let mut rule = route.rule;
        writer.add_action(&rule.action, &name, &mut fields);
        fields["name"] = json!(name);
        if let Some(route_limit) = rule
            .action
            .max_body
            .filter(|route_limit| *route_limit != max_body && rule.action.service.is_some())
        {
            fields["max_body"] = units::size_limit(route_limit);
        }
        if rule.server_origin != last_server {
            rule.origins.insert(0, rule.server_origin.clone());
            last_server = rule.server_origin;
        }
        rule.origins.dedup();
        let warnings = Vec::from_iter(BTreeSet::from_iter(rule.action.warnings));
        writer
            .draft
            .add_with_origins(Kind::Route, fields, warnings, rule.origins);
    }
}

/// Merges routes that differ only in their paths, if they serve files or come from the same
/// location. Each path keeps its precedence.
fn join_equal_routes(routes: Vec<Route>) -> Vec<Route> {
    let mut merged_routes: Vec<Route> = Vec::new();
    let mut positions = BTreeMap::<String, usize>::new();
    for route in routes {
        let rule = &route.rule;
        let mut key = matching_fields(&route);
        key["paths"] = Value::Null;
        key["plugins"] = json!(rule.action.plugins);
        key["origin"] = json!(if rule.action.has_files() {
            Some(&rule.server_origin)
        } else {
            rule.origins.first()
        });
        let position = *positions
            .entry(key.to_string())
            .or_insert(merged_routes.len());
        let can_join = !rule.action.depends_on_pattern() && route.patterns != ["/**"];
        match merged_routes.get_mut(position) {
            Some(first) if can_join && first.rule.action == rule.action => {
                first.patterns.extend(route.patterns);
                first.rule.origins.extend(route.rule.origins);
            }
            _ => merged_routes.push(route),
        }
    }
    merged_routes
}

/// Adds each service and module once, however many routes use it.
struct ResourceWriter<'d> {
    draft: &'d mut Draft,
    /// Service names, keyed by the service's JSON.
    services: BTreeMap<String, String>,
    /// Module names, keyed by source code.
    modules: BTreeMap<String, String>,
}

impl ResourceWriter<'_> {
    fn add_action(&mut self, action: &Action, route_name: &str, fields: &mut Value) {
        for (field, value) in &action.fields {
            fields[field] = value.clone();
        }
        if let Some(service) = &action.service {
            fields["service"] = json!(self.service(service));
        }
        let mut modules = Vec::new();
        if let Some(source) = action.handler.clone() {
            modules.push(self.module(source, &format!("{route_name} missing file")));
        }
        if let Some(source) = &action.cookie_module {
            modules.push(self.module(source.clone(), "cookies"));
        }
        if !modules.is_empty() {
            fields["modules"] = json!(modules);
        }
        if !action.plugins.is_empty() {
            fields["plugins"] = json!(action.plugins);
        }
    }

    fn service(&mut self, service: &Service) -> String {
        self.services
            .entry(service.fields.to_string())
            .or_insert_with(|| add_service(service, self.draft))
            .clone()
    }

    fn module(&mut self, source: String, label: &str) -> String {
        self.modules
            .entry(source)
            .or_insert_with_key(|source| add_module(source, label, self.draft))
            .clone()
    }
}

/// Chooses the global body limit. Returns 0 (unlimited) only if no route has a limit.
fn most_common_max_body(routes: &[Route]) -> u64 {
    let mut counts = BTreeMap::new();
    let actions = routes.iter().map(|route| &route.rule.action);
    let proxying_actions = actions.filter(|action| action.service.is_some());
    for size in proxying_actions.filter_map(|action| action.max_body) {
        *counts.entry(size).or_insert(0_usize) += 1;
    }
    let most_common = counts
        .into_iter()
        .rev()
        .max_by_key(|(size, count)| (*size > 0, *count));
    most_common.map_or(DEFAULT_MAX_BODY, |(size, _)| size)
}

fn add_service(service: &Service, draft: &mut Draft) -> String {
    let name = draft.reserve_name(Kind::Service, &service.label);
    let mut fields = service.fields.clone();
    fields["name"] = json!(name);
    draft.add(Kind::Service, fields, Vec::new());
    name
}

fn add_module(source: &str, label: &str, draft: &mut Draft) -> String {
    let name = draft.reserve_name(Kind::Module, label);
    let fields = json!({"name": name, "source": source});
    draft.add(Kind::Module, fields, Vec::new());
    name
}

fn name(route: &Route, includes_site: bool) -> String {
    let rule = &route.rule;
    let words = rule.label.split(|ch: char| !ch.is_ascii_alphanumeric());
    // Single letters in a regex are usually character classes.
    let shortest_word = if rule.label.contains(['\\', '[']) {
        2
    } else {
        1
    };
    let mut words = Vec::from_iter(
        words
            .filter(|word| word.len() >= shortest_word)
            .take(WORDS_IN_A_NAME),
    );
    if words.is_empty()
        && matches!(rule.selection.paths, Paths::Regex(_))
        && !rule.action.is_redirect()
    {
        words.push("pattern");
    }
    if rule.action.is_redirect() {
        words.push("redirect");
    } else if route.restricts_ports && rule.selection.ports == BTreeSet::from([80]) {
        words.push("http");
    }
    if let [method] = rule.selection.methods.as_slice() {
        words.push(method);
    }
    words.extend(rule.selection.headers.keys().map(String::as_str));
    if !rule.selection.query.is_empty() {
        words.push("by query");
    }
    if !rule.selection.clients.is_empty() {
        words.push("by address");
    }
    if includes_site {
        words.insert(0, &rule.server_label);
    } else if words.is_empty() {
        words.push("root");
    }
    words.join(" ")
}

fn matching_fields(route: &Route) -> Value {
    let selection = &route.rule.selection;
    let mut fields = json!({});
    if let Some(hosts) = route.host_patterns() {
        fields["hosts"] = hosts.iter().map(Host::pattern).collect();
    }
    if route.patterns != ["/**"] || route.host_patterns().is_none() {
        fields["paths"] = json!(route.patterns);
    }
    if route.restricts_ports {
        fields["ports"] = json!(selection.ports);
    }
    if route.priority > 0 {
        fields["priority"] = json!(route.priority);
    }
    set_exact_methods(&mut fields, &selection.methods);
    if !selection.clients.is_empty() {
        fields["clients"] = json!(networks::to_strings(&selection.clients));
    }
    if !selection.headers.is_empty() {
        fields["headers"] = json!(selection.headers);
    }
    let mut query = selection.query.clone();
    if let Some(condition) = query.remove(super::selection::WHOLE_QUERY) {
        fields["query_string"] = json!(condition);
    }
    if !query.is_empty() {
        fields["query"] = json!(query);
    }
    fields
}
