//! Splits the code of a large file that a bundled module loads with `import()`, so that the gateway
//! can compile it.
//!
//! esbuild wraps such a file in one function, and the compiler limits the size of a top-level
//! statement. The variables of the file are declared outside the wrapper. So its statements can
//! continue in a second wrapper, which the first one calls:
//!
//! ```text
//! var init_server = __esm({
//!   "server.js"() {
//!     first(); return __dgate_part1(); } }); var __dgate_part1 = __esm({ "server.js"() {
//!     second();
//!   }
//! });
//! ```
//!
//! Lines change only at their end, so the source map stays valid.

use dgate_typescript::{Language, transpile};

/// The target size of a part, in bytes. The compiler's statement limit is several times higher,
/// even for dense code.
pub(super) const PART_BYTES: usize = 256 * 1024;

/// The markers in esbuild's output for a wrapper's start, each of its statements, and its end.
const WRAPPER_START: &str = " = __esm({\n";
const STATEMENT_INDENT: &str = "\n    ";
const WRAPPER_END: &str = "\n  }\n});\n";

/// Splits each large wrapper in the bundle into a chain of smaller wrappers.
pub(super) fn split_large_wrappers(code: &str) -> String {
    let mut output = String::with_capacity(code.len());
    let mut parts = 0;
    let mut rest = code;
    while let Some((before, wrapper)) = rest.split_once(WRAPPER_START) {
        let (head, body) = wrapper.split_at(wrapper.find('\n').unwrap_or(wrapper.len()));
        output.extend([before, WRAPPER_START, head]);
        rest = body;
        while let Some(end) = find_split_offset(rest) {
            parts += 1;
            let next = format!("__dgate_part{parts}");
            output.push_str(&rest[..end]);
            output += &format!(" return {next}(); }} }}); var {next} = __esm({{{head}");
            rest = &rest[end..];
        }
    }
    output + rest
}

/// Returns the offset at which to split a wrapper's body, or `None` if no split is needed.
///
/// A template literal may contain text that looks like the end of a statement or wrapper, so each
/// candidate is verified by parsing.
fn find_split_offset(body: &str) -> Option<usize> {
    let parses_up_to = |end| transpile("part", &body[..end], Language::JavaScript).is_ok();
    let mut wrapper_ends = body.match_indices(WRAPPER_END).map(|(at, _)| at).peekable();
    let mut min_size = PART_BYTES;
    loop {
        let boundary = statement_boundary(body, min_size)?;
        while let Some(end) = wrapper_ends.next_if(|end| *end < boundary) {
            if parses_up_to(end) {
                return None;
            }
        }
        if parses_up_to(boundary) {
            return Some(boundary);
        }
        min_size = boundary + boundary / 2;
    }
}

/// Finds the first line break at or after `from` that appears to separate two of the wrapper's
/// statements.
fn statement_boundary(body: &str, from: usize) -> Option<usize> {
    let from = (from..body.len()).find(|at| body.is_char_boundary(*at))?;
    let mut line_breaks = body[from..]
        .match_indices(STATEMENT_INDENT)
        .map(|(at, _)| from + at);
    line_breaks.find(|at| {
        let next = &body[at + STATEMENT_INDENT.len()..];
        let continues = next.starts_with([' ', '}', ']', ')']) || next.starts_with("else");
        body[..*at].ends_with([';', '}']) && !continues
    })
}
