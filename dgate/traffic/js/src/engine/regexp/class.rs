//! Character classes for the regular expression matcher. Literals, `.`, `\s` and `[a-z]` are all
//! represented as classes.

use super::host::Host;
use super::symbols::{NON_LATIN1, Symbols};
use std::sync::OnceLock;

/// An inclusive range of code points.
pub(super) type Range = (u32, u32);

pub(super) const LINE_ENDS: &[Range] = &[(0x0a, 0x0a), (0x0d, 0x0d), (0x2028, 0x2029)];

pub(super) const SPACES: &[Range] = &[
    (0x09, 0x0d),
    (0x20, 0x20),
    (0xa0, 0xa0),
    (0x1680, 0x1680),
    (0x2000, 0x200a),
    (0x2028, 0x2029),
    (0x202f, 0x202f),
    (0x205f, 0x205f),
    (0x3000, 0x3000),
    (0xfeff, 0xfeff),
];

/// The case folding applied before characters are compared.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Case {
    Exact,
    /// The `i` flag. The `u` and `v` flags select different folding rules.
    Folded {
        is_unicode: bool,
    },
}

impl Case {
    pub(super) fn apply(self, character: u32, host: &dyn Host) -> u32 {
        match self {
            Self::Exact => character,
            Self::Folded { is_unicode } => host.fold_case(character, is_unicode),
        }
    }
}

/// A set of characters.
pub(super) struct Class {
    /// An exact bitset for Latin-1. If it contains [`NON_LATIN1`], other characters are looked up
    /// in `ranges`.
    pub(super) symbols: Symbols,
    ranges: Box<[Range]>,
    case: Case,
}

impl Class {
    /// Creates a class from sorted, non-overlapping ranges.
    pub(super) fn new(ranges: Vec<Range>, case: Case, host: &dyn Host) -> Self {
        let mut symbols = Symbols::NONE;
        for &(first, last) in &ranges {
            match case {
                Case::Exact => {
                    for character in first..=last.min(NON_LATIN1 as u32 - 1) {
                        symbols = symbols.with(character as usize);
                    }
                }
                Case::Folded { is_unicode } => {
                    let folds = latin1_folds(is_unicode, host);
                    let start = folds.partition_point(|fold| fold.folded < first);
                    for fold in folds[start..].iter().take_while(|fold| fold.folded <= last) {
                        symbols = symbols.with(fold.symbol);
                    }
                }
            }
        }
        let has_non_latin1 = ranges
            .last()
            .is_some_and(|&(_, last)| last >= NON_LATIN1 as u32);
        // Some non-Latin-1 characters fold to Latin-1, such as the Kelvin sign to `k`.
        if has_non_latin1 || case != Case::Exact {
            symbols = symbols.with(NON_LATIN1);
        }
        Self {
            symbols,
            ranges: ranges.into(),
            case,
        }
    }

    #[inline(always)]
    pub(super) fn contains(&self, character: u32, host: &dyn Host) -> bool {
        if character < NON_LATIN1 as u32 {
            return self.symbols.contains(character as usize);
        }
        self.symbols.contains(NON_LATIN1) && is_in(&self.ranges, self.case.apply(character, host))
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.ranges)
    }
}

pub(super) fn is_in(ranges: &[Range], character: u32) -> bool {
    let index = ranges.partition_point(|&(_, last)| last < character);
    ranges
        .get(index)
        .is_some_and(|&(first, _)| first <= character)
}

/// Returns the complement of `ranges`. No range may start at 0.
pub(super) fn complement(ranges: &[Range]) -> Vec<Range> {
    let mut gaps = Vec::new();
    let mut start = 0;
    for &(first, last) in ranges {
        gaps.push((start, first - 1));
        start = last + 1;
    }
    gaps.push((start, u32::MAX));
    gaps
}

/// A Latin-1 character and its case-folded form.
struct Fold {
    folded: u32,
    symbol: usize,
}

/// Returns the Latin-1 case folding table, sorted by folded value and shared by all engines.
fn latin1_folds(is_unicode: bool, host: &dyn Host) -> &'static [Fold] {
    static FOLDS: [OnceLock<Vec<Fold>>; 2] = [OnceLock::new(), OnceLock::new()];
    FOLDS[usize::from(is_unicode)].get_or_init(|| {
        let fold = |symbol| Fold {
            folded: host.fold_case(symbol as u32, is_unicode),
            symbol,
        };
        let mut folds: Vec<Fold> = (0..NON_LATIN1).map(fold).collect();
        folds.sort_by_key(|fold| fold.folded);
        folds
    })
}
