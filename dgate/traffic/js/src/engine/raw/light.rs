//! Lightweight wrappers for QuickJS values and atoms, used in hot native loops such as JSON
//! parsing.
//!
//! Every rquickjs [`Value`] holds a counted reference to its context and queries its type on each
//! conversion, which takes a third of such a loop's time. An [`OwnedJsValue`] borrows the context
//! instead.

use rquickjs::atom::PredefinedAtom;
use rquickjs::{Ctx, Error, JsLifetime, Object, Result, Value, qjs};
use smallvec::SmallVec;
use std::ffi::c_int;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;

/// The flags of an object literal's properties: configurable, writable and enumerable. A failed
/// definition throws.
const DATA_PROPERTY: c_int = (qjs::JS_PROP_C_W_E | qjs::JS_PROP_THROW) as c_int;

/// The initial elements of a new array.
pub(crate) type FirstItems<'c, 'js> = SmallVec<OwnedJsValue<'c, 'js>, 8>;

/// An owned reference to a JavaScript value.
pub(crate) struct OwnedJsValue<'c, 'js> {
    ctx: &'c Ctx<'js>,
    raw: qjs::JSValue,
}

/// A value's type, including the value itself if it is stored inline.
pub(crate) enum Kind {
    Null,
    Bool(bool),
    Int(i32),
    Float(f64),
    String,
    Object,
    BigInt,
    /// `undefined` or a symbol.
    Other,
}

impl<'c, 'js> OwnedJsValue<'c, 'js> {
    pub(crate) fn null(ctx: &'c Ctx<'js>) -> Self {
        let raw = qjs::JS_NULL;
        Self { ctx, raw }
    }

    pub(crate) fn bool(ctx: &'c Ctx<'js>, bool: bool) -> Self {
        let raw = if bool { qjs::JS_TRUE } else { qjs::JS_FALSE };
        Self { ctx, raw }
    }

    pub(crate) fn number(ctx: &'c Ctx<'js>, number: f64) -> Self {
        let raw = qjs::JS_NewFloat64(number);
        Self { ctx, raw }
    }

    #[inline]
    pub(crate) fn string(ctx: &'c Ctx<'js>, text: &str) -> Result<Self> {
        Self::string_from_bytes(ctx, text.as_bytes())
    }

    /// The inverse of [`Self::with_bytes`]. Invalid bytes become replacement characters.
    #[inline]
    pub(crate) fn string_from_bytes(ctx: &'c Ctx<'js>, text: &[u8]) -> Result<Self> {
        let length = text.len() as qjs::size_t;
        // SAFETY: the engine copies the bytes, and the result is ours.
        unsafe {
            let raw = qjs::JS_NewStringLen(pointer(ctx), text.as_ptr().cast(), length);
            Self::from_result(ctx, raw)
        }
    }

    /// An empty plain object.
    pub(crate) fn object(ctx: &'c Ctx<'js>) -> Result<Self> {
        // SAFETY: the result is ours.
        unsafe { Self::from_result(ctx, qjs::JS_NewObject(pointer(ctx))) }
    }

    pub(crate) fn array(ctx: &'c Ctx<'js>, items: FirstItems<'c, 'js>) -> Result<Self> {
        let count = c_int::try_from(items.len()).map_err(|_| Error::Allocation)?;
        let items: SmallVec<qjs::JSValue, 8> = items.into_iter().map(Self::into_raw).collect();
        // SAFETY: the engine takes over the references of the items, even if it fails. The result
        // is ours.
        unsafe {
            let raw = qjs::JS_NewArrayFrom(pointer(ctx), count, items.as_ptr());
            Self::from_result(ctx, raw)
        }
    }

    /// Creates a new reference to an rquickjs value.
    #[inline]
    pub(crate) fn from_value(value: &'c Value<'js>) -> Self {
        Self::shared(value.ctx(), value)
    }

    /// Like [`Self::from_value`], but the result may outlive `value`.
    #[inline]
    pub(crate) fn shared(ctx: &'c Ctx<'js>, value: &Value<'js>) -> Self {
        // SAFETY: the value is alive.
        let raw = unsafe { qjs::JS_DupValue(pointer(ctx), value.as_raw()) };
        Self { ctx, raw }
    }

    /// # Safety
    /// The caller must own `raw`, which must have been returned by this engine.
    #[inline]
    unsafe fn from_result(ctx: &'c Ctx<'js>, raw: qjs::JSValue) -> Result<Self> {
        // SAFETY: the function only reads the tag.
        if unsafe { qjs::JS_IsException(raw) } {
            return Err(Error::Exception);
        }
        Ok(Self { ctx, raw })
    }

    #[inline]
    fn into_raw(self) -> qjs::JSValue {
        ManuallyDrop::new(self).raw
    }

    pub(crate) fn into_value(self) -> Value<'js> {
        // SAFETY: the reference moves into the new value.
        unsafe { Value::from_raw(self.ctx.clone(), self.into_raw()) }
    }

    pub(crate) fn to_value(&self) -> Value<'js> {
        self.clone().into_value()
    }

    #[inline]
    pub(crate) fn kind(&self) -> Kind {
        // SAFETY: each payload is read only after its tag has matched.
        unsafe {
            match qjs::JS_VALUE_GET_NORM_TAG(self.raw) {
                qjs::JS_TAG_NULL => Kind::Null,
                qjs::JS_TAG_BOOL => Kind::Bool(qjs::JS_VALUE_GET_BOOL(self.raw)),
                qjs::JS_TAG_INT => Kind::Int(qjs::JS_VALUE_GET_INT(self.raw)),
                qjs::JS_TAG_FLOAT64 => Kind::Float(qjs::JS_VALUE_GET_FLOAT64(self.raw)),
                qjs::JS_TAG_STRING | qjs::JS_TAG_STRING_ROPE => Kind::String,
                qjs::JS_TAG_OBJECT => Kind::Object,
                qjs::JS_TAG_BIG_INT | qjs::JS_TAG_SHORT_BIG_INT => Kind::BigInt,
                _ => Kind::Other,
            }
        }
    }

    #[inline]
    pub(crate) fn is_object(&self) -> bool {
        matches!(self.kind(), Kind::Object)
    }

    /// False for a proxy of an array.
    pub(crate) fn is_array(&self) -> bool {
        // SAFETY: the value is alive, and the function only reads it.
        unsafe { qjs::JS_IsArray(self.raw) }
    }

    /// Whether this is an object without internal state, such as a literal or an instance of a class.
    pub(crate) fn is_ordinary_object(&self) -> bool {
        // SAFETY: as above.
        unsafe { qjs::JS_GetClassID(self.raw) == super::OBJECT_CLASS }
    }

    /// Identifies an object for as long as it lives.
    pub(crate) fn address(&self) -> usize {
        // SAFETY: the pointer is not dereferenced.
        unsafe { qjs::JS_VALUE_GET_PTR(self.raw).addr() }
    }

    pub(crate) fn is_proxy(&self) -> bool {
        // SAFETY: as above.
        unsafe { qjs::JS_IsProxy(self.raw) }
    }

    pub(crate) fn is_function(&self) -> bool {
        // SAFETY: as above.
        unsafe { qjs::JS_IsFunction(pointer(self.ctx), self.raw) }
    }

    /// Whether the direct prototype is this object.
    pub(crate) fn has_prototype(&self, prototype: &Object<'js>) -> Result<bool> {
        // SAFETY: the values are alive, and the result is ours. Only the pointers of objects are
        // compared.
        unsafe {
            let actual = qjs::JS_GetPrototype(pointer(self.ctx), self.raw);
            let actual = Self::from_result(self.ctx, actual)?;
            let expected = qjs::JS_VALUE_GET_PTR(prototype.as_raw());
            Ok(actual.is_object() && qjs::JS_VALUE_GET_PTR(actual.raw) == expected)
        }
    }

    /// `value[key]`
    #[inline]
    pub(crate) fn get(&self, key: AtomRef<'_, 'js>) -> Result<Self> {
        // SAFETY: the value and the atom are alive, and the result is ours.
        unsafe {
            let raw = qjs::JS_GetProperty(pointer(self.ctx), self.raw, key.raw);
            Self::from_result(self.ctx, raw)
        }
    }

    /// `value[index]`
    #[inline]
    pub(crate) fn item(&self, index: u32) -> Result<Self> {
        // SAFETY: the value is alive, and the result is ours.
        unsafe {
            let raw = qjs::JS_GetPropertyUint32(pointer(self.ctx), self.raw, index);
            Self::from_result(self.ctx, raw)
        }
    }

    /// The length of an array.
    pub(crate) fn length(&self) -> Result<u32> {
        let mut length = 0;
        // SAFETY: the value is alive.
        check(unsafe { qjs::JS_GetLength(pointer(self.ctx), self.raw, &raw mut length) })?;
        Ok(u32::try_from(length).unwrap_or(u32::MAX))
    }

    /// Defines a data property. Unlike an assignment, this does not invoke setters such as
    /// `__proto__`.
    #[inline]
    pub(crate) fn define(&self, key: AtomRef<'_, 'js>, value: Self) -> Result<()> {
        let ctx = pointer(self.ctx);
        let value = value.into_raw();
        // SAFETY: the object and the atom are alive. The engine takes over the value, even if it
        // fails.
        check(unsafe { qjs::JS_DefinePropertyValue(ctx, self.raw, key.raw, value, DATA_PROPERTY) })
    }

    /// Like [`Self::define`], for an item of an array.
    #[inline]
    pub(crate) fn define_item(&self, index: u32, value: Self) -> Result<()> {
        let ctx = pointer(self.ctx);
        let value = value.into_raw();
        // SAFETY: as above.
        check(unsafe {
            qjs::JS_DefinePropertyValueUint32(ctx, self.raw, index, value, DATA_PROPERTY)
        })
    }

    /// The keys of an object, as in `Object.keys`.
    pub(crate) fn keys(&self) -> Result<OwnKeys<'c, 'js>> {
        const ENUMERABLE_NAMES: c_int = (qjs::JS_GPN_STRING_MASK | qjs::JS_GPN_ENUM_ONLY) as c_int;
        let mut table = std::ptr::null_mut();
        let mut count = 0;
        // SAFETY: the value is alive. If the function succeeds, the table is ours.
        check(unsafe {
            qjs::JS_GetOwnPropertyNames(
                pointer(self.ctx),
                &raw mut table,
                &raw mut count,
                self.raw,
                ENUMERABLE_NAMES,
            )
        })?;
        let ctx = self.ctx;
        Ok(OwnKeys { ctx, table, count })
    }

    /// Passes a string's bytes to `read` without copying. They are UTF-8, except for lone
    /// surrogates.
    #[inline]
    pub(crate) fn with_bytes<T>(&self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        let ctx = pointer(self.ctx);
        let mut length = 0;
        // SAFETY: the engine returns this number of bytes or null, and keeps the bytes until they
        // are freed.
        unsafe {
            let text = qjs::JS_ToCStringLen(ctx, &raw mut length, self.raw);
            if text.is_null() {
                return Err(Error::Exception);
            }
            let result = read(std::slice::from_raw_parts(text.cast::<u8>(), length));
            qjs::JS_FreeCString(ctx, text);
            Ok(result)
        }
    }
}

impl Clone for OwnedJsValue<'_, '_> {
    #[inline]
    fn clone(&self) -> Self {
        // SAFETY: the value is alive.
        let raw = unsafe { qjs::JS_DupValue(pointer(self.ctx), self.raw) };
        Self { ctx: self.ctx, raw }
    }
}

impl Drop for OwnedJsValue<'_, '_> {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: `self` owns this reference and is not used again.
        unsafe { qjs::JS_FreeValue(pointer(self.ctx), self.raw) }
    }
}

/// The result of [`OwnedJsValue::keys`].
pub(crate) struct OwnKeys<'c, 'js> {
    ctx: &'c Ctx<'js>,
    table: *mut qjs::JSPropertyEnum,
    count: u32,
}

impl<'js> OwnKeys<'_, 'js> {
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    #[inline]
    pub(crate) fn get(&self, index: u32) -> Option<AtomRef<'_, 'js>> {
        // SAFETY: the table has `count` entries, and keeps their atoms alive.
        (index < self.count)
            .then(|| AtomRef::new(unsafe { (*self.table.add(index as usize)).atom }))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = AtomRef<'_, 'js>> {
        (0..self.count).map_while(|index| self.get(index))
    }
}

impl Drop for OwnKeys<'_, '_> {
    fn drop(&mut self) {
        // SAFETY: `self` owns the table and its atoms.
        unsafe { qjs::JS_FreePropertyEnum(pointer(self.ctx), self.table, self.count) }
    }
}

/// A borrowed atom (interned property key).
#[derive(Clone, Copy)]
pub(crate) struct AtomRef<'a, 'js> {
    raw: qjs::JSAtom,
    owner: PhantomData<&'a Ctx<'js>>,
}

impl<'js> AtomRef<'_, 'js> {
    fn new(raw: qjs::JSAtom) -> Self {
        let owner = PhantomData;
        Self { raw, owner }
    }

    /// Predefined atoms live as long as the engine.
    pub(crate) fn predefined(atom: PredefinedAtom) -> Self {
        Self::new(atom as qjs::JSAtom)
    }

    /// Returns an ID that is unique among the engine's live atoms.
    pub(crate) fn id(self) -> u32 {
        self.raw
    }

    pub(crate) fn to_string<'c>(self, ctx: &'c Ctx<'js>) -> Result<OwnedJsValue<'c, 'js>> {
        // SAFETY: the atom is alive, and the result is ours.
        unsafe { OwnedJsValue::from_result(ctx, qjs::JS_AtomToString(pointer(ctx), self.raw)) }
    }

    #[inline]
    pub(crate) fn to_owned(self, ctx: &Ctx<'js>) -> OwnedAtom<'js> {
        // SAFETY: the atom is alive.
        let raw = unsafe { qjs::JS_DupAtom(pointer(ctx), self.raw) };
        let ctx = ctx.clone();
        OwnedAtom { ctx, raw }
    }
}

/// An owned reference to an atom. Unlike [`rquickjs::Atom`], it exposes the atom's ID.
pub(crate) struct OwnedAtom<'js> {
    ctx: Ctx<'js>,
    raw: qjs::JSAtom,
}

// SAFETY: `'js` is the lifetime of the context, and the only lifetime.
unsafe impl<'js> JsLifetime<'js> for OwnedAtom<'js> {
    type Changed<'to> = OwnedAtom<'to>;
}

impl<'js> OwnedAtom<'js> {
    pub(crate) fn new(ctx: &Ctx<'js>, text: &str) -> Result<Self> {
        Self::from_bytes(ctx, text.as_bytes())
    }

    /// Like [`Self::new`], for the bytes of [`OwnedJsValue::with_bytes`].
    pub(crate) fn from_bytes(ctx: &Ctx<'js>, text: &[u8]) -> Result<Self> {
        // SAFETY: the engine copies the text, and the atom is ours.
        let raw = unsafe {
            if text.is_ascii() {
                let length = text.len() as qjs::size_t;
                qjs::JS_NewAtomLen(pointer(ctx), text.as_ptr().cast(), length)
            } else {
                // `JS_NewAtomLen` compares the bytes with known keys in Latin-1, and would find
                // `Ã¤` for `ä`.
                let string = OwnedJsValue::string_from_bytes(ctx, text)?;
                qjs::JS_ValueToAtom(pointer(ctx), string.raw)
            }
        };
        if raw == qjs::JS_ATOM_NULL {
            return Err(Error::Exception);
        }
        let ctx = ctx.clone();
        Ok(Self { ctx, raw })
    }

    #[inline]
    pub(crate) fn borrowed(&self) -> AtomRef<'_, 'js> {
        AtomRef::new(self.raw)
    }
}

impl Drop for OwnedAtom<'_> {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: `self` owns this reference and is not used again.
        unsafe { qjs::JS_FreeAtom(pointer(&self.ctx), self.raw) }
    }
}

#[inline]
fn pointer(ctx: &Ctx<'_>) -> *mut qjs::JSContext {
    ctx.as_raw().as_ptr()
}

/// A negative status means that the engine has thrown.
#[inline]
fn check(status: c_int) -> Result<()> {
    if status < 0 {
        return Err(Error::Exception);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rquickjs::{Context, Runtime};

    /// QuickJS aborts on shutdown if a reference has leaked.
    #[test]
    fn builds_and_reads_values_without_leaks() {
        let runtime = Runtime::new().unwrap();
        let context = Context::full(&runtime).unwrap();
        context.with(|ctx| {
            let mut items = FirstItems::new();
            items.push(OwnedJsValue::object(&ctx).unwrap());
            items.push(OwnedJsValue::number(&ctx, 1.5));
            let array = OwnedJsValue::array(&ctx, items).unwrap();
            let text = OwnedJsValue::string(&ctx, "ä").unwrap();
            array.define_item(2, text).unwrap();
            let object = OwnedJsValue::object(&ctx).unwrap();
            let key = OwnedAtom::new(&ctx, "__proto__").unwrap();
            object.define(key.borrowed(), array).unwrap();

            let keys = object.keys().unwrap();
            let array = object.get(keys.iter().next().unwrap()).unwrap();
            assert_eq!(array.length().unwrap(), 3);
            assert!(matches!(array.item(1).unwrap().kind(), Kind::Float(_)));
            let json = ctx.json_stringify(object.to_value()).unwrap().unwrap();
            assert_eq!(json.to_string().unwrap(), r#"{"__proto__":[{},1.5,"ä"]}"#);
        });
    }
}
