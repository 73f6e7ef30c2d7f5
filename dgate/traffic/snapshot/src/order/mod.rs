//! Determines the execution order of a route's plugins and modules. The compiler builds a
//! `PluginOrder` in three steps:
//!
//! 1. `new` concatenates the global, namespace, service and route plugins. *Exclusive* plugins such
//!    as `cors` move to the front, and only their most specific instance is kept.
//! 2. `plan_stages` adds the modules, applies the `rule` that moves access control, and stores the
//!    result as a `Plan`.
//! 3. `wrap_plugins` surrounds individual plugins with a *wrapper* (`AuthenticationObserver`), a pair of layers
//!    that run directly before and after the plugin.
//!
//! The route stores the result for its layer stack, rollouts, request explanations and the Admin
//! API's sandbox.

mod ambiguities;
mod checks;
mod constants;
mod credential_effect;
mod dependencies;
mod entry;
mod handler_path;
mod hidden_client;
mod member;
mod plan;
mod plugin_problems;
mod problem;
mod reordered;
mod rule;
mod steps;
mod supplied_credentials;

pub(crate) use checks::{AccessLevel, Check, Checks};
pub(crate) use entry::RouteModule;
pub(crate) use hidden_client::{track_client_credentials, track_upstream_headers};
pub(crate) use member::{ChainMember, ConfigSummary, ListPosition};
pub(crate) use plan::{Move as HandlerMove, Plan, Reach, RouteShape};
pub(crate) use plugin_problems::find_plugin_problems;
pub(crate) use problem::{ListField, PluginProblem};
pub(crate) use reordered::Reordered;
pub(crate) use steps::{Step, all_handlers_skipped};
pub(crate) use supplied_credentials::find_supplied_credentials;

use crate::entry_condition::{Gate, Subject};
use crate::identity_headers::update_placeholders;
use constants::{ConstantCredential, constants_for};
use dgate_core::consumer::Consumers;
use dgate_core::hook::Hooks;
use dgate_core::internal::plugin::Declarations;
use dgate_core::layer::UpstreamPathLayer;
use dgate_core::plugin::{AuthenticationObserver, PluginInstance};
use dgate_core::{Pipeline, Registry};
use dgate_model::config::PluginUse;
use dgate_model::resource::HandlerOrder;
use plan::Part;
use std::cmp::Reverse;
use std::sync::Arc;
use tower_layer::Layer;

/// The plugins and modules of a route, outermost first. All plugins are outside the modules.
#[derive(Default)]
pub struct PluginOrder {
    plugins: Vec<PluginInstance>,
    /// What each of the plugins has declared.
    declarations: Box<[Arc<Declarations>]>,
    exclusive_count: usize,
    /// One for each of the plugins, or none if no plugin has a condition.
    gates: Box<[Gate]>,
    /// The number of plugins up to the last one that authenticates consumers.
    authentication_end: usize,
    modules: Box<[String]>,
    module_hooks: Box<[Arc<dyn Hooks>]>,
    /// The positions of the `module/NAME` entries among the plugins.
    module_positions: Box<[usize]>,
    plan: Plan,
    handler_order: HandlerOrder,
    checks: Checks,
    /// The fixed credentials that plugins set before an authentication plugin. They are rechecked
    /// when consumers change.
    constants: Box<[ConstantCredential]>,
    /// Extra layers placed directly around plugins, with each plugin's position.
    wrappers: Vec<(usize, AuthenticationObserver)>,
    /// The same for request handlers.
    handler_wrappers: Vec<(usize, AuthenticationObserver)>,
}

/// A running instance of an exclusive plugin, such as `cors`.
#[derive(Clone)]
pub(crate) struct ExclusivePlugin {
    pub(crate) plugged: PluginInstance,
    pub(crate) gate: Gate,
}

impl PartialEq for ExclusivePlugin {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.plugged.hooks, &other.plugged.hooks)
    }
}

impl ExclusivePlugin {
    /// Returns `false` if the entry's own condition skips the request.
    pub(crate) fn may_run_for(&self, subject: &Subject<'_>) -> bool {
        let condition = self.gate.condition.as_ref();
        condition.is_none_or(|own| !own.verdict(subject).is_skipped())
    }

    /// Applies the plugin to a response from the gateway itself, which no handler may replace.
    pub(crate) fn without_handler(&self, inner: Pipeline) -> Pipeline {
        if self.gate.is_always_open() {
            return self.plugged.without_handler(inner);
        }
        self.gate
            .decide(self.plugged.without_handler(inner.clone()), inner)
    }
}

/// A listed instance of an exclusive plugin.
struct Exclusive<'a> {
    usage: &'a PluginUse,
    /// The index of the plugin list that contains this instance. Higher is more specific.
    specificity: usize,
    plugged: PluginInstance,
}

impl PluginOrder {
    /// Puts the [exclusive](Self::exclusive_plugins) plugins first. All other plugins, and the
    /// modules, stay as listed until [`Self::plan_stages`].
    ///
    /// `lists` go from the global plugins to the most specific ones. `instances` has one item for
    /// each of their entries.
    pub(crate) fn new(
        registry: &Registry,
        lists: &[&[PluginUse]],
        instances: Vec<PluginInstance>,
        modules: &[String],
    ) -> Self {
        let mut plugins = Vec::with_capacity(instances.len());
        let mut instances = instances.into_iter();
        let mut exclusive = Vec::<Vec<Exclusive<'_>>>::new();
        let mut others = Vec::new();
        for (specificity, list) in lists.iter().enumerate() {
            for (usage, plugged) in list.iter().zip(&mut instances) {
                let name = usage.name.as_str();
                if !registry.get(name).is_some_and(|entry| entry.is_exclusive()) {
                    others.push(plugged);
                    continue;
                }
                let new = Exclusive {
                    usage,
                    specificity,
                    plugged,
                };
                match exclusive.iter_mut().find(|same| same[0].usage.name == name) {
                    Some(same) => same.push(new),
                    None => exclusive.push(vec![new]),
                }
            }
        }
        for mut same in exclusive {
            same.sort_by_key(|instance| Reverse(instance.specificity));
            // The next instance gets the requests that skip a conditional one.
            for instance in same {
                plugins.push(instance.plugged);
                if !instance.usage.is_conditional() {
                    break;
                }
            }
        }
        let exclusive_count = plugins.len();
        plugins.extend(others);

        Self {
            plugins,
            exclusive_count,
            modules: modules.into(),
            ..Self::default()
        }
    }

    /// Orders the plugins, which are among `all`, and the `modules`, and derives the
    /// [checks](Self::checks). Placeholders after an authentication plugin then see the headers that
    /// it sets.
    pub(crate) fn plan_stages(
        &mut self,
        all: &[ChainMember<'_>],
        modules: &[RouteModule],
        route: RouteShape,
    ) {
        let listed = self.arrange(all);
        self.plan = Plan::new(&listed, modules, route);
        self.handler_order = route.handler_order;
        self.constants = listed
            .iter()
            .enumerate()
            .flat_map(|(position, member)| constants_for(&listed[..position], member))
            .collect();

        let running = self.plan.arrange(&listed);
        let last_authentication = running.iter().rposition(|member| member.sets_consumer);
        self.authentication_end = last_authentication.map_or(0, |index| index + 1);
        self.plugins = running.iter().map(|it| it.plugged.clone()).collect();
        self.declarations = running.iter().map(|it| it.declared.clone()).collect();
        self.module_positions = (0..running.len())
            .filter(|at| running[*at].is_module())
            .collect();
        self.module_hooks = modules.iter().map(|it| it.hooks.clone()).collect();
        self.add_gates(&running);
        self.checks = Checks::new(&running, &self.plan);
        for (entry, (name, module)) in (running.len()..).zip(self.modules.iter().zip(modules)) {
            if self.plan.reach(entry) != Reach::Skipped {
                self.checks.add_module(name, module.exported);
            }
        }

        self.wrap_plugins(all, |member| update_placeholders(member.role));
        if route.has_upstream_path {
            let detect = |entry| (entry, handler_path::detect_own_path());
            let wrappers: Vec<_> = self.handlers_before_path().map(detect).collect();
            self.handler_wrappers.extend(wrappers);
        }
    }

    /// Applies the conditions of the [running](Self::arrange) plugins.
    pub(crate) fn add_gates(&mut self, running: &[ChainMember<'_>]) {
        if running.iter().all(|member| member.condition.is_none()) {
            return;
        }
        let gate = |(position, member): (usize, &ChainMember<'_>)| {
            let earlier = running[..position].iter();
            let overriding =
                earlier.filter(|other| member.is_exclusive && other.name() == member.name());
            Gate {
                condition: member.condition.cloned(),
                overridden_by: overriding
                    .filter_map(|other| other.condition.cloned())
                    .collect(),
            }
        };
        self.gates = running.iter().enumerate().map(gate).collect();
    }

    /// Returns `None` if one of the plan's entries runs for every request.
    pub(crate) fn gate(&self, entry: usize) -> Option<&Gate> {
        self.gates.get(entry).filter(|gate| !gate.is_always_open())
    }

    /// Returns the plugins that actually run, in execution order.
    pub(crate) fn arrange<'a>(&self, all: &[ChainMember<'a>]) -> Vec<ChainMember<'a>> {
        let find = |plugin: &PluginInstance| {
            all.iter()
                .find(|member| Arc::ptr_eq(&member.plugged.hooks, &plugin.hooks))
        };
        self.plugins.iter().filter_map(find).copied().collect()
    }

    /// Wraps each plugin in the layers that `wrapper_for` returns for it. Call this after
    /// [`Self::plan_stages`].
    pub(crate) fn wrap_plugins(
        &mut self,
        all: &[ChainMember<'_>],
        wrapper_for: impl Fn(&ChainMember<'_>) -> Option<AuthenticationObserver>,
    ) {
        for (position, member) in self.arrange(all).iter().enumerate() {
            self.wrappers
                .extend(wrapper_for(member).map(|wrapper| (position, wrapper)));
        }
    }

    /// Like [`Self::wrap_plugins`], for the plugins' request handlers.
    pub(crate) fn wrap_handlers(
        &mut self,
        all: &[ChainMember<'_>],
        wrapper_for: impl Fn(&ChainMember<'_>) -> Option<AuthenticationObserver>,
    ) {
        for (position, member) in self.arrange(all).iter().enumerate() {
            self.handler_wrappers
                .extend(wrapper_for(member).map(|wrapper| (position, wrapper)));
        }
    }

    /// Describes the access control that has moved in front of a plugin, and why.
    pub(crate) fn explain_move(&self, listing: ListPosition) -> Option<String> {
        let passed = self.plan.passed.iter().find(|it| it.listing == listing)?;
        Some(passed.explanation.clone())
    }

    /// The entries whose request handlers see the client's path, and may set another.
    fn handlers_before_path(&self) -> impl Iterator<Item = usize> {
        let stages = self.plan.stages();
        let before = &stages[..stages.len() - self.plan.last_handlers().len()];
        let handlers = before.iter().filter(|stage| stage.is_handler());
        handlers
            .map(|stage| stage.entry)
            .filter(|entry| !self.hooks(*entry).never_authenticates())
    }

    /// Applies the route's `upstream_path`, unless a request handler has set another path.
    pub(crate) fn with_upstream_path(&self, path: &UpstreamPathLayer, inner: Pipeline) -> Pipeline {
        match self.handlers_before_path().next() {
            Some(_) => handler_path::unless_own_path(path, inner),
            None => path.layer(inner),
        }
    }

    /// Returns how the [plugins](Self::plugins) and then the [modules](Self::modules) run.
    pub(crate) fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The hooks of one of the plan's entries.
    fn hooks(&self, entry: usize) -> &Arc<dyn Hooks> {
        match self.plugins.get(entry) {
            Some(plugin) => &plugin.hooks,
            None => &self.module_hooks[entry - self.plugins.len()],
        }
    }

    /// The names of the entries whose request handlers `request_handlers: last` affects.
    pub fn order_dependent_handlers(&self) -> &[String] {
        &self.plan.order_dependent
    }

    /// The entries without a `position` that need `migrated` to keep their place of release 4.0.
    pub(crate) fn migration_marks(&self) -> &[ListPosition] {
        &self.plan.marks
    }

    /// The valid entries that run after access control that release 4.0 ran later.
    pub(crate) fn reordered_entries(&self) -> &[Reordered] {
        &self.plan.reordered
    }

    /// The `request_handlers` setting that applies.
    pub fn handler_order(&self) -> HandlerOrder {
        self.handler_order
    }

    /// The number of [steps](Self::steps) up to the hooks of the first `count` plugins.
    pub(crate) fn step_count_for(&self, count: usize) -> usize {
        let mut stages = self.plan.stages().iter();
        let last = stages.rposition(|stage| stage.entry < count && stage.part == Part::Hooks);
        last.map_or(0, |at| at + 1)
    }

    /// Returns the plugins and modules that control access.
    pub(crate) fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Returns whether editing a consumer can change the order.
    pub(crate) fn depends_on_consumers(&self) -> bool {
        !self.constants.is_empty()
    }

    /// Returns whether the order is unchanged with this set of consumers.
    pub(crate) fn is_valid_for(&self, consumers: &Consumers) -> bool {
        self.constants
            .iter()
            .all(|constant| constant.is_valid_for(consumers))
    }

    /// The consumers whose credentials a plugin sets.
    pub(crate) fn impersonated_consumers(&self) -> impl Iterator<Item = &str> {
        self.constants
            .iter()
            .filter_map(ConstantCredential::consumer)
    }

    /// The plugins in execution order, without overridden ones.
    pub(crate) fn plugins(&self) -> &[PluginInstance] {
        &self.plugins
    }

    /// The declarations of [`Self::plugins`].
    pub(crate) fn declarations(&self) -> &[Arc<Declarations>] {
        &self.declarations
    }

    /// Returns the exclusive plugins, such as `cors`. For each, only the first instance in the most
    /// specific list runs, unless its condition skips it.
    pub(crate) fn exclusive_plugins(&self) -> Vec<ExclusivePlugin> {
        let plugins = self.plugins[..self.exclusive_count].iter().enumerate();
        plugins
            .map(|(entry, plugged)| ExclusivePlugin {
                plugged: plugged.clone(),
                gate: self.gate(entry).cloned().unwrap_or_default(),
            })
            .collect()
    }

    /// The plugins up to and including the last one that authenticates consumers.
    pub(crate) fn plugins_through_authentication(&self) -> &[PluginInstance] {
        &self.plugins[..self.authentication_end]
    }

    /// Whether a plugin authenticates consumers.
    pub(crate) fn authenticates(&self) -> bool {
        self.authentication_end > 0
    }

    /// The names of the `module/NAME` plugins, followed by [`Self::modules`].
    pub(crate) fn all_modules(&self) -> Vec<String> {
        let entries = self
            .module_positions
            .iter()
            .map(|at| self.plugins[*at].hooks.name().to_owned());
        entries.chain(self.modules.iter().cloned()).collect()
    }

    /// The names in the route's `modules`.
    pub(crate) fn modules(&self) -> &[String] {
        &self.modules
    }
}
