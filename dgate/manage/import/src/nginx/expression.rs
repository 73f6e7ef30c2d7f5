//! Compiles nginx regular expressions and compares the sets of strings that they match.
//!
//! Unlike nginx locations, routes are not tried in source order, so the translation must know
//! whether two regexes overlap and whether one contains the other. [`any_string_matches`] decides
//! this by searching their product automaton.

use super::{pcre, work_budget};
use crate::regex::split_literal;
use regex_automata::MatchKind;
use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, pikevm::PikeVM};
use regex_automata::util::{start, syntax};
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::rc::Rc;

const MAX_COMPILED_BYTES: usize = 256 << 10;
const MAX_VISITED_STATES: usize = 5_000;
const MAX_CACHED_REGEXES: usize = 8_000;
const MAX_CACHED_RESULTS: usize = 100_000;
const COMPILE_COST: usize = 5_000;

// These caches exist because a translation compiles and compares the same few regexes many times.
thread_local! {
    static EXPRESSIONS: RefCell<HashMap<String, Expression>> = RefCell::default();
    static SEARCH_RESULTS: RefCell<HashMap<SearchKey, bool>> = RefCell::default();
    static NEXT_ID: Cell<u64> = const { Cell::new(0) };
}

/// The cache key for a [`search`] result, with regexes identified by ID.
#[derive(PartialEq, Eq, Hash)]
struct SearchKey {
    prefix: String,
    expressions: Vec<u64>,
    required: usize,
}

/// A compiled regex that is cheap to clone.
#[derive(Clone)]
pub(super) struct Expression(Rc<Compiled>);

struct Compiled {
    id: u64,
    source: String,
    /// The source of the regex that this one was narrowed from. Both have the same capture groups.
    origin: String,
    names: Vec<(String, usize)>,
    /// Whether the groups capture the same substrings as in nginx.
    has_exact_groups: bool,
    /// A literal prefix of every matching string.
    start: String,
    lowercase_prefix: String,
    matcher: PikeVM,
    /// Accepts every string that contains a match.
    automaton: DFA,
    cache: RefCell<Cache>,
    /// One representative byte for each of the automaton's byte classes.
    distinct_bytes: Vec<u8>,
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.source() == other.source()
    }
}

impl Expression {
    /// Compiles a PCRE pattern. Returns `None` if the `regex` crate cannot express it.
    pub(super) fn from_pcre(text: &str, ignores_case: bool) -> Option<Self> {
        let converted = pcre::convert(text);
        if converted.is_wider {
            return None;
        }
        let flag = if ignores_case { "(?i)" } else { "" };
        let source = format!("{flag}{}", converted.source);
        Self::compile(
            &source,
            &source,
            converted.names,
            converted.has_exact_groups,
        )
    }

    pub(super) fn from_source(source: &str) -> Option<Self> {
        Self::compile(source, source, Vec::new(), true)
    }

    /// Compiles a narrower variant of this regex. `source` must have the same capture groups.
    pub(super) fn narrowed_to(&self, source: &str) -> Option<Self> {
        Self::compile(
            source,
            self.origin(),
            self.0.names.clone(),
            self.has_exact_groups(),
        )
    }

    fn compile(
        source: &str,
        origin: &str,
        names: Vec<(String, usize)>,
        has_exact_groups: bool,
    ) -> Option<Self> {
        let key = format!("{source:?} {origin:?} {names:?} {has_exact_groups}");
        EXPRESSIONS.with_borrow_mut(|cache| {
            if let Some(expression) = cache.get(&key) {
                return Some(expression.clone());
            }
            if cache.len() == MAX_CACHED_REGEXES {
                cache.clear();
            }
            let expression = Self::build(source, origin, names, has_exact_groups)?;
            cache.insert(key, expression.clone());
            Some(expression)
        })
    }

    fn build(
        source: &str,
        origin: &str,
        names: Vec<(String, usize)>,
        has_exact_groups: bool,
    ) -> Option<Self> {
        work_budget::spend(COMPILE_COST + source.len());
        if work_budget::is_exhausted() {
            return None;
        }
        let syntax = syntax::Config::new().unicode(false).utf8(false);
        let syntax = syntax.dot_matches_new_line(true);
        let limits = thompson::Config::new().nfa_size_limit(Some(MAX_COMPILED_BYTES));
        let limits = limits.utf8(false);
        let mut builder = PikeVM::builder();
        builder.syntax(syntax).thompson(limits.clone());
        let matcher = builder.build(source).ok()?;
        // Clearing the cache would invalidate state IDs during a search.
        let settings = DFA::config().minimum_cache_clear_count(Some(0));
        let mut builder = DFA::builder();
        builder.syntax(syntax).thompson(limits);
        builder.configure(settings.match_kind(MatchKind::All));
        let automaton = builder.build(&format!("(?:{source}).*")).ok()?;
        work_budget::spend(automaton.get_nfa().memory_usage());
        let classes = automaton.byte_classes();
        let begins_range = |byte: &u8| *byte == b' ' || classes.get(*byte) != classes.get(byte - 1);
        let distinct_bytes = (b' '..=u8::MAX).filter(begins_range).collect();
        Some(Self(Rc::new(Compiled {
            id: NEXT_ID.replace(NEXT_ID.get() + 1),
            distinct_bytes,
            source: source.to_owned(),
            origin: origin.to_owned(),
            names,
            has_exact_groups,
            start: literal_prefix(source).to_owned(),
            lowercase_prefix: lowercase_prefix(source),
            matcher,
            cache: RefCell::new(automaton.create_cache()),
            automaton,
        })))
    }

    pub(super) fn source(&self) -> &str {
        &self.0.source
    }

    /// A prefix of every matching string, after both are converted to lowercase.
    pub(super) fn lowercase_prefix(&self) -> &str {
        &self.0.lowercase_prefix
    }

    pub(super) fn origin(&self) -> &str {
        &self.0.origin
    }

    pub(super) fn names(&self) -> &[(String, usize)] {
        &self.0.names
    }

    pub(super) fn has_exact_groups(&self) -> bool {
        self.0.has_exact_groups
    }

    /// Returns the number of capture groups, including group 0.
    pub(super) fn group_count(&self) -> usize {
        self.0.matcher.get_nfa().group_info().all_group_len()
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        work_budget::spend(text.len());
        if let Some(is_match) = self.state_after(text).and_then(|end| self.accepts(end)) {
            return is_match;
        }
        let matcher = &self.0.matcher;
        matcher.is_match(&mut matcher.create_cache(), text)
    }

    /// Returns the span of each capture group, or an empty list if there is no match.
    pub(super) fn groups(&self, text: &str) -> Vec<Option<Range<usize>>> {
        let matcher = &self.0.matcher;
        let mut captures = matcher.create_captures();
        matcher.captures(&mut matcher.create_cache(), text, &mut captures);
        let spans = captures.iter();
        spans.map(|span| span.map(|span| span.range())).collect()
    }

    /// Returns whether the regex matches the file `name` in some directory under `prefix` without
    /// matching that directory. Returns `true` if the search is inconclusive.
    pub(super) fn matches_only_the_file(&self, prefix: &str, name: &str) -> bool {
        self.search_for_dir(prefix, name).unwrap_or(true)
    }

    /// Searches the automaton for a directory path that the regex matches only once `name` is
    /// appended. Returns `None` if a limit is exceeded.
    fn search_for_dir(&self, prefix: &str, name: &str) -> Option<bool> {
        let mut pending = vec![self.state_after(prefix.trim_end_matches('/'))?];
        let mut visited = HashSet::new();
        while let Some(state) = pending.pop() {
            work_budget::spend(self.0.distinct_bytes.len() + name.len());
            if work_budget::is_exhausted() {
                return None;
            }
            let dir = self.next(state, b'/')?;
            let mut bytes = name.bytes();
            let file = bytes.try_fold(dir, |state, byte| self.next(state, byte))?;
            if self.accepts(file)? && !self.accepts(dir)? {
                return Some(true);
            }
            for byte in &self.0.distinct_bytes {
                let next = self.next(state, *byte)?;
                if visited.insert(next) {
                    pending.push(next);
                }
            }
        }
        Some(false)
    }

    fn state_after(&self, text: &str) -> Option<LazyStateID> {
        let start = start::Config::new();
        let state = self
            .0
            .automaton
            .start_state(&mut self.0.cache.borrow_mut(), &start);
        text.bytes()
            .try_fold(state.ok()?, |state, byte| self.next(state, byte))
    }

    fn next(&self, state: LazyStateID, byte: u8) -> Option<LazyStateID> {
        // Once the regex has matched, further bytes cannot undo the match.
        if state.is_match() {
            return Some(state);
        }
        let cache = &mut self.0.cache.borrow_mut();
        self.0.automaton.next_state(cache, state, byte).ok()
    }

    fn accepts(&self, state: LazyStateID) -> Option<bool> {
        let cache = &mut self.0.cache.borrow_mut();
        let end = self.0.automaton.next_eoi_state(cache, state).ok()?;
        Some(end.is_match())
    }
}

/// Returns an anchored regex's literal prefix, which avoids most searches in long redirect lists.
fn literal_prefix(source: &str) -> &str {
    let Some(rest) = source.strip_prefix('^').filter(|rest| !rest.contains('|')) else {
        return "";
    };
    let is_literal_char = |ch: char| ch.is_ascii_alphanumeric() || "/-_".contains(ch);
    let after = rest.trim_start_matches(is_literal_char);
    let is_last_char_optional = after.starts_with(['?', '*', '{']);
    let length = rest.len() - after.len();
    &rest[..length.saturating_sub(usize::from(is_last_char_optional))]
}

fn lowercase_prefix(source: &str) -> String {
    match source.trim_start_matches("(?i)").strip_prefix('^') {
        Some(rest) if pcre::has_no_top_level_alternation(rest) => {
            split_literal(rest).0.to_ascii_lowercase()
        }
        _ => String::new(),
    }
}

/// Returns whether any string starts with `prefix` and matches all of `required` but none of
/// `excluded`. Returns `true` if the search is inconclusive.
pub(super) fn any_string_matches(
    prefix: &str,
    required: &[&Expression],
    excluded: &[&Expression],
) -> bool {
    let mut prefix = prefix;
    for start in required
        .iter()
        .map(|expression| expression.0.start.as_str())
    {
        if start.starts_with(prefix) {
            prefix = start;
        } else if !prefix.starts_with(start) {
            return false;
        }
    }
    work_budget::spend(prefix.len());
    if work_budget::is_exhausted() {
        return true;
    }
    let expressions = [required, excluded].concat();
    let key = SearchKey {
        prefix: prefix.to_owned(),
        expressions: expressions.iter().map(|regex| regex.0.id).collect(),
        required: required.len(),
    };
    SEARCH_RESULTS.with_borrow_mut(|cache| {
        if cache.len() == MAX_CACHED_RESULTS {
            cache.clear();
        }
        *cache
            .entry(key)
            .or_insert_with(|| search(prefix, &expressions, required.len()).unwrap_or(true))
    })
}

/// Searches for a string that matches only the first `required` regexes. Returns `None` if a limit
/// is exceeded.
fn search(prefix: &str, expressions: &[&Expression], required: usize) -> Option<bool> {
    let start = expressions
        .iter()
        .map(|expression| expression.state_after(prefix));
    let mut pending = vec![start.collect::<Option<Vec<_>>>()?];
    let mut visited = HashSet::new();
    let mut next = Vec::new();
    let mut bytes = Vec::new();
    for expression in expressions {
        bytes.extend_from_slice(&expression.0.distinct_bytes);
    }
    bytes.sort_unstable();
    bytes.dedup();
    while let Some(states) = pending.pop() {
        work_budget::spend(bytes.len() * expressions.len());
        let mut is_solution = true;
        for (index, (expression, state)) in expressions.iter().zip(&states).enumerate() {
            is_solution &= expression.accepts(*state)? == (index < required);
        }
        if is_solution {
            return Some(true);
        }
        for byte in &bytes {
            next.clear();
            for (expression, state) in expressions.iter().zip(&states) {
                next.push(expression.next(*state, *byte)?);
            }
            let (required_states, excluded_states) = next.split_at(required);
            let is_dead_end = required_states.iter().any(LazyStateID::is_dead)
                || excluded_states.iter().any(LazyStateID::is_match);
            if !is_dead_end && pending.last() != Some(&next) && !visited.contains(&next) {
                visited.insert(next.clone());
                pending.push(next.clone());
            }
        }
        if visited.len() > MAX_VISITED_STATES {
            return None;
        }
    }
    Some(false)
}
