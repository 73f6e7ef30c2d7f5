//! Turns each stage of a [`Plan`](super::plan::Plan) into a tower layer.

use super::PluginOrder;
use super::plan::{Part, Stage};
use dgate_core::Pipeline;
use dgate_core::hook::{HookSet, Hooks, Position};
use dgate_core::internal::hook::{
    HandlerLayer, ModuleLayer, admitting, overtaken, overtaking, plugin_with_whole_responses,
    with_checked_redirects, with_whole_responses,
};
use dgate_core::internal::pipeline::nest_layers;
use dgate_core::plugin::{AuthenticationObserver, PluginInstance};
use dgate_model::resource::HandlerOrder;
use std::sync::Arc;
use tower_layer::Layer;

/// A stage and the gateway's layers around it.
pub(crate) struct Step<'a> {
    order: &'a PluginOrder,
    stage: Stage,
    /// Set if `Range` requests are repeated from here on. Contains the items of `modules` whose
    /// response hooks must then run again.
    repeats_ranges: Option<Vec<Arc<dyn Hooks>>>,
    /// Whether this stage starts the consecutive handlers that lead to an overtaken guard.
    leads_to_guard: bool,
}

impl PluginOrder {
    /// The layers of the stages that precede the last handlers.
    pub(crate) fn steps(&self) -> Vec<Step<'_>> {
        let mut steps = self.all_steps();
        steps.truncate(steps.len() - self.plan.last_handlers().len());
        steps
    }

    /// The layers of the [last handlers](super::plan::Plan::last_handlers).
    pub(crate) fn last_steps(&self) -> Vec<Step<'_>> {
        let mut steps = self.all_steps();
        steps.split_off(steps.len() - self.plan.last_handlers().len())
    }

    fn step(&self, stage: Stage) -> Step<'_> {
        Step {
            order: self,
            stage,
            repeats_ranges: None,
            leads_to_guard: false,
        }
    }

    fn all_steps(&self) -> Vec<Step<'_>> {
        let stages = self.plan.stages().iter();
        let mut steps: Vec<_> = stages.map(|stage| self.step(*stage)).collect();
        // A segment consists of hooks, and then the handlers that directly follow them.
        let is_same_segment =
            |a: &Step<'_>, b: &Step<'_>| !a.stage.is_handler() || b.stage.is_handler();
        for segment in steps.chunk_by_mut(is_same_segment) {
            let hooks_count = segment.partition_point(|step| !step.stage.is_handler());
            let (hooks, handlers) = segment.split_at_mut(hooks_count);
            prepare_ranges(hooks, handlers);
            let has_guard = handlers.iter().any(Step::is_overtaken);
            if let Some(first) = handlers.first_mut() {
                first.leads_to_guard = has_guard && !first.is_overtaken();
            }
        }
        steps
    }

    /// Applies the plugins to a service that a module selected at runtime, except the skipped ones.
    pub(crate) fn around_service(
        &self,
        service: Pipeline,
        is_skipped: impl Fn(&PluginInstance) -> bool,
    ) -> Pipeline {
        let steps = self.all_steps();
        let included = steps
            .iter()
            .filter(|step| !step.plugin().is_some_and(&is_skipped));
        nest_layers(included, service, |step, inner| step.layer(inner))
    }
}

/// Lets the modules of a segment get the whole response to a `Range` request, because a module
/// cannot safely modify a partial one. The request is repeated from the segment's first handler, so
/// its request modifiers do not run again.
fn prepare_ranges<'a>(hooks: &mut [Step<'a>], handlers: &mut [Step<'a>]) {
    let first_module = hooks.partition_point(|step| step.plugin().is_some());
    let listed = &mut hooks[first_module..];
    let modules: Vec<_> = listed.iter().map(|step| step.hooks().clone()).collect();
    let modifies = |module: &Arc<dyn Hooks>| module.points().contains(HookSet::RESPONSE_MODIFIER);
    if (modules.iter().any(modifies) || handlers.iter().any(Step::is_module))
        && let Some(first) = listed.first_mut().or(handlers.first_mut())
    {
        first.repeats_ranges = Some(modules);
    }
}

impl Layer<Pipeline> for Step<'_> {
    type Service = Pipeline;

    fn layer(&self, inner: Pipeline) -> Pipeline {
        let mut stack = self.with_wrappers(inner);
        if let Part::Hooks {
            overtakes: Some(guard),
        } = self.stage.part
        {
            stack = self.behind_guard(guard, stack);
        }
        if self.leads_to_guard {
            stack = admitting(stack);
        }
        match &self.repeats_ranges {
            Some(modules) => with_whole_responses(modules, stack),
            None => stack,
        }
    }
}

impl Step<'_> {
    /// `None` for an item of the route's `modules`.
    fn plugin(&self) -> Option<&PluginInstance> {
        self.order.plugins.get(self.stage.entry)
    }

    pub(crate) fn hooks(&self) -> &Arc<dyn Hooks> {
        self.order.hooks(self.stage.entry)
    }

    fn is_module(&self) -> bool {
        self.plugin().is_none() || self.order.module_positions.contains(&self.stage.entry)
    }

    fn is_overtaken(&self) -> bool {
        matches!(self.stage.part, Part::Handler { is_overtaken, .. } if is_overtaken)
    }

    /// Keeps this entry from serving past `guard`, which it has overtaken.
    fn behind_guard(&self, guard: usize, mut stack: Pipeline) -> Pipeline {
        let (entry, guard) = (self.hooks().name(), self.order.hooks(guard).name());
        let mut cause = format!(
            "`{entry}` has served a request that the request handler of `{guard}` has not admitted, because that handler runs later: list `{entry}` first if its response is for every client, or else respond in its request handler"
        );
        if self.order.handler_order == HandlerOrder::Last {
            cause += ", or set `request_handlers: listed`";
            stack = with_checked_redirects(self.overtaken_guards(), stack);
        }
        overtaking(&cause, stack)
    }

    /// The guards that are listed before this entry, in execution order.
    fn overtaken_guards(&self) -> Vec<HandlerLayer> {
        let order = self.order;
        let listed_at = |entry: usize| order.listed_at.get(entry).copied().unwrap_or(entry);
        let steps = order.plan.stages().iter().map(|stage| order.step(*stage));
        steps
            .filter(|step| step.is_overtaken())
            .filter(|step| listed_at(step.stage.entry) < listed_at(self.stage.entry))
            .filter_map(|step| step.handler_layer())
            .collect()
    }

    /// Whether this handler only acts on the call to the service, so that it may be skipped.
    pub(crate) fn is_part_of_service_call(&self) -> bool {
        let hooks = self.hooks();
        let is_watching = matches!(self.stage.part, Part::Handler { neighbors, .. } if neighbors.precedes_handler);
        hooks.never_authenticates() && hooks.handler_position() != Position::Listed && !is_watching
    }

    /// The layer of a handler stage, without the gateway's layers around it.
    pub(crate) fn handler_layer(&self) -> Option<HandlerLayer> {
        let Part::Handler { neighbors, .. } = self.stage.part else {
            return None;
        };
        Some(match self.plugin() {
            Some(plugin) => plugin.handler_layer(neighbors),
            None => ModuleLayer::new(self.hooks().clone()).handler_layer(neighbors),
        })
    }

    fn with_wrappers(&self, mut stack: Pipeline) -> Pipeline {
        let wrappers = self.wrappers();
        for wrapper in &wrappers {
            stack = wrapper.after.layer(stack);
        }
        stack = self.bare(stack);
        for wrapper in &wrappers {
            stack = wrapper.before.layer(stack);
        }
        stack
    }

    /// Innermost first. An authentication plugin also gets the wrappers of plugins that were moved
    /// after it.
    fn wrappers(&self) -> Vec<&AuthenticationObserver> {
        let order = self.order;
        let entry = self.stage.entry;
        let (own, moves) = match self.stage.part {
            Part::Hooks { .. } => (&order.wrappers, &*order.moves),
            Part::Handler { .. } => (&order.handler_wrappers, &[][..]),
        };
        let moved_past = moves
            .iter()
            .filter(|moved| moved.passed_auth_positions.contains(&entry));
        let own = own.iter().filter(|(at, _)| *at == entry);
        moved_past
            .filter_map(|moved| moved.wrapper.as_ref())
            .chain(own.map(|(_, wrapper)| wrapper))
            .collect()
    }

    fn bare(&self, inner: Pipeline) -> Pipeline {
        match (self.handler_layer(), self.plugin()) {
            (Some(handler), _) if self.is_overtaken() => overtaken(&handler, inner),
            (Some(handler), _) => handler.layer(inner),
            (None, Some(plugin)) if self.is_module() => {
                let hooks = plugin.hooks.clone();
                plugin_with_whole_responses(hooks, |inner| plugin.without_handler(inner), inner)
            }
            (None, Some(plugin)) => plugin.without_handler(inner),
            (None, None) => ModuleLayer::new(self.hooks().clone()).layer(inner),
        }
    }
}
