//! Compiles TypeScript and JavaScript modules.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it.
//!
//! It is independent of the gateway, and is the only one that depends on swc. Its API
//! exposes no swc types, which isolates other crates from swc changes. It does no I/O, does not
//! resolve imports, and has no knowledge of hooks. Types are stripped without being checked.
//!
//! ```
//! use dgate_typescript::{Language, transpile};
//!
//! let source = "import type { Context } from 'dgate';\nexport const requestHandler = (ctx: Context) => 'hi';\n";
//! let module = transpile("hello", source, Language::TypeScript)?;
//! assert_eq!(module.code.trim(), "export const requestHandler = (ctx)=>'hi';");
//! assert!(module.imports.is_empty());
//! assert_eq!(module.exports[0].name, "requestHandler");
//!
//! let faults = transpile("hello", "let a = 1;\nlet a = ;\n", Language::TypeScript).unwrap_err();
//! assert_eq!(faults[0].to_string(), "2:9: expression expected");
//! # Ok::<(), Vec<dgate_typescript::Diagnostic>>(())
//! ```
//!
//! The files, in the order of their use: `nesting` with `tokens` (the limits of the parser),
//! `parse`, `legality` (unsupported syntax that swc accepts), `scope` (redeclarations),
//! `accessor` (compiles `accessor` fields), `namespaces` (connects merged namespaces), `collect`
//! (imports and exports), `outline` with `argument` (top-level functions), `usage` (uses of given
//! names), `script` (service worker syntax), `names` (shortens bundles), `emit` (code and source
//! map), and `extents` (where functions begin and end). `probes` prepares the result for the
//! debugger.

#![allow(missing_docs, reason = "an inner crate")]

mod accessor;
mod argument;
mod collect;
mod declarations;
mod diagnostic;
mod emit;
mod extents;
mod legality;
mod module;
mod names;
mod namespaces;
mod nesting;
mod outline;
mod parse;
mod pipeline;
mod position;
pub mod probes;
mod scope;
mod script;
mod source_map;
mod span;
mod tokens;
pub mod usage;

pub use declarations::Declarations;
use diagnostic::SpannedError;
pub use diagnostic::{Diagnostic, frame};
pub use extents::Extents;
pub use module::{
    DefaultExport, DynamicImport, Export, ExportFrom, Import, ImportKind, Imported, ImportedName,
    Property, Transpiled,
};
use nesting::{STACK, run_with_stack_size};
pub use outline::Outline;
use pipeline::Input;
pub use position::Position;
pub use source_map::SourceMap;

/// The highest measured memory use per token, in bytes.
const MEMORY_PER_TOKEN: usize = 160;

/// The language of a module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// TypeScript with legacy decorators and without JSX. Types are removed without being checked.
    TypeScript,
    /// The JavaScript syntax that the engine supports, plus `accessor` fields. Type annotations are
    /// errors.
    JavaScript,
}

/// The marker comment on the first line of bundled code. Source that starts with it is parsed as
/// JavaScript, even if the module is declared as TypeScript.
pub const BUNDLE: &str = "// JavaScript, bundled by DGate. Edit the original files instead.";

/// Whether a source starts with [`BUNDLE`]. A line with `#!` may come before it.
#[must_use]
pub fn is_bundle(source: &str) -> bool {
    let after_hashbang = source.strip_prefix("#!").and_then(|s| s.split_once('\n'));
    after_hashbang
        .map_or(source, |(_, rest)| rest)
        .starts_with(BUNDLE)
}

/// Compiles a module to JavaScript, and returns its imports and exports.
///
/// `name` is used only in internal compiler error messages. Any byte order mark is removed.
/// Compilation runs on a separate thread, because it needs a large stack,
/// and takes about a millisecond for a few hundred lines. The caller must limit the size of
/// `source`.
///
/// # Errors
/// All errors in the source, sorted by position, but at most a hundred. The list is never empty.
pub fn transpile(
    name: &str,
    source: &str,
    language: Language,
) -> Result<Transpiled, Vec<Diagnostic>> {
    transpile_with(name, source, language, None)
}

/// Like [`transpile`], but also accepts scripts, records function source ranges and runs a usage
/// analysis. Used by `dgate-js`.
pub fn transpile_for_engine(
    name: &str,
    source: &str,
    language: Language,
    query: usage::Query,
) -> Result<Transpiled, Vec<Diagnostic>> {
    transpile_with(name, source, language, Some(query))
}

/// Whether compiling a source may need more than `bytes` of memory. The result is the same on every
/// machine. Used by `dgate-js`.
pub fn needs_more_memory(source: &str, language: Language, bytes: usize) -> bool {
    let limit = bytes / MEMORY_PER_TOKEN;
    if source.len() <= limit || max_token_count(source) <= limit {
        return false;
    }
    // Only the parser can tell how much of the source is in strings and comments.
    let (source, language) = normalize(source, language);
    let count = || parse::has_more_tokens(source, language, limit);
    // If the thread fails, so does compilation, with a better message.
    matches!(run_with_stack_size(STACK, count), Ok(Some(true)))
}

/// An upper bound for the number of tokens: each word and each punctuation character counts.
fn max_token_count(source: &str) -> usize {
    // Each pair is judged on its own and without branches, so that the loop is vectorized.
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() | (byte == b'_');
    let starts_token =
        |(&before, &byte): (&u8, &u8)| (byte > b' ') & !(is_word(before) & is_word(byte));
    let bytes = source.as_bytes();
    let pairs = std::iter::zip(bytes, bytes.get(1..).unwrap_or_default());
    1 + pairs
        .map(|pair| usize::from(starts_token(pair)))
        .sum::<usize>()
}

/// Lists a file's imports and types for the command line. The result is empty if the file is too
/// large or too deeply nested to parse.
pub fn declarations(source: &str) -> Declarations {
    let found = run_with_stack_size(STACK, || declarations::collect(source));
    found.ok().flatten().unwrap_or_default()
}

fn without_byte_order_mark(source: &str) -> &str {
    source.strip_prefix('\u{feff}').unwrap_or(source)
}

/// Removes a byte order mark, and selects JavaScript for a bundle.
fn normalize(source: &str, language: Language) -> (&str, Language) {
    let source = without_byte_order_mark(source);
    if is_bundle(source) {
        return (source, Language::JavaScript);
    }
    (source, language)
}

fn transpile_with(
    name: &str,
    source: &str,
    language: Language,
    engine_query: Option<usage::Query>,
) -> Result<Transpiled, Vec<Diagnostic>> {
    let (source, language) = normalize(source, language);
    let input = Input {
        source,
        language,
        engine_query,
    };
    let lines = position::LineIndex::new(source);
    let message = match run_with_stack_size(STACK, || pipeline::run(&input, &lines)) {
        Ok(Some(result)) => return result,
        Ok(None) => format!("the compiler failed on `{name}`"),
        Err(error) => format!("cannot start a thread to compile `{name}`: {error}"),
    };
    Err(vec![SpannedError::at(0, message).into_diagnostic(&lines)])
}
