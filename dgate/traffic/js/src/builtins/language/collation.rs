//! The order of `localeCompare`: the default Unicode collation, which English, German, French and
//! many other languages use. `collation.ts` reads the options.
//!
//! Strings are compared by base letters, then by accents, then by case. The tables cover the Latin
//! script; other letters sort after it by code point. A comparison stops at the first difference.

use crate::engine::invoke::Invoke;
use crate::engine::long_calls::{self, estimate_for_text};
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::raw::with_bytes;
use crate::engine::text::coerced;
use icu_normalizer::DecomposingNormalizerBorrowed;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup, VariationSelector};
use icu_properties::{CodePointMapData, CodePointSetData};
use rquickjs::{Ctx, Function, Object, Result, Value};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::str::Chars;

// Each table is in collation order.
const PUNCTUATION: &str = "\t\n\x0b\x0c\r _-‐–—,;:!¡?¿.·'‘’‚‹›\"“”„«»()[]{}§¶@*/\\&#%•";
const SYMBOLS: &str = "`´¨^¯°©®+±÷×<=>¬|¦~";
const CURRENCIES: &str = "¤¢$£¥€";
const ACCENTS: &str = "\u{301}\u{300}\u{306}\u{302}\u{30c}\u{30a}\u{308}\u{30b}\u{303}\u{307}\u{338}\u{327}\u{328}\u{304}\u{335}";

/// How far the fast path searches for a difference.
const MAX_COMMON_PREFIX: usize = 256;

pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("collate", native::function(ctx, 2, collate)?)
}

/// Creates `String.prototype.localeCompare`.
pub(super) fn method<'js>(ctx: &Ctx<'js>) -> Result<Function<'js>> {
    native::function(ctx, 1, locale_compare)?.with_name("localeCompare")
}

/// Compares two strings directly, because a sort calls this very often. `collation.ts` handles any
/// other arguments.
fn locale_compare<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let this = call.this_value();
    let other = call.optional(0);
    let locales = call.optional(1);
    if let Some(other) = &other
        && locales.is_none()
        && this.is_string()
        && other.is_string()
    {
        return compare_values(Rules::default(), this, other);
    }
    let exports = crate::builtins::load(call.ctx(), "dgate:language/collation")?;
    let with_options: Function = exports.get("localeCompare")?;
    let order = with_options.invoke((this.clone(), other, locales, call.optional(2)))?;
    Ok(NativeReturn::shared(&order))
}

fn collate<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let [left, right] = call.arguments()?;
    let is_set = |index| call.optional(index).and_then(|value| value.as_bool()) == Some(true);
    let rules = Rules {
        ignore_accents: is_set(2),
        ignore_case: is_set(3),
        upper_first: is_set(4),
        numeric: is_set(5),
        ignore_punctuation: is_set(6),
    };
    compare_values(rules, &left, &right)
}

#[inline]
fn compare_values<'js>(
    rules: Rules,
    left: &Value<'js>,
    right: &Value<'js>,
) -> Result<NativeReturn<'js>> {
    let ctx = left.ctx();
    if let Some(left) = left.as_string()
        && let Some(right) = right.as_string()
        && let Some(order) = with_bytes(left, |left| {
            with_bytes(right, |right| rules.compare_ascii(left, right))
        })??
    {
        return NativeReturn::new(ctx, order as i32);
    }
    let left = coerced(ctx, left)?;
    let right = coerced(ctx, right)?;
    // The strings are normalized once, and read up to three times.
    let estimate = estimate_for_text((left.len() + right.len()).saturating_mul(4));
    let order = long_calls::run(ctx, estimate, move || rules.compare(&left, &right))?;
    NativeReturn::new(ctx, order as i32)
}

#[derive(Clone, Copy, Default)]
struct Rules {
    ignore_accents: bool,
    ignore_case: bool,
    upper_first: bool,
    numeric: bool,
    ignore_punctuation: bool,
}

impl Rules {
    /// The fast path. It decides if the first difference, apart from case, is between an ASCII letter
    /// or digit and another ASCII character or the end of a string.
    fn compare_ascii(self, left: &[u8], right: &[u8]) -> Option<Ordering> {
        let pairs = left.iter().zip(right).take(MAX_COMMON_PREFIX);
        let common = pairs.take_while(|(a, b)| a.eq_ignore_ascii_case(b)).count();
        // Punctuation and symbols share a rank, because their order differs from ASCII.
        let rank = |text: &[u8]| match text.get(common) {
            None => Some(0),
            Some(b'0'..=b'9') if self.numeric => None,
            Some(byte) if byte.is_ascii_alphanumeric() => Some(byte.to_ascii_lowercase()),
            Some(b' '..=b'~') if !self.ignore_punctuation => Some(1),
            Some(_) => None,
        };
        let order = rank(left)?.cmp(&rank(right)?);
        order.is_ne().then_some(order)
    }

    fn compare(self, left: &str, right: &str) -> Ordering {
        let left = decompose(left);
        let right = decompose(right);
        let left = || Elements::new(&left, self);
        let right = || Elements::new(&right, self);
        let mut order = left()
            .filter_map(Element::base)
            .cmp(right().filter_map(Element::base));
        if order.is_eq() && !self.ignore_accents {
            order = left()
                .map(Element::accent)
                .cmp(right().map(Element::accent));
        }
        if order.is_eq() && !self.ignore_case {
            order = left()
                .filter_map(Element::case)
                .cmp(right().filter_map(Element::case));
        }
        order
    }
}

fn decompose(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return Cow::Borrowed(text);
    }
    DecomposingNormalizerBorrowed::new_nfkd().normalize(text)
}

/// A character without its accents and case, or a number. The variants are in collation order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Base<'t> {
    Punctuation(usize),
    Symbol(usize),
    OtherSymbol(char),
    Currency(usize),
    /// The number of significant digits, and those digits.
    Number(usize, &'t str),
    /// An ASCII letter, or the letter that follows it.
    Latin {
        letter: char,
        follows: bool,
    },
    OtherLetter(char),
}

#[derive(Clone, Copy)]
enum Element<'t> {
    Base { base: Base<'t>, has_last_case: bool },
    Accent(usize),
}

impl<'t> Element<'t> {
    fn base(self) -> Option<Base<'t>> {
        match self {
            Self::Base { base, .. } => Some(base),
            Self::Accent(_) => None,
        }
    }

    fn accent(self) -> Option<usize> {
        match self {
            Self::Base { .. } => None,
            Self::Accent(rank) => Some(rank),
        }
    }

    fn case(self) -> Option<bool> {
        match self {
            Self::Base { has_last_case, .. } => Some(has_last_case),
            Self::Accent(_) => None,
        }
    }
}

/// The elements of a decomposed string.
struct Elements<'t> {
    rest: &'t str,
    rules: Rules,
    /// What remains of the [`expansion`] of the current character.
    expanded: Chars<'static>,
    is_upper: bool,
}

impl<'t> Elements<'t> {
    fn new(text: &'t str, rules: Rules) -> Self {
        Self {
            rest: text,
            rules,
            expanded: "".chars(),
            is_upper: false,
        }
    }

    fn with_case(&self, base: Base<'t>) -> Element<'t> {
        Element::Base {
            base,
            has_last_case: self.is_upper != self.rules.upper_first,
        }
    }

    /// Takes one digit, or with `numeric` all consecutive digits.
    fn take_number(&mut self) -> Element<'t> {
        let length = if self.rules.numeric {
            self.rest.bytes().take_while(u8::is_ascii_digit).count()
        } else {
            1
        };
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.is_upper = false;
        let significant = digits.trim_start_matches('0');
        self.with_case(Base::Number(significant.len(), significant))
    }

    /// Takes a character, and returns it in lower case.
    fn take_character(&mut self) -> Option<char> {
        let character = self.rest.chars().next()?;
        self.rest = &self.rest[character.len_utf8()..];
        if character.is_ascii() {
            self.is_upper = character.is_ascii_uppercase();
            return Some(character.to_ascii_lowercase());
        }
        let lower = character.to_lowercase().next()?;
        self.is_upper = lower != character;
        // The Cyrillic short I is a separate letter, although Unicode decomposes it.
        if lower == 'и'
            && let Some(rest) = self.rest.strip_prefix('\u{306}')
        {
            self.rest = rest;
            return Some('й');
        }
        self.expanded = expansion(lower).chars();
        self.expanded.next().or(Some(lower))
    }

    /// Returns the element of a lower-case character, unless the character is ignored.
    fn element(&self, character: char) -> Option<Element<'t>> {
        let latin = |letter| {
            let follows = letter != character;
            Some(self.with_case(Base::Latin { letter, follows }))
        };
        match character {
            'a'..='z' => return latin(character),
            'ə' => return latin('e'),
            'ı' => return latin('i'),
            'ŋ' => return latin('n'),
            'þ' => return latin('z'),
            _ => {}
        }
        let category = CodePointMapData::<GeneralCategory>::new().get(character);
        let base = match category {
            GeneralCategory::LowercaseLetter | GeneralCategory::OtherLetter => {
                Base::OtherLetter(character)
            }
            GeneralCategory::NonspacingMark | GeneralCategory::EnclosingMark => {
                if CodePointSetData::new::<VariationSelector>().contains(character) {
                    return None;
                }
                let rank = ACCENTS.find(character).unwrap_or(character as usize);
                return Some(Element::Accent(rank));
            }
            _ => self.symbol(character, category)?,
        };
        Some(self.with_case(base))
    }

    fn symbol(&self, character: char, category: GeneralCategory) -> Option<Base<'t>> {
        if let Some(rank) = PUNCTUATION.find(character) {
            return (!self.rules.ignore_punctuation).then_some(Base::Punctuation(rank));
        }
        if let Some(rank) = SYMBOLS.find(character) {
            return Some(Base::Symbol(rank));
        }
        if let Some(rank) = CURRENCIES.find(character) {
            return Some(Base::Currency(rank));
        }
        if category == GeneralCategory::CurrencySymbol {
            return Some(Base::Currency(character as usize));
        }
        if matches!(category, GeneralCategory::Control | GeneralCategory::Format) {
            return None;
        }
        let symbols = GeneralCategoryGroup::Punctuation
            .union(GeneralCategoryGroup::Symbol)
            .union(GeneralCategoryGroup::Separator);
        if symbols.contains(category) {
            return Some(Base::OtherSymbol(character));
        }
        Some(Base::OtherLetter(character))
    }
}

impl<'t> Iterator for Elements<'t> {
    type Item = Element<'t>;

    fn next(&mut self) -> Option<Element<'t>> {
        loop {
            let character = match self.expanded.next() {
                Some(character) => character,
                None if self.rest.as_bytes().first()?.is_ascii_digit() => {
                    return Some(self.take_number());
                }
                None => self.take_character()?,
            };
            if let Some(element) = self.element(character) {
                return Some(element);
            }
        }
    }
}

/// Some letters sort as accented forms of other letters, although Unicode does not decompose them.
/// Returns an empty string for all others.
fn expansion(letter: char) -> &'static str {
    match letter {
        'ß' => "s\u{36f}s",
        'æ' => "a\u{36f}e",
        'œ' => "o\u{36f}e",
        'ø' => "o\u{338}",
        'ł' => "l\u{335}",
        'đ' => "d\u{335}",
        'ħ' => "h\u{335}",
        'ð' => "d\u{36f}",
        'ς' => "σ",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_path_agrees_with_the_full_comparison() {
        let parts = ["", "a", "B", "0", "1", " ", "~", "\0", "é", "\u{301}"];
        let texts: Vec<String> = parts
            .iter()
            .flat_map(|first| parts.map(|second| format!("{first}{second}")))
            .collect();
        for options in 0..4 {
            let rules = Rules {
                ignore_accents: false,
                ignore_case: false,
                upper_first: false,
                numeric: options & 1 != 0,
                ignore_punctuation: options & 2 != 0,
            };
            for left in &texts {
                for right in &texts {
                    if let Some(order) = rules.compare_ascii(left.as_bytes(), right.as_bytes()) {
                        assert_eq!(order, rules.compare(left, right), "{left:?} {right:?}");
                    }
                }
            }
        }
    }
}
