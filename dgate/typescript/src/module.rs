//! The result of a compilation: the code with its imports and exports.

use crate::{Position, SourceMap, names, without_byte_order_mark};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A module compiled to JavaScript.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transpiled {
    /// The JavaScript code. Without a `map`, [`transpile_for_engine`](crate::transpile_for_engine)
    /// leaves it empty, so that the gateway holds no second copy of a bundle: use
    /// [`code_in`](Self::code_in).
    pub code: String,
    /// Maps positions back to the source. `None` if the code has the positions of the source.
    pub map: Option<SourceMap>,
    /// The sorted byte ranges of the source that are spaces in the code.
    pub(crate) blanks: Vec<Range<u32>>,
    /// All static imports in the order of the source: `import`, `export … from` and `export *`.
    /// Type-only and unused TypeScript imports are omitted.
    pub imports: Vec<Import>,
    /// The module's exports, excluding names re-exported by an [`ImportKind::Star`].
    pub exports: Vec<Export>,
    /// The value of `export default`, if there is one.
    pub default_export: Option<DefaultExport>,
    /// Every `import(…)` expression.
    pub dynamic_imports: Vec<DynamicImport>,
    /// The top-level functions, or an empty list for a bundle. Used by `dgate-js`.
    pub functions: Vec<crate::Outline>,
    /// Whether the source is a non-strict script that uses `addEventListener`. Used by `dgate-js`.
    pub is_script: bool,
    /// The ranges of the functions and classes in `code`. Used by `dgate-js`.
    pub extents: crate::Extents,
    /// The result of the usage analysis. Used by `dgate-js`.
    pub usage: crate::usage::Usage,
}

impl Transpiled {
    /// Finds an export by name. Names re-exported by an [`ImportKind::Star`] are not searched.
    #[must_use]
    pub fn export(&self, name: &str) -> Option<&Export> {
        self.exports.iter().find(|export| export.name == name)
    }

    /// Returns the text that the positions of the code refer to, without copying it.
    #[must_use]
    pub fn text<'a>(&'a self, source: &'a str) -> &'a str {
        match self.map {
            Some(_) => &self.code,
            None => without_byte_order_mark(source),
        }
    }

    /// Returns the code in a byte range of the [`text`](Self::text).
    #[must_use]
    pub fn code_in(&self, source: &str, range: Range<usize>) -> Option<String> {
        names::with_blanks(self.text(source), range, &self.blanks)
    }

    /// Returns all of the code.
    #[must_use]
    pub fn whole_code(&self, source: &str) -> String {
        let range = 0..self.text(source).len();
        self.code_in(source, range).unwrap_or_default()
    }
}

/// A static import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Import {
    /// The module specifier, without its quotes.
    pub specifier: String,
    /// The position of the specifier's opening quote.
    pub position: Position,
    /// The kind of statement.
    pub kind: ImportKind,
    /// The imported names. Empty for `import "x"`, `import {} from "x"` and `export *`.
    pub names: Vec<ImportedName>,
}

/// The kind of statement that produced an [`Import`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ImportKind {
    /// An `import …` statement.
    Import,
    /// `export { … } from` or `export * as name from`. The names are also in `exports`.
    Reexport,
    /// An `export * from` statement, which re-exports every name except `default`.
    Star,
}

/// An imported name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImportedName {
    /// The export that is requested from the imported module.
    pub imported: Imported,
    /// The name in this module: the binding of an `import`, or the exported name.
    pub local: String,
    /// The source position of the imported name.
    pub position: Position,
}

/// The export that an [`ImportedName`] refers to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Imported {
    /// An export by name. The default export is `default`.
    Name(String),
    /// The namespace object, `* as`. It requires no particular export.
    Namespace,
}

/// An exported name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Export {
    /// The exported name, which may be `default`.
    pub name: String,
    /// The position of the name or of its declaration.
    pub position: Position,
    /// Whether the value is defined locally or re-exported from another module.
    pub from: ExportFrom,
}

/// The origin of an [`Export`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ExportFrom {
    /// A binding or an expression of this module.
    Local,
    /// A re-export, as in `export { imported as … } from "specifier"`.
    Module {
        /// The specifier of the other module, as written.
        specifier: String,
        /// The export's name in the module that it comes from.
        imported: Imported,
    },
}

/// The value of a default export, as far as it can be determined from the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DefaultExport {
    /// An object literal, or a top-level `const` initialized with one.
    Object {
        /// The object's properties, including methods, getters and shorthand properties.
        properties: Vec<Property>,
        /// Whether the object may have additional properties from a spread or a computed key.
        open: bool,
    },
    /// A function or an arrow function.
    Function,
    /// A class.
    Class,
    /// A value that is not an object literal, function or class.
    Other,
}

/// A property of a [`DefaultExport::Object`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Property {
    /// The property's name.
    pub name: String,
    /// The position of the name.
    pub position: Position,
}

/// An `import(…)` expression.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DynamicImport {
    /// The module specifier, if it is a string literal or a template literal without substitutions.
    pub specifier: Option<String>,
    /// The position of the `import()` argument, or of the call itself if it has no argument.
    pub position: Position,
}
