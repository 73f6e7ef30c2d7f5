//! Finds the Rust value of an instance. [`Class::borrow`] looks up the id of the class each time, and checks it again.

use rquickjs::class::{Borrow, BorrowMut, JsCell, JsClass};
use rquickjs::{Class, Error, Result, qjs};

/// The `ClassCell` of rquickjs, to which an instance points.
#[repr(C)]
struct ClassCell<T> {
    _functions: *const (),
    cell: T,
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
        let mut class = 0;
        // SAFETY: a `Class` is always an instance of `C`, and keeps its cell alive. Debug builds check the layout below.
        let cell = unsafe {
            let opaque = qjs::JS_GetAnyOpaque(self.as_raw(), &raw mut class);
            &(*opaque.cast::<ClassCell<JsCell<'js, C>>>()).cell
        };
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
