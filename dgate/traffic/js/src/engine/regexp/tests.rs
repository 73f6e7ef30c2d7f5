//! Compares the regular expression matcher with QuickJS on seeded random patterns, and tests its
//! limits and cache.

use super::program::Program;
use super::search::search;
use super::{Charge, ExceededLimit, Host, Matcher, Unit};
use crate::engine::raw::regexp::reference::{Compiled, fold_case};
use fastrand::Rng;
use rquickjs::{Context, Ctx, Runtime};
use std::cell::Cell;
use std::rc::Rc;

/// An input length that makes any pattern in these tests hot in one call.
const LONG: usize = 20_000;

/// A mock host with configurable CPU and memory limits.
struct Limits {
    checks_left: Cell<u32>,
    max_bytes: usize,
    used_bytes: Rc<Cell<usize>>,
}

struct Counted {
    bytes: usize,
    used_bytes: Rc<Cell<usize>>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.used_bytes.set(self.used_bytes.get() - self.bytes);
    }
}

impl Limits {
    fn new(checks: u32, max_bytes: usize) -> Self {
        Self {
            checks_left: Cell::new(checks),
            max_bytes,
            used_bytes: Rc::default(),
        }
    }

    fn none() -> Self {
        Self::new(u32::MAX, usize::MAX)
    }
}

impl Host for Limits {
    fn fold_case(&self, character: u32, is_unicode: bool) -> u32 {
        fold_case(character, is_unicode)
    }

    fn is_cpu_budget_exhausted(&self) -> bool {
        self.checks_left.set(self.checks_left.get() - 1);
        self.checks_left.get() == 0
    }

    fn charge(&self, bytes: usize) -> Option<Charge> {
        if self.used_bytes.get() + bytes > self.max_bytes {
            return None;
        }
        self.used_bytes.set(self.used_bytes.get() + bytes);
        let used_bytes = self.used_bytes.clone();
        Some(Box::new(Counted { bytes, used_bytes }))
    }

    fn charge_if_spare(&self, bytes: usize) -> Option<Charge> {
        self.charge(bytes)
    }
}

/// Runs a test in an engine whose matcher gives up after 10,000 steps, since some random patterns
/// take exponential time.
fn in_engine(test: impl FnOnce(&Ctx<'_>)) {
    let runtime = Runtime::new().unwrap();
    runtime.set_interrupt_handler(Some(Box::new(|| true)));
    Context::full(&runtime).unwrap().with(|ctx| test(&ctx));
}

/// Returns the capture positions, which are empty if there is no match.
fn groups<U: Unit>(program: &Program, text: &[U], start: usize) -> Vec<Option<usize>> {
    let mut matcher = Matcher::new(0);
    if !search(program, text, start, &mut matcher.stack, &Limits::none()).unwrap() {
        return Vec::new();
    }
    let slots = 0..program.header.group_slots();
    slots.map(|slot| matcher.position(slot)).collect()
}

fn pick(random: &mut Rng, words: &'static str) -> &'static str {
    let words: Vec<_> = words.split(' ').collect();
    words[random.usize(..words.len())]
}

fn random_pattern(random: &mut Rng, depth: u32) -> String {
    let alternatives = match random.u32(..30) {
        0 if depth > 0 => return random_words(random),
        0..20 => 1,
        _ => random.usize(2..4),
    };
    let alternative = |_| {
        (0..random.u32(..4))
            .map(|_| random_term(random, depth))
            .collect()
    };
    (0..alternatives)
        .map(alternative)
        .collect::<Vec<String>>()
        .join("|")
}

/// Generates an alternation large enough to need one or more lookup tables.
fn random_words(random: &mut Rng) -> String {
    let count = random.usize(7..70);
    let word = |_| {
        let letter = pick(random, r"a b c k s \n \u00e9 \u20ac (?:ab)* (?:a|b)+");
        format!(
            "{letter}{}{}",
            random_term(random, 0),
            random_term(random, 0)
        )
    };
    (0..count).map(word).collect::<Vec<_>>().join("|")
}

fn random_term(random: &mut Rng, depth: u32) -> String {
    const ATOMS: &str = r"a a a b b c A k s \n \u00e9 \u00ff \u00b5 \u017f \u20ac \ud83d \ude00 \ud83d\ude00 . . \s \S \w \W \d [ab] [^a] [a-z] [^] [] [\u00e0-\u0200] [^\u20ac] \p{Lu} \P{L} [\q{ab|c}b] \1 \2";
    const QUANTIFIERS: &str = "* * + + ? *? +? ?? {2} {0} {1} {0,2} {1,3} {2,} {0,2}? {1,3}? {2,}?";
    let atom = match random.u32(..20) {
        0..2 => return pick(random, r"^ $ \b \B").to_owned(),
        2..5 if depth > 0 => {
            let start = pick(random, "(?= (?! (?<= (?<!");
            return format!("{start}{})", random_pattern(random, depth - 1));
        }
        5..11 if depth > 0 => {
            let start = pick(random, "( ( ( (?: (?: (?i: (?-i: (?ms:");
            format!("{start}{})", random_pattern(random, depth - 1))
        }
        _ => pick(random, ATOMS).to_owned(),
    };
    let quantifier = if random.bool() {
        pick(random, QUANTIFIERS)
    } else {
        ""
    };
    atom + quantifier
}

fn random_text(random: &mut Rng) -> Vec<u16> {
    const NARROW: &str = "aaaaabbbcABkKsS1_ \n\r\u{e9}\u{c9}\u{ff}\u{b5}\u{a0}";
    const WIDE: &str = "\u{17f}\u{212a}\u{178}\u{3bc}\u{20ac}\u{2028}\u{ffff}";
    let is_wide = random.bool();
    let mut text = Vec::new();
    for _ in 0..random.u32(..12) {
        let letters = match random.u32(..10) {
            0 if is_wide => WIDE,
            1 if is_wide => {
                let surrogates: [&[u16]; 4] =
                    [&[0xd83d, 0xde00], &[0xd83d, 0xde00], &[0xd83d], &[0xde00]];
                text.extend(random.choice(surrogates).unwrap());
                continue;
            }
            _ => NARROW,
        };
        text.extend(random.choice(letters.encode_utf16().collect::<Vec<_>>()));
    }
    text
}

#[test]
fn agrees_with_quickjs_on_random_patterns() {
    const PATTERNS: u64 = 3000;
    const TEXTS: u64 = 12;
    let mut matches = 0;
    let mut failures = 0;
    in_engine(|ctx| {
        for seed in 0..PATTERNS {
            let random = &mut Rng::with_seed(seed);
            let source = random_pattern(random, 3);
            let flags = pick(random, "g g i i m s y u u iu imsu uy v iv");
            let Some(compiled) = Compiled::new(ctx, &source, flags) else {
                continue;
            };
            let Some(program) = Program::compile(compiled.bytes(), &Limits::none()) else {
                continue;
            };
            for _ in 0..TEXTS {
                let wide = random_text(random);
                let start = if random.bool() {
                    0
                } else {
                    random.usize(..=wide.len())
                };
                let Some(expected) = compiled.find(ctx, &wide, start) else {
                    continue;
                };
                let case = || format!("seed {seed}: /{source}/{flags} in {wide:x?} from {start}");
                assert_eq!(groups(&program, &wide, start), expected, "{}", case());
                if let Ok(narrow) = wide
                    .iter()
                    .map(|&unit| u8::try_from(unit))
                    .collect::<Result<Vec<_>, _>>()
                {
                    assert_eq!(groups(&program, &narrow, start), expected, "{}", case());
                }
                if expected.is_empty() {
                    failures += 1;
                } else {
                    matches += 1;
                }
            }
        }
    });
    let enough = PATTERNS * TEXTS / 8;
    assert!(
        matches > enough && failures > enough,
        "{matches} matches and {failures} failures"
    );
}

#[test]
fn agrees_with_quickjs_on_edge_cases() {
    let cases = [
        (r"^(?:\s*h)?/", "i", "h//w"),
        (r"^[k_]+$|.*s", "iu", "\u{212a}\u{17f}"),
        (r"[\u0400-\u04ff\u00c0]", "i", "\u{f7}\u{e0}"),
        (r"()*?a", "", ",a"),
        (r"(?:(?:a|)+|)+b", "", "aab"),
        (r"(?<=.).+", "", "aa"),
        (r"(?<=a.*)b", "", "a b"),
        (r"(?<=^a)b|^c", "", "abc"),
        (r"(?<=😀{2})x", "u", "😀😀x"),
        (r"(?!\W)|\ude00", "u", "😀😀"),
        (r"(😀)\1*$", "u", "😀ab😀😀"),
        (r"^.{2,3}?.$", "u", "😀😀😀😀"),
    ];
    in_engine(|ctx| {
        for (source, flags, text) in cases {
            let compiled = Compiled::new(ctx, source, flags).unwrap();
            let program = Program::compile(compiled.bytes(), &Limits::none()).unwrap();
            let text: Vec<_> = text.encode_utf16().collect();
            for start in 0..=text.len() {
                let expected = compiled.find(ctx, &text, start).unwrap();
                assert_eq!(
                    groups(&program, &text, start),
                    expected,
                    "/{source}/{flags} from {start}"
                );
            }
        }
    });
}

#[test]
fn character_classes_agree_with_quickjs() {
    let patterns = [
        (r"\s", "y"),
        (".", "y"),
        (r"\b", "iuy"),
        (r"[k\u00b5\u00e5\u00ff]", "iy"),
        (r"[^k\u00b5\u00df]", "iuy"),
    ];
    in_engine(|ctx| {
        for (source, flags) in patterns {
            let compiled = Compiled::new(ctx, source, flags).unwrap();
            let program = Program::compile(compiled.bytes(), &Limits::none()).unwrap();
            for unit in (0..0x3100_u16).chain(0xfe00..=0xffff) {
                let expected = compiled.find(ctx, &[unit], 0).unwrap();
                assert_eq!(
                    groups(&program, &[unit], 0),
                    expected,
                    "/{source}/{flags} for {unit:x}"
                );
            }
        }
    });
}

#[test]
fn every_kind_of_long_work_checks_the_cpu_limit() {
    let text = [b'a'; 5 * LONG];
    in_engine(|ctx| {
        for source in [
            "b",
            "^a*$",
            "^a*?$",
            "^(a+)+b",
            "^(?:aa)*$",
            r"^(a{20000})\1\1\1",
            "(?:){1000000}",
            "^(?:a|a)*b",
        ] {
            let compiled = Compiled::new(ctx, source, "").unwrap();
            let result = Matcher::new(usize::MAX).find(
                compiled.bytes(),
                &text,
                0,
                &Limits::new(5, usize::MAX),
            );
            assert_eq!(result, Some(Err(ExceededLimit::Time)), "{source}");
        }
    });
}

#[test]
fn the_stack_is_charged_during_a_match() {
    let text = [b'a'; LONG];
    in_engine(|ctx| {
        let compiled = Compiled::new(ctx, "^(a|.)*$", "").unwrap();
        for (max_bytes, expected) in [(100_000, Err(ExceededLimit::Memory)), (2_000_000, Ok(true))]
        {
            let limits = Limits::new(u32::MAX, max_bytes);
            let mut matcher = Matcher::new(usize::MAX);
            assert_eq!(
                matcher.find(compiled.bytes(), &text, 0, &limits),
                Some(expected)
            );
            assert!(limits.used_bytes.get() < 2000, "only the program stays");
        }
    });
}

#[test]
fn a_pattern_is_compiled_when_it_is_hot() {
    in_engine(|ctx| {
        let mut matcher = Matcher::new(usize::MAX);
        let mut find = || {
            let compiled = Compiled::new(ctx, "b+", "").unwrap();
            matcher.find(compiled.bytes(), b"abc", 0, &Limits::none())
        };
        let results: Vec<_> = (0..200).map(|_| find()).collect();
        assert_eq!(results[..50], [None; 50]);
        assert_eq!(results[150..], [Some(Ok(true)); 50]);
    });
}

#[test]
fn patterns_that_differ_in_one_letter_are_told_apart() {
    in_engine(|ctx| {
        let mut matcher = Matcher::new(usize::MAX);
        let text = [b'a'; LONG];
        for other in 0..200 {
            let source = format!("^{}b{}", "a".repeat(other), "a".repeat(199 - other));
            for (source, expected) in [(source.replace('b', "a"), true), (source, false)] {
                let compiled = Compiled::new(ctx, &source, "").unwrap();
                let found = matcher.find(compiled.bytes(), &text, 0, &Limits::none());
                assert!(
                    found == Some(Ok(expected)) || found.is_none() && !expected,
                    "{source}"
                );
            }
        }
    });
}

#[test]
fn a_full_cache_keeps_its_programs_until_others_are_needed_often() {
    let text = [b'a'; LONG];
    in_engine(|ctx| {
        let limits = Limits::none();
        let mut matcher = Matcher::new(10_000);
        let mut is_compiled =
            |pattern: &Compiled| matcher.find(pattern.bytes(), &text, 0, &limits).is_some();
        let pattern = |number| Compiled::new(ctx, &format!("a|{number}"), "").unwrap();
        let patterns: Vec<_> = (0..100).map(pattern).collect();
        let compiled = patterns
            .iter()
            .filter(|pattern| is_compiled(pattern))
            .count();
        assert!((5..20).contains(&compiled), "{compiled}");
        assert!((8_000..=10_000).contains(&limits.used_bytes.get()));
        assert!(is_compiled(&patterns[0]));
        let misses = (0..200_000)
            .take_while(|_| !is_compiled(&patterns[99]))
            .count();
        assert!((90_000..200_000).contains(&misses), "{misses}");
        assert!(limits.used_bytes.get() < 2000);
    });
}

#[test]
fn unsupported_patterns_fall_back_to_quickjs() {
    let too_long = "a".repeat(30_000);
    in_engine(|ctx| {
        for source in [r"(?<=\1(a))b", r"(?:(?<n>a)|(?<n>b))\k<n>", &too_long] {
            let compiled = Compiled::new(ctx, source, "").unwrap();
            assert!(Program::compile(compiled.bytes(), &Limits::none()).is_none());
        }
    });
}
