//! An optional value behind a lock, for fields that most requests never set.

use parking_lot::Mutex;
use std::sync::OnceLock;

/// An optional value that threads share. Until it is first set, it takes two words, and a read
/// takes no lock.
pub(super) struct LazyOption<T>(OnceLock<Box<Mutex<Option<T>>>>);

impl<T> LazyOption<T> {
    pub(super) const fn none() -> Self {
        Self(OnceLock::new())
    }

    pub(super) fn set(&self, value: Option<T>) {
        if value.is_some() || self.0.get().is_some() {
            *self.0.get_or_init(Box::default).lock() = value;
        }
    }

    pub(super) fn is_some(&self) -> bool {
        self.0.get().is_some_and(|value| value.lock().is_some())
    }

    pub(super) fn take(&self) -> Option<T> {
        self.0.get()?.lock().take()
    }

    pub(super) fn cloned(&self) -> Option<T>
    where
        T: Clone,
    {
        self.0.get()?.lock().clone()
    }
}

impl<T> Default for LazyOption<T> {
    fn default() -> Self {
        Self::none()
    }
}

impl<T: Clone> Clone for LazyOption<T> {
    fn clone(&self) -> Self {
        let copy = Self::none();
        copy.set(self.cloned());
        copy
    }
}
