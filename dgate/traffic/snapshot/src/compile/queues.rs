//! Validates queues, and the modules that send to them or consume them.

use super::Compilation;
use dgate_model::problem::Problem;
use dgate_model::resource::queue::ConsumedQueue;
use dgate_model::resource::{Key, Kind, Module, Spec, State};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the queues that the modules of a namespace consume, each with its module.
fn consumed_queues<'a>(
    state: &'a State,
    namespace: &'a str,
) -> impl Iterator<Item = (&'a Key, &'a ConsumedQueue)> {
    let modules = state.of_kind_in_namespace(Kind::Module, namespace);
    modules.flat_map(|(key, stored)| {
        let consumes = match &stored.spec {
            Spec::Module(module) => &module.consumes[..],
            _ => &[],
        };
        consumes.iter().map(move |consumed| (key, consumed))
    })
}

/// The consumers of one namespace's queues, by the queue's name.
pub(super) struct QueueConsumers<'a>(BTreeMap<&'a str, Vec<(&'a Key, &'a ConsumedQueue)>>);

impl<'a> QueueConsumers<'a> {
    pub(super) fn new(state: &'a State, namespace: &'a str) -> Self {
        let mut consumers = BTreeMap::<_, Vec<_>>::new();
        for (module, consumed) in consumed_queues(state, namespace) {
            consumers
                .entry(&*consumed.queue)
                .or_default()
                .push((module, consumed));
        }
        Self(consumers)
    }

    /// Returns the module of another entry for the same queue.
    fn other_consumer(&self, consumed: &ConsumedQueue) -> Option<&'a Key> {
        let mut all = self.0.get(&*consumed.queue)?.iter();
        let (module, _) = all.find(|(_, other)| !std::ptr::eq(*other, consumed))?;
        Some(module)
    }

    /// Whether a message that keeps failing would come back to its queue.
    fn is_in_cycle(&self, consumed: &ConsumedQueue) -> bool {
        let mut visited = BTreeSet::new();
        let mut next = consumed.dead_letter_queue.as_deref();
        while let Some(queue) = next.filter(|queue| visited.insert(*queue)) {
            let consumer = self.0.get(queue).and_then(|all| all.first());
            next = consumer.and_then(|(_, consumed)| consumed.dead_letter_queue.as_deref());
        }
        visited.contains(&*consumed.queue)
    }
}

impl Compilation<'_> {
    /// Reports a queue that would lose its messages without having asked for that.
    pub(super) fn check_durability(&mut self, key: &Key) {
        let queue = self.state.queue(key);
        if self.compiler.lacks_storage && queue.is_some_and(|queue| queue.needs_storage()) {
            let detail = "this gateway has no storage, so a restart would lose the messages: configure `storage`, or set `durable: false`";
            self.invalid(key, "/queue", detail);
        }
    }

    pub(super) fn check_consumes(
        &mut self,
        key: &Key,
        module: &Module,
        consumers: &QueueConsumers<'_>,
    ) {
        for (at, consumed) in module.consumes.iter().enumerate() {
            for (field, name) in consumed.queues() {
                self.check_queue(key, format!("/consumes/{at}/{field}"), name);
            }
            if let Some(other) = consumers.other_consumer(consumed) {
                let detail = format!(
                    "queue `{}` is also consumed by module `{}`, and a queue has one consumer: remove one of the entries",
                    consumed.queue, other.name
                );
                self.invalid(key, format!("/consumes/{at}/queue"), detail);
            }
            if consumers.is_in_cycle(consumed) {
                let detail = format!(
                    "the dead-letter queues lead back to `{}`, so a failing message would never stop: remove one `dead_letter_queue`",
                    consumed.queue
                );
                self.invalid(key, format!("/consumes/{at}/dead_letter_queue"), detail);
            }
        }
    }

    /// Reports a queue that a module needs, unless it exists and is a queue.
    pub(super) fn check_queue(&mut self, key: &Key, pointer: String, name: &str) {
        let queue = Key::new(Kind::Collection, &*key.namespace, name);
        if self.state.get(&queue).is_none() {
            self.check_dependency(key, pointer, queue);
        } else if self.state.queue(&queue).is_none() {
            let detail = format!("collection `{name}` is not a queue: give it `queue: true`");
            self.problems.push(Problem {
                other: Some(queue),
                ..Problem::invalid(key, pointer, detail)
            });
        }
    }
}
