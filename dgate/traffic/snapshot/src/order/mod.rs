//! Determines the execution order of a route's plugins and modules. The compiler builds a
//! `PluginOrder` in three steps:
//!
//! 1. `new` concatenates the global, namespace, service and route plugins. *Exclusive* plugins such
//!    as `cors` move to the front, and only their most specific instance is kept.
//! 2. `repair` moves plugins that cannot work in their listed position, such as `acl` before
//!    `key-auth`. It then plans the `Execution`, which says which hooks run.
//! 3. `wrap_plugins` surrounds individual plugins with a *wrapper* (`AuthenticationObserver`), a pair of layers
//!    that run directly before and after the plugin.
//!
//! The route stores the result for its layer stack, rollouts, request explanations and the Admin
//! API's sandbox.

mod checks;
mod constants;
mod credential_effect;
mod execution;
mod hidden_client;
mod late_headers;
mod member;
mod plugin_problems;
mod repair;
mod supplied_credentials;

pub(crate) use checks::{AccessLevel, Check, Checks};
pub(crate) use execution::{Execution, Reach};
pub(crate) use hidden_client::{track_client_credentials, track_upstream_headers};
pub(crate) use late_headers::watch_limited_headers;
pub(crate) use member::{ChainMember, ConfigSummary, ListPosition};
pub(crate) use plugin_problems::{PluginProblem, find_plugin_problems};
pub(crate) use supplied_credentials::find_supplied_credentials;

use constants::{ConstantCredential, constants_for};
use dgate_core::consumer::Consumers;
use dgate_core::hook::HookSet;
use dgate_core::internal::hook::{EarlyResponse, plugin_with_whole_responses};
use dgate_core::internal::pipeline::nest_layers;
use dgate_core::internal::plugin::Declarations;
use dgate_core::plugin::{AuthenticationObserver, PluginInstance};
use dgate_core::{Pipeline, Registry};
use dgate_model::config::PluginUse;
use std::sync::Arc;
use tower_layer::Layer;

/// The plugins and modules of a route, outermost first. All plugins are outside the modules.
#[derive(Default)]
pub struct PluginOrder {
    plugins: Vec<PluginInstance>,
    /// What each of the plugins has declared.
    declarations: Box<[Arc<Declarations>]>,
    exclusive_count: usize,
    /// The number of plugins up to the last one that authenticates consumers.
    authentication_end: usize,
    modules: Box<[String]>,
    /// The positions of the `module/NAME` entries among the plugins.
    module_positions: Box<[usize]>,
    execution: Execution,
    checks: Checks,
    /// The fixed credentials that plugins set before an authentication plugin. They are rechecked
    /// when consumers change.
    constants: Box<[ConstantCredential]>,
    moves: Box<[Move]>,
    /// Extra layers placed directly around plugins, with each plugin's position.
    wrappers: Vec<(usize, AuthenticationObserver)>,
}

/// A plugin that does not run where it is listed.
struct Move {
    listing: ListPosition,
    explanation: String,
    /// Lets the moved plugin observe the authentication that now precedes it, so that a rate limit
    /// still counts failed attempts.
    wrapper: Option<AuthenticationObserver>,
    /// The positions of the authentication plugins that this plugin was moved past.
    passed_auth_positions: Vec<usize>,
}

/// A plugin and the layers around it, combined into one tower layer.
pub(crate) struct PluginLayer<'a> {
    plugin: &'a PluginInstance,
    is_module: bool,
    /// Innermost first. An authentication plugin also gets the wrappers of plugins that were moved
    /// after it.
    wrappers: Vec<&'a AuthenticationObserver>,
    early_response: Option<EarlyResponse>,
}

impl Layer<Pipeline> for PluginLayer<'_> {
    type Service = Pipeline;

    fn layer(&self, inner: Pipeline) -> Pipeline {
        match self.early_response {
            Some(early) => early.around(|inner| self.with_wrappers(inner), inner),
            None => self.with_wrappers(inner),
        }
    }
}

impl PluginLayer<'_> {
    fn with_wrappers(&self, mut stack: Pipeline) -> Pipeline {
        for wrapper in &self.wrappers {
            stack = wrapper.after.layer(stack);
        }
        stack = if self.is_module {
            plugin_with_whole_responses(
                self.plugin.hooks.clone(),
                |inner| self.plugin.layer(inner),
                stack,
            )
        } else {
            self.plugin.layer(stack)
        };
        for wrapper in &self.wrappers {
            stack = wrapper.before.layer(stack);
        }
        stack
    }
}

/// The instance of an exclusive plugin that applies.
struct Exclusive<'a> {
    name: &'a str,
    /// The index of the plugin list that contains this instance. Higher is more specific.
    specificity: usize,
    plugged: PluginInstance,
}

impl PluginOrder {
    /// Puts the [exclusive](Self::exclusive_plugins) plugins first. All other plugins, and the
    /// modules, stay as listed until [`Self::repair`].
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
        let mut exclusive = Vec::<Exclusive<'_>>::new();
        let mut others = Vec::new();
        for (specificity, list) in lists.iter().enumerate() {
            for (usage, plugged) in list.iter().zip(&mut instances) {
                let name = usage.name.as_str();
                if !registry.get(name).is_some_and(|entry| entry.is_exclusive()) {
                    others.push(plugged);
                    continue;
                }
                let new = Exclusive {
                    name,
                    specificity,
                    plugged,
                };
                match exclusive.iter_mut().find(|earlier| earlier.name == name) {
                    Some(earlier) if earlier.specificity < specificity => *earlier = new,
                    Some(_) => {}
                    None => exclusive.push(new),
                }
            }
        }
        let exclusive_count = exclusive.len();
        plugins.extend(exclusive.into_iter().map(|plugin| plugin.plugged));
        plugins.extend(others);

        Self {
            plugins,
            exclusive_count,
            modules: modules.into(),
            ..Self::default()
        }
    }

    /// Finds the authentication plugins, and reorders plugins that cannot work in their listed
    /// position.
    pub(crate) fn repair(&mut self, all: &[ChainMember<'_>]) {
        let listed = self.arrange(all);
        let mut members = listed.clone();
        let mut moves = Vec::new();
        for (listing, explanation) in repair::repair(&mut members) {
            // Find the authentication plugins that were listed after the moved plugin but now run
            // before it.
            let mut from_moved = listed.iter().skip_while(|member| member.listing != listing);
            let wrapper = from_moved
                .next()
                .and_then(|member| member.role.auth_observer.clone());
            let later_auth_plugins = from_moved.filter(|member| member.auth.is_some());
            let earlier_position = |auth: &ChainMember<'_>| {
                let mut earlier = members
                    .iter()
                    .take_while(|member| member.listing != listing);
                earlier.position(|member| member.listing == auth.listing)
            };
            let passed_auth_positions = later_auth_plugins.filter_map(earlier_position).collect();
            moves.push(Move {
                listing,
                explanation,
                wrapper,
                passed_auth_positions,
            });
        }
        let last_authentication = members.iter().rposition(|member| member.sets_consumer);
        self.authentication_end = last_authentication.map_or(0, |index| index + 1);
        self.execution = Execution::new(&members);
        self.checks = Checks::new(&members, &self.execution);
        self.constants = listed
            .iter()
            .enumerate()
            .flat_map(|(position, member)| constants_for(&listed[..position], member))
            .collect();
        self.plugins = members
            .iter()
            .map(|member| member.plugged.clone())
            .collect();
        self.declarations = members
            .iter()
            .map(|member| member.declared.clone())
            .collect();
        self.moves = moves.into();
        self.module_positions = (0..members.len())
            .filter(|at| members[*at].is_module())
            .collect();
    }

    /// Returns the plugins that actually run, in execution order.
    pub(crate) fn arrange<'a>(&self, all: &[ChainMember<'a>]) -> Vec<ChainMember<'a>> {
        let find = |plugin: &PluginInstance| {
            all.iter()
                .find(|member| Arc::ptr_eq(&member.plugged.hooks, &plugin.hooks))
        };
        self.plugins.iter().filter_map(find).copied().collect()
    }

    /// The layers for [`Self::plugins`].
    pub(crate) fn steps(&self) -> Vec<PluginLayer<'_>> {
        let stages = self.execution.stages();
        let mut steps = Vec::with_capacity(self.plugins.len());
        for (position, plugin) in self.plugins.iter().enumerate() {
            let moved_past = self
                .moves
                .iter()
                .filter(|moved| moved.passed_auth_positions.contains(&position));
            let mut wrappers: Vec<_> = moved_past
                .filter_map(|moved| moved.wrapper.as_ref())
                .collect();
            let plugin_wrappers = self.wrappers.iter().filter(|(at, _)| *at == position);
            wrappers.extend(plugin_wrappers.map(|(_, wrapper)| wrapper));
            steps.push(PluginLayer {
                plugin,
                is_module: self.module_positions.contains(&position),
                wrappers,
                early_response: stages.get(position).and_then(|stage| stage.early_response),
            });
        }
        steps
    }

    /// Wraps each plugin in the layers that `wrapper_for` returns for it. Call this after
    /// [`Self::repair`].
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

    /// Applies the plugins to a service that a module selected at runtime, except the skipped ones.
    pub(crate) fn around_service(
        &self,
        service: Pipeline,
        is_skipped: impl Fn(&PluginInstance) -> bool,
    ) -> Pipeline {
        let steps = self.steps();
        let included = steps.iter().filter(|step| !is_skipped(step.plugin));
        nest_layers(included, service, |step, inner| step.layer(inner))
    }

    /// Describes where a reordered plugin runs, and why.
    pub(crate) fn explain_move(&self, listing: ListPosition) -> Option<String> {
        let moved = self.moves.iter().find(|moved| moved.listing == listing)?;
        let mut text = moved.explanation.clone();
        if moved.wrapper.is_some() && !moved.passed_auth_positions.is_empty() {
            text += "; failed authentication attempts count by IP address";
        }
        Some(text)
    }

    /// Adds the modules to the [execution](Self::execution) and the [checks](Self::checks). Call it
    /// after [`Self::repair`].
    pub(crate) fn plan_modules(&mut self, hooks_of: impl Fn(&str) -> HookSet) {
        for name in &self.modules {
            let hooks = hooks_of(name);
            if self.execution.add_module(hooks).reach != Reach::Skipped {
                self.checks.add_module(name, hooks);
            }
        }
    }

    /// Returns how the [plugins](Self::plugins) and then the [modules](Self::modules) run.
    pub(crate) fn execution(&self) -> &Execution {
        &self.execution
    }

    /// Returns the wrapper for a module in the route's `modules`.
    pub(crate) fn module_early_response(&self, name: &str) -> Option<EarlyResponse> {
        let stages = self.execution.stages().iter().skip(self.plugins.len());
        let mut entries = stages.zip(&self.modules);
        entries.find_map(|(stage, module)| stage.early_response.filter(|_| module == name))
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
    /// specific list runs.
    pub(crate) fn exclusive_plugins(&self) -> &[PluginInstance] {
        &self.plugins[..self.exclusive_count]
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
