//! `/api/v1/placement`: decides where a new entry belongs in a `plugins` list, for `dgate plugin
//! add` and the dashboard.
//!
//! The rule needs only the entries' names, so it also works for a form that is not valid yet.

use crate::call::{ApiResult, Call};
use dgate_api::messages::{PlacementQuery, PluginPlacement};
use dgate_core::plugin::{Placement, Position};
use dgate_core::{HookSet, Registry};
use dgate_model::shipped;
use dgate_snapshot::Snapshot;

/// What an entry does, as far as its position is concerned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Function {
    /// Runs first wherever it is listed, like `cors`.
    Exclusive,
    /// Must see the requests that other entries reject.
    BeforeAuth { may_reject: bool },
    /// Runs before all request handlers, even those that are listed earlier.
    AccessControl { has_handler: bool },
    /// A request handler that may pass requests on. It can be a guard or a function.
    Handler,
    /// A request handler that runs directly before the service wherever it is listed.
    LastHandler,
    /// Responds to every request, so later entries may never run.
    Responder,
    /// Could change what a guard checks, or respond in its place.
    Modifier { may_reject: bool },
    /// Any other entry, including an unknown one.
    Other { may_reject: bool },
}

impl Function {
    fn may_reject(self) -> bool {
        match self {
            Self::Exclusive => false,
            Self::AccessControl { .. } | Self::Handler | Self::LastHandler | Self::Responder => {
                true
            }
            Self::BeforeAuth { may_reject }
            | Self::Modifier { may_reject }
            | Self::Other { may_reject } => may_reject,
        }
    }
}

struct Entry<'a> {
    name: &'a str,
    function: Function,
}

pub(super) async fn get(call: Call<PlacementQuery>) -> ApiResult<PluginPlacement> {
    let control = call.control();
    let snapshot = control.snapshot().load_full();
    let query = &call.query;
    let function = |name: &str| {
        native_function(control.registry(), name)
            .or_else(|| module_function(&snapshot, &query.namespace, name))
            .or_else(|| shipped_function(name))
            .unwrap_or(Function::Other { may_reject: true })
    };
    let names = query.listed.as_deref().unwrap_or_default();
    let listed = names.split_terminator(',').map(|name| Entry {
        name,
        function: function(name),
    });
    let listed: Vec<_> = listed.collect();
    Ok(place(function(&query.plugin), &listed))
}

fn place(new: Function, listed: &[Entry<'_>]) -> PluginPlacement {
    let before = |index: usize, reason: &str| PluginPlacement {
        index,
        explanation: Some(format!("before `{}`, {reason}", listed[index].name)),
    };
    let last = |explanation| PluginPlacement {
        index: listed.len(),
        explanation,
    };
    let after_guards = || {
        let mut handlers = listed.iter().rev();
        let guard = handlers.find(|entry| entry.function == Function::Handler);
        last(guard.map(|Entry { name, .. }| {
            format!("last, so it gets only the requests that `{name}` passes on")
        }))
    };
    match new {
        Function::Exclusive => last(None),
        Function::BeforeAuth { .. } => {
            match listed.iter().position(|entry| entry.function.may_reject()) {
                Some(index) => before(index, "so that it sees the requests that are rejected"),
                None => last(None),
            }
        }
        Function::AccessControl { .. } | Function::Other { .. } => {
            let handlers = [Function::Handler, Function::Responder];
            let tail = start_of_tail(listed, &handlers, &[Function::LastHandler]);
            if matches!(new, Function::AccessControl { .. })
                && let Some(index) = index_without_move(listed)
                && index < tail.unwrap_or(listed.len())
            {
                return before(index, "so that the request handlers keep their position");
            }
            match tail {
                Some(index) => before(index, "so that it also applies if that entry responds"),
                None => last(None),
            }
        }
        Function::Modifier { .. } => {
            match start_of_tail(listed, &[Function::Responder], &[Function::LastHandler]) {
                Some(index) => before(index, "so that it also applies if that entry responds"),
                None => after_guards(),
            }
        }
        // These entries may serve content themselves, so they never go before a possible guard.
        Function::Handler | Function::LastHandler | Function::Responder => {
            let passed: &[Function] = if new == Function::Handler {
                &[Function::Responder, Function::LastHandler]
            } else {
                &[Function::Responder]
            };
            match start_of_tail(listed, passed, &[]) {
                Some(index) => before(index, "so that it gets the requests first"),
                None if new == Function::LastHandler => last(None),
                None => after_guards(),
            }
        }
    }
}

/// Returns the last index at which access control moves no request handler behind entries that it
/// guards now. Existing access control, and an entry such as `ip-ban`, stay in front.
fn index_without_move(listed: &[Entry<'_>]) -> Option<usize> {
    let first_handler = listed.iter().position(|entry| {
        matches!(
            entry.function,
            Function::Handler | Function::AccessControl { has_handler: true }
        )
    })?;
    let last_in_front = listed.iter().rposition(|entry| {
        matches!(
            entry.function,
            Function::AccessControl { .. } | Function::BeforeAuth { may_reject: true }
        )
    });
    Some(first_handler.max(last_in_front.map_or(0, |index| index + 1)))
}

/// Returns the first of the entries at the end of the list that all have one of the `functions`.
/// Exclusive and `ignored` entries may be between them.
fn start_of_tail(
    listed: &[Entry<'_>],
    functions: &[Function],
    ignored: &[Function],
) -> Option<usize> {
    let mut start = None;
    for (index, Entry { function, .. }) in listed.iter().enumerate().rev() {
        if functions.contains(function) {
            start = Some(index);
        } else if *function != Function::Exclusive && !ignored.contains(function) {
            break;
        }
    }
    start
}

fn native_function(registry: &Registry, name: &str) -> Option<Function> {
    let plugin = registry.get(name)?;
    Some(match plugin.placement() {
        _ if plugin.is_exclusive() => Function::Exclusive,
        // The built-in plugin with this placement, `request-id`, rejects nothing.
        Placement::BeforeAuth => Function::BeforeAuth {
            may_reject: !plugin.is_default(),
        },
        Placement::AccessControl => Function::AccessControl {
            has_handler: plugin.hooks().contains(HookSet::REQUEST_HANDLER),
        },
        Placement::AfterGuards => Function::Modifier { may_reject: true },
        Placement::Responder => Function::Responder,
        _ if !plugin.hooks().contains(HookSet::REQUEST_HANDLER) => {
            Function::Other { may_reject: true }
        }
        _ if matches!(
            plugin.handler_position(),
            Position::Listed | Position::Undeclared
        ) =>
        {
            Function::Handler
        }
        _ => Function::LastHandler,
    })
}

#[cfg(feature = "js")]
fn module_function(snapshot: &Snapshot, namespace: &str, name: &str) -> Option<Function> {
    use dgate_model::config::PluginUse;
    use dgate_model::resource::{Key, Kind};

    let name = name.strip_prefix(PluginUse::MODULE_PREFIX)?;
    let key = Key::new(Kind::Module, namespace, name);
    let module = snapshot.module(&key)?;
    let function = function_of_hooks(&module.plugin_hooks(), module.declared_position());
    if function == Function::Handler && !snapshot.handler_may_forward(&key) {
        return Some(Function::Responder);
    }
    Some(function)
}

#[cfg(not(feature = "js"))]
fn module_function(_: &Snapshot, _: &str, _: &str) -> Option<Function> {
    None
}

/// Describes a shipped plugin, whose module may not exist yet.
fn shipped_function(name: &str) -> Option<Function> {
    let plugin = shipped::find(name)?;
    Some(function_of_hooks(&plugin.hooks(), plugin.position()))
}

/// Describes a module by its hooks and its position, as the catalogue lists them.
fn function_of_hooks(hooks: &[String], position: Option<&str>) -> Function {
    let has = |name: &str| hooks.iter().any(|hook| hook == name);
    let may_reject = has("authenticate") || has("request_modifier") || has("request_handler");
    match position {
        Some("before-auth") => Function::BeforeAuth { may_reject },
        _ if has("authenticate") => Function::AccessControl {
            has_handler: has("request_handler"),
        },
        _ if !has("request_handler") && (has("request_modifier") || has("error_handler")) => {
            Function::Modifier { may_reject }
        }
        _ if !has("request_handler") => Function::Other { may_reject },
        Some("last") => Function::LastHandler,
        _ => Function::Handler,
    }
}
