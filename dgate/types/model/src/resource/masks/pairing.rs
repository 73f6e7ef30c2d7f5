//! Matches an item of a submitted list to its stored version, so that its masked values can be
//! restored even after the list was reordered or edited. Matching only compares unmasked values.

use super::is_mask;
use serde_json::Value as Json;

/// Several stored items match equally well. Guessing could send a secret to the wrong server, or
/// keep a revoked one.
pub(super) struct Ambiguous;

/// The index in `stored` of the item `new[at]`, or `None` if the item is new.
pub(super) fn find_stored_index(
    new: &[&Json],
    stored: &[&Json],
    at: usize,
) -> Result<Option<usize>, Ambiguous> {
    let item = new[at];
    // Items that look identical are paired in order. If one of them was removed, there is no way to
    // tell which.
    let equal_stored = indices(stored, |other| other == item);
    if !equal_stored.is_empty() {
        let equal_new = indices(new, |other| other == item);
        if equal_new.len() < equal_stored.len() {
            return Err(Ambiguous);
        }
        let rank = equal_new.partition_point(|index| *index < at);
        return Ok(equal_stored.get(rank).copied());
    }
    // The item was edited or added. Pair it with an unmatched stored item only if each is the
    // other's closest match.
    let replaced = indices(stored, |other| !new.contains(&other));
    let edited = indices(new, |other| !stored.contains(&other));
    let Some(best) = most_similar(item, stored, &replaced)? else {
        return Ok(None);
    };
    let reverse_match = most_similar(stored[best], new, &edited)?;
    Ok((reverse_match == Some(at)).then_some(best))
}

fn indices(items: &[&Json], predicate: impl Fn(&Json) -> bool) -> Vec<usize> {
    (0..items.len())
        .filter(|at| predicate(items[*at]))
        .collect()
}

fn most_similar(
    item: &Json,
    items: &[&Json],
    candidates: &[usize],
) -> Result<Option<usize>, Ambiguous> {
    let score = |at: &usize| similarity(item, items[*at]);
    let highest = candidates.iter().map(score).max();
    let mut best = candidates.iter().filter(|at| Some(score(at)) == highest);
    match (best.next(), best.next()) {
        (first, None) => Ok(first.copied()),
        _ => Err(Ambiguous),
    }
}

/// The number of visible values that two items have in common.
fn similarity(a: &Json, b: &Json) -> usize {
    match (a, b) {
        (Json::Object(a), Json::Object(b)) => {
            let shared = a.iter().filter_map(|(name, a)| Some((a, b.get(name)?)));
            shared.map(|(a, b)| similarity(a, b)).sum()
        }
        (Json::Array(a), Json::Array(b)) => a.iter().zip(b).map(|(a, b)| similarity(a, b)).sum(),
        _ => usize::from(a == b && !is_mask(a)),
    }
}
