//! A static analysis that reports how a JavaScript module uses selected property and variable
//! names.
//!
//! The gateway lists the names in a [`Query`], and decides from the resulting [`Usage`] which
//! optional runtime features the module needs.

mod syntax;
mod visitor;

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(crate) use visitor::collect;

/// Selects the names whose uses the compiler reports.
#[derive(Clone, Copy, Debug)]
pub struct Query {
    /// The names of properties and variables to report.
    pub names: &'static [&'static str],
    /// Selects the global variables, property names and string literals for [`Usage::mentions`].
    pub is_mention: fn(&str) -> bool,
}

/// The result of a [`Query`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The distinct uses of the requested names.
    pub uses: BTreeSet<Use>,
    /// The string literals in the arguments of `Symbol.for`.
    pub symbols: BTreeSet<String>,
    /// The names that [`Query::is_mention`] has selected.
    pub mentions: BTreeSet<String>,
    /// The patterns of the regular expression literals.
    pub patterns: BTreeSet<String>,
    /// The exports that the module reads through `import * as`.
    pub namespace_members: BTreeSet<NamespaceMember>,
}

/// `alias.name` after `import * as alias from "specifier"`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NamespaceMember {
    /// The imported module.
    pub specifier: String,
    /// The name of the export.
    pub name: String,
}

/// One use of a name. An expression can have several: `a.name ??= 1` is a test and an assignment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Use {
    /// One of [`Query::names`].
    pub name: String,
    /// The object or scope that the name belongs to.
    pub owner: Owner,
    /// For a property, the name of its object: `b` in `a.b.name`. Empty if the object has none.
    pub object: String,
    /// The operation performed on the name.
    pub action: Action,
}

/// The object or scope that a name belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Owner {
    /// Any object.
    Object,
    /// The global scope.
    GlobalScope,
    /// A scope within the module.
    LocalScope,
    /// The name occurs as a string literal, which may be used as a computed key.
    Literal,
}

/// An operation on a property or variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Action {
    /// Checks whether there is a value, as in `if (a.name)`, `a.name ?? b` or `"name" in a`.
    Test,
    /// `a.name = b`
    Assign,
    /// A call with this number of arguments. A spread counts as `usize::MAX`.
    Call(usize),
    /// `a.name[b]`
    Index,
    /// `b(a.name)`
    Pass,
    /// `class extends name {}`
    Extend,
    /// Defines a member of a class or of an object literal.
    Define,
    /// Any other use of the value, including destructuring.
    Read,
}
