//! Refuses code that would exhaust the compiler, which cannot be interrupted. It tracks each local
//! variable in each block, so a small file can need gigabytes.

use crate::Error;
use wasmparser::{BinaryReaderError, FunctionBody, Operator, Parser, Payload};

/// The limit on a function's local variables times its blocks. Each takes about four bytes.
const MAX_PER_FUNCTION: u64 = 100_000_000;

/// The limit on the sum over all functions, which bounds the time.
const MAX_PER_MODULE: u64 = 2_000_000_000;

/// Checks valid WebAssembly.
pub(crate) fn check(bytes: &[u8]) -> Result<(), Error> {
    let found = find_excess(bytes);
    match found.map_err(|error| Error::Compile(format!("invalid WebAssembly: {error}")))? {
        None => Ok(()),
        Some(offset) => Err(Error::Compile(format!(
            "the WebAssembly is too complex at byte {offset}: local variables times blocks may be {MAX_PER_FUNCTION} for a function, and {MAX_PER_MODULE} for all: optimize it with wasm-opt"
        ))),
    }
}

/// Returns the position of the first function that exceeds a limit.
fn find_excess(bytes: &[u8]) -> Result<Option<u64>, BinaryReaderError> {
    let mut most_parameters = 0;
    let mut total = 0;
    for payload in Parser::new(0).parse_all(bytes) {
        match payload? {
            Payload::TypeSection(types) => {
                for signature in types.into_iter_err_on_gc_types() {
                    most_parameters = most_parameters.max(signature?.params().len() as u64);
                }
            }
            Payload::CodeSectionEntry(body) => {
                let complexity = locals_times_blocks(&body, most_parameters)?;
                total += complexity;
                if complexity > MAX_PER_FUNCTION || total > MAX_PER_MODULE {
                    return Ok(Some(body.range().start));
                }
            }
            _ => {}
        }
    }
    Ok(None)
}

fn locals_times_blocks(body: &FunctionBody<'_>, parameters: u64) -> Result<u64, BinaryReaderError> {
    let mut locals = parameters;
    for declaration in body.get_locals_reader()? {
        locals += u64::from(declaration?.0);
    }
    let mut blocks = 0;
    for operator in body.get_operators_reader()? {
        blocks += u64::from(matches!(
            operator?,
            Operator::Block { .. }
                | Operator::Loop { .. }
                | Operator::If { .. }
                | Operator::BrIf { .. }
        ));
    }
    Ok(locals * blocks)
}
