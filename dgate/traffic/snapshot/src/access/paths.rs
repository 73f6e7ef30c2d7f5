//! Generates sample paths from route patterns and compares patterns, for the access audit. Samples
//! are heuristic, so callers confirm each one with the router.

use dgate_pattern::route::{Pattern, Rest, Segment};
use smallvec::SmallVec;
use std::cmp::Ordering;

/// Parameter values for sample paths. The second is a fallback in case another route matches the
/// first.
pub(super) const SAMPLE_VALUES: [&str; 2] = ["x", "any-name"];

/// The number of segments that replace a catch-all in a deeply nested sample.
const DEEP_SAMPLE_SEGMENTS: usize = 4;

/// Returns a sample value for one segment.
pub(super) fn fill(segment: &Segment, filler: &str) -> String {
    match segment {
        Segment::Static(literal) => literal.clone(),
        Segment::Mixed(mixed) => mixed.example(filler),
        Segment::Parameter | Segment::Star => filler.to_owned(),
    }
}

/// Returns paths that probably match both patterns, or none if the patterns are clearly disjoint.
pub(super) fn common_examples(left: &Pattern, right: &Pattern) -> Vec<String> {
    let (shorter, longer) = if left.segments.len() <= right.segments.len() {
        (left, right)
    } else {
        (right, left)
    };
    let mut examples = Vec::new();
    if shorter.rest.is_none() && shorter.segments.len() < longer.segments.len() {
        return examples;
    }
    for filler in SAMPLE_VALUES {
        let mut stem = String::new();
        for (position, segment) in longer.segments.iter().enumerate() {
            let segment = match (segment, shorter.segments.get(position)) {
                (Segment::Static(left), Some(Segment::Static(right))) if left != right => {
                    return examples;
                }
                (_, Some(right)) if rank(right) < rank(segment) => right,
                _ => segment,
            };
            stem += &format!("/{}", fill(segment, filler));
        }
        let mut paths = Vec::new();
        if shorter.rest.is_some() && longer.rest.is_some() {
            paths.push(format!("{stem}/{filler}"));
            // Other routes may match the first few levels.
            paths.push(format!(
                "{stem}{}",
                format!("/{filler}").repeat(DEEP_SAMPLE_SEGMENTS)
            ));
        }
        paths.push(if stem.is_empty() { "/".into() } else { stem });
        paths.retain(|path| !examples.contains(path));
        examples.extend(paths);
    }
    examples
}

/// Returns a segment's precedence in the router. Lower values match first.
fn rank(segment: &Segment) -> u8 {
    match segment {
        Segment::Static(_) => 0,
        Segment::Mixed(_) => 1,
        Segment::Parameter => 2,
        Segment::Star => 3,
    }
}

/// Compares two patterns that match the same path by router precedence. The more specific pattern
/// sorts first.
pub(super) fn compare(left: &Pattern, right: &Pattern) -> Ordering {
    for pair in left.segments.iter().zip(&right.segments) {
        let order = match pair {
            (Segment::Mixed(left), Segment::Mixed(right)) if left.precedes(right) => Ordering::Less,
            (Segment::Mixed(left), Segment::Mixed(right)) if left != right => Ordering::Greater,
            (left, right) => rank(left).cmp(&rank(right)),
        };
        if order.is_ne() {
            return order;
        }
    }
    let longer_first = right.segments.len().cmp(&left.segments.len());
    longer_first.then(left.rest.is_some().cmp(&right.rest.is_some()))
}

/// Returns whether `wide` matches every path that `narrow` matches, ignoring the case of an empty
/// catch-all.
pub(super) fn covers(wide: &Pattern, narrow: &Pattern) -> bool {
    let lengths = wide.segments.len().cmp(&narrow.segments.len());
    let has_compatible_length = match (wide.rest, lengths) {
        (_, Ordering::Greater) | (None, Ordering::Less) => false,
        (Some(_), Ordering::Less) | (Some(Rest::Any), Ordering::Equal) => true,
        (rest, Ordering::Equal) => rest.is_some() == narrow.rest.is_some(),
    };
    let mut pairs = wide.segments.iter().zip(&narrow.segments);
    has_compatible_length
        && pairs.all(|pair| match pair {
            (Segment::Parameter | Segment::Star, _) => true,
            (Segment::Mixed(mixed), Segment::Static(text)) => {
                mixed.capture(text, &mut SmallVec::new())
            }
            (left, right) => left == right,
        })
}

/// Returns the prefix pattern that the user probably intended: `/api/**` for `/api` or `/api/*`. A
/// last segment with a dot is assumed to be a file, and yields `None`.
pub(super) fn intended_prefix(pattern: &Pattern) -> Option<String> {
    let text = pattern.as_str();
    match pattern.segments.last().filter(|_| pattern.rest.is_none())? {
        Segment::Star => Some(format!("{text}*")),
        Segment::Static(last) if !last.contains('.') => {
            Some(format!("{}/**", text.trim_end_matches('/')))
        }
        _ => None,
    }
}

/// Returns whether `path` names a script. Servers also run a script for its subpaths, which they
/// pass as `PATH_INFO`.
pub(super) fn is_script(path: &str) -> bool {
    const EXTENSIONS: [&str; 11] = [
        "ashx", "asmx", "asp", "aspx", "cfm", "cgi", "fcgi", "jsp", "php", "phtml", "pl",
    ];
    path.rsplit_once('.')
        .is_some_and(|(_, extension)| EXTENSIONS.contains(&extension))
}
