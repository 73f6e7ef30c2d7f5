//! Formats module errors with their position, the surrounding source lines and a caret.

use dgate_cli::bundler::original_position;
use dgate_js::Fault;
use dgate_model::StartError;
use dgate_model::config::{ConfigError, Loaded};
use dgate_telemetry::logging::printable;
use dgate_typescript::frame;
use regex::Regex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Matches the source position at the end of a stack frame, as in `at run (orders.ts:7:25)`.
static FRAME_POSITION: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?m)([^\s()]+\.[cm]?[jt]sx?):(\d+):(\d+)\)?$").expect("the regex is valid")
});

/// Module source files, used to resolve stack frames. A frame contains either a module's file name
/// or, for bundled code, a path relative to that file.
#[derive(Clone, Debug, Default)]
pub(in crate::cli) struct SourceFiles {
    files: Vec<PathBuf>,
    /// The file of each module, by the module's name.
    modules: BTreeMap<String, PathBuf>,
    /// The file of the module whose stack trace is being resolved.
    origin: Option<PathBuf>,
}

impl SourceFiles {
    pub(in crate::cli) fn new(files: impl IntoIterator<Item = PathBuf>) -> Self {
        Self {
            files: files.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Lists the files of a configuration, and the modules that are declared in it.
    pub(in crate::cli) fn from_loaded(loaded: &Loaded) -> Self {
        let modules = loaded.files.iter().filter_map(|(pointer, path)| {
            let module = pointer.strip_suffix("/source")?;
            let name = loaded.resources.as_ref()?.at(&format!("{module}/name"))?;
            Some((name.as_str()?.to_owned(), path.clone()))
        });
        Self::new(loaded.files.values().cloned()).with_modules(modules.collect())
    }

    pub(in crate::cli) fn with_modules(self, modules: BTreeMap<String, PathBuf>) -> Self {
        Self { modules, ..self }
    }

    /// Prefers the files around this module, because other folders may have files of the same name.
    pub(in crate::cli) fn for_module(&self, name: &str) -> Self {
        Self {
            origin: self.modules.get(name).cloned(),
            ..self.clone()
        }
    }

    /// Replaces the file names in a stack trace with paths from the working directory, which
    /// terminals and editors can open.
    pub(in crate::cli) fn with_paths(&self, trace: &str) -> String {
        let lines = trace.split_inclusive('\n').map(|line| {
            let is_frame = line.trim_start().starts_with("at ");
            let found = FRAME_POSITION.captures(line).filter(|_| is_frame);
            let name = found.and_then(|found| found.get(1));
            let mut line = line.to_owned();
            if let Some(name) = name
                && let Some(path) = self.file(name.as_str())
            {
                line.replace_range(name.range(), &path.to_string_lossy());
            }
            line
        });
        lines.collect()
    }

    /// Resolves a stack frame's file name.
    fn file(&self, name: &str) -> Option<PathBuf> {
        let beside = |path: &PathBuf| Some(path.with_file_name(name)).filter(|at| at.is_file());
        let module = name
            .rsplit_once('.')
            .and_then(|(stem, _)| self.modules.get(stem));
        let found = self.origin.as_ref().and_then(beside);
        let found = found
            .or_else(|| module.filter(|path| path.is_file()).cloned())
            .or_else(|| self.files.iter().find(|path| path.ends_with(name)).cloned())
            .or_else(|| self.files.iter().find_map(beside))
            .or_else(|| self.with_other_extension(name));
        found.map(|path| shortest_path(&path))
    }

    /// The extension in a frame comes from the module's `type`, so `orders.ts` may stand for
    /// `orders.js` or `orders.mts`.
    fn with_other_extension(&self, name: &str) -> Option<PathBuf> {
        let names = ["js", "mjs", "ts", "mts"].map(|end| Path::new(name).with_extension(end));
        self.files
            .iter()
            .find(|path| names.iter().any(|name| path.ends_with(name)))
            .cloned()
    }

    /// Finds the first stack frame in a known file. Returns its `path:line:column` and a source
    /// excerpt. Frames in npm packages are ignored, because they rarely explain an error.
    pub(in crate::cli) fn locate(&self, trace: &str) -> Option<(String, String)> {
        FRAME_POSITION.captures_iter(trace).find_map(|found| {
            if found[1].contains("node_modules/") {
                return None;
            }
            let path = self.file(&found[1])?;
            let line = found[2].parse().ok()?;
            let column = found[3].parse().ok()?;
            let source_excerpt = source_excerpt(&path, line, column)?;
            Some((
                format!("{}:{line}:{column}", path.display()),
                source_excerpt,
            ))
        })
    }
}

/// Spells a file's path without `..`: relative to the working directory if it lies there, and
/// otherwise absolute.
fn shortest_path(path: &Path) -> PathBuf {
    let relative = || {
        let working_dir = std::env::current_dir().ok()?;
        let folder = working_dir.join(path.parent()?).canonicalize().ok()?;
        let folder = folder.strip_prefix(working_dir).unwrap_or(&folder);
        Some(folder.join(path.file_name()?))
    };
    relative().unwrap_or_else(|| path.to_owned())
}

/// Whether a file is `.env`, `.dev.vars` or one of their variants, which contain secrets.
pub(super) fn is_variables_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(".dev.vars") || name.starts_with(".env")
}

/// Renders a source excerpt with a caret at the given position, unless it could show a secret.
fn source_excerpt(path: &Path, line: u32, column: u32) -> Option<String> {
    if is_variables_file(path) {
        return None;
    }
    let text = dgate_model::config::text::read(path).ok()?;
    // The file may have become shorter in the meantime.
    if line as usize > text.split('\n').count() {
        return None;
    }
    Some(escape_control_chars(&frame(&text, line, column)))
}

/// Escapes control characters in source lines. Tabs are preserved so that the caret stays aligned.
fn escape_control_chars(source_excerpt: &str) -> String {
    let mut text = String::new();
    for part in source_excerpt.split_inclusive(['\n', '\t']) {
        let content = part.trim_end_matches(['\n', '\t']);
        text += &printable(content);
        text += &part[content.len()..];
    }
    text
}

/// Formats an error of a module with its source lines.
pub(in crate::cli) fn fault(file: &Path, source: &str, fault: &Fault) -> String {
    let (file, position) = original_position(file, source, fault.position);
    let Some((line, column)) = position else {
        return format!("{}: {}", file.display(), fault.detail);
    };
    let text = format!("{}:{line}:{column}: {}", file.display(), fault.detail);
    match source_excerpt(&file, line, column) {
        Some(source_excerpt) => format!("{text}\n{source_excerpt}"),
        None => text,
    }
}

/// Formats the errors of a configuration or of modules with their source lines.
pub(in crate::cli) fn report(error: &StartError) -> String {
    let StartError::Config(ConfigError::Invalid { file, problems }) = error else {
        return error.to_string();
    };
    let mut text = Vec::new();
    for problem in problems {
        let single_error = ConfigError::Invalid {
            file: file.clone(),
            problems: vec![problem.clone()],
        };
        // Escape the message, because a module that throws during loading controls it.
        text.push(printable(&single_error.to_string()));
        if let Some(path) = &problem.file
            && let Some(span) = problem.diagnostic.span
            && let Ok(line) = span.line.try_into()
            && let Ok(column) = span.col.try_into()
        {
            text.extend(source_excerpt(path, line, column));
        }
    }
    text.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_file_of_a_frame_with_another_extension() {
        let paths = [
            "shop/a.pem",
            "shop/a.js",
            "shop/b.mjs",
            "shop/c.js",
            "shop/c.ts",
        ];
        let files = SourceFiles::new(paths.map(PathBuf::from));
        for (frame, path) in [
            ("a.ts", "shop/a.js"),
            ("b.js", "shop/b.mjs"),
            ("c.ts", "shop/c.ts"),
        ] {
            assert_eq!(files.file(frame), Some(PathBuf::from(path)));
        }
        assert_eq!(files.file("d.ts"), None);
    }
}
