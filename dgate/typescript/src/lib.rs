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
//! The files, in the order of their use: `nesting` (required stack size), `literals` (long
//! strings), `parse`, `legality` (unsupported syntax that swc accepts), `scope` (redeclarations),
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
mod literals;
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
pub mod usage;

pub use declarations::Declarations;
use diagnostic::SpannedError;
pub use diagnostic::{Diagnostic, frame};
pub use extents::Extents;
pub use module::{
    DefaultExport, DynamicImport, Export, ExportFrom, Import, ImportKind, Imported, ImportedName,
    Property, Transpiled,
};
pub use outline::Outline;
use pipeline::Input;
pub use position::Position;
pub use source_map::SourceMap;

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
/// Compilation runs on a separate thread, because the required stack size depends on the source,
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

/// Estimates the memory needed to compile a source, in bytes. The estimate is the same on every
/// machine. Used by `dgate-js`.
pub fn memory_to_compile(source: &str) -> u64 {
    let literals = nesting::long_literals(source);
    nesting::estimate_memory(&literals::blank(source, &literals))
}

/// Lists a file's imports and types for the command line. The result is empty if the file is too
/// large or too deeply nested to parse.
pub fn declarations(source: &str) -> Declarations {
    let Some(stack) = nesting::measure(source)
        .ok()
        .and_then(|needed| needed.stack)
    else {
        return Declarations::default();
    };
    let found = run_with_stack_size(stack, || declarations::collect(source));
    found.ok().flatten().unwrap_or_default()
}

fn transpile_with(
    name: &str,
    source: &str,
    language: Language,
    engine_query: Option<usage::Query>,
) -> Result<Transpiled, Vec<Diagnostic>> {
    let source = source.strip_prefix('\u{feff}').unwrap_or(source);
    let language = if is_bundle(source) {
        Language::JavaScript
    } else {
        language
    };
    let original_input = Input {
        name,
        source,
        blanked: source,
        literals: &[],
        language,
        engine_query,
    };
    let literals = nesting::long_literals(source);
    if literals.is_empty() {
        return compile(&original_input);
    }
    let blanked = literals::blank(source, &literals);
    let without_literals = Input {
        blanked: &blanked,
        literals: &literals,
        ..original_input
    };
    // Retry with the original source, in case the scanner misidentified a literal.
    compile(&without_literals).or_else(|errors| compile(&original_input).map_err(|_| errors))
}

/// Compiles a source on a thread whose stack is sized for it.
fn compile(input: &Input<'_>) -> Result<Transpiled, Vec<Diagnostic>> {
    let Input {
        name,
        blanked: source,
        language,
        ..
    } = *input;
    let lines = position::LineIndex::new(input.source);
    let requirements =
        nesting::measure(source).map_err(|error| vec![error.into_diagnostic(&lines)])?;
    let stack = choose_stack(source, language, &requirements)
        .map_err(|errors| diagnostic::into_diagnostics(errors, &lines))?;
    let file_error = |message: String| vec![SpannedError::at(0, message).into_diagnostic(&lines)];
    let panic_error = || {
        // swc's debug assertions fail on an unterminated class.
        if requirements.unclosed {
            let end = source.trim_end().len() as u32;
            vec![SpannedError::at(end, "unexpected end of file").into_diagnostic(&lines)]
        } else {
            file_error(format!("the compiler failed on `{name}`"))
        }
    };

    // A stack sized for individual parts is unsafe for reparsing in another language, whose
    // statement boundaries may differ.
    run_with_stack_size(stack.size, || {
        pipeline::run(input, &lines, stack.fits_whole_source)
    })
    .map_err(|error| {
        file_error(format!(
            "cannot start a thread to compile `{name}`: {error}"
        ))
    })?
    .unwrap_or_else(|| Err(panic_error()))
}

/// The stack of the thread that compiles a source. A large source is split into *parts*, which are
/// runs of top-level statements, so that it needs a smaller stack.
struct Stack {
    size: usize,
    /// False if the size is based only on the source's largest part.
    fits_whole_source: bool,
}

/// Sizes the stack for the largest part if every part of a large source parses separately, and
/// otherwise for the whole source. Fails if the stack would be too large.
fn choose_stack(
    source: &str,
    language: Language,
    requirements: &nesting::Requirements,
) -> Result<Stack, Vec<SpannedError>> {
    // Stays `None` if the parser panics while checking the parts.
    let mut invalid_part = None;
    if let Some(parts) = &requirements.parts {
        let find_invalid = || parse::first_invalid_part(source, &parts.ends, language);
        if let Ok(Some(found)) = run_with_stack_size(parts.stack, find_invalid) {
            if found.is_none() {
                return Ok(Stack {
                    size: parts.stack,
                    fits_whole_source: false,
                });
            }
            invalid_part = found;
        }
    }
    if let Some(size) = requirements.stack {
        return Ok(Stack {
            size,
            fits_whole_source: true,
        });
    }
    if let Some(parts) = &requirements.parts
        && let Some(index) = invalid_part
    {
        let find_errors = || parse::errors_in_part(source, &parts.ends, index, language);
        if let Ok(Some(Some(errors))) =
            run_with_stack_size(parts.stack.saturating_mul(2), find_errors)
        {
            return Err(errors);
        }
    }
    Err(vec![nesting::too_large()])
}

/// Runs `work` on a thread with the given stack size. Returns `None` if it panics.
fn run_with_stack_size<T: Send>(
    size: usize,
    work: impl FnOnce() -> T + Send,
) -> std::io::Result<Option<T>> {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("dgate-typescript".into());
        let thread = builder.stack_size(size).spawn_scoped(scope, work)?;
        Ok(thread.join().ok())
    })
}
