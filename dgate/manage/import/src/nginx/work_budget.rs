//! Bounds the work of an nginx translation, which can grow much faster than its input.
//!
//! One unit is roughly one automaton step or one comparison of two request sets. Once the budget is
//! exhausted, comparisons return early and the result must be discarded.

use super::syntax::{Directive, directives_named};
use std::cell::Cell;

/// The work budget of one translation, which amounts to a few seconds.
pub(super) const LIMIT: usize = 200_000_000;

/// The maximum count of each directive per block, because directives of one kind are compared
/// pairwise.
const MAX_COUNTS: [(&str, usize); 10] = [
    ("server_name", 4_000),
    ("map", 1_000),
    ("geo", 1_000),
    ("set", 1_000),
    ("if", 1_000),
    ("add_header", 1_000),
    ("proxy_set_header", 1_000),
    ("location", 4_000),
    ("rewrite", 4_000),
    ("server", 4_000),
];
const MAX_ARGUMENTS: usize = 2_000;

thread_local! {
    static REMAINING: Cell<usize> = const { Cell::new(LIMIT) };
}

pub(super) fn begin(limit: usize) {
    REMAINING.set(limit);
}

pub(super) fn spend(units: usize) {
    REMAINING.set(REMAINING.get().saturating_sub(units));
}

pub(super) fn is_exhausted() -> bool {
    REMAINING.get() == 0
}

/// Fails if the work budget is spent. The error names the block that was being translated.
pub(super) fn check(block: &Directive) -> Result<(), String> {
    if !is_exhausted() {
        return Ok(());
    }
    Err(format!(
        "{}: comparing the locations and conditions takes too long: import one site at a time, or simplify its regular expressions",
        block.source_pos
    ))
}

/// Rejects an oversized configuration before translation starts.
pub(super) fn check_counts(block: &[Directive]) -> Result<(), String> {
    for (name, limit) in MAX_COUNTS {
        if let Some(Directive { source_pos, .. }) = directives_named(block, name).nth(limit) {
            return Err(format!(
                "{source_pos}: a block can have at most {limit} `{name}` directives: import one part at a time"
            ));
        }
    }
    for directive in block {
        if directive.args.len() > MAX_ARGUMENTS {
            return Err(format!(
                "{}: a directive can have at most {MAX_ARGUMENTS} arguments: is a `;` missing?",
                directive.source_pos
            ));
        }
        if let Some(children) = &directive.block {
            check_counts(children)?;
        }
    }
    Ok(())
}
