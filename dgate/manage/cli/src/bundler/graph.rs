//! A bundle's import graph, parsed from esbuild's metafile. Paths are relative to the entry's
//! folder.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The metafile of a build with one entry point.
#[derive(Deserialize)]
pub(super) struct Graph {
    inputs: BTreeMap<String, Input>,
    outputs: BTreeMap<String, Output>,
}

#[derive(Deserialize)]
struct Input {
    imports: Vec<Import>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Output {
    entry_point: Option<String>,
    imports: Vec<Import>,
    inputs: BTreeMap<String, OutputInput>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OutputInput {
    bytes_in_output: u64,
}

#[derive(Deserialize)]
struct Import {
    path: String,
    kind: String,
    /// The specifier, if it differs from `path`.
    original: Option<String>,
}

pub(super) struct ResolvedImport<'a> {
    pub(super) importer: &'a str,
    pub(super) specifier: &'a str,
    /// The imported file, or the specifier of an external import.
    pub(super) target: &'a str,
}

impl Graph {
    pub(super) fn entry(&self) -> Option<&str> {
        let mut outputs = self.outputs.values();
        outputs.find_map(|output| output.entry_point.as_deref())
    }

    /// All inputs except the entry.
    pub(super) fn inputs(&self) -> impl Iterator<Item = &str> {
        let all = self.inputs.keys().map(String::as_str);
        all.filter(|input| Some(*input) != self.entry())
    }

    /// A file that esbuild has written to a separate stylesheet, which the bundle lacks.
    pub(super) fn stylesheet(&self) -> Option<&str> {
        let mut outputs = self.outputs.iter();
        let (_, output) = outputs.find(|(path, _)| path.ends_with("/out.css"))?;
        output.inputs.keys().next().map(String::as_str)
    }

    /// The output and the input of each file with this extension that esbuild has copied.
    pub(super) fn copied_files(&self, extension: &str) -> impl Iterator<Item = (&str, &str)> {
        let outputs = self.outputs.iter();
        let copies = outputs.filter(move |(path, _)| path.ends_with(extension));
        copies.filter_map(|(path, output)| Some((&**path, &**output.inputs.keys().next()?)))
    }

    /// Each import, including external ones.
    pub(super) fn imports(&self) -> impl Iterator<Item = ResolvedImport<'_>> {
        self.inputs.iter().flat_map(|(file, input)| {
            input.imports.iter().map(move |import| ResolvedImport {
                importer: file,
                specifier: import.original.as_deref().unwrap_or(&import.path),
                target: &import.path,
            })
        })
    }

    pub(super) fn has_input(&self, file: &str) -> bool {
        self.inputs.contains_key(file)
    }

    /// Whether a file imports this built-in module.
    pub(super) fn has_import(&self, file: &str, module: &str) -> bool {
        let mut imports = self.inputs.get(file).into_iter().flat_map(|i| &i.imports);
        imports.any(|import| import.path == module)
    }

    /// Returns the number of bytes each input contributes to the bundle, which is zero for unused
    /// inputs.
    fn input_sizes(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.outputs.values().flat_map(|output| &output.inputs);
        all.map(|(file, input)| (file.as_str(), input.bytes_in_output))
    }

    /// The inputs that contribute code to the bundle.
    pub(super) fn used_inputs(&self) -> impl Iterator<Item = &str> {
        let used = self.input_sizes().filter(|(_, bytes)| *bytes > 0);
        used.map(|(file, _)| file)
    }

    /// File and specifier of each `import` statement that runs when the bundle is loaded.
    pub(super) fn static_imports(&self) -> BTreeSet<(&str, &str)> {
        let used_files: BTreeSet<_> = self.used_inputs().collect();
        let mut found = BTreeSet::new();
        let mut visited = BTreeSet::new();
        let mut stack = Vec::from_iter(self.entry());
        while let Some(file) = stack.pop() {
            if !visited.insert(file) {
                continue;
            }
            let Some(input) = self.inputs.get(file) else {
                continue;
            };
            for import in &input.imports {
                if import.kind != "import-statement" {
                    continue;
                }
                stack.push(&import.path);
                if used_files.contains(file) {
                    found.insert((file, import.original.as_deref().unwrap_or(&import.path)));
                }
            }
        }
        found
    }

    /// Whether a file has an `import` statement with this specifier.
    pub(super) fn has_import_statement(&self, file: &str, specifier: &str) -> bool {
        let mut imports = self.inputs.get(file).into_iter().flat_map(|i| &i.imports);
        imports.any(|import| {
            import.kind == "import-statement" && import.original.as_deref() == Some(specifier)
        })
    }

    /// Returns the specifiers of the `require` calls that remain in the bundle.
    pub(super) fn required(&self) -> BTreeSet<&str> {
        let all = self.outputs.values().flat_map(|output| &output.imports);
        let calls = all.filter(|import| import.kind == "require-call");
        calls.map(|import| import.path.as_str()).collect()
    }

    /// Returns the bundled size of each package and standalone file, largest first.
    pub(super) fn by_size(&self) -> Vec<(&str, u64)> {
        let mut sizes: BTreeMap<&str, u64> = BTreeMap::new();
        for (file, bytes) in self.input_sizes() {
            *sizes.entry(package(file).unwrap_or(file)).or_default() += bytes;
        }
        let mut sizes = Vec::from_iter(sizes);
        sizes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        sizes
    }
}

/// The package that contains a file.
pub(super) fn package(file: &str) -> Option<&str> {
    let (_, package_path) = file.rsplit_once("node_modules/")?;
    let mut ends = package_path.match_indices('/');
    if package_path.starts_with('@') {
        // The first slash ends the scope.
        ends.next();
    }
    let (end, _) = ends.next()?;
    Some(&package_path[..end])
}

#[cfg(test)]
mod tests {
    use super::package;

    #[test]
    fn finds_the_innermost_package() {
        assert_eq!(package("../node_modules/a/lib/x.js"), Some("a"));
        assert_eq!(
            package("node_modules/a/node_modules/@b/c/x.js"),
            Some("@b/c")
        );
        assert_eq!(package("lib/x.ts"), None);
    }
}
