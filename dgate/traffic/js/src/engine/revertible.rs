//! A value that both versions of a rollout write, such as a gauge or a condition. What the candidate
//! has written is reverted if its rollout does not complete, because the live version may never
//! overwrite it.

/// How a rollout has ended. `None` while it is active.
pub(crate) type RolloutResults<'a> = &'a dyn Fn(u64) -> Option<RolloutResult>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RolloutResult {
    Committed,
    Discarded,
}

pub(crate) struct Revertible<T> {
    current: Option<T>,
    /// The rollout whose candidate has written `current`, and the live version's value.
    candidate: Option<(u64, Option<T>)>,
}

impl<T> Default for Revertible<T> {
    fn default() -> Self {
        Self {
            current: None,
            candidate: None,
        }
    }
}

impl<T> Revertible<T> {
    pub(crate) fn get(&self) -> Option<&T> {
        self.current.as_ref()
    }

    /// The current value, and the one that a revert would restore.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &T> {
        let live = self.candidate.iter().flat_map(|(_, live)| live);
        self.current.iter().chain(live)
    }

    /// Replaces the value. `rollout` is set if a candidate writes it.
    pub(crate) fn set(&mut self, value: Option<T>, rollout: Option<u64>) {
        let previous = std::mem::replace(&mut self.current, value);
        let live = self.candidate.take().map_or(previous, |(_, live)| live);
        self.candidate = rollout.map(|id| (id, live));
    }

    /// Keeps or reverts the candidate's value, if its rollout has ended.
    pub(crate) fn settle(&mut self, results: RolloutResults<'_>) {
        let Some(result) = self.candidate.as_ref().and_then(|(id, _)| results(*id)) else {
            return;
        };
        if let Some((_, live)) = self.candidate.take()
            && result == RolloutResult::Discarded
        {
            self.current = live;
        }
    }
}

impl Revertible<f64> {
    /// Adds to the value. An adjustment counts a real event, so it also applies to the live
    /// version's value, unless only the candidate has this gauge.
    pub(crate) fn adjust(&mut self, by: f64, rollout: Option<u64>) {
        let Some(current) = &mut self.current else {
            return self.set(Some(by), rollout);
        };
        *current += by;
        match &mut self.candidate {
            Some((_, Some(live))) => *live += by,
            Some(_) if rollout.is_none() => self.candidate = None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settled(mut value: Revertible<f64>, result: Option<RolloutResult>) -> Option<f64> {
        value.settle(&|_| result);
        value.get().copied()
    }

    fn overwritten_by_candidate() -> Revertible<f64> {
        let mut value = Revertible::default();
        value.set(Some(1.0), None);
        value.set(Some(20.0), Some(7));
        value.set(Some(30.0), Some(7));
        value.adjust(2.0, Some(7));
        value
    }

    #[test]
    fn only_a_discarded_candidate_is_reverted() {
        let results = [
            None,
            Some(RolloutResult::Committed),
            Some(RolloutResult::Discarded),
        ];
        let values = results.map(|result| settled(overwritten_by_candidate(), result));
        assert_eq!(values, [Some(32.0), Some(32.0), Some(3.0)]);
    }

    #[test]
    fn a_later_write_of_the_live_version_stays() {
        let mut value = overwritten_by_candidate();
        value.set(Some(5.0), None);
        assert_eq!(settled(value, Some(RolloutResult::Discarded)), Some(5.0));
    }

    #[test]
    fn a_gauge_that_only_the_candidate_has_disappears() {
        let mut value = Revertible::default();
        value.adjust(1.0, Some(7));
        assert_eq!(settled(value, Some(RolloutResult::Discarded)), None);
    }
}
