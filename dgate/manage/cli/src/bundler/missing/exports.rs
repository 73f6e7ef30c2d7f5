//! Stubs named imports that DGate's Node built-in modules do not export. A single missing export
//! would otherwise make the engine reject the whole bundle.
//!
//! In `import { format, parseArgs } from "util";`, `parseArgs` is blanked out and a throwing
//! function of that name is appended to the same line. No other code moves, so the source map stays
//! valid.

use crate::bundler::graph::Graph;
use crate::bundler::imports::is_node;
use serde_json::Value;
use std::collections::BTreeSet;

/// Changes the imports of the files that `allows_stubs` accepts, and adds names such as
/// `util.parseArgs` to `missing_exports`.
pub(super) fn replace(
    code: &str,
    graph: &Graph,
    allows_stubs: &dyn Fn(&str) -> bool,
    missing_exports: &mut BTreeSet<String>,
) -> String {
    let mut output = String::with_capacity(code.len());
    // esbuild precedes each input's code with a comment containing its path.
    let mut file = "";
    let mut rest = code;
    while let Some(line) = rest.split_inclusive('\n').next() {
        if let Some(path) = line.strip_prefix("// ").map(str::trim_end)
            && graph.has_input(path)
        {
            file = path;
        }
        // A template literal may contain text that looks like an import, so confirm it against the
        // graph.
        if let Some(import) = NamedImport::parse(rest)
            && is_node(import.module)
            && allows_stubs(file)
            && graph.has_import(file, import.module)
        {
            output.push_str(&import.without_missing_names(missing_exports));
            rest = import.rest;
            continue;
        }
        output.push_str(line);
        rest = &rest[line.len()..];
    }
    output
}

/// A statement `import { … } from "…";` as esbuild prints it, on one line or on several.
struct NamedImport<'a> {
    /// The text between `import` and the brace, such as a default import.
    before: &'a str,
    names: &'a str,
    module: &'a str,
    /// The code after the statement.
    rest: &'a str,
}

impl<'a> NamedImport<'a> {
    fn parse(code: &'a str) -> Option<Self> {
        let code = code.strip_prefix("import ")?;
        let (before, code) = code.split_at(code.find(['{', '\n'])?);
        let (names, code) = code.strip_prefix('{')?.split_once('}')?;
        let (module, code) = code.strip_prefix(" from \"")?.split_once('"')?;
        Some(Self {
            before,
            names,
            module,
            rest: code.strip_prefix(';')?,
        })
    }

    fn without_missing_names(&self, missing_exports: &mut BTreeSet<String>) -> String {
        let Self { before, module, .. } = self;
        let mut names = String::new();
        let mut functions = String::new();
        for item in self.names.split_inclusive(',') {
            let name = item.trim_end_matches(',').trim();
            let (exported, local) = name.split_once(" as ").unwrap_or((name, name));
            if name.is_empty() || !dgate_js::lacks_export(module, exported) {
                names.push_str(item);
                continue;
            }
            names.extend(item.chars().map(|c| if c == '\n' { c } else { ' ' }));
            let path = format!("{}.{exported}", module.trim_start_matches("node:"));
            let message = Value::from(format!(
                "{path} cannot be used: DGate lacks this part of the Node module `{module}`"
            ));
            // Use a function declaration, because it is hoisted like the import that it replaces.
            functions += &format!(" function {local}() {{ throw new Error({message}); }}");
            missing_exports.insert(path);
        }
        format!("import {before}{{{names}}} from \"{module}\";{functions}")
    }
}
