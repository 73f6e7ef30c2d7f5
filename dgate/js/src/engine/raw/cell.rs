//! Finds the Rust value of an instance. [`Class::borrow`] looks up the id of the class each time, and checks it again.

use rquickjs::class::{Borrow, BorrowMut, JsCell, JsClass};
use rquickjs::{Class, Ctx, Error, Exception, Result, qjs};

/// The `ClassCell` of rquickjs, to which an instance points.
#[repr(C)]
struct ClassCell<T> {
    _functions: *const (),
    cell: T,
}

/// The address that the cell of an instance has in a [`ClassCell`].
#[inline]
fn address_of_cell<'js, C: JsClass<'js>>(instance: &Class<'js, C>) -> *const JsCell<'js, C> {
    let mut class = 0;
    // SAFETY: the instance is alive, and the function only reads it.
    let opaque = unsafe { qjs::JS_GetAnyOpaque(instance.as_raw(), &raw mut class) };
    let offset = std::mem::offset_of!(ClassCell<JsCell<'js, C>>, cell);
    opaque.wrapping_byte_add(offset).cast_const().cast()
}

/// Fails if rquickjs stores this value elsewhere than [`ClassCell`] says. Each engine calls it before it runs any code,
/// because Cargo may choose a newer `rquickjs-core` for a program that uses this crate.
pub(crate) fn check_layout<'js, C: JsClass<'js>>(ctx: &Ctx<'js>, value: C) -> Result<()> {
    let instance = Class::instance(ctx.clone(), value)?;
    if std::ptr::eq(address_of_cell(&instance), instance.get_cell()) {
        return Ok(());
    }
    let message = "this version of rquickjs-core is not supported: build with DGate's Cargo.lock";
    Err(Exception::throw_internal(ctx, message))
}

/// Cheaper forms of the methods that borrow an instance, for code that most requests run.
pub(crate) trait DirectCell<'js, C: JsClass<'js>> {
    /// Like [`Class::get_cell`].
    fn cell(&self) -> &JsCell<'js, C>;

    /// Like [`Class::try_borrow`].
    fn try_read(&self) -> Result<Borrow<'_, 'js, C>>;

    /// Like [`Class::try_borrow_mut`].
    fn try_write(&self) -> Result<BorrowMut<'_, 'js, C>>;
}

impl<'js, C: JsClass<'js>> DirectCell<'js, C> for Class<'js, C> {
    #[inline]
    fn cell(&self) -> &JsCell<'js, C> {
        // SAFETY: a `Class` is always an instance of `C`, and keeps its cell alive. `check_layout` has checked the address.
        let cell = unsafe { &*address_of_cell(self) };
        debug_assert!(std::ptr::eq(cell, self.get_cell()));
        cell
    }

    #[inline]
    fn try_read(&self) -> Result<Borrow<'_, 'js, C>> {
        self.cell().try_borrow().map_err(Error::ClassBorrow)
    }

    #[inline]
    fn try_write(&self) -> Result<BorrowMut<'_, 'js, C>> {
        self.cell().try_borrow_mut().map_err(Error::ClassBorrow)
    }
}
