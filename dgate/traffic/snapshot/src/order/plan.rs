//! Decides where each part of a route's entries runs. An *entry* is a plugin or a module, and a
//! *stage* is its request handler or its other hooks.
//!
//! Each entry wraps the entries after it. Users cannot interleave the lists that form a chain, so a
//! request handler [moves](Move) if it would otherwise precede what protects it.
//!
//! The stack is a fold over this plan. The access audit, explanations and the dashboard read it.

use super::member::ChainMember;
use dgate_core::hook::{HookSet, Hooks};
use dgate_core::internal::pipeline::Neighbors;
use dgate_core::plugin::{Behavior, Position};
use dgate_model::resource::HandlerOrder;

/// What the plan needs to know about an entry.
pub(super) struct Entry<'a> {
    hooks: &'a dyn Hooks,
    /// The entry's index before [`repair`](super::repair) moved any.
    listed_at: usize,
    is_built_in: bool,
    is_exclusive: bool,
    /// Whether the entry declares authentication, or a rule for groups or IP addresses.
    controls_access: bool,
    /// Whether the handler relies on `Next` for its response, as `cache` does.
    calls_next: bool,
    /// Whether the entry has a layer, or a hook other than the request handler.
    has_other_hooks: bool,
    /// Whether that layer or those hooks may respond with content.
    may_serve: bool,
    /// Whether they may do so before they pass the request on.
    may_respond_early: bool,
    /// Whether the entry has its own request handler, and not only one for its assets.
    exports_handler: bool,
    handles_errors: bool,
    is_transform: bool,
    has_outer_layer: bool,
    /// Whether the entry has a condition, which is decided at its position.
    is_conditional: bool,
    /// Set if the entry responds to every request.
    responds: Option<Responds>,
}

/// How an entry responds to every request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Responds {
    /// In a request hook or a layer, with content or a redirect.
    Early,
    /// In a request hook or a layer, with an error.
    WithRejection,
    InHandler,
}

impl<'a> Entry<'a> {
    pub(super) fn from_member(member: &ChainMember<'a>, listed_at: usize) -> Self {
        let hooks = &*member.plugged.hooks;
        let exported = member.settings.module_hooks.unwrap_or(hooks.points());
        let responds = if !member.has_request_hook {
            Responds::InHandler
        } else if member.role.always_rejects {
            Responds::WithRejection
        } else {
            Responds::Early
        };
        // Built-in plugins and native authentication respond only to reject a request, unless they
        // declare otherwise.
        let is_custom = !member.is_built_in && (member.auth.is_none() || member.is_module());
        Self {
            listed_at,
            is_built_in: member.is_built_in,
            is_exclusive: member.is_exclusive,
            controls_access: member.precedes_handlers(),
            is_conditional: member.condition.is_some(),
            calls_next: member.calls_next,
            has_other_hooks: member.plugged.layer.is_some() || has_other_hooks(hooks),
            may_serve: is_custom && (member.has_request_hook || may_serve(exported)),
            may_respond_early: is_custom && member.has_request_hook,
            is_transform: member.declares(&Behavior::WritesForUpstream),
            has_outer_layer: !member.declared.outer.is_empty(),
            responds: member.role.always_responds.then_some(responds),
            ..Self::from_module(hooks, exported, listed_at)
        }
    }

    /// Describes an item of a route's `modules`, whose code exports the hooks in `exported`.
    pub(super) fn from_module(hooks: &'a dyn Hooks, exported: HookSet, listed_at: usize) -> Self {
        Self {
            hooks,
            listed_at,
            is_built_in: false,
            is_exclusive: false,
            controls_access: false,
            calls_next: false,
            has_other_hooks: has_other_hooks(hooks),
            may_serve: may_serve(exported),
            may_respond_early: exported.contains(HookSet::REQUEST_MODIFIER),
            handles_errors: exported.contains(HookSet::ERROR_HANDLER),
            exports_handler: exported.contains(HookSet::REQUEST_HANDLER),
            is_transform: false,
            has_outer_layer: false,
            is_conditional: false,
            responds: None,
        }
    }

    fn has_handler(&self) -> bool {
        self.hooks.points().contains(HookSet::REQUEST_HANDLER)
    }

    /// Whether the handler may reject requests that later entries would serve.
    fn is_guard(&self) -> bool {
        matches!(
            self.hooks.handler_position(),
            Position::Listed | Position::Undeclared
        )
    }

    fn watches(&self, handler: &Self) -> bool {
        self.hooks.handler_position() == Position::AroundHandlers
            && self.listed_at < handler.listed_at
            && !handler.hooks.never_authenticates()
    }
}

fn has_other_hooks(hooks: &dyn Hooks) -> bool {
    hooks.points() | HookSet::REQUEST_HANDLER != HookSet::REQUEST_HANDLER
}

fn may_serve(hooks: HookSet) -> bool {
    let responding = [
        HookSet::REQUEST_MODIFIER,
        HookSet::RESPONSE_MODIFIER,
        HookSet::ERROR_HANDLER,
    ];
    responding.into_iter().any(|hook| hooks.contains(hook))
}

/// The settings of a route that affect its plan.
#[derive(Clone, Copy)]
pub(crate) struct RouteShape {
    pub(crate) handler_order: HandlerOrder,
    pub(crate) has_service: bool,
    pub(crate) has_upstream_path: bool,
}

impl RouteShape {
    /// The shape of a chain that ends in a service or in an application's stack.
    pub(crate) fn with_service(handler_order: HandlerOrder) -> Self {
        Self {
            handler_order,
            has_service: true,
            has_upstream_path: false,
        }
    }
}

/// One layer of a route's stack.
#[derive(Clone, Copy)]
pub(crate) struct Stage {
    /// The index of the entry.
    pub(crate) entry: usize,
    pub(crate) part: Part,
    /// For an additional stage of an entry such as `cache`, the entry whose handler it watches.
    pub(super) watched: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// The entry's layer, and all hooks except the request handler.
    Hooks {
        /// A guard that is listed earlier but runs later, if this entry could serve past it.
        overtakes: Option<usize>,
    },
    Handler {
        neighbors: Neighbors,
        /// Whether an entry [overtakes](Self::Hooks) this handler.
        is_overtaken: bool,
    },
}

impl Stage {
    pub(crate) fn is_handler(&self) -> bool {
        matches!(self.part, Part::Handler { .. })
    }
}

/// Why a request handler does not run where its entry is listed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Move {
    AfterAccessControl,
    /// It declares that it acts on the call to the service, or it serves assets.
    Declared,
    /// It is the last handler of a route without a service.
    ReplacesService,
    /// The route has `request_handlers: last`.
    Setting,
    /// An earlier guard runs there.
    FollowsGuard,
}

/// A request handler that runs after an entry that is listed later.
#[derive(Clone, Copy)]
pub(crate) struct MovedHandler {
    entry: usize,
    /// The last such entry.
    pub(crate) after: usize,
    pub(crate) reason: Move,
}

/// Which of an entry's hooks run, given the [responder](Plan::responder).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    AllHooks,
    WithoutHandler,
    Skipped,
}

/// The stages of a route, outermost first. Entries are numbered in execution order: the plugins,
/// and then the route's `modules`.
#[derive(Default)]
pub(crate) struct Plan {
    stages: Box<[Stage]>,
    /// The index of the first of the [last handlers](Self::last_handlers).
    last_start: usize,
    moved: Box<[MovedHandler]>,
    responder: Option<usize>,
    /// Empty without a responder.
    reach: Box<[Reach]>,
    order_dependent: Box<[String]>,
    /// The entries that request handlers wait for, because they control access.
    access_control: Box<[usize]>,
}

/// Where a request handler runs.
#[derive(Clone, Copy)]
struct Slot {
    entry: usize,
    /// The entry whose hooks directly precede the handler. For a last handler, this is the number of
    /// entries.
    after: usize,
    reason: Move,
}

impl Plan {
    pub(super) fn new(entries: &[Entry<'_>], route: RouteShape) -> Self {
        let chain = Chain::new(entries);
        let listed = chain.slots(HandlerOrder::Listed, route.has_service);
        let order_dependent = chain.order_dependent(&listed, route.has_upstream_path);
        let mut slots = match route.handler_order {
            HandlerOrder::Listed => listed,
            HandlerOrder::Last => chain.slots(HandlerOrder::Last, route.has_service),
        };
        slots.sort_by_key(|slot| slot.after);
        let (stages, last_start) = chain.stages(&slots);
        let responder = entries.iter().position(|entry| entry.responds.is_some());
        Self {
            stages: stages.into(),
            last_start,
            moved: chain.moved(&slots),
            reach: responder.map_or_else(Box::default, |at| chain.reach(&slots, at)),
            responder,
            order_dependent,
            access_control: (0..entries.len())
                .filter(|at| entries[*at].controls_access)
                .collect(),
        }
    }

    pub(super) fn access_control(&self) -> &[usize] {
        &self.access_control
    }

    pub(crate) fn stages(&self) -> &[Stage] {
        &self.stages
    }

    /// The stages that run directly before the service, after `upstream_path`.
    pub(crate) fn last_handlers(&self) -> &[Stage] {
        &self.stages[self.last_start..]
    }

    /// Returns the first entry that responds to every request, in place of the later entries and
    /// the service.
    pub(crate) fn responder(&self) -> Option<usize> {
        self.responder
    }

    pub(crate) fn reach(&self, entry: usize) -> Reach {
        self.reach.get(entry).copied().unwrap_or(Reach::AllHooks)
    }

    pub(crate) fn moved_handler(&self, entry: usize) -> Option<&MovedHandler> {
        self.moved.iter().find(|moved| moved.entry == entry)
    }

    /// Returns the index of the first matching stage, or else the number of stages.
    pub(crate) fn first_stage(&self, is_wanted: impl Fn(&Stage) -> bool) -> usize {
        let index = self.stages.iter().position(is_wanted);
        index.unwrap_or(self.stages.len())
    }

    /// The names of the handlers whose effect depends on `request_handlers`.
    pub(super) fn order_dependent(&self) -> &[String] {
        &self.order_dependent
    }
}

/// The entries of a route, in execution order.
struct Chain<'a> {
    entries: &'a [Entry<'a>],
    /// The first entry that lets no request pass its hooks, or else the number of entries. No
    /// handler moves past it.
    end: usize,
}

impl<'a> Chain<'a> {
    fn new(entries: &'a [Entry<'a>]) -> Self {
        let stops = |entry: &Entry<'_>| entry.responds.is_some_and(|at| at != Responds::InHandler);
        let end = entries.iter().position(stops).unwrap_or(entries.len());
        Self { entries, end }
    }

    fn is_last(&self, slot: &Slot) -> bool {
        slot.after == self.entries.len()
    }

    /// How the entry at `end` responds.
    fn early_response(&self) -> Option<Responds> {
        self.entries.get(self.end)?.responds
    }

    /// Places the request handlers, and returns them in the listed order.
    fn slots(&self, order: HandlerOrder, has_service: bool) -> Vec<Slot> {
        let entries = self.entries;
        let mut listed: Vec<usize> = (0..entries.len()).collect();
        listed.sort_by_key(|at| entries[*at].listed_at);
        let may_respond = |at: &usize| entries[*at].has_handler() && !entries[*at].calls_next;
        let substitute = listed.iter().copied().rfind(may_respond);
        let substitute = substitute.filter(|_| !has_service && self.early_response().is_none());

        // A handler follows the access control, and every entry that is listed before it.
        let precedes_handlers = |entry: &Entry<'_>| entry.controls_access || entry.is_exclusive;
        let protected = entries[..self.end].iter().rposition(precedes_handlers);
        let mut earliest = protected.unwrap_or(0);
        let mut last_guard = 0;
        let mut slots = Vec::new();
        for at in listed {
            let entry = &entries[at];
            earliest = earliest.max(at);
            if !entry.has_handler() {
                continue;
            }
            let reason = if !entry.is_guard() || entry.hooks.serves_assets() {
                Move::Declared
            } else if substitute == Some(at) {
                Move::ReplacesService
            } else if order == HandlerOrder::Last {
                Move::Setting
            } else if last_guard > earliest {
                Move::FollowsGuard
            } else {
                Move::AfterAccessControl
            };
            let later_response = self.early_response().filter(|_| at < self.end);
            let after = match (reason, later_response) {
                // Rejecting every request is access control too.
                (_, Some(Responds::WithRejection)) => entries.len(),
                (Move::AfterAccessControl, _) => earliest,
                (Move::FollowsGuard, _) => last_guard,
                (_, Some(_)) if entry.is_guard() => self.end - 1,
                _ => entries.len(),
            };
            if entry.is_guard() && entry.exports_handler {
                last_guard = after;
            }
            slots.push(Slot {
                entry: at,
                after,
                reason,
            });
        }
        slots
    }

    /// Returns the entries that are listed after a handler, but whose hooks run before it.
    fn overtakers(&self, slot: &Slot) -> impl DoubleEndedIterator<Item = usize> {
        let listed_at = self.entries[slot.entry].listed_at;
        (0..self.end.min(slot.after + 1)).filter(move |at| {
            let other = &self.entries[*at];
            other.listed_at > listed_at && other.has_other_hooks
        })
    }

    /// `slots` are in execution order.
    fn moved(&self, slots: &[Slot]) -> Box<[MovedHandler]> {
        let listed_at = |entry: &usize| self.entries[*entry].listed_at;
        let mut last_listed_handler = None;
        let mut moved = Vec::new();
        for slot in slots {
            let hooks = self.overtakers(slot).next_back();
            let handler = last_listed_handler.filter(|at| listed_at(at) > listed_at(&slot.entry));
            moved.extend(hooks.max(handler).map(|after| MovedHandler {
                entry: slot.entry,
                after,
                reason: slot.reason,
            }));
            let handlers = last_listed_handler.into_iter().chain([slot.entry]);
            last_listed_handler = handlers.max_by_key(listed_at);
        }
        moved.into()
    }

    /// Lists the stages for `slots`, which are in execution order. Also returns the index of the
    /// first last handler.
    fn stages(&self, slots: &[Slot]) -> (Vec<Stage>, usize) {
        let entries = self.entries;
        let mut overtakes = vec![None; entries.len()];
        let mut is_overtaken = vec![false; entries.len()];
        for guard in slots.iter().filter(|slot| entries[slot.entry].is_guard()) {
            for at in self.overtakers(guard).filter(|at| entries[*at].may_serve) {
                overtakes[at].get_or_insert(guard.entry);
                is_overtaken[guard.entry] = true;
            }
        }
        let handler = |entry: usize| Stage {
            entry,
            part: Part::Handler {
                neighbors: Neighbors::default(),
                is_overtaken: is_overtaken[entry],
            },
            watched: None,
        };
        // An early response skips the last handlers, so they also watch no others.
        let all = slots.iter().map(|slot| slot.entry);
        let watchers: Vec<usize> = all
            .filter(|at| entries[*at].hooks.handler_position() == Position::AroundHandlers)
            .filter(|_| self.early_response().is_none())
            .collect();
        let watchers_of = |watched: usize| {
            let all = watchers.iter().copied();
            let watching = all.filter(move |at| entries[*at].watches(&entries[watched]));
            watching.map(move |at| Stage {
                watched: Some(watched),
                ..handler(at)
            })
        };

        let mut stages = Vec::with_capacity(entries.len());
        let mut slots = slots.iter().peekable();
        for (at, entry) in entries.iter().enumerate() {
            let marks_position =
                entry.controls_access || entry.is_exclusive || entry.is_conditional;
            if entry.has_other_hooks || marks_position {
                let overtakes = overtakes[at];
                let part = Part::Hooks { overtakes };
                stages.push(Stage {
                    entry: at,
                    part,
                    watched: None,
                });
            }
            while let Some(slot) = slots.next_if(|slot| slot.after == at) {
                stages.extend(watchers_of(slot.entry));
                stages.push(handler(slot.entry));
            }
        }
        let last_start = stages.len();
        for slot in slots {
            stages.push(handler(slot.entry));
            stages.extend(watchers_of(slot.entry));
        }
        for watcher in watchers {
            link_stages(&mut stages, watcher);
        }
        (stages, last_start)
    }

    fn reach(&self, slots: &[Slot], responder: usize) -> Box<[Reach]> {
        let mut all = Vec::with_capacity(self.entries.len());
        for (at, entry) in self.entries.iter().enumerate() {
            // An outer layer, such as error pages, wraps all plugins wherever it is listed.
            let is_outside = entry.has_outer_layer && !entry.has_handler();
            let runs = at <= responder || is_outside;
            all.push(if runs {
                Reach::AllHooks
            } else {
                Reach::Skipped
            });
        }
        let is_skipped = |slot: &&Slot| self.early_response().is_some() && slot.after >= self.end;
        for slot in slots.iter().filter(is_skipped) {
            if slot.entry < responder {
                let has_other_hooks = self.entries[slot.entry].has_other_hooks;
                all[slot.entry] = if has_other_hooks {
                    Reach::WithoutHandler
                } else {
                    Reach::Skipped
                };
            }
        }
        all.into()
    }

    /// Names the handlers of the `listed` slots that `request_handlers: last` would affect.
    fn order_dependent(&self, listed: &[Slot], has_upstream_path: bool) -> Box<[String]> {
        let entries = self.entries;
        let reaches_service = self.early_response().is_none();
        let is_dependent = |slot: &&Slot| {
            let handler = &entries[slot.entry];
            if slot.entry >= self.end {
                return false;
            }
            if handler.is_built_in {
                // An error handler may format the rejections of `openapi`.
                let mut inner = entries[..self.end].iter().skip(slot.after + 1);
                return inner.any(|other| other.handles_errors);
            }
            // The setting also lets a guard decide about the redirects of the entries that overtake it.
            let mut overtakers = self.overtakers(slot);
            if handler.is_guard() && overtakers.any(|at| entries[at].may_respond_early) {
                return true;
            }
            if self.is_last(slot) {
                return false;
            }
            let has_later_hooks = (0..self.end).any(|at| {
                let other = &entries[at];
                // These only prepare their own last handlers.
                let is_neutral = other.is_built_in && !other.is_guard();
                let is_inside = at > slot.after && other.has_other_hooks && !is_neutral;
                other.listed_at > handler.listed_at && (is_inside || other.is_transform)
            });
            let passes_last_handler = listed.iter().any(|other| {
                let entry = &entries[other.entry];
                self.is_last(other)
                    && entry.listed_at < handler.listed_at
                    && !entry.watches(handler)
            });
            has_later_hooks || reaches_service && (has_upstream_path || passes_last_handler)
        };
        let dependent = listed.iter().filter(is_dependent);
        dependent
            .map(|slot| entries[slot.entry].hooks.name().to_owned())
            .collect()
    }
}

/// Tells each handler stage of an entry whether the entry has an earlier and a later one.
fn link_stages(stages: &mut [Stage], entry: usize) {
    let own = stages.iter_mut().filter(|stage| stage.entry == entry);
    let all: Vec<_> = own
        .filter_map(|stage| match &mut stage.part {
            Part::Handler { neighbors, .. } => Some(neighbors),
            Part::Hooks { .. } => None,
        })
        .collect();
    let count = all.len();
    for (index, neighbors) in all.into_iter().enumerate() {
        neighbors.follows_handler = index > 0;
        neighbors.precedes_handler = index + 1 < count;
    }
}
