//! `/api/v1/placement`: decides where a new entry belongs in a `plugins` list, for `dgate plugin
//! add` and the dashboard.
//!
//! The rule needs only the entries' names and declared positions, so it also works for a form that
//! is not valid yet.

use crate::call::{ApiResult, Call};
use dgate_api::messages::{PlacementQuery, PluginPlacement};
use dgate_core::plugin::{Placement, Position};
use dgate_core::{HookSet, Registry};
use dgate_model::config::{EntryPosition, PluginUse};
use dgate_model::resource::{Key, Kind, Spec};
use dgate_model::shipped::{self, ShippedPlugin};
use dgate_snapshot::Snapshot;

/// What an entry does, as far as its position is concerned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Function {
    /// Runs first wherever it is listed, like `cors`.
    Exclusive,
    /// Must see the requests that other entries reject.
    BeforeAuth { may_reject: bool },
    /// Authenticates requests, or has a rule for groups or IP addresses.
    AccessControl,
    /// A request handler that passes requests on, and may guard the later entries.
    ListedHandler,
    /// A request handler that can be a guard or a function. The gateway rejects an ordinary entry
    /// after it, and asks for its position.
    UndeclaredHandler,
    /// A module's request handler that runs directly before the service, or in its place.
    LastModule,
    /// A native request handler that runs directly before the service, like `cache`.
    LastNative,
    /// Responds to every request, so later entries may never run.
    Responder,
    /// Could change what a guard checks, or respond in its place.
    Modifier,
    /// Any other entry, including an unknown one.
    Other { may_reject: bool },
}

impl Function {
    fn may_reject(self) -> bool {
        match self {
            Self::Exclusive => false,
            Self::BeforeAuth { may_reject } | Self::Other { may_reject } => may_reject,
            _ => true,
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
    let state = control.state();
    let query = &call.query;
    let module_key = |name: &str| {
        let name = name.strip_prefix(PluginUse::MODULE_PREFIX)?;
        Some(Key::new(Kind::Module, query.namespace.as_str(), name))
    };
    let function = |name: &str, field: Option<EntryPosition>| {
        native_function(control.registry(), name, field)
            .or_else(|| module_function(&snapshot, &module_key(name)?, field))
            .or_else(|| Some(shipped_function(shipped::find(name)?, field)))
            .unwrap_or(Function::Other { may_reject: true })
    };
    let default_position = |name: &str| {
        let stored = module_key(name).and_then(|key| state.get(&key));
        let package = match stored.map(|stored| &stored.spec) {
            Some(Spec::Module(module)) => module.package.as_deref()?,
            _ => name,
        };
        shipped::find(package)?.entry_position()
    };
    let names = query.listed.as_deref().unwrap_or_default();
    let mut fields = query.positions.as_deref().unwrap_or_default().split(',');
    let listed = names.split_terminator(',').map(|name| {
        let field = parse_position(fields.next()).or_else(|| default_position(name));
        Entry {
            name,
            function: function(name, field),
        }
    });
    let listed: Vec<_> = listed.collect();
    let new = function(&query.plugin, parse_position(query.position.as_deref()));
    Ok(place(new, &listed))
}

/// Returns `None` for an invalid value, which the gateway reports when the list is saved.
fn parse_position(text: Option<&str>) -> Option<EntryPosition> {
    serde_json::from_value(text?.into()).ok()
}

fn place(new: Function, listed: &[Entry<'_>]) -> PluginPlacement {
    use Function::{LastModule, ListedHandler, Responder, UndeclaredHandler};

    let first = |functions: &[Function]| {
        let mut entries = listed.iter();
        entries.position(|entry| functions.contains(&entry.function))
    };
    let earliest = |indices: [Option<usize>; 2]| indices.into_iter().flatten().min();
    let tail = |functions: &[Function]| start_of_tail(listed, functions);
    let also_applies = "so that it also applies if that entry responds";
    let (index, reason) = match new {
        Function::Exclusive => (None, ""),
        Function::BeforeAuth { .. } => (
            listed.iter().position(|entry| entry.function.may_reject()),
            "so that it sees the requests that are rejected",
        ),
        // It would move there by itself, but could not pass every entry.
        Function::AccessControl => {
            let dependent = first(&[ListedHandler, UndeclaredHandler, LastModule, Responder]);
            let index = dependent.map(|index| index.max(end_of_access_control(listed)));
            (index, "so that it protects that entry")
        }
        Function::Other { .. } => {
            let handlers = tail(&[ListedHandler, LastModule, Responder]);
            (
                earliest([handlers, first(&[UndeclaredHandler])]),
                also_applies,
            )
        }
        Function::LastNative => {
            let function = first(&[UndeclaredHandler, LastModule]);
            (earliest([function, tail(&[Responder])]), also_applies)
        }
        // The remaining entries may serve content, so they never go before a possible guard.
        Function::Modifier | ListedHandler => (tail(&[LastModule, Responder]), also_applies),
        UndeclaredHandler | LastModule | Responder => {
            (tail(&[Responder]), "so that it gets the requests first")
        }
    };
    match index.filter(|index| *index < listed.len()) {
        Some(index) => PluginPlacement {
            index,
            explanation: Some(format!("before `{}`, {reason}", listed[index].name)),
        },
        None => PluginPlacement {
            index: listed.len(),
            explanation: explain_end(new, listed),
        },
    }
}

fn explain_end(new: Function, listed: &[Entry<'_>]) -> Option<String> {
    use Function::{ListedHandler, Modifier, Responder, UndeclaredHandler};

    if !matches!(
        new,
        Modifier | ListedHandler | UndeclaredHandler | Responder
    ) {
        return None;
    }
    let mut entries = listed.iter();
    let guard = entries.rfind(|entry| entry.function == ListedHandler)?.name;
    Some(format!(
        "last, so it gets only the requests that `{guard}` passes on"
    ))
}

/// Returns the index after the existing access control, and after entries such as `ip-ban`.
fn end_of_access_control(listed: &[Entry<'_>]) -> usize {
    let last = listed.iter().rposition(|entry| {
        matches!(
            entry.function,
            Function::AccessControl | Function::BeforeAuth { may_reject: true }
        )
    });
    last.map_or(0, |index| index + 1)
}

/// Returns the first of the entries at the end of the list that all have one of the `functions`.
/// Native plugins that run first or last may be between them.
fn start_of_tail(listed: &[Entry<'_>], functions: &[Function]) -> Option<usize> {
    let mut start = None;
    for (index, Entry { function, .. }) in listed.iter().enumerate().rev() {
        if functions.contains(function) {
            start = Some(index);
        } else if !matches!(function, Function::Exclusive | Function::LastNative) {
            break;
        }
    }
    start
}

/// `field` is the entry's `position`.
fn native_function(
    registry: &Registry,
    name: &str,
    field: Option<EntryPosition>,
) -> Option<Function> {
    let plugin = registry.get(name)?;
    Some(match plugin.placement() {
        _ if plugin.is_exclusive() => Function::Exclusive,
        Placement::AccessControl => Function::AccessControl,
        // The built-in plugin with this placement, `request-id`, rejects nothing.
        Placement::BeforeAuth => Function::BeforeAuth {
            may_reject: !plugin.is_default(),
        },
        _ if is_before_auth(field) => Function::BeforeAuth { may_reject: true },
        Placement::AfterGuards => Function::Modifier,
        Placement::Responder => Function::Responder,
        _ if !plugin.hooks().contains(HookSet::REQUEST_HANDLER) => {
            Function::Other { may_reject: true }
        }
        _ => match (field, plugin.handler_position()) {
            (Some(EntryPosition::Last), _) => Function::LastNative,
            (Some(EntryPosition::Listed), _) | (_, Position::Listed) => Function::ListedHandler,
            (_, Position::Undeclared) => Function::UndeclaredHandler,
            _ => Function::LastNative,
        },
    })
}

fn is_before_auth(position: Option<EntryPosition>) -> bool {
    matches!(
        position,
        Some(EntryPosition::BeforeAuth | EntryPosition::Migrated)
    )
}

#[cfg(feature = "js")]
fn module_function(
    snapshot: &Snapshot,
    key: &Key,
    field: Option<EntryPosition>,
) -> Option<Function> {
    let module = snapshot.module(key)?;
    let export = module.exported_position();
    Some(function_of_hooks(&module.plugin_hooks(), export, field))
}

#[cfg(not(feature = "js"))]
fn module_function(_: &Snapshot, _: &Key, _: Option<EntryPosition>) -> Option<Function> {
    None
}

/// Describes a shipped plugin, whose module may not exist yet.
fn shipped_function(plugin: &ShippedPlugin, field: Option<EntryPosition>) -> Function {
    function_of_hooks(&plugin.hooks(), parse_position(plugin.position()), field)
}

/// Describes a module by its hooks, as the catalogue lists them, and by the `position` that it
/// exports and that its entry has.
fn function_of_hooks(
    hooks: &[String],
    export: Option<EntryPosition>,
    field: Option<EntryPosition>,
) -> Function {
    let has = |name: &str| hooks.iter().any(|hook| hook == name);
    if has("authenticate") {
        return Function::AccessControl;
    }
    // `last` applies only to the request handler, so the export still applies to the other hooks.
    let for_hooks = field.filter(|field| *field != EntryPosition::Last);
    if is_before_auth(for_hooks.or(export)) {
        let may_reject = has("request_modifier") || has("request_handler");
        return Function::BeforeAuth { may_reject };
    }
    if has("request_handler") {
        let for_handler =
            field.filter(|field| matches!(field, EntryPosition::Last | EntryPosition::Listed));
        return match for_handler.or(export) {
            Some(EntryPosition::Last) => Function::LastModule,
            Some(EntryPosition::Listed) => Function::ListedHandler,
            _ => Function::UndeclaredHandler,
        };
    }
    if has("request_modifier") || has("error_handler") {
        return Function::Modifier;
    }
    Function::Other { may_reject: false }
}
