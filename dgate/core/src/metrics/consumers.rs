//! The requests of each consumer. Only declared consumers count, because the names in tokens have no limit.

use super::{CLASSES, class_of};
use crate::exchange::Exchange;
use http::StatusCode;
use metrics::{Counter, counter};
use std::sync::{Arc, OnceLock};

/// Marks an exchange that counts for its consumer.
#[derive(Clone)]
struct Counted;

/// Lets an exchange count in `dgate_consumer_requests_total`.
pub fn count_consumer(ctx: &Exchange) {
    ctx.vars().insert(Counted);
}

/// The counters of a consumer. A clone shares those that exist.
#[derive(Clone, Default)]
pub(crate) struct ConsumerMetrics(OnceLock<Arc<[OnceLock<Counter>; CLASSES.len()]>>);

// Counters have no state that a panic could break, and programs may rely on these traits of `Consumers`.
impl std::panic::UnwindSafe for ConsumerMetrics {}
impl std::panic::RefUnwindSafe for ConsumerMetrics {}

#[inline]
pub(super) fn answered(ctx: &Exchange, status: StatusCode) {
    if let Some(who) = ctx.identity()
        && ctx.vars().get::<Counted>().is_some()
    {
        count(ctx, &who.name, class_of(status));
    }
}

fn count(ctx: &Exchange, name: &str, class: usize) -> Option<()> {
    let route = ctx.route()?;
    let ConsumerMetrics(counters) = route.consumers.as_ref()?.metrics_of(name)?;
    let register = |class: usize| {
        counter!(
            "dgate_consumer_requests_total",
            "namespace" => route.namespace.clone(), "consumer" => name.to_owned(), "status" => CLASSES[class],
        )
    };
    // The counters of errors start at 0 with the first request.
    let counters = counters.get_or_init(|| {
        Arc::new(std::array::from_fn(|class| match class {
            4.. => register(class).into(),
            _ => OnceLock::new(),
        }))
    });
    counters[class].get_or_init(|| register(class)).increment(1);
    Some(())
}
