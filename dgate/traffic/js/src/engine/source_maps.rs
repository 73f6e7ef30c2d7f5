//! Maps the positions in stack traces from the running JavaScript to the original source, and
//! further to the files of a bundle if the source ends with an inline source map.

use dgate_model::code_store::CodeKey;
use dgate_model::input::source_map::InlineMap;
use dgate_typescript::{Transpiled, is_bundle};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// Maximum number of frames shown per stack.
const MAX_FRAMES: usize = 16;

/// The source maps of the modules in a group, by name without `./`.
pub(crate) struct SourceMaps(pub(crate) HashMap<String, SourceFile>);

/// The source of a module.
pub(crate) struct SourceFile {
    /// `.ts` or `.js`
    pub(crate) extension: &'static str,
    pub(crate) text: Arc<str>,
    /// Distinguishes the versions of the source.
    pub(crate) key: CodeKey,
    pub(crate) transpiled: Arc<Transpiled>,
    /// Number of wrapper lines inserted before the code.
    pub(crate) added_lines: u32,
    pub(crate) inline: Option<Arc<InlineMap>>,
    /// Whether the module reads legacy static properties such as `RegExp.$1`.
    pub(crate) reads_last_match: bool,
    /// Unimplemented members of built-in modules that the module reads through `import * as`.
    pub(crate) missing_members: Vec<String>,
}

impl SourceFile {
    /// Whether the module contains a regular expression literal with this pattern.
    pub(crate) fn has_pattern(&self, pattern: &str) -> bool {
        self.transpiled.usage.patterns.contains(pattern)
    }

    /// Whether the module's code contains this string.
    pub(crate) fn contains(&self, text: &str) -> bool {
        self.transpiled.text(&self.text).contains(text)
    }

    /// Converts a QuickJS position to a position in the transpiled code. The column still starts at
    /// [`first_column`].
    fn position_in_code(&self, row: u32, column: u32) -> Option<(u32, u32)> {
        let line = row.checked_sub(self.added_lines).filter(|line| *line > 0)?;
        let extents = &self.transpiled.extents;
        let gaps = extents.gaps_before(line, column.saturating_sub(first_column(row)));
        Some((line, column - gaps))
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A position in the source that a module's author has written.
#[derive(Clone)]
pub struct SourceLocation {
    /// The module whose source contains the position.
    pub module: String,
    /// The file as stack traces name it.
    pub file: String,
    pub line: u32,
    pub column: u32,
}

/// QuickJS numbers columns from 0 on the first line, and from 1 on all other lines.
fn first_column(row: u32) -> u32 {
    u32::from(row > 1)
}

/// The source file that a stack frame refers to.
#[derive(Clone, Copy)]
pub(crate) enum File<'a> {
    /// The source of the module with this name.
    Module(&'a str),
    /// An input file of a bundle, relative to the bundle's entry point.
    Bundled(&'a str),
}

impl SourceMaps {
    /// Maps a stack trace to source positions and removes frames in built-in modules. Already
    /// mapped frames are unchanged, because modules read and reuse stack traces.
    pub(crate) fn stack(&self, stack: &str) -> String {
        let frames = stack.lines().filter_map(|line| self.map_frame(line));
        frames.take(MAX_FRAMES).collect::<Vec<_>>().join("\n")
    }

    /// The position of the topmost frame in a user module: file, line and column.
    pub(crate) fn first_location<'a>(&'a self, stack: &'a str) -> Option<(File<'a>, (u32, u32))> {
        stack
            .lines()
            .find_map(|line| self.location(split_frame(line)?.1))
    }

    /// Returns the topmost frame outside npm packages, or else the topmost frame. If several
    /// bundles contain the frame's file, `module` is preferred.
    pub(crate) fn own_location(&self, stack: &str, module: &str) -> Option<SourceLocation> {
        let is_in_package = |file: File<'_>| match file {
            File::Bundled(path) => path.split('/').any(|folder| folder == "node_modules"),
            File::Module(_) => false,
        };
        let (file, (line, column)) = stack
            .lines()
            .filter_map(|line| self.location(split_frame(line)?.1))
            .take(MAX_FRAMES)
            .min_by_key(|(file, _)| is_in_package(*file))?;
        let (module, file) = match file {
            File::Module(name) => (name, format!("{name}{}", self.0.get(name)?.extension)),
            File::Bundled(path) => {
                let bundles = self.bundles().filter(|(_, map)| map.has(path));
                let names = bundles.map(|(name, _)| name);
                let name = names.min_by_key(|name| (*name != module, *name))?;
                (name, path.to_owned())
            }
        };
        Some(SourceLocation {
            module: module.to_owned(),
            file,
            line,
            column,
        })
    }

    /// Returns a number that changes with the source of `module`, and with the source that contains
    /// `location`.
    pub(crate) fn source_version(&self, module: &str, location: Option<&SourceLocation>) -> u64 {
        let key = |name: &str| self.0.get(name).map(|source| source.key);
        let imported = location.and_then(|location| key(&location.module));
        hash((key(module), imported))
    }

    /// Returns the source of the function at a QuickJS position. Bytecode omits function sources to
    /// save memory.
    pub(crate) fn function_text(&self, file: &str, row: u32, column: u32) -> Option<String> {
        let source = self.0.get(file.strip_prefix("./")?)?;
        let code = source.transpiled.text(&source.text);
        let (line, column) = source.position_in_code(row, column)?;
        let line_start = match line {
            1 => 0,
            _ => memchr::memchr_iter(b'\n', code.as_bytes()).nth(line as usize - 2)? + 1,
        };
        let offset = line_start + column.checked_sub(first_column(row))? as usize;
        let range = source.transpiled.extents.around(offset)?;
        source.transpiled.code_in(&source.text, range)
    }

    /// Maps a QuickJS position to the original file's name, and the line and column in that file.
    pub(crate) fn original_position(
        &self,
        file: &str,
        row: u32,
        column: u32,
    ) -> Option<(String, (u32, u32))> {
        self.named_location(&format!("{file}:{row}:{column}"))
    }

    /// Like [`Self::location`], with the file's name as stack traces show it.
    fn named_location(&self, text: &str) -> Option<(String, (u32, u32))> {
        let (file, position) = self.location(text)?;
        let name = match file {
            File::Bundled(file) => file.to_owned(),
            File::Module(module) => format!("{module}{}", self.0.get(module)?.extension),
        };
        Some((name, position))
    }

    fn map_frame(&self, line: &str) -> Option<String> {
        let (function, location) = split_frame(line)?;
        let location = match location {
            "native" => location.to_owned(),
            _ => {
                let (file, (row, column)) = self.named_location(location)?;
                format!("{file}:{row}:{column}")
            }
        };
        Some(match function {
            Some(function) => format!("    at {function} ({location})"),
            None => format!("    at {location}"),
        })
    }

    /// Parses a QuickJS location (`./orders:7:25`) or an already mapped one (`orders.ts:12:9`), and
    /// returns the original file and position.
    fn location<'a>(&'a self, text: &'a str) -> Option<(File<'a>, (u32, u32))> {
        let mut parts = text.rsplitn(3, ':');
        let column: u32 = parts.next()?.parse().ok()?;
        let row: u32 = parts.next()?.parse().ok()?;
        let file = parts.next()?;
        let Some(module) = file.strip_prefix("./") else {
            return Some((self.file_of_mapped_frame(file)?, (row, column)));
        };
        let source = self.0.get(module)?;
        let (row, column) = source.position_in_code(row, column)?;
        let map = source.transpiled.map.as_ref();
        let original = map.and_then(|map| map.original(row, column));
        let (row, column) = original.unwrap_or((row, column));
        match source.inline.as_ref().map(|map| map.original(row, column)) {
            Some(Some((file, position))) => Some((File::Bundled(file), position)),
            // Code generated by the bundler has no source file.
            Some(None) if is_bundle(&source.text) => None,
            _ => Some((File::Module(module), (row, column))),
        }
    }

    /// Returns the module whose bundle contains the top frame. Several bundles may contain the same
    /// file, so lower frames break ties. Too slow for the request path.
    pub(crate) fn bundle_for_stack(&self, stack: &str) -> Option<&str> {
        let mut candidates: Vec<_> = self.bundles().collect();
        let frames = stack
            .lines()
            .filter_map(|line| self.location(split_frame(line)?.1));
        for (file, position) in frames.take(MAX_FRAMES) {
            if candidates.len() < 2 {
                break;
            }
            let File::Bundled(file) = file else {
                break;
            };
            let mut remaining = candidates.clone();
            remaining.retain(|(_, map)| map.has_code_at(file, position));
            if remaining.is_empty() {
                break;
            }
            candidates = remaining;
        }
        candidates.into_iter().map(|(name, _)| name).min()
    }

    fn bundles(&self) -> impl Iterator<Item = (&str, &InlineMap)> {
        let all = self.0.iter();
        all.filter_map(|(name, source)| Some((name.as_str(), source.inline.as_deref()?)))
    }

    /// Resolves a file name in a frame that [`Self::stack`] has already mapped.
    fn file_of_mapped_frame<'a>(&self, file: &'a str) -> Option<File<'a>> {
        if self.bundles().any(|(_, map)| map.has(file)) {
            return Some(File::Bundled(file));
        }
        let (module, _) = file.rsplit_once('.')?;
        self.0.contains_key(module).then_some(File::Module(module))
    }
}

/// Splits `at run (./orders:7:25)` or `at ./orders:7:25` into the function and the position.
fn split_frame(line: &str) -> Option<(Option<&str>, &str)> {
    let line = line.trim().strip_prefix("at ")?;
    match line.rsplit_once(" (") {
        Some((function, location)) => Some((Some(function), location.strip_suffix(')')?)),
        None => Some((None, line)),
    }
}
