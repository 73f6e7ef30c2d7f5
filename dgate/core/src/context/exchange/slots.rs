//! Typed storage for the state of features that most requests do not use.

use std::any::{Any, TypeId};
use std::sync::OnceLock;

/// An append-only type map that lends out its values without a lock. A lookup in an empty map is a
/// single load. A value that changes needs its own lock or atomics.
#[derive(Default)]
pub(crate) struct Slots(OnceLock<Box<Slot<dyn Any + Send + Sync>>>);

struct Slot<T: ?Sized> {
    /// Lets a search skip other types without a virtual call.
    id: TypeId,
    next: Slots,
    value: T,
}

impl Slots {
    /// The value of this type.
    #[inline(always)]
    pub(crate) fn get<T: Any>(&self) -> Option<&T> {
        self.0.get()?;
        self.find()
    }

    #[inline(never)]
    fn find<T: Any>(&self) -> Option<&T> {
        let mut slot = self.0.get()?;
        while slot.id != TypeId::of::<T>() {
            slot = slot.next.0.get()?;
        }
        slot.value.downcast_ref()
    }

    /// The value of this type, which `create` provides if there is none.
    pub(crate) fn get_or_init<T: Any + Send + Sync>(&self, create: impl Fn() -> T) -> &T {
        let mut slots = self;
        loop {
            let slot = slots.0.get_or_init(|| {
                Box::new(Slot {
                    id: TypeId::of::<T>(),
                    next: Self::default(),
                    value: create(),
                })
            });
            match slot.value.downcast_ref() {
                Some(value) => return value,
                None => slots = &slot.next,
            }
        }
    }

    /// The value of this type, which starts as its default.
    pub(crate) fn get_or_default<T: Any + Default + Send + Sync>(&self) -> &T {
        self.get_or_init(T::default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_keeps_its_first_value() {
        let slots = Slots::default();
        assert_eq!(slots.get::<u8>(), None);
        slots.get_or_init(|| 1_u8);
        slots.get_or_init(|| "text");
        assert_eq!(slots.get_or_init(|| 2_u8), &1);
        assert_eq!(slots.get(), Some(&"text"));
        assert_eq!(slots.get::<u16>(), None);
    }
}
