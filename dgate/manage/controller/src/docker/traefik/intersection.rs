//! Combines required and negated regular expressions into a single expression.
//!
//! A Traefik rule such as ``PathPrefix(`/api`) && !PathRegexp(`\.php$`)`` needs this because a
//! route has one pattern, without negation or look-around. The module builds the product automaton
//! of all expressions and converts it back to a regular expression by state elimination.

use super::budget::{Budget, ROUTE_COST};
use super::expression::escape_byte;
use regex_automata::Input;
use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::util::syntax;
use std::collections::{BTreeMap, HashMap};

const MAX_STATES: usize = 512;
const MAX_LENGTH: usize = 64 << 10;

/// Synthetic nodes before the initial state and after the accepting states.
const START: usize = MAX_STATES;
const END: usize = MAX_STATES + 1;

/// Maps each `[from, to]` edge to the expression that labels it.
type Edges = BTreeMap<[usize; 2], String>;

/// An automaton that searches for one expression, which is either required or forbidden.
pub(super) struct Search {
    automaton: DFA,
    cache: Cache,
    must_find: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum SearchState {
    At(LazyStateID),
    Passed,
    Failed,
}

impl Search {
    pub(super) fn new(expression: &str, must_find: bool) -> Option<Self> {
        let syntax = syntax::Config::new()
            .unicode(false)
            .utf8(false)
            .dot_matches_new_line(true);
        // Clearing the cache would change the ids of the states.
        let config = DFA::config().minimum_cache_clear_count(Some(0));
        let automaton = DFA::builder()
            .syntax(syntax)
            .configure(config)
            .build(expression)
            .ok()?;
        Some(Self {
            cache: automaton.create_cache(),
            automaton,
            must_find,
        })
    }

    fn start(&mut self) -> Option<SearchState> {
        let state = self
            .automaton
            .start_state_forward(&mut self.cache, &Input::new(""));
        state.ok().map(SearchState::At)
    }

    /// Advances the automaton by one byte. `None` marks the end of input.
    fn step(&mut self, progress: SearchState, byte: Option<u8>) -> Option<SearchState> {
        let SearchState::At(state) = progress else {
            return Some(progress);
        };
        let next = match byte {
            Some(byte) => self
                .automaton
                .next_state(&mut self.cache, state, byte)
                .ok()?,
            None => self.automaton.next_eoi_state(&mut self.cache, state).ok()?,
        };
        Some(if byte.is_some() && !next.is_match() && !next.is_dead() {
            SearchState::At(next)
        } else if next.is_match() == self.must_find {
            SearchState::Passed
        } else {
            SearchState::Failed
        })
    }
}

/// Returns an expression for the strings over `alphabet` that satisfy all searches, or `None` if it
/// would be too large. `alphabet` must be sorted.
pub(super) fn intersect(
    searches: &mut [Search],
    alphabet: &[u8],
    budget: &Budget,
) -> Option<String> {
    budget.spend(searches.len() * ROUTE_COST).ok()?;
    let mut edges = product_automaton(searches, alphabet, budget)?;
    while let Some(state) = cheapest_state(&edges) {
        budget.spend(edges.len()).ok()?;
        remove_state(&mut edges, state, budget)?;
    }
    let nothing = r"[^\s\S]";
    let whole = edges.get(&[START, END]).map_or(nothing, String::as_str);
    Some(format!("^{whole}$"))
}

fn product_automaton(searches: &mut [Search], alphabet: &[u8], budget: &Budget) -> Option<Edges> {
    let first: Vec<_> = searches
        .iter_mut()
        .map(Search::start)
        .collect::<Option<_>>()?;
    let mut numbers = HashMap::from([(first.clone(), 0)]);
    let mut pending = vec![first];
    let mut edges = Edges::from([([START, 0], String::new())]);
    while let Some(state) = pending.pop() {
        budget
            .spend(alphabet.len() * size_of_val(&state[..]))
            .ok()?;
        let from = numbers[&state];
        if !step_all(searches, &state, None)?.contains(&SearchState::Failed) {
            edges.insert([from, END], String::new());
        }
        let mut bytes_to = BTreeMap::<usize, Vec<u8>>::new();
        for &byte in alphabet {
            let next = step_all(searches, &state, Some(byte))?;
            if next.contains(&SearchState::Failed) {
                continue;
            }
            let count = numbers.len();
            let to = *numbers.entry(next).or_insert_with_key(|next| {
                pending.push(next.clone());
                count
            });
            bytes_to.entry(to).or_default().push(byte);
        }
        if numbers.len() > MAX_STATES {
            return None;
        }
        edges.extend(
            bytes_to
                .iter()
                .map(|(to, bytes)| ([from, *to], class(bytes))),
        );
    }
    Some(edges)
}

fn step_all(
    searches: &mut [Search],
    state: &[SearchState],
    byte: Option<u8>,
) -> Option<Vec<SearchState>> {
    let pairs = searches.iter_mut().zip(state);
    pairs
        .map(|(search, progress)| search.step(*progress, byte))
        .collect()
}

/// Returns a compact character class that matches the given sorted bytes.
fn class(bytes: &[u8]) -> String {
    let others: Vec<_> = (0..=u8::MAX).filter(|byte| !bytes.contains(byte)).collect();
    match bytes {
        [only] => escape_byte(*only),
        _ if others.is_empty() => ".".to_owned(),
        _ if others.len() < bytes.len() => format!("[^{}]", ranges(&others)),
        _ => format!("[{}]", ranges(bytes)),
    }
}

fn ranges(bytes: &[u8]) -> String {
    let runs = bytes.chunk_by(|a, b| b - a == 1);
    runs.map(|run| match *run {
        [first, .., last] => [first, last].map(escape_byte).join("-"),
        _ => escape_byte(run[0]),
    })
    .collect()
}

/// Returns the state whose elimination creates the fewest edges. Ties go to the latest state, which
/// keeps common prefixes factored out.
fn cheapest_state(edges: &Edges) -> Option<usize> {
    let mut degrees = BTreeMap::<usize, [usize; 2]>::new();
    for [from, to] in edges.keys().filter(|[from, to]| from != to) {
        degrees.entry(*to).or_default()[0] += 1;
        degrees.entry(*from).or_default()[1] += 1;
    }
    let states = degrees.range(..START).rev();
    let (state, _) = states.min_by_key(|(_, [incoming, outgoing])| incoming * outgoing)?;
    Some(*state)
}

/// Eliminates a state by replacing each path through it with a direct edge.
fn remove_state(edges: &mut Edges, state: usize, budget: &Budget) -> Option<()> {
    let self_loop = edges.remove(&[state, state]);
    let self_loop = self_loop
        .map(|self_loop| format!("(?:{self_loop})*"))
        .unwrap_or_default();
    let incoming: Vec<_> = edges.extract_if(.., |[_, to], _| *to == state).collect();
    let outgoing: Vec<_> = edges
        .extract_if(.., |[from, _], _| *from == state)
        .collect();
    for ([from, _], before) in &incoming {
        for ([_, to], after) in &outgoing {
            let label = match edges.get(&[*from, *to]) {
                Some(other) => format!("(?:{other}|{before}{self_loop}{after})"),
                None => format!("{before}{self_loop}{after}"),
            };
            budget.spend(label.len()).ok()?;
            if label.len() > MAX_LENGTH {
                return None;
            }
            edges.insert([*from, *to], label);
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use regex::Regex;

    #[test]
    fn the_intersection_agrees_with_its_inputs_on_all_short_strings() {
        let expressions = ["^/a", "^/ab$", "b$", "a/|bb", r"a\b", "^(/a+)*$", ".*"];
        let mut texts = vec![String::new()];
        for at in 0..121 {
            texts.extend(["/", "a", "b"].map(|letter| texts[at].clone() + letter));
        }
        for first in expressions {
            for second in expressions {
                for must_find in [true, false] {
                    let mut searches = [
                        Search::new(first, true).unwrap(),
                        Search::new(second, must_find).unwrap(),
                    ];
                    let combined = intersect(&mut searches, b"/ab", &Budget::default()).unwrap();
                    let [combined, first, second] =
                        [&*combined, first, second].map(|text| Regex::new(text).unwrap());
                    for text in &texts {
                        let expected = first.is_match(text) && second.is_match(text) == must_find;
                        assert_eq!(
                            combined.is_match(text),
                            expected,
                            "{first} {second} {must_find} {text}"
                        );
                    }
                }
            }
        }
    }
}
