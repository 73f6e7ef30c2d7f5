//! The lexer that swc's parser reads from. It stops the parser before a source can overflow the
//! stack or take too long.
//!
//! swc has no such limits, and only its parser knows where a regular expression or a template
//! ends. So [`LimitedLexer`] observes the tokens that the parser requests, and checks:
//!
//! - **Recursion**, by measuring the stack.
//! - **The height of the syntax tree.** The parser builds chains such as `a.b.c` in a loop, but
//!   clones and drops them recursively. [`Group`] computes an upper bound.
//! - **Repeated work**, such as backtracking, which can be exponential in TypeScript.
//!
//! The parser cannot be cancelled, so the lexer unwinds with an [`Exceeded`], which `nesting`
//! catches.

use swc_core::common::{BytePos, Span, Spanned};
use swc_core::ecma::ast::EsVersion;
use swc_core::ecma::atoms::Atom;
use swc_core::ecma::parser::error::Error;
use swc_core::ecma::parser::input::Tokens;
use swc_core::ecma::parser::unstable::{Token, TokenAndSpan, TokenFlags, TokenValue};
use swc_core::ecma::parser::{Context, Lexer, SyntaxFlags};

/// Maximum depth of brackets. Hand-written code stays below 30, and generated data is rarely
/// deeper.
const MAX_BRACKETS: usize = 256;

/// Maximum nesting of labels and of type assertions without brackets. swc's work for each of them
/// grows with their number.
const MAX_PREFIXES: usize = 256;

/// The budget for repeated work, in bytes that are read again: a base, and an amount for each byte
/// of the source.
const BASE_BUDGET: usize = 256 << 10;
const BUDGET_PER_BYTE: usize = 16;
/// The cost of an error. swc reports one for each pair of equal labels.
const ERROR_COST: usize = 64;
/// For each `else if`, swc walks through the earlier branches. This many cost as much as one byte.
const BRANCHES_PER_BYTE: usize = 16;

/// The limits of one run of the parser.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The stack for the parser's own recursion, in bytes.
    pub(crate) stack: usize,
    /// The maximum [height](Group::height) of the syntax tree.
    pub(crate) height: usize,
    pub(crate) tokens: usize,
}

/// The limit that stopped the parser.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Exceeded {
    /// The source is nested too deeply at this token.
    Nesting(Span),
    /// The tree may be too high for this thread's stack.
    Height,
    Tokens,
}

/// The content of a pair of brackets, or the top level. Separators divide it into *runs*, and an
/// expression or a type never extends beyond its run.
#[derive(Clone, Copy, Default)]
struct Group {
    /// The number of tokens in the current run, excluding those of inner groups.
    run_length: usize,
    /// The height of the highest group in the current run.
    inner_height: usize,
    /// The height of the highest earlier run.
    earlier_height: usize,
    /// The number of `else if` branches, whose chain continues after a semicolon.
    branches: usize,
    /// Whether a comma may be inside an expression, as in `f<A, B>()` or `class implements A, B {}`.
    has_inner_commas: bool,
}

impl Group {
    /// An upper bound for the levels that the parser's loops build. Each level takes a token.
    fn height(&self) -> usize {
        self.branches + self.height_of_runs()
    }

    fn height_of_runs(&self) -> usize {
        self.earlier_height.max(self.run_length + self.inner_height)
    }

    fn end_run(&mut self) {
        *self = Self {
            earlier_height: self.height_of_runs(),
            branches: self.branches,
            ..Self::default()
        };
    }
}

/// What is known about the tokens up to a position. Backtracking restores it.
#[derive(Clone)]
pub(crate) struct Progress {
    /// The latest token. It counts only when the next one is read, because the parser may still
    /// replace it, such as a `}` that continues a template.
    latest: TokenAndSpan,
    /// The two tokens before the latest one.
    earlier: [Token; 2],
    token_count: usize,
    group: Group,
    outer_groups: Vec<Group>,
}

impl Progress {
    /// Whether the latest token may belong to a label that is the body of another statement, or to
    /// a type assertion that follows another.
    fn is_at_inner_prefix(&self) -> bool {
        match (self.earlier, self.latest.token) {
            ([Token::Colon | Token::RParen | Token::Else | Token::Do, name], Token::Colon) => {
                name.is_word()
            }
            ([_, Token::Gt], Token::Lt) => true,
            _ => false,
        }
    }

    fn count_latest(&mut self) {
        self.earlier = [self.earlier[1], self.latest.token];
        self.token_count += 1;
        let group = &mut self.group;
        match self.latest.token {
            Token::LParen | Token::LBracket | Token::LBrace | Token::TemplateHead => {
                self.outer_groups.push(std::mem::take(group));
            }
            Token::RParen | Token::RBracket | Token::RBrace | Token::TemplateTail => {
                if let Some(mut outer) = self.outer_groups.pop() {
                    outer.inner_height = outer.inner_height.max(group.height());
                    *group = outer;
                }
                group.run_length += 1;
            }
            Token::Semi | Token::TemplateMiddle => group.end_run(),
            Token::Comma if !group.has_inner_commas => group.end_run(),
            Token::Lt | Token::LShift | Token::Class => {
                group.has_inner_commas = true;
                group.run_length += 1;
            }
            _ => group.run_length += 1,
        }
    }
}

/// swc's lexer with [`Limits`].
#[derive(Clone)]
pub(crate) struct LimitedLexer<'a> {
    lexer: Lexer<'a>,
    limits: Limits,
    progress: Progress,
    /// The remaining budget for repeated work.
    budget: usize,
    /// The position of the stack when parsing began.
    stack_start: usize,
    /// The stack use at each prefix that may enclose the latest token, in ascending order.
    prefixes: Vec<usize>,
}

fn stack_position() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(&marker).addr()
}

/// Unwinds without calling the panic hook.
fn stop(exceeded: Exceeded) -> ! {
    std::panic::resume_unwind(Box::new(exceeded))
}

impl<'a> LimitedLexer<'a> {
    pub(crate) fn new(lexer: Lexer<'a>, limits: Limits) -> Self {
        let start = lexer.start_pos();
        let length = (lexer.end_pos() - start).0 as usize;
        Self {
            lexer,
            limits,
            progress: Progress {
                latest: TokenAndSpan::new(Token::Semi, Span::new(start, start), false),
                earlier: [Token::Semi; 2],
                token_count: 0,
                group: Group::default(),
                outer_groups: Vec::new(),
            },
            budget: BASE_BUDGET.saturating_add(length.saturating_mul(BUDGET_PER_BYTE)),
            stack_start: stack_position(),
            prefixes: Vec::new(),
        }
    }

    /// Whether the source has ended inside brackets.
    pub(crate) fn ended_in_brackets(&self) -> bool {
        self.progress.latest.token == Token::Eof && !self.progress.outer_groups.is_empty()
    }

    /// Records the token that follows the latest one.
    fn advance(&mut self, next: TokenAndSpan) -> TokenAndSpan {
        let latest = self.progress.latest;
        if latest.token == Token::Else && next.token == Token::If {
            self.progress.group.branches += 1;
            self.spend(self.progress.group.branches / BRANCHES_PER_BYTE, next.span);
        }
        let stack_use = stack_position().abs_diff(self.stack_start);
        if self.progress.is_at_inner_prefix() {
            self.prefixes.retain(|outer| *outer < stack_use);
            self.prefixes.push(stack_use);
        }
        self.progress.count_latest();
        if self.progress.outer_groups.len() > MAX_BRACKETS
            || self.prefixes.len() > MAX_PREFIXES
            || stack_use > self.limits.stack
        {
            stop(Exceeded::Nesting(latest.span));
        }
        if self.progress.group.height() > self.limits.height {
            stop(Exceeded::Height);
        }
        if self.progress.token_count > self.limits.tokens {
            stop(Exceeded::Tokens);
        }
        self.replace_latest(next)
    }

    fn replace_latest(&mut self, token: TokenAndSpan) -> TokenAndSpan {
        self.progress.latest = token;
        token
    }

    fn spend(&mut self, cost: usize, at: Span) {
        match self.budget.checked_sub(cost) {
            Some(rest) => self.budget = rest,
            None => stop(Exceeded::Nesting(at)),
        }
    }
}

/// Implements methods of [`Tokens`] by calling the inner lexer, and optionally passing the token to
/// another method.
macro_rules! forward {
    ($(fn $name:ident(&self $(, $argument:ident: $type:ty)*) -> $result:ty;)*) => {$(
        fn $name(&self $(, $argument: $type)*) -> $result {
            Tokens::$name(&self.lexer $(, $argument)*)
        }
    )*};
    ($(fn $name:ident(&mut self $(, $argument:ident: $type:ty)*) $(-> $result:ty)?;)*) => {$(
        fn $name(&mut self $(, $argument: $type)*) $(-> $result)? {
            Tokens::$name(&mut self.lexer $(, $argument)*)
        }
    )*};
    ($record:ident: $(fn $name:ident(&mut self $(, $argument:ident: $type:ty)*);)*) => {$(
        fn $name(&mut self $(, $argument: $type)*) -> TokenAndSpan {
            let token = Tokens::$name(&mut self.lexer $(, $argument)*);
            self.$record(token)
        }
    )*};
}

impl<'a> Tokens for LimitedLexer<'a> {
    type Checkpoint = (<Lexer<'a> as Tokens>::Checkpoint, Progress);

    fn checkpoint_save(&self) -> Self::Checkpoint {
        (self.lexer.checkpoint_save(), self.progress.clone())
    }

    fn checkpoint_load(&mut self, (checkpoint, progress): Self::Checkpoint) {
        let from = self.progress.latest.span.hi;
        let to = progress.latest.span;
        self.spend(from.0.saturating_sub(to.hi.0) as usize, to);
        self.lexer.checkpoint_load(checkpoint);
        self.progress = progress;
    }

    fn try_load_lookahead(&mut self, (checkpoint, progress): Self::Checkpoint) -> bool {
        let is_loaded = self.lexer.try_load_lookahead(checkpoint);
        if is_loaded {
            self.progress = progress;
        }
        is_loaded
    }

    fn add_error(&mut self, error: Error) {
        self.spend(ERROR_COST, error.span());
        self.lexer.add_error(error);
    }

    fn add_module_mode_error(&mut self, error: Error) {
        self.spend(ERROR_COST, error.span());
        self.lexer.add_module_mode_error(error);
    }

    forward! { advance:
        fn first_token(&mut self);
        fn next_token(&mut self);
        fn scan_jsx_token(&mut self);
        fn scan_jsx_open_el_terminal_token(&mut self);
        fn scan_jsx_attribute_value(&mut self);
    }

    forward! { replace_latest:
        fn rescan_jsx_open_el_terminal_token(&mut self, reset: BytePos);
        fn rescan_jsx_token(&mut self, reset: BytePos);
        fn rescan_type_gt(&mut self, span: Span);
        fn scan_jsx_identifier(&mut self, start: BytePos);
        fn rescan_template_token(&mut self, start: BytePos, starts_with_backtick: bool);
    }

    forward! {
        fn ctx(&self) -> Context;
        fn syntax(&self) -> SyntaxFlags;
        fn target(&self) -> EsVersion;
        fn read_string(&self, span: Span) -> &str;
        fn read_atom(&self, span: Span) -> Atom;
        fn start_pos(&self) -> BytePos;
        fn end_pos(&self) -> BytePos;
        fn has_errors(&self) -> bool;
        fn diagnostic_checkpoint_save(&self) -> (usize, usize);
        fn token_flags(&self) -> TokenFlags;
        fn clone_token_value(&self) -> Option<TokenValue>;
        fn get_token_value(&self) -> Option<&TokenValue>;
    }

    forward! {
        fn set_ctx(&mut self, ctx: Context);
        fn ctx_mut(&mut self) -> &mut Context;
        fn set_expr_allowed(&mut self, is_allowed: bool);
        fn set_next_regexp(&mut self, start: Option<BytePos>);
        fn take_errors(&mut self) -> Vec<Error>;
        fn take_script_module_errors(&mut self) -> Vec<Error>;
        fn diagnostic_checkpoint_load(&mut self, checkpoint: (usize, usize));
        fn update_token_flags(&mut self, update: impl FnOnce(&mut TokenFlags));
        fn take_token_value(&mut self) -> Option<TokenValue>;
        fn set_token_value(&mut self, value: Option<TokenValue>);
    }
}
