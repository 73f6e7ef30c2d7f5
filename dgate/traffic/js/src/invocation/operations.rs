//! Polls a hook invocation's pending asynchronous operations, such as `fetch` calls.

use crate::engine::operation::{Outcome, StartedOperation};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A set of pending operations, optimized for the common case of one. That one is stored inline,
/// because `FuturesUnordered` wakes its task after polling all futures, which would poll the whole
/// request again.
#[derive(Default)]
pub(super) struct Operations {
    first: Option<StartedOperation>,
    others: Option<FuturesUnordered<StartedOperation>>,
}

impl Operations {
    fn push(&mut self, started: StartedOperation) {
        match &self.first {
            None => self.first = Some(started),
            Some(_) => self.others.get_or_insert_default().push(started),
        }
    }

    pub(super) fn len(&self) -> usize {
        let others = self.others.as_ref().map_or(0, FuturesUnordered::len);
        usize::from(self.first.is_some()) + others
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        let others = self.others.iter().flatten();
        self.first.iter().chain(others).map(|started| started.id)
    }

    pub(super) fn count_without_timers(&self) -> usize {
        let all = self.first.iter().chain(self.others.iter().flatten());
        all.filter(|started| !started.is_timer).count()
    }

    /// Adds the `started` operations, polls all, and moves the finished ones to `ended`.
    pub(super) fn poll_all(
        &mut self,
        cx: &mut Context<'_>,
        started: &mut Vec<StartedOperation>,
        ended: &mut VecDeque<(u64, Outcome)>,
    ) {
        for started in started.drain(..) {
            self.push(started);
        }
        let previous_len = ended.len();
        while let Poll::Ready(end) = self.poll_next(cx) {
            ended.push_back(end);
        }
        if ended.len() > previous_len + 1 {
            sort_immediate_timers(&mut ended.make_contiguous()[previous_len..]);
        }
    }

    /// Polls for the next finished operation.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<(u64, Outcome)> {
        if let Some(first) = &mut self.first
            && let Poll::Ready(end) = Pin::new(first).poll(cx)
        {
            self.first = None;
            return Poll::Ready(end);
        }
        match &mut self.others {
            Some(others) => match others.poll_next_unpin(cx) {
                Poll::Ready(Some(end)) => Poll::Ready(end),
                _ => Poll::Pending,
            },
            None => Poll::Pending,
        }
    }
}

/// Sorts timers of 0 ms by the order in which they were set, because the runtime wakes the last one
/// first.
fn sort_immediate_timers(ended: &mut [(u64, Outcome)]) {
    let is_immediate = |end: &&mut (u64, Outcome)| matches!(end.1, Outcome::Immediate);
    let mut ids: Vec<u64> = ended
        .iter_mut()
        .filter(is_immediate)
        .map(|end| end.0)
        .collect();
    ids.sort_unstable();
    for (end, id) in ended.iter_mut().filter(is_immediate).zip(ids) {
        end.0 = id;
    }
}
