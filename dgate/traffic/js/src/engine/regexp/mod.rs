//! A faster matcher for the regular expressions that a module uses often. It saves 63 % of the CPU
//! time of ua-parser-js with isbot, 51 % of marked, and 10 % of Prism.
//!
//! QuickJS still parses each pattern and compiles it to bytecode, and `raw/regexp.rs` redirects
//! matching here:
//!
//! 1. `cache` tracks how often each pattern is used. QuickJS matches a pattern until it becomes
//!    hot.
//! 2. `bytecode` decodes the pattern into instructions (`step`) and character classes (`class`),
//!    and `simplify` merges common instruction sequences.
//! 3. `prefix` computes which characters can come next at each instruction, and `program` stores
//!    them in lookup tables.
//! 4. `search` runs the program with backtracking. It skips start positions and alternatives that
//!    cannot match, and matches a repeated class in a single scan.
//!
//! `host` applies the module's CPU and memory limits. Each engine has its own [`Matcher`], so a
//! suspended match shares no state with other engines.

mod bytecode;
mod cache;
mod class;
mod host;
mod prefix;
mod program;
mod search;
mod simplify;
mod stack;
mod step;
mod symbols;
#[cfg(test)]
mod tests;
mod text;

pub(crate) use bytecode::Header;
pub(crate) use host::{Charge, ExceededLimit, Host};
pub(crate) use text::Unit;

use cache::Cache;
use stack::{Stack, UNSET};

/// An engine's pattern cache and backtracking stack.
pub(crate) struct Matcher {
    cache: Cache,
    stack: Stack,
}

impl Matcher {
    /// Creates a matcher that caches up to `cache_bytes` of compiled patterns.
    pub(crate) fn new(cache_bytes: usize) -> Self {
        Self {
            cache: Cache::new(cache_bytes),
            stack: Stack::default(),
        }
    }

    /// Returns whether the pattern matches at or after `start`, or `None` to fall back to QuickJS.
    pub(crate) fn find<U: Unit>(
        &mut self,
        bytecode: &[u8],
        text: &[U],
        start: usize,
        host: &dyn Host,
    ) -> Option<Result<bool, ExceededLimit>> {
        let header = Header(*bytecode.first_chunk()?);
        let rest = text.len().checked_sub(start)?;
        let positions = if header.is_sticky() { 1 } else { rest };
        let program = self.cache.program(bytecode, positions, host)?;
        Some(search::search(program, text, start, &mut self.stack, host))
    }

    /// Returns a capture position from the last match. Slots `2 * n` and `2 * n + 1` hold the start
    /// and end of group `n`.
    pub(crate) fn position(&self, slot: usize) -> Option<usize> {
        let position = *self.stack.slots.get(slot)?;
        (position != UNSET).then_some(position as usize)
    }
}
