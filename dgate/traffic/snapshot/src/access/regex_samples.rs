//! Generates strings that a regular expression probably matches. Assertions are ignored, so callers
//! confirm each sample.

use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

/// Maximum number of samples for one expression.
const MAX_SAMPLES: usize = 32;

/// Maximum length of a sample in bytes.
const MAX_LENGTH: usize = 512;

/// Returns samples that together cover each branch of the expression, up to [`MAX_SAMPLES`].
pub(super) fn samples(regex: &str) -> Vec<String> {
    let all = parse(regex).map(|hir| generate(&hir)).unwrap_or_default();
    all.into_iter()
        .filter_map(|bytes| String::from_utf8(bytes).ok())
        .collect()
}

/// The literal string with which every match begins, if the expression is anchored at the start.
pub(super) fn anchored_literal(regex: &str) -> Option<String> {
    let hir = parse(regex)?;
    let HirKind::Concat(parts) = hir.kind() else {
        return None;
    };
    match (parts.first()?.kind(), parts.get(1)?.kind()) {
        (HirKind::Look(Look::Start), HirKind::Literal(literal)) => {
            String::from_utf8(literal.0.to_vec()).ok()
        }
        _ => None,
    }
}

fn parse(regex: &str) -> Option<Hir> {
    let mut parser = ParserBuilder::new().unicode(false).utf8(false).build();
    parser.parse(regex).ok()
}

fn generate(hir: &Hir) -> Vec<Vec<u8>> {
    let mut all: Vec<Vec<u8>> = match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => vec![Vec::new()],
        HirKind::Literal(literal) => vec![literal.0.to_vec()],
        HirKind::Class(class) => members(class).map(|byte| vec![byte]).collect(),
        HirKind::Capture(capture) => generate(&capture.sub),
        HirKind::Alternation(branches) => branches.iter().flat_map(generate).collect(),
        HirKind::Concat(parts) => concatenate(parts),
        HirKind::Repetition(repetition) => {
            let count = (repetition.min as usize).clamp(1, MAX_LENGTH + 1);
            let once = generate(&repetition.sub);
            let mut all: Vec<_> = once.iter().map(|sample| sample.repeat(count)).collect();
            if repetition.min == 0 {
                all.push(Vec::new());
            }
            all
        }
    };
    all.retain(|sample| sample.len() <= MAX_LENGTH);
    all.truncate(MAX_SAMPLES);
    all
}

/// Varies one part at a time, because the number of combinations grows exponentially.
fn concatenate(parts: &[Hir]) -> Vec<Vec<u8>> {
    let mut all: Vec<Vec<u8>> = vec![Vec::new()];
    for part in parts {
        let choices = generate(part);
        let Some((first, others)) = choices.split_first() else {
            return Vec::new();
        };
        let start = all[0].clone();
        for sample in &mut all {
            sample.extend_from_slice(first);
        }
        all.extend(others.iter().map(|other| [&start[..], &other[..]].concat()));
        all.truncate(MAX_SAMPLES);
    }
    all
}

/// Returns every member of a small class such as `[12]`, or one member of a large class. Letters
/// that differ only in case count once.
fn members(class: &Class) -> impl Iterator<Item = u8> {
    const SMALL: usize = 4;
    let contains = |byte: u8| match class {
        Class::Bytes(class) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&byte)),
        Class::Unicode(class) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&char::from(byte))),
    };
    let mut all: Vec<u8> = (b' '..=b'~').filter(|byte| contains(*byte)).collect();
    all.retain(|byte| !byte.is_ascii_uppercase() || !contains(byte.to_ascii_lowercase()));
    if all.len() > SMALL {
        all.sort_by_key(|byte| (*byte != b'x', !byte.is_ascii_alphanumeric()));
        all.truncate(1);
    }
    all.into_iter()
}
