//! Parses `.dev.vars` and `.env` files, producing the same values as the npm package `dotenv` that
//! wrangler uses. Where `dotenv` silently skips a line or keeps an unmatched quote, this parser
//! reports a [`LineProblem`]. Existing crates are unsuitable, because they expand `$NAME` and
//! reject spaces in values, which would corrupt secrets.

use serde::de::IgnoredAny;
use std::collections::BTreeSet;

const BYTE_ORDER_MARK: char = '\u{feff}';
const QUOTES: [char; 3] = ['"', '\'', '`'];

/// A syntax problem in a line. Messages never quote the input, because it may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub(super) enum LineProblem {
    #[error("the line has no value: write NAME=VALUE, or start a comment with `#`")]
    NoValue,
    #[error("`#` starts a comment within the value: put the value in quotes to include the `#`")]
    TruncatedValue,
    #[error(
        "the line cannot be read: write NAME=VALUE, with only letters, digits, `_`, `.` and `-` in the name"
    )]
    InvalidName,
    #[error(
        "the quote is not closed, or is followed by something other than a comment: end the line with the closing quote"
    )]
    OpenQuote,
    #[error("the line has more than one variable: start a new line for each")]
    SeveralVariables,
}

#[derive(Default)]
pub(super) struct Parsed {
    /// Names and values, in file order.
    pub(super) assignments: Vec<(String, String)>,
    /// The positions in `assignments` of the values in single quotes.
    pub(super) single_quoted: BTreeSet<usize>,
    /// Problems with their line numbers. Parsing stops at the first problem that would lose a
    /// value.
    pub(super) problems: Vec<(usize, LineProblem)>,
}

pub(super) fn parse(text: &str) -> Parsed {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut parsed = Parsed::default();
    let mut rest = text.as_str();
    let mut number = 1;
    while !rest.is_empty() {
        match parsed.read_statement(rest, number) {
            Ok(after) => {
                let next = after.split_once('\n').map_or("", |(_, next)| next);
                number += rest[..rest.len() - next.len()].matches('\n').count();
                rest = next;
            }
            Err(problem) => {
                parsed.problems.push((number, problem));
                break;
            }
        }
    }
    parsed
}

impl Parsed {
    /// Parses the comment or assignment at the start of `text`. Returns the remaining input,
    /// starting somewhere within the statement's last line.
    fn read_statement<'a>(&mut self, text: &'a str, number: usize) -> Result<&'a str, LineProblem> {
        let text = text.trim_start_matches(is_blank);
        let line = first_line(text);
        // A byte order mark mid-line means that a Windows file was appended to a file without a
        // trailing newline.
        let mut after_marks = line.split(BYTE_ORDER_MARK).skip(1);
        if after_marks.any(|part| split_name(part).is_some()) {
            return Err(LineProblem::SeveralVariables);
        }
        if line.is_empty() || line.starts_with(['#', ';']) || line.starts_with("//") {
            return Ok(text);
        }
        let Some((name, after_name)) = split_name(text) else {
            let (_, value) = line.split_once(['=', ':']).unwrap_or_default();
            if value.contains(char::is_alphanumeric) {
                return Err(LineProblem::InvalidName);
            }
            self.problems.push((number, LineProblem::NoValue));
            return Ok(text);
        };
        // A value in quotes may start in a later line.
        let start = after_name.trim_start_matches(|c| c == '\n' || is_blank(c));
        if start.starts_with(QUOTES) {
            let (value, rest) = split_quoted(start)?;
            if start.starts_with('\'') {
                self.single_quoted.insert(self.assignments.len());
            }
            self.assignments.push((name.to_owned(), value));
            return Ok(rest);
        }
        let mut value = first_line(after_name);
        if let Some((before, comment)) = value.split_once('#') {
            if !before.ends_with(is_blank) && !comment.starts_with(is_blank) {
                self.problems.push((number, LineProblem::TruncatedValue));
            }
            value = before;
        }
        let value = value.trim_matches(is_blank);
        self.assignments.push((name.to_owned(), value.to_owned()));
        Ok(after_name)
    }
}

/// White space within a line, as JavaScript defines it.
fn is_blank(c: char) -> bool {
    c == BYTE_ORDER_MARK || c.is_whitespace() && c != '\n'
}

fn first_line(text: &str) -> &str {
    text.split_once('\n').map_or(text, |(line, _)| line)
}

/// Parses a leading `NAME=`, `NAME: ` or `export NAME=`. Returns the name and the remaining input.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let exported = text.strip_prefix("export");
    let exported = exported.filter(|rest| rest.starts_with(is_blank));
    exported
        .and_then(|rest| split_bare_name(rest.trim_start_matches(is_blank)))
        .or_else(|| split_bare_name(text))
}

fn split_bare_name(text: &str) -> Option<(&str, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_.-".contains(c));
    let name = &text[..text.len() - rest.len()];
    if name.is_empty() {
        return None;
    }
    let after_name = match rest.strip_prefix(':') {
        Some(after_colon) => after_colon.strip_prefix(is_blank)?,
        None => rest.trim_start_matches(is_blank).strip_prefix('=')?,
    };
    Some((name, after_name))
}

/// Parses a leading quoted value. Returns the value and the remaining input.
fn split_quoted(text: &str) -> Result<(String, &str), LineProblem> {
    let (quote, inside) = text.split_at(1);
    let end = match closing_quote(inside, quote) {
        Some(end) => end,
        None => closing_quote_with_nested_quotes(inside, quote)?,
    };
    let mut value = inside[..end].to_owned();
    if quote == "\"" {
        value = value.replace("\\n", "\n").replace("\\r", "\r");
    }
    Ok((value, &inside[end + 1..]))
}

/// Whether only a comment follows the quote at this position in its line.
fn ends_line(inside: &str, at: usize) -> bool {
    let after = inside[at + 1..].trim_start_matches(is_blank);
    after.is_empty() || after.starts_with(['#', '\n'])
}

/// Finds the closing quote. The value may span lines, contain escaped quotes, or end with a
/// backslash.
fn closing_quote(inside: &str, quote: &str) -> Option<usize> {
    let mut end = None;
    for (at, _) in inside.match_indices(quote) {
        if ends_line(inside, at) {
            end = Some(at);
        }
        if !inside[..at].ends_with('\\') {
            break;
        }
    }
    end
}

/// Finds the end of a value with unescaped inner quotes, such as `"{"a": 1}"`. Only valid JSON may
/// span lines, because the following lines could otherwise be separate variables.
fn closing_quote_with_nested_quotes(inside: &str, quote: &str) -> Result<usize, LineProblem> {
    let mut quotes = inside.match_indices(quote).map(|(at, _)| at);
    let end = quotes.find(|at| ends_line(inside, *at));
    let value = &inside[..end.ok_or(LineProblem::OpenQuote)?];
    if serde_json::from_str::<IgnoredAny>(value).is_ok() {
        return Ok(value.len());
    }
    if value.contains('\n') {
        return Err(LineProblem::OpenQuote);
    }
    // `A="x"; B="y"`
    let second = value.split(quote).nth(1).unwrap_or_default();
    if split_name(second.trim_start_matches([';', ',', ' ', '\t'])).is_some() {
        return Err(LineProblem::SeveralVariables);
    }
    Ok(value.len())
}

#[cfg(test)]
mod tests {
    use super::{LineProblem, parse};

    #[test]
    fn reads_values_as_dotenv_does() {
        for (text, value) in [
            ("A=two words # comment", "two words"),
            ("# A=0\n// A=1\n;A=2\n export\tA = c2VjcmV0==", "c2VjcmV0=="),
            ("A: https://a.test/?b=c", "https://a.test/?b=c"),
            ("A=\"a # b\\nc\" # d", "a # b\nc"),
            ("A='$HOME\\n'", "$HOME\\n"),
            ("A=`it's \"x\"`", "it's \"x\""),
            ("A='it's'", "it's"),
            ("A=\"--BEGIN\r\nB=é\r--END\"", "--BEGIN\nB=é\n--END"),
            ("A=\"a\\\"\nb\"", "a\\\"\nb"),
            ("A=\"C:\\dir\\\"", "C:\\dir\\"),
            ("A=\"{\"a\": 1}\"", "{\"a\": 1}"),
            ("A=\"{\n\"a\": 1\n}\"", "{\n\"a\": 1\n}"),
            ("A=\n  'later'", "later"),
            ("A=", ""),
            ("\n\u{feff}A\u{a0}=\u{feff}1\r", "1"),
        ] {
            let parsed = parse(&format!("{text}\nZ=\"last\""));
            let expected = [("A", value), ("Z", "last")].map(|(a, b)| (a.into(), b.into()));
            assert_eq!(parsed.assignments, expected, "{text}");
            assert_eq!(parsed.problems, [], "{text}");
        }
    }

    #[test]
    fn reports_each_line_that_loses_something() {
        for (text, problem) in [
            ("A=\"x\";", LineProblem::OpenQuote),
            ("A='x',", LineProblem::OpenQuote),
            ("A=\"x", LineProblem::OpenQuote),
            ("A=\"x\"; B=\"y\"", LineProblem::SeveralVariables),
            ("A=x\u{feff}B=y", LineProblem::SeveralVariables),
            ("# end\u{feff}B=y", LineProblem::SeveralVariables),
            ("set A=x", LineProblem::InvalidName),
            ("A:x", LineProblem::InvalidName),
            ("\"A\": \"x\"", LineProblem::InvalidName),
            ("A x", LineProblem::NoValue),
            ("A:", LineProblem::NoValue),
            ("A=x#y", LineProblem::TruncatedValue),
        ] {
            let parsed = parse(&format!("KEY='a\r\nb'\r\n{text}\nZ=\"last\""));
            assert_eq!(parsed.problems, [(3, problem)], "{text}");
        }
    }

    #[test]
    fn any_text_is_read_or_has_problems_in_its_lines() {
        let mut random = fastrand::Rng::with_seed(7);
        let parts = [
            "A=", "export ", "B: ", "\"", "'", "\\", "#", "\n", " ", "é", "\u{feff}",
        ];
        for _ in 0..5000 {
            let text: String = (0..10)
                .map(|_| parts[random.usize(..parts.len())])
                .collect();
            let lines = 1..=text.lines().count();
            let problems = parse(&text).problems;
            assert!(
                problems.iter().all(|(line, _)| lines.contains(line)),
                "{text:?}"
            );
        }
    }
}
