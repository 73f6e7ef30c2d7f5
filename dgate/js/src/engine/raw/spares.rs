//! Keeps instances of a native class for later hooks. Creating and freeing one costs about 700 instructions.
//!
//! An instance is kept only if JavaScript cannot tell it from a new one: nothing refers to it, not even weakly, and it has
//! its first prototype, no properties of its own, and is extensible. The engine has no functions for these questions, so
//! this file reads its objects. [`has_known_layout`] checks that. If it fails, no instance is kept.

use rquickjs::class::JsClass;
use rquickjs::{Class, Function, JsLifetime, Object, Result, qjs};
use std::any::TypeId;
use std::cell::RefCell;
use std::ffi::c_int;
use std::sync::OnceLock;

/// Maximum number of kept instances of a class.
const MAX_SPARES: usize = 32;

/// The start of the engine's `JSObject`. Its reference count is in front of it.
#[repr(C)]
struct ObjectData {
    _links: [usize; 2],
    /// The first flags, which include `extensible`.
    flags: u8,
    /// Stands for the prototype and the names of the properties.
    shape: usize,
    _properties: usize,
    weak_references: usize,
}

/// What JavaScript can change of an object of a native class, or observe of its use.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Condition {
    references: c_int,
    flags: u8,
    shape: usize,
    weak_references: usize,
}

impl From<&Object<'_>> for Condition {
    #[inline]
    fn from(object: &Object<'_>) -> Self {
        // SAFETY: the object is alive, and all these bytes are part of its allocation. They are read as numbers.
        unsafe {
            let data = qjs::JS_VALUE_GET_PTR(object.as_raw()).cast::<ObjectData>();
            Self {
                references: data.cast::<c_int>().sub(1).read(),
                flags: (*data).flags,
                shape: (*data).shape,
                weak_references: (*data).weak_references,
            }
        }
    }
}

#[derive(JsLifetime)]
struct Spare<'js> {
    class: TypeId,
    object: Object<'js>,
}

/// The prototype of a class, and the kept instances.
#[derive(JsLifetime)]
pub(crate) struct Spares<'js> {
    pub(crate) prototype: Object<'js>,
    /// An object that JavaScript never gets. It keeps the shape of new instances alive, and makes the engine copy that
    /// shape before any change.
    _template: Object<'js>,
    /// The condition of the template. `None` if the layout of objects is unknown.
    as_new: Option<Condition>,
    objects: RefCell<Vec<Spare<'js>>>,
}

impl<'js> Spares<'js> {
    pub(crate) fn new(prototype: Object<'js>) -> Result<Self> {
        let template = Object::new_proto(prototype.ctx().clone(), Some(&prototype))?;
        Ok(Self {
            prototype,
            as_new: is_readable().then(|| Condition::from(&template)),
            _template: template,
            objects: RefCell::default(),
        })
    }

    /// Whether this is the last reference to an unchanged object, and there is room for it.
    #[inline]
    pub(crate) fn accepts(&self, object: &Object<'js>) -> bool {
        let is_as_new = |as_new| as_new == Condition::from(object);
        self.as_new.is_some_and(is_as_new) && self.objects.borrow().len() < MAX_SPARES
    }

    /// Keeps an instance that [`Self::accepts`] has accepted.
    #[inline]
    pub(crate) fn put<C: JsClass<'js>>(&self, instance: Class<'js, C>) {
        self.objects.borrow_mut().push(Spare {
            class: TypeId::of::<C::Changed<'static>>(),
            object: instance.into_inner(),
        });
    }

    /// The instance that was kept last.
    #[inline]
    pub(crate) fn take<C: JsClass<'js>>(&self) -> Option<Class<'js, C>> {
        let spare = self.objects.borrow_mut().pop()?;
        if spare.class != TypeId::of::<C::Changed<'static>>() {
            return None;
        }
        // SAFETY: `put` has made the object from this type, which is a transparent wrapper of it.
        Some(unsafe { std::mem::transmute::<Object<'js>, Class<'js, C>>(spare.object) })
    }
}

/// The address of the shape of a plain object. `None` for other values, and if the layout of objects is unknown.
#[inline]
pub(super) fn shape_of(value: qjs::JSValue) -> Option<usize> {
    /// `JS_CLASS_OBJECT`, the first class of the engine.
    const PLAIN: qjs::JSClassID = 1;
    // SAFETY: the caller keeps the value alive, and only an object has a class.
    unsafe {
        if qjs::JS_GetClassID(value) != PLAIN || !is_readable() {
            return None;
        }
        Some((*qjs::JS_VALUE_GET_PTR(value).cast::<ObjectData>()).shape)
    }
}

#[inline]
fn is_readable() -> bool {
    static HAS_KNOWN_LAYOUT: OnceLock<bool> = OnceLock::new();
    *HAS_KNOWN_LAYOUT.get_or_init(|| has_known_layout().unwrap_or(false))
}

/// Whether each kind of change shows in the field that [`Condition`] has for it.
fn has_known_layout() -> Result<bool> {
    let (context, _) = super::engine(usize::MAX)?;
    context.with(|ctx| {
        let template = Object::new(ctx.clone())?;
        let new = Condition::from(&template);
        let after = |change: &str| -> Result<Condition> {
            let object = Object::new(ctx.clone())?;
            let change: Function = ctx.eval(format!("(object) => {{ {change}; }}"))?;
            change.call::<_, ()>((object.clone(),))?;
            Ok(Condition::from(&object))
        };
        Ok(new.references == 1
            && new.weak_references == 0
            && after("")? == new
            && after("globalThis.kept = object")?.references == 2
            && after("Object.preventExtensions(object)")?.flags != new.flags
            && after("object.name = 1")?.shape != new.shape
            && after("Object.setPrototypeOf(object, null)")?.shape != new.shape
            && after("globalThis.kept = new WeakSet([object])")?.weak_references != 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rquickjs::{Context, Runtime};

    #[test]
    fn accepts_only_objects_that_are_like_new_ones() {
        let runtime = Runtime::new().unwrap();
        Context::full(&runtime).unwrap().with(|ctx| {
            let spares = Spares::new(Object::new(ctx.clone()).unwrap()).unwrap();
            let is_accepted_after = |change: &str| {
                let object = Object::new_proto(ctx.clone(), Some(&spares.prototype)).unwrap();
                let change: Function = ctx.eval(format!("(o) => {{ {change}; }}")).unwrap();
                change.call::<_, ()>((object.clone(),)).unwrap();
                spares.accepts(&object)
            };
            assert!(is_accepted_after("o.missing; Object.keys(o)"));
            for change in [
                "globalThis.kept = o",
                "globalThis.kept = () => o",
                "globalThis.kept = new WeakRef(o)",
                "globalThis.kept = new WeakMap([[o, 1]])",
                "globalThis.kept = Object.create(o)",
                "o.user = 1",
                "o[0] = 1",
                "o[Symbol()] = 1",
                "Object.freeze(o)",
                "Object.setPrototypeOf(o, {})",
                "new (class extends (function () { return o; }) { #mark; })()",
            ] {
                assert!(!is_accepted_after(change), "{change}");
            }
        });
    }
}
