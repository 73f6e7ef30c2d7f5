//! A reduced alphabet that lets the regular expression matcher store character sets as small,
//! fixed-size bitsets.
//!
//! A *symbol* is a Latin-1 character, [`NON_LATIN1`] or [`END`].

/// Any character above U+00FF.
pub(super) const NON_LATIN1: usize = 256;

/// The end of the input.
pub(super) const END: usize = 257;

/// The number of symbols.
pub(super) const COUNT: usize = 258;

const WORDS: usize = COUNT.div_ceil(64);

/// A set of symbols.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Symbols([u64; WORDS]);

impl Symbols {
    pub(super) const NONE: Self = Self([0; WORDS]);
    pub(super) const ALL: Self = Self([u64::MAX; WORDS]);

    #[inline(always)]
    pub(super) fn contains(&self, symbol: usize) -> bool {
        self.0[symbol / 64] & (1 << (symbol % 64)) != 0
    }

    pub(super) const fn with(mut self, symbol: usize) -> Self {
        self.0[symbol / 64] |= 1 << (symbol % 64);
        self
    }

    pub(super) fn union(mut self, other: Self) -> Self {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word |= other;
        }
        self
    }

    pub(super) fn intersection(mut self, other: Self) -> Self {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word &= other;
        }
        self
    }

    /// Calls `visit` with each symbol of the set.
    pub(super) fn for_each(self, mut visit: impl FnMut(usize)) {
        for (index, mut word) in self.0.into_iter().enumerate() {
            while word != 0 {
                let symbol = index * 64 + word.trailing_zeros() as usize;
                if symbol >= COUNT {
                    return;
                }
                visit(symbol);
                word &= word - 1;
            }
        }
    }
}
