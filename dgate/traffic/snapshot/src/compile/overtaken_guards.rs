//! Detects a route on which a later entry changes the request before a guard checks it.
//!
//! A *guard* is a custom request handler that may pass requests on. The route's plan
//! moves it behind later access control, or behind all hooks with `request_handlers: last`. It
//! cannot stay at its position instead, because the same handler may also serve content that those
//! entries protect.

use super::Compilation;
use super::combinations::list_owners;
use crate::order::{ChainMember, HandlerMove, ListPosition, Reach};
use dgate_core::HookSet;
use dgate_core::plugin::Behavior;
use dgate_model::problem::Problem;
use dgate_model::resource::{HandlerOrder, Key, Kind, Spec};

/// The scope of a plugin list, from the widest to the narrowest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ListScope {
    Global,
    Namespace,
    Service,
    Route,
}

impl ListScope {
    fn from_owner(owner: Option<Kind>) -> Self {
        match owner {
            None => Self::Global,
            Some(Kind::Namespace) => Self::Namespace,
            Some(Kind::Service) => Self::Service,
            Some(_) => Self::Route,
        }
    }
}

/// An entry that may change the requests that it passes on.
struct Writer<'a> {
    name: &'a str,
    scope: ListScope,
    /// `None` for an item of the route's `modules`.
    listing: Option<ListPosition>,
    /// A JSON pointer into the route.
    pointer: String,
}

impl Writer<'_> {
    fn follows_in_same_list(&self, other: ListPosition) -> bool {
        self.listing
            .is_some_and(|own| own.owner == other.owner && own.index > other.index)
    }
}

impl Compilation<'_> {
    /// Returns the error for the first entry of a route that overtakes a guard.
    pub(super) fn check_overtaken_guards(&self, key: &Key) -> Option<Problem> {
        let artifact = self.artifacts.route_artifact(key)?;
        let order = &artifact.route.order;
        let plan = order.plan();
        if (0..order.plugins().len()).all(|entry| plan.moved_handler(entry).is_none()) {
            return None;
        }
        let owners = list_owners(key, artifact.route.info.service.as_deref());
        let listed = self.artifacts.plugins_for(owners.iter().cloned());
        let members = order.arrange(&self.members(&key.namespace, &listed));
        let last_chosen_by = owners.iter().find(|owner| {
            let stored = self.state.get(owner);
            stored.is_some_and(|stored| stored.spec.request_handlers() == Some(HandlerOrder::Last))
        });
        let last_scope = last_chosen_by.map(|owner| ListScope::from_owner(Some(owner.kind)));

        let mut writers = Vec::<Writer<'_>>::new();
        for stage in plan.stages() {
            let member = members.get(stage.entry);
            if !stage.is_handler() {
                writers.extend(match member {
                    Some(member) => self.plugin_as_writer(key, member),
                    None => {
                        self.module_as_writer(key, order.modules(), stage.entry - members.len())
                    }
                });
                continue;
            }
            let Some(guard) = member.filter(|member| member.is_custom_guard()) else {
                continue;
            };
            let Some(moved) = plan.moved_handler(stage.entry) else {
                continue;
            };
            // No shipped handler admits a request because of a value that a plugin sets for the upstream.
            if moved.reason == HandlerMove::AfterAccessControl
                && guard.settings.shipped_name.is_none()
                && plan.reach(stage.entry) == Reach::AllHooks
                && let Some(access_control) = members.get(moved.after)
                && let Some(writer) = writers
                    .iter()
                    .find(|writer| writer.follows_in_same_list(guard.listing))
            {
                let detail = describe_same_list(writer.name, guard.name(), access_control.name());
                return Some(Problem::invalid(key, &*writer.pointer, detail));
            }
            let scope = ListScope::from_owner(guard.listing.owner);
            let Some(writer) = writers.iter().find(|writer| writer.scope > scope) else {
                continue;
            };
            let advice = match moved.reason {
                HandlerMove::AfterAccessControl | HandlerMove::FollowsGuard => {
                    "list it after authentication, `acl` and `ip-restriction`, or before that handler in the same list"
                }
                // The owner of the handler can choose this order for its own handlers.
                HandlerMove::Setting if last_scope > Some(scope) => {
                    "set `request_handlers: listed`, or set `last` on the resource that lists that handler"
                }
                _ => continue,
            };
            let detail = format!(
                "`{}` can change the request before the inherited request handler of `{}` checks it: {advice}",
                writer.name,
                guard.name()
            );
            return Some(Problem::invalid(key, &*writer.pointer, detail));
        }
        None
    }

    /// Authentication is no writer, because handlers are meant to see its results. The request
    /// modifiers of shipped plugins add nothing to a request.
    fn plugin_as_writer<'a>(&self, route: &Key, member: &ChainMember<'a>) -> Option<Writer<'a>> {
        let has_modifier = match member.module_name() {
            Some(name) => self.has_custom_modifier(route, name),
            None => member.is_custom_rust_modifier(),
        };
        let may_write = member.declares(&Behavior::WritesForUpstream)
            || has_modifier && !member.declares_access_control();
        if !may_write {
            return None;
        }
        let scope = ListScope::from_owner(member.listing.owner);
        let pointer = if scope == ListScope::Route {
            format!("/plugins/{}", member.listing.index)
        } else {
            String::new()
        };
        Some(Writer {
            name: member.name(),
            scope,
            listing: Some(member.listing),
            pointer,
        })
    }

    fn module_as_writer<'a>(
        &self,
        route: &Key,
        modules: &'a [String],
        index: usize,
    ) -> Option<Writer<'a>> {
        let name = modules.get(index)?;
        self.has_custom_modifier(route, name).then(|| Writer {
            name,
            scope: ListScope::Route,
            listing: None,
            pointer: format!("/modules/{index}"),
        })
    }

    fn has_custom_modifier(&self, route: &Key, module: &str) -> bool {
        let key = Key::new(Kind::Module, &*route.namespace, module);
        let spec = self.state.get(&key).map(|stored| &stored.spec);
        let is_shipped = matches!(spec, Some(Spec::Module(module)) if module.is_shipped());
        let hooks = self.artifacts.javascript_hooks(&route.namespace, module);
        hooks.contains(HookSet::REQUEST_MODIFIER) && !is_shipped
    }
}

fn describe_same_list(writer: &str, guard: &str, access_control: &str) -> String {
    format!(
        "`{writer}` can change the request before the request handler of `{guard}` checks it, \
         because that handler waits for `{access_control}`: list `{access_control}` before \
         `{guard}`, or list `{writer}` before `{guard}` if the handler should see the change"
    )
}
