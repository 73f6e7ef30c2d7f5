//! Turns each stage of a [`Plan`](super::plan::Plan) into a tower layer.

use super::PluginOrder;
use super::plan::{Move, Part, Stage};
use crate::entry_condition::{
    EntryCondition, FixedResponse, Gate, Subject, depending_on, depending_on_any,
};
use crate::identity_headers::remove_unverified;
use crate::on_request::on_request;
use dgate_core::hook::{Handlers, HookSet, Hooks, Position};
use dgate_core::internal::hook::{
    HandlerLayer, ModuleLayer, admitting, overtaken, overtaking, plugin_with_whole_responses,
    with_checked_redirects, with_whole_responses,
};
use dgate_core::internal::pipeline::{Neighbors, nest_layers};
use dgate_core::pipeline::Answer;
use dgate_core::plugin::{AuthenticationObserver, PluginInstance};
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, PipelineLayer, Request, Response,
};
use dgate_model::resource::HandlerOrder;
use std::sync::Arc;
use tower_layer::Layer;

/// The gate of an entry without a condition.
static OPEN: Gate = Gate {
    condition: None,
    overridden_by: Vec::new(),
};

/// The moved guards that a call has already passed, by the address of their hooks.
#[derive(Clone, Default)]
struct PassedGuards(Vec<usize>);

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

    fn gate_or_open(&self, entry: Option<usize>) -> &Gate {
        entry.and_then(|entry| self.gate(entry)).unwrap_or(&OPEN)
    }

    fn listed_at(&self, entry: usize) -> usize {
        self.listed_at.get(entry).copied().unwrap_or(entry)
    }

    /// The conditions of the moved entries that are listed directly before the hooks of `entry`.
    fn conditions_listed_before(&self, entry: usize) -> Vec<&Arc<EntryCondition>> {
        let mut found = Vec::new();
        for (moved, gate) in self.gates.iter().enumerate().skip(entry + 1) {
            let Some(condition) = gate.condition.as_ref().filter(|own| own.reads_request()) else {
                continue;
            };
            let first_listed_later = self.plan.stages().iter().find(|stage| {
                !stage.is_handler() && self.listed_at(stage.entry) > self.listed_at(moved)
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
            let has_guard = handlers.iter().any(Step::is_overtaken);
            if let Some(first) = handlers.first_mut() {
                first.leads_to_guard = has_guard && !first.is_overtaken();
            }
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

/// Runs moved guards before `stack`, for the calls that skip the access control that moved them.
fn with_unmoved_guards(mut guards: Vec<Step<'_>>, stack: Pipeline) -> Pipeline {
    prepare_ranges(&mut [], &mut guards);
    nest_layers(guards.into_iter(), stack, |guard, inner| {
        let address = guard.hooks_address();
        let record = on_request(move |ctx, _| {
            let passed = ctx.call_var::<PassedGuards>().unwrap_or_default();
            let mut passed = Arc::unwrap_or_clone(passed);
            passed.0.push(address);
            ctx.set_call_var(passed);
        });
        guard.layer(record.layer(inner))
    })
}

impl Layer<Pipeline> for Step<'_> {
    type Service = Pipeline;

    fn layer(&self, inner: Pipeline) -> Pipeline {
        let mut stack = match (self.stage.part, self.order.gate(self.stage.entry)) {
            (Part::Hooks { overtakes }, None) => self.hooks_stack(overtakes, inner),
            (Part::Hooks { overtakes }, Some(gate)) => {
                self.conditional_hooks(gate, overtakes, inner)
            }
            (Part::Handler { .. }, _) if self.order.gates.is_empty() => self.with_wrappers(inner),
            (Part::Handler { .. }, _) => self.conditional_handler(&inner),
        };
        if !self.stage.is_handler() {
            for condition in self.order.conditions_listed_before(self.stage.entry) {
                stack = condition.at_listed_position().layer(stack);
            }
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

    fn hooks_stack(&self, overtakes: Option<usize>, inner: Pipeline) -> Pipeline {
        let stack = self.with_wrappers(inner);
        let Some(guard) = overtakes else {
            return stack;
        };
        let guards = self.overtaken_guards();
        let gates = guards
            .iter()
            .map(|guard| self.order.gate_or_open(Some(guard.stage.entry)));
        let moved = depending_on_any(gates, |has_guard| {
            if has_guard {
                self.behind_guard(guard, stack.clone())
            } else {
                stack.clone()
            }
        });
        let Some(awaited) = self.awaited_conditions(&guards) else {
            return moved;
        };
        let skips_all = move |ctx: &Exchange, req: &Request| {
            let subject = Subject::new(ctx, req).before_authentication();
            awaited.iter().all(|own| own.verdict(&subject).is_skipped())
        };
        depending_on(skips_all, with_unmoved_guards(guards, stack), moved)
    }

    /// The conditions of the access control that keeps `guards` behind this entry. Returns `None` if
    /// a request that skips it would still find the guards there.
    fn awaited_conditions(&self, guards: &[Step<'_>]) -> Option<Vec<Arc<EntryCondition>>> {
        let plan = &self.order.plan;
        for guard in guards {
            let reason = plan.moved_handler(guard.stage.entry)?.reason;
            if !matches!(reason, Move::AfterAccessControl | Move::FollowsGuard) {
                return None;
            }
        }
        let mut conditions = Vec::new();
        for &entry in plan.access_control() {
            if entry >= self.stage.entry {
                conditions.push(self.order.gate(entry)?.condition.clone()?);
            }
        }
        (!conditions.is_empty()).then_some(conditions)
    }

    fn hooks_address(&self) -> usize {
        Arc::as_ptr(self.hooks()).cast::<()>().addr()
    }

    /// Builds the stage that decides whether a call runs the entry.
    fn conditional_hooks(
        &self,
        gate: &Gate,
        overtakes: Option<usize>,
        inner: Pipeline,
    ) -> Pipeline {
        let response = gate.condition.as_ref().and_then(|own| own.response);
        let running = if response == Some(FixedResponse::Early) {
            // The guards that wait for later entries would never run, so they run here instead.
            let guards = self.waiting_guards().into_iter();
            nest_layers(guards, self.with_wrappers(inner.clone()), |guard, inner| {
                guard.layer(inner)
            })
        } else {
            self.hooks_stack(overtakes, inner.clone())
        };
        let (earlier, own) = self.order.declarations.split_at(self.stage.entry);
        let removal = own.first().and_then(|own| remove_unverified(own, earlier));
        let skipping = match removal {
            Some(removal) => removal.layer(inner),
            None => inner,
        };
        gate.decide(running, skipping)
    }

    /// The guards that are listed before this entry, but run after its hooks.
    fn waiting_guards(&self) -> Vec<Step<'_>> {
        let order = self.order;
        let entry = self.stage.entry;
        let stages = order.plan.stages().iter();
        stages
            .skip_while(|stage| stage.entry != entry)
            .filter(|stage| stage.is_handler())
            .filter(|stage| order.listed_at(stage.entry) < order.listed_at(entry))
            .map(|stage| order.step(*stage))
            .filter(|step| {
                matches!(
                    step.hooks().handler_position(),
                    Position::Listed | Position::Undeclared
                )
            })
            .collect()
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
        let stack = unless_skipped(Some(self.stage.entry), stack);
        if !self.is_overtaken() {
            return stack;
        }
        let address = self.hooks_address();
        let has_passed = move |ctx: &Exchange, _: &Request| {
            let passed = ctx.call_var::<PassedGuards>();
            passed.is_some_and(|passed| passed.0.contains(&address))
        };
        depending_on(has_passed, admitting(inner.clone()), stack)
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
                let part = Part::Handler {
                    neighbors,
                    is_overtaken: self.is_overtaken(),
                };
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
        let is_watching = matches!(self.stage.part, Part::Handler { neighbors, .. } if neighbors.precedes_handler);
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
