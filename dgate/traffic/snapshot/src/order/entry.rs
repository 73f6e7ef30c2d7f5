//! Describes the entries of a route for its [plan](super::plan), and turns their declarations into
//! the [`Item`]s of the [rule](super::rule). An *entry* is a plugin, or an item of the route's
//! `modules`.

use super::dependencies::{needs, prepares};
use super::member::{ChainMember, ListPosition};
use super::rule::{Item, Kind, Place};
use crate::entry_condition::FixedResponse;
use dgate_core::hook::{HookSet, Hooks};
use dgate_core::plugin::{Behavior, Fact, Position};
use dgate_model::config::EntryPosition;
use dgate_model::resource::{self, HandlerOrder};
use std::sync::Arc;

/// The [`Item::list`] of a route's own entries.
pub(super) const ROUTE_LIST: u8 = 3;

/// An item of a route's `modules`.
pub(crate) struct RouteModule {
    pub(crate) hooks: Arc<dyn Hooks>,
    /// The hooks that the module's code exports.
    pub(crate) exported: HookSet,
    /// The module's `position` export.
    pub(crate) exported_position: Option<EntryPosition>,
    /// The item's `position` field.
    pub(crate) position: Option<EntryPosition>,
}

/// What the plan needs to know about an entry.
pub(super) struct Entry<'a> {
    pub(super) hooks: &'a dyn Hooks,
    /// `None` for an item of the route's `modules`.
    pub(super) member: Option<ChainMember<'a>>,
    /// For an item of the route's `modules`, its index in that list.
    pub(super) listing: ListPosition,
    /// The hooks that the entry's code has.
    pub(super) exported: HookSet,
    pub(super) exported_position: Option<EntryPosition>,
    /// The entry's `position` field.
    pub(super) position: Option<EntryPosition>,
}

impl<'a> Entry<'a> {
    pub(super) fn from_member(member: &ChainMember<'a>) -> Self {
        let hooks = &*member.plugged.hooks;
        Self {
            hooks,
            member: Some(*member),
            listing: member.listing,
            exported: member.settings.module_hooks.unwrap_or(hooks.points()),
            exported_position: member.settings.exported_position,
            position: member.position,
        }
    }

    pub(super) fn from_module(module: &'a RouteModule, index: usize) -> Self {
        Self {
            hooks: &*module.hooks,
            member: None,
            listing: ListPosition {
                owner: Some(resource::Kind::Route),
                index,
            },
            exported: module.exported,
            exported_position: module.exported_position,
            position: module.position,
        }
    }

    /// The entry's name in messages.
    pub(super) fn name(&self) -> String {
        match &self.member {
            Some(member) => member.settings.display_name(member.name()),
            None => self.hooks.name().to_owned(),
        }
    }

    fn is(&self, test: impl FnOnce(&ChainMember<'a>) -> bool) -> bool {
        self.member.as_ref().is_some_and(test)
    }

    pub(super) fn is_built_in(&self) -> bool {
        self.is(|member| member.is_built_in)
    }

    pub(super) fn is_module(&self) -> bool {
        self.member.is_none_or(|member| member.is_module())
    }

    pub(super) fn is_conditional(&self) -> bool {
        self.is(|member| member.condition.is_some())
    }

    pub(super) fn has_outer_layer(&self) -> bool {
        self.is(|member| !member.declared.outer.is_empty())
    }

    pub(super) fn has_handler(&self) -> bool {
        self.hooks.points().contains(HookSet::REQUEST_HANDLER)
    }

    /// Whether the entry has a layer, or a hook other than the request handler.
    pub(super) fn has_other_hooks(&self) -> bool {
        self.is(|member| member.plugged.layer.is_some())
            || self.hooks.points() | HookSet::REQUEST_HANDLER != HookSet::REQUEST_HANDLER
    }

    /// Whether the entry needs a stage besides that of its request handler.
    pub(super) fn has_hooks_stage(&self) -> bool {
        self.has_other_hooks()
            || self.is_conditional()
            || self.is(|member| member.is_exclusive || member.declares_access_control())
    }

    /// Built-in plugins and native authentication respond only to reject a request, unless they
    /// declare otherwise.
    fn is_custom(&self) -> bool {
        self.is_module() || self.is(|member| !member.is_built_in && member.auth.is_none())
    }

    /// Whether custom code may respond before it passes the request on, outside a request handler.
    pub(super) fn may_respond_early(&self) -> bool {
        self.is_custom()
            && (self.is(|member| member.has_request_hook)
                || self.exported.contains(HookSet::REQUEST_MODIFIER))
    }

    /// Whether the entry may respond with content, outside a request handler.
    pub(super) fn may_serve(&self) -> bool {
        let replaces_responses = self.exported.contains(HookSet::RESPONSE_MODIFIER)
            || self.exported.contains(HookSet::ERROR_HANDLER);
        self.may_respond_early()
            || self.is_custom() && replaces_responses
            || self.kind() == Kind::Mock
    }

    /// Whether the entry responds to every request.
    pub(super) fn always_responds(&self) -> bool {
        self.is(|member| member.role.always_responds)
    }

    /// Whether it does so in its request handler.
    pub(super) fn responds_in_handler(&self) -> bool {
        self.always_responds() && self.has_handler() && !self.is(|it| it.has_request_hook)
    }

    pub(super) fn measures_tokens(&self) -> bool {
        self.is(|member| member.effect_on(&Fact::TokenUsage).is_some())
    }

    /// The kind of the hooks other than the request handler.
    fn kind(&self) -> Kind {
        let Some(member) = &self.member else {
            return self.kind_of_hooks();
        };
        match member.fixed_response() {
            _ if member.auth.is_some() => Kind::Authentication,
            _ if member.declares_access_control() => Kind::AccessRule,
            Some(FixedResponse::Rejection) => Kind::AccessRule,
            Some(FixedResponse::Early) if member.declares(&Behavior::Redirects) => Kind::Redirect,
            Some(FixedResponse::Early) => Kind::Mock,
            None if member.declares(&Behavior::WritesForUpstream) => Kind::Transform,
            None if member.declares(&Behavior::TransformsResponses) => Kind::Other,
            None if member.is_built_in && (self.has_outer_layer() || self.is_always_last()) => {
                Kind::Supporting
            }
            None => self.kind_of_hooks(),
        }
    }

    fn kind_of_hooks(&self) -> Kind {
        if self.is_module() && self.exported.contains(HookSet::REQUEST_MODIFIER) {
            Kind::Modifier
        } else if self.has_other_hooks() {
            Kind::Other
        } else {
            Kind::Empty
        }
    }

    /// Whether the request handler runs last whatever the entry declares, like that of `cache`.
    pub(super) fn is_always_last(&self) -> bool {
        let is_own_handler = self.exported.contains(HookSet::REQUEST_HANDLER);
        self.has_handler()
            && match self.hooks.handler_position() {
                Position::AroundHandlers => true,
                Position::Last => self.is_built_in() || !is_own_handler,
                _ => false,
            }
    }

    /// The place of the hooks other than the request handler.
    pub(super) fn place(&self) -> Place {
        if self.is(|member| member.is_exclusive) {
            return Place::First;
        }
        match (self.position, self.exported_position) {
            // Nobody has chosen `migrated`, so it yields to what the module declares.
            (Some(EntryPosition::Migrated), Some(EntryPosition::AfterAuth)) => Place::AfterAuth,
            (Some(EntryPosition::BeforeAuth | EntryPosition::Migrated), _) => Place::BeforeAuth,
            (Some(EntryPosition::AfterAuth), _) => Place::AfterAuth,
            (Some(EntryPosition::Listed), _) => Place::Listed,
            (_, Some(EntryPosition::BeforeAuth)) => Place::BeforeAuth,
            (_, Some(EntryPosition::AfterAuth)) => Place::AfterAuth,
            _ if self.is(|member| member.is_placed_before_auth) => Place::BeforeAuth,
            _ => Place::Undeclared,
        }
    }

    fn handler_place(&self) -> Place {
        match (self.position, self.hooks.handler_position()) {
            _ if self.is_always_last() => Place::Last,
            (Some(EntryPosition::Last), _) => Place::Last,
            (Some(EntryPosition::Listed), _) | (_, Position::Listed) => Place::Listed,
            (_, Position::Last) => Place::Last,
            _ if self.is(|member| member.calls_next) => Place::Listed,
            _ => Place::Undeclared,
        }
    }

    fn list(&self) -> u8 {
        match self.listing.owner {
            None => 0,
            Some(resource::Kind::Namespace) => 1,
            Some(resource::Kind::Service) => 2,
            Some(_) => ROUTE_LIST,
        }
    }

    fn hooks_item(&self) -> Item {
        Item {
            is_conditional: self.is_conditional(),
            reads_any_field: self.is(ChainMember::has_undeclared_inputs),
            ..Item::new(self.kind(), self.place(), self.list())
        }
    }

    fn handler_item(&self, order: HandlerOrder) -> Item {
        let place = self.handler_place();
        let runs_last = order == HandlerOrder::Last || self.hooks.serves_assets();
        Item {
            wraps: self.is(|member| member.calls_next),
            is_deferred: runs_last && place != Place::Last,
            ..Item::new(Kind::Handler, place, self.list())
        }
    }
}

/// The entries of a route in the listed order, with their items.
pub(super) struct Listed<'a> {
    pub(super) entries: Vec<Entry<'a>>,
    pub(super) items: Vec<Item>,
    /// For each item, the index of its entry.
    pub(super) entry_of: Vec<usize>,
    /// For each item that needs later ones, a clause that follows "because" in messages.
    pub(super) reasons: Vec<Option<String>>,
}

impl<'a> Listed<'a> {
    pub(super) fn new(
        members: &[ChainMember<'a>],
        modules: &'a [RouteModule],
        order: HandlerOrder,
    ) -> Self {
        let mut entries: Vec<_> = members.iter().map(Entry::from_member).collect();
        let modules = modules.iter().enumerate();
        entries.extend(modules.map(|(index, module)| Entry::from_module(module, index)));
        let mut items = Vec::with_capacity(entries.len());
        let mut entry_of = Vec::with_capacity(entries.len());
        let mut first_items = Vec::with_capacity(entries.len());
        for (at, entry) in entries.iter().enumerate() {
            first_items.push(items.len());
            if entry.has_hooks_stage() || !entry.has_handler() {
                items.push(entry.hooks_item());
            }
            if entry.has_handler() {
                items.push(entry.handler_item(order));
            }
            entry_of.resize(items.len(), at);
        }
        let mut listed = Self {
            reasons: vec![None; items.len()],
            entries,
            items,
            entry_of,
        };
        listed.add_dependencies(members, &first_items);
        listed
    }

    pub(super) fn entry(&self, item: usize) -> &Entry<'a> {
        &self.entries[self.entry_of[item]]
    }

    /// `first_items` has the index of each entry's first item.
    fn add_dependencies(&mut self, members: &[ChainMember<'_>], first_items: &[usize]) {
        for (at, member) in members.iter().enumerate() {
            let first_item = |entry: usize| &self.items[first_items[entry]];
            // The plugins after a response never run, unless they move in front of it.
            let stops = |other: &usize| {
                members[*other].role.always_responds && !first_item(*other).follows_access_control()
            };
            let later = at + 1..members.len();
            let end = later.clone().find(stops).unwrap_or(members.len());
            let mut needed = needs(&members[..end], at, |other| first_item(other).moves_along());
            let interacts = |other: &usize| {
                let other = &members[*other];
                other.auth.is_none() && (other.affects(member) || member.affects(other))
            };

            let item = &mut self.items[first_items[at]];
            item.needs = needed.iter().map(|it| first_items[it.after]).collect();
            item.follows = (0..at)
                .filter(interacts)
                .map(|it| first_items[it])
                .collect();
            // In one list, a rejection of all requests may be the fallback for a mock.
            let is_fallback = |other: &ChainMember<'_>| {
                item.kind == Kind::Mock
                    && other.role.always_rejects
                    && other.listing.owner == member.listing.owner
            };
            let prepared = later
                .filter(|other| prepares(members, at, *other) || is_fallback(&members[*other]));
            item.prepares = prepared.map(|other| first_items[other]).collect();
            self.reasons[first_items[at]] = needed.pop().map(|it| it.reason);
        }
    }
}
