//! Decides which hooks of a route's entries run, and when. An *entry* is a plugin or a module.
//!
//! Request hooks run in the order of the entries, and request handlers run after all of them. An
//! entry that responds early would skip the earlier handlers, so it gets an [`EarlyResponse`]
//! wrapper if one of those is a *check*, which may reject requests.
//!
//! The stack is built from this plan. The access audit, explanations and the dashboard read it.

use super::member::ChainMember;
use dgate_core::hook::HookSet;
use dgate_core::internal::hook::EarlyResponse;

/// Which of an entry's hooks run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    AllHooks,
    /// The request handler does not run, because the [responder](Execution::responder) skips it.
    WithoutHandler,
    /// The responder skips the entry.
    Skipped,
}

/// How one entry runs.
#[derive(Clone, Copy)]
pub(crate) struct Stage {
    pub(crate) reach: Reach,
    /// Whether the entry has a request handler that may reject requests.
    is_check: bool,
    /// Whether the entry may change requests before the handlers run.
    changes_requests: bool,
    /// The wrapper that runs the earlier checks if the entry responds.
    pub(crate) early_response: Option<EarlyResponse>,
}

/// The stages of a route's plugins in execution order, followed by those of its `modules`.
#[derive(Default)]
pub(crate) struct Execution {
    stages: Vec<Stage>,
    responder: Option<usize>,
}

impl Execution {
    /// Plans the plugins, which must be in execution order.
    pub(crate) fn new(members: &[ChainMember<'_>]) -> Self {
        let responder = members
            .iter()
            .position(|member| member.role.always_responds);
        let mut plan = Self {
            stages: Vec::with_capacity(members.len()),
            responder,
        };
        for (position, member) in members.iter().enumerate() {
            let later = &members[position + 1..];
            plan.stages.push(Stage {
                reach: responder.map_or(Reach::AllHooks, |at| reach(members, position, at)),
                is_check: member.is_check(),
                changes_requests: member.is_opaque || member.may_transform(),
                early_response: early_response(member, later).filter(|_| plan.has_check()),
            });
        }
        plan
    }

    /// Adds the next entry of the route's `modules`, with the hooks that its code exports.
    pub(super) fn add_module(&mut self, hooks: HookSet) -> Stage {
        let is_modifier = hooks.contains(HookSet::REQUEST_MODIFIER);
        let early_response = EarlyResponse::Possible {
            precedes_authentication: false,
        };
        let stage = Stage {
            reach: self.responder.map_or(Reach::AllHooks, |_| Reach::Skipped),
            is_check: hooks.contains(HookSet::REQUEST_HANDLER),
            changes_requests: is_modifier,
            early_response: (is_modifier && self.has_check()).then_some(early_response),
        };
        self.stages.reserve_exact(1);
        self.stages.push(stage);
        stage
    }

    fn has_check(&self) -> bool {
        self.stages.iter().any(|stage| stage.is_check)
    }

    pub(crate) fn stages(&self) -> &[Stage] {
        &self.stages
    }

    /// Returns the position of the first plugin that responds to every request, in place of the
    /// later entries and the service.
    pub(crate) fn responder(&self) -> Option<usize> {
        self.responder
    }

    /// Returns the position of the last entry that may change a request before the check at
    /// `position` sees it, although that entry is listed later.
    pub(crate) fn overtaken_by(&self, position: usize) -> Option<usize> {
        let stage = self.stages.get(position)?;
        let changes = |stage: &Stage| stage.changes_requests && stage.reach != Reach::Skipped;
        let last = self.stages.iter().rposition(changes)?;
        (stage.is_check && stage.reach == Reach::AllHooks && last > position).then_some(last)
    }
}

/// Returns which hooks of the plugin at `position` run, if the one at `responder` responds to every
/// request.
fn reach(members: &[ChainMember<'_>], position: usize, responder: usize) -> Reach {
    let member = &members[position];
    let points = member.plugged.hooks.points();
    let has_handler = points.contains(HookSet::REQUEST_HANDLER);
    if position > responder {
        // An outer layer, such as error pages, wraps all plugins wherever it is listed.
        let is_outside = !member.declared.outer.is_empty() && !has_handler;
        return if is_outside {
            Reach::AllHooks
        } else {
            Reach::Skipped
        };
    }
    let is_early = members[responder].has_request_hook;
    let waits_for_member = member.is_check() && !members[responder].role.always_rejects;
    if position == responder || !has_handler || !is_early || waits_for_member {
        Reach::AllHooks
    } else if points == HookSet::REQUEST_HANDLER && member.plugged.layer.is_none() {
        Reach::Skipped
    } else {
        Reach::WithoutHandler
    }
}

/// Returns when a plugin can admit a request by responding in a request hook or a layer.
fn early_response(member: &ChainMember<'_>, later: &[ChainMember<'_>]) -> Option<EarlyResponse> {
    if !member.has_request_hook || member.role.always_rejects {
        return None;
    }
    if member.role.always_responds {
        return Some(EarlyResponse::Always);
    }
    // The other built-in plugins respond only to reject a request, and so does an authentication
    // plugin. A module's `requestModifier` is independent of its `authenticate`.
    if member.is_built_in || member.auth.is_some() && !member.is_module() {
        return None;
    }
    Some(EarlyResponse::Possible {
        precedes_authentication: later.iter().any(ChainMember::controls_access),
    })
}
