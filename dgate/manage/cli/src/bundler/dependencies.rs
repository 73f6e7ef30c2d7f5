//! Lists the paths on which a bundle depends. esbuild reports only the files that it bundled, but
//! its result also changes with a `tsconfig.json`, a `package.json`, or a new file that takes
//! precedence for an import, such as `lib/price.ts` beside `lib/price/index.ts`.

use super::esbuild::Esbuild;
use super::graph::{self, Graph};
use super::jsonc;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

const TSCONFIG_NAMES: [&str; 2] = ["tsconfig.json", "jsconfig.json"];

/// The files with which Yarn replaces `node_modules`.
const YARN_MANIFESTS: [&str; 3] = [".pnp.cjs", ".pnp.js", ".pnp.data.json"];

/// The fields of a `package.json` whose path esbuild skips while no file matches it.
const MAIN_FIELDS: [&str; 3] = ["browser", "module", "main"];

/// The extensions that esbuild appends to an import, or substitutes for its extension.
const EXTENSIONS: [&str; 8] = ["tsx", "ts", "jsx", "js", "css", "json", "mts", "cts"];

/// The absolute paths that affect a bundle. They need not exist.
#[derive(Default)]
pub(super) struct Dependencies {
    /// The bundled files and their source maps, the manifests of the imported packages, and the
    /// folders in which a package's imports are resolved.
    pub(super) contents: BTreeSet<PathBuf>,
    /// The files that configure the build.
    pub(super) settings: BTreeSet<PathBuf>,
    /// The paths to which an import could resolve. Their contents do not matter.
    pub(super) candidates: BTreeSet<PathBuf>,
    /// The names under which the imported files could be gateway modules.
    pub(super) imported_names: BTreeSet<String>,
    /// Whether the paths cover every change. They do not for an import of a pattern, such as
    /// ``import(`./lang/${name}.json`)``, or a TypeScript configuration that only esbuild can
    /// resolve.
    pub(super) is_complete: bool,
    /// The `baseUrl` of each TypeScript configuration.
    base_urls: BTreeSet<PathBuf>,
    aliases: Vec<Alias>,
}

/// One target in the `paths` of a TypeScript configuration.
struct Alias {
    pattern: String,
    target: String,
    /// The folder of the configuration, to which `target` is relative unless there is a `baseUrl`.
    folder: PathBuf,
}

impl Alias {
    fn apply(&self, specifier: &str) -> Option<String> {
        let Some((prefix, suffix)) = self.pattern.split_once('*') else {
            return (self.pattern == specifier).then(|| self.target.clone());
        };
        let matched = specifier.strip_prefix(prefix)?.strip_suffix(suffix)?;
        Some(self.target.replacen('*', matched, 1))
    }
}

impl Dependencies {
    pub(super) fn new(esbuild: &Esbuild, graph: &Graph) -> Self {
        let root = &esbuild.root;
        let mut found = Self {
            is_complete: true,
            ..Self::default()
        };
        // esbuild also lists its own inputs, such as `<define:process.release>`.
        let is_file = |input: &str| {
            !input.starts_with(['<', '(']) && esbuild.temp_dir_prefix(input).is_none()
        };
        let mut files = BTreeSet::from_iter(graph.entry().map(|entry| join(root, entry)));
        for input in graph.inputs().filter(|input| is_file(input)) {
            let file = join(root, input);
            found.is_complete &= file.is_file();
            if graph::package(input).is_none() {
                found.add_name(input);
            }
            // The import may have had another path, such as an alias or the `main` of a package.
            found.add_target(&file.with_extension(""));
            if let Some(folder) = file
                .parent()
                .filter(|_| file.with_extension("").ends_with("index"))
            {
                found.add_target(folder);
            }
            files.insert(file);
        }
        let maps = files.iter().map(|file| file.with_added_extension("map"));
        found.contents.extend(maps.chain(files.iter().cloned()));
        for folder in root.ancestors() {
            found
                .contents
                .extend(YARN_MANIFESTS.map(|name| folder.join(name)));
        }
        let folders = files.iter().flat_map(|file| file.ancestors().skip(1));
        let folders: BTreeSet<_> = folders
            .chain(root.ancestors())
            .map(Path::to_owned)
            .collect();
        for folder in folders {
            found.settings.insert(folder.join("package.json"));
            // esbuild ignores the TypeScript configuration of packages.
            if !is_in_package(&folder) {
                for name in TSCONFIG_NAMES {
                    found.add_tsconfig(folder.join(name));
                }
            }
        }
        if let Some(file) = esbuild.explicit_tsconfig() {
            found.add_tsconfig(file.to_owned());
        }
        for import in graph.imports().filter(|import| is_file(import.importer)) {
            let importer = join(root, import.importer);
            let folder = importer.parent().unwrap_or(root);
            found.add_import(folder, import.specifier);
            // A manifest can redirect an import to another package, and so can a Worker's `alias`,
            // which is resolved in the entry's folder.
            if let Some(package) = graph::package(import.target)
                && Some(package) != graph::package(import.importer)
            {
                found.add_package(folder, package);
                found.add_package(root, package);
            }
        }
        found
    }

    /// The existing files that configure the build, except those of packages.
    pub(super) fn project_settings(&self) -> impl Iterator<Item = PathBuf> {
        let all = self.settings.iter();
        all.filter(|file| !is_in_package(file) && file.is_file())
            .cloned()
    }

    fn add_import(&mut self, folder: &Path, specifier: &str) {
        self.is_complete &= !specifier.contains('*');
        let is_path = specifier.starts_with(['.', '/']);
        if is_path {
            self.add_target(&join(folder, specifier));
        } else {
            self.add_package(folder, specifier);
        }
        if is_in_package(folder) {
            return;
        }
        self.add_name(specifier);
        if is_path {
            return;
        }
        let base_urls = self.base_urls.iter();
        let mut paths: Vec<_> = base_urls.map(|base| join(base, specifier)).collect();
        for alias in &self.aliases {
            if let Some(target) = alias.apply(specifier) {
                let bases = self.base_urls.iter().chain([&alias.folder]);
                paths.extend(bases.map(|base| join(base, &target)));
            }
        }
        for path in paths {
            self.add_candidates(&path);
        }
    }

    fn add_name(&mut self, path: &str) {
        let path = Path::new(path);
        let names = [path.file_name(), path.file_stem()].into_iter().flatten();
        self.imported_names
            .extend(names.map(|name| name.to_string_lossy().into_owned()));
    }

    /// Adds every place where the package can be installed.
    fn add_package(&mut self, folder: &Path, specifier: &str) {
        let segments = if specifier.starts_with('@') { 2 } else { 1 };
        let name: PathBuf = specifier.split('/').take(segments).collect();
        for ancestor in folder.ancestors() {
            let packages = ancestor.join("node_modules");
            let package = packages.join(&name);
            if self.contents.insert(package.join("package.json")) {
                self.add_main_files(&package);
            }
            if package.is_dir() {
                self.add_target(&packages.join(specifier));
            }
            // A single file can also serve as a package.
            if packages.is_dir() && !self.candidates.contains(&package) {
                self.add_candidates(&package);
            }
            self.candidates.extend([package, packages]);
        }
    }

    fn add_main_files(&mut self, package: &Path) {
        let Ok(text) = std::fs::read(package.join("package.json")) else {
            return;
        };
        let manifest: Value = serde_json::from_slice(&text).unwrap_or_default();
        for path in MAIN_FIELDS
            .iter()
            .filter_map(|field| manifest[field].as_str())
        {
            self.add_target(&join(package, path));
        }
    }

    /// Adds what decides how an import of `path` resolves. A package has too many imports to list
    /// their candidates, so its folders are recorded instead: they change with each new file.
    fn add_target(&mut self, path: &Path) {
        if !is_in_package(path) {
            return self.add_candidates(path);
        }
        // `node_modules` itself changes with every other package.
        let folders = path.ancestors().take(2);
        let folders = folders.filter(|folder| !folder.ends_with("node_modules"));
        self.contents.extend(folders.map(Path::to_owned));
    }

    /// Adds the files that esbuild tries for an import of `path`.
    fn add_candidates(&mut self, path: &Path) {
        self.candidates.insert(path.to_owned());
        self.candidates.insert(path.join("package.json"));
        for extension in EXTENSIONS {
            let mut appended = path.as_os_str().to_owned();
            appended.push(format!(".{extension}"));
            self.candidates.extend([
                appended.into(),
                path.with_extension(extension),
                path.join("index").with_extension(extension),
            ]);
        }
    }

    /// Adds a TypeScript configuration with those that it extends.
    fn add_tsconfig(&mut self, file: PathBuf) {
        if !self.settings.insert(file.clone()) {
            return;
        }
        let (Ok(text), Ok(file)) = (dgate_model::config::text::read(&file), file.canonicalize())
        else {
            return;
        };
        let folder = file.parent().unwrap_or(&file);
        let config: Value = serde_json::from_str(&jsonc::to_json(&text)).unwrap_or_default();
        let options = &config["compilerOptions"];
        let has_variable = |field: &str| options[field].to_string().contains("${configDir}");
        self.is_complete &= !has_variable("baseUrl") && !has_variable("paths");
        if let Some(base_url) = options["baseUrl"].as_str() {
            self.base_urls.insert(join(folder, base_url));
        }
        for (pattern, targets) in options["paths"].as_object().into_iter().flatten() {
            self.aliases.extend(strings(targets).map(|target| Alias {
                pattern: pattern.clone(),
                target: target.to_owned(),
                folder: folder.to_owned(),
            }));
        }
        for base in strings(&config["extends"]) {
            let paths = if base.starts_with(['.', '/']) {
                vec![join(folder, base)]
            } else {
                self.add_package(folder, base);
                let in_packages = |ancestor: &Path| ancestor.join("node_modules").join(base);
                folder.ancestors().map(in_packages).collect()
            };
            let variants = |path: PathBuf| {
                [
                    path.with_added_extension("json"),
                    path.join(TSCONFIG_NAMES[0]),
                    path,
                ]
            };
            let files: Vec<_> = paths.into_iter().flat_map(variants).collect();
            // The `exports` of a package can name any file.
            self.is_complete &= files.iter().any(|file| file.is_file());
            for file in files.into_iter().filter(|file| !file.is_dir()) {
                self.add_tsconfig(file);
            }
        }
    }
}

/// The strings of a field that contains one string or a list.
fn strings(value: &Value) -> impl Iterator<Item = &str> {
    let items = value.as_array().into_iter().flatten();
    items.chain([value]).filter_map(Value::as_str)
}

pub(super) fn is_in_package(path: &Path) -> bool {
    path.iter().any(|name| name == "node_modules")
}

/// Joins two paths and removes `..` without following links, as esbuild does.
pub(super) fn join(folder: &Path, path: &str) -> PathBuf {
    let mut joined = folder.to_owned();
    for component in Path::new(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                joined.pop();
            }
            other => joined.push(other),
        }
    }
    joined
}
