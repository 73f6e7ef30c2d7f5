//! Builds a route's plugin chain as Kong does: the most specific instance of each plugin runs, in
//! priority order.
//!
//! Consumer-scoped plugins become a limit in the consumer's `metadata`, or a group that `acl`
//! denies.

use super::consumers::{ANONYMOUS_HEADER, Consumers};
use super::declared::{KongConfig, Plugin};
use super::plugins::{self, Limit, Translation, entry};
use super::services::Services;
use super::streams;
use crate::draft::{Draft, ImportWarning, has_blocking_warning};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The level at which a plugin is declared.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Level {
    Global,
    Service,
    Route,
}

/// A DGate plugin entry, and the level at which its Kong plugin was declared.
#[derive(Clone, PartialEq)]
pub(super) struct Step {
    pub(super) plugin: Value,
    pub(super) level: Level,
}

impl Step {
    /// Whether the plugin generates the response instead of the upstream.
    pub(super) fn responds(&self) -> bool {
        matches!(self.plugin["name"].as_str(), Some("mock" | "redirect"))
    }
}

/// One route's plugins, in execution order.
#[derive(Default)]
pub(super) struct Chain {
    pub(super) steps: Vec<Step>,
    pub(super) warnings: Vec<ImportWarning>,
    /// A replacement for the entire upstream path.
    pub(super) upstream_path: Option<String>,
    pub(super) sets_host: bool,
}

impl Chain {
    pub(super) fn fails_closed(&self) -> bool {
        has_blocking_warning(&self.warnings)
    }

    pub(super) fn responds(&self) -> bool {
        self.steps.iter().any(Step::responds)
    }

    pub(super) fn uses_numbered_groups(&self) -> bool {
        let strings = self.steps.iter().map(|step| step.plugin.to_string());
        strings
            .chain(self.upstream_path.clone())
            .any(|text| text.contains("{params.group"))
    }
}

struct Instance<'a> {
    plugin: &'a Plugin,
    translation: Translation,
}

/// All translated plugin instances, from which each route's chain is selected.
pub(super) struct Chains<'a> {
    kong_config: &'a KongConfig,
    /// All plugin instances, most specific first.
    instances: Vec<Instance<'a>>,
    service_names: Vec<String>,
}

impl<'a> Chains<'a> {
    pub(super) fn read(
        kong_config: &'a KongConfig,
        consumers: &Consumers,
        services: &Services,
    ) -> Result<Self, String> {
        let mut instances = Vec::new();
        for plugin in &kong_config.plugins {
            if streams::is_only_for_streams(&plugin.entity)? {
                continue;
            }
            let translation = plugins::translate(plugin, kong_config, consumers)?;
            instances.push(Instance {
                plugin,
                translation,
            });
        }
        block_duplicates(&mut instances);
        instances.sort_by_key(|instance| Reverse(instance.plugin.scope.specificity()));
        let service_names = services
            .all
            .iter()
            .map(|service| service.name.clone())
            .collect();
        Ok(Self {
            kong_config,
            instances,
            service_names,
        })
    }

    /// Attaches each plugin's informational warnings to the entity that declares it.
    /// [`Self::for_route`] handles route plugins.
    pub(super) fn distribute_notes(
        &self,
        draft: &mut Draft,
        services: &mut Services,
        consumers: &mut Consumers,
    ) {
        for Instance {
            plugin,
            translation,
        } in &self.instances
        {
            let scope = plugin.scope;
            let list = match (scope.consumer, scope.route, scope.service) {
                (Some(consumer), _, _) => &mut consumers.all[consumer].warnings,
                (None, Some(_), _) => continue,
                (None, None, Some(service)) => &mut services.all[service].warnings,
                (None, None, None) => &mut draft.warnings,
            };
            list.extend(
                translation
                    .warnings
                    .iter()
                    .filter(|warning| !warning.may_restrict_access)
                    .cloned(),
            );
        }
    }

    pub(super) fn for_route(
        &self,
        route: usize,
        route_name: &str,
        consumers: &mut Consumers,
    ) -> Chain {
        let service = self.kong_config.routes[route].service;
        let mut by_name = BTreeMap::<_, Vec<&Instance>>::new();
        for instance in self
            .instances
            .iter()
            .filter(|instance| instance.plugin.scope.covers(route, service))
        {
            let order = (
                Reverse(instance.translation.priority),
                &instance.plugin.name,
            );
            by_name.entry(order).or_default().push(instance);
        }
        let mut selections = Vec::from_iter(
            by_name
                .into_values()
                .map(|instances| ApplicableInstances::new(&instances)),
        );
        order_auth_plugins(&mut selections);
        let last_auth = selections.iter().rposition(ApplicableInstances::is_auth);
        let has_auth = last_auth.is_some();
        let anonymous_consumers = anonymous_consumers(&selections);
        let mut builder = ChainBuilder {
            chain: Chain::default(),
            consumers,
            has_auth,
            route_name,
            service_name: service.map_or("", |service| &self.service_names[service]),
        };
        for (position, mut selection) in selections.into_iter().enumerate() {
            if !has_auth {
                selection.consumer_overrides.clear();
            }
            builder.add(&selection);
            if last_auth == Some(position) {
                builder.add_consumer_headers(&anonymous_consumers);
            }
        }
        builder.chain
    }
}

/// Makes routes fail closed if a plugin is declared twice with the same scope. Kong 2 runs one
/// instance, and Kong 3 rejects the file. The first instance is translated.
fn block_duplicates(instances: &mut [Instance]) {
    let mut first_positions = BTreeMap::new();
    for position in 0..instances.len() {
        let plugin = instances[position].plugin;
        let first = *first_positions
            .entry((&plugin.name, plugin.scope))
            .or_insert(position);
        if first == position || plugin.scope.is_for_group || plugins::is_harmless(plugin) {
            continue;
        }
        let text = format!("`{}` is listed twice for the same requests", plugin.name);
        let warning = plugin.entity.blocking_warning("name", text);
        instances[first].translation.warnings.push(warning);
    }
}

/// The instances of one plugin that can run on a route.
struct ApplicableInstances<'a> {
    /// The most specific instance that is not scoped to a consumer.
    default_instance: Option<&'a Instance<'a>>,
    /// Instances that override `default_instance` for a consumer or consumer group.
    consumer_overrides: Vec<&'a Instance<'a>>,
}

impl<'a> ApplicableInstances<'a> {
    fn new(instances: &[&'a Instance<'a>]) -> Self {
        let mut consumer_overrides = Vec::new();
        let mut seen_consumers = BTreeSet::new();
        for &instance in instances {
            let scope = instance.plugin.scope;
            if !scope.is_for_consumers() {
                return Self {
                    default_instance: Some(instance),
                    consumer_overrides,
                };
            }
            if scope.is_for_group || seen_consumers.insert(scope.consumer) {
                consumer_overrides.push(instance);
            }
        }
        Self {
            default_instance: None,
            consumer_overrides,
        }
    }

    fn is_auth(&self) -> bool {
        self.default_instance
            .is_some_and(|instance| instance.translation.is_auth)
    }
}

/// Reorders authentication plugins so that the same one sets the consumer. Kong uses the last
/// required plugin, or else the first optional one that succeeds. DGate always uses the first.
fn order_auth_plugins(selections: &mut [ApplicableInstances]) {
    let first = selections
        .iter()
        .position(ApplicableInstances::is_auth)
        .unwrap_or(0);
    let end = selections
        .iter()
        .rposition(ApplicableInstances::is_auth)
        .map_or(0, |last| last + 1);
    selections[first..end].sort_by_key(|selection| match selection.default_instance {
        Some(Instance { translation, .. })
            if translation.is_auth && translation.anonymous.is_none() =>
        {
            (false, translation.priority)
        }
        _ => (true, 0),
    });
}

/// Returns the consumers used for unauthenticated requests, or an empty list if authentication is
/// required.
fn anonymous_consumers(selections: &[ApplicableInstances]) -> Vec<usize> {
    let auth_plugins = selections.iter().filter(|selection| selection.is_auth());
    let anonymous_consumers = auth_plugins.map(|auth| auth.default_instance?.translation.anonymous);
    anonymous_consumers
        .collect::<Option<_>>()
        .unwrap_or_default()
}

struct ChainBuilder<'a> {
    chain: Chain,
    consumers: &'a mut Consumers,
    has_auth: bool,
    route_name: &'a str,
    service_name: &'a str,
}

impl ChainBuilder<'_> {
    fn add(&mut self, selection: &ApplicableInstances) {
        for instance in selection
            .default_instance
            .iter()
            .chain(&selection.consumer_overrides)
        {
            let scope = instance.plugin.scope;
            let is_on_route = scope.route.is_some() && scope.consumer.is_none();
            let warnings = instance.translation.warnings.iter();
            self.chain.warnings.extend(
                warnings
                    .filter(|warning| warning.may_restrict_access || is_on_route)
                    .cloned(),
            );
        }
        self.deny_terminated_consumers(selection);
        self.add_limits(selection);
        let Some(Instance {
            plugin,
            translation,
        }) = selection.default_instance
        else {
            return;
        };
        self.chain.sets_host |= translation.sets_host;
        if translation.upstream_path.is_some() {
            self.chain
                .upstream_path
                .clone_from(&translation.upstream_path);
        }
        for mut entry in translation.entries.iter().cloned() {
            if entry["name"] == "cache" && self.has_auth {
                entry["config"]["per_consumer"] = json!(true);
            }
            self.push(entry, declaration_level(plugin));
        }
    }

    /// Adds the Kong consumer headers that DGate does not send by default. The gateway strips
    /// client-supplied `X-Consumer-*` and `X-Credential-*` headers, but `X-Anonymous-Consumer`,
    /// which upstreams use to detect anonymous clients, must be removed explicitly.
    fn add_consumer_headers(&mut self, anonymous_consumers: &[usize]) {
        let headers = self.consumers.store_headers(anonymous_consumers);
        let mut config = json!({"remove": {"headers": [ANONYMOUS_HEADER]}});
        if !headers.is_empty() {
            config["placeholders"] = json!(true);
            config["add"] = json!({"headers": headers});
        }
        self.push(entry("request-transform", config), Level::Global);
    }

    /// Translates consumer-scoped `request-termination` by putting each consumer in a group that an
    /// `acl` plugin denies.
    fn deny_terminated_consumers(&mut self, selection: &ApplicableInstances) {
        let mut groups = Vec::new();
        let mut level = Level::Global;
        for Instance { plugin, .. } in &selection.consumer_overrides {
            let Some(position) = plugin
                .scope
                .consumer
                .filter(|_| plugin.name == "request-termination")
            else {
                continue;
            };
            let consumer = &mut self.consumers.all[position];
            let group = format!("terminated:{}", consumer.name);
            consumer.join(&group);
            groups.push(group);
            if declaration_level(plugin) != Level::Global {
                level = Level::Service;
            }
        }
        if !groups.is_empty() {
            self.push(entry("acl", json!({"deny": groups})), level);
        }
    }

    /// Adds one `rate-limit` plugin per time window. Consumer-scoped limits are stored in consumer
    /// metadata and read through `limit_from`.
    fn add_limits(&mut self, selection: &ApplicableInstances) {
        let instance_limit = |instance: &Instance| instance.translation.limit.clone();
        let mut consumer_limits = Vec::new();
        for instance in &selection.consumer_overrides {
            consumer_limits.extend(instance.plugin.scope.consumer.zip(instance_limit(instance)));
        }
        let default_instance = selection
            .default_instance
            .and_then(|instance| Some((instance.plugin, instance_limit(instance)?)));
        let mut remaining_windows = Vec::from_iter(
            consumer_limits
                .iter()
                .flat_map(|(_, limit)| limit.windows.keys().copied()),
        );
        remaining_windows.sort_unstable();
        remaining_windows.dedup();
        if let Some((plugin, limit)) = &default_instance {
            self.hide_limit_headers(limit, declaration_level(plugin));
            let zone = self.zone(plugin, limit);
            for (seconds, amount) in &limit.windows {
                let mut config = limit.config(*seconds, amount, self.has_auth);
                config["zone"] = json!(zone);
                if limit.is_by_consumer() && !consumer_limits.is_empty() {
                    config["limit_from"] = json!(self.store_limits(*seconds, &consumer_limits));
                    remaining_windows.retain(|window| window != seconds);
                }
                self.push(entry("rate-limit", config), declaration_level(plugin));
            }
        }
        let Some((_, first)) = consumer_limits.first() else {
            return;
        };
        if default_instance.is_none() {
            self.hide_limit_headers(first, Level::Global);
        }
        // These windows limit only specific consumers, so all other consumers are unlimited.
        for seconds in remaining_windows {
            let mut config = first.config(seconds, &Limit::unlimited(seconds), true);
            config["by"] = json!("consumer");
            config["zone"] = json!("consumers");
            config["limit_from"] = json!(self.store_limits(seconds, &consumer_limits));
            self.push(entry("rate-limit", config), Level::Global);
        }
    }

    /// Adds a plugin that removes the rate limit headers, because `rate-limit` always sends them.
    fn hide_limit_headers(&mut self, limit: &Limit, level: Level) {
        if !limit.hides_headers {
            return;
        }
        let config =
            json!({"remove": {"headers": ["RateLimit", "RateLimit-Policy"]}, "errors": true});
        self.push(entry("response-transform", config), level);
    }

    /// Stores each consumer's limit for one window in its metadata, and returns the field name.
    fn store_limits(&mut self, seconds: i64, consumer_limits: &[(usize, Limit)]) -> String {
        let window_limit = |limit: &Limit| {
            limit
                .windows
                .get(&seconds)
                .cloned()
                .unwrap_or_else(|| Limit::unlimited(seconds))
        };
        let amounts = consumer_limits
            .iter()
            .map(|(consumer, limit)| (*consumer, window_limit(limit)));
        self.consumers
            .store_limits(&plugins::duration(seconds), amounts.collect())
    }

    /// Returns the zone name through which all routes of a plugin instance share counters.
    fn zone(&self, plugin: &Plugin, limit: &Limit) -> String {
        let mut zone = match declaration_level(plugin) {
            Level::Global if limit.is_by_service => format!("global-{}", self.service_name),
            Level::Global => "global".to_owned(),
            Level::Service => format!("service-{}", self.service_name),
            Level::Route => format!("route-{}", self.route_name),
        };
        // Truncate to the maximum length of a name.
        zone.truncate(64);
        zone.trim_end_matches(['-', '_', '.']).to_owned()
    }

    fn push(&mut self, plugin: Value, level: Level) {
        self.chain.steps.push(Step { plugin, level });
    }
}

fn declaration_level(plugin: &Plugin) -> Level {
    match (plugin.scope.route, plugin.scope.service) {
        (Some(_), _) => Level::Route,
        (None, Some(_)) => Level::Service,
        (None, None) => Level::Global,
    }
}
