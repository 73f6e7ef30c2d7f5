//! Stores an engine's main userdata, which almost every native function needs.
//!
//! rquickjs rejects new userdata while a guard of any other exists. Native functions keep this data
//! while they run module code, which may add userdata, so [`get`] returns a plain reference.

use rquickjs::{Ctx, Error, JsLifetime, Result};
use std::ops::Deref;

/// The type is private, so only the runtime can remove the value from the userdata.
struct Stored<T>(T);

// SAFETY: `Changed` replaces the lifetime in the only field.
unsafe impl<'js, T: JsLifetime<'js>> JsLifetime<'js> for Stored<T> {
    type Changed<'to> = Stored<T::Changed<'to>>;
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
    if ctx.userdata::<Stored<T>>().is_some() {
        return Err(Error::Unknown);
    }
    ctx.store_userdata(Stored(value))
        .map_err(|_| Error::Unknown)?;
    Ok(())
}

/// Returns the userdata if it is set and has type `T`.
#[inline]
pub(crate) fn get<'a, 'js, T: JsLifetime<'js>>(ctx: &'a Ctx<'js>) -> Option<DataRef<'a, T>> {
    let stored = ctx.userdata::<Stored<T>>()?;
    let value = std::ptr::from_ref(&stored.0);
    // SAFETY: the userdata is boxed, so it keeps its address. `set` never replaces it, so it lives
    // as long as the runtime, which `ctx` keeps alive.
    Some(DataRef(unsafe { &*value }))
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
