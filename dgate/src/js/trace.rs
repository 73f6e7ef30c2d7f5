//! Maps the positions in stack traces from the running JavaScript to the original source.

use std::collections::HashMap;

/// Maximum number of frames shown per stack.
const FRAMES: usize = 16;

/// The source maps of the modules in a group, by name without `./`.
#[derive(Default)]
pub(crate) struct Maps(HashMap<String, Source>);

/// The source of a module.
pub(crate) struct Source {
    /// `.ts` or `.js`
    pub(crate) extension: &'static str,
    /// `None` if the source runs unchanged.
    pub(crate) map: Option<dgate_typescript::SourceMap>,
}

impl Maps {
    pub(crate) fn insert(&mut self, name: String, source: Source) {
        self.0.insert(name, source);
    }

    /// A stack trace of the engine with source positions, without the frames of built-in modules.
    pub(crate) fn stack(&self, stack: &str) -> String {
        let frames = stack.lines().filter_map(|line| self.frame(line.trim()));
        frames.take(FRAMES).collect::<Vec<_>>().join("\n")
    }

    /// The position of the topmost frame in a user module: module name, line and column.
    pub(crate) fn first_place(&self, stack: &str) -> Option<(String, u32, u32)> {
        stack.lines().find_map(|line| {
            let line = line.trim().strip_prefix("at ")?;
            let place = line.rsplit_once('(').map_or(line, |(_, place)| place);
            let mut parts = place
                .trim_end_matches(')')
                .strip_prefix("./")?
                .rsplitn(3, ':');
            let column: u32 = parts.next()?.parse().ok()?;
            let row: u32 = parts.next()?.parse().ok()?;
            let name = parts.next()?;
            let source = self.0.get(name)?;
            let place = source.map.as_ref().and_then(|m| m.original(row, column));
            let (row, column) = place.unwrap_or((row, column));
            Some((name.to_owned(), row, column))
        })
    }

    /// `at run (./orders:7:25)` or `at ./orders:7:25`
    fn frame(&self, line: &str) -> Option<String> {
        let line = line.strip_prefix("at ")?;
        let (function, place) = match line.rsplit_once(" (") {
            Some((function, place)) => (Some(function), place.strip_suffix(')')?),
            None => (None, line),
        };
        let Some(place) = place.strip_prefix("./") else {
            return (place == "native").then(|| format!("    at {line}"));
        };
        let mut parts = place.rsplitn(3, ':');
        let column: u32 = parts.next()?.parse().ok()?;
        let row: u32 = parts.next()?.parse().ok()?;
        let name = parts.next()?;
        let source = self.0.get(name);
        let (row, column) = source
            .and_then(|s| s.map.as_ref()?.original(row, column))
            .unwrap_or((row, column));
        let place = format!(
            "{name}{}:{row}:{column}",
            source.map_or("", |s| s.extension)
        );
        Some(match function {
            Some(function) => format!("    at {function} ({place})"),
            None => format!("    at {place}"),
        })
    }
}
