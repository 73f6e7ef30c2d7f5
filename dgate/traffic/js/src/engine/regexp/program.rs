//! A compiled regular expression: its instructions, and lookahead tables for skipping paths that
//! cannot match.

use super::bytecode::{self, Header};
use super::class::Class;
use super::host::Host;
use super::prefix::{Positions, Prefix, prefixes};
use super::simplify::simplify;
use super::step::{Assertion, Index, Step};
use super::symbols::{self, Symbols};
use std::collections::BTreeMap;

/// A pattern that is ready to run.
pub(super) struct Program {
    pub(super) header: Header,
    pub(super) steps: Box<[Step]>,
    pub(super) classes: Box<[Class]>,
    pub(super) choices: Box<[Choice]>,
    /// The required prefix of a match that starts after position 0.
    pub(super) later_start: Prefix,
    /// For each step, the index in `sets` of the symbols at which it may succeed.
    set_by_step: Box<[Index]>,
    sets: Box<[Symbols]>,
}

impl Program {
    /// Compiles libregexp bytecode. Returns `None` if the pattern is unsupported.
    pub(super) fn compile(bytecode: &[u8], host: &dyn Host) -> Option<Self> {
        let pattern = bytecode::decode(bytecode, host)?;
        let code = simplify(pattern.steps);
        let anywhere = prefixes(&code, &pattern.classes, Positions::All)?;
        let is_anchor = |step: &Step| matches!(step, Step::Assert(Assertion::TextStart));
        let later_start = if code.steps.iter().any(is_anchor) {
            *prefixes(&code, &pattern.classes, Positions::Later)?.first()?
        } else {
            *anywhere.first()?
        };
        let mut sets = Vec::new();
        let mut known_sets = BTreeMap::new();
        let share_set = |prefix: &Prefix| {
            *known_sets.entry(prefix.first).or_insert_with(|| {
                sets.push(prefix.first);
                (sets.len() - 1) as Index
            })
        };
        let set_by_step = anywhere.iter().map(share_set).collect();
        Some(Self {
            header: pattern.header,
            steps: code.steps.into(),
            classes: pattern.classes.into(),
            choices: code
                .choices
                .into_iter()
                .map(|alternatives| Choice::new(alternatives, &anywhere))
                .collect(),
            later_start,
            set_by_step,
            sets: sets.into(),
        })
    }

    /// The symbols at which a step may succeed.
    #[inline(always)]
    pub(super) fn expected_by(&self, step: Index) -> &Symbols {
        &self.sets[self.set_by_step[step as usize] as usize]
    }

    /// Returns the program's memory usage.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + size_of_val(&*self.steps)
            + size_of_val(&*self.set_by_step)
            + size_of_val(&*self.sets)
            + self.classes.iter().map(Class::bytes).sum::<usize>()
            + self.choices.iter().map(Choice::bytes).sum::<usize>()
    }
}

/// A large alternation. Its tables map each symbol to a bitmask of viable alternatives, with bit 0
/// for the first.
pub(super) struct Choice {
    pub(super) alternatives: Box<[Index]>,
    by_first: [u32; symbols::COUNT],
    by_second: [u32; symbols::COUNT],
}

impl Choice {
    fn new(alternatives: Vec<Index>, prefixes: &[Prefix]) -> Self {
        let mut by_first = [0; symbols::COUNT];
        let mut by_second = [0; symbols::COUNT];
        for (bit, &step) in alternatives.iter().enumerate() {
            let prefix = prefixes[usize::from(step)];
            prefix.first.for_each(|symbol| by_first[symbol] |= 1 << bit);
            prefix
                .second
                .for_each(|symbol| by_second[symbol] |= 1 << bit);
        }
        Self {
            alternatives: alternatives.into(),
            by_first,
            by_second,
        }
    }

    /// Returns the bitmask of alternatives that can start with these two symbols.
    #[inline(always)]
    pub(super) fn candidates(&self, first: usize, second: usize) -> u32 {
        self.by_first[first] & self.by_second[second]
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.alternatives)
    }
}
