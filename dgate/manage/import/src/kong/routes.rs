//! Translates Kong HTTP routes. One Kong route becomes several DGate routes if its paths need
//! different settings.
//!
//! Each route is expanded into *entries*: path patterns with their match conditions and rewrite.
//! The entries are sorted in Kong's order and given priorities that preserve it. A route's entries
//! that differ only in their patterns are then merged into one DGate route.

use super::chain::{Chain, Chains, Level, Step};
use super::consumers::Consumers;
use super::declared::{KongConfig, Route};
use super::entity::Entity;
use super::forwarding::{self, PathAction, PathHandling, PathVariant};
use super::placement::{self, RouteSteps};
use super::plugins::{entry, message};
use super::precedence::{self, Entry, TooManyOverlaps};
use super::rules::{self, Conditions, PathRule, ROUTE_FIELDS};
use super::services::{Service, Services};
use super::{expression, set_list, streams};
use crate::draft::{Draft, ImportWarning, Kind, set_exact_methods};
use crate::regex;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum total number of path entries.
const MAX_ENTRIES: usize = 50_000;
const MAX_ENTRIES_PER_ROUTE: usize = 2_000;

/// The settings shared by all DGate routes generated from one Kong route.
struct SourceRoute {
    name: String,
    service: Option<usize>,
    chain: Chain,
    preserves_host: bool,
    protocol_check: Option<ProtocolCheck>,
}

/// Enforces a route's `protocols`. Kong matches the route first, and then rejects requests with
/// other protocols.
struct ProtocolCheck {
    headers: BTreeMap<String, String>,
    rejection: Value,
}

/// A generated route, without its plugins.
struct OutputRoute {
    fields: Value,
    warnings: Vec<ImportWarning>,
}

pub(super) fn translate(
    kong_config: &KongConfig,
    chains: &Chains,
    services: &mut Services,
    consumers: &mut Consumers,
    draft: &mut Draft,
) -> Result<(), String> {
    let mut sources = BTreeMap::new();
    let mut entries = Vec::new();
    for (position, route) in kong_config.routes.iter().enumerate() {
        let service = route.service.map(|service| &services.all[service]);
        if service.is_some_and(|service| !service.is_enabled) || streams::is_stream(&route.entity)?
        {
            continue;
        }
        let preferred_name = route
            .entity
            .string("name")?
            .or(service.map(|service| service.name.as_str()));
        let name = draft.keep_name(Kind::Route, preferred_name.unwrap_or("route"));
        let chain = chains.for_route(position, &name, consumers);
        let mut source = SourceRoute::read(route, name, chain, service, draft)?;
        source
            .chain
            .warnings
            .extend(kong_config.unknown.iter().cloned());
        entries.extend(read_entries(
            position,
            kong_config,
            service,
            &mut source.chain,
        )?);
        if entries.len() > MAX_ENTRIES {
            return Err(route.entity.error(
                "paths",
                "exceed the limit for all routes together: split the file",
            ));
        }
        sources.insert(position, source);
    }
    if sources.is_empty() {
        draft.warnings.extend(kong_config.unknown.iter().cloned());
    }
    // Kong does not define the order of equally ranked routes. Prefer routes with more plugins,
    // which may restrict access.
    entries.sort_by_key(|entry| {
        let chain = &sources[&entry.route].chain;
        Reverse((entry.rank, chain.fails_closed(), chain.steps.len()))
    });
    let too_many_overlaps = |TooManyOverlaps { route }| {
        kong_config.routes[route].entity.error(
            "paths",
            "overlap with too many other routes: split the file",
        )
    };
    if let Some(route) =
        precedence::remove_partial_segment_matches(&mut entries).map_err(too_many_overlaps)?
    {
        let text = "with `strip_path`, a path such as `/a` no longer matches `/ab`, unless that request would otherwise fall through to another route";
        draft
            .warnings
            .push(kong_config.routes[route].entity.note("paths", text));
    }
    let mut entries = with_protocol_checks(entries, &sources);
    precedence::set_priorities(&mut entries).map_err(too_many_overlaps)?;

    write_routes(entries, &sources, services, draft);
    Ok(())
}

/// Adds the routes to the draft, and the plugins that they share to the namespace and the services.
fn write_routes(
    entries: Vec<Entry>,
    sources: &BTreeMap<usize, SourceRoute>,
    services: &mut Services,
    draft: &mut Draft,
) {
    let needs_fallback = needs_fallback(&entries);
    let lacks_catch_all = !entries.iter().any(is_catch_all);
    let mut outputs = Vec::new();
    let mut steps = Vec::new();
    for (route, parts) in merge(entries) {
        for (index, part) in parts.iter().enumerate() {
            let (output, route_steps) = sources[&route].output(part, index == 0, services, draft);
            outputs.push(output);
            steps.push(route_steps);
        }
    }
    let mut cors = None;
    if lacks_catch_all {
        cors = placement::move_cors_to_services(&mut steps);
    }
    for (output, route) in outputs.iter().zip(&mut steps) {
        let methods = output.fields["methods"].as_array();
        if methods.is_some_and(|methods| !methods.contains(&json!("OPTIONS"))) {
            placement::ignore_preflights(route);
        }
    }
    let mut add_fallback = |name: &str, mut fields: Value, cors: Option<Value>| {
        fields["name"] = json!(draft.reserve_name(Kind::Route, name));
        fields["paths"] = json!(["/**"]);
        outputs.push(OutputRoute {
            fields,
            warnings: Vec::new(),
        });
        let mut fallback = single_plugin_steps(message(404, "no Route matched with those values"));
        let level = Level::Route;
        fallback
            .steps
            .extend(cors.map(|plugin| Step { plugin, level }));
        steps.push(fallback);
    };
    if cors.is_some() {
        // Kong does not handle preflights that match no route, but adds global `cors` headers to
        // its other 404 responses.
        let preflights =
            json!({"priority": -1, "headers": {"access-control-request-method": "/.+/"}});
        add_fallback("no-route-preflight", preflights, None);
        add_fallback("no-route", json!({"priority": -2}), cors);
    } else if needs_fallback {
        add_fallback("no-route", json!({}), None);
    }
    let lists = placement::assign_plugins(steps);
    if !lists.global.is_empty() {
        // Use the namespace, because authentication in `proxy.plugins` would be missing from
        // `dgate apply`, backups and other nodes.
        let namespace = json!({"name": "default", "plugins": lists.global});
        draft.add(Kind::Namespace, namespace, Vec::new());
    }
    services.plugins = lists.services;
    for (mut output, plugins) in outputs.into_iter().zip(lists.routes) {
        set_list(&mut output.fields, "plugins", &plugins);
        draft.add(Kind::Route, output.fields, output.warnings);
    }
}

impl SourceRoute {
    fn read(
        route: &Route,
        name: String,
        mut chain: Chain,
        service: Option<&Service>,
        draft: &mut Draft,
    ) -> Result<Self, String> {
        let entity = &route.entity;
        chain
            .warnings
            .extend(entity.unknown_fields("the route", ROUTE_FIELDS));
        let mut preserves_host = entity.flag("preserve_host", false)? || chain.sets_host;
        match service {
            Some(service) if service.is_for_streams => {
                return Err(entity.error(
                    "protocols",
                    "must match its service, which is a stream service",
                ));
            }
            Some(service) => {
                chain.warnings.extend(service.restrictions());
                if !preserves_host
                    && !chain.responds()
                    && let Some(host) = &service.host_header
                {
                    chain.steps.push(host_step(host));
                    preserves_host = true;
                }
            }
            None if chain.responds() => {}
            None => {
                let plugin = message(503, "no Service found with those values");
                chain.steps.push(Step {
                    plugin,
                    level: Level::Route,
                });
            }
        }
        let protocol_check = ProtocolCheck::read(entity, &mut chain.warnings, draft)?;
        Ok(Self {
            name,
            service: route.service,
            chain,
            preserves_host,
            protocol_check,
        })
    }

    /// Builds the DGate route and plugin list for one entry. The first entry keeps the Kong route's
    /// name and its informational warnings.
    fn output(
        &self,
        part: &Entry,
        is_first: bool,
        services: &mut Services,
        draft: &mut Draft,
    ) -> (OutputRoute, RouteSteps) {
        let mut fields = match_fields(part);
        if let PathAction::Reject(plugin) = &part.variant.action {
            fields["name"] =
                json!(draft.keep_name(Kind::Route, &format!("{}-other-protocols", self.name)));
            return (
                OutputRoute {
                    fields,
                    warnings: Vec::new(),
                },
                single_plugin_steps(plugin.clone()),
            );
        }
        fields["name"] = json!(if is_first {
            self.name.clone()
        } else {
            draft.reserve_name(Kind::Route, &self.name)
        });
        let service = self.service.map(|service| &mut services.all[service]);
        let service = service.map(|service| match part.variant.action {
            PathAction::Replace(_) => service.root_name(draft),
            _ => service.name.clone(),
        });
        if let Some(service) = &service {
            fields["service"] = json!(service);
            if self.preserves_host {
                fields["preserve_host"] = json!(true);
            }
        }
        match &part.variant.action {
            PathAction::Strip { .. } => fields["strip_path"] = json!(true),
            PathAction::Append(path) | PathAction::Replace(path) => {
                fields["upstream_path"] = json!(path)
            }
            PathAction::Keep | PathAction::Reject(_) => {}
        }
        let warnings = self
            .chain
            .warnings
            .iter()
            .filter(|warning| is_first || warning.may_restrict_access);
        let output = OutputRoute {
            fields,
            warnings: warnings.cloned().collect(),
        };
        let steps = RouteSteps {
            service,
            steps: self.chain.steps.clone(),
            fails_closed: self.chain.fails_closed(),
        };
        (output, steps)
    }
}

impl ProtocolCheck {
    fn read(
        route: &Entity,
        warnings: &mut Vec<ImportWarning>,
        draft: &mut Draft,
    ) -> Result<Option<Self>, String> {
        let protocols = route.strings("protocols")?;
        let has = |names: &[&str]| {
            protocols
                .iter()
                .any(|protocol| names.contains(&protocol.as_str()))
        };
        if !protocols.is_empty() && !has(&["http", "https", "grpc", "grpcs"]) {
            warnings.push(
                route.blocking_warning("protocols", "these `protocols` cannot be translated"),
            );
        }
        let mut headers = BTreeMap::new();
        let mut rejection = None;
        if has(&["https", "grpcs"]) && !has(&["http", "grpc"]) {
            super::listen_for_https(draft);
            headers.insert("X-Forwarded-Proto".into(), "https".into());
            rejection = Some(match route.number("https_redirect_status_code")? {
                Some(status @ (301 | 302 | 307 | 308)) => {
                    let location = "https://{request.host}{request.uri}";
                    entry(
                        "redirect",
                        json!({"location": location, "placeholders": true, "status": status}),
                    )
                }
                _ => message(426, "Please use HTTPS protocol"),
            });
        }
        if is_grpc(route)? {
            headers.insert("Content-Type".into(), "/^application/grpc/".into());
            rejection = Some(message(415, "Non-gRPC request matched gRPC route"));
        }
        Ok(rejection.map(|rejection| Self { headers, rejection }))
    }
}

/// Builds the plugin that sends an upstream's `host_header`.
fn host_step(host: &str) -> Step {
    let config = json!({"replace": {"headers": {"Host": host}}});
    Step {
        plugin: entry("request-transform", config),
        level: Level::Service,
    }
}

fn is_grpc(route: &Entity) -> Result<bool, String> {
    let protocols = route.strings("protocols")?;
    Ok(!protocols.is_empty()
        && protocols
            .iter()
            .all(|protocol| protocol.starts_with("grpc")))
}

/// Expands the Kong route at index `position` into entries.
fn read_entries(
    position: usize,
    kong_config: &KongConfig,
    service: Option<&Service>,
    chain: &mut Chain,
) -> Result<Vec<Entry>, String> {
    let route = &kong_config.routes[position].entity;
    let forwards = !chain.responds();
    let strips_path = route.flag("strip_path", !is_grpc(route)?)? && forwards;
    let rules = if route.has("expression") {
        expression::read(route, strips_path, &mut chain.warnings)?
    } else {
        rules::read(route, kong_config.is_before_v3, &mut chain.warnings)?
    };
    let base = service
        .filter(|_| forwards)
        .map_or("/", |service| &service.path);
    let requests_v1 = route.string("path_handling")? == Some("v1");
    if requests_v1 && !kong_config.is_before_v3 && !base.ends_with('/') {
        chain.warnings.push(route.note(
            "path_handling",
            "`path_handling: v1` is ignored, as it is by Kong 3's default router",
        ));
    }
    let handling = PathHandling {
        strips_path,
        base,
        is_v1: requests_v1 && kong_config.is_before_v3,
        replacement: chain.upstream_path.as_deref().filter(|_| forwards),
    };
    let needs_named_groups = chain.uses_numbered_groups();
    let mut entries = Vec::<Entry>::new();
    for rule in rules {
        if entries.len() > MAX_ENTRIES_PER_ROUTE {
            return Err(route.error("paths", "exceed the limit for one route: split the route"));
        }
        let path = match rule.path {
            PathRule::Regex(text) if needs_named_groups => {
                PathRule::Regex(regex::name_groups(&text))
            }
            path => path,
        };
        for variant in forwarding::path_variants(&path, &handling) {
            entries.push(Entry {
                route: position,
                conditions: rule.conditions.clone(),
                variant,
                rank: rule.rank,
                priority: 0,
            });
        }
    }
    Ok(entries)
}

/// Restricts each entry to its protocols and follows it with an entry that rejects all others.
fn with_protocol_checks(entries: Vec<Entry>, sources: &BTreeMap<usize, SourceRoute>) -> Vec<Entry> {
    let mut guarded_entries = Vec::new();
    for mut entry in entries {
        let Some(protocol_check) = &sources[&entry.route].protocol_check else {
            guarded_entries.push(entry);
            continue;
        };
        let action = PathAction::Reject(protocol_check.rejection.clone());
        let rejection = Entry {
            variant: PathVariant {
                action,
                ..entry.variant.clone()
            },
            ..entry.clone()
        };
        for (name, pattern) in &protocol_check.headers {
            if !entry
                .conditions
                .headers
                .keys()
                .any(|existing_name| existing_name.eq_ignore_ascii_case(name))
            {
                entry
                    .conditions
                    .headers
                    .insert(name.clone(), pattern.clone());
            }
        }
        guarded_entries.push(entry);
        guarded_entries.push(rejection);
    }
    guarded_entries
}

/// Returns whether a catch-all 404 route is needed. Without one, DGate would respond to unmatched
/// methods with 405.
fn needs_fallback(entries: &[Entry]) -> bool {
    entries
        .iter()
        .any(|entry| !entry.conditions.methods.is_empty())
        && !entries.iter().any(is_catch_all)
}

fn is_catch_all(entry: &Entry) -> bool {
    entry.conditions == Conditions::default() && entry.variant.patterns == ["/**"]
}

/// Merges entries that differ only in their patterns and groups them by route, with each route's
/// main entry first.
fn merge(entries: Vec<Entry>) -> BTreeMap<usize, Vec<Entry>> {
    let mut routes = BTreeMap::<usize, Vec<Entry>>::new();
    for mut entry in entries {
        let parts = routes.entry(entry.route).or_default();
        for earlier in parts
            .iter()
            .filter(|part| part.conditions == entry.conditions && part.priority >= entry.priority)
        {
            entry
                .variant
                .patterns
                .retain(|pattern| !earlier.variant.patterns.contains(pattern));
        }
        let can_merge = |part: &&mut Entry| {
            part.conditions == entry.conditions
                && part.priority == entry.priority
                && part.variant.action == entry.variant.action
        };
        match parts.iter_mut().find(can_merge) {
            Some(part) => part.variant.patterns.append(&mut entry.variant.patterns),
            None if entry.variant.patterns.is_empty() => {}
            None => parts.push(entry),
        }
    }
    for parts in routes.values_mut() {
        parts.sort_by_key(|part| match part.variant.action {
            PathAction::Keep | PathAction::Strip { .. } => 0,
            PathAction::Append(_) | PathAction::Replace(_) => 1,
            PathAction::Reject(_) => 2,
        });
    }
    routes
}

fn match_fields(part: &Entry) -> Value {
    let conditions = &part.conditions;
    let mut fields = json!({});
    if conditions.hosts.is_empty() || part.variant.patterns != ["/**"] {
        fields["paths"] = json!(part.variant.patterns);
    }
    set_list(&mut fields, "hosts", &conditions.hosts);
    set_exact_methods(&mut fields, &conditions.methods);
    set_list(&mut fields, "clients", &conditions.clients);
    for (name, map) in [
        ("headers", &conditions.headers),
        ("query", &conditions.query),
    ] {
        if !map.is_empty() {
            fields[name] = json!(map);
        }
    }
    if part.priority > 0 {
        fields["priority"] = json!(part.priority);
    }
    fields
}

fn single_plugin_steps(plugin: Value) -> RouteSteps {
    let steps = vec![Step {
        plugin,
        level: Level::Route,
    }];
    RouteSteps {
        service: None,
        steps,
        fails_closed: false,
    }
}
