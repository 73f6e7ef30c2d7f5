//! Symbolic strings for the nginx import: sequences of literals and request-dependent values.

use super::expression::Expression;
use super::paths::Paths;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum TemplatePiece {
    Text(String),
    /// The original request path, starting at this byte offset.
    PathAfter(usize),
    /// The original query string.
    Query,
    /// A capture group in the original path, identified by regex source and group number.
    Group(String, usize),
    /// A capture group in the host, identified by regex source and group number.
    HostGroup(String, usize),
    /// The name of a DGate placeholder.
    Placeholder(String),
}

/// A symbolic string. Literal pieces are never empty or adjacent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Template(Vec<TemplatePiece>);

impl From<&str> for Template {
    fn from(text: &str) -> Self {
        TemplatePiece::Text(text.to_owned()).into()
    }
}

impl From<TemplatePiece> for Template {
    fn from(piece: TemplatePiece) -> Self {
        Self::from_iter([piece])
    }
}

impl FromIterator<TemplatePiece> for Template {
    fn from_iter<I: IntoIterator<Item = TemplatePiece>>(pieces: I) -> Self {
        let mut joined = Vec::new();
        for piece in pieces {
            match (joined.last_mut(), piece) {
                (_, TemplatePiece::Text(text)) if text.is_empty() => {}
                (Some(TemplatePiece::Text(last)), TemplatePiece::Text(text)) => {
                    last.push_str(&text)
                }
                (_, piece) => joined.push(piece),
            }
        }
        Self(joined)
    }
}

impl Template {
    pub(super) fn path() -> Self {
        TemplatePiece::PathAfter(0).into()
    }

    pub(super) fn placeholder(name: &str) -> Self {
        TemplatePiece::Placeholder(name.to_owned()).into()
    }

    pub(super) fn pieces(&self) -> &[TemplatePiece] {
        &self.0
    }

    pub(super) fn followed_by(&self, other: &Self) -> Self {
        self.0.iter().chain(&other.0).cloned().collect()
    }

    pub(super) fn constant(&self) -> Option<&str> {
        match self.pieces() {
            [] => Some(""),
            [TemplatePiece::Text(text)] => Some(text),
            _ => None,
        }
    }

    /// Returns the literal prefix before the first variable.
    pub(super) fn start(&self) -> &str {
        match self.0.first() {
            Some(TemplatePiece::Text(text)) => text,
            _ => "",
        }
    }

    /// Returns the length in bytes, counting each variable as one byte.
    pub(super) fn size(&self) -> usize {
        let size = |piece: &TemplatePiece| match piece {
            TemplatePiece::Text(text) => text.len(),
            _ => 1,
        };
        self.0.iter().map(size).sum()
    }

    /// Returns the template without its first `length` bytes.
    pub(super) fn after(&self, length: usize) -> Option<Self> {
        if length == 0 {
            return Some(self.clone());
        }
        let (first, rest) = self.0.split_first()?;
        let first = match first {
            TemplatePiece::Text(text) => TemplatePiece::Text(text.get(length..)?.to_owned()),
            TemplatePiece::PathAfter(skipped) => TemplatePiece::PathAfter(skipped + length),
            _ => return None,
        };
        Some([first].into_iter().chain(rest.iter().cloned()).collect())
    }

    /// Splits the template at the first `separator` in a literal piece.
    pub(super) fn split_once(&self, separator: char) -> Option<(Self, Self)> {
        self.0.iter().enumerate().find_map(|(index, piece)| {
            let TemplatePiece::Text(text) = piece else {
                return None;
            };
            let (left, right) = text.split_once(separator)?;
            let before = Self(self.0[..index].to_vec()).followed_by(&left.into());
            let after = Self::from(right).followed_by(&Self(self.0[index + 1..].to_vec()));
            Some((before, after))
        })
    }

    /// Substitutes the part of the path that `paths` determines. For a prefix, only the remainder
    /// stays symbolic.
    pub(super) fn for_paths(&self, paths: &Paths) -> Self {
        let literal_suffix =
            |text: &str, skipped: usize| Some(TemplatePiece::Text(text.get(skipped..)?.to_owned()));
        let resolve = |piece: &TemplatePiece| match (piece, paths) {
            (TemplatePiece::PathAfter(skipped), Paths::Exact(path)) => {
                Some(vec![literal_suffix(path, *skipped)?])
            }
            (TemplatePiece::PathAfter(skipped), Paths::Prefix(prefix)) => Some(vec![
                literal_suffix(prefix, *skipped)?,
                TemplatePiece::PathAfter(prefix.len()),
            ]),
            _ => None,
        };
        let pieces = self.0.iter();
        pieces
            .flat_map(|piece| resolve(piece).unwrap_or_else(|| vec![piece.clone()]))
            .collect()
    }
}

/// The values of `$0`, `$1` and so on. Unknown values are `None`.
pub(super) type Captures = Vec<Option<Template>>;

pub(super) fn captures_in_text(regex: &Expression, text: &str) -> Captures {
    let groups = regex.groups(text).into_iter();
    groups
        .map(|range| text.get(range.unwrap_or_default()).map(Template::from))
        .collect()
}

/// Returns the captures of a regex that matches all of `paths`.
pub(super) fn captures_in_paths(regex: &Expression, paths: &Paths) -> Captures {
    match paths {
        Paths::Exact(path) => captures_in_text(regex, path),
        Paths::Prefix(prefix) => captures_for_prefix(regex, prefix),
        Paths::Regex(pattern) if pattern.origin() == regex.origin() => {
            [None]
                .into_iter()
                .chain((1..regex.group_count()).map(|number| {
                    Some(TemplatePiece::Group(regex.origin().to_owned(), number).into())
                }))
                .collect()
        }
        Paths::Regex(_) => captures_for_prefix(regex, "/"),
    }
}

/// Uses sample paths to find groups that capture a fixed part of the prefix, or the rest of the
/// path from a fixed offset.
fn captures_for_prefix(regex: &Expression, prefix: &str) -> Captures {
    let mut suffixes = vec!["a/B-1.c/", "", "7", "a.b"];
    if !prefix.ends_with('/') {
        suffixes.extend(["/", "/a/b"]);
    }
    // Include the regex's literals in the samples to exercise its optional parts.
    let words = regex.source().split(|ch| "^$()|?*+[]{}\\".contains(ch));
    let words = words.filter(|word| word.contains(char::is_alphanumeric));
    let mut samples = Vec::from_iter(suffixes.iter().map(|rest| format!("{prefix}{rest}")));
    for word in words.map(|word| word.trim_matches('/')) {
        samples.extend(
            ["", "/", "a."].map(|before| format!("{prefix}{before}{word}/a").replace("//", "/")),
        );
        samples.push(format!("{prefix}a.{word}"));
    }
    let matches = Vec::from_iter(samples.iter().map(|sample| regex.groups(sample)));
    let capture = |number: usize| {
        if matches
            .iter()
            .all(|groups| groups.get(number) == Some(&None))
        {
            return Some(Template::default());
        }
        let ranges = matches.iter().map(|groups| groups.get(number)?.clone());
        let ranges = ranges.collect::<Option<Vec<_>>>()?;
        let first = ranges.first()?;
        if ranges.iter().all(|range| range == first) {
            return Some(prefix.get(first.clone())?.into());
        }
        let mut pairs = ranges.iter().zip(&samples);
        let is_rest = pairs.all(|(range, sample)| *range == (first.start..sample.len()));
        is_rest.then(|| TemplatePiece::PathAfter(first.start).into())
    };
    (0..regex.group_count()).map(capture).collect()
}

/// Returns the captures for a rewritten path, or `None` unless its literal prefix guarantees a
/// match.
pub(super) fn captures_in_rewritten_path(regex: &Expression, path: &Template) -> Option<Captures> {
    let start = path.start();
    let possible_paths = Paths::Prefix(start.to_owned());
    if !start.starts_with('/') || !Paths::Regex(regex.clone()).covers(&possible_paths) {
        return None;
    }
    let in_new_path = |capture: Template| match capture.pieces() {
        [TemplatePiece::PathAfter(skipped)] => path.after(*skipped),
        _ => Some(capture),
    };
    let captures = captures_for_prefix(regex, start).into_iter();
    Some(captures.map(|capture| in_new_path(capture?)).collect())
}
