//! The structured clone algorithm (WHATWG HTML), for `clone.ts`.
//!
//! `walker` turns a value into [`Token`]s, and `builder` creates a value from them. Neither recurses,
//! so any depth is safe. They handle primitives, plain objects and arrays, and leave the other
//! classes to the functions of `clone.ts`. For a value that leaves its engine, `encoding` comes between
//! the two.

mod builder;
mod encoding;
mod walker;

use crate::engine::raw::light::{AtomRef, OwnedJsValue};
use crate::engine::raw::{bytes_array, copy_bytes};
use builder::Builder;
use encoding::Encoder;
pub(in crate::builtins) use encoding::decode_string;
use rquickjs::function::Func;
use rquickjs::{Ctx, Error, Function, Object, Result, TypedArray, Value};

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("clone", Func::from(clone))?;
    native.set("serialize", Func::from(serialize))?;
    native.set("deserialize", Func::from(deserialize))
}

/// A step through a value, in depth-first order.
enum Token<'k, 'c, 'js> {
    Primitive(OwnedJsValue<'c, 'js>),
    /// An object that has occurred before. Each `Bytes` and `Begin` takes the next number.
    Reference(u32),
    /// An `ArrayBuffer` that cannot be resized.
    Bytes(&'k [u8]),
    /// The contents and an `End` follow.
    Begin(Container),
    Key(AtomRef<'k, 'js>),
    End,
}

#[derive(Clone, Copy)]
enum Container {
    /// Contains keys, each followed by its value.
    Object,
    /// Contains values.
    Array,
    /// An array with holes or named properties. Contains keys and values, like an object.
    SparseArray { length: u32 },
    /// An instance of another class. Contains the items of its `Description` in `clone.ts`.
    Instance,
}

fn clone<'js>(
    ctx: Ctx<'js>,
    value: Value<'js>,
    describe: Function<'js>,
    create: Function<'js>,
    fill: Function<'js>,
) -> Result<Value<'js>> {
    let mut builder = Builder::new(&ctx, create, fill)?;
    walker::walk(&ctx, &value, &describe, |token| builder.push(token))?;
    builder.finish()
}

fn serialize<'js>(
    ctx: Ctx<'js>,
    value: Value<'js>,
    limit: usize,
    describe: Function<'js>,
) -> Result<Option<TypedArray<'js, u8>>> {
    let bytes = encode(&ctx, &value, limit, &describe)?;
    bytes.map(|bytes| bytes_array(&ctx, &bytes)).transpose()
}

/// Returns `None` if the value takes more than `limit` bytes.
pub(in crate::builtins) fn encode<'js>(
    ctx: &Ctx<'js>,
    value: &Value<'js>,
    limit: usize,
    describe: &Function<'js>,
) -> Result<Option<Vec<u8>>> {
    let mut encoder = Encoder::new();
    let walked = walker::walk(ctx, value, describe, |token| {
        encoder.push(ctx, token)?;
        // The bytes are outside the engine's memory limit, so stop as soon as they are too many.
        if encoder.bytes.len() > limit {
            return Err(Error::Allocation);
        }
        Ok(())
    });
    if encoder.bytes.len() > limit {
        return Ok(None);
    }
    walked?;
    Ok(Some(encoder.bytes))
}

fn deserialize<'js>(
    ctx: Ctx<'js>,
    bytes: Value<'js>,
    create: Function<'js>,
    fill: Function<'js>,
) -> Result<Value<'js>> {
    let mut builder = Builder::new(&ctx, create, fill)?;
    encoding::decode(&ctx, &copy_bytes(&bytes).unwrap_or_default(), &mut builder)?;
    builder.finish()
}
