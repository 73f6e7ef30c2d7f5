//! Protects against stack overflows in swc, which is recursive and would abort the process on
//! deeply nested source. There are three safeguards:
//!
//! 1. The compiler runs on a thread with a known stack size. Only the pages in use take memory.
//! 2. The lexer in `tokens` stops the parser before it exceeds that stack.
//! 3. After parsing, [`check`] limits the depth of the syntax tree for the later passes.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use swc_core::common::{BytePos, Span, Spanned};
use swc_core::ecma::ast::*;
use swc_core::ecma::parser::{Lexer, StringInput, Syntax};
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::diagnostic::SpannedError;
use crate::span::{BASE, error_at};
use crate::tokens::{Exceeded, LimitedLexer, Limits};

/// Maximum nesting of statements, expressions and types in the syntax tree.
const MAX_TREE_DEPTH: usize = 2000;

/// Stack frames are several times larger without optimization.
const FRAME_FACTOR: usize = if cfg!(debug_assertions) { 5 } else { 1 };
/// The stack for the parser's recursion. It is enough for [`MAX_TREE_DEPTH`] levels.
const PARSER_STACK: usize = FRAME_FACTOR * (16 << 20);
/// Twice the highest measured stack use for one level of a tree.
const STACK_PER_LEVEL: usize = FRAME_FACTOR * (2 << 10);

/// The lexer's bounds for the height of a tree, each of which is tried with a matching stack. Only
/// very long code without semicolons exceeds the first one.
const HEIGHTS: [usize; 4] = [1 << 14, 1 << 16, 1 << 18, 1 << 20];

/// The stack size of a thread that calls [`parse`]. It is also enough for the later passes.
pub(crate) const STACK: usize = stack_for(HEIGHTS[0]);

const fn stack_for(height: usize) -> usize {
    height
        .saturating_mul(STACK_PER_LEVEL)
        .saturating_add(2 * PARSER_STACK)
}

pub(crate) type Parser<'a> = swc_core::ecma::parser::Parser<LimitedLexer<'a>>;

/// A syntax tree, or the errors of its source.
pub(crate) type Parsed = Result<Module, Vec<SpannedError>>;

/// Runs `work` on a thread with the given stack size. Returns `None` if it panics.
pub(crate) fn run_with_stack_size<T: Send>(
    size: usize,
    work: impl FnOnce() -> T + Send,
) -> std::io::Result<Option<T>> {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("dgate-typescript".into());
        let thread = builder.stack_size(size).spawn_scoped(scope, work)?;
        Ok(thread.join().ok())
    })
}

/// Calls `read` with a parser for `source`. A tree that is returned is safe for recursive passes.
/// The current thread needs a stack of [`STACK`] bytes.
///
/// Returns `None` if the source has more than `max_tokens` tokens.
pub(crate) fn parse(
    source: &str,
    syntax: Syntax,
    max_tokens: usize,
    read: impl Fn(&mut Parser<'_>) -> Parsed + Sync,
) -> Option<Parsed> {
    for height in HEIGHTS {
        let limits = Limits {
            stack: PARSER_STACK,
            height,
            tokens: max_tokens,
        };
        let attempt = || parse_within(source, syntax, limits, &read);
        let result = if height == HEIGHTS[0] {
            attempt()
        } else if let Ok(Some(result)) = run_with_stack_size(stack_for(height), attempt) {
            result
        } else {
            break;
        };
        match result {
            Ok(parsed) => return Some(parsed),
            Err(Exceeded::Nesting(span)) => return Some(Err(vec![too_deep(span)])),
            Err(Exceeded::Tokens) => return None,
            Err(Exceeded::Height) => {}
        }
    }
    Some(Err(vec![too_large()]))
}

fn parse_within(
    source: &str,
    syntax: Syntax,
    limits: Limits,
    read: &impl Fn(&mut Parser<'_>) -> Parsed,
) -> Result<Parsed, Exceeded> {
    let Ok(end) = u32::try_from(BASE as usize + source.len()) else {
        return Ok(Err(vec![too_large()]));
    };
    let input = StringInput::new(source, BytePos(BASE), BytePos(end));
    let lexer = Lexer::new(syntax, EsVersion::latest(), input, None);
    let mut parser = None;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        // The constructor already reads a token.
        read(parser.insert(Parser::new_from(LimitedLexer::new(lexer, limits))))
    }));
    let panic = match outcome {
        Ok(parsed) => return Ok(parsed.and_then(check)),
        Err(panic) => panic,
    };
    if let Some(exceeded) = panic.downcast_ref::<Exceeded>() {
        return Err(*exceeded);
    }
    // swc's debug assertions fail on an unterminated class.
    if parser.is_some_and(|parser| parser.input().iter.ended_in_brackets()) {
        let end = source.trim_end().len() as u32;
        return Ok(Err(vec![SpannedError::at(end, "unexpected end of file")]));
    }
    resume_unwind(panic)
}

fn too_large() -> SpannedError {
    SpannedError::at(0, "the module is too large to compile")
}

fn too_deep(span: Span) -> SpannedError {
    error_at(&span, "nested too deeply")
}

/// Rejects a syntax tree that is too deep for recursive passes.
fn check(module: Module) -> Parsed {
    let mut depth = DepthChecker::default();
    module.visit_with(&mut depth);
    match depth.too_deep {
        Some(span) => Err(vec![too_deep(span)]),
        None => Ok(module),
    }
}

#[derive(Default)]
struct DepthChecker {
    level: usize,
    too_deep: Option<Span>,
}

impl DepthChecker {
    fn visit_nested<N: VisitWith<Self> + Spanned>(&mut self, node: &N) {
        if self.too_deep.is_some() {
            return;
        }
        if self.level >= MAX_TREE_DEPTH {
            self.too_deep = Some(node.span());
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
    use swc_core::ecma::parser::TsSyntax;

    /// Returns the limit that stops the parser, with a maximum height of 100.
    fn exceeded(source: &str, tsx: bool) -> Option<Exceeded> {
        let limits = Limits {
            stack: PARSER_STACK,
            height: 100,
            tokens: usize::MAX,
        };
        let syntax = Syntax::Typescript(TsSyntax {
            tsx,
            ..TsSyntax::default()
        });
        let read = |parser: &mut Parser<'_>| Ok(parser.parse_module().unwrap());
        let parse = || parse_within(source, syntax, limits, &read).err();
        run_with_stack_size(STACK, parse).unwrap().unwrap()
    }

    /// Most links contain something that resembles the end of an expression.
    #[test]
    fn bounds_the_height_of_chains() {
        for (link, tsx) in [
            ("!", false),
            ("(b, c)", false),
            ("<b, c>()", false),
            ("<<b>() => c, d>()", false),
            ("<b<c>>()", false),
            (" + /,;[)]/", false),
            ("`${b};${c}`", false),
            (" + class implements b, c {}", false),
            (" + <b>;</b>", true),
        ] {
            let chain = format!("x = a{}", link.repeat(101));
            assert_eq!(exceeded(&chain, tsx), Some(Exceeded::Height), "{link}");
            let statements = format!("x = a{link};").repeat(300);
            assert_eq!(exceeded(&statements, tsx), None, "{link}");
        }
    }

    #[test]
    fn adds_the_heights_of_branches_and_inner_chains() {
        let branches = "if (a) b; else ".repeat(102) + ";";
        assert_eq!(exceeded(&branches, false), Some(Exceeded::Height));
        let links = "!".repeat(60);
        let nested = format!("[a{links}, b]{links}");
        assert_eq!(exceeded(&nested, false), Some(Exceeded::Height));
        assert_eq!(exceeded(&format!("[a{links}, b{links}]"), false), None);
    }
}
