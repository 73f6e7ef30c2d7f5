//! Shares state between a plugin's live and candidate instances during a rollout. Each instance
//! offers its state through the [`Handover`] in its `Setup`, where the candidate can also retrieve
//! the live instance's state.
//!
//! ```
//! use dgate_core::handover::Handover;
//! let live = Handover::default();
//! let count = std::sync::Arc::new(7u32);
//! live.offer(&count);
//! assert_eq!(Handover::for_candidate(&live).live::<u32>(), Some(count));
//! ```

use std::any::Any;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock, Weak};

/// Weak, so that a plugin does not keep its earlier versions alive.
type SharedStateSlot = Arc<AssertUnwindSafe<OnceLock<Weak<dyn Any + Send + Sync>>>>;

/// Gives a plugin's candidate instance access to the live instance's state during a rollout.
#[derive(Clone, Default)]
#[doc(alias = "SharedState")]
pub struct Handover {
    offered_state: SharedStateSlot,
    live: Option<SharedStateSlot>,
}

impl Handover {
    /// Creates the handover for a rollout candidate, linked to the live plugin instance's handover.
    pub fn for_candidate(live: &Self) -> Self {
        Self {
            offered_state: SharedStateSlot::default(),
            live: Some(live.offered_state.clone()),
        }
    }

    /// Makes `state` available to later versions of the plugin. Only the first call has an effect.
    pub fn offer<T: Send + Sync + 'static>(&self, state: &Arc<T>) {
        let state: Weak<T> = Arc::downgrade(state);
        let _ = self.offered_state.set(state);
    }

    /// Returns the state offered by the live plugin instance, if this instance belongs to a rollout
    /// candidate.
    pub fn live<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.live.as_ref()?.get()?.upgrade()?.downcast().ok()
    }
}

impl fmt::Debug for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handover").finish_non_exhaustive()
    }
}
