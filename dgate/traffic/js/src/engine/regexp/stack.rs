//! The regular expression matcher's working memory: capture slots and the backtracking stack.

use super::host::{Charge, ExceededLimit, Host};
use super::step::Index;

/// The value of a slot that has not been set.
pub(super) const UNSET: u32 = u32::MAX;

/// Stack capacity retained between matches (3 KiB). Additional frames count towards the memory
/// limit and are freed after the match.
const RETAINED_FRAMES: usize = 256;

/// An action to take when backtracking. QuickJS limits string length, so positions fit in a `u32`.
#[derive(Clone, Copy)]
pub(super) enum Frame {
    /// Continue at a step.
    Resume { step: Index, position: u32 },
    /// Restore a slot's previous value.
    Restore { slot: Index, value: u32 },
    /// Shorten a greedy `Repeat` to end in `earliest..position`, then continue at `next`.
    Shorten {
        next: Index,
        position: u32,
        earliest: u32,
    },
    /// Extend the lazy `Repeat` at `step` by at most `allowed` characters.
    Extend {
        step: Index,
        position: u32,
        allowed: u32,
    },
    /// Try the remaining candidates of a choice.
    Choose {
        choice: Index,
        position: u32,
        candidates: u32,
    },
    /// The body of a lookahead or lookbehind has failed.
    Look {
        is_negative: bool,
        after: Index,
        position: u32,
    },
}

#[derive(Default)]
pub(super) struct Stack {
    pub(super) slots: Vec<u32>,
    frames: Vec<Frame>,
    charges: Vec<Charge>,
}

impl Stack {
    /// Clears the stack for a new match.
    pub(super) fn reset(&mut self, slots: usize) {
        self.frames.clear();
        self.slots.clear();
        self.slots.resize(slots, UNSET);
    }

    /// Frees the frames if they grew beyond the retained capacity.
    pub(super) fn release(&mut self) {
        if !self.charges.is_empty() {
            self.frames = Vec::new();
            self.charges.clear();
        }
    }

    #[inline(always)]
    pub(super) fn push(&mut self, frame: Frame, host: &dyn Host) -> Result<(), ExceededLimit> {
        if self.frames.len() == self.frames.capacity() {
            self.grow(host)?;
        }
        self.frames.push(frame);
        Ok(())
    }

    #[inline(always)]
    pub(super) fn pop(&mut self) -> Option<Frame> {
        self.frames.pop()
    }

    /// Sets a slot and saves its previous value for backtracking.
    #[inline(always)]
    pub(super) fn set(
        &mut self,
        slot: Index,
        value: u32,
        host: &dyn Host,
    ) -> Result<(), ExceededLimit> {
        let value = std::mem::replace(&mut self.slots[slot as usize], value);
        // Consecutive writes to the same slot, such as a loop counter, need only one frame.
        if matches!(self.frames.last(), Some(&Frame::Restore { slot: last, .. }) if last == slot) {
            return Ok(());
        }
        self.push(Frame::Restore { slot, value }, host)
    }

    /// Removes the innermost [`Frame::Look`], and the alternatives within its body. Returns that
    /// frame, and the number of frames after it.
    pub(super) fn leave_look(&mut self) -> Option<(Frame, usize)> {
        let start = self
            .frames
            .iter()
            .rposition(|frame| matches!(frame, Frame::Look { .. }))?;
        let look = self.frames[start];
        let end = self.frames.len();
        let mut new_len = start;
        for index in start..end {
            if let Frame::Restore { .. } = self.frames[index] {
                self.frames[new_len] = self.frames[index];
                new_len += 1;
            }
        }
        self.frames.truncate(new_len);
        Some((look, end - start))
    }

    #[cold]
    fn grow(&mut self, host: &dyn Host) -> Result<(), ExceededLimit> {
        let additional = RETAINED_FRAMES.max(self.frames.len() / 2);
        if !self.frames.is_empty() {
            let charge = host.charge(additional * size_of::<Frame>());
            self.charges.push(charge.ok_or(ExceededLimit::Memory)?);
        }
        self.frames
            .try_reserve_exact(additional)
            .map_err(|_| ExceededLimit::Memory)
    }
}
