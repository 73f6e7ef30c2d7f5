//! Describes a built-in module: its source, its native functions and how user code reaches it.
//! `table.rs` lists all built-in modules.

use crate::engine::code::Install;

/// A built-in module.
pub(super) struct Builtin {
    pub(super) name: &'static str,
    /// The path of the source file, relative to `builtins/`.
    pub(super) file: &'static str,
    pub(super) source: &'static str,
    /// Whether the module is compiled and loaded on first use. Optional modules must not have
    /// circular imports.
    pub(super) is_optional: bool,
    pub(super) natives: &'static [Install],
    /// Whether user modules may import this module by name.
    pub(super) is_public: bool,
    /// The name of the Node.js module that this module implements.
    pub(super) node: Option<&'static str>,
    pub(super) globals: &'static [&'static str],
    pub(super) hints: &'static [&'static str],
}

/// Declares a built-in module and embeds its source file.
macro_rules! module {
    ($name:expr, $file:expr) => {
        $crate::builtins::builtin::Builtin::new(
            $name,
            $file,
            include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/builtins/", $file)),
        )
    };
}

/// Declares an optional TypeScript module. `part!("node/path")` declares `dgate:node/path` with the
/// source file `node/path.ts`.
macro_rules! part {
    ($path:literal) => {
        module!(concat!("dgate:", $path), concat!($path, ".ts")).optional()
    };
}

impl Builtin {
    pub(super) const fn new(name: &'static str, file: &'static str, source: &'static str) -> Self {
        Self {
            name,
            file,
            source,
            is_optional: false,
            natives: &[],
            is_public: false,
            node: None,
            globals: &[],
            hints: &[],
        }
    }

    pub(super) const fn optional(self) -> Self {
        Self {
            is_optional: true,
            ..self
        }
    }

    /// Sets the installers of the module's native functions. Optional modules access the functions
    /// through `natives(name)` from `dgate:idl`; other modules import `dgate:native`.
    pub(super) const fn natives(self, natives: &'static [Install]) -> Self {
        Self { natives, ..self }
    }

    pub(super) const fn public(self) -> Self {
        Self {
            is_public: true,
            ..self
        }
    }

    /// Lets user modules import this module as `name` or `node:name`.
    pub(super) const fn node(self, name: &'static str) -> Self {
        Self {
            node: Some(name),
            ..self
        }
    }

    /// Exposes these exports as globals. The first access to one of them loads the module.
    pub(super) const fn globals(self, globals: &'static [&'static str]) -> Self {
        Self { globals, ..self }
    }

    /// Sets the global variables, properties and strings that suggest that user code needs this
    /// module, so that it can be compiled in advance.
    pub(super) const fn hints(self, hints: &'static [&'static str]) -> Self {
        Self { hints, ..self }
    }
}
