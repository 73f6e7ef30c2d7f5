//! Loads an nginx configuration and expands its `include` directives, from disk or from `nginx -T`
//! output.
//!
//! An `include` of a missing file stays in the tree, which makes the enclosing block's routes fail
//! closed.

use super::expression::Expression;
use super::syntax::{self, Directive};
use crate::draft::ImportWarning;
use crate::literals::without_markers;
use dgate_model::input::text;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

const MAX_INCLUDE_DEPTH: usize = 16;
const MAX_FILES: usize = 10_000;
/// The maximum total size. A file counts each time it is included.
const MAX_BYTES: usize = 16 << 20;

const DUMP_FILE_HEADER: &str = "# configuration file ";
const SITE_DIRS: [&str; 4] = ["sites-enabled", "sites-available", "conf.d", "http.d"];

/// Substitutes for standard distribution and Certbot files, reduced to the content that affects the
/// translation.
const WELL_KNOWN_FILES: [(&str, &str); 8] = [
    ("proxy_params", "proxy_set_header Host $http_host;"),
    ("mime.types", "types { }"),
    ("options-ssl-nginx.conf", ""),
    ("fastcgi_params", ""),
    ("fastcgi.conf", ""),
    ("fastcgi-php.conf", ""),
    ("uwsgi_params", ""),
    ("scgi_params", ""),
];

pub(super) struct LoadedConfig {
    pub(super) directives: Vec<Directive>,
    /// The base directory for relative paths.
    pub(super) dir: PathBuf,
    pub(super) warnings: Vec<ImportWarning>,
}

pub(super) fn load(file: &Path, bytes: &[u8]) -> Result<LoadedConfig, String> {
    let mut file = file.to_owned();
    let mut text = decode(bytes);
    let dumped = split_dump(&text);
    if let Some((first_file, first_text)) = dumped.first() {
        file.clone_from(first_file);
        text.clone_from(first_text);
    }
    let mut loader = Loader {
        dir: config_dir(&file),
        dumped: dumped.into_iter().collect(),
        open_files: Vec::new(),
        files: 0,
        bytes: 0,
        warnings: Vec::new(),
    };
    let directives = loader.file(&file, &text, false)?;
    Ok(LoadedConfig {
        directives,
        dir: loader.dir,
        warnings: loader.warnings,
    })
}

/// Decodes a file, lossily if necessary, because nginx allows any encoding in comments.
pub(super) fn decode(bytes: &[u8]) -> String {
    let text = text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes));
    let text = text.trim_start_matches('\u{feff}');
    without_markers(text)
}

/// Reads a regular file, stopping one byte past the size limit.
pub(super) fn read(path: &Path) -> Option<String> {
    if !path.is_file() {
        return None;
    }
    let mut bytes = Vec::new();
    let mut file = File::open(path).ok()?.take(MAX_BYTES as u64 + 1);
    file.read_to_end(&mut bytes).ok()?;
    Some(decode(&bytes))
}

fn config_dir(file: &Path) -> PathBuf {
    let mut dir = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    dir.pop();
    if SITE_DIRS.iter().any(|name| dir.ends_with(name)) {
        dir.pop();
    }
    dir
}

/// Splits `nginx -T` output into files. Returns an empty list for any other input.
fn split_dump(text: &str) -> Vec<(PathBuf, String)> {
    let mut files: Vec<(PathBuf, String)> = Vec::new();
    for line in text.lines() {
        let heading = line.strip_prefix(DUMP_FILE_HEADER);
        if let Some(name) = heading.and_then(|rest| rest.strip_suffix(':')) {
            files.push((name.into(), String::new()));
        } else if let Some((_, content)) = files.last_mut() {
            content.push_str(line);
            content.push('\n');
        } else if !line.starts_with("nginx: ") && !line.is_empty() {
            break;
        }
    }
    files
}

struct Loader {
    dir: PathBuf,
    dumped: BTreeMap<PathBuf, String>,
    open_files: Vec<PathBuf>,
    files: usize,
    bytes: usize,
    warnings: Vec<ImportWarning>,
}

impl Loader {
    fn file(&mut self, path: &Path, text: &str, in_server: bool) -> Result<Vec<Directive>, String> {
        let name = path.display().to_string();
        self.files += 1;
        self.bytes += text.len();
        if self.bytes > MAX_BYTES || self.files > MAX_FILES {
            let size = MAX_BYTES >> 20;
            return Err(format!(
                "{name}:1: the configuration has more than {size} MiB or {MAX_FILES} files: import one site at a time"
            ));
        }
        if text.contains('\0') {
            return Err(format!(
                "{name}:1: the file has a NUL byte, perhaps from UTF-16: save it as UTF-8"
            ));
        }
        self.open_files.push(path.to_owned());
        let directives = self.expand(syntax::parse(&name, text)?, in_server)?;
        self.open_files.pop();
        Ok(directives)
    }

    fn expand(&mut self, block: Vec<Directive>, in_server: bool) -> Result<Vec<Directive>, String> {
        let mut expanded = Vec::new();
        for mut directive in block {
            if directive.name == "include" {
                expanded.extend(self.include(directive, in_server)?);
                continue;
            }
            if let Some(children) = directive.block.take() {
                let in_server = in_server || directive.name != "http";
                directive.block = Some(self.expand(children, in_server)?);
            }
            expanded.push(directive);
        }
        Ok(expanded)
    }

    fn include(&mut self, include: Directive, in_server: bool) -> Result<Vec<Directive>, String> {
        let source_pos = &include.source_pos;
        if self.open_files.len() > MAX_INCLUDE_DEPTH {
            return Err(format!(
                "{source_pos}: includes are nested more than {MAX_INCLUDE_DEPTH} deep"
            ));
        }
        let pattern = self.dir.join(include.arg(0));
        let paths = if has_wildcard(include.arg(0)) {
            self.matching_files(&pattern)
        } else {
            vec![pattern.clone()]
        };
        if paths.is_empty() && self.lacks_dir(&pattern) {
            // Unless the directory holds sites, it may contain access rules for all servers.
            let mut dirs = pattern.iter();
            let has_sites = dirs.any(|dir| SITE_DIRS.iter().any(|name| dir == *name));
            if (in_server || !has_sites) && !is_local_include(Path::new(include.arg(0))) {
                return Ok(vec![include]);
            }
            let text = "the folder of this `include` is missing, so it includes nothing, as in nginx. \
                If the file is from another machine, copy that folder too: it may restrict access";
            self.warnings.push(ImportWarning::note(source_pos, text));
        }
        let mut directives = Vec::new();
        for path in paths {
            if self.open_files.contains(&path) {
                return Err(format!("{source_pos}: {} includes itself", path.display()));
            }
            match self.read_included_file(&path) {
                Some(text) => directives.extend(self.file(&path, &text, in_server)?),
                None => directives.push(include.clone()),
            }
        }
        Ok(directives)
    }

    fn read_included_file(&self, path: &Path) -> Option<String> {
        if !self.dumped.is_empty() {
            return self.dumped.get(path).cloned();
        }
        read(path).or_else(|| {
            let mut known = WELL_KNOWN_FILES.iter();
            let (_, text) = known.find(|(name, _)| path.ends_with(name))?;
            Some((*text).to_owned())
        })
    }

    /// Returns whether a pattern's directory is missing, ignoring the usually empty directories
    /// that distributions include.
    fn lacks_dir(&self, pattern: &Path) -> bool {
        let Some(dir) = pattern.parent() else {
            return false;
        };
        let usually_empty = ["default.d", "modules-enabled", "modules"];
        let is_optional = usually_empty.iter().any(|name| dir.ends_with(name));
        self.dumped.is_empty() && !is_optional && !dir.is_dir()
    }

    /// Expands a glob pattern, sorted by name as in nginx.
    fn matching_files(&self, pattern: &Path) -> Vec<PathBuf> {
        let mut paths = vec![PathBuf::new()];
        for part in pattern {
            let wildcard = part.to_str().filter(|part| has_wildcard(part));
            let Some(wildcard) = wildcard.and_then(wildcard_expression) else {
                paths.iter_mut().for_each(|path| path.push(part));
                continue;
            };
            let matches_glob = |path: &PathBuf| {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                !name.starts_with('.') && wildcard.matches(&name)
            };
            let entries = paths.iter().flat_map(|dir| self.entries(dir));
            paths = entries.filter(matches_glob).take(MAX_FILES + 1).collect();
        }
        paths.retain(|path| self.dumped.contains_key(path) || path.is_file());
        paths.sort_by(|left, right| left.as_os_str().cmp(right.as_os_str()));
        paths.dedup();
        paths
    }

    fn entries(&self, dir: &Path) -> Vec<PathBuf> {
        if self.dumped.is_empty() {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            return entries.map(|entry| entry.path()).collect();
        }
        let ancestors = self.dumped.keys().flat_map(|path| path.ancestors());
        let entries = ancestors.filter(|path| path.parent() == Some(dir));
        entries.map(Path::to_owned).collect()
    }
}

/// Returns whether an `include` pattern appears to be written for this machine, so that nginx would
/// also find no files.
fn is_local_include(pattern: &Path) -> bool {
    let Some(dir) = pattern.parent() else {
        return false;
    };
    if pattern.is_absolute() {
        // The parent `/` does not count: it exists everywhere, so it does not show that the config
        // is from this machine.
        let parent = dir.parent().filter(|parent| parent.parent().is_some());
        return parent.is_some_and(Path::is_dir);
    }
    // A relative path's parent exists wherever the file is copied, so only well-known directory
    // names qualify.
    SITE_DIRS.iter().any(|name| dir == Path::new(name))
}

fn has_wildcard(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

fn wildcard_expression(wildcard: &str) -> Option<Expression> {
    let mut source = String::from("^");
    for ch in wildcard.replace("[!", "[^").chars() {
        match ch {
            '*' => source.push_str(".*"),
            '?' => source.push('.'),
            '.' | '+' | '(' | ')' | '{' | '}' | '|' | '$' | '\\' => source.extend(['\\', ch]),
            _ => source.push(ch),
        }
    }
    Expression::from_pcre(&format!("{source}$"), false)
}
