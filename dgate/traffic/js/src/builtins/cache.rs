//! Native functions for `dgate/cache`, a size-limited in-memory cache. Each node has one cache per
//! namespace or private module.

use crate::engine::cache::{CacheView, Key};
use crate::engine::json;
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::text::{Text, coerced};
use crate::engine::vm::vm;
use dgate_core::internal::exchange::Observers;
use dgate_core::units;
use rquickjs::function::{Func, Opt};
use rquickjs::{Ctx, Exception, Object, Result, Value};
use std::time::Duration;

const API: &str = "dgate/cache";

/// Maximum size of a value.
pub(super) const MAX_VALUE_SIZE: usize = 1024 * 1024;
const MAX_KEY_SIZE: usize = 1024;

pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("cacheGet", native::function(ctx, 1, get)?)?;
    native.set("cacheSet", Func::from(set))?;
    native.set("cacheIncrement", Func::from(increment))?;
    native.set("cacheDelete", Func::from(delete))
}

/// Returns the current module's cache. `api` names the calling API in error messages.
pub(super) fn readable(ctx: &Ctx<'_>, api: &str) -> Result<CacheView> {
    let call = vm(ctx)?.call(ctx, api)?;
    let recorder = Observers::use_recorder(&call.exchange());
    let candidate = recorder.and_then(|recorder| recorder.changed_modules());
    Ok(call.module.cache.view(call.module.name.clone(), candidate))
}

/// Like [`readable`], but fails in a shadow request, which must not have side effects.
pub(super) fn writable(ctx: &Ctx<'_>, api: &str) -> Result<CacheView> {
    let call = vm(ctx)?.call(ctx, api)?;
    let allowed = call.check_side_effect(&format!("changing {api}"));
    allowed.map_err(|message| Exception::throw_type(ctx, &message))?;
    readable(ctx, api)
}

fn get<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let ctx = call.ctx();
    let [key] = call.arguments()?;
    let key = Key::Value(coerced(ctx, &key)?.into());
    match readable(ctx, API)?.get(&key) {
        Some(value) => NativeReturn::new(ctx, json::parse(ctx, &vm(ctx)?.parser, &value)?),
        None => Ok(NativeReturn::UNDEFINED),
    }
}

fn set<'js>(ctx: Ctx<'js>, Text(key): Text, Text(json): Text, ttl: Opt<Value<'js>>) -> Result<()> {
    if json.len() > MAX_VALUE_SIZE || key.len() > MAX_KEY_SIZE {
        return Err(Exception::throw_range(
            &ctx,
            "dgate/cache accepts values up to 1 MiB and keys up to 1 KiB",
        ));
    }
    let ttl = duration(&ctx, ttl.0)?;
    writable(&ctx, API)?.insert(Key::Value(key.into()), json.as_bytes().into(), ttl);
    Ok(())
}

fn increment<'js>(ctx: Ctx<'js>, Text(key): Text, by: f64, ttl: Opt<Value<'js>>) -> Result<f64> {
    if key.len() > MAX_KEY_SIZE {
        return Err(Exception::throw_range(
            &ctx,
            "dgate/cache accepts keys up to 1 KiB",
        ));
    }
    let ttl = duration(&ctx, ttl.0)?;
    match writable(&ctx, API)?.increment(&Key::Value(key.into()), by as i64, ttl) {
        Some(sum) => Ok(sum as f64),
        None => Err(Exception::throw_type(
            &ctx,
            "increment: the cached value and the sum must be safe integers",
        )),
    }
}

fn delete(ctx: Ctx<'_>, Text(key): Text) -> Result<()> {
    writable(&ctx, API)?.remove(&Key::Value(key.into()));
    Ok(())
}

/// Parses a TTL in the configuration's duration syntax, such as `300ms`. Returns `None` if the
/// value is missing, `undefined` or `null`.
pub(super) fn duration<'js>(ctx: &Ctx<'js>, value: Option<Value<'js>>) -> Result<Option<Duration>> {
    let Some(value) = value.filter(|v| !v.is_undefined() && !v.is_null()) else {
        return Ok(None);
    };
    let text = coerced(ctx, &value)?;
    let parsed: units::Duration = text
        .parse()
        .map_err(|e| Exception::throw_type(ctx, &format!("ttl: {e}")))?;
    Ok(Some(parsed.into()))
}
