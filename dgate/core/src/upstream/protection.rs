//! The state that protects a service as a whole: its circuit breaker and its limit of concurrent requests. It outlives
//! changes of the other settings, and the statistics read it.

use super::endpoint;
use crate::layer::breaker::{Breaker, BreakerConfig};
use crate::layer::inflight::{Inflight, MaxInflightConfig};
use crate::metrics::{self, Names, Seen, Watched};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Protection {
    pub(super) breaker: Option<Arc<Breaker>>,
    pub(super) inflight: Option<Arc<Inflight>>,
}

impl Protection {
    /// Unchanged parts take over the state of `older`, and a new limit shares its places with that of `live`.
    pub(super) fn new(
        breaker: Option<BreakerConfig>,
        inflight: Option<MaxInflightConfig>,
        older: Option<&Self>,
        live: Option<&Self>,
        names: Option<Names>,
    ) -> Arc<Self> {
        let breaker = breaker.map(|config| {
            let same = older.and_then(|o| o.breaker.clone().filter(|b| *b.config() == config));
            same.unwrap_or_else(|| Arc::new(endpoint::breaker(config, names.clone())))
        });
        let inflight = inflight.map(|config| {
            let same = older.and_then(|o| o.inflight.clone().filter(|i| *i.config() == config));
            same.unwrap_or_else(|| {
                let new = Inflight::new(config);
                Arc::new(match live.and_then(|live| live.inflight.as_deref()) {
                    Some(live) => new.beside(live),
                    None => new,
                })
            })
        });
        let this = Arc::new(Self { breaker, inflight });
        if let Some(names) = names.filter(|_| this.breaker.is_some() || this.inflight.is_some()) {
            let watched: Arc<dyn Watched> = this.clone();
            metrics::watch(names, Arc::downgrade(&watched));
        }
        this
    }
}

impl Watched for Protection {
    fn seen(&self) -> Seen {
        Seen {
            breaker: self.breaker.as_ref().map(|b| b.word()),
            inflight: self.inflight.as_ref().map(|i| i.under_way() as u64),
            waiting: self.inflight.as_ref().map(|i| i.waiting() as u64),
            ..Seen::default()
        }
    }
}
