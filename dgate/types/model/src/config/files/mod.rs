//! Inlines file references: a module's `source_file`, and certificates and keys such as a domain's
//! `cert_file`. They are replaced with `source` and `cert` during loading, so no other code needs to
//! handle them.

mod packages;

pub use packages::InstalledPackage;

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use dgate_core::content::{keep_in_project, keep_private};

use super::assets::inline_assets;
use crate::input::diagnostic::{Diagnostic, Span, join};
use crate::input::text;
use crate::input::{Key, Node, Value};
use crate::resource::{MAX_SOURCE, SourceTooLarge, WasmFiles};

/// A field that can be read from a file.
pub(super) struct Field {
    /// The kind, as named in bundles.
    pub(super) list: &'static str,
    /// The pointer of the enclosing map within the resource.
    pub(super) parent: &'static str,
    /// The name of the field that holds the content, such as `source`.
    pub(super) name: &'static str,
    /// The name of the field that holds a path instead, such as `source_file`.
    pub(super) file: &'static str,
    /// Whether one of the two fields is required in that map.
    pub(super) required: bool,
}

pub(super) const FIELDS: [Field; 7] = [
    Field {
        list: "modules",
        parent: "",
        name: "source",
        file: "source_file",
        required: true,
    },
    Field {
        list: "domains",
        parent: "",
        name: "cert",
        file: "cert_file",
        required: false,
    },
    Field {
        list: "domains",
        parent: "",
        name: "key",
        file: "key_file",
        required: false,
    },
    Field {
        list: "domains",
        parent: "/mtls",
        name: "ca_cert",
        file: "ca_cert_file",
        required: true,
    },
    Field {
        list: "services",
        parent: "/tls",
        name: "ca_cert",
        file: "ca_cert_file",
        required: false,
    },
    Field {
        list: "services",
        parent: "/tls",
        name: "client_cert",
        file: "client_cert_file",
        required: false,
    },
    Field {
        list: "services",
        parent: "/tls",
        name: "client_key",
        file: "client_key_file",
        required: false,
    },
];

/// Maps the JSON pointer of each string that a bundle loaded from a file to that file's path.
pub type Files = BTreeMap<String, PathBuf>;

/// Replaces file references with the files' contents. `dir` returns the base directory for a
/// relative path at a given position. Also resolves packages.
///
/// Error pointers are relative to the bundle. An unreadable file is replaced with an empty string
/// to avoid follow-up errors.
pub(super) fn inline(bundle: &mut Node, dir: &dyn Fn(Span) -> PathBuf) -> (Files, Vec<Diagnostic>) {
    let mut files = Files::new();
    let mut errors = packages::inline(bundle, dir, &mut files);
    let Value::Map(lists) = &mut bundle.value else {
        return (files, errors);
    };
    for field in &FIELDS {
        let list = lists.iter_mut().find(|(key, _)| key.text == field.list);
        let Some(Value::List(items)) = list.map(|(_, node)| &mut node.value) else {
            continue;
        };
        for (at, item) in items.iter_mut().enumerate() {
            let Some(map) = item.at_mut(field.parent) else {
                continue;
            };
            let pointer = join(&join("", field.list), &at.to_string()) + field.parent;
            if let Some(file) = field.inline(map, &pointer, dir, &mut errors) {
                // Some sites offer their CA certificate for download.
                if field.name == "ca_cert" {
                    keep_in_project(&file, &dir(map.span));
                } else {
                    keep_private(&file);
                }
                files.insert(join(&pointer, field.name), file);
            }
        }
    }
    errors.extend(inline_wasm(bundle, &mut files));
    super::private_files::keep_users_files_private(bundle, dir);
    errors.extend(super::openapi::inline_in_bundle(bundle, dir, &mut files));
    // Assets come last, because they must not contain the files above.
    errors.extend(inline_assets(bundle, dir, &mut files));
    (files, errors)
}

/// Gives each module that `dgate module build` has written the WebAssembly files beside its source.
fn inline_wasm(bundle: &mut Node, files: &mut Files) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    let Some(Value::List(modules)) = bundle.at_mut("/modules").map(|list| &mut list.value) else {
        return errors;
    };
    for (at, module) in modules.iter_mut().enumerate() {
        let pointer = format!("/modules/{at}/source");
        let (Some(file), Some(source), None) = (
            files.get(&pointer),
            module.get("source"),
            module.get("wasm"),
        ) else {
            continue;
        };
        match WasmFiles::read_beside(file, source.as_str().unwrap_or_default()) {
            Ok((None, _)) => {}
            Ok((Some(wasm), paths)) => {
                module.set(&["wasm"], Node::from_json(&wasm.to_json()));
                for path in paths {
                    keep_private(&path);
                    files.insert(format!("input {}", path.display()), path);
                }
            }
            Err(detail) => errors.push(Diagnostic::new(pointer + "_file", source.span, detail)),
        }
    }
    errors
}

impl Field {
    /// The fields that set the same content in different ways.
    pub(super) fn alternatives(&self) -> Vec<&'static str> {
        let mut names = vec![self.name, self.file];
        if self.list == "modules" {
            names.push("package");
        }
        names
    }

    /// Inlines this field in its enclosing map. Returns the path of the file if one was read.
    fn inline(
        &self,
        item: &mut Node,
        pointer: &str,
        dir: &dyn Fn(Span) -> PathBuf,
        errors: &mut Vec<Diagnostic>,
    ) -> Option<PathBuf> {
        let name = self.name;
        let file = self.file;
        item.retain(|key, node| node.value != Value::Null || key != name && key != file);
        let has_assets = item
            .get("assets")
            .is_some_and(|assets| assets.value != Value::Null);
        let Value::Map(entries) = &mut item.value else {
            return None;
        };
        let has_text = entries.iter().any(|(key, _)| key.text == name);
        let file_index = entries.iter().position(|(key, _)| key.text == file);
        let Some((key, node)) = file_index.map(|at| entries.remove(at)) else {
            if !has_text && self.required {
                let detail = format!("`{name}` or `{file}` is needed");
                if !has_assets {
                    errors.push(Diagnostic::new(join(pointer, name), item.span, detail));
                }
                entries.push(entry(name, Span::NONE, item.span, String::new()));
            }
            return None;
        };
        let mut report = |span, detail: String| {
            errors.push(Diagnostic::new(join(pointer, file), span, detail));
        };
        if has_text {
            report(
                key.span,
                format!("`{file}` and `{name}` are both set: remove one of them"),
            );
            return None;
        }
        let (text, path) = match self.read(&node, dir) {
            Ok((text, path)) => (text, Some(path)),
            Err(detail) => {
                report(node.span, detail);
                (String::new(), None)
            }
        };
        entries.push(entry(name, key.span, node.span, text));
        path
    }

    /// Reads the file that `node` names. Returns its text and its path.
    fn read(
        &self,
        node: &Node,
        dir: &dyn Fn(Span) -> PathBuf,
    ) -> Result<(String, PathBuf), String> {
        let Self { name, file, .. } = self;
        match node.as_str() {
            Some("") | None => Err(format!("`{file}` must be the path of a file")),
            // Detect inline content here, because an I/O error would print a private key as the
            // path.
            Some(text) if text.contains("-----BEGIN") || text.contains('\n') => Err(format!(
                "`{file}` must be the path of a file: use `{name}` for inline content"
            )),
            Some(path) => {
                let dir = dir(node.span);
                // Keeps the path short if the directory is the working directory.
                let path = if dir == Path::new(".") {
                    PathBuf::from(path)
                } else {
                    dir.join(path)
                };
                match read_source(&path) {
                    Ok(text) => Ok((text, path)),
                    Err(error) => Err(format!("{}: {error}", path.display())),
                }
            }
        }
    }
}

fn entry(name: &str, key: Span, span: Span, text: String) -> (Key, Node) {
    let key = Key {
        text: name.to_owned(),
        span: key,
    };
    let value = Value::String(text);
    (key, Node { span, value })
}

/// Reads a module's source or another text file that a resource refers to.
///
/// # Errors
/// Fails if the file is unreadable, larger than [`MAX_SOURCE`], or not valid text. Encoding errors
/// include their position.
pub fn read_source(path: &Path) -> io::Result<String> {
    let invalid = |detail: String| io::Error::new(io::ErrorKind::InvalidData, detail);
    let mut file = std::fs::File::open(path)?;
    let size = file.metadata()?.len();
    let mut bytes = Vec::new();
    // The size of a pipe is unknown, and a file may grow.
    file.by_ref()
        .take(MAX_SOURCE.bytes() + 1)
        .read_to_end(&mut bytes)?;
    let size = size.max(bytes.len() as u64);
    if size > MAX_SOURCE.bytes() {
        return Err(invalid(SourceTooLarge(size).to_string()));
    }
    Ok(text::decode(&bytes)?.into_owned())
}

/// Converts a position within a string value to a position in its file. `start` is where the value
/// begins.
///
/// This only works for strings without escapes: YAML block scalars, TOML multi-line strings, and
/// single-line strings.
pub fn position_in_file(file: &str, start: Span, value: &str, at: Span) -> Option<Span> {
    let file_lines: Vec<&str> = file.lines().collect();
    let first = start.known()?.line - 1;
    // Locate the value's first non-blank line in the file. Its line number and indentation give the
    // offset for every position in a multi-line string.
    let (first_text_line, text) = value
        .lines()
        .enumerate()
        .find(|(_, line)| !line.trim().is_empty())?;
    // A block starts on the line after its `|`, but its reported start may be the first line with
    // text.
    let block = [first + first_text_line, first + first_text_line + 1, first]
        .into_iter()
        .find_map(|line| {
            let indent = file_lines.get(line)?.strip_suffix(text)?;
            let blank = indent.chars().all(char::is_whitespace);
            blank.then(|| (line, indent.chars().count()))
        });
    if let Some((line, indent)) = block {
        let line = (line + at.line).checked_sub(first_text_line)?;
        return Some(Span::new(line, indent + at.col));
    }
    // Otherwise, only a single-line string can be mapped. Skip its opening quote, if any.
    if value.trim_end().lines().count() > 1 {
        return None;
    }
    let rest: String = file_lines.get(first)?.chars().skip(start.col - 1).collect();
    let quote = usize::from(rest.starts_with(['"', '\'']));
    rest.get(quote..)?
        .starts_with(text)
        .then(|| Span::new(start.line, start.col + quote + at.col - 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{Format, parse};

    #[test]
    fn converts_string_positions_to_file_positions() {
        for (file, format, at, found) in [
            (
                "a:\n  source: |\n    one\n    two\n",
                Format::Yaml,
                (2, 3),
                Some((4, 7)),
            ),
            (
                "a:\n  source: |-\n\n    one\n      two\n",
                Format::Yaml,
                (3, 3),
                Some((5, 7)),
            ),
            (
                "a:\n  source: one two\n",
                Format::Yaml,
                (1, 5),
                Some((2, 15)),
            ),
            (
                "a:\n  source: 'one two'\n",
                Format::Yaml,
                (1, 5),
                Some((2, 16)),
            ),
            ("a: { source: \"one\\ntwo\" }\n", Format::Yaml, (2, 1), None),
            (
                "{\"a\": {\"source\": \"one\\ttwo\"}}",
                Format::Json,
                (1, 5),
                None,
            ),
            (
                "[a]\nsource = '''\none\ntwo\n'''\n",
                Format::Toml,
                (2, 3),
                Some((4, 3)),
            ),
        ] {
            let tree = parse(file, format).unwrap();
            let node = tree.at("/a/source").unwrap();
            let placed = position_in_file(
                file,
                node.span,
                node.as_str().unwrap(),
                Span::new(at.0, at.1),
            );
            assert_eq!(placed, found.map(|(l, c)| Span::new(l, c)), "{file}");
        }
    }
}
