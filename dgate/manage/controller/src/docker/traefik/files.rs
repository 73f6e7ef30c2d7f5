//! Reads the files that Traefik's labels refer to: its dynamic configuration for `NAME@file`, and
//! the `usersfile` of `basicauth`. The operator specifies the allowed locations, so a label cannot
//! read arbitrary files.

use super::options::Options;
use crate::docker::container::Container;
use dgate_model::config::{Format, parse, text};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

const MAX_FILE_SIZE: u64 = 1 << 20;
const MAX_FILES: usize = 1000;

/// A file's contents, or the read error.
type Content = Result<String, String>;

/// The parts of a dynamic configuration that labels can reference, keyed by lowercase name.
#[derive(Default)]
struct DynamicConfig {
    middlewares: BTreeMap<String, Options>,
    tls_options: BTreeMap<String, Options>,
    has_routers: bool,
}

#[derive(Default)]
struct DynamicFile {
    content: Option<Content>,
    /// The file's last valid configuration, which stays in effect after an error, as in Traefik.
    dynamic: DynamicConfig,
    error: Option<String>,
    was_valid: bool,
    may_have_client_auth: bool,
}

#[derive(Default)]
pub(in crate::docker) struct Files {
    dynamic_paths: Vec<PathBuf>,
    users_folders: Vec<PathBuf>,
    dynamic_files: BTreeMap<PathBuf, DynamicFile>,
    /// The contents of htpasswd files, keyed by their `usersfile` path.
    users: BTreeMap<String, Content>,
}

impl Files {
    pub(in crate::docker) fn new(dynamic_paths: Vec<PathBuf>, users_folders: Vec<PathBuf>) -> Self {
        Self {
            dynamic_paths,
            users_folders,
            ..Self::default()
        }
    }

    /// Reads all files again. Returns whether any has changed.
    pub(in crate::docker) fn refresh(&mut self, containers: &[Container]) -> bool {
        let mut contents = BTreeMap::new();
        for path in &self.dynamic_paths {
            read_tree(path, &mut contents);
        }
        let mut has_changed = !contents.keys().eq(self.dynamic_files.keys());
        self.dynamic_files
            .retain(|path, _| contents.contains_key(path));
        for (path, content) in contents {
            let file = self.dynamic_files.entry(path.clone()).or_default();
            if file.content.as_ref() != Some(&content) {
                let parsed = content
                    .clone()
                    .and_then(|text| DynamicConfig::parse(&text, &path));
                file.error = parsed.map(|dynamic| file.dynamic = dynamic).err();
                file.may_have_client_auth = content.as_ref().map_or(true, |text| {
                    text.to_ascii_lowercase().contains("clientauth")
                });
                file.was_valid |= file.error.is_none();
                file.content = Some(content);
                has_changed = true;
            }
        }
        let paths = self.users_paths(containers).into_iter().take(MAX_FILES);
        let users: BTreeMap<_, _> = paths
            .map(|path| (path.to_owned(), self.read_users(path)))
            .collect();
        has_changed |= users != self.users;
        self.users = users;
        has_changed
    }

    fn users_paths<'f>(&'f self, containers: &'f [Container]) -> BTreeSet<&'f str> {
        const OPTION: &str = "basicauth.usersfile";
        let labels = containers.iter().flat_map(|container| &container.labels);
        let from_labels = labels.filter(|(name, _)| name.to_ascii_lowercase().ends_with(OPTION));
        let middlewares = self
            .dynamic_files
            .values()
            .flat_map(|file| file.dynamic.middlewares.values());
        let from_files = middlewares.filter_map(|options| options.get(OPTION));
        from_labels
            .map(|(_, path)| path.trim())
            .chain(from_files)
            .collect()
    }

    fn read_users(&self, path: &str) -> Content {
        for folder in &self.users_folders {
            if let Ok(folder) = folder.canonicalize()
                && let Ok(file) = folder.join(path).canonicalize()
                && file.starts_with(&folder)
            {
                return read(&file);
            }
        }
        Err("the file is not in any `--traefik-users` folder: mount it in the controller at this path, and add its folder".to_owned())
    }

    /// Returns the `USER:HASH` lines of an htpasswd file.
    pub(super) fn users(&self, path: &str) -> Result<Vec<&str>, String> {
        let invalid = |cause: &str| format!("the `usersfile` {path}: {cause}");
        let content = self
            .users
            .get(path)
            .ok_or_else(|| invalid(&format!("there are more than {MAX_FILES} such files")))?;
        let mut users = Vec::new();
        for (number, line) in
            text::numbered_lines(content.as_ref().map_err(|cause| invalid(cause))?)
        {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            if !line.contains(':') {
                return Err(invalid(&format!(
                    "line {number} is not `USER:HASH`: write it with `htpasswd`"
                )));
            }
            users.push(line);
        }
        Ok(users)
    }

    pub(super) fn middleware(&self, name: &str) -> Result<&Options, String> {
        let mut found = self
            .dynamic_files
            .values()
            .filter_map(|file| file.dynamic.middlewares.get(name));
        let first = found.next().ok_or_else(|| {
            format!("no valid `--traefik-file` defines the middleware `{name}@file`")
        })?;
        if found.any(|other| other != first) {
            return Err(format!(
                "several files define the middleware `{name}@file` differently: rename one"
            ));
        }
        if first.has_template() {
            return Err(format!(
                "the middleware `{name}@file` uses a Go template: write a literal value instead of `{{{{ … }}}}`"
            ));
        }
        Ok(first)
    }

    /// Whether the named TLS options request client certificates. Returns `None` if no file defines
    /// the options.
    pub(super) fn requests_client_certificates(&self, name: &str) -> Option<bool> {
        let found = self
            .dynamic_files
            .values()
            .filter_map(|file| file.dynamic.tls_options.get(name));
        found
            .map(|options| {
                options
                    .names()
                    .any(|option| option.starts_with("clientauth"))
            })
            .max()
    }

    /// Returns a file that has never been parsed successfully and may require client certificates.
    pub(super) fn unreadable_tls_file(&self) -> Option<&Path> {
        let (path, _) = self
            .dynamic_files
            .iter()
            .find(|(_, file)| !file.was_valid && file.may_have_client_auth)?;
        Some(path)
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        self.dynamic_files.iter().filter_map(|(path, file)| {
            let routers = file
                .dynamic
                .has_routers
                .then_some("its routers are not read: define them as gateway routes");
            let problem = file.error.as_deref().or(routers)?;
            Some(format!("file {}: {problem}", path.display()))
        })
    }
}

impl DynamicConfig {
    fn parse(text: &str, path: &Path) -> Result<Self, String> {
        let format = Format::from_path(path).unwrap_or(Format::Yaml);
        let root = parse(text, format).map_err(|errors| {
            let messages = errors.iter().take(1).map(|error| match error.span {
                Some(span) => format!("line {}: {}", span.line, error.detail),
                None => error.detail.clone(),
            });
            let hint = if text.contains("{{") {
                "; Go templates are not supported"
            } else {
                ""
            };
            messages.collect::<String>() + hint
        })?;
        let root = root.to_json();
        let http = field(&root, "http");
        Ok(Self {
            middlewares: by_name(field(http, "middlewares"))?,
            tls_options: by_name(field(field(&root, "tls"), "options"))?,
            has_routers: ["http", "tcp", "udp"]
                .iter()
                .any(|part| !field(field(&root, part), "routers").is_null()),
        })
    }
}

/// Looks up a field case-insensitively, as Traefik does.
fn field<'v>(map: &'v Value, name: &str) -> &'v Value {
    let mut fields = map.as_object().into_iter().flatten();
    fields
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map_or(&Value::Null, |(_, value)| value)
}

fn by_name(section: &Value) -> Result<BTreeMap<String, Options>, String> {
    let mut all = BTreeMap::new();
    for (name, value) in section.as_object().into_iter().flatten() {
        if all
            .insert(name.to_ascii_lowercase(), Options::from_tree(value)?)
            .is_some()
        {
            return Err(format!(
                "`{name}` differs from another name only in case: rename one"
            ));
        }
    }
    Ok(all)
}

/// Reads a file, or recursively reads a directory's configuration files. Symbolic links to
/// subdirectories are not followed.
fn read_tree(path: &Path, contents: &mut BTreeMap<PathBuf, Content>) {
    for entry in WalkDir::new(path) {
        if contents.len() >= MAX_FILES {
            let error = format!("too many files (the limit is {MAX_FILES})");
            contents.insert(path.to_owned(), Err(error));
            return;
        }
        match entry {
            Ok(entry) => {
                let file = entry.path();
                let has_format =
                    matches!(Format::from_path(file), Some(Format::Yaml | Format::Toml));
                if (has_format || entry.depth() == 0) && !file.is_dir() {
                    contents.insert(file.to_owned(), read(file));
                }
            }
            Err(error) => {
                let cause = error.io_error().map(ToString::to_string);
                let file = error.path().unwrap_or(path).to_owned();
                contents.insert(file, Err(cause.unwrap_or_default()));
            }
        }
    }
}

fn read(path: &Path) -> Content {
    let describe = |error: io::Error| error.to_string();
    let metadata = path.metadata().map_err(describe)?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_SIZE {
        return Err(format!(
            "it must be a regular file of at most {} MiB",
            MAX_FILE_SIZE >> 20
        ));
    }
    text::read(path).map_err(describe)
}
