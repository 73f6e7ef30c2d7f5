//! Charges the Rust memory behind a `ctx`, `Request`, `Response` or `Headers` to `limits.memory`.
//!
//! A hook's first few objects are charged only if they still exist when its invocation ends. Most
//! hooks therefore charge nothing, and clients cannot exhaust an engine's memory by keeping many
//! requests with large headers open.
//!
//! An engine's first few objects are not even measured. An engine whose hooks finish immediately
//! never has more, so these hooks do no bookkeeping.

use super::raw::{Memory, MemoryCharge};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::{Arc, OnceLock};

/// How many objects of an invocation may be charged later, and the maximum size of each.
const MAX_DEFERRED_OBJECTS: usize = 8;
const MAX_DEFERRED_BYTES: usize = 128 * 1024;

/// How many objects of an engine are never charged.
const MAX_EXEMPT_OBJECTS: usize = 16;
/// The maximum size of an exempt object that a module creates. The limits for headers bound the
/// size of a received one.
pub(super) const MAX_EXEMPT_BYTES: usize = 16 * 1024;

/// The memory of one message. The objects that refer to the message share it.
#[derive(Clone)]
pub(crate) struct MessageMemory(Arc<Usage>);

struct Usage {
    size: usize,
    charge: OnceLock<MemoryCharge>,
}

impl MessageMemory {
    pub(super) fn charged(size: usize, charge: MemoryCharge) -> Self {
        let charge = OnceLock::from(charge);
        Self(Arc::new(Usage { size, charge }))
    }

    /// The size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.0.size
    }
}

/// Counts the exempt messages of an engine, which all refer to one empty usage.
pub(crate) struct Exemptions(MessageMemory);

impl Default for Exemptions {
    fn default() -> Self {
        let charge = OnceLock::new();
        Self(MessageMemory(Arc::new(Usage { size: 0, charge })))
    }
}

impl Exemptions {
    /// Returns `None` if too many exempt messages still exist.
    #[inline]
    pub(crate) fn take(&self) -> Option<MessageMemory> {
        let Self(memory) = self;
        (Arc::strong_count(&memory.0) <= MAX_EXEMPT_OBJECTS).then(|| memory.clone())
    }
}

/// The messages of a running invocation that have not been charged yet.
#[derive(Default)]
pub(crate) struct DeferredCharges(Mutex<SmallVec<MessageMemory, 4>>);

impl DeferredCharges {
    /// Returns `None` if the message must be charged immediately.
    #[inline]
    pub(super) fn defer(&self, size: usize) -> Option<MessageMemory> {
        let mut deferred = self.0.lock();
        if size > MAX_DEFERRED_BYTES || deferred.len() == MAX_DEFERRED_OBJECTS {
            return None;
        }
        let charge = OnceLock::new();
        let message = MessageMemory(Arc::new(Usage { size, charge }));
        deferred.push(message.clone());
        Some(message)
    }

    /// Charges the messages that the module has kept. If they exceed the limit, the engine's next
    /// entry fails.
    #[inline]
    pub(crate) fn settle(&self, memory: &Arc<Memory>) {
        let mut deferred = self.0.lock();
        while let Some(MessageMemory(usage)) = deferred.pop() {
            if Arc::strong_count(&usage) > 1
                && let Some(charge) = MemoryCharge::new(memory, usage.size)
            {
                usage.charge.get_or_init(|| charge);
            }
        }
    }
}
