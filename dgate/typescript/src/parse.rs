//! Parses a source with swc, and formats its errors.

use swc_core::common::{DUMMY_SP, Spanned};
use swc_core::ecma::ast::{JSXElement, JSXFragment, Module, ModuleItem};
use swc_core::ecma::parser::error::{Error, SyntaxError};
use swc_core::ecma::parser::{EsSyntax, Syntax, TsSyntax};
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::Language;
use crate::diagnostic::SpannedError;
use crate::nesting::{self, Parsed, Parser};
use crate::span::error_at;

/// Parses a module, or returns all its errors. Unexpected JSX or TypeScript syntax gets a specific
/// error message.
pub(crate) fn parse(source: &str, language: Language) -> Parsed {
    let mut errors = match parse_as(source, syntax(language, false)) {
        Ok(module) => return Ok(module),
        Err(errors) => errors,
    };
    // Code in another language may be misread as comparisons or type assertions, which causes
    // errors far from the real problem. If the whole source is valid in the other language, that is
    // reported instead.
    if looks_like_jsx(source)
        && let Ok(module) = parse_as(source, syntax(language, true))
    {
        let mut jsx = JsxFinder(Vec::new());
        module.visit_with(&mut jsx);
        if !jsx.0.is_empty() {
            return Err(jsx.0);
        }
    }
    if language == Language::JavaScript
        && parse_as(source, syntax(Language::TypeScript, false)).is_ok()
    {
        // The last error stopped the parser. The ones before it are usually consequences of a wrong
        // guess.
        errors.drain(..errors.len().saturating_sub(1));
        for spanned_error in &mut errors {
            spanned_error.message = "this is TypeScript, and the module is JavaScript".into();
        }
    }
    Err(errors)
}

/// Parses JavaScript that is valid only outside strict mode, such as `with` or `010`.
pub(crate) fn script(source: &str) -> Option<Module> {
    let syntax = syntax(Language::JavaScript, false);
    nesting::parse(source, syntax, usize::MAX, read_script)?.ok()
}

/// Parses the TypeScript statements before the first one with a syntax error. Returns `None` if
/// they are nested too deeply.
pub(crate) fn valid_prefix(source: &str, has_jsx: bool) -> Option<Module> {
    let syntax = syntax(Language::TypeScript, has_jsx);
    let whole = nesting::parse(source, syntax, usize::MAX, |parser| {
        parser.parse_module().map_err(|_| Vec::new())
    });
    if let Some(Ok(module)) = whole {
        return Some(module);
    }
    let prefix = nesting::parse(source, syntax, usize::MAX, |parser| {
        let items = std::iter::from_fn(|| parser.parse_module_item().ok());
        Ok(Module {
            span: DUMMY_SP,
            // The limit guards against an error recovery that consumes nothing.
            body: items.take(source.len()).collect(),
            shebang: None,
        })
    });
    prefix?.ok()
}

/// Parses generated code.
pub(crate) fn output(code: &str) -> Option<Module> {
    parse_as(code, syntax(Language::JavaScript, false)).ok()
}

/// Whether [`parse`] or [`script`] would read more than `limit` tokens.
pub(crate) fn has_more_tokens(source: &str, language: Language, limit: usize) -> bool {
    let parse_module = |syntax| nesting::parse(source, syntax, limit, |p| read_module(p, source));
    match parse_module(syntax(language, false)) {
        None => true,
        Some(Ok(_)) => false,
        Some(Err(_)) => {
            let script_syntax = syntax(Language::JavaScript, false);
            nesting::parse(source, script_syntax, limit, read_script).is_none()
                || parse_module(syntax(language, true)).is_none()
                || parse_module(syntax(Language::TypeScript, false)).is_none()
        }
    }
}

/// Whether to try parsing as JSX. With very many tags, that would take too long.
fn looks_like_jsx(source: &str) -> bool {
    const MAX_TAGS: usize = 300;
    source.contains("/>") || (1..MAX_TAGS).contains(&source.matches("</").take(MAX_TAGS).count())
}

fn syntax(language: Language, jsx: bool) -> Syntax {
    match language {
        Language::TypeScript => Syntax::Typescript(TsSyntax {
            decorators: true,
            tsx: jsx,
            ..TsSyntax::default()
        }),
        Language::JavaScript => Syntax::Es(EsSyntax {
            jsx,
            import_attributes: true,
            // Compiled in `accessor`.
            auto_accessors: true,
            explicit_resource_management: true,
            ..EsSyntax::default()
        }),
    }
}

fn parse_as(source: &str, syntax: Syntax) -> Parsed {
    let read = |parser: &mut Parser<'_>| read_module(parser, source);
    nesting::parse(source, syntax, usize::MAX, read).expect("the number of tokens is unlimited")
}

/// Reads a script. Its errors are not described, because those of the module are reported.
fn read_script(parser: &mut Parser<'_>) -> Parsed {
    match parser.parse_script() {
        Ok(script) if parser.take_errors().is_empty() => Ok(Module {
            span: script.span,
            body: script.body.into_iter().map(ModuleItem::Stmt).collect(),
            shebang: script.shebang,
        }),
        _ => Err(Vec::new()),
    }
}

fn read_module(parser: &mut Parser<'_>, source: &str) -> Parsed {
    let result = parser.parse_module();
    // Report an unexpected end of file after the last token, ignoring trailing blank lines.
    let end = source.trim_end().len() as u32;
    let describe = |error: &Error| describe(error, end);
    let mut errors: Vec<SpannedError> = parser.take_errors().iter().map(describe).collect();
    match result {
        Ok(module) if errors.is_empty() => Ok(module),
        Ok(_) => Err(errors),
        Err(error) => {
            errors.push(describe(&error));
            Err(errors)
        }
    }
}

fn describe(error: &Error, end: u32) -> SpannedError {
    let mut spanned_error = error_at(error, message(error.kind()));
    spanned_error.start = spanned_error.start.min(end);
    // An empty range would have no space for the caret.
    spanned_error.end = spanned_error.end.max(spanned_error.start + 1);
    spanned_error
}

fn message(kind: &SyntaxError) -> String {
    match kind {
        SyntaxError::Eof => "unexpected end of file".into(),
        SyntaxError::ReturnNotAllowed => "`return` outside of a function".into(),
        SyntaxError::ExpectedIdent => "expected an identifier".into(),
        SyntaxError::NotSimpleAssign | SyntaxError::InvalidAssignTarget => {
            "this can't be assigned to".into()
        }
        SyntaxError::ExpectedSemiForExprStmt { .. } => "expected `;`, `}` or the end".into(),
        SyntaxError::TS1056 => "getters and setters can't be used here".into(),
        SyntaxError::Expected(expected, got) => {
            format!("expected {}, got {}", quoted(expected), quoted(got))
        }
        // Omit a long `expected`, which is just a list of every possible token.
        SyntaxError::Unexpected { got, expected } if expected.len() > 60 => {
            format!("unexpected {}", quoted(got))
        }
        SyntaxError::Unexpected { got, expected } => {
            format!("unexpected {}, expected {expected}", quoted(got))
        }
        SyntaxError::WithLabel { inner, .. } => message(inner.kind()),
        kind => normalize_message(&kind.msg()),
    }
}

/// Adds backquotes to a token, unless the parser has already done so.
fn quoted(token: &str) -> String {
    match token.trim_matches(['`', '\'']) {
        "" => format!("`{token}`"),
        "<eof>" | "eof" | "EOF" => "the end of the file".into(),
        "ident" => "an identifier".into(),
        // A kind of token, such as "string literal".
        kind if kind.contains(' ') => format!("a {kind}"),
        bare => format!("`{bare}`"),
    }
}

/// Converts a message to one line in lower case without a full stop.
fn normalize_message(text: &str) -> String {
    let text = text
        .lines()
        .next()
        .unwrap_or_default()
        .trim_end_matches(['.', ';']);
    let mut chars = text.chars();
    match (chars.next(), chars.next()) {
        (Some(first), Some(second)) if !second.is_uppercase() => {
            first.to_lowercase().collect::<String>() + &text[first.len_utf8()..]
        }
        _ => text.to_owned(),
    }
}

/// Finds the outermost JSX elements.
struct JsxFinder(Vec<SpannedError>);

impl JsxFinder {
    fn report(&mut self, node: &impl Spanned) {
        self.0
            .push(error_at(node, "JSX is not supported in modules"));
    }
}

impl Visit for JsxFinder {
    fn visit_jsx_element(&mut self, node: &JSXElement) {
        self.report(node);
    }
    fn visit_jsx_fragment(&mut self, node: &JSXFragment) {
        self.report(node);
    }
}
