//! Generates strings that a regular expression probably matches. Assertions are ignored, so callers
//! confirm each sample.

use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

/// Maximum number of samples for one expression.
const MAX_SAMPLES: usize = 32;

/// Maximum length of a sample in bytes.
const MAX_SAMPLE_BYTES: usize = 512;

/// Returns samples that together cover each branch of the expression, up to [`MAX_SAMPLES`].
pub(super) fn samples(regex: &str) -> Vec<String> {
    let results = parse(regex).map(|hir| generate(&hir)).unwrap_or_default();
    results
        .into_iter()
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
    let mut results: Vec<Vec<u8>> = match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => vec![Vec::new()],
        HirKind::Literal(literal) => vec![literal.0.to_vec()],
        HirKind::Class(class) => sample_class(class).map(|byte| vec![byte]).collect(),
        HirKind::Capture(capture) => generate(&capture.sub),
        HirKind::Alternation(branches) => branches.iter().flat_map(generate).collect(),
        HirKind::Concat(parts) => concatenate(parts),
        HirKind::Repetition(repetition) => {
            let count = (repetition.min as usize).clamp(1, MAX_SAMPLE_BYTES + 1);
            let inner_samples = generate(&repetition.sub);
            let mut results: Vec<_> = inner_samples
                .iter()
                .map(|sample| sample.repeat(count))
                .collect();
            if repetition.min == 0 {
                results.push(Vec::new());
            }
            results
        }
    };
    results.retain(|sample| sample.len() <= MAX_SAMPLE_BYTES);
    results.truncate(MAX_SAMPLES);
    results
}

/// Varies one part at a time, because the number of combinations grows exponentially.
fn concatenate(parts: &[Hir]) -> Vec<Vec<u8>> {
    let mut results: Vec<Vec<u8>> = vec![Vec::new()];
    for part in parts {
        let choices = generate(part);
        let Some((first, others)) = choices.split_first() else {
            return Vec::new();
        };
        let start = results[0].clone();
        for sample in &mut results {
            sample.extend_from_slice(first);
        }
        results.extend(others.iter().map(|other| [&start[..], &other[..]].concat()));
        results.truncate(MAX_SAMPLES);
    }
    results
}

/// Returns every member of a small class such as `[12]`, or one member of a large class. Letters
/// that differ only in case count once.
fn sample_class(class: &Class) -> impl Iterator<Item = u8> {
    const MAX_ENUMERATED_MEMBERS: usize = 4;
    let contains = |byte: u8| match class {
        Class::Bytes(class) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&byte)),
        Class::Unicode(class) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&char::from(byte))),
    };
    let mut results: Vec<u8> = (b' '..=b'~').filter(|byte| contains(*byte)).collect();
    results.retain(|byte| !byte.is_ascii_uppercase() || !contains(byte.to_ascii_lowercase()));
    if results.len() > MAX_ENUMERATED_MEMBERS {
        results.sort_by_key(|byte| (*byte != b'x', !byte.is_ascii_alphanumeric()));
        results.truncate(1);
    }
    results.into_iter()
}
