//! Rewrites common PCRE negative lookaheads as plain alternations, because the `regex` crate does
//! not support lookahead. For example, `^/(?!ab)` becomes `^/(?:[^a]|a(?:[^b]|$)|$)`.
//!
//! A *word* is one alternative inside the lookahead. It consists of *atoms*, each of which matches
//! one character.

use super::pcre_scanner::top_level_chars;
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::util::syntax;
use std::collections::BTreeSet;

const MAX_LENGTH: usize = 100;

pub(super) struct Expanded {
    pub(super) source: String,
    /// Whether enclosing groups now also capture the characters that the lookahead examined.
    pub(super) is_in_group: bool,
}

/// Expands a negative lookahead of literal words in one of these positions:
///
/// - at the end of the pattern, as in `/\.(?!well-known).*` or `^(a(?!\d)|b)`
/// - before `.*` or `.+`, as in `^/(?!api/)(.*)$` or `^/(?!api/).+\.js$`
/// - before a final repeated class, as in `^/(?!login$)([a-z]+)$`
pub(super) fn expand(source: &str) -> Option<Expanded> {
    expand_before_end_or_wildcard(source).or_else(|| expand_before_final_class(source))
}

fn expand_before_final_class(source: &str) -> Option<Expanded> {
    let (before, inner) = source.split_once("(?!")?;
    let (words, after) = inner.split_once(')')?;
    if words.len() > MAX_LENGTH {
        return None;
    }
    let repetition = after.strip_suffix('$')?;
    let in_group = repetition
        .strip_prefix('(')
        .and_then(|rest| rest.strip_suffix(')'));
    let repetition = in_group.unwrap_or(repetition);
    let class = repetition.strip_suffix(['+', '*'])?;
    let inside = class
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_one_class = inside.is_some_and(|inside| !inside.contains(['[', ']']));
    if !is_one_class && !matches!(class, "." | r"\w" | r"\d") {
        return None;
    }
    let words = words.split('|').map(|word| word_in_class(word, class));
    let words = words.collect::<Option<Vec<_>>>()?;
    let words = Vec::from_iter(words.iter().map(Vec::as_slice));
    let opening = if in_group.is_some() { "(" } else { "(?:" };
    let empty_text = if repetition.ends_with('*') { "|" } else { "" };
    let alternatives = complement_in_class(&words, class);
    Some(Expanded {
        source: format!("{before}{opening}{alternatives}{empty_text})$"),
        is_in_group: false,
    })
}

/// Splits a word into atoms, including any final `$`. Returns `None` unless every character is in
/// `class`.
fn word_in_class(word: &str, class: &str) -> Option<Vec<String>> {
    let text = word.strip_suffix('$').unwrap_or(word);
    let mut builder = PikeVM::builder();
    builder.syntax(syntax::Config::new().unicode(false).utf8(false));
    let matcher = builder.build(&format!("^{class}+$")).ok()?;
    let unescaped_word = text.replace(r"\.", ".").replace(r"\-", "-");
    if unescaped_word.contains(['[', '\\'])
        || !matcher.is_match(&mut matcher.create_cache(), &unescaped_word)
    {
        return None;
    }
    let mut atoms = split_atoms(text)?;
    if word.ends_with('$') {
        atoms.push("$".to_owned());
    }
    Some(atoms)
}

/// Returns an alternation for the non-empty strings over `class` that match none of the words.
fn complement_in_class(words: &[&[String]], class: &str) -> String {
    let first_atoms = BTreeSet::from_iter(words.iter().filter_map(|word| word.first()));
    let atoms = String::from_iter(first_atoms.iter().map(|first| first.as_str()));
    let mut source = match class {
        "." => format!("[^{atoms}].*"),
        _ => format!("[{class}--[{atoms}]]{class}*"),
    };
    for first in first_atoms {
        let start = std::slice::from_ref(first);
        let mut suffixes = Vec::from_iter(words.iter().filter_map(|word| word.strip_prefix(start)));
        if suffixes.iter().any(|rest| rest.is_empty()) {
            continue;
        }
        let is_end = |rest: &&[String]| matches!(rest, [last] if last == "$");
        let quantifier = if suffixes.iter().any(is_end) { "" } else { "?" };
        suffixes.retain(|rest| !is_end(rest));
        if suffixes.is_empty() {
            source.push_str(&format!("|{first}{class}+"));
        } else {
            let alternatives = complement_in_class(&suffixes, class);
            source.push_str(&format!("|{first}(?:{alternatives}){quantifier}"));
        }
    }
    source
}

fn expand_before_end_or_wildcard(source: &str) -> Option<Expanded> {
    let (before, inner) = source.split_once("(?!")?;
    let (words, after) = inner
        .split_once(')')
        .filter(|(words, _)| words.len() <= MAX_LENGTH)?;
    let words = words
        .split('|')
        .map(split_atoms)
        .collect::<Option<Vec<_>>>()?;
    // The classes of several words could overlap.
    let has_class = words.iter().flatten().any(|atom| atom.starts_with('['));
    if has_class && words.len() > 1 {
        return None;
    }
    let words = Vec::from_iter(words.iter().map(Vec::as_slice));
    let tails = [".*$", ".*", ""];
    let ends = tails.iter().find_map(|tail| after.strip_suffix(tail))?;
    if !only_ends_groups(ends) {
        return Some(Expanded {
            source: format!("{before}{}", expand_before_wildcard(&words, after)?),
            is_in_group: false,
        });
    }
    let tail = if ends.is_empty() { "" } else { after };
    Some(Expanded {
        source: format!("{before}(?:{}|$){tail}", complement(&words, "", "$")),
        is_in_group: !ends.is_empty(),
    })
}

/// Expands the lookahead together with the `.*` or `.+` at the start of `after`.
fn expand_before_wildcard(words: &[&[String]], after: &str) -> Option<String> {
    let group = if after.starts_with('(') { "(" } else { "" };
    let repetition = after.strip_prefix(group)?.strip_prefix('.')?;
    let tail = repetition.strip_prefix(['*', '+'])?;
    let next = tail.trim_start_matches(')');
    // If the repetition ends partway through a word, the rest of the pattern must not complete that
    // word.
    let stop = if matches!(next, "" | "$") {
        "$"
    } else {
        let extension = next.strip_prefix("\\.")?;
        let mut atoms = words.iter().copied().flatten();
        let has_dot = atoms.any(|atom| atom == "\\.");
        if has_dot || extension.starts_with(['?', '*', '{']) {
            return None;
        }
        ""
    };
    // The repetition must be the only alternative in its group.
    if !group.is_empty() && !tail.starts_with(')') {
        return None;
    }
    let mut alternatives = complement(words, ".*", stop);
    if repetition.starts_with('*') {
        alternatives.push_str(&format!("|{stop}"));
    }
    Some(format!("{group}(?:{alternatives}){tail}"))
}

/// Returns an alternation for the non-empty strings that start with none of the words. `tail`
/// follows the first character that differs from all words, and `stop` follows a partial word.
fn complement(words: &[&[String]], tail: &str, stop: &str) -> String {
    let first_atoms = BTreeSet::from_iter(words.iter().filter_map(|word| word.first()));
    let class = String::from_iter(
        first_atoms
            .iter()
            .map(|first| first.trim_matches(['[', ']'])),
    );
    let mut source = format!("[^{class}]{tail}");
    for first in first_atoms {
        let start = std::slice::from_ref(first);
        let suffixes = Vec::from_iter(words.iter().filter_map(|word| word.strip_prefix(start)));
        if !suffixes.iter().any(|rest| rest.is_empty()) {
            source.push_str(&format!(
                "|{first}(?:{}|{stop})",
                complement(&suffixes, tail, stop)
            ));
        }
    }
    source
}

/// Returns whether `text` only closes groups, possibly after further alternatives.
fn only_ends_groups(mut text: &str) -> bool {
    while !text.is_empty() {
        if text.starts_with('|') {
            let end = top_level_chars(text)
                .into_iter()
                .find(|(_, atom)| *atom == ')');
            text = end.map_or(text, |(index, _)| &text[index..]);
        }
        let Some(rest) = text.strip_prefix(')') else {
            return false;
        };
        text = rest;
    }
    true
}

/// Splits a word into character classes and single characters, preserving escapes.
fn split_atoms(word: &str) -> Option<Vec<String>> {
    let word = word.replace("\\d", "[0-9]");
    let mut atoms = Vec::new();
    let mut rest = word.as_str();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '[' => rest.find(']')? + 1,
            '\\' if rest[1..].starts_with(['.', '-']) => 2,
            _ if first.is_ascii_alphanumeric() || "-_/".contains(first) => 1,
            _ => return None,
        };
        let (atom, after) = rest.split_at(length);
        let is_class_char = |ch: char| ch.is_ascii_alphanumeric() || ch == '-';
        if first == '[' && !atom[1..length - 1].chars().all(is_class_char) {
            return None;
        }
        atoms.push(if atom == "-" { "\\-" } else { atom }.to_owned());
        rest = after;
    }
    (!atoms.is_empty()).then_some(atoms)
}
