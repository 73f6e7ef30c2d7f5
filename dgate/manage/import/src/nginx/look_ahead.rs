//! Rewrites common PCRE negative lookaheads as plain alternations, because the `regex` crate does
//! not support lookahead. For example, `^/(?!ab)` becomes `^/(?:[^a]|a(?:[^b]|$)|$)`.
//!
//! A *word* is one alternative inside the lookahead. It consists of *atoms*, each of which matches
//! one character. The replacement walks the words like a trie: at each position, the input either
//! differs from all words, ends, or continues along one of them.

use super::pcre_scanner::top_level_chars;
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::util::syntax;
use std::collections::BTreeSet;

/// The maximum length in bytes of the text between `(?!` and `)`.
const MAX_LOOKAHEAD_LENGTH: usize = 100;

/// A pattern with its lookahead replaced.
pub(super) struct Expanded {
    pub(super) source: String,
    /// Whether enclosing groups now also capture the characters that the lookahead examined.
    pub(super) changes_captures: bool,
}

/// Expands a negative lookahead of literal words in one of these positions:
///
/// - at the end of the pattern, as in `/\.(?!well-known).*` or `^(a(?!\d)|b)`
/// - before `.*` or `.+`, as in `^/(?!api/)(.*)$` or `^/(?!api/).+\.js$`
/// - before a final repeated class, as in `^/(?!login$)([a-z]+)$`
pub(super) fn expand(source: &str) -> Option<Expanded> {
    expand_before_end_or_wildcard(source).or_else(|| expand_before_final_class(source))
}

/// Expands a pattern such as `^/(?!login$)([a-z]+)$`, in which one repeated class follows the
/// lookahead.
fn expand_before_final_class(source: &str) -> Option<Expanded> {
    let (before_lookahead, lookahead_and_rest) = source.split_once("(?!")?;
    let (words, after_lookahead) = lookahead_and_rest.split_once(')')?;
    if words.len() > MAX_LOOKAHEAD_LENGTH {
        return None;
    }
    let repetition = after_lookahead.strip_suffix('$')?;
    let group_body = repetition
        .strip_prefix('(')
        .and_then(|rest| rest.strip_suffix(')'));
    let repetition = group_body.unwrap_or(repetition);
    let class = repetition.strip_suffix(['+', '*'])?;
    let class_members = class
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_one_class =
        class_members.is_some_and(|class_members| !class_members.contains(['[', ']']));
    if !is_one_class && !matches!(class, "." | r"\w" | r"\d") {
        return None;
    }
    let words = words
        .split('|')
        .map(|word| split_atoms_in_class(word, class));
    let words = words.collect::<Option<Vec<_>>>()?;
    let words = Vec::from_iter(words.iter().map(Vec::as_slice));
    let group_opener = if group_body.is_some() { "(" } else { "(?:" };
    let empty_alternative = if repetition.ends_with('*') { "|" } else { "" };
    let alternatives = complement_in_class(&words, class);
    Some(Expanded {
        source: format!("{before_lookahead}{group_opener}{alternatives}{empty_alternative})$"),
        changes_captures: false,
    })
}

/// Splits a word into atoms, including any final `$`. Returns `None` unless every character is in
/// `class`.
fn split_atoms_in_class(word: &str, class: &str) -> Option<Vec<String>> {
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
        // A complete word has matched, so every continuation is excluded.
        if suffixes.iter().any(|rest| rest.is_empty()) {
            continue;
        }
        // A word ending in `$` excludes only the exact string, so at least one more character is
        // required.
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

/// Expands a lookahead that ends the pattern or precedes `.*` or `.+`.
fn expand_before_end_or_wildcard(source: &str) -> Option<Expanded> {
    let (before_lookahead, lookahead_and_rest) = source.split_once("(?!")?;
    let (words, after_lookahead) = lookahead_and_rest
        .split_once(')')
        .filter(|(words, _)| words.len() <= MAX_LOOKAHEAD_LENGTH)?;
    let words = words
        .split('|')
        .map(split_atoms)
        .collect::<Option<Vec<_>>>()?;
    // Character classes in different words could overlap, which the trie cannot represent.
    let has_class = words.iter().flatten().any(|atom| atom.starts_with('['));
    if has_class && words.len() > 1 {
        return None;
    }
    let words = Vec::from_iter(words.iter().map(Vec::as_slice));
    // A trailing `.*` matches anything, so the lookahead may still be effectively last.
    let trailing_wildcards = [".*$", ".*", ""];
    let without_wildcard = trailing_wildcards
        .iter()
        .find_map(|wildcard| after_lookahead.strip_suffix(wildcard))?;
    if !only_closes_groups(without_wildcard) {
        return Some(Expanded {
            source: format!(
                "{before_lookahead}{}",
                expand_before_wildcard(&words, after_lookahead)?
            ),
            changes_captures: false,
        });
    }
    let closing_groups = if without_wildcard.is_empty() {
        ""
    } else {
        after_lookahead
    };
    Some(Expanded {
        source: format!(
            "{before_lookahead}(?:{}|$){closing_groups}",
            complement(&words, "", "$")
        ),
        changes_captures: !without_wildcard.is_empty(),
    })
}

/// Expands the lookahead together with the `.*` or `.+` at the start of `after_lookahead`.
fn expand_before_wildcard(words: &[&[String]], after_lookahead: &str) -> Option<String> {
    let group_opener = if after_lookahead.starts_with('(') {
        "("
    } else {
        ""
    };
    let repetition = after_lookahead
        .strip_prefix(group_opener)?
        .strip_prefix('.')?;
    let after_wildcard = repetition.strip_prefix(['*', '+'])?;
    let required_suffix = after_wildcard.trim_start_matches(')');
    // If the repetition ends partway through a word, the rest of the pattern must not complete that
    // word.
    let after_partial_word = if matches!(required_suffix, "" | "$") {
        "$"
    } else {
        let extension = required_suffix.strip_prefix("\\.")?;
        let mut atoms = words.iter().copied().flatten();
        let has_dot = atoms.any(|atom| atom == "\\.");
        if has_dot || extension.starts_with(['?', '*', '{']) {
            return None;
        }
        ""
    };
    // The repetition must be the only alternative in its group.
    if !group_opener.is_empty() && !after_wildcard.starts_with(')') {
        return None;
    }
    let mut alternatives = complement(words, ".*", after_partial_word);
    if repetition.starts_with('*') {
        alternatives.push_str(&format!("|{after_partial_word}"));
    }
    Some(format!("{group_opener}(?:{alternatives}){after_wildcard}"))
}

/// Returns an alternation for the non-empty strings that start with none of the words.
/// `after_mismatch` follows the first character that differs from all words, and
/// `after_partial_word` follows a partial word.
fn complement(words: &[&[String]], after_mismatch: &str, after_partial_word: &str) -> String {
    let first_atoms = BTreeSet::from_iter(words.iter().filter_map(|word| word.first()));
    let class = String::from_iter(
        first_atoms
            .iter()
            .map(|first| first.trim_matches(['[', ']'])),
    );
    let mut source = format!("[^{class}]{after_mismatch}");
    for first in first_atoms {
        let start = std::slice::from_ref(first);
        let suffixes = Vec::from_iter(words.iter().filter_map(|word| word.strip_prefix(start)));
        if !suffixes.iter().any(|rest| rest.is_empty()) {
            source.push_str(&format!(
                "|{first}(?:{}|{after_partial_word})",
                complement(&suffixes, after_mismatch, after_partial_word)
            ));
        }
    }
    source
}

/// Returns whether `text` only closes groups, possibly after further alternatives.
fn only_closes_groups(mut text: &str) -> bool {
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
        let (atom, remainder) = rest.split_at(length);
        let is_class_char = |ch: char| ch.is_ascii_alphanumeric() || ch == '-';
        if first == '[' && !atom[1..length - 1].chars().all(is_class_char) {
            return None;
        }
        atoms.push(if atom == "-" { "\\-" } else { atom }.to_owned());
        rest = remainder;
    }
    (!atoms.is_empty()).then_some(atoms)
}
