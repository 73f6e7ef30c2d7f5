//! Finds a bundle's WebAssembly files, which stay outside its source.
//!
//! esbuild leaves each import of a `.wasm` file in the bundle, and this module replaces it with a
//! call of the built-in module `wasm:files`. A file that a script only names in a string is attached
//! too, for `fs` and `fetch`.

use super::esbuild::{COPY_PREFIX, Esbuild, EsbuildError};
use super::graph::{Graph, package};
use super::wasm_names::{EXTENSION, base_name, named_files, named_paths};
use dgate_model::input::source_map::COMMENT;
use dgate_model::resource::{WASM_FILES_IMPORT, WasmFiles};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The bundle's name for `wasm:files`. `missing/fs.js` uses it too.
const FILES: &str = "__dgate_wasm";

/// The bundle's function that returns the scripts which a file imports.
const SCRIPTS: &str = "__dgate_wasm_scripts";

/// The files of one bundle.
#[derive(Default)]
pub(super) struct BundledWasm {
    pub(super) files: WasmFiles,
    /// Where each of `files` was read.
    pub(super) paths: BTreeMap<String, PathBuf>,
}

/// A file that a script imports or names.
struct Found {
    /// Relative to the entry's folder.
    path: String,
    hash: String,
}

impl Found {
    fn base_name(&self) -> &str {
        base_name(&self.path)
    }

    /// The line that imports the file as a `WebAssembly.Module`.
    fn import_line(&self) -> String {
        let specifier = match self.path.rsplit_once("node_modules/") {
            Some((_, in_package)) if package(&self.path).is_some() => in_package.to_owned(),
            _ => format!("./{}", self.path),
        };
        format!("import wasm from \"{specifier}\"")
    }
}

/// An import in esbuild's output.
struct Import {
    range: Range<usize>,
    /// The name of esbuild's copy.
    copy: String,
    form: Form,
}

enum Form {
    /// `module` is the default import. `instance` is a name or a pattern for the exports.
    Statement {
        module: Option<String>,
        instance: Option<String>,
    },
    Dynamic,
    Require,
}

fn find_imports(code: &str) -> Result<Vec<Import>, String> {
    let start_of_path = format!("\"{COPY_PREFIX}/");
    let mut imports = Vec::new();
    for (at, _) in code.match_indices(&start_of_path) {
        let (before, quoted) = code.split_at(at);
        let path = quoted[1..].split('"').next().unwrap_or_default();
        let copy = base_name(path).split(['?', '#']).next().unwrap_or_default();
        let after = at + path.len() + 2;
        let end_at = |end: char| code[after..].find(end).map_or(after, |at| after + at + 1);
        let call = |name: &str| before.trim_end().strip_suffix(name).map(str::len);
        let (range, form) = if let Some(start) = call("import(") {
            (start..end_at(')'), Form::Dynamic)
        } else if let Some(start) = call("__require(") {
            (start..end_at(')'), Form::Require)
        } else {
            let start = before.rfind("\nimport ").map_or(0, |at| at + 1);
            let form = parse_statement(&before[start..]).ok_or(
                "a .wasm file cannot be re-exported directly: write `import wasm from \"./file.wasm\"`, and export that",
            )?;
            (start..end_at(';'), form)
        };
        let copy = copy.to_owned();
        imports.push(Import { range, copy, form });
    }
    Ok(imports)
}

/// Parses an import statement up to its path.
fn parse_statement(text: &str) -> Option<Form> {
    let clause = text
        .strip_prefix("import ")
        .filter(|_| !text.contains(';'))?;
    let clause = clause.strip_suffix(" from ").unwrap_or(clause);
    let (default, rest) = clause.split_at(clause.find(['*', '{']).unwrap_or(clause.len()));
    let default = default.trim_end_matches([',', ' ']);
    let mut module = (!default.is_empty()).then(|| default.to_owned());
    let mut instance = rest.strip_prefix("* as ").map(str::to_owned);
    if let Some(list) = rest.strip_prefix('{') {
        let mut fields = Vec::new();
        for item in list.trim_end_matches('}').split(',').map(str::trim) {
            match item.rsplit_once(" as ").unwrap_or((item, item)) {
                ("", _) => {}
                ("default", local) => module = Some(local.to_owned()),
                (name, local) => fields.push(format!("{name}: {local}")),
            }
        }
        instance = (!fields.is_empty()).then(|| format!("{{ {} }}", fields.join(", ")));
    }
    Some(Form::Statement { module, instance })
}

impl BundledWasm {
    /// Returns the code of esbuild's last build, with its WebAssembly imports replaced. This may
    /// build again, and then replaces `graph`.
    pub(super) fn link(
        &mut self,
        esbuild: &Esbuild,
        entry_source: &str,
        graph: &mut Graph,
    ) -> Result<String, Vec<EsbuildError>> {
        let failed = |text: String| {
            vec![EsbuildError {
                text,
                ..EsbuildError::default()
            }]
        };
        let mut code = esbuild.code(graph)?;
        if !code.contains(EXTENSION) {
            return Ok(code);
        }
        let root = &esbuild.root;
        let mut imported = self.read_imported(root, graph).map_err(failed)?;
        let scripts = self.scripts_of_instances(root, &code, graph, &imported);
        if let Some(scripts) = scripts.map_err(failed)? {
            *graph = esbuild.build_with_script(&scripts)?;
            code = esbuild.code(graph)?;
            imported = self.read_imported(root, graph).map_err(failed)?;
        }
        let named = self.read_named(root, entry_source, graph, &code);
        self.add_files(root, &named.map_err(failed)?, &imported)
            .map_err(failed)?;
        self.replace_imports(&code, &imported).map_err(failed)
    }

    fn read(&mut self, root: &Path, path: &str) -> Result<Found, String> {
        Ok(Found {
            hash: self.files.read_content(&root.join(path))?,
            path: path.to_owned(),
        })
    }

    /// Returns the imported files by the name of their copy.
    fn read_imported(
        &mut self,
        root: &Path,
        graph: &Graph,
    ) -> Result<BTreeMap<String, Found>, String> {
        let mut imported = BTreeMap::new();
        for (output, input) in graph.copied_files(EXTENSION) {
            let end = input.rfind(EXTENSION).map_or(0, |at| at + EXTENSION.len());
            imported.insert(
                base_name(output).to_owned(),
                self.read(root, &input[..end])?,
            );
        }
        Ok(imported)
    }

    /// Returns the files that the bundled scripts name in code that esbuild has kept.
    fn read_named(
        &mut self,
        root: &Path,
        entry_source: &str,
        graph: &Graph,
        code: &str,
    ) -> Result<Vec<Found>, String> {
        let names = named_paths(code).map(base_name);
        let names: BTreeSet<_> = names.filter(|n| !n.starts_with(COPY_PREFIX)).collect();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut paths = BTreeSet::new();
        for script in graph.used_inputs() {
            let text = if Some(script) == graph.entry() {
                entry_source.to_owned()
            } else {
                std::fs::read_to_string(root.join(script)).unwrap_or_default()
            };
            let folder = script.strip_suffix(base_name(script)).unwrap_or_default();
            let absolute = root.join(folder);
            let files = named_files(&absolute, &text);
            let files = files.filter(|file| names.contains(base_name(file)));
            paths.extend(files.map(|file| format!("{folder}{}", file.trim_start_matches("./"))));
        }
        paths.iter().map(|path| self.read(root, path)).collect()
    }

    /// Returns a script that defines [`SCRIPTS`], if the code needs it. Without it, esbuild would
    /// drop the functions that only WebAssembly calls.
    fn scripts_of_instances(
        &self,
        root: &Path,
        code: &str,
        graph: &Graph,
        imported: &BTreeMap<String, Found>,
    ) -> Result<Option<String>, String> {
        let mut copies = BTreeSet::new();
        for import in find_imports(code)? {
            if let Form::Statement {
                instance: Some(_), ..
            } = import.form
            {
                copies.insert(import.copy);
            }
        }
        let mut statements = Vec::new();
        let mut cases = String::new();
        for file in copies.iter().filter_map(|copy| imported.get(copy)) {
            let bytes = self.files.contents.get(&file.hash);
            let bytes: &[u8] = bytes.map_or(&[], |bytes| bytes);
            // esbuild merges equal files, so their importers would share an instance.
            let is_equal = |path: &&str| {
                path.ends_with(EXTENSION)
                    && *path != file.path
                    && std::fs::read(root.join(path)).is_ok_and(|other| other == bytes)
            };
            if let Some(other) = graph.inputs().find(is_equal) {
                return Err(format!(
                    "{} and {other} are equal, so they cannot have separate instances: import only one, for example after `npm dedupe`",
                    file.path
                ));
            }
            let specifiers = dgate_js::wasm_import_specifiers(bytes);
            let mut fields = String::new();
            for specifier in specifiers.map_err(|error| format!("{}: {error}", file.path))? {
                if !specifier.starts_with('.') {
                    return Err(format!(
                        "{} imports `{specifier}`, which is not a relative path: write `{}`, and pass its imports to `WebAssembly.instantiate`",
                        file.path,
                        file.import_line()
                    ));
                }
                let script = root.join(&file.path).with_file_name("").join(&specifier);
                let name = format!("script{}", statements.len());
                let path = json!(script.to_string_lossy());
                statements.push(format!("import * as {name} from {path};\n"));
                fields += &format!("{}: {name}, ", json!(specifier));
            }
            cases += &format!(
                "  if (hash === \"{}\") return {SCRIPTS}[hash] ??= {{ {fields}}};\n",
                file.hash
            );
        }
        // Reading a property counts as a side effect, so esbuild keeps the function.
        let definition = format!("function {SCRIPTS}(hash) {{\n{cases}}}\n{SCRIPTS}.length;\n");
        Ok((!cases.is_empty()).then(|| statements.concat() + &definition))
    }

    /// Gives each file its name. A named file needs its base name, and an imported one can take any.
    fn add_files(
        &mut self,
        root: &Path,
        named: &[Found],
        imported: &BTreeMap<String, Found>,
    ) -> Result<(), String> {
        let named = named.iter().map(|file| (file, true));
        for (file, needs_base_name) in named.chain(imported.values().map(|file| (file, false))) {
            let mut name = file.base_name().to_owned();
            let taken = self.files.files.get(&name);
            if taken.is_some_and(|hash| *hash != file.hash) {
                if needs_base_name {
                    return Err(format!(
                        "scripts read different files named {name}: write `{}`, and pass that module to the script",
                        file.import_line()
                    ));
                }
                name = format!("{}-{name}", &file.hash[..8]);
            }
            self.paths.insert(name.clone(), root.join(&file.path));
            self.files.files.insert(name, file.hash.clone());
        }
        Ok(())
    }

    /// Each replacement has as many lines as its import, so the source map stays valid.
    fn replace_imports(
        &self,
        code: &str,
        imported: &BTreeMap<String, Found>,
    ) -> Result<String, String> {
        if self.files.files.is_empty() {
            return Ok(code.to_owned());
        }
        let mut output = String::with_capacity(code.len());
        let mut trailer = format!("import * as {FILES} from \"{WASM_FILES_IMPORT}\";\n");
        let mut copied = 0;
        for Import { range, copy, form } in find_imports(code)? {
            let Some(file) = imported.get(&copy) else {
                continue;
            };
            let hash = &file.hash;
            let arguments = format!("{}, \"{hash}\"", json!(file.base_name()));
            let get_module = format!("{FILES}.module({arguments})");
            output += &code[copied..range.start];
            if !matches!(form, Form::Statement { .. }) {
                // An invalid file must reject the change, even if only a request imports it.
                trailer += &format!("{get_module};\n");
            }
            match form {
                Form::Dynamic => output += &format!("Promise.resolve({{ default: {get_module} }})"),
                Form::Require => output += &get_module,
                Form::Statement { module, instance } => {
                    if let Some(name) = module {
                        output += &format!("var {name} = {get_module};");
                    }
                    if let Some(pattern) = instance {
                        let scripts = format!("{SCRIPTS}(\"{hash}\")");
                        output +=
                            &format!("var {pattern} = {FILES}.instance({arguments}, {scripts});");
                    }
                }
            }
            output.extend(code[range.clone()].matches('\n'));
            copied = range.end;
        }
        output += &code[copied..];
        output.insert_str(output.rfind(COMMENT).unwrap_or(output.len()), &trailer);
        Ok(output)
    }
}

/// Reads the files of a cached bundle again.
pub(super) fn read_files(paths: &BTreeMap<String, PathBuf>) -> Result<Option<WasmFiles>, String> {
    let mut wasm = WasmFiles::default();
    for (name, path) in paths {
        let hash = wasm.read_content(path)?;
        wasm.files.insert(name.clone(), hash);
    }
    Ok((!paths.is_empty()).then_some(wasm))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separates_the_default_import_from_the_exports_of_the_instance() {
        for (statement, expected_module, expected_instance) in [
            ("import ", None, None),
            ("import a from ", Some("a"), None),
            ("import a, * as b from ", Some("a"), Some("b")),
            ("import { default as a } from ", Some("a"), None),
            (
                "import {\n  a,\n  b as c\n} from ",
                None,
                Some("{ a: a, b: c }"),
            ),
        ] {
            let Some(Form::Statement { module, instance }) = parse_statement(statement) else {
                panic!("{statement}");
            };
            assert_eq!(module.as_deref(), expected_module);
            assert_eq!(instance.as_deref(), expected_instance);
        }
        assert!(parse_statement("import a from \"b\";\nexport * from ").is_none());
    }
}
