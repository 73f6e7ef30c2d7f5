//! Storage for `caches`, the Cloudflare Workers Cache API.
//!
//! Responses share the `dgate/cache` store and its capacity, but use a separate key space. This
//! file only stores bytes; the HTTP caching rules are implemented in TypeScript.

use super::builtin::Builtin;
use super::cache::{MAX_VALUE_SIZE, readable, writable};
use crate::bridge::response::is_encoded_manually;
use crate::engine::cache::Key;
use crate::engine::raw;
use crate::engine::text::Text;
use aws_lc_rs::digest::{SHA256, digest};
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Result, TypedArray, Value};
use std::time::Duration;

pub(super) const MODULES: &[Builtin] = &[
    part!("caches/caches")
        .natives(&[install])
        .globals(&["caches", "Cache", "CacheStorage"]),
    part!("caches/rules"),
];

fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("largest", MAX_VALUE_SIZE)?;
    native.set("isEncodedManually", Func::from(is_encoded_manually))?;
    native.set("get", Func::from(get))?;
    native.set("set", Func::from(set))?;
    native.set("remove", Func::from(remove))
}

/// Hashes a cache key. Keys contain a URL and request header values, so they can be long and may
/// include credentials.
fn hashed_key(text: &str) -> Key {
    Key::Response(digest(&SHA256, text.as_bytes()).as_ref().into())
}

fn get(ctx: Ctx<'_>, Text(name): Text) -> Result<Option<TypedArray<'_, u8>>> {
    let entry = readable(&ctx, "caches")?.get(&hashed_key(&name));
    entry
        .map(|bytes| raw::bytes_array(&ctx, &bytes))
        .transpose()
}

fn set<'js>(ctx: Ctx<'js>, Text(name): Text, bytes: Value<'js>, seconds: u32) -> Result<()> {
    let cache = writable(&ctx, "caches")?;
    let bytes = raw::copy_bytes(&bytes).unwrap_or_default();
    let ttl = Duration::from_secs(seconds.into());
    cache.insert(hashed_key(&name), bytes.into(), Some(ttl));
    Ok(())
}

fn remove(ctx: Ctx<'_>, Text(name): Text) -> Result<bool> {
    Ok(writable(&ctx, "caches")?.remove(&hashed_key(&name)))
}
