//! Reports the service calls of a mirrored copy to the rollout that observes the original request,
//! so that a rollout can try a service that receives only copies.

use crate::exchange::Exchange;
use crate::exchange::features::observer::Observers;
use crate::exchange::features::uses::{Use, UseRecorder};
use std::sync::Arc;

/// Passes the uses of `copy` to the recorder of its original.
pub(super) fn follow(copy: &Exchange, recorder: Arc<dyn UseRecorder>) {
    Observers::report_uses_to(copy, Arc::new(MirroredUses(recorder)));
}

struct MirroredUses(Arc<dyn UseRecorder>);

impl UseRecorder for MirroredUses {
    fn record(&self, used: Use) {
        self.0.record(Use {
            is_mirrored: true,
            ..used
        });
    }
}
