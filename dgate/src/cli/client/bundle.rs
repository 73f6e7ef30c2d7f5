//! Merges bundle files into one changeset by joining their lists. Errors of the Admin API are mapped back to the
//! positions in the files.

use std::collections::HashMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value as Json};

use super::backup::{self, Documents, Input, Passphrase};
use super::failure::Failure;
use super::http::Connection;
use crate::config::{
    self, ConfigError, Diagnostic, Environment, Files, Node, Span, Value, join, steps,
};
use crate::resource::{Kind, read_bundle};
use crate::store::seal::is_backup;

/// The name of stdin in messages. Relative file names in its text refer to the working directory.
const STDIN: &str = "stdin";

/// Several files merged into one bundle.
pub(super) struct Merged {
    parts: Vec<Part>,
    /// The bundle as it is sent.
    pub(super) json: Json,
    /// The documents of large backups, which are not in [`Self::json`].
    pub(super) apart: Vec<Documents>,
    /// The origin of each item: the index of its part and the pointer there. The keys are pointers into [`Self::json`].
    origins: HashMap<String, (usize, String)>,
}

#[derive(Debug)]
struct Part {
    name: String,
    /// The text of the file, to find positions inside multi-line values.
    text: String,
    bundle: Node,
    files: Files,
    /// Whether it was a backup.
    restored: bool,
}

/// The file for a path. `-` is stdin.
pub(super) fn source(path: &Path) -> PathBuf {
    if path == Path::new("-") {
        PathBuf::from(STDIN)
    } else {
        path.to_owned()
    }
}

/// The name of a file in messages.
pub(super) fn name(path: &Path) -> String {
    source(path).display().to_string()
}

/// Reads a file, or stdin for `-`.
pub(super) fn read(path: &Path) -> Result<Node, ConfigError> {
    tree_of(path, &bytes_of(path)?)
}

/// The content of a file, or of stdin for `-`. It is read only once, because a pipe provides its text only to the first
/// reader.
fn bytes_of(path: &Path) -> Result<Vec<u8>, ConfigError> {
    if path != Path::new("-") {
        return config::bytes_of(path);
    }
    let mut bytes = Vec::new();
    let read = io::stdin().read_to_end(&mut bytes);
    read.map_err(|error| ConfigError::Read {
        path: source(path),
        source: error,
    })?;
    Ok(config::text::clean(bytes))
}

fn tree_of(path: &Path, bytes: &[u8]) -> Result<Node, ConfigError> {
    if let Some("ts" | "js" | "mts" | "mjs") = path.extension().and_then(|e| e.to_str()) {
        let detail = "a module is not YAML: `dgate put module NAME source=@FILE` takes its source, and a bundle names it \
             in `source_file`";
        let found = Diagnostic::new("", Span::NONE, detail);
        return Err(ConfigError::invalid(Some(path), vec![found]));
    }
    config::tree_of(&source(path), bytes)
}

/// Converts errors of files into a failure of `what`. The exit code is 1 for unreadable files and 78 for invalid ones.
pub(super) fn unread(what: &str, errors: &[ConfigError]) -> Failure {
    if let [ConfigError::Read { .. }] = errors {
        return Failure::new(what, &errors[0], "-f names a file, or `-` for stdin");
    }
    let lines = errors
        .iter()
        .flat_map(|e| e.to_string().lines().map(str::to_owned).collect::<Vec<_>>());
    Failure::invalid(what, lines.collect())
}

impl Merged {
    /// Reads and merges bundles, the `resources` of configuration files, and backups. Modules that import files or
    /// packages are bundled.
    pub(super) fn read(
        paths: &[PathBuf],
        passphrase: &Passphrase,
        #[cfg_attr(not(feature = "js"), expect(unused_variables))] connection: &Connection,
        what: &str,
    ) -> Result<Self, Failure> {
        let environment = Environment::of_process();
        let (mut parts, mut apart, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        for path in paths {
            let bytes = match Input::read(path) {
                Ok(Input::Bytes(bytes)) if !is_backup(&bytes) => bytes,
                Ok(input) => {
                    let (bundle, documents) = backup::open(&name(path), input, passphrase, what)?;
                    parts.push(Part::restored(path, &bundle));
                    apart.extend(documents);
                    continue;
                }
                Err(error) => {
                    errors.push(ConfigError::Read {
                        path: source(path),
                        source: error,
                    });
                    continue;
                }
            };
            match tree_of(path, &bytes).and_then(|tree| Part::new(path, tree, &environment)) {
                Ok(part) => parts.push(Part {
                    text: String::from_utf8(bytes).unwrap_or_default(),
                    ..part
                }),
                Err(error) => errors.push(error),
            }
        }
        if !errors.is_empty() {
            return Err(unread(what, &errors));
        }
        #[cfg(feature = "js")]
        {
            let stored = super::sources::Stored::new(connection, what);
            for part in &parts {
                stored.declare(&part.bundle);
            }
            for part in &mut parts {
                stored.bundle_all(&mut part.bundle, &mut part.files)?;
            }
        }
        let merged = Self::of(parts).map_err(|errors| unread(what, &errors))?;
        Ok(Self { apart, ..merged })
    }

    /// Reads a configuration file as the gateway does: without `resources` it declares none.
    pub(super) fn of_config(path: &Path, what: &str) -> Result<Self, Failure> {
        let read = || {
            let bytes = bytes_of(path)?;
            let tree = tree_of(path, &bytes)?;
            let loaded = config::check(path, tree, &Environment::of_process())?;
            let nothing = || Node::new(Value::Map(Vec::new()));
            Ok(Part {
                name: name(path),
                text: String::from_utf8(bytes).unwrap_or_default(),
                bundle: loaded.resources.unwrap_or_else(nothing),
                files: loaded.files,
                restored: false,
            })
        };
        let part = read().map_err(|error| unread(what, &[error]))?;
        Self::of(vec![part]).map_err(|errors| unread(what, &errors))
    }

    fn of(parts: Vec<Part>) -> Result<Self, Vec<ConfigError>> {
        let (mut lists, mut origins, mut errors) = (Map::new(), HashMap::new(), Vec::new());
        for (at, part) in parts.iter().enumerate() {
            let Value::Map(entries) = &part.bundle.value else {
                continue;
            };
            let mut wrong = false;
            for (key, node) in entries {
                let below = join("", &key.text);
                let list = lists
                    .entry(key.text.clone())
                    .or_insert_with(|| Json::Array(Vec::new()));
                let (Value::List(items), Json::Array(list)) = (&node.value, list) else {
                    wrong |= node.value != Value::Null;
                    continue;
                };
                for (index, item) in items.iter().enumerate() {
                    let merged = join(&below, &list.len().to_string());
                    origins.insert(merged, (at, join(&below, &index.to_string())));
                    list.push(item.to_json());
                }
            }
            // An invalid file is not sent, so all its errors are reported here.
            if let Some(found) = wrong.then(|| read_bundle(&part.bundle).err()).flatten() {
                errors.push(ConfigError::invalid(Some(Path::new(&part.name)), found));
            }
        }
        if errors.is_empty() {
            Ok(Self {
                parts,
                json: Json::Object(lists),
                apart: Vec::new(),
                origins,
            })
        } else {
            Err(errors)
        }
    }

    /// The progress while the gateway at `base` has not answered.
    pub(super) fn on_the_way_to(&self, base: &str) -> String {
        match self.origins.len() {
            1 => format!("1 resource to {base}"),
            count => format!("{count} resources to {base}"),
        }
    }

    /// The name of a file that is completely empty, without even a comment.
    pub(super) fn blank(&self) -> Option<&str> {
        let blank = |part: &&Part| !part.restored && part.text.trim().is_empty();
        self.parts.iter().find(blank).map(|part| &*part.name)
    }

    /// Whether one of the files is a backup.
    pub(super) fn is_restore(&self) -> bool {
        self.parts.iter().any(|part| part.restored)
    }

    /// Formats an error of the Admin API as `file:line:col: detail`. The position is omitted if it is unknown.
    pub(super) fn place(&self, error: &Diagnostic) -> String {
        let detail = self.with_places(&error.detail);
        match self.find(&error.pointer) {
            Some((part, pointer)) => part.line(&pointer, &detail),
            None => Diagnostic {
                detail,
                ..error.clone()
            }
            .to_string(),
        }
    }

    /// The part and the pointer in it, for a pointer into the merged bundle.
    fn find(&self, pointer: &str) -> Option<(&Part, String)> {
        let mut steps = steps(pointer);
        let list = join("", &steps.next()?);
        let Some(index) = steps.next() else {
            let part = self.parts.iter().find(|p| p.bundle.at(&list).is_some())?;
            return Some((part, list));
        };
        let item = join(&list, &index);
        let (part, found) = self.origins.get(&item)?;
        let rest = pointer.get(item.len()..).unwrap_or_default();
        Some((self.parts.get(*part)?, format!("{found}{rest}")))
    }

    /// Replaces pointers in a message (`first at /services/0`) with positions.
    fn with_places(&self, detail: &str) -> String {
        let place = |word: &str| {
            let (part, pointer) = self.origins.get(word)?;
            let part = self.parts.get(*part)?;
            let span = part.bundle.at(pointer)?.span.known()?;
            Some(format!("{}:{span}", part.name))
        };
        let words = detail
            .split(' ')
            .map(|word| place(word).unwrap_or_else(|| word.to_owned()));
        words.collect::<Vec<_>>().join(" ")
    }
}

/// The error for a `version` beside lists of resources.
const HALF_A_CONFIGURATION: &str = "unknown field `version`: it belongs to a configuration file, where resources are \
    under `resources`: move them there, or remove `version`";

impl Part {
    fn new(path: &Path, tree: Node, environment: &Environment) -> Result<Self, ConfigError> {
        let wrong = |detail: &str| {
            let error = Diagnostic::new("", tree.span, detail);
            Err(ConfigError::invalid(Some(&source(path)), vec![error]))
        };
        let bundle = match &tree.value {
            Value::Null => Node::new(Value::Map(Vec::new())),
            Value::Map(_) if config::looks_like_bundle(&tree) => tree,
            // In a configuration file, only `resources` is a bundle. The other fields are settings of the gateway.
            Value::Map(entries) if tree.get("resources").is_some() || is_config(entries) => {
                match tree.get("resources") {
                    Some(bundle) if bundle.value != Value::Null => bundle.clone(),
                    _ => return wrong("this configuration declares no `resources`"),
                }
            }
            Value::Map(_) => tree,
            _ => return wrong("a bundle is a map from kinds in the plural to lists"),
        };
        let (bundle, files) = config::bundle(&source(path), bundle, environment)?;
        Ok(Self {
            name: name(path),
            text: String::new(),
            bundle,
            files,
            restored: false,
        })
    }

    /// The bundle of a backup, without processing of variables and file references.
    fn restored(path: &Path, bundle: &Json) -> Self {
        Self {
            name: name(path),
            text: String::new(),
            bundle: Node::from_json(bundle),
            files: Files::new(),
            restored: true,
        }
    }

    /// The position in the file for a position in a value of the bundle.
    fn place_in(&self, pointer: &str, at: Span) -> Option<Span> {
        let node = self.bundle.at(pointer)?;
        config::place_in(&self.text, node.span, node.as_str()?, at)
    }

    fn line(&self, pointer: &str, detail: &str) -> String {
        let detail = match pointer {
            "/version" => HALF_A_CONFIGURATION,
            _ => detail,
        };
        let file = self.files.get(pointer).map(PathBuf::as_path);
        let source = file.zip(self.bundle.at(pointer).and_then(Node::as_str));
        if let Some(line) = in_bundle(source, &Diagnostic::new(pointer, Span::NONE, detail)) {
            return line;
        }
        if let Some((at, what)) = within(detail) {
            if let Some(file) = self.files.get(pointer) {
                return format!("{}:{at}: {what}", file.display());
            }
            if let Some(span) = self.place_in(pointer, at) {
                return format!("{}:{span}: {what}", self.name);
            }
        }
        let found = self.bundle.diagnose(pointer, detail);
        // For an unknown field, the position of its name.
        let key = pointer.rsplit_once('/').and_then(|(above, _)| {
            let last = steps(pointer).last()?;
            self.bundle.at(above)?.entry(&last)?.0.span.known()
        });
        let span = match key {
            Some(key) if detail.starts_with("unknown ") => Some(key),
            _ => found.span,
        };
        Diagnostic { span, ..found }.render(&self.name)
    }
}

/// Formats an error in the source of a bundled module with its original file and position. `source` is the module's file
/// and what was sent.
#[cfg(feature = "js")]
pub(super) fn in_bundle(source: Option<(&Path, &str)>, error: &Diagnostic) -> Option<String> {
    let is_about = |text| error.pointer.ends_with("/source") && dgate_typescript::is_bundle(text);
    let (file, text) = source.filter(|(_, text)| is_about(text))?;
    let (at, what) = within(&error.detail)?;
    let (file, at) = crate::cli::bundler::origin(file, text, Some((at.line as u32, at.col as u32)));
    let at = at.map(|(line, column)| format!(":{line}:{column}"));
    Some(format!(
        "{}{}: {what}",
        file.display(),
        at.unwrap_or_default()
    ))
}

#[cfg(not(feature = "js"))]
pub(super) fn in_bundle(_: Option<(&Path, &str)>, _: &Diagnostic) -> Option<String> {
    None
}

/// The position at the start of a message, after the name of the module that contains it: `module `a/b`: 2:9: what`.
fn within(detail: &str) -> Option<(Span, &str)> {
    let rest = match detail.strip_prefix("module `") {
        Some(named) => named.split_once("`: ")?.1,
        None => detail,
    };
    let (line, rest) = rest.split_once(':')?;
    let (col, what) = rest.split_once(": ")?;
    Some((Span::new(line.parse().ok()?, col.parse().ok()?), what))
}

/// Whether a map has keys that only configuration files have, and none that only bundles have.
fn is_config(entries: &[(config::Key, Node)]) -> bool {
    let has = |known: fn(&str) -> bool| entries.iter().any(|(key, _)| known(&key.text));
    has(|key| matches!(key, "version" | "proxy" | "admin"))
        && !has(|key| Kind::ALL.iter().any(|kind| kind.plural() == key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Format;
    use serde_json::json;

    fn part(name: &str, text: &str) -> Part {
        let tree = config::parse(text, Format::Yaml).unwrap();
        Part::new(Path::new(name), tree, &Environment::of_process()).unwrap()
    }

    fn merged() -> Merged {
        let a = "services:\n  - name: a\n    urls: []\n";
        let b = "version: 1\nresources:\n  services:\n    - name: b\n      urls: [x]\n      nmae: 1\n  routes: []\n";
        Merged::of(vec![part("a.yaml", a), part("b.yaml", b)]).unwrap()
    }

    #[test]
    fn joins_lists_of_the_same_kind() {
        let wanted = json!({
            "services": [{"name": "a", "urls": []}, {"name": "b", "urls": ["x"], "nmae": 1}], "routes": [],
        });
        assert_eq!(merged().json, wanted);
        assert_eq!(merged().origins.len(), 2);
    }

    #[test]
    fn maps_errors_to_their_files() {
        let merged = merged();
        for (pointer, detail, line) in [
            ("/services/0/urls", "too few", "a.yaml:3:11: too few"),
            ("/services/1/urls/0", "no URL", "b.yaml:5:14: no URL"),
            (
                "/services/1/nmae",
                "unknown field `nmae`",
                "b.yaml:6:7: unknown field `nmae`",
            ),
            ("/services/1/tls/x", "wrong", "b.yaml:4:7: wrong"),
            (
                "/services/1",
                "twice, first at /services/0",
                "b.yaml:4:7: twice, first at a.yaml:2:5",
            ),
            ("/routes", "wrong", "b.yaml:7:11: wrong"),
            ("/nowhere", "wrong", "wrong (at /nowhere)"),
            ("", "wrong", "wrong"),
        ] {
            let error = Diagnostic::new(pointer, Span::NONE, detail);
            assert_eq!(merged.place(&error), line);
        }
    }

    #[test]
    fn parses_source_positions_in_messages() {
        let at = Span::new(2, 9);
        assert_eq!(within("module `a/b`: 2:9: no: x"), Some((at, "no: x")));
        assert_eq!(within("2:9: no"), Some((at, "no")));
        for detail in ["module `a/b`: no", "no", "a:b: no", "x `2:9: no`"] {
            assert_eq!(within(detail), None, "{detail}");
        }
    }

    #[test]
    fn rejects_invalid_bundles_and_files_without_resources() {
        assert!(Merged::of(vec![part("a.yaml", "services: {}")]).is_err());
        let environment = Environment::of_process();
        for text in ["version: 1\nproxy: {}\n", "- a\n", "text\n"] {
            let tree = config::parse(text, Format::Yaml).unwrap();
            assert!(
                Part::new(Path::new("x"), tree, &environment).is_err(),
                "{text}"
            );
        }
    }
}
