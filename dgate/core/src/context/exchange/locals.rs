//! Typed storage for a client request, or for one call (a single pass through the stack).
//!
//! It is separate from [`Exchange::vars`] for two reasons: an application may hold the `vars` lock
//! while it calls the gateway, which would deadlock, and a hash table is too expensive for one or
//! two values.

use super::Exchange;
use super::slots::Slots;
use parking_lot::MutexGuard;
use smallvec::SmallVec;
use std::any::Any;
use std::sync::Arc;

/// A small copy-on-write type map that holds at most one value of each type.
#[derive(Clone, Default)]
pub struct Locals(SmallVec<Arc<dyn Any + Send + Sync>, 3>);

impl Locals {
    /// The value of this type.
    #[inline]
    pub fn get<T: Any>(&self) -> Option<&T> {
        self.0.iter().find_map(|value| value.downcast_ref())
    }

    /// The value of this type, which is copied first if another map shares it.
    #[inline]
    pub fn get_mut<T: Any + Clone + Send + Sync>(&mut self) -> Option<&mut T> {
        let value = self.0.iter_mut().find(|value| value.is::<T>())?;
        if Arc::strong_count(value) > 1 || Arc::weak_count(value) > 0 {
            *value = Arc::new(value.downcast_ref::<T>()?.clone());
        }
        Arc::get_mut(value)?.downcast_mut()
    }

    /// Like [`Self::get_mut`], but inserts the default value if there is none.
    #[inline]
    pub fn get_or_insert_default<T: Any + Clone + Default + Send + Sync>(&mut self) -> &mut T {
        if self.get::<T>().is_none() {
            self.0.push(Arc::new(T::default()));
        }
        self.get_mut()
            .expect("the value exists or was just inserted")
    }

    /// Sets or replaces the value of this type.
    #[inline]
    pub fn insert<T: Any + Send + Sync>(&mut self, value: T) {
        match self.0.iter_mut().find(|existing| existing.is::<T>()) {
            Some(existing) => *existing = Arc::new(value),
            None => self.0.push(Arc::new(value)),
        }
    }

    /// Another reference to the value of this type.
    fn shared<T: Any>(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        self.0.iter().find(|value| value.is::<T>()).cloned()
    }

    /// Removes and returns the value of this type.
    pub fn remove<T: Any + Clone + Send + Sync>(&mut self) -> Option<T> {
        let position = self.0.iter().position(|value| value.is::<T>())?;
        let value = self.0.swap_remove(position).downcast().ok()?;
        Some(Arc::unwrap_or_clone(value))
    }
}

/// # Values of one call
impl Exchange {
    /// Stores a value for this [call](Self::new_call) and for the calls that it starts later,
    /// replacing any value of the same type.
    ///
    /// Use it to pass a value from a plugin's `guard` or `request_modifier` to its later hooks.
    /// Unlike a value in [`Self::vars`], it cannot be overwritten by a concurrent call of the same
    /// client request. A request handler may run in a child call, so values that it sets are
    /// visible only to inner layers.
    #[inline]
    pub fn set_call_var<T: Any + Send + Sync>(&self, value: T) {
        self.locals().insert(value);
    }

    /// Returns the value of this type that the call has [set](Self::set_call_var) or inherited.
    #[inline]
    pub fn call_var<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.locals().shared::<T>()?.downcast().ok()
    }

    /// The values of this call. Hold the guard only briefly.
    #[inline]
    pub(crate) fn locals(&self) -> MutexGuard<'_, Locals> {
        self.0.call.locals.lock()
    }

    /// The gateway's values for the whole client request. Hold the guard only briefly.
    #[inline]
    pub(crate) fn request_locals(&self) -> MutexGuard<'_, Locals> {
        self.request().locals.lock()
    }

    /// Gives a new exchange the value of this type from the [`locals`](Self::locals) of another.
    pub(crate) fn share_local<T: Any>(&self, from: &Self) {
        let value = from.locals().shared::<T>();
        self.locals().0.extend(value);
    }

    /// Like [`Self::share_local`], for [`request_locals`](Self::request_locals).
    pub(crate) fn share_request_local<T: Any>(&self, from: &Self) {
        let value = from.request_locals().shared::<T>();
        self.request_locals().0.extend(value);
    }

    /// The state of optional features, which all calls of the client request share.
    #[inline(always)]
    pub(crate) fn slots(&self) -> &Slots {
        &self.request().slots
    }

    /// Updates a result of this call and of its ancestors. New calls do not inherit it.
    pub(super) fn report_value<T: Any + Clone + Default + Send + Sync>(
        &self,
        update: impl Fn(&mut T),
    ) {
        self.report(|results| {
            let mut values = results.values.get_or_init(Box::default).lock();
            update(values.get_or_insert_default());
        });
    }

    /// The result that this call or its descendants have [reported](Self::report_value).
    #[inline]
    pub(super) fn reported<T: Any + Clone>(&self) -> Option<T> {
        self.0.call.results.values.get()?.lock().get().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_keeps_its_values_when_the_original_changes() {
        let mut locals = Locals::default();
        locals.insert(1_u8);
        locals.insert("text");
        let copy = locals.clone();
        *locals.get_or_insert_default::<u8>() += 1;
        assert_eq!(locals.remove(), Some("text"));
        assert_eq!(locals.get(), Some(&2_u8));
        assert_eq!(locals.get::<&str>(), None);
        assert_eq!(copy.get(), Some(&1_u8));
        assert_eq!(copy.get(), Some(&"text"));
    }
}
