//! Adds the probes of the debugger to compiled code.
//!
//! Probes are insertions without line breaks. [`Extents`](crate::Extents) stores them next to the
//! unchanged code, so stack traces and `Function.prototype.toString` do not show them. With
//! shorter names, `function add(a) { return a + 1; }` runs as:
//!
//! ```js
//! function add(a) {
//!   const frame = enter(MODULE, FUNCTION);
//!   try {
//!     const scope = [SCOPE, (index, ...value) => { /* reads or assigns `a` */ }, outerScope];
//!     frame.probe(SITE, scope); return a + 1;
//!   } catch (error) { frame.threw(error); throw error } finally { frame.leave() }
//! }
//! ```
//!
//! `dgate-js` implements the frames. A scope has a closure instead of a direct `eval`, which was
//! three to eight times slower. `visitor` chooses the insertions, and `bindings` finds the
//! variables of a scope.

mod bindings;
mod visitor;

use crate::position::LineIndex;
use crate::{Position, Transpiled, nesting, parse};

/// The global function that creates a frame from the indices of a module and a function.
pub const ENTER: &str = "$dgate_enter";

/// A position in an original file. Lines and columns start at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The number that [`OriginalFiles`] has given to the file.
    pub file: usize,
    /// The line.
    pub line: u32,
    /// The column, in UTF-16 code units.
    pub column: u32,
}

/// The files that a module's source was made from.
pub trait OriginalFiles: Send {
    /// Maps a position in the module's source. Returns `None` for code that gets no probes, such
    /// as the code of a package.
    fn locate(&mut self, position: Position) -> Option<Location>;

    /// Returns the identifier that starts at a location, unless it is the name of a property.
    fn variable_at(&self, location: Location) -> Option<String>;
}

/// The tables that the numbers in a module's probes refer to.
#[derive(Debug, Default)]
pub struct Probes {
    /// The places where execution can stop.
    pub sites: Vec<Site>,
    /// The names of the functions. A name is empty for an anonymous function or top-level code.
    pub functions: Vec<String>,
    /// The scopes.
    pub scopes: Vec<Scope>,
}

/// A place where execution can stop.
#[derive(Debug)]
pub struct Site {
    /// The start of the statement or expression.
    pub location: Location,
    /// Whether a `catch` clause of the same function receives the exceptions from this place.
    pub is_guarded: bool,
}

/// The variables that a module, function or block declares.
#[derive(Debug)]
pub struct Scope {
    /// `module`, `local`, `block` or `catch`, as in the Chrome DevTools protocol.
    pub kind: &'static str,
    /// The variables, by their index in the scope's closure.
    pub variables: Vec<Variable>,
}

/// A variable, as an original file names it.
#[derive(Debug)]
pub struct Variable {
    /// The name in the original file.
    pub name: String,
    /// The file in which the name is valid. The files of a bundle share one module scope.
    pub file: usize,
    /// The expression for the variable in the compiled code.
    expression: String,
}

/// Adds probes to the `extents` of a module, which identifies itself to [`ENTER`] with `index`.
/// Returns `None` if the code is too large or too deeply nested.
pub fn add(
    transpiled: &mut Transpiled,
    source: &str,
    index: usize,
    files: &mut dyn OriginalFiles,
) -> Option<Probes> {
    let code = &transpiled.whole_code(source);
    let map = transpiled.map.as_ref();
    let visit = || {
        let module = parse::output(code).or_else(|| parse::script(code))?;
        let lines = LineIndex::new(code);
        Some(visitor::visit(&module, index, &lines, map, files))
    };
    let (probes, insertions) = nesting::run_with_stack_size(nesting::STACK, visit).ok()???;
    transpiled.extents.insert(code, insertions);
    Some(probes)
}
