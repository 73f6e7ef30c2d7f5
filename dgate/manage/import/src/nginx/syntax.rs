//! Parses an nginx configuration file into directives, following nginx's `ngx_conf_read_token`.

use crate::draft::SourcePos;

const MAX_BLOCK_DEPTH: usize = 32;
/// Twice nginx's own token limit.
const MAX_WORD_BYTES: usize = 8 << 10;

/// `name args;` or `name args { block }`.
#[derive(Clone, Debug)]
pub(super) struct Directive {
    pub(super) name: String,
    pub(super) args: Vec<String>,
    pub(super) block: Option<Vec<Directive>>,
    pub(super) source_pos: SourcePos,
}

impl Directive {
    /// Returns the argument at `index`, or an empty string if it is missing.
    pub(super) fn arg(&self, index: usize) -> &str {
        self.args.get(index).map_or("", String::as_str)
    }

    pub(super) fn has_arg(&self, word: &str) -> bool {
        self.args.iter().any(|arg| arg == word)
    }

    /// Returns the value of a `name=value` argument.
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        let mut values = self.args.iter().filter_map(|arg| arg.strip_prefix(name));
        values.find_map(|rest| rest.strip_prefix('='))
    }

    pub(super) fn children(&self) -> &[Directive] {
        self.block.as_deref().unwrap_or_default()
    }

    pub(super) fn child(&self, name: &str) -> Option<&Directive> {
        self.children().iter().find(|child| child.name == name)
    }
}

pub(super) fn directives_named<'a>(
    directives: &'a [Directive],
    name: &'a str,
) -> impl Iterator<Item = &'a Directive> {
    directives.iter().filter(move |found| found.name == name)
}

/// Parses one file. Errors have the form `file:line: message`.
pub(super) fn parse(file: &str, text: &str) -> Result<Vec<Directive>, String> {
    let mut parser = Parser {
        file,
        rest: text,
        line: 1,
    };
    parser.block(None, 0)
}

struct Parser<'a> {
    file: &'a str,
    rest: &'a str,
    line: usize,
}

impl Parser<'_> {
    fn error(&self, line: usize, message: &str) -> String {
        format!("{}:{line}: {message}", self.file)
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn advance(&mut self) -> Option<char> {
        let ch = self.peek()?;
        self.rest = &self.rest[ch.len_utf8()..];
        self.line += usize::from(ch == '\n');
        Some(ch)
    }

    fn skip_past(&mut self, end: &str) {
        let (skipped, rest) = self.rest.split_once(end).unwrap_or((self.rest, ""));
        self.line += skipped.matches('\n').count() + usize::from(end == "\n");
        self.rest = rest;
    }

    fn skip_blanks_and_comments(&mut self) {
        loop {
            match self.peek() {
                Some('#') => self.skip_past("\n"),
                Some(ch) if is_blank(ch) => _ = self.advance(),
                _ => return,
            }
        }
    }

    /// Parses a block. `opened_at` is the line of its `{`, or `None` at the top level.
    fn block(&mut self, opened_at: Option<usize>, depth: usize) -> Result<Vec<Directive>, String> {
        if depth > MAX_BLOCK_DEPTH {
            let message = format!("blocks are nested more than {MAX_BLOCK_DEPTH} deep");
            return Err(self.error(self.line, &message));
        }
        let mut directives = Vec::new();
        loop {
            self.skip_blanks_and_comments();
            match (self.peek(), opened_at) {
                (None, None) => return Ok(directives),
                (None, Some(line)) => return Err(self.error(line, "this block has no `}`")),
                (Some('}'), None) => return Err(self.error(self.line, "this `}` closes no block")),
                (Some('}'), Some(_)) => {
                    self.advance();
                    return Ok(directives);
                }
                (Some(ch @ (';' | '{')), _) => {
                    let message = format!("expected a directive before `{ch}`");
                    return Err(self.error(self.line, &message));
                }
                (Some(_), _) => directives.push(self.directive(depth)?),
            }
        }
    }

    fn directive(&mut self, depth: usize) -> Result<Directive, String> {
        let line = self.line;
        let name = self.word()?;
        let mut args = Vec::new();
        let block = loop {
            self.skip_blanks_and_comments();
            match self.peek() {
                None | Some('}') => return Err(self.error(line, "this directive has no `;`")),
                Some(';') => {
                    self.advance();
                    break None;
                }
                Some('{') if name.ends_with("_by_lua_block") => {
                    self.skip_lua()?;
                    break None;
                }
                Some('{') => {
                    self.advance();
                    break Some(self.block(Some(line), depth + 1)?);
                }
                Some(_) => args.push(self.word()?),
            }
        };
        if args
            .iter()
            .chain([&name])
            .any(|word| word.len() > MAX_WORD_BYTES)
        {
            let size = MAX_WORD_BYTES >> 10;
            let message =
                format!("a token in this directive exceeds {size} KiB: is a quote missing?");
            return Err(self.error(line, &message));
        }
        let file = self.file.to_owned();
        Ok(Directive {
            name,
            args,
            block,
            source_pos: SourcePos { file, line },
        })
    }

    fn word(&mut self) -> Result<String, String> {
        if let Some(quote @ ('"' | '\'')) = self.peek() {
            return self.quoted_word(quote);
        }
        let mut word = String::new();
        while let Some(ch) = self.peek() {
            let starts_block = ch == '{' && !word.ends_with('$');
            if is_blank(ch) || ch == ';' || starts_block {
                break;
            }
            self.take_char(&mut word);
        }
        Ok(word)
    }

    fn quoted_word(&mut self, quote: char) -> Result<String, String> {
        let line = self.line;
        let mut word = String::new();
        self.advance();
        while self.peek() != Some(quote) {
            if self.rest.is_empty() {
                return Err(self.error(line, "this quote is never closed"));
            }
            self.take_char(&mut word);
        }
        self.advance();
        match self.peek() {
            Some(ch) if !is_blank(ch) && !matches!(ch, ';' | '{' | ')') => {
                Err(self.error(self.line, "expected a space or `;` after the quote"))
            }
            _ => Ok(word),
        }
    }

    fn take_char(&mut self, word: &mut String) {
        let ch = self.advance();
        if ch != Some('\\') {
            return word.extend(ch);
        }
        match self.advance() {
            Some('t') => word.push('\t'),
            Some('r') => word.push('\r'),
            Some('n') => word.push('\n'),
            Some(escaped @ ('"' | '\'' | '\\')) => word.push(escaped),
            other => {
                word.push('\\');
                word.extend(other);
            }
        }
    }

    /// Skips a Lua block, ignoring braces in strings and comments.
    fn skip_lua(&mut self) -> Result<(), String> {
        let line = self.line;
        let mut depth = 0_usize;
        loop {
            if let Some(comment) = self.rest.strip_prefix("--") {
                self.skip_past(long_bracket_end(comment).as_deref().unwrap_or("\n"));
                continue;
            }
            if let Some(end) = long_bracket_end(self.rest) {
                self.skip_past(&end);
                continue;
            }
            match self.advance() {
                None => return Err(self.error(line, "this Lua block has no `}`")),
                Some('{') => depth += 1,
                Some('}') if depth <= 1 => return Ok(()),
                Some('}') => depth -= 1,
                Some(quote @ ('"' | '\'')) => self.skip_lua_string(quote),
                Some(_) => {}
            }
        }
    }

    fn skip_lua_string(&mut self, quote: char) {
        while let Some(ch) = self.advance() {
            if ch == quote || ch == '\n' {
                return;
            }
            if ch == '\\' {
                self.advance();
            }
        }
    }
}

fn is_blank(ch: char) -> bool {
    matches!(ch, ' ' | '\t' | '\r' | '\n')
}

/// Returns the closing delimiter of a Lua long bracket, such as `]==]` for `[==[`.
fn long_bracket_end(text: &str) -> Option<String> {
    let inner = text.strip_prefix('[')?;
    let after = inner.trim_start_matches('=');
    let level = inner.len() - after.len();
    after.strip_prefix('[')?;
    Some(format!("]{}]", "=".repeat(level)))
}
