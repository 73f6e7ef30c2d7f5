//! Stores an engine's main userdata in the QuickJS context's opaque pointer. Almost every native
//! function needs this data, so avoiding a table lookup matters.

use rquickjs::{Ctx, Error, JsLifetime, Result, qjs};
use std::any::TypeId;
use std::ops::Deref;

/// The target of the opaque pointer. The type is private, so only the runtime can remove it from
/// the userdata.
#[repr(C)]
struct Stored<'js, T> {
    type_id: TypeId,
    ctx: Ctx<'js>,
    value: T,
}

// SAFETY: `'js` is the only lifetime, and `Changed` replaces it in every field.
unsafe impl<'js, T: JsLifetime<'js>> JsLifetime<'js> for Stored<'js, T> {
    type Changed<'to> = Stored<'to, T::Changed<'to>>;
}

impl<T> Drop for Stored<'_, T> {
    fn drop(&mut self) {
        // SAFETY: `self` keeps the context alive.
        unsafe { qjs::JS_SetContextOpaque(self.ctx.as_raw().as_ptr(), std::ptr::null_mut()) };
    }
}

/// A reference to an engine's userdata.
pub(crate) struct DataRef<'a, T>(&'a T);

impl<T> Deref for DataRef<'_, T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0
    }
}

/// Stores the userdata, or fails if it is already set. The runtime must have only this context.
pub(crate) fn set<'js, T: JsLifetime<'js>>(ctx: &Ctx<'js>, value: T) -> Result<()> {
    if ctx.userdata::<Stored<'js, T>>().is_some() {
        return Err(Error::Unknown);
    }
    let stored = Stored {
        type_id: TypeId::of::<T::Changed<'static>>(),
        ctx: ctx.clone(),
        value,
    };
    ctx.store_userdata(stored).map_err(|_| Error::Unknown)?;
    let stored = ctx.userdata::<Stored<'js, T>>().ok_or(Error::Unknown)?;
    let pointer = std::ptr::from_ref::<Stored<'js, T>>(&stored).cast_mut();
    // SAFETY: the userdata is boxed, so it keeps its address. It resets the pointer when it is
    // dropped.
    unsafe { qjs::JS_SetContextOpaque(ctx.as_raw().as_ptr(), pointer.cast()) };
    Ok(())
}

/// Returns the userdata if it is set and has type `T`.
#[inline]
pub(crate) fn get<'a, 'js, T: JsLifetime<'js>>(ctx: &'a Ctx<'js>) -> Option<DataRef<'a, T>> {
    // SAFETY: the pointer is null or comes from `set`. Each `Stored` begins with the id of its
    // type.
    unsafe {
        let pointer = qjs::JS_GetContextOpaque(ctx.as_raw().as_ptr());
        if *pointer.cast::<TypeId>().as_ref()? != TypeId::of::<T::Changed<'static>>() {
            return None;
        }
        Some(DataRef(&(*pointer.cast::<Stored<'js, T>>()).value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rquickjs::{Context, Runtime};

    #[derive(JsLifetime)]
    struct Number(u8);

    #[derive(JsLifetime)]
    struct Other;

    #[test]
    fn is_set_once_and_found_by_its_type() {
        let runtime = Runtime::new().unwrap();
        Context::full(&runtime).unwrap().with(|ctx| {
            assert!(get::<Number>(&ctx).is_none());
            set(&ctx, Number(1)).unwrap();
            assert!(set(&ctx, Number(2)).is_err());
            assert!(get::<Other>(&ctx).is_none());
            let found = get::<Number>(&ctx).unwrap();
            let Number(number) = &*found;
            assert_eq!(*number, 1);
        });
    }
}
