//! Turns each stage of a [`Plan`](super::plan::Plan) into a tower layer.

use super::PluginOrder;
use super::plan::{Overtaking, Part, Stage};
use crate::entry_condition::{EntryCondition, Gate, depending_on_any};
use crate::identity_headers::remove_unverified;
use dgate_core::hook::{Handlers, HookSet, Hooks, Position};
use dgate_core::internal::hook::{
    HandlerLayer, ModuleLayer, admitting, overtaken, overtaking, plugin_with_whole_responses,
    with_checked_redirects, with_whole_responses,
};
use dgate_core::internal::pipeline::{Neighbors, nest_layers};
use dgate_core::pipeline::Answer;
use dgate_core::plugin::{AuthenticationObserver, PluginInstance};
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Pipeline, PipelineLayer, Request, Response,
};
use dgate_model::resource::HandlerOrder;
use std::sync::Arc;
use tower_layer::Layer;

/// The gate of an entry without a condition.
static OPEN: Gate = Gate {
    condition: None,
    overridden_by: Vec::new(),
};

/// A stage and the gateway's layers around it.
pub(crate) struct Step<'a> {
    order: &'a PluginOrder,
    stage: Stage,
    /// Set if `Range` requests are repeated from here on. Contains the items of `modules` whose
    /// response hooks must then run again.
    repeats_ranges: Option<Vec<Arc<dyn Hooks>>>,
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
        }
    }

    fn gate_or_open(&self, entry: Option<usize>) -> &Gate {
        entry.and_then(|entry| self.gate(entry)).unwrap_or(&OPEN)
    }

    fn listed_at(&self, entry: usize) -> usize {
        self.plan.listed_at.get(entry).copied().unwrap_or(entry)
    }

    /// The conditions of the entries that the hooks of `entry` are the first to overtake.
    fn overtaken_conditions(&self, entry: usize) -> Vec<&Arc<EntryCondition>> {
        let mut found = Vec::new();
        for (passed, gate) in self.gates.iter().enumerate().skip(entry + 1) {
            let Some(condition) = gate.condition.as_ref().filter(|own| own.reads_request()) else {
                continue;
            };
            let first_listed_later = self.plan.stages().iter().find(|stage| {
                stage.part == Part::Hooks && self.listed_at(stage.entry) > self.listed_at(passed)
            });
            if first_listed_later.is_some_and(|stage| stage.entry == entry) {
                found.push(condition);
            }
        }
        found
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
        }
        steps
    }

    /// Builds the end of a route without a service. It has no content for a request that skips all
    /// of its request handlers.
    pub(crate) fn end_without_service(&self) -> Pipeline {
        let handlers = Pipeline::of(Handlers);
        if self.gates.is_empty() {
            return handlers;
        }
        let stages = self.plan.stages().iter();
        let gates = stages
            .filter(|stage| stage.is_handler())
            .filter(|stage| self.hooks(stage.entry).handler_position() != Position::AroundHandlers)
            .map(|stage| self.gate_or_open(Some(stage.entry)));
        depending_on_any(gates, |has_handler| {
            if has_handler {
                handlers.clone()
            } else {
                Pipeline::of(AllHandlersSkipped)
            }
        })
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

struct AllHandlersSkipped;

impl Answer for AllHandlersSkipped {
    fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
        Box::pin(std::future::ready(Err(all_handlers_skipped().into())))
    }
}

pub(crate) fn all_handlers_skipped() -> Error {
    let reason = "the request skips all request handlers of a route without a service";
    Error::new(ErrorKind::NoRoute).with_setting("`when` and `unless`", reason)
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
        let mut stack = match (self.stage.part, self.order.gate(self.stage.entry)) {
            (Part::Handler(_), _) if self.order.gates.is_empty() => self.with_wrappers(inner),
            (Part::Handler(_), _) => self.conditional_handler(&inner),
            (Part::Decision | Part::Retry, None) => inner,
            (Part::Hooks | Part::Response, None) => self.hooks_stack(inner),
            (Part::Hooks, Some(gate)) => self.conditional_hooks(gate, inner),
            (Part::Retry, Some(gate)) => gate.retry(self.hooks_stack(inner.clone()), inner),
            (Part::Decision, Some(gate)) => gate.decide(inner.clone(), inner),
            (Part::Response, Some(gate)) => depending_on_any([gate], |runs| {
                if runs {
                    self.hooks_stack(inner.clone())
                } else {
                    inner.clone()
                }
            }),
        };
        if self.stage.part == Part::Hooks {
            for condition in self.order.overtaken_conditions(self.stage.entry) {
                stack = condition.at_listed_position().layer(stack);
            }
        }
        if self.stage.overtaking == Overtaking::Admits {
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
        self.stage.overtaking == Overtaking::IsOvertaken
    }

    fn hooks_stack(&self, inner: Pipeline) -> Pipeline {
        let stack = self.with_wrappers(inner);
        let Overtaking::Overtakes(guard) = self.stage.overtaking else {
            return stack;
        };
        let guards = self.overtaken_guards();
        let gates = guards
            .iter()
            .map(|guard| self.order.gate_or_open(Some(guard.stage.entry)));
        depending_on_any(gates, |has_guard| {
            if has_guard {
                self.behind_guard(guard, stack.clone())
            } else {
                stack.clone()
            }
        })
    }

    /// Builds the stage that decides whether a call runs the entry.
    fn conditional_hooks(&self, gate: &Gate, inner: Pipeline) -> Pipeline {
        let running = self.hooks_stack(inner.clone());
        let (earlier, own) = self.order.declarations.split_at(self.stage.entry);
        let removal = own.first().and_then(|own| remove_unverified(own, earlier));
        let skipping = match removal {
            Some(removal) => removal.layer(inner),
            None => inner,
        };
        gate.decide(running, skipping)
    }

    /// Builds a handler stage of a route with conditions. It is skipped with its entry, and with
    /// the handler that it watches.
    fn conditional_handler(&self, inner: &Pipeline) -> Pipeline {
        let unless_skipped = |entry: Option<usize>, running: Pipeline| {
            depending_on_any([self.order.gate_or_open(entry)], |runs| {
                if runs {
                    running.clone()
                } else if self.is_overtaken() {
                    admitting(inner.clone())
                } else {
                    inner.clone()
                }
            })
        };
        let stack = unless_skipped(self.stage.watched, self.with_running_neighbors(inner));
        unless_skipped(Some(self.stage.entry), stack)
    }

    /// Builds a handler stage whose [`Neighbors`] leave out the stages that the call skips.
    fn with_running_neighbors(&self, inner: &Pipeline) -> Pipeline {
        let order = self.order;
        let stages = order.plan.stages().iter();
        let own = stages.filter(|stage| stage.entry == self.stage.entry && stage.is_handler());
        let watched: Vec<_> = own.map(|stage| stage.watched).collect();
        let is_other = |entry: &&Option<usize>| **entry != self.stage.watched;
        let gate = |entry: &Option<usize>| order.gate_or_open(*entry);
        let earlier = watched.iter().take_while(is_other).map(gate);
        depending_on_any(earlier, |follows_handler| {
            let later = watched.iter().skip_while(is_other).skip(1).map(gate);
            depending_on_any(later, |precedes_handler| {
                let neighbors = Neighbors {
                    precedes_handler,
                    follows_handler,
                };
                let part = Part::Handler(neighbors);
                let step = order.step(Stage { part, ..self.stage });
                step.with_wrappers(inner.clone())
            })
        })
    }

    /// Keeps this entry from serving past `guard`, which it has overtaken.
    fn behind_guard(&self, guard: usize, mut stack: Pipeline) -> Pipeline {
        let (entry, guard) = (self.hooks().name(), self.order.hooks(guard).name());
        let mut cause = format!(
            "`{entry}` has served a request that the request handler of `{guard}` has not admitted, because that handler runs later: list `{entry}` first if its response is for every client, or else respond in its request handler"
        );
        if self.order.handler_order == HandlerOrder::Last {
            cause += ", or set `request_handlers: listed`";
            let guards = self.overtaken_guards();
            let layers = guards.iter().filter_map(Step::handler_layer).collect();
            stack = with_checked_redirects(layers, stack);
        }
        overtaking(&cause, stack)
    }

    /// The guards that are listed before this entry, in execution order.
    fn overtaken_guards(&self) -> Vec<Step<'_>> {
        let order = self.order;
        let steps = order.plan.stages().iter().map(|stage| order.step(*stage));
        steps
            .filter(|step| step.is_overtaken())
            .filter(|step| order.listed_at(step.stage.entry) < order.listed_at(self.stage.entry))
            .collect()
    }

    /// Whether this handler only acts on the call to the service, so that it may be skipped.
    pub(crate) fn is_part_of_service_call(&self) -> bool {
        let hooks = self.hooks();
        let is_watching =
            matches!(self.stage.part, Part::Handler(neighbors) if neighbors.precedes_handler);
        hooks.never_authenticates()
            && matches!(
                hooks.handler_position(),
                Position::Last | Position::AroundHandlers
            )
            && !is_watching
    }

    /// The layer of a handler stage, without the gateway's layers around it.
    pub(crate) fn handler_layer(&self) -> Option<PipelineLayer> {
        let gate = self.order.gate_or_open(Some(self.stage.entry));
        Some(gate.follow(self.unconditional_handler()?))
    }

    fn unconditional_handler(&self) -> Option<HandlerLayer> {
        let Part::Handler(neighbors) = self.stage.part else {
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

    /// Innermost first. An authentication plugin also gets the observers of the plugins that it has
    /// passed.
    fn wrappers(&self) -> Vec<&AuthenticationObserver> {
        let order = self.order;
        let entry = self.stage.entry;
        let (own, passed) = if self.stage.is_handler() {
            (&order.handler_wrappers, &[][..])
        } else {
            (&order.wrappers, &*order.plan.passed)
        };
        let observers = passed.iter().filter_map(|it| it.observer.as_ref());
        let own = own.iter().filter(|(at, _)| *at == entry);
        observers
            .filter(|(_, logins)| logins.contains(&entry))
            .map(|(observer, _)| observer)
            .chain(own.map(|(_, wrapper)| wrapper))
            .collect()
    }

    fn bare(&self, inner: Pipeline) -> Pipeline {
        match (self.unconditional_handler(), self.plugin()) {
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
