//! Implements `ctx.state`. The exchange stores the state as JSON shared by all modules and plugins,
//! and each hook receives an object parsed from it.
//!
//! A module's later hooks reuse the same object if a round trip through JSON would lose data: when
//! it contains a value such as a promise or a `Map`, or when the module's callbacks can still
//! modify it. `engine/states.rs` retains these objects.

use super::json::from_json;
use crate::engine::call::Call;
use crate::engine::code::Hook;
use crate::engine::json_writer::{to_json, to_lossless_json};
use crate::engine::module_info::ModuleInfo;
use crate::engine::states::RetainedState;
use crate::engine::text::{replace_lone_escapes, text};
use crate::engine::vm::Vm;
use dgate_core::Exchange;
use dgate_core::internal::ExchangeInternals;
use rquickjs::class::Trace;
use rquickjs::object::Property;
use rquickjs::{
    Ctx, Error, Exception, Filter, JsLifetime, Object, Result, String as JsString, Value,
};
use serde_json::{Map, Value as Json};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const EMPTY: &[u8] = b"{}";

/// Maximum size of a `Uint8Array` that is serialized, because its JSON has one property per byte.
const MAX_SERIALIZED_ARRAY_BYTES: usize = 64 * 1024;

/// One hook's handle to the `ctx.state` object.
#[derive(Clone, Trace, JsLifetime)]
pub(super) struct HookState<'js> {
    pub(super) object: Object<'js>,
    /// The key under which the engine retains the object. `None` if the module has no other hook
    /// that could reuse it.
    #[qjs(skip_trace)]
    id: Option<u64>,
    /// See [`RetainedState::users`].
    #[qjs(skip_trace)]
    _user: Option<Arc<()>>,
}

/// The modules that have used `ctx.state` in this request, stored in the exchange's locals.
#[derive(Clone, Default)]
struct StateUsers(Vec<StateUser>);

#[derive(Clone)]
struct StateUser {
    module: Arc<ModuleInfo>,
    /// The key of the module's retained state object.
    id: Option<u64>,
    /// The names of the properties that JSON cannot represent.
    non_json_names: Vec<String>,
}

impl StateUser {
    /// Calls `change` with the module's entry, creating the entry if necessary.
    fn update(exchange: &Exchange, module: &Arc<ModuleInfo>, change: impl FnOnce(&mut Self)) {
        let mut locals = exchange.request_locals();
        if let Some(StateUsers(entries)) = locals.get_mut()
            && let Some(entry) = entries
                .iter_mut()
                .find(|user| user.module.name == module.name)
        {
            return change(entry);
        }
        let mut new = Self {
            module: module.clone(),
            id: None,
            non_json_names: Vec::new(),
        };
        change(&mut new);
        match locals.get_mut() {
            Some(StateUsers(entries)) => entries.push(new),
            None => locals.insert(StateUsers(vec![new])),
        }
    }

    fn state_id(exchange: &Exchange, module: &ModuleInfo) -> Option<u64> {
        let mut locals = exchange.request_locals();
        let StateUsers(entries) = locals.get_mut()?;
        entries
            .iter()
            .find(|user| user.module.name == module.name)?
            .id
    }

    fn has_non_json_values(exchange: &Exchange) -> bool {
        let locals = exchange.request_locals();
        locals.get().is_some_and(|StateUsers(entries)| {
            entries.iter().any(|user| !user.non_json_names.is_empty())
        })
    }

    /// Warns about values that the reader receives only as a lossy JSON copy. `retained` identifies
    /// the state object that the reader accesses directly.
    fn warn_about_copies(exchange: &Exchange, retained: Option<u64>) {
        let affected: Vec<Self> = match exchange.request_locals().get_mut() {
            Some(StateUsers(entries)) => {
                let loses_data = |user: &&Self| {
                    !user.non_json_names.is_empty() && (retained.is_none() || user.id != retained)
                };
                entries.iter().filter(loses_data).cloned().collect()
            }
            None => return,
        };
        for user in affected {
            warn_about_copy(exchange, &user.module, &user.non_json_names);
        }
    }
}

fn warn_about_copy(exchange: &Exchange, module: &ModuleInfo, names: &[String]) {
    let names = names.iter().take(5).map(|name| format!("`{name:.64}`"));
    let names = names.collect::<Vec<_>>().join(", ");
    let text = format!(
        "ctx.state has values that are not JSON: {names}. Other modules, plugins and other engines of this module get \
        only their JSON form, which is `{{}}` for a promise or a Map: store JSON values for them"
    );
    module.warn_once(exchange, &text);
}

impl<'js> HookState<'js> {
    /// Reuses or creates the state object when a hook first accesses `ctx.state`.
    pub(super) fn open(ctx: &Ctx<'js>, vm: &Vm<'js>, call: &Call) -> Result<Self> {
        let exchange = call.exchange();
        let json = shared_json(&exchange);
        call.record_state_read(json != EMPTY);
        // A cache key contains only the JSON form of the state.
        if call.selects_upstream.load(Relaxed) && StateUser::has_non_json_values(&exchange) {
            call.set_depends_on_client();
        }
        if let Some(retained) = Self::retained(vm, call) {
            StateUser::warn_about_copies(&exchange, retained.id);
            retained.refresh(ctx, vm, json)?;
            if !retained.object.is_empty() {
                // A callback may have stored a user that is not yet saved to the exchange.
                call.record_state_read(true);
            }
            return Ok(retained);
        }
        let object = if json == EMPTY {
            Object::new(ctx.clone())?
        } else {
            StateUser::warn_about_copies(&exchange, None);
            Object::from_value(from_json(ctx, &json)?)?
        };
        if only_hook(vm, &call.module).is_some() {
            return Ok(Self {
                object,
                id: None,
                _user: None,
            });
        }
        let state = RetainedState::new(object, json, &exchange);
        let hook_state = Self::from_retained(&state, call.id);
        vm.states.borrow_mut().insert(call.id, state);
        StateUser::update(&exchange, &call.module, |entry| entry.id = Some(call.id));
        Ok(hook_state)
    }

    fn from_retained(state: &RetainedState<'js>, id: u64) -> Self {
        Self {
            object: state.object.clone(),
            id: Some(id),
            _user: Some(state.users.clone()),
        }
    }

    /// Returns an earlier hook's state if this engine retained it.
    #[inline]
    pub(super) fn retained(vm: &Vm<'js>, call: &Call) -> Option<Self> {
        let mut states = vm.states.borrow_mut();
        if states.is_empty() {
            return None;
        }
        let id = StateUser::state_id(&call.exchange(), &call.module)?;
        Some(Self::from_retained(states.get(id)?, id))
    }

    fn with_retained<R>(
        &self,
        vm: &Vm<'js>,
        access: impl FnOnce(&mut RetainedState<'js>) -> R,
    ) -> Option<R> {
        vm.states.borrow_mut().get(self.id?).map(access)
    }

    /// Refreshes the object for code that runs between hooks. That code's changes are saved to the
    /// exchange after the next hook.
    pub(super) fn resume(&self, ctx: &Ctx<'js>, vm: &Vm<'js>, call: &Call) -> Result<()> {
        if self
            .with_retained(vm, |retained| retained.has_unsaved_data = true)
            .is_none()
        {
            return Ok(());
        }
        self.refresh(ctx, vm, shared_json(&call.exchange()))
    }

    /// Applies changes made by other modules and plugins. `json` is the exchange's current state.
    fn refresh(&self, ctx: &Ctx<'js>, vm: &Vm<'js>, json: Vec<u8>) -> Result<()> {
        let Some(before) = self
            .with_retained(vm, |retained: &mut RetainedState<'js>| {
                std::mem::replace(&mut retained.json, json.clone())
            })
            .filter(|before| *before != json)
        else {
            return Ok(());
        };
        let before = parse(ctx, &before)?;
        let now = parse(ctx, &json)?;
        for name in before.keys().filter(|name| !now.contains_key(*name)) {
            self.object.remove(name.as_str())?;
        }
        for (name, value) in &now {
            if before.get(name) != Some(value) {
                let value = from_json(ctx, value.to_string().as_bytes())?;
                let property = Property::from(value).writable().enumerable().configurable();
                self.object.prop(name.as_str(), property)?;
            }
        }
        Ok(())
    }

    /// Writes the object to the exchange, at the end of a hook.
    pub(super) fn store(&self, ctx: &Ctx<'js>, vm: &Vm<'js>, call: &Call) -> Result<()> {
        let (mut json, non_json_names) = to_shared_json(ctx, vm, &self.object)?;
        replace_lone_escapes(&mut json);
        let exchange = call.exchange();
        // A pending operation's callback may hold the object without holding `ctx`.
        let has_unsaved_data = !non_json_names.is_empty() || !vm.outbox.borrow().is_empty();
        let is_unchanged = self.with_retained(vm, |retained| {
            retained.has_unsaved_data |= has_unsaved_data;
            retained.json == json
        });
        if !non_json_names.is_empty() && only_hook(vm, &call.module) == Some(Hook::RequestModifier)
        {
            // Warn now, because only other modules and plugins can read these values, and a native
            // plugin's read cannot be detected.
            warn_about_copy(&exchange, &call.module, &non_json_names);
        }
        if self.id.is_some() || !non_json_names.is_empty() {
            StateUser::update(&exchange, &call.module, |entry| {
                entry.non_json_names = non_json_names
            });
        }
        if is_unchanged != Some(true) {
            *exchange.state() = parse(ctx, &json)?;
            self.with_retained(vm, |retained| retained.json = json);
        }
        Ok(())
    }
}

/// Returns the module's hook if the module runs only one hook per request.
fn only_hook(vm: &Vm<'_>, module: &ModuleInfo) -> Option<Hook> {
    let entries = vm.hooks.borrow();
    let functions = entries.get(module.index)?;
    let request_hooks = [
        Hook::RequestModifier,
        Hook::FetchUpstream,
        Hook::RequestHandler,
        Hook::Fetch,
        Hook::ResponseModifier,
        Hook::ErrorHandler,
        Hook::RequestComplete,
        Hook::TokenCost,
    ];
    let mut exported = request_hooks
        .into_iter()
        .chain(module.plugin.is_some().then_some(Hook::Authenticate))
        .filter(|hook| functions[*hook as usize].is_some());
    let first = exported.next()?;
    // `fetchUpstream` runs for each attempt.
    (first != Hook::FetchUpstream && exported.next().is_none()).then_some(first)
}

fn shared_json(exchange: &Exchange) -> Vec<u8> {
    serde_json::to_vec(&*exchange.state()).unwrap_or_else(|_| EMPTY.to_vec())
}

fn parse(ctx: &Ctx<'_>, json: &[u8]) -> Result<Map<String, Json>> {
    serde_json::from_slice(json).map_err(|e| Exception::throw_type(ctx, &format!("ctx.state: {e}")))
}

/// Serializes the state, and also returns the names of properties that JSON cannot represent. These
/// properties are included at least as `null`, because a cache must see that the state is not
/// empty.
fn to_shared_json<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    object: &Object<'js>,
) -> Result<(Vec<u8>, Vec<String>)> {
    let mut non_json_names = Vec::new();
    for description in object.own_keys::<JsString>(Filter::new().symbol()) {
        non_json_names.push(format!("Symbol({})", text(&description?)?));
    }
    if non_json_names.is_empty()
        && let Some(json) = to_lossless_json(ctx, object.as_value())?
    {
        return Ok((json, non_json_names));
    }
    let symbols = non_json_names.iter().map(|name| (name.clone(), Json::Null));
    let mut values: Map<_, _> = symbols.collect();
    for property in object.props::<JsString, Value>() {
        let (name, value) = property?;
        if value.is_undefined() {
            continue;
        }
        let name = text(&name)?;
        let mut json = match to_lossless_json(ctx, &value)? {
            Some(lossless_json) => lossless_json,
            None => {
                non_json_names.push(name.clone());
                to_lossy_json(ctx, vm, &value)?.unwrap_or_default()
            }
        };
        replace_lone_escapes(&mut json);
        values.insert(name, serde_json::from_slice(&json).unwrap_or(Json::Null));
    }
    Ok((
        Json::Object(values).to_string().into_bytes(),
        non_json_names,
    ))
}

/// Serializes like `JSON.stringify`, but returns `None` instead of throwing, for example on a cycle
/// or a `BigInt`.
fn to_lossy_json<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>, value: &Value<'js>) -> Result<Option<Vec<u8>>> {
    let bytes = value.as_object().and_then(Object::as_typed_array::<u8>);
    if bytes.is_some_and(|bytes| bytes.len() > MAX_SERIALIZED_ARRAY_BYTES) {
        return Ok(None);
    }
    match to_json(ctx, value) {
        Err(Error::Exception) if !vm.clock.has_interrupted() => {
            ctx.catch();
            Ok(None)
        }
        result => result,
    }
}
