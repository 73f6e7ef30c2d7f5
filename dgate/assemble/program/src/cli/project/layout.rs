//! Determines which files in a folder declare its resources. Unlike the folder that a pipeline
//! passes to `dgate apply`, a project's folder often contains the YAML files of other tools.

use super::modules::likely_modules;
use super::{Options, left_out};
use dgate_cli::wrangler;
use dgate_model::config::joined::{
    expand_folders, is_get_output, parse_without_documents, scan_folder,
};
use dgate_model::config::{self, Node, Value, looks_like_bundle, nearest};
use dgate_model::resource::Kind;
use std::path::{Path, PathBuf};

/// The recognized configuration file names, in order of precedence.
const CONFIG_FILE_NAMES: [&str; 4] = ["dgate.yaml", "dgate.yml", "dgate.json", "dgate.toml"];

/// The source of a folder's resources.
pub(in crate::cli) enum Layout {
    /// Bundles, as `dgate apply -f DIR` reads them.
    Bundles(BundleFiles),
    /// A configuration file without bundles.
    Configuration(PathBuf),
    /// A wrangler file.
    Worker,
    /// Module files, whose routes are generated.
    Modules,
}

pub(in crate::cli) struct BundleFiles {
    /// The file with the settings, whose resources are joined with those of the bundles.
    pub(in crate::cli) configuration: Option<PathBuf>,
    pub(super) bundles: Vec<PathBuf>,
    /// The folder's module files, which are served only if a bundle declares them.
    pub(super) modules: Vec<PathBuf>,
}

/// What a folder contains.
pub(in crate::cli) struct Survey {
    pub(in crate::cli) layout: Layout,
    /// A message for each file that the layout omits.
    pub(in crate::cli) skipped: Vec<String>,
    /// The folders in which a new bundle would be found.
    pub(in crate::cli) folders: Vec<PathBuf>,
}

impl Survey {
    pub(in crate::cli) fn new(dir: &Path, options: &Options) -> Self {
        let scan = scan_folder(dir);
        let configuration = config_file(dir).filter(|file| {
            let is_bundle = matches!(YamlFile::read(file).content, Content::Bundle(_));
            !is_bundle || !scan.files.iter().any(|found| is_same_file(found, file))
        });
        // Loading reports an overlay that cannot be read.
        let mut known_files = expand_folders(&options.overlays, &[]).unwrap_or_default();
        known_files.extend(configuration.clone());
        let (bundles, others): (Vec<_>, Vec<_>) = scan
            .files
            .iter()
            .filter(|file| !known_files.iter().any(|known| is_same_file(known, file)))
            .map(|file| YamlFile::read(file))
            .partition(|file| match file.content {
                Content::Bundle(_) | Content::Unparsable { .. } => true,
                Content::Configuration(_) => configuration.is_none(),
                Content::Other => false,
            });
        let mut skipped = Vec::new();
        let modules = match configuration {
            Some(_) => Vec::new(),
            None => likely_modules(dir),
        };
        let layout = match configuration {
            Some(file) if bundles.is_empty() && options.overlays.is_empty() => {
                Layout::Configuration(file)
            }
            None if wrangler::find(dir).is_some() => {
                let reason =
                    "the wrangler file takes precedence: add a dgate.yaml to serve bundles instead";
                skipped.extend(bundles.iter().map(|file| left_out(&file.path, reason)));
                Layout::Worker
            }
            None if bundles.is_empty() => Layout::Modules,
            None if options.upstream.is_some() || !options.packages.is_empty() => {
                let reason =
                    "--upstream and --package serve the module files: remove them to serve bundles";
                skipped.extend(bundles.iter().map(|file| left_out(&file.path, reason)));
                Layout::Modules
            }
            None if !options.prefers_bundles
                && options.overlays.is_empty()
                && !replace_modules(&bundles, dir, &modules) =>
            {
                let reason = "it declares none of the module files, which are served instead: list them under `modules`, or pass a folder that contains only bundles";
                skipped.extend(bundles.iter().map(|file| left_out(&file.path, reason)));
                Layout::Modules
            }
            configuration => {
                let reason =
                    "it is not a bundle, so keep it out of the folder that `dgate apply` reads";
                skipped.extend(others.iter().map(|file| left_out(&file.path, reason)));
                skipped.extend(scan.error.map(|error| format!("warning: {error}")));
                Layout::Bundles(BundleFiles {
                    configuration,
                    bundles: bundles.into_iter().map(|file| file.path).collect(),
                    modules,
                })
            }
        };
        Self {
            layout,
            skipped,
            folders: scan.folders,
        }
    }
}

impl Layout {
    /// Whether there are bundles in several folders, one of which may contain overlays.
    pub(in crate::cli) fn spans_folders(&self) -> bool {
        let Self::Bundles(BundleFiles { bundles, .. }) = self else {
            return false;
        };
        bundles
            .windows(2)
            .any(|pair| pair[0].parent() != pair[1].parent())
    }

    /// The file that contains the settings.
    pub(in crate::cli) fn configuration(&self) -> Option<&PathBuf> {
        match self {
            Self::Bundles(files) => files.configuration.as_ref(),
            Self::Configuration(file) => Some(file),
            Self::Worker | Self::Modules => None,
        }
    }
}

/// The configuration file of a folder, if it has one.
pub(in crate::cli) fn config_file(dir: &Path) -> Option<PathBuf> {
    let mut files = CONFIG_FILE_NAMES.iter().map(|name| dir.join(name));
    files.find(|path| path.is_file())
}

/// Returns the nearest folder with a configuration file or a `package.json`, starting at `folder`.
/// The search ends at the working directory.
pub(super) fn project_root(folder: &Path) -> PathBuf {
    let folder = Path::new(".").join(folder);
    let absolute = folder.canonicalize().unwrap_or_default();
    let working_dir = std::env::current_dir().unwrap_or_default();
    let root = absolute.ancestors().find(|dir| {
        *dir == working_dir || config_file(dir).is_some() || dir.join("package.json").is_file()
    });
    match root {
        Some(root) if root == working_dir => PathBuf::from("."),
        Some(root) => root.strip_prefix(&working_dir).unwrap_or(root).to_owned(),
        None => folder,
    }
}

/// Returns the folders of the projects that declare `module`, which is a file or a module's name.
/// A project is the outermost folder around the declaration that contains a bundle or settings.
pub(in crate::cli) fn declaring_folders(module: &Path) -> Vec<PathBuf> {
    let root = project_root(module.parent().unwrap_or(Path::new("")));
    let mut paths = scan_folder(&root).files;
    paths.extend(config_file(&root));
    let paths = paths.iter().map(|path| Path::new(".").join(path));
    let mut files: Vec<_> = paths.map(|path| YamlFile::read(&path)).collect();
    files.retain(|file| {
        let is_settings = CONFIG_FILE_NAMES
            .iter()
            .any(|name| file.path.ends_with(name));
        is_settings || !matches!(file.content, Content::Other)
    });
    let has_files = |dir: &&Path| files.iter().any(|file| file.path.parent() == Some(*dir));
    let mut folders: Vec<_> = files
        .iter()
        .filter(|file| file.declares(module))
        .filter_map(|file| file.path.ancestors().filter(has_files).last())
        .map(|dir| dir.components().collect::<PathBuf>())
        .collect();
    folders.sort();
    folders.dedup();
    folders
}

/// Whether the bundles are served instead of the module files in `dir`. A bundle in a subfolder may
/// belong to another project, so it must name one of these files.
fn replace_modules(bundles: &[YamlFile], dir: &Path, modules: &[PathBuf]) -> bool {
    let declares_modules = |file: &YamlFile| {
        let folder = Path::new(".").join(&file.path).with_file_name("");
        let is_in_dir = is_same_file(&folder, dir);
        let names_module_file = |declaration: &Node| {
            let source = declaration.get("source_file").and_then(Node::as_str);
            source.is_some_and(|source| {
                let source = folder.join(source);
                modules.iter().any(|module| is_same_file(module, &source))
            })
        };
        match &file.content {
            Content::Bundle(declarations) | Content::Configuration(declarations) => {
                let mut all = declarations.iter();
                all.any(|declaration| is_in_dir || names_module_file(declaration))
            }
            Content::Unparsable { has_modules } => *has_modules,
            Content::Other => false,
        }
    };
    modules.is_empty() || bundles.iter().any(declares_modules)
}

pub(in crate::cli) fn is_same_file(a: &Path, b: &Path) -> bool {
    a.canonicalize()
        .is_ok_and(|a| b.canonicalize().is_ok_and(|b| a == b))
}

struct YamlFile {
    path: PathBuf,
    content: Content,
}

enum Content {
    /// A bundle, with the items of its `modules`.
    Bundle(Vec<Node>),
    /// A configuration file with resources, with the items of its `modules`.
    Configuration(Vec<Node>),
    /// A file with a syntax error, in which a line starts with a resource kind.
    Unparsable { has_modules: bool },
    /// The file of another tool, or an empty file.
    Other,
}

impl YamlFile {
    /// Whether the file declares `module`, which is a file or a module's name. A patch in an
    /// overlay has no source, so it does not count.
    fn declares(&self, module: &Path) -> bool {
        let (Content::Bundle(items) | Content::Configuration(items)) = &self.content else {
            return false;
        };
        items.iter().any(|item| {
            let text = |field: &str| item.get(field).and_then(Node::as_str);
            let file = text("source_file");
            if module.is_file() {
                return file
                    .is_some_and(|file| is_same_file(&self.path.with_file_name(file), module));
            }
            let source = file.or(text("source")).or(text("package"));
            source.is_some() && text("name") == module.to_str()
        })
    }

    fn read(path: &Path) -> Self {
        let bytes = config::read_file(path).unwrap_or_default();
        let content = match parse_without_documents(path, &bytes) {
            Some(trees) if trees.iter().any(is_configuration) => {
                Content::Configuration(items(&trees, "/resources/modules"))
            }
            Some(trees) if trees.iter().any(is_bundle) => {
                Content::Bundle(items(&trees, "/modules"))
            }
            Some(_) => Content::Other,
            None => {
                let text = String::from_utf8_lossy(&bytes);
                let has_list = |kind: Kind| {
                    let mut keys = text.lines().filter_map(|line| line.split_once(':'));
                    keys.any(|(key, _)| key == kind.plural())
                };
                if Kind::EVERY.into_iter().any(has_list) {
                    Content::Unparsable {
                        has_modules: has_list(Kind::Module),
                    }
                } else {
                    Content::Other
                }
            }
        };
        Self {
            path: path.to_owned(),
            content,
        }
    }
}

/// The items of the list at `pointer` in each YAML document.
fn items(trees: &[Node], pointer: &str) -> Vec<Node> {
    let lists = trees
        .iter()
        .filter_map(|tree| match &tree.at(pointer)?.value {
            Value::List(items) => Some(items),
            _ => None,
        });
    lists.flatten().cloned().collect()
}

fn is_configuration(tree: &Node) -> bool {
    let has_list = |kind: &Kind| tree.at(&format!("/resources/{}", kind.plural())).is_some();
    tree.get("version").is_some() && Kind::EVERY.iter().any(has_list)
}

/// Whether a YAML document lists resources, even under a misspelt key. In a Compose file or a
/// chart's values, `services` and `secrets` are maps.
fn is_bundle(tree: &Node) -> bool {
    let Value::Map(entries) = &tree.value else {
        return false;
    };
    let kinds = Kind::EVERY.map(Kind::plural);
    let has_resources = entries
        .iter()
        .any(|(key, node)| match (&node.value, key.text.as_str()) {
            (Value::List(_), name) => kinds.contains(&name) || nearest(name, kinds).is_some(),
            (_, name) => matches!(name, "routes" | "modules"),
        });
    is_get_output(tree) || has_resources && looks_like_bundle(tree)
}
