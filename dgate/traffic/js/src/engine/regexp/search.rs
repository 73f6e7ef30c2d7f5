//! The backtracking interpreter for compiled regular expressions. It explores paths in the same
//! order as QuickJS, but skips any that the next input character rules out.

use super::class::{Case, Class};
use super::host::{ExceededLimit, Host};
use super::program::Program;
use super::stack::{Frame, Stack, UNSET};
use super::step::{Index, Loop, Repeat, Step};
use super::symbols::Symbols;
use super::text::{Text, Unit};

/// Number of steps and characters between CPU limit checks, as in QuickJS.
const WORK_BETWEEN_CHECKS: usize = 10_000;

/// The current instruction and input position.
#[derive(Clone, Copy)]
struct MatchState {
    step: Index,
    position: usize,
}

impl MatchState {
    /// Advances to the next step, at `position`.
    #[inline(always)]
    fn next_at(self, position: usize) -> Self {
        Self {
            step: self.step + 1,
            position,
        }
    }

    /// Jumps to `step` without consuming input.
    #[inline(always)]
    fn jump(self, step: Index) -> Self {
        Self { step, ..self }
    }
}

/// The state after a step, or `None` if the step did not match.
type Outcome = Result<Option<MatchState>, ExceededLimit>;

/// Consecutive characters from one class.
struct Run {
    count: u32,
    end: usize,
}

/// Finds the first match at or after `start`. On success, `stack.slots` holds the capture
/// positions.
pub(super) fn search<U: Unit>(
    program: &Program,
    units: &[U],
    start: usize,
    stack: &mut Stack,
    host: &dyn Host,
) -> Result<bool, ExceededLimit> {
    stack.reset(program.header.all_slots());
    let mut search = Search {
        program,
        text: Text {
            units,
            is_unicode: program.header.is_unicode(),
        },
        stack,
        host,
        work: 0,
    };
    let result = search.try_positions(start);
    stack.release();
    result
}

struct Search<'a, U> {
    program: &'a Program,
    text: Text<'a, U>,
    stack: &'a mut Stack,
    host: &'a dyn Host,
    /// Work done since the last CPU limit check.
    work: usize,
}

impl<U: Unit> Search<'_, U> {
    fn try_positions(&mut self, mut position: usize) -> Result<bool, ExceededLimit> {
        if self.text.is_inside_pair(position) {
            position -= 1;
        }
        let is_anchored =
            self.program.header.is_sticky() || self.program.later_start.first == Symbols::NONE;
        loop {
            let start = MatchState { step: 0, position };
            if self.may_succeed(start) && self.matches_at(start)? {
                return Ok(true);
            }
            if is_anchored {
                return Ok(false);
            }
            match self.next_start(position + 1)? {
                Some(next) => position = next,
                None => return Ok(false),
            }
        }
    }

    /// Finds the first offset at or after `position` where the next two symbols can start a match.
    fn next_start(&mut self, mut position: usize) -> Result<Option<usize>, ExceededLimit> {
        let text = self.text;
        let prefix = &self.program.later_start;
        while position <= text.units.len() {
            let start = position;
            let end = (start + WORK_BETWEEN_CHECKS).min(text.units.len() + 1);
            while position < end {
                if prefix.first.contains(text.symbol(position))
                    && prefix.second.contains(text.symbol(position + 1))
                    && !text.is_inside_pair(position)
                {
                    self.record_work(position - start)?;
                    return Ok(Some(position));
                }
                position += 1;
            }
            self.record_work(end - start)?;
        }
        Ok(None)
    }

    /// Runs the program from one start position. A failed match leaves the stack unchanged.
    fn matches_at(&mut self, mut state: MatchState) -> Result<bool, ExceededLimit> {
        loop {
            self.record_work(1)?;
            let position = state.position;
            let next = state.next_at(position);
            let outcome = match self.program.steps[state.step as usize] {
                Step::Consume(class) => self.take(class, position).map(|end| state.next_at(end)),
                Step::Repeat(repeat) => self.repeat(repeat, state)?,
                Step::Back => (position > 0).then(|| state.next_at(self.text.before(position))),
                Step::Assert(assertion) => self.text.satisfies(assertion, position).then_some(next),
                Step::Backreference { slot, ignores_case } => {
                    self.reference(slot, ignores_case, state)?
                }
                Step::Jump(target) => Some(state.jump(target)),
                Step::Split {
                    preferred,
                    fallback,
                } => self.split(state.jump(preferred), state.jump(fallback))?,
                Step::Choose(choice) => {
                    let table = &self.program.choices[choice as usize];
                    let candidates = table
                        .candidates(self.text.symbol(position), self.text.symbol(position + 1));
                    self.choose(choice, candidates, position)?
                }
                Step::Save(slot) => {
                    self.stack.set(slot, position as u32, self.host)?;
                    Some(next)
                }
                Step::Clear { first, last } => {
                    self.clear(first, last)?;
                    Some(next)
                }
                Step::RequireProgress(slot) => self.has_moved(slot, position).then_some(next),
                Step::SetCounter { slot, iterations } => {
                    self.stack.set(slot, iterations, self.host)?;
                    Some(next)
                }
                Step::Loop(end) => self.end_iteration(end, state)?,
                Step::Look { is_negative, after } => self.start_look(is_negative, after, state)?,
                Step::EndLook => self.end_look()?,
                Step::Match => return Ok(true),
            };
            state = match outcome {
                Some(state) => state,
                None => match self.backtrack()? {
                    Some(state) => state,
                    None => return Ok(false),
                },
            };
        }
    }

    /// Resumes the most recent untried alternative.
    #[inline(always)]
    fn backtrack(&mut self) -> Outcome {
        while let Some(frame) = self.stack.pop() {
            let at = |step, position: u32| MatchState {
                step,
                position: position as usize,
            };
            let outcome = match frame {
                Frame::Resume { step, position } => Some(at(step, position)),
                Frame::Restore { slot, value } => {
                    self.stack.slots[slot as usize] = value;
                    None
                }
                Frame::Shorten {
                    next,
                    position,
                    earliest,
                } => {
                    let position = self.text.before(position as usize);
                    self.end_greedily(
                        MatchState {
                            step: next,
                            position,
                        },
                        earliest as usize,
                    )?
                }
                Frame::Extend {
                    step,
                    position,
                    allowed,
                } => self.extend(at(step, position), allowed)?,
                Frame::Choose {
                    choice,
                    position,
                    candidates,
                } => self.choose(choice, candidates, position as usize)?,
                Frame::Look {
                    is_negative,
                    after,
                    position,
                } => is_negative.then_some(at(after, position)),
            };
            if outcome.is_some() {
                return Ok(outcome);
            }
        }
        Ok(None)
    }

    /// Matches one character from `class` and returns the position after it.
    #[inline(always)]
    fn take(&self, class: Index, position: usize) -> Option<usize> {
        let character = self.text.character(position)?;
        let class = &self.program.classes[class as usize];
        class
            .contains(character.code, self.host)
            .then_some(character.end)
    }

    #[inline(always)]
    fn split(&mut self, preferred: MatchState, fallback: MatchState) -> Outcome {
        if !self.may_succeed(preferred) {
            return Ok(Some(fallback));
        }
        if self.may_succeed(fallback) {
            let frame = Frame::Resume {
                step: fallback.step,
                position: fallback.position as u32,
            };
            self.stack.push(frame, self.host)?;
        }
        Ok(Some(preferred))
    }

    /// Continues with the first of the candidates.
    #[inline(always)]
    fn choose(&mut self, choice: Index, candidates: u32, position: usize) -> Outcome {
        if candidates == 0 {
            return Ok(None);
        }
        let first = candidates.trailing_zeros();
        let others = candidates & !(1 << first);
        if others != 0 {
            let frame = Frame::Choose {
                choice,
                position: position as u32,
                candidates: others,
            };
            self.stack.push(frame, self.host)?;
        }
        let step = self.program.choices[choice as usize].alternatives[first as usize];
        Ok(Some(MatchState { step, position }))
    }

    #[inline(always)]
    fn repeat(&mut self, repeat: Repeat, state: MatchState) -> Outcome {
        let class = &self.program.classes[repeat.class as usize];
        let required = self.scan(class, state.position, repeat.min)?;
        if required.count < repeat.min {
            return Ok(None);
        }
        let allowed = repeat.max - repeat.min;
        if !repeat.is_greedy {
            let position = required.end;
            return self.end_lazily(repeat.class, MatchState { position, ..state }, allowed);
        }
        let optional = self.scan(class, required.end, allowed)?;
        self.end_greedily(state.next_at(optional.end), required.end)
    }

    /// Consumes up to `max` consecutive characters from `class`.
    #[inline(always)]
    fn scan(&mut self, class: &Class, start: usize, max: u32) -> Result<Run, ExceededLimit> {
        let text = self.text;
        let mut run = Run {
            count: 0,
            end: start,
        };
        while run.count < max {
            let before = run.count;
            let limit = max.min(before.saturating_add(WORK_BETWEEN_CHECKS as u32));
            while run.count < limit
                && let Some(character) = text.character(run.end)
                && class.contains(character.code, self.host)
            {
                run.count += 1;
                run.end = character.end;
            }
            self.record_work((run.count - before) as usize)?;
            if run.count < limit {
                break;
            }
        }
        Ok(run)
    }

    /// Shortens a greedy `Repeat` until the following step can match.
    #[inline(always)]
    fn end_greedily(&mut self, mut next: MatchState, earliest: usize) -> Outcome {
        let expected = self.program.expected_by(next.step);
        while !expected.contains(self.text.symbol(next.position)) {
            if next.position <= earliest {
                return Ok(None);
            }
            next.position = self.text.before(next.position);
            self.record_work(1)?;
        }
        if next.position > earliest {
            let frame = Frame::Shorten {
                next: next.step,
                position: next.position as u32,
                earliest: earliest as u32,
            };
            self.stack.push(frame, self.host)?;
        }
        Ok(Some(next))
    }

    /// Extends a lazy `Repeat` by up to `allowed` characters, until the following step can match.
    fn end_lazily(&mut self, class: Index, repeat: MatchState, mut allowed: u32) -> Outcome {
        let expected = self.program.expected_by(repeat.step + 1);
        let mut position = repeat.position;
        while !expected.contains(self.text.symbol(position)) {
            match self.take(class, position) {
                Some(end) if allowed > 0 => position = end,
                _ => return Ok(None),
            }
            allowed -= 1;
            self.record_work(1)?;
        }
        if allowed > 0 {
            let frame = Frame::Extend {
                step: repeat.step,
                position: position as u32,
                allowed,
            };
            self.stack.push(frame, self.host)?;
        }
        Ok(Some(repeat.next_at(position)))
    }

    /// Extends a lazy `Repeat` by at least one character.
    fn extend(&mut self, state: MatchState, allowed: u32) -> Outcome {
        let Step::Repeat(Repeat { class, .. }) = self.program.steps[state.step as usize] else {
            return Ok(None);
        };
        match self.take(class, state.position) {
            Some(position) => self.end_lazily(class, MatchState { position, ..state }, allowed - 1),
            None => Ok(None),
        }
    }

    fn end_iteration(&mut self, end: Loop, state: MatchState) -> Outcome {
        let iterations_left = self.stack.slots[end.counter as usize].wrapping_sub(1);
        self.stack.set(end.counter, iterations_left, self.host)?;
        let again = state.jump(end.body);
        let leave = state.next_at(state.position);
        if iterations_left > end.optional_iterations {
            return Ok(Some(again));
        }
        let was_optional = iterations_left < end.optional_iterations;
        if end.requires_progress && was_optional && !self.has_moved(end.counter + 1, state.position)
        {
            return Ok(None);
        }
        if iterations_left == 0 {
            Ok(Some(leave))
        } else if end.is_greedy {
            self.split(again, leave)
        } else {
            self.split(leave, again)
        }
    }

    #[inline(always)]
    fn start_look(&mut self, is_negative: bool, after: Index, state: MatchState) -> Outcome {
        let body = state.next_at(state.position);
        if !self.may_succeed(body) {
            return Ok(is_negative.then_some(state.jump(after)));
        }
        let frame = Frame::Look {
            is_negative,
            after,
            position: state.position as u32,
        };
        self.stack.push(frame, self.host)?;
        Ok(Some(body))
    }

    fn end_look(&mut self) -> Outcome {
        let Some((
            Frame::Look {
                is_negative,
                after,
                position,
            },
            frames,
        )) = self.stack.leave_look()
        else {
            return Ok(None);
        };
        self.record_work(frames)?;
        let after = MatchState {
            step: after,
            position: position as usize,
        };
        Ok((!is_negative).then_some(after))
    }

    /// Matches a backreference. An unset group matches the empty string.
    fn reference(&mut self, slot: Index, ignores_case: bool, state: MatchState) -> Outcome {
        let start = self.stack.slots[slot as usize];
        let end = self.stack.slots[slot as usize + 1];
        if start == UNSET || end == UNSET {
            return Ok(Some(state.next_at(state.position)));
        }
        let is_unicode = self.text.is_unicode;
        let case = if ignores_case {
            Case::Folded { is_unicode }
        } else {
            Case::Exact
        };
        let mut in_group = start as usize;
        let mut position = state.position;
        while in_group < end as usize {
            let Some(expected) = self.text.character(in_group) else {
                break;
            };
            let Some(found) = self.text.character(position) else {
                return Ok(None);
            };
            if case.apply(expected.code, self.host) != case.apply(found.code, self.host) {
                return Ok(None);
            }
            in_group = expected.end;
            position = found.end;
            self.record_work(1)?;
        }
        Ok(Some(state.next_at(position)))
    }

    fn clear(&mut self, first: Index, last: Index) -> Result<(), ExceededLimit> {
        for slot in first..last + 1 {
            if self.stack.slots[slot as usize] != UNSET {
                self.stack.set(slot, UNSET, self.host)?;
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn has_moved(&self, slot: Index, position: usize) -> bool {
        self.stack.slots[slot as usize] as usize != position
    }

    #[inline(always)]
    fn may_succeed(&self, state: MatchState) -> bool {
        let symbol = self.text.symbol(state.position);
        self.program.expected_by(state.step).contains(symbol)
    }

    /// Records work and periodically checks the CPU limit, which may yield.
    #[inline(always)]
    fn record_work(&mut self, work: usize) -> Result<(), ExceededLimit> {
        self.work += work;
        if self.work >= WORK_BETWEEN_CHECKS {
            self.work = 0;
            if self.host.is_cpu_budget_exhausted() {
                return Err(ExceededLimit::Time);
            }
        }
        Ok(())
    }
}
