//! The `responded_by` log field of a request that ended with an error or a plugin's own response.

use crate::exchange::Exchange;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

#[derive(Default)]
pub(crate) struct Responder {
    name: Mutex<Option<Arc<str>>>,
    /// The first request handler that returned an error.
    failed_handler: OnceLock<Arc<str>>,
}

impl Responder {
    pub(crate) fn set_name(ctx: &Exchange, name: Arc<str>) {
        *ctx.slots().get_or_default::<Self>().name.lock() = Some(name);
    }

    #[inline]
    pub(crate) fn name(ctx: &Exchange) -> Option<Arc<str>> {
        ctx.slots().get::<Self>()?.name.lock().clone()
    }

    #[cold]
    pub(crate) fn record_failed_handler(ctx: &Exchange, name: &str) {
        let responder = ctx.slots().get_or_default::<Self>();
        responder.failed_handler.get_or_init(|| name.into());
    }

    pub(crate) fn failed_handler(ctx: &Exchange) -> Option<Arc<str>> {
        ctx.slots().get::<Self>()?.failed_handler.get().cloned()
    }
}
