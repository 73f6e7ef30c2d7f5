//! The harness for fuzz targets. A target is a function that checks a parser's invariants for
//! arbitrary input. Unit tests run it on deterministic mutations of its seeds, and `just fuzz` runs
//! it with libFuzzer.
//!
//! This module is always compiled because other crates' tests use it, but no binary links it.

use fastrand::Rng;

/// Returns how many of a long test's `full` cases to run: a quarter, or all if `DGATE_FULL_TESTS`
/// is set.
pub fn sample_size(full: u64) -> u64 {
    if std::env::var_os("DGATE_FULL_TESTS").is_some() {
        full
    } else {
        full.div_ceil(4)
    }
}

/// A parser's invariant check, with its seed corpus and dictionary.
#[derive(Clone, Copy, Debug)]
pub struct FuzzTarget {
    /// The name for `just fuzz`.
    pub name: &'static str,
    /// Panics if a property does not hold. The result depends only on the input.
    pub check: fn(&[u8]),
    /// The seed corpus: small example inputs to mutate.
    pub seeds: &'static [&'static [u8]],
    /// The dictionary: tokens of the format that mutations insert.
    pub words: &'static [&'static [u8]],
}

impl FuzzTarget {
    /// Checks the seeds and `count` deterministic mutations of them.
    pub fn check_mutations(&self, count: usize) {
        let mut rng = Rng::with_seed(1);
        let seeds = self.seeds.iter().map(|seed| seed.to_vec());
        for input in seeds.chain((0..count).map(|_| self.mutation(&mut rng))) {
            let result = std::panic::catch_unwind(|| (self.check)(&input));
            assert!(result.is_ok(), "input: b\"{}\"", input.escape_ascii());
        }
    }

    fn mutation(&self, rng: &mut Rng) -> Vec<u8> {
        let mut input = self.seeds[rng.usize(..self.seeds.len())].to_vec();
        for _ in 0..rng.usize(1..=3) {
            let start = rng.usize(..=input.len());
            let end = input.len().min(start + rng.usize(..4));
            let other = self.seeds[rng.usize(..self.seeds.len())];
            let (range, new) = match rng.u8(..6) {
                0 => (start..end, Vec::new()),
                1 => (start..end, vec![rng.u8(..)]),
                2 => (
                    start..input.len(),
                    other[rng.usize(..=other.len())..].to_vec(),
                ),
                3 => (input.len()..input.len(), other.to_vec()),
                _ => (
                    start..end,
                    self.words[rng.usize(..self.words.len())].to_vec(),
                ),
            };
            input.splice(range, new);
        }
        input
    }
}

/// Splits `input` into non-empty reads in three ways: a single read, two reads, and many short
/// reads.
pub fn cuts(input: &[u8]) -> [Vec<&[u8]>; 3] {
    let mut rng = Rng::with_seed(input.iter().fold(0, |hash: u64, byte: &u8| {
        hash.wrapping_mul(31).wrapping_add(u64::from(*byte))
    }));
    let (first, second) = input.split_at(rng.usize(..=input.len()));
    let longest = 1 << rng.u8(..7);
    let mut short = Vec::new();
    let mut rest = input;
    while !rest.is_empty() {
        let (read, after) = rest.split_at(rng.usize(1..=longest).min(rest.len()));
        short.push(read);
        rest = after;
    }
    [vec![input], vec![first, second], short].map(|mut reads| {
        reads.retain(|read| !read.is_empty());
        reads
    })
}

/// Returns the position of the first occurrence of `part` in `bytes`.
pub fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}
