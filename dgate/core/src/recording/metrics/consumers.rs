//! Per-consumer request counters (`dgate_consumer_requests_total`).

use super::{CLASSES, class_of};
use http::StatusCode;
use metrics::{Counter, counter};
use std::sync::{Arc, OnceLock};

/// A consumer's counters, by status class. Clones share all counters, including those registered
/// later.
#[derive(Clone, Default)]
pub(crate) struct ConsumerMetrics(Arc<OnceLock<Box<[OnceLock<Counter>; CLASSES.len()]>>>);

// Applications may rely on `Consumers` being unwind safe. A panic cannot corrupt a counter.
impl std::panic::UnwindSafe for ConsumerMetrics {}
impl std::panic::RefUnwindSafe for ConsumerMetrics {}

impl ConsumerMetrics {
    pub(crate) fn record_response(&self, namespace: &Arc<str>, name: &str, status: StatusCode) {
        let register = |class: usize| {
            counter!(
                "dgate_consumer_requests_total",
                "namespace" => namespace.clone(), "consumer" => name.to_owned(), "status" => CLASSES[class],
            )
        };
        // Register the 4xx and 5xx counters on the first request, so that they are exported from 0.
        let counters = self.0.get_or_init(|| {
            Box::new(std::array::from_fn(|class| match class {
                4.. => register(class).into(),
                _ => OnceLock::new(),
            }))
        });
        let class = class_of(status);
        counters[class].get_or_init(|| register(class)).increment(1);
    }
}
