//! Reports the service calls of a mirrored copy to the rollout that observes the original request,
//! so that a rollout can try a service that receives only copies.

use crate::body::Response;
use crate::error::ErrorKind;
use crate::exchange::features::observer::Observers;
use crate::exchange::features::uses::{Use, UseRecorder};
use crate::exchange::{Exchange, Observer};
use crate::metrics::RouteMetrics;
use std::sync::Arc;

/// Passes the uses of `copy` to the recorder of its original.
pub(super) fn follow(copy: &Exchange, recorder: Arc<dyn UseRecorder>) {
    let observer = MirrorObserver(Arc::new(MirroredUses(recorder)));
    Observers::set_rollout(copy, Box::new(observer));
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

/// Observes only the uses of a mirrored copy, because no client gets its response.
struct MirrorObserver(Arc<MirroredUses>);

impl Observer for MirrorObserver {
    fn responded(&self, _: &mut Response, _: Option<ErrorKind>) {}

    fn module_limit(&self) {}

    fn ended(&self, _: Option<ErrorKind>) {}

    fn candidate(&self) -> Option<(u64, &RouteMetrics)> {
        None
    }

    fn use_recorder(&self) -> Option<Arc<dyn UseRecorder>> {
        Some(self.0.clone())
    }
}
