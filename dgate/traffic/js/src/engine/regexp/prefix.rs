//! Computes two-character lookahead sets for each instruction of a regular expression, so the
//! matcher can skip paths that cannot match.
//!
//! The sets are conservative: they may be too large, but never too small. For example, `a*b` must
//! start with `a` or `b`, while a backreference may start with anything.

use super::class::Class;
use super::simplify::Simplified;
use super::step::{Assertion, Index, Repeat, Step};
use super::symbols::{END, NON_LATIN1, Symbols};

/// Bounds the compile time, because compilation cannot yield. Each level of loop nesting may need
/// another pass.
const MAX_PASSES: usize = 12;

const TEXT_END: Symbols = Symbols::NONE.with(END);
const LINE_END: Symbols = TEXT_END
    .with(b'\n' as usize)
    .with(b'\r' as usize)
    .with(NON_LATIN1);

/// The symbols allowed at the current and the next input position.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Prefix {
    pub(super) first: Symbols,
    pub(super) second: Symbols,
}

impl Prefix {
    const IMPOSSIBLE: Self = Self {
        first: Symbols::NONE,
        second: Symbols::NONE,
    };
    const ANY: Self = Self {
        first: Symbols::ALL,
        second: Symbols::ALL,
    };

    /// Returns the prefix for one character from `class` followed by a symbol from `then`.
    fn after_class(class: &Class, then: Symbols) -> Self {
        // The second half of a surrogate pair is a symbol too.
        let second = if class.symbols.contains(NON_LATIN1) {
            then.with(NON_LATIN1)
        } else {
            then
        };
        Self {
            first: class.symbols,
            second,
        }
    }

    fn or(self, other: Self) -> Self {
        Self {
            first: self.first.union(other.first),
            second: self.second.union(other.second),
        }
    }

    fn and(self, other: Self) -> Self {
        Self {
            first: self.first.intersection(other.first),
            second: self.second.intersection(other.second),
        }
    }

    fn starting_with(self, first: Symbols) -> Self {
        self.and(Self { first, ..Self::ANY })
    }
}

/// The input positions that the analysis covers.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Positions {
    All,
    /// Every position except the first, so `^` never matches.
    Later,
}

/// Computes each step's prefix by fixed-point iteration. Returns `None` if loops are nested too
/// deeply.
pub(super) fn prefixes(
    code: &Simplified,
    classes: &[Class],
    positions: Positions,
) -> Option<Vec<Prefix>> {
    let mut analysis = Analysis {
        code,
        classes,
        positions,
        prefixes: vec![Prefix::IMPOSSIBLE; code.steps.len()],
    };
    for _ in 0..MAX_PASSES {
        if !analysis.widen() {
            return Some(analysis.prefixes);
        }
    }
    None
}

struct Analysis<'a> {
    code: &'a Simplified,
    classes: &'a [Class],
    positions: Positions,
    prefixes: Vec<Prefix>,
}

impl Analysis<'_> {
    /// Recomputes each step's prefix from its successors. Returns whether anything changed.
    fn widen(&mut self) -> bool {
        let mut has_changed = false;
        for at in (0..self.prefixes.len()).rev() {
            let prefix = self.compute(at);
            has_changed |= prefix != self.prefixes[at];
            self.prefixes[at] = prefix;
        }
        has_changed
    }

    fn compute(&self, at: usize) -> Prefix {
        let prefix_at = |step: Index| self.prefixes[usize::from(step)];
        let next = self
            .prefixes
            .get(at + 1)
            .copied()
            .unwrap_or(Prefix::IMPOSSIBLE);
        match self.code.steps[at] {
            Step::Consume(class) => {
                Prefix::after_class(&self.classes[usize::from(class)], next.first)
            }
            Step::Repeat(repeat) => self.repeat_prefix(repeat, next),
            Step::Assert(Assertion::TextStart) if self.positions == Positions::Later => {
                Prefix::IMPOSSIBLE
            }
            Step::Assert(Assertion::TextEnd) => next.starting_with(TEXT_END),
            Step::Assert(Assertion::LineEnd) => next.starting_with(LINE_END),
            Step::Jump(target) => prefix_at(target),
            Step::Split {
                preferred,
                fallback,
            } => prefix_at(preferred).or(prefix_at(fallback)),
            Step::Choose(choice) => {
                let alternatives = self.code.choices[usize::from(choice)].iter();
                alternatives.fold(Prefix::IMPOSSIBLE, |all, &one| all.or(prefix_at(one)))
            }
            Step::Loop(end) => prefix_at(end.body).or(next),
            Step::Look {
                is_negative: true,
                after,
            } => prefix_at(after),
            Step::Look {
                is_negative: false,
                after,
            } => prefix_at(after).and(next),
            Step::Assert(_)
            | Step::Save(_)
            | Step::Clear { .. }
            | Step::RequireProgress(_)
            | Step::SetCounter { .. } => next,
            Step::Back | Step::Backreference { .. } | Step::EndLook | Step::Match => Prefix::ANY,
        }
    }

    fn repeat_prefix(&self, repeat: Repeat, next: Prefix) -> Prefix {
        let class = &self.classes[usize::from(repeat.class)];
        let several = Prefix::after_class(class, class.symbols);
        let one = Prefix::after_class(class, next.first);
        match repeat.min {
            0 => several.or(one).or(next),
            1 => several.or(one),
            _ => several,
        }
    }
}
