//! Set operations on the paths that nginx locations and conditions match.

use super::expression::{Expression, any_string_matches};
use crate::regex::escape;

const MAX_LITERAL_PARTS: usize = 16;
const MAX_LITERAL_LENGTH: usize = 64;

#[derive(Clone, PartialEq)]
pub(super) enum Paths {
    Exact(String),
    /// A string prefix, so `/admin` also matches `/admin.php`.
    Prefix(String),
    Regex(Expression),
}

impl Paths {
    pub(super) fn all() -> Self {
        Self::Prefix("/".to_owned())
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        match self {
            Self::Exact(exact) => exact == path,
            Self::Prefix(prefix) => path.starts_with(prefix),
            Self::Regex(regex) => regex.matches(path),
        }
    }

    /// Returns whether the sets share a path, or `true` if that cannot be decided.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(path), paths) | (paths, Self::Exact(path)) => paths.contains(path),
            (Self::Prefix(left), Self::Prefix(right)) => {
                left.starts_with(right) || right.starts_with(left)
            }
            (Self::Prefix(prefix), Self::Regex(regex))
            | (Self::Regex(regex), Self::Prefix(prefix)) => {
                any_string_matches(prefix, &[regex], &[])
            }
            (Self::Regex(left), Self::Regex(right)) => any_string_matches("/", &[left, right], &[]),
        }
    }

    /// Returns whether this set is a superset of `other`, or `false` if that cannot be decided.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (_, Self::Exact(path)) => self.contains(path),
            (Self::Exact(_), _) => false,
            (Self::Prefix(_), Self::Prefix(prefix)) => self.contains(prefix),
            (Self::Prefix(prefix), Self::Regex(regex)) => {
                let start = || Expression::from_source(&format!("^{}", escape(prefix)));
                let covers = |start| !any_string_matches("/", &[regex], &[&start]);
                prefix == "/" || (self.overlaps(other) && start().is_some_and(covers))
            }
            (Self::Regex(regex), Self::Prefix(prefix)) => {
                !any_string_matches(prefix, &[], &[regex])
            }
            (Self::Regex(wide), Self::Regex(narrow)) => {
                self.overlaps(other) && !any_string_matches("/", &[narrow], &[wide])
            }
        }
    }

    /// Returns the intersection, or `None` if patterns cannot express it. Capture groups in `other`
    /// are preserved where possible.
    pub(super) fn intersection(&self, other: &Self) -> Option<Vec<Self>> {
        if !self.overlaps(other) {
            return Some(Vec::new());
        }
        if matches!(self, Self::Exact(_)) {
            return Some(vec![self.clone()]);
        }
        if self.covers(other) {
            return Some(vec![other.clone()]);
        }
        if other.covers(self) {
            return Some(vec![self.clone()]);
        }
        match (self, other) {
            (Self::Prefix(prefix), Self::Regex(regex))
            | (Self::Regex(regex), Self::Prefix(prefix)) => {
                intersect_prefix_and_regex(prefix, regex)
            }
            _ => {
                let parts = self.literal_parts()?;
                let shared = parts.iter().map(|part| part.intersection(other));
                Some(shared.collect::<Option<Vec<_>>>()?.concat())
            }
        }
    }

    /// Expands a regex such as `^/(a|b)($|/)` into a short list of prefixes and exact paths, if
    /// possible.
    pub(super) fn literal_parts(&self) -> Option<Vec<Self>> {
        let Self::Regex(regex) = self else {
            return None;
        };
        if !regex.source().is_ascii() || regex.source().contains("\\x") {
            return None;
        }
        let mut parts = Vec::new();
        let mut pending = vec!["/".to_owned()];
        while let Some(start) = pending.pop() {
            if parts.len() + pending.len() > MAX_LITERAL_PARTS || start.len() > MAX_LITERAL_LENGTH {
                return None;
            }
            if !any_string_matches(&start, &[], &[regex]) {
                parts.push(Self::Prefix(start));
                continue;
            }
            let longer = (' '..='~').map(|ch| format!("{start}{ch}"));
            pending.extend(longer.filter(|longer| any_string_matches(longer, &[regex], &[])));
            if regex.matches(&start) {
                parts.push(Self::Exact(start));
            }
        }
        Some(parts)
    }

    /// Returns a regex, without `^`, for the suffixes that follow `start` in this set's paths.
    pub(super) fn rest_after(&self, start: &str) -> Option<String> {
        let regex = match self {
            Self::Exact(path) => return Some(format!("{}$", escape(path.strip_prefix(start)?))),
            Self::Prefix(prefix) => return Some(escape(prefix.strip_prefix(start)?)),
            Self::Regex(regex) => regex,
        };
        let (flag, body) = flag_and_body(regex);
        let head = format!("^{}", escape(start));
        let candidates = [
            body.strip_prefix(&head)
                .map(|rest| format!("(?{flag}:{rest})")),
            body.strip_prefix('/')
                .map(|rest| format!("(?:.*/)?(?{flag}:{rest})")),
            Some(format!(".*(?{flag}:{body})")),
        ];
        let is_equivalent = |full_regex: Expression| {
            !any_string_matches(start, &[regex], &[&full_regex])
                && !any_string_matches(start, &[&full_regex], &[regex])
        };
        let mut suffixes = candidates
            .into_iter()
            .flatten()
            .filter(|rest| !rest.replace("[^", "").contains('^'));
        suffixes.find(|rest| {
            Expression::from_source(&format!("{head}{rest}")).is_some_and(is_equivalent)
        })
    }
}

fn flag_and_body(regex: &Expression) -> (&str, &str) {
    match regex.source().strip_prefix("(?i)") {
        Some(body) => ("i", body),
        None => ("", regex.source()),
    }
}

/// Intersects a prefix with a regex by trying common combinations. Succeeds only if they cover the
/// intersection exactly.
fn intersect_prefix_and_regex(prefix: &str, regex: &Expression) -> Option<Vec<Paths>> {
    let (flag, body) = flag_and_body(regex);
    let start = format!("^{}", escape(prefix));
    let dir = start.trim_end_matches('/');
    let mut sources = vec![
        format!("^(?{flag}:{body})"),
        format!("{dir}(?{flag}:{body})"),
        format!("{start}.*?(?{flag}:{body})"),
    ];
    if let Some(rest) = body.strip_prefix(&start) {
        sources.push(format!("{start}(?{flag}:{rest})"));
    }
    if let Some((_, rest)) = body
        .split_once(".*")
        .filter(|(before, _)| !before.contains('('))
    {
        sources.push(format!("{dir}(?:/.*)?(?{flag}:{rest})"));
        sources.push(format!("{start}.*(?{flag}:{rest})"));
    }
    let prefix_paths = Paths::Prefix(prefix.to_owned());
    let mut parts: Vec<Expression> = Vec::new();
    for part in sources
        .iter()
        .filter_map(|source| regex.narrowed_to(source))
    {
        let adds_paths = any_string_matches(prefix, &[&part], &Vec::from_iter(&parts));
        let is_contained = !any_string_matches("/", &[&part], &[regex]);
        if adds_paths && is_contained && prefix_paths.covers(&Paths::Regex(part.clone())) {
            parts.push(part);
        }
    }
    if any_string_matches(prefix, &[regex], &Vec::from_iter(&parts)) {
        return None;
    }
    Some(parts.into_iter().map(Paths::Regex).collect())
}
