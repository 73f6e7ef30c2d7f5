//! Reads characters from the input of a regular expression. Positions are in code units, as in
//! JavaScript.

use super::class::{LINE_ENDS, is_in};
use super::step::Assertion;
use super::symbols::{END, NON_LATIN1};

/// A code unit: `u8` for Latin-1 strings and `u16` for all others.
pub(crate) trait Unit: Copy + Into<u32> {}

impl Unit for u8 {}
impl Unit for u16 {}

/// A character, and the position after it.
pub(super) struct Character {
    pub(super) code: u32,
    pub(super) end: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Text<'a, U> {
    pub(super) units: &'a [U],
    /// Whether a surrogate pair is one character, as with the flags `u` and `v`.
    pub(super) is_unicode: bool,
}

impl<U: Unit> Text<'_, U> {
    #[inline(always)]
    pub(super) fn symbol(&self, position: usize) -> usize {
        if position >= self.units.len() {
            return END;
        }
        let unit = self.units[position].into() as usize;
        if unit < NON_LATIN1 { unit } else { NON_LATIN1 }
    }

    #[inline(always)]
    pub(super) fn character(&self, position: usize) -> Option<Character> {
        if position >= self.units.len() {
            return None;
        }
        let unit = self.units[position].into();
        if unit >= 0xd800 && self.is_inside_pair(position + 1) {
            let low = self.units[position + 1].into();
            return Some(Character {
                code: 0x10000 + ((unit - 0xd800) << 10) + (low - 0xdc00),
                end: position + 2,
            });
        }
        Some(Character {
            code: unit,
            end: position + 1,
        })
    }

    /// Returns the start of the preceding character. `position` must not be 0.
    #[inline(always)]
    pub(super) fn before(&self, position: usize) -> usize {
        if self.is_inside_pair(position - 1) {
            position - 2
        } else {
            position - 1
        }
    }

    /// Whether `position` splits a surrogate pair in Unicode mode.
    #[inline(always)]
    pub(super) fn is_inside_pair(&self, position: usize) -> bool {
        size_of::<U>() > 1
            && self.is_unicode
            && matches!(self.unit(position), Some(0xdc00..=0xdfff))
            && matches!(self.unit_before(position), Some(0xd800..=0xdbff))
    }

    /// Tests an assertion. Code units are sufficient, because surrogates are neither line
    /// terminators nor word characters.
    #[inline]
    pub(super) fn satisfies(&self, assertion: Assertion, position: usize) -> bool {
        let ends_line = |unit| is_in(LINE_ENDS, unit);
        match assertion {
            Assertion::TextStart => position == 0,
            Assertion::TextEnd => position == self.units.len(),
            Assertion::LineStart => self.unit_before(position).is_none_or(ends_line),
            Assertion::LineEnd => self.unit(position).is_none_or(ends_line),
            Assertion::WordBoundary {
                is_negative,
                ignores_case,
            } => {
                let in_word = |unit| is_word_character(unit, ignores_case);
                let is_after_word = self.unit_before(position).is_some_and(in_word);
                let is_before_word = self.unit(position).is_some_and(in_word);
                let is_boundary = is_after_word != is_before_word;
                is_boundary != is_negative
            }
        }
    }

    fn unit(&self, position: usize) -> Option<u32> {
        self.units.get(position).map(|&unit| unit.into())
    }

    fn unit_before(&self, position: usize) -> Option<u32> {
        self.unit(position.checked_sub(1)?)
    }
}

fn is_word_character(unit: u32, ignores_case: bool) -> bool {
    const LONG_S: u32 = 0x017f;
    const KELVIN_SIGN: u32 = 0x212a;
    match u8::try_from(unit) {
        Ok(byte) => byte.is_ascii_alphanumeric() || byte == b'_',
        Err(_) => ignores_case && matches!(unit, LONG_S | KELVIN_SIGN),
    }
}
