//! Serializes JavaScript values to JSON. This is faster than QuickJS, which allocates a key array
//! and several strings per object, and copies a string by characters.
//!
//! The output is identical to QuickJS's, and each getter and `toJSON` method runs once. QuickJS
//! writes only exotic objects, such as proxies.

use super::call::Call;
use super::failure::Limit;
use super::invoke::Invoke;
use super::json::{StepCounter, time_limit_error};
use super::keys::KeyCache;
use super::raw::fiber::JAVASCRIPT_BYTES;
use super::raw::light::{AtomRef, Kind, OwnedJsValue};
use super::raw::native::{self, NativeCall, NativeReturn};
use super::shapes::{KeyList, ShapeCache};
use super::text::{coerced, text};
use super::vm::vm;
use rquickjs::atom::PredefinedAtom;
use rquickjs::{Ctx, Error, Exception, Function, Object, Result, Value};
use smallvec::SmallVec;

/// Maximum nesting depth. The search for cycles takes quadratic time in it.
const MAX_DEPTH: usize = 1000;

/// Maximum nesting depth of a value that counts as surviving a round trip.
const MAX_LOSSLESS_DEPTH: usize = 64;

/// Maximum output size while a module is loading. Afterwards, the limit is `limits.memory`.
const MAX_BYTES_WHILE_LOADING: usize = 1024 * 1024;

/// Whether a byte is ASCII and needs no escape.
static NEEDS_NO_ESCAPE: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = b' ';
    while byte <= b'~' {
        table[byte as usize] = !matches!(byte, b'"' | b'\\');
        byte += 1;
    }
    table
};

/// Returns `JSON.stringify(value)` as UTF-8, or `None` if the value has no JSON representation.
pub(crate) fn to_json<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<Option<Vec<u8>>> {
    write(ctx, value, false)
}

/// Like [`to_json`], but returns `None` unless the value would survive a round trip through JSON.
pub(crate) fn to_lossless_json<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<Option<Vec<u8>>> {
    match write(ctx, value, true) {
        Err(Error::FromJs { .. }) => Ok(None),
        result => result,
    }
}

fn write<'js>(
    ctx: &Ctx<'js>,
    value: &Value<'js>,
    requires_lossless: bool,
) -> Result<Option<Vec<u8>>> {
    let vm = vm(ctx)?;
    let glue = vm.glue()?;
    let call = vm.current.borrow().clone();
    let call = call.as_deref();
    let mut writer = Writer {
        ctx,
        object_prototype: &glue.object_prototype,
        requires_lossless,
        out: Vec::with_capacity(256),
        limit: call.map_or(MAX_BYTES_WHILE_LOADING, |call| call.module.limits.memory),
        call,
        ancestors: SmallVec::new(),
        keys: &vm.serialized_keys,
        shapes: &vm.parser.shapes,
        steps: StepCounter::new(&vm.clock),
    };
    let is_serializable = writer.value(&OwnedJsValue::from_value(value), Member::Root)?;
    Ok(is_serializable.then_some(writer.out))
}

/// The key that is passed to a value's `toJSON` method.
#[derive(Clone, Copy)]
enum Member<'a, 'js> {
    Root,
    Index(u32),
    Name(AtomRef<'a, 'js>),
}

/// Implements `JSON.stringify` (ECMAScript §25.5.2) without a replacer or indentation.
struct Writer<'a, 'js> {
    ctx: &'a Ctx<'js>,
    call: Option<&'a Call>,
    /// `Object.prototype`
    object_prototype: &'a Object<'js>,
    /// Whether to fail at the first value that would not survive a round trip through JSON.
    requires_lossless: bool,
    out: Vec<u8>,
    /// Maximum output size in bytes. The buffer is outside the JavaScript heap, but the same limit
    /// applies.
    limit: usize,
    /// The addresses of the objects that are being written, from the outermost one.
    ancestors: SmallVec<usize, 8>,
    keys: &'a KeyCache<'js>,
    shapes: &'a ShapeCache<'js>,
    steps: StepCounter<'a>,
}

impl<'js> Writer<'_, 'js> {
    /// Writes a value. Returns false and writes nothing if the value has no JSON form.
    fn value(&mut self, value: &OwnedJsValue<'_, 'js>, key: Member<'_, 'js>) -> Result<bool> {
        if self.out.len() > self.limit {
            return Err(self.exceeded());
        }
        if !self.steps.step_within_time() {
            return Err(time_limit_error(self.ctx));
        }
        if !matches!(value.kind(), Kind::Object | Kind::BigInt) {
            return self.without_to_json(value);
        }
        if self.requires_lossless && value.is_proxy() {
            return Err(lossy_error());
        }
        let to_json = value.get(AtomRef::predefined(PredefinedAtom::ToJSON))?;
        if to_json.is_function() {
            self.check_lossy_allowed()?;
            return self.write_to_json_result(value, &to_json, key);
        }
        self.without_to_json(value)
    }

    /// Fails if the output must be lossless.
    fn check_lossy_allowed(&self) -> Result<()> {
        if self.requires_lossless {
            return Err(lossy_error());
        }
        Ok(())
    }

    #[cold]
    fn check_deep_value(&self) -> Result<()> {
        self.check_lossy_allowed()?;
        // A `toJSON` method may have started this writer on a stack that is already deep.
        if self.ancestors.len() < MAX_DEPTH && vm(self.ctx)?.stack_used() < JAVASCRIPT_BYTES {
            return Ok(());
        }
        let message =
            format!("the value is nested too deeply for JSON: the limit is {MAX_DEPTH} levels");
        Err(Exception::throw_range(self.ctx, &message))
    }

    /// Writes the result of an object's `toJSON`.
    #[inline(never)]
    fn write_to_json_result(
        &mut self,
        object: &OwnedJsValue<'_, 'js>,
        to_json: &OwnedJsValue<'_, 'js>,
        key: Member<'_, 'js>,
    ) -> Result<bool> {
        let function = Function::from_value(to_json.to_value())?;
        let result: Value = function.invoke_on(&object.to_value(), (self.name(key)?,))?;
        self.without_to_json(&OwnedJsValue::from_value(&result))
    }

    /// Writes a value without calling its `toJSON`.
    #[inline]
    fn without_to_json(&mut self, value: &OwnedJsValue<'_, 'js>) -> Result<bool> {
        match value.kind() {
            Kind::Int(int) => self.int(int.into()),
            Kind::Float(float) => self.float(float)?,
            Kind::String => return self.string(value),
            Kind::Bool(true) => self.out.extend_from_slice(b"true"),
            Kind::Bool(false) => self.out.extend_from_slice(b"false"),
            Kind::Null => self.out.extend_from_slice(b"null"),
            Kind::Other if value.to_value().is_undefined() => return Ok(false),
            Kind::Object => return self.members(value),
            Kind::BigInt | Kind::Other => {
                self.check_lossy_allowed()?;
                return self.write_with_quickjs(value);
            }
        }
        Ok(true)
    }

    /// Writes an object or array.
    fn members(&mut self, object: &OwnedJsValue<'_, 'js>) -> Result<bool> {
        let is_array = object.is_array();
        if !(is_array || object.is_ordinary_object()) {
            self.check_lossy_allowed()?;
            return self.write_with_quickjs(object);
        }
        if self.ancestors.len() >= MAX_LOSSLESS_DEPTH {
            self.check_deep_value()?;
        }
        if self.requires_lossless && !is_array && !object.has_prototype(self.object_prototype)? {
            return Err(lossy_error());
        }
        let address = object.address();
        if self.ancestors.contains(&address) {
            self.check_lossy_allowed()?;
            return Err(Exception::throw_type(self.ctx, "circular reference"));
        }
        self.ancestors.push(address);
        if is_array {
            self.array(object)?;
        } else {
            self.object(object)?;
        }
        self.ancestors.pop();
        Ok(true)
    }

    fn array(&mut self, array: &OwnedJsValue<'_, 'js>) -> Result<()> {
        self.out.push(b'[');
        for index in 0..array.length()? {
            if index > 0 {
                self.out.push(b',');
            }
            if !self.value(&array.item(index)?, Member::Index(index))? {
                self.out.extend_from_slice(b"null");
            }
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, object: &OwnedJsValue<'_, 'js>) -> Result<()> {
        let keys = object.keys()?;
        self.out.push(b'{');
        let members_start = self.out.len();
        let mut key_list = KeyList::default();
        for key in keys.iter() {
            key_list.push(key);
            let value = object.get(key)?;
            let member_start = self.out.len();
            if member_start > members_start {
                self.out.push(b',');
            }
            self.key(key)?;
            if !self.value(&value, Member::Name(key))? {
                self.out.truncate(member_start);
            }
        }
        self.out.push(b'}');
        // Update the shape cache, because the next request will probably create an object with the
        // same keys.
        self.shapes.count(self.ctx, key_list, object)
    }

    #[inline]
    fn key(&mut self, key: AtomRef<'_, 'js>) -> Result<()> {
        if self.keys.write(key, &mut self.out) {
            return Ok(());
        }
        let begin = self.out.len();
        self.string(&key.to_string(self.ctx)?)?;
        self.out.push(b':');
        self.keys.remember(self.ctx, key, &self.out[begin..]);
        Ok(())
    }

    fn string(&mut self, string: &OwnedJsValue<'_, 'js>) -> Result<bool> {
        let out = &mut self.out;
        let is_valid_utf8 = string.with_bytes(|text| {
            if text.iter().all(|byte| NEEDS_NO_ESCAPE[usize::from(*byte)]) {
                out.push(b'"');
                out.extend_from_slice(text);
                out.push(b'"');
                return true;
            }
            let text = simdutf8::basic::from_utf8(text);
            text.is_ok_and(|text| serde_json::to_writer(out, text).is_ok())
        })?;
        if is_valid_utf8 {
            Ok(true)
        } else {
            // Lone surrogates are not valid UTF-8, so the engine escapes them.
            self.write_with_quickjs(string)
        }
    }

    fn int(&mut self, int: i64) {
        self.out
            .extend_from_slice(itoa::Buffer::new().format(int).as_bytes());
    }

    fn float(&mut self, float: f64) -> Result<()> {
        if !float.is_finite() {
            self.check_lossy_allowed()?;
            self.out.extend_from_slice(b"null");
        } else if float.trunc() == float && float.abs() < 1e15 {
            // Integers below 1e15 are exact in an `f64`, and JavaScript prints them without an
            // exponent.
            self.int(float as i64);
        } else {
            let value = Value::new_float(self.ctx.clone(), float);
            let digits = coerced(self.ctx, &value)?;
            self.out.extend_from_slice(digits.as_bytes());
        }
        Ok(())
    }

    /// QuickJS gets the value as the result of a `toJSON` method, so that it does not look for the
    /// value's own method again.
    #[inline(never)]
    fn write_with_quickjs(&mut self, value: &OwnedJsValue<'_, 'js>) -> Result<bool> {
        let holder = Object::new_proto(self.ctx.clone(), None)?;
        holder.set(PredefinedAtom::Value, value.to_value())?;
        let to_json = native::function(self.ctx, 0, held_value)?;
        holder.set(PredefinedAtom::ToJSON, to_json)?;
        let Some(json) = self.ctx.json_stringify(holder)? else {
            return Ok(false);
        };
        self.out.extend_from_slice(text(&json)?.as_bytes());
        Ok(true)
    }

    fn name(&self, key: Member<'_, 'js>) -> Result<Value<'js>> {
        let name = match key {
            Member::Root => OwnedJsValue::string(self.ctx, ""),
            Member::Index(index) => {
                OwnedJsValue::string(self.ctx, itoa::Buffer::new().format(index))
            }
            Member::Name(key) => key.to_string(self.ctx),
        };
        name.map(OwnedJsValue::into_value)
    }

    fn exceeded(&self) -> Error {
        if let Some(call) = self.call {
            let _ = call.exceeded.set(Limit::Memory);
        }
        Exception::throw_range(self.ctx, "the JSON text is larger than limits.memory")
    }
}

/// Returns `this.value`.
fn held_value<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let holder = OwnedJsValue::from_value(call.this_value());
    let value = holder.get(AtomRef::predefined(PredefinedAtom::Value))?;
    Ok(NativeReturn::shared(&value.into_value()))
}

/// The error for a value that would not survive a round trip through JSON.
fn lossy_error() -> Error {
    Error::new_from_js("value", "plain data")
}
