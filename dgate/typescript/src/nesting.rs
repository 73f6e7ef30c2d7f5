//! Protects against stack overflows in swc, which is recursive and would abort the process on
//! deeply nested source. There are three safeguards:
//!
//! 1. The compiler thread's stack is sized from the token count, which is an upper bound on the
//!    recursion depth. Only the pages in use take memory.
//! 2. A scanner limits bracket depth, which gives users a clear error and keeps actual stack use
//!    low. It is only a heuristic, because it must guess whether a `/` starts a regular expression.
//! 3. After parsing, [`check`] limits the depth of the syntax tree. This catches chains such as
//!    `a + a + …`, which the parser builds in a loop but later passes visit recursively.
//!
//! For a large source, such as a bundle, that stack would exceed the available memory. The source
//! is then split into [`Parts`], and the stack is sized for the largest part.

use std::ops::Range;

use swc_core::common::{Span, Spanned};
use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::diagnostic::SpannedError;

/// Maximum depth of brackets. Hand-written code stays below 30, and generated data is rarely
/// deeper.
const MAX_BRACKETS: usize = 256;
/// Maximum depth of `<T>(<T>(…`. swc first tries to parse each level as an arrow function, which
/// doubles the time per level.
const MAX_ANGLE_PARENS: usize = 8;
/// Maximum number of labels on one statement, and of consecutive `<T>`. swc compares each of them
/// with all before it.
const MAX_CONSECUTIVE: usize = 64;
/// How many bytes to search for the `>` that closes a type argument list.
const MAX_ANGLE_LOOKAHEAD: usize = 200;
/// Maximum nesting of statements, expressions and types in the syntax tree.
const MAX_TREE_DEPTH: usize = 2000;

/// Stack size for a tree of [`MAX_TREE_DEPTH`] levels, and for the thread itself.
const BASE_STACK: u64 = if cfg!(debug_assertions) {
    96 << 20
} else {
    24 << 20
};
/// Twice the highest measured stack use per level of brackets and per other token.
const STACK_PER_BRACKET: u64 = if cfg!(debug_assertions) {
    36 << 10
} else {
    8 << 10
};
const STACK_PER_TOKEN: u64 = if cfg!(debug_assertions) {
    10 << 10
} else {
    2 << 10
};
/// Maximum stack size. It is enough for a statement with about two megabytes of dense source.
const MAX_STACK: u64 = if cfg!(debug_assertions) {
    8 << 30
} else {
    2 << 30
};

/// Minimum size of a part in bytes.
const MIN_PART_BYTES: usize = 32 << 10;

/// Minimum size of a string or template whose text does not count as code in a large source, in
/// bytes.
const MIN_LITERAL_BYTES: usize = 128;

/// The highest measured memory use per token, in bytes.
const MEMORY_PER_TOKEN: u64 = 160;

/// The requirements for compiling a source.
#[derive(Debug)]
pub(crate) struct Requirements {
    /// Stack size in bytes. `None` if it is above the maximum.
    pub(crate) stack: Option<usize>,
    /// For a large source, a split into parts that need a smaller stack.
    pub(crate) parts: Option<Parts>,
    /// Whether a bracket seems to be unclosed at the end.
    pub(crate) unclosed: bool,
}

/// A source divided after semicolons that seem to end top-level statements. Only the parser can
/// confirm that.
#[derive(Debug)]
pub(crate) struct Parts {
    /// The end of each part. The last one is the end of the source.
    pub(crate) ends: Vec<usize>,
    /// Stack size for the largest part.
    pub(crate) stack: usize,
}

/// Determines the requirements of a source. Fails if it is too large or too deeply nested.
pub(crate) fn measure(source: &str) -> Result<Requirements, SpannedError> {
    if u32::try_from(source.len()).is_err() {
        return Err(too_large());
    }
    let bytes = source.as_bytes();
    let mut scanner = Scanner::new(bytes);
    if let Some(offset) = scanner.scan() {
        return Err(too_deep_error(offset as u32, offset as u32 + 1));
    }
    let stack = estimate_stack_size(bytes);
    let parts = if is_large(stack) {
        split_into_parts(bytes, scanner.ends)
    } else {
        None
    };
    if stack.is_none() && parts.is_none() {
        return Err(too_large());
    }
    Ok(Requirements {
        stack,
        parts,
        unclosed: !scanner.open_brackets.is_empty(),
    })
}

/// Returns the content ranges of probable long string and template literals, if the source is
/// large.
pub(crate) fn long_literals(source: &str) -> Vec<Range<usize>> {
    if !is_large(estimate_stack_size(source.as_bytes())) {
        return Vec::new();
    }
    let mut scanner = Scanner::new(source.as_bytes());
    scanner.scan();
    scanner.literals
}

/// Estimates the memory for compiling a source, in bytes. The estimate is the same on every
/// machine.
pub(crate) fn estimate_memory(source: &str) -> u64 {
    count_tokens(source.as_bytes()) * MEMORY_PER_TOKEN
}

fn is_large(stack: Option<usize>) -> bool {
    stack.is_none_or(|stack| stack as u64 > MAX_STACK / 4)
}

/// An upper bound for the number of tokens.
fn count_tokens(bytes: &[u8]) -> u64 {
    let mut tokens = 0;
    let mut in_word = false;
    for &byte in bytes {
        let word = is_identifier_byte(byte);
        tokens += u64::from(!byte.is_ascii_whitespace() && (!word || !in_word));
        in_word = word;
    }
    tokens
}

/// Estimates the stack size needed to compile `bytes`, or returns `None` if it exceeds the maximum.
fn estimate_stack_size(bytes: &[u8]) -> Option<usize> {
    let tokens = count_tokens(bytes);
    let is_bracket = |byte: &&u8| matches!(byte, b'(' | b'[' | b'{' | b'<' | b'`');
    let brackets = bytes.iter().filter(is_bracket).count() as u64;
    let stack = BASE_STACK + brackets * STACK_PER_BRACKET + tokens * STACK_PER_TOKEN;
    if stack > MAX_STACK {
        return None;
    }
    usize::try_from(stack).ok()
}

fn split_into_parts(bytes: &[u8], mut ends: Vec<usize>) -> Option<Parts> {
    // Do not split before `else` or `while`, which may continue the previous statement, or before
    // `#`, which could be parsed as a shebang.
    let continues_statement = |rest: &[u8]| {
        ["else", "while", "#"]
            .iter()
            .any(|word| rest.trim_ascii_start().starts_with(word.as_bytes()))
    };
    ends.retain(|&end| end < bytes.len() && !continues_statement(&bytes[end..]));
    ends.push(bytes.len());
    let mut start = 0;
    let mut stack = 0;
    for &end in &ends {
        stack = stack.max(estimate_stack_size(&bytes[start..end])?);
        start = end;
    }
    (ends.len() > 1).then_some(Parts { ends, stack })
}

pub(crate) fn too_large() -> SpannedError {
    SpannedError::at(0, "the module is too large to compile")
}

fn too_deep_error(start: u32, end: u32) -> SpannedError {
    SpannedError {
        start,
        end,
        message: "nested too deeply".into(),
    }
}

fn is_identifier_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | b'#' | 0x80..)
}

/// The kind of token before the current one. It distinguishes a regular expression from a division.
#[derive(Clone, Copy, PartialEq)]
enum TokenKind {
    Operator,
    Value,
    /// A `>` whose `<` was in expression position.
    AngleClosed,
}

#[derive(Clone, Copy, PartialEq)]
enum OpenBracket {
    Bracket,
    /// A parenthesis directly after `<…>` in expression position.
    AngleParen,
    /// `${`. Its `}` continues the template.
    Template,
}

/// An approximate tokenizer that tracks bracket depth, and finds split points and long literals.
struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
    open_brackets: Vec<OpenBracket>,
    previous: TokenKind,
    /// Candidate split points: the offsets after top-level semicolons, at least `MIN_PART_BYTES`
    /// apart.
    ends: Vec<usize>,
    /// The contents of long strings, and of long parts of templates.
    literals: Vec<Range<usize>>,
}

impl<'a> Scanner<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            at: 0,
            open_brackets: Vec::new(),
            previous: TokenKind::Operator,
            ends: Vec::new(),
            literals: Vec::new(),
        }
    }

    /// Records a literal whose content ends here.
    fn end_literal(&mut self, start: usize) {
        if self.at - start >= MIN_LITERAL_BYTES {
            self.literals.push(start..self.at);
        }
    }

    fn peek(&self, ahead: usize) -> u8 {
        self.bytes.get(self.at + ahead).copied().unwrap_or(0)
    }

    /// Scans the source, and returns the offset of the first token that exceeds a nesting limit.
    fn scan(&mut self) -> Option<usize> {
        let mut angle_parens = 0;
        let mut consecutive_labels = 0;
        let mut consecutive_type_arguments = 0;
        while self.at < self.bytes.len() {
            let start = self.at;
            let previous = std::mem::replace(&mut self.previous, TokenKind::Operator);
            match self.peek(0) {
                b if b.is_ascii_whitespace() => {
                    self.previous = previous;
                    self.at += 1;
                }
                b'/' if self.peek(1) == b'/' => {
                    self.previous = previous;
                    self.skip_until(b"\n");
                }
                b'/' if self.peek(1) == b'*' => {
                    self.previous = previous;
                    self.at += 2;
                    self.skip_until(b"*/");
                }
                b'/' if previous != TokenKind::Value => {
                    self.skip_regex();
                    self.previous = TokenKind::Value;
                }
                quote @ (b'"' | b'\'') => {
                    self.skip_string(quote);
                    self.previous = TokenKind::Value;
                }
                b'`' => {
                    self.at += 1;
                    self.skip_template();
                }
                bracket @ (b'(' | b'[' | b'{') => {
                    let angle = bracket == b'(' && previous == TokenKind::AngleClosed;
                    angle_parens += usize::from(angle);
                    self.open_brackets.push(if angle {
                        OpenBracket::AngleParen
                    } else {
                        OpenBracket::Bracket
                    });
                    self.at += 1;
                }
                bracket @ (b')' | b']' | b'}') => {
                    self.at += 1;
                    let opened = self.open_brackets.pop();
                    angle_parens -= usize::from(opened == Some(OpenBracket::AngleParen));
                    if bracket == b'}' && opened == Some(OpenBracket::Template) {
                        self.skip_template();
                    } else if bracket != b'}' {
                        self.previous = TokenKind::Value;
                    }
                }
                b'<' if previous != TokenKind::Value => {
                    self.at += 1;
                    self.skip_angle_brackets();
                }
                b'!' if previous == TokenKind::Value && self.peek(1) != b'=' => {
                    self.previous = TokenKind::Value;
                    self.at += 1;
                }
                b';' if self.open_brackets.is_empty()
                    && start >= self.ends.last().unwrap_or(&0) + MIN_PART_BYTES =>
                {
                    self.at += 1;
                    self.ends.push(self.at);
                }
                b if is_identifier_byte(b) => self.skip_word(),
                _ => self.at += 1,
            }
            consecutive_labels = match self.bytes[start] {
                b':' if previous == TokenKind::Value => consecutive_labels + 1,
                b if is_identifier_byte(b) || b.is_ascii_whitespace() => consecutive_labels,
                _ => 0,
            };
            consecutive_type_arguments = match self.previous {
                TokenKind::AngleClosed if previous == TokenKind::AngleClosed => {
                    consecutive_type_arguments + usize::from(self.bytes[start] == b'<')
                }
                _ => 0,
            };
            if self.open_brackets.len() > MAX_BRACKETS
                || angle_parens > MAX_ANGLE_PARENS
                || consecutive_labels.max(consecutive_type_arguments) > MAX_CONSECUTIVE
            {
                return Some(start);
            }
        }
        None
    }

    fn skip_until(&mut self, end: &[u8]) {
        while self.at < self.bytes.len() && !self.bytes[self.at..].starts_with(end) {
            self.at += 1;
        }
        self.at += end.len();
    }

    fn skip_string(&mut self, quote: u8) {
        self.at += 1;
        let start = self.at;
        while self.at < self.bytes.len() {
            match self.peek(0) {
                b'\\' => self.at += 1,
                b'\n' | b'\r' => break,
                b if b == quote => {
                    self.end_literal(start);
                    break;
                }
                _ => {}
            }
            self.at += 1;
        }
        self.at += 1;
    }

    fn skip_regex(&mut self) {
        let mut in_class = false;
        self.at += 1;
        while self.at < self.bytes.len() {
            match self.peek(0) {
                b'\\' => self.at += 1,
                b'[' => in_class = true,
                b']' => in_class = false,
                b'\n' => break,
                b'/' if !in_class => break,
                _ => {}
            }
            self.at += 1;
        }
        self.at += 1;
    }

    /// Reads a template up to its end or to a `${`.
    fn skip_template(&mut self) {
        let start = self.at;
        while self.at < self.bytes.len() {
            match self.peek(0) {
                b'\\' => self.at += 1,
                b'`' => {
                    self.end_literal(start);
                    self.previous = TokenKind::Value;
                    break;
                }
                b'$' if self.peek(1) == b'{' => {
                    self.end_literal(start);
                    self.at += 2;
                    self.open_brackets.push(OpenBracket::Template);
                    return;
                }
                _ => {}
            }
            self.at += 1;
        }
        self.at += 1;
    }

    /// Skips the `<T>` or `<T,>` of a type assertion or generic arrow function, starting after the
    /// `<`.
    fn skip_angle_brackets(&mut self) {
        let mut depth = 1;
        let limit = (self.at + MAX_ANGLE_LOOKAHEAD).min(self.bytes.len());
        for at in self.at..limit {
            match self.bytes[at] {
                b'<' => depth += 1,
                b'>' => depth -= 1,
                b'(' | b')' | b';' => return,
                _ => {}
            }
            if depth == 0 {
                self.at = at + 1;
                self.previous = TokenKind::AngleClosed;
                return;
            }
        }
    }

    fn skip_word(&mut self) {
        let start = self.at;
        while is_identifier_byte(self.peek(0)) {
            self.at += 1;
        }
        self.previous = match &self.bytes[start..self.at] {
            b"return" | b"typeof" | b"case" | b"in" | b"of" | b"delete" | b"void" | b"throw"
            | b"new" | b"do" | b"else" | b"await" | b"yield" | b"instanceof" | b"default" => {
                TokenKind::Operator
            }
            _ => TokenKind::Value,
        };
    }
}

/// Finds a syntax tree that is too deep for recursive passes.
pub(crate) fn check(module: &Module) -> Option<SpannedError> {
    let mut depth = DepthChecker::default();
    module.visit_with(&mut depth);
    depth
        .too_deep_range
        .map(|(start, end)| too_deep_error(start, end))
}

#[derive(Default)]
struct DepthChecker {
    level: usize,
    too_deep_range: Option<(u32, u32)>,
}

impl DepthChecker {
    fn visit_nested<N: VisitWith<Self> + Spanned>(&mut self, node: &N) {
        if self.too_deep_range.is_some() {
            return;
        }
        if self.level >= MAX_TREE_DEPTH {
            let Span { lo, hi } = node.span();
            self.too_deep_range = Some((lo.0.saturating_sub(1), hi.0.saturating_sub(1)));
        } else {
            self.level += 1;
            node.visit_children_with(self);
            self.level -= 1;
        }
    }
}

impl Visit for DepthChecker {
    fn visit_expr(&mut self, node: &Expr) {
        self.visit_nested(node);
    }
    fn visit_stmt(&mut self, node: &Stmt) {
        self.visit_nested(node);
    }
    fn visit_pat(&mut self, node: &Pat) {
        self.visit_nested(node);
    }
    fn visit_ts_type(&mut self, node: &TsType) {
        self.visit_nested(node);
    }
    fn visit_ts_entity_name(&mut self, node: &TsEntityName) {
        self.visit_nested(node);
    }
    fn visit_ts_namespace_body(&mut self, node: &TsNamespaceBody) {
        // Later passes take quadratic time for `namespace A.B.C…`, so weight each level to allow
        // only about 100 of them.
        self.level += MAX_TREE_DEPTH / 100;
        self.visit_nested(node);
        self.level -= MAX_TREE_DEPTH / 100;
    }
    fn visit_jsx_object(&mut self, node: &JSXObject) {
        self.visit_nested(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_within_limits(source: &str) -> bool {
        measure(source).is_ok()
    }

    #[test]
    fn counts_brackets_of_code_only() {
        assert!(!is_within_limits(&"(".repeat(300)));
        assert!(!is_within_limits(&"`${".repeat(300)));
        assert!(is_within_limits(&"({[`${1}`]})".repeat(300)));
        assert!(is_within_limits(
            &"x = '('; y = \"{\"; z = /[(/{]\\//g; // (\n /* [ */ a = b / c; `(`;".repeat(300)
        ));
        assert!(is_within_limits(
            &"a(b)! / 2 + c[0] / d; e = x ? /\\(/ : 1;\n".repeat(300)
        ));
    }

    #[test]
    fn counts_type_assertions_before_parentheses() {
        assert!(!is_within_limits(&"<T>(".repeat(20)));
        assert!(!is_within_limits(&format!(
            "x = {}",
            "<Map<string, T>>(".repeat(20)
        )));
        assert!(is_within_limits(
            &"f(<T,>(x: T) => x); a<b>(c); ".repeat(100)
        ));
        assert!(is_within_limits(&"a<b>(".repeat(20)));
    }

    #[test]
    fn divides_large_sources_between_statements_only() {
        let valid = |source: &str| {
            let parts = measure(source).unwrap().parts.unwrap();
            assert!((parts.stack as u64) < MAX_STACK / 4);
            let check = || {
                crate::parse::first_invalid_part(source, &parts.ends, crate::Language::JavaScript)
                    .is_none()
            };
            crate::run_with_stack_size(parts.stack, check)
                .unwrap()
                .unwrap()
        };
        assert!(valid(&"if (a) f([1]); else g({});\n".repeat(20_000)));
        // The scanner mistakes the regular expression for a division, and so misses the comment.
        assert!(!valid(&"if (a) /'/.b //';\n".repeat(30_000)));
    }

    #[test]
    fn rejects_sources_that_need_too_much_stack() {
        assert!(measure(&"let a = 1;\n".repeat(2000)).is_ok());
        assert_eq!(measure(&"!".repeat(8 << 20)).unwrap_err().start, 0);
    }
}
