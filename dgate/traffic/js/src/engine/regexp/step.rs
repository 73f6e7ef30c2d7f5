//! The instruction set of the regular expression matcher. `bytecode.rs` decodes instructions from
//! QuickJS bytecode, and `simplify.rs` merges them into `Repeat` and `Choose`.

/// The index of a step, class, choice or slot. Bytecode size is limited so that every index fits.
pub(super) type Index = u16;

/// One instruction. On success, execution continues with the next step unless noted otherwise.
///
/// *Slots* hold the start and end of each capture group, followed by loop counters and loop
/// positions.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Consumes one character from a class.
    Consume(Index),
    /// Consumes a run of characters from a class.
    Repeat(Repeat),
    /// Moves one character back, in a lookbehind.
    Back,
    Assert(Assertion),
    /// Matches a backreference. `slot` holds the group's start position.
    Backreference {
        slot: Index,
        ignores_case: bool,
    },
    Jump(Index),
    /// Continues at `preferred`, and at `fallback` if that fails.
    Split {
        preferred: Index,
        fallback: Index,
    },
    /// Tries the branches of a large alternation in order.
    Choose(Index),
    /// Stores the position in a slot.
    Save(Index),
    /// Empties the slots from `first` to `last`.
    Clear {
        first: Index,
        last: Index,
    },
    /// Fails if the position equals the one saved in a slot, which prevents endless loops over
    /// empty matches.
    RequireProgress(Index),
    /// Initializes a loop counter with the maximum number of iterations.
    SetCounter {
        slot: Index,
        iterations: u32,
    },
    /// Ends one iteration of a counted loop.
    Loop(Loop),
    /// Starts a lookahead or lookbehind. Its body follows, and `after` is the first step after the
    /// body.
    Look {
        is_negative: bool,
        after: Index,
    },
    /// The body of the innermost [`Step::Look`] has matched.
    EndLook,
    Match,
}

#[derive(Clone, Copy)]
pub(super) struct Repeat {
    pub(super) class: Index,
    pub(super) min: u32,
    pub(super) max: u32,
    pub(super) is_greedy: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Loop {
    /// The slot that holds the number of remaining iterations.
    pub(super) counter: Index,
    pub(super) body: Index,
    /// The number of iterations beyond the required minimum.
    pub(super) optional_iterations: u32,
    pub(super) is_greedy: bool,
    /// Whether an optional iteration must advance past the position saved in slot `counter + 1`.
    pub(super) requires_progress: bool,
}

/// A zero-width assertion.
#[derive(Clone, Copy)]
pub(super) enum Assertion {
    TextStart,
    TextEnd,
    LineStart,
    LineEnd,
    /// `\b`, or `\B` if negated. With both the `i` and `u` flags, U+017F and U+212A are also word
    /// characters.
    WordBoundary {
        is_negative: bool,
        ignores_case: bool,
    },
}

impl Step {
    /// Calls `visit` with each of this step's jump targets.
    pub(super) fn for_each_target(&mut self, mut visit: impl FnMut(&mut Index)) {
        match self {
            Self::Jump(target)
            | Self::Look { after: target, .. }
            | Self::Loop(Loop { body: target, .. }) => visit(target),
            Self::Split {
                preferred,
                fallback,
            } => {
                visit(preferred);
                visit(fallback);
            }
            _ => {}
        }
    }
}
