//! Detects frequently used regular expressions and caches their compiled programs.
//!
//! Patterns are keyed by bytecode content instead of address, because addresses are reused, and
//! `new RegExp` and `split` recompile the same pattern repeatedly.

use super::host::{Charge, Host};
use super::program::Program;
use std::collections::HashMap;
use std::collections::hash_map::Entry as MapEntry;

const LOG_TARGET: &str = "dgate::js::engine::regexp";

/// A pattern is compiled once its estimated matching cost in QuickJS reaches the cost of compiling
/// it. Costs are measured in input positions.
const COMPILE_COST: usize = 1024;
const COMPILE_COST_PER_BYTE: usize = 2;
const CALL_COST: usize = 16;

/// Estimated size of an empty entry, including hash map overhead.
const ENTRY_BYTES: usize = 192;

/// Maximum number of patterns per fingerprint, because a lookup may compare against all of them.
const MAX_VARIANTS: usize = 8;

/// A full cache is cleared after this many misses. Clearing it immediately would make a module with
/// too many patterns recompile them constantly.
const MISSES_BEFORE_RESET: u32 = 100_000;

pub(super) struct Cache {
    entries: HashMap<u64, Entry>,
    budget: CacheBudget,
}

/// The patterns with one fingerprint.
struct Entry {
    cost: usize,
    variants: Vec<Variant>,
    _charge: Charge,
}

struct Variant {
    bytecode: Box<[u8]>,
    /// `None` if the pattern is unsupported and must be matched by QuickJS.
    program: Option<Program>,
    _charge: Charge,
}

/// Tracks the cache's memory usage.
struct CacheBudget {
    max_bytes: usize,
    used_bytes: usize,
    /// `None` until a reservation fails.
    misses_since_full: Option<u32>,
}

impl CacheBudget {
    fn reserve(&mut self, bytes: usize, host: &dyn Host) -> Option<Charge> {
        if self.used_bytes + bytes <= self.max_bytes
            && let Some(charge) = host.charge_if_spare(bytes)
        {
            self.used_bytes += bytes;
            return Some(charge);
        }
        self.misses_since_full = Some(0);
        None
    }

    /// Records a cache miss and returns whether the cache is full.
    fn count_miss(&mut self) -> bool {
        if let Some(misses) = &mut self.misses_since_full {
            *misses += 1;
        }
        self.misses_since_full.is_some()
    }
}

impl Cache {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            entries: HashMap::new(),
            budget: CacheBudget {
                max_bytes,
                used_bytes: 0,
                misses_since_full: None,
            },
        }
    }

    /// Returns the program for a search over `positions` start positions, or `None` to fall back to
    /// QuickJS.
    pub(super) fn program(
        &mut self,
        bytecode: &[u8],
        positions: usize,
        host: &dyn Host,
    ) -> Option<&Program> {
        if self.budget.misses_since_full == Some(MISSES_BEFORE_RESET) {
            *self = Self::new(self.budget.max_bytes);
        }
        let entry = match self.entries.entry(fingerprint(bytecode)) {
            MapEntry::Occupied(known) => known.into_mut(),
            MapEntry::Vacant(_) if self.budget.count_miss() => return None,
            MapEntry::Vacant(new) => new.insert(Entry {
                cost: 0,
                variants: Vec::new(),
                _charge: self.budget.reserve(ENTRY_BYTES, host)?,
            }),
        };
        if let Some(index) = entry
            .variants
            .iter()
            .position(|known| *known.bytecode == *bytecode)
        {
            return entry.variants[index].program.as_ref();
        }
        if self.budget.count_miss() || entry.variants.len() == MAX_VARIANTS {
            return None;
        }
        entry.cost += CALL_COST + positions;
        if entry.cost < COMPILE_COST + COMPILE_COST_PER_BYTE * bytecode.len() {
            return None;
        }
        entry.cost = 0;
        let variant = Variant::compile(bytecode, &mut self.budget, host)?;
        entry.variants.reserve_exact(1);
        entry.variants.push(variant);
        entry.variants.last()?.program.as_ref()
    }
}

impl Variant {
    /// Compiles a pattern. Returns `None` if it does not fit in the cache.
    #[cold]
    fn compile(bytecode: &[u8], budget: &mut CacheBudget, host: &dyn Host) -> Option<Self> {
        let program = Program::compile(bytecode, host);
        let bytes = size_of::<Self>() + bytecode.len() + program.as_ref().map_or(0, Program::bytes);
        let charge = budget.reserve(bytes, host)?;
        if program.is_some() {
            tracing::debug!(target: LOG_TARGET, bytes, "compiled a hot regular expression");
        }
        Some(Self {
            bytecode: bytecode.into(),
            program,
            _charge: charge,
        })
    }
}

/// Hashes bytecode. Long bytecode is sampled, because one Unicode class can take thousands of
/// bytes.
fn fingerprint(bytecode: &[u8]) -> u64 {
    const SAMPLES: usize = 16;
    const ODD_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let (words, _) = bytecode.as_chunks::<8>();
    let samples = words.iter().step_by(words.len() / SAMPLES + 1);
    let mut hash = bytecode.len() as u64;
    for word in samples.chain(bytecode.last_chunk()) {
        hash = (hash.rotate_left(23) ^ u64::from_ne_bytes(*word)).wrapping_mul(ODD_MULTIPLIER);
    }
    hash
}
