//! Peephole optimizations for regular expressions: a loop over one character class becomes a
//! `Repeat`, and a large alternation becomes a table-driven `Choose`.

use super::step::{Index, Repeat, Step};

/// Fewer alternatives are not worth the memory of a table.
const MIN_ALTERNATIVES: usize = 8;

/// A lookup table has one bit per alternative. Larger alternations are nested in the first
/// alternative.
const MAX_ALTERNATIVES: usize = u32::BITS as usize;

/// The optimized steps, and the jump targets for each [`Step::Choose`].
pub(super) struct Simplified {
    pub(super) steps: Vec<Step>,
    pub(super) choices: Vec<Vec<Index>>,
}

pub(super) fn simplify(mut original: Vec<Step>) -> Simplified {
    let is_loop_start = loop_starts(&mut original);
    let mut steps = Vec::new();
    let mut choices = Vec::new();
    let mut new_index = vec![0; original.len()];
    let mut at = 0;
    while at < original.len() {
        new_index[at] = steps.len() as Index;
        if let Some((repeat, length)) = repeat_at(&original, at) {
            steps.push(Step::Repeat(repeat));
            at += length;
        } else if let Some(alternatives) = alternatives_at(&original, at, &is_loop_start) {
            steps.push(Step::Choose(choices.len() as Index));
            at += alternatives.len() - 1;
            choices.push(alternatives);
        } else {
            steps.push(original[at]);
            at += 1;
        }
    }
    let renumber = |target: &mut Index| *target = new_index[usize::from(*target)];
    for step in &mut steps {
        step.for_each_target(renumber);
    }
    choices.iter_mut().flatten().for_each(renumber);
    shorten_jumps(&mut steps);
    Simplified { steps, choices }
}

/// Returns whether each step is the target of a backward jump.
fn loop_starts(steps: &mut [Step]) -> Vec<bool> {
    let mut is_loop_start = vec![false; steps.len()];
    for (at, step) in steps.iter_mut().enumerate() {
        step.for_each_target(|&mut target| {
            let target = usize::from(target);
            is_loop_start[target] |= target <= at;
        });
    }
    is_loop_start
}

/// Recognizes a single-class loop at `at`. Returns the `Repeat` and the number of steps it
/// replaces.
fn repeat_at(steps: &[Step], at: usize) -> Option<(Repeat, usize)> {
    let start = at as Index;
    let unbounded = |class, min, is_greedy| Repeat {
        class,
        min,
        max: u32::MAX,
        is_greedy,
    };
    match steps[at..] {
        // `a*`
        [
            Step::Split {
                preferred,
                fallback,
            },
            Step::Consume(class),
            Step::Jump(back),
            ..,
        ] if back == start && preferred.max(fallback) == start + 3 => {
            Some((unbounded(class, 0, preferred < fallback), 3))
        }
        // `a+`
        [
            Step::Consume(class),
            Step::Split {
                preferred,
                fallback,
            },
            ..,
        ] if preferred.min(fallback) == start => Some((unbounded(class, 1, preferred == start), 2)),
        // `a{2,5}`. For `a{0,5}`, a preceding split skips the first iteration.
        [
            Step::SetCounter { iterations, .. },
            Step::Consume(class),
            Step::Loop(end),
            ..,
        ] if end.body == start + 1 => {
            let repeat = Repeat {
                class,
                min: iterations.saturating_sub(end.optional_iterations).max(1),
                max: iterations,
                is_greedy: end.is_greedy,
            };
            Some((repeat, 3))
        }
        _ => None,
    }
}

/// Recognizes a large alternation at `start` and returns its jump targets. For `a|b|c`, QuickJS
/// emits a split to `c`, a split to `b`, and then `a`.
fn alternatives_at(steps: &[Step], start: usize, is_loop_start: &[bool]) -> Option<Vec<Index>> {
    let mut alternatives = Vec::new();
    let mut at = start;
    while let Step::Split {
        preferred,
        fallback,
    } = steps[at]
        && usize::from(preferred) == at + 1
        && fallback > preferred
        && (at == start || !is_loop_start[at])
        && alternatives.len() + 1 < MAX_ALTERNATIVES
    {
        alternatives.push(fallback);
        at += 1;
    }
    if alternatives.len() + 1 < MIN_ALTERNATIVES {
        return None;
    }
    alternatives.push(at as Index);
    alternatives.reverse();
    Some(alternatives)
}

/// Collapses chains of jumps, which arise because each alternative jumps to the end of the next
/// one.
fn shorten_jumps(steps: &mut [Step]) {
    for at in (0..steps.len()).rev() {
        if let Step::Jump(target) = steps[at]
            && let Step::Jump(further) = steps[usize::from(target)]
        {
            steps[at] = Step::Jump(further);
        }
    }
}
