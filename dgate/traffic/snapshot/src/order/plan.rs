//! Turns the [arrangement](Arrangement) of a route's entries into *stages*, each of which becomes
//! one layer.
//!
//! The stack is a fold over this plan. The access audit, explanations and the dashboard read it.

use super::ambiguities::position_problems;
use super::entry::{Entry, Listed, ROUTE_LIST, RouteModule};
use super::member::{ChainMember, ListPosition};
use super::problem::PluginProblem;
use super::reordered::{Reordered, find_reordered};
use super::rule::{Arrangement, Kind, Place, marks, waits};
use dgate_core::hook::HookSet;
use dgate_core::internal::pipeline::Neighbors;
use dgate_core::plugin::{AuthenticationObserver, Position};
use dgate_model::config::EntryPosition;
use dgate_model::resource::HandlerOrder;

/// The settings of a route that affect its plan.
#[derive(Clone, Copy)]
pub(crate) struct RouteShape {
    pub(crate) handler_order: HandlerOrder,
    pub(crate) has_service: bool,
    pub(crate) has_upstream_path: bool,
    /// Whether the route is older data whose [marks](Plan::marks) are not stored yet.
    pub(crate) lacks_marks: bool,
}

impl RouteShape {
    /// The shape of a chain that ends in a service or in an application's stack.
    pub(crate) fn with_service(handler_order: HandlerOrder) -> Self {
        Self {
            handler_order,
            has_service: true,
            has_upstream_path: false,
            lacks_marks: false,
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
    pub(super) overtaking: Overtaking,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// The entry's layer, and all hooks except the request handler.
    Hooks,
    /// The hooks of moved access control again, for the calls that have skipped them so far.
    Retry,
    /// The condition of a [`Response`](Self::Response), where its entry is listed.
    Decision,
    /// The hooks of a `mock` or `redirect` that follows a handler to the end of the stack.
    Response,
    Handler(Neighbors),
}

/// How a stage relates to the *guards* that run after an entry that is listed later. A guard is a
/// request handler that does not declare `last`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Overtaking {
    None,
    /// The stage could serve past the guard with this entry index.
    Overtakes(usize),
    /// The stage is such a guard.
    IsOvertaken,
    /// The stage runs between the two, and may serve without the guard.
    Admits,
}

impl Stage {
    fn new(entry: usize, part: Part) -> Self {
        Self {
            entry,
            part,
            watched: None,
            overtaking: Overtaking::None,
        }
    }

    pub(crate) fn is_handler(&self) -> bool {
        matches!(self.part, Part::Handler(_))
    }
}

/// Why a request handler does not run where its entry is listed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Move {
    AfterAccessControl,
    /// It declares `last`, or it serves assets.
    Declared,
    /// It is the last handler of a route without a service.
    ReplacesService,
    /// The route has `request_handlers: last`.
    Setting,
    /// An earlier guard serves assets, and therefore runs last.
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

/// An entry whose hooks run after access control that is listed later.
pub(super) struct PassedEntry {
    pub(super) listing: ListPosition,
    pub(super) explanation: String,
    /// The layers with which a rate limit still counts failed attempts, and the authentication
    /// entries that they surround.
    pub(super) observer: Option<(AuthenticationObserver, Vec<usize>)>,
}

/// Which of an entry's hooks run, given the [responder](Plan::responder).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    AllHooks,
    WithoutHandler,
    Skipped,
}

/// The stages of a route, outermost first. Entries are numbered in execution order: the plugins,
/// and then the route's `modules`. A handler that is last does not change its entry's number.
#[derive(Default)]
pub(crate) struct Plan {
    stages: Box<[Stage]>,
    /// The index of the first of the [last handlers](Self::last_handlers).
    last_start: usize,
    /// The index of each entry in the listed order.
    pub(super) listed_at: Box<[usize]>,
    moved: Box<[MovedHandler]>,
    pub(super) passed: Box<[PassedEntry]>,
    responder: Option<usize>,
    /// Empty without a responder.
    reach: Box<[Reach]>,
    /// The names of the handlers whose effect depends on `request_handlers`.
    pub(super) order_dependent: Box<[String]>,
    /// The entries without a `position` that need `migrated` to keep their place of release 4.0.
    pub(super) marks: Box<[ListPosition]>,
    pub(super) reordered: Box<[Reordered]>,
    /// The positions that are missing, or that cannot have their effect.
    pub(crate) problems: Box<[PluginProblem]>,
}

impl Plan {
    /// Plans the `members`, which are in the listed order, and then the `modules`.
    pub(super) fn new<'a>(
        members: &[ChainMember<'a>],
        modules: &'a [RouteModule],
        route: RouteShape,
    ) -> Self {
        let chain_for = |order| {
            let mut listed = Listed::new(members, modules, order);
            let marked = marks(&listed.items, ROUTE_LIST).into_iter();
            let marks: Box<[_]> = marked
                .map(|item| listed.entry(item))
                .filter(|entry| entry.position.is_none())
                .map(|entry| entry.listing)
                .collect();
            if route.lacks_marks && !marks.is_empty() {
                let mut members = members.to_vec();
                for member in members.iter_mut().filter(|it| marks.contains(&it.listing)) {
                    member.position = Some(EntryPosition::Migrated);
                }
                listed = Listed::new(&members, modules, order);
            }
            (Chain::new(listed, route), marks)
        };
        let (mut chain, mut marks) = chain_for(HandlerOrder::Listed);
        let order_dependent = chain.order_dependent();
        let reordered = find_reordered(&chain.listed);
        if route.handler_order == HandlerOrder::Last {
            let (last_chain, last_marks) = chain_for(HandlerOrder::Last);
            chain = last_chain;
            // Older data keeps the setting only where it makes a difference.
            if !order_dependent.is_empty() {
                marks = last_marks;
            }
        }
        let (stages, last_start) = chain.stages();
        Self {
            stages: stages.into(),
            last_start,
            moved: chain.moved_handlers(),
            passed: chain.passed_entries(),
            responder: chain.responder().map(|item| chain.number(item)),
            reach: chain.reach(),
            order_dependent,
            marks,
            reordered,
            problems: position_problems(&chain.listed, &chain.arrangement, route.has_service)
                .into(),
            listed_at: chain.listed_at.into(),
        }
    }

    /// Puts the `members` from which the plan was made into the order of its entries.
    pub(super) fn arrange<'a>(&self, members: &[ChainMember<'a>]) -> Vec<ChainMember<'a>> {
        let listed = self.listed_at.iter().filter_map(|at| members.get(*at));
        listed.copied().collect()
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
}

/// The entries of a route with their arrangement. Its methods refer to items by their index.
struct Chain<'a> {
    listed: Listed<'a>,
    route: RouteShape,
    arrangement: Arrangement,
    /// The items in execution order.
    running: Vec<usize>,
    /// For each entry number, the index of the entry in the listed order.
    listed_at: Vec<usize>,
    /// The inverse of `listed_at`.
    numbers: Vec<usize>,
}

impl<'a> Chain<'a> {
    fn new(listed: Listed<'a>, route: RouteShape) -> Self {
        let arrangement = Arrangement::new(&listed.items, route.has_service);
        let mut first_items = arrangement.chain.clone();
        first_items.retain(|&at| at == 0 || listed.entry_of[at - 1] != listed.entry_of[at]);
        first_items.sort_by_key(|at| {
            let responds_last =
                listed.items[*at].kind.is_responder() && arrangement.last.contains(at);
            (listed.entry(*at).member.is_none(), responds_last)
        });
        let listed_at: Vec<_> = first_items.iter().map(|at| listed.entry_of[*at]).collect();
        let mut numbers = vec![0; listed_at.len()];
        for (number, entry) in listed_at.iter().enumerate() {
            numbers[*entry] = number;
        }
        Self {
            running: arrangement.running().collect(),
            listed,
            route,
            arrangement,
            listed_at,
            numbers,
        }
    }

    /// The number of the item's entry.
    fn number(&self, item: usize) -> usize {
        self.numbers[self.listed.entry_of[item]]
    }

    fn entry(&self, number: usize) -> &Entry<'a> {
        &self.listed.entries[self.listed_at[number]]
    }

    fn is_handler(&self, item: usize) -> bool {
        self.listed.items[item].kind == Kind::Handler
    }

    fn is_last(&self, item: usize) -> bool {
        self.arrangement.last.contains(&item)
    }

    fn responder(&self) -> Option<usize> {
        self.running.iter().copied().find(|item| {
            let entry = self.listed.entry(*item);
            entry.always_responds() && entry.responds_in_handler() == self.is_handler(*item)
        })
    }

    /// The items that run before the [responder](Self::responder), in execution order.
    fn before_responder(&self) -> &[usize] {
        let responder = self.responder();
        let end = self.running.iter().position(|at| Some(*at) == responder);
        &self.running[..end.unwrap_or(self.running.len())]
    }

    /// Also returns the index of the first last handler.
    fn stages(&self) -> (Vec<Stage>, usize) {
        let items = &self.listed.items;
        let watchers = self.watchers();
        let handler = |item| Stage::new(self.number(item), Part::Handler(Neighbors::default()));
        let watching = |watched: usize, is_included: &dyn Fn(usize) -> bool| {
            let may_authenticate = !self.listed.entry(watched).hooks.never_authenticates();
            let all = watchers
                .iter()
                .filter(|at| may_authenticate && is_included(**at));
            Vec::from_iter(all.map(|at| Stage {
                watched: Some(self.number(watched)),
                ..handler(*at)
            }))
        };
        let retries = |before: Option<usize>| {
            let controls = self.arrangement.retried_before(items, before).into_iter();
            controls.map(|control| Stage::new(self.number(control), Part::Retry))
        };

        let mut stages = Vec::with_capacity(items.len());
        for &at in &self.arrangement.chain {
            stages.extend(retries(Some(at)));
            match (self.is_handler(at), self.is_last(at)) {
                (true, false) => {
                    stages.extend(watching(at, &|watcher| watcher < at));
                    stages.push(handler(at));
                }
                (false, false) if self.listed.entry(at).has_hooks_stage() => {
                    stages.push(Stage::new(self.number(at), Part::Hooks));
                }
                (false, true) if items[at].is_conditional => {
                    stages.push(Stage::new(self.number(at), Part::Decision));
                }
                _ => {}
            }
        }
        stages.extend(retries(None));
        let last_start = stages.len();
        for &at in &self.arrangement.last {
            if !self.is_handler(at) {
                stages.push(Stage::new(self.number(at), Part::Response));
                continue;
            }
            // A budget also covers a function that is listed before it, in whichever list.
            let is_later_meter = |other| other > at && self.listed.entry(other).measures_tokens();
            stages.extend(watching(at, &is_later_meter));
            stages.push(handler(at));
            stages.extend(watching(at, &|watcher| watcher < at));
        }
        for watcher in &watchers {
            link_stages(&mut stages, self.number(*watcher));
        }
        self.find_overtaken_guards(&mut stages);
        (stages, last_start)
    }

    /// The handlers that also run around other handlers. An early response skips the last handlers,
    /// so those then watch no others.
    fn watchers(&self) -> Vec<usize> {
        let mut all = self.before_responder().to_vec();
        all.retain(|at| {
            let position = self.listed.entry(*at).hooks.handler_position();
            self.is_handler(*at) && position == Position::AroundHandlers
        });
        all
    }

    /// Sets [`Stage::overtaking`].
    fn find_overtaken_guards(&self, stages: &mut [Stage]) {
        let items = self.listed.items.iter().enumerate();
        let guards = items.filter(|(_, item)| item.may_guard());
        let guards: Vec<_> = guards.map(|(at, _)| self.number(at)).collect();
        let may_serve = |stage: &Stage| {
            stage.is_handler()
                || stage.part != Part::Decision && self.entry(stage.entry).may_serve()
        };
        for at in 0..stages.len() {
            let stage = stages[at];
            if stage.is_handler() || !may_serve(&stage) {
                continue;
            }
            for later in stages[at + 1..].iter_mut().filter(|it| it.is_handler()) {
                if guards.contains(&later.entry)
                    && self.listed_at[later.entry] < self.listed_at[stage.entry]
                {
                    later.overtaking = Overtaking::IsOvertaken;
                }
            }
            let overtaken = stages[at + 1..].iter().find(|later| {
                later.overtaking == Overtaking::IsOvertaken
                    && self.listed_at[later.entry] < self.listed_at[stage.entry]
            });
            if let Some(guard) = overtaken {
                stages[at].overtaking = Overtaking::Overtakes(guard.entry);
            }
        }
        let mut is_pending = false;
        for stage in stages {
            match stage.overtaking {
                Overtaking::Overtakes(_) => is_pending = true,
                Overtaking::None if is_pending && may_serve(stage) => {
                    stage.overtaking = Overtaking::Admits;
                    is_pending = false;
                }
                Overtaking::IsOvertaken => is_pending = false,
                Overtaking::None | Overtaking::Admits => {}
            }
        }
    }

    fn moved_handlers(&self) -> Box<[MovedHandler]> {
        let reached = self.before_responder();
        let mut moved = Vec::new();
        for (rank, &at) in self.running.iter().enumerate() {
            if !self.is_handler(at) {
                continue;
            }
            let mut earlier = reached.iter().take(rank);
            let overtaker = earlier.rfind(|other| {
                **other > at
                    && (self.is_handler(**other) || self.listed.entry(**other).has_other_hooks())
            });
            moved.extend(overtaker.map(|other| MovedHandler {
                entry: self.number(at),
                after: self.number(*other),
                reason: self.reason_for_move(at),
            }));
        }
        moved.into()
    }

    fn reason_for_move(&self, handler: usize) -> Move {
        if !self.is_last(handler) {
            Move::AfterAccessControl
        } else if self.listed.items[handler].place == Place::Last
            || self.listed.entry(handler).hooks.serves_assets()
        {
            Move::Declared
        } else if self.arrangement.function == Some(handler) {
            Move::ReplacesService
        } else if self.route.handler_order == HandlerOrder::Last {
            Move::Setting
        } else {
            Move::FollowsGuard
        }
    }

    fn passed_entries(&self) -> Box<[PassedEntry]> {
        let items = &self.listed.items;
        let mut passed = Vec::new();
        for (at, item) in items.iter().enumerate() {
            let controls = self.arrangement.passed_by(items, at);
            let (Some(&last), Some(member)) = (controls.last(), self.listed.entry(at).member)
            else {
                continue;
            };
            if matches!(item.kind, Kind::Handler | Kind::Empty) {
                continue;
            }
            let control = item.needs.last().copied().unwrap_or(last);
            let name = |item: usize| self.listed.entry(item).hooks.name();
            let reason = match &self.listed.reasons[at] {
                Some(reason) => reason.clone(),
                None if item.place == Place::AfterAuth => "its position is `after-auth`".to_owned(),
                None if item.kind == Kind::Mock => "it serves content".to_owned(),
                None => {
                    let waits_for_any = |other: &usize| {
                        controls
                            .iter()
                            .any(|control| waits(items, *other, *control))
                    };
                    let waiting = (0..at).rfind(waits_for_any).unwrap_or(last);
                    format!("it must run after `{}`", name(waiting))
                }
            };
            let mut explanation = format!("runs after `{}`, because {reason}", name(control));
            let logins = controls
                .iter()
                .filter(|at| items[**at].kind == Kind::Authentication);
            let logins: Vec<_> = logins.map(|at| self.number(*at)).collect();
            let observer = member.role.auth_observer.clone();
            let observer = observer.filter(|_| !logins.is_empty());
            if observer.is_some() {
                explanation += "; failed authentication attempts count by IP address";
            }
            passed.push(PassedEntry {
                listing: member.listing,
                explanation,
                observer: observer.map(|observer| (observer, logins)),
            });
        }
        passed.into()
    }

    fn reach(&self) -> Box<[Reach]> {
        let Some(responder) = self.responder() else {
            return Box::default();
        };
        let mut all = vec![Reach::Skipped; self.listed_at.len()];
        for &at in self.before_responder() {
            let entry = self.listed.entry(at);
            if self.is_handler(at) || !entry.has_handler() {
                all[self.number(at)] = Reach::AllHooks;
            } else if entry.has_other_hooks() {
                all[self.number(at)] = Reach::WithoutHandler;
            }
        }
        for (number, reach) in all.iter_mut().enumerate() {
            // An outer layer, such as error pages, wraps all plugins wherever it is listed.
            let entry = self.entry(number);
            if number == self.number(responder) || entry.has_outer_layer() && !entry.has_handler() {
                *reach = Reach::AllHooks;
            }
        }
        all.into()
    }

    /// Names the handlers that `request_handlers: last` would affect.
    fn order_dependent(&self) -> Box<[String]> {
        let items = &self.listed.items;
        let reached = self.before_responder();
        let reaches_service = self.responder().is_none();
        let is_dependent = |rank: usize, at: usize| {
            let handler = self.listed.entry(at);
            let (outer, inner) = reached.split_at(rank);
            let mut inner_hooks = inner.iter().filter(|other| !self.is_handler(**other));
            if handler.is_built_in() {
                // An error handler may format the rejections of `openapi`.
                return inner_hooks.any(|it| {
                    self.listed
                        .entry(*it)
                        .exported
                        .contains(HookSet::ERROR_HANDLER)
                });
            }
            // The setting also lets a guard decide about the redirects of the entries that overtake it.
            let mut overtakers = outer
                .iter()
                .filter(|it| **it > at && !self.is_handler(**it));
            if items[at].may_guard()
                && overtakers.any(|other| self.listed.entry(*other).may_respond_early())
            {
                return true;
            }
            if self.is_last(at) {
                return false;
            }
            let has_later_hooks = inner_hooks.any(|other| !items[*other].kind.is_passive())
                || reached
                    .iter()
                    .any(|other| *other > at && items[*other].kind == Kind::Transform);
            let passes_last_handler = self.arrangement.last.iter().any(|other| {
                let position = self.listed.entry(*other).hooks.handler_position();
                *other < at && position != Position::AroundHandlers
            });
            has_later_hooks
                || reaches_service && (self.route.has_upstream_path || passes_last_handler)
        };
        let ranked = reached.iter().copied().enumerate();
        ranked
            .filter(|(rank, at)| self.is_handler(*at) && is_dependent(*rank, *at))
            .map(|(_, at)| self.listed.entry(at).hooks.name().to_owned())
            .collect()
    }
}

/// Tells each handler stage of an entry whether the entry has an earlier and a later one.
fn link_stages(stages: &mut [Stage], entry: usize) {
    let own = stages.iter_mut().filter(|stage| stage.entry == entry);
    let all: Vec<_> = own
        .filter_map(|stage| match &mut stage.part {
            Part::Handler(neighbors) => Some(neighbors),
            _ => None,
        })
        .collect();
    let count = all.len();
    for (index, neighbors) in all.into_iter().enumerate() {
        neighbors.follows_handler = index > 0;
        neighbors.precedes_handler = index + 1 < count;
    }
}
