//! Loads the declaration of a module for `dgate module run`, with the loader of `dgate dev`.
//!
//! The module keeps its fields and its project's modules, secrets and data. Routes and settings are
//! dropped, and all services point to the command's upstream. A file that no bundle declares gets a
//! generated declaration.

use super::project::{Projects, find_project_root};
use super::secrets::Secrets;
use super::show::{SourceFiles, report};
use super::sources::Sources;
use crate::cli::project::{self, Project, declaring_folders, is_same_file};
use crate::start::Builder;
use dgate_cli::bundler::ModuleFilesError;
use dgate_model::config::joined::resource_key;
use dgate_model::config::{Files, Loaded, Node};
use dgate_model::resource::{Key, Kind, read_bundle};
use dgate_model::shipped;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The `--project` and `--overlay` options.
#[derive(clap::Args)]
#[group(id = "declaration")]
pub(super) struct Options {
    /// Folder with the bundles that declare the module, if it is not found automatically
    #[arg(long = "project", value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    folder: Option<PathBuf>,
    /// File of merge patches to apply to those bundles, as for `dgate apply`; repeatable
    #[arg(long = "overlay", value_name = "FILE", value_hint = clap::ValueHint::AnyPath)]
    overlays: Vec<PathBuf>,
}

/// What declares a module.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Origin {
    Bundle,
    /// A wrangler file, as its `main`.
    Worker,
    Undeclared,
}

/// A module in its loaded project.
pub(super) struct Declaration {
    pub(super) key: Key,
    pub(super) origin: Origin,
    pub(super) files: Files,
    pub(super) source_files: SourceFiles,
    /// The module's position in `modules`.
    index: usize,
    resources: Value,
}

/// What the command line changes in a declaration.
pub(super) struct Overrides<'a> {
    pub(super) upstream: &'a str,
    pub(super) env: Vec<(String, String)>,
    pub(super) secrets: Secrets,
    pub(super) permit_net: &'a [String],
}

impl Options {
    /// Loads the project that declares `module`, which is a file or a module's name.
    ///
    /// # Errors
    /// The project or the module's files cannot be loaded.
    pub(super) fn load(
        &self,
        module: &Path,
        projects: &Projects,
    ) -> Result<Declaration, ModuleFilesError> {
        let folders = match &self.folder {
            Some(folder) => vec![folder.clone()],
            None if find_project_root(module).is_some() => Vec::new(),
            None => declaring_folders(module),
        };
        let declaration = match folders.as_slice() {
            [] if self.overlays.is_empty() => return Declaration::from_file(module, projects),
            [] => Err("no bundle declares the module: add --project DIR".to_owned()),
            [folder] => self.load_from(folder, module),
            [first, second, ..] => Err(format!(
                "{} and {} both declare the module: choose one with --project DIR",
                first.display(),
                second.display()
            )),
        };
        declaration.map_err(ModuleFilesError::Project)
    }

    fn load_from(&self, folder: &Path, module: &Path) -> Result<Declaration, String> {
        let options = project::Options {
            overlays: self.overlays.clone(),
            prefers_bundles: true,
            ..Default::default()
        };
        let mut project = Project::new(folder, options, Builder::default().all_plugins());
        let layout = project.survey().layout;
        let version = project.load(&layout).map_err(|error| {
            format!(
                "{}\nthe module runs as the project in `{}` declares it: fix the errors above, or choose another project with --project DIR",
                report(&error),
                folder.display()
            )
        })?;
        for warning in &version.warnings {
            eprintln!("{warning}");
        }
        Declaration::new(version.loaded, folder, module)
    }
}

impl Declaration {
    /// Declares a file and its imports, with the resources of the Worker project around it.
    fn from_file(file: &Path, projects: &Projects) -> Result<Self, ModuleFilesError> {
        let mut sources = Sources::default();
        let name = sources.add_in_project(projects, file, None)?;
        let env = BTreeMap::from_iter(projects.options.variables());
        let mut fields = json!({"env": env});
        let mut origin = Origin::Undeclared;
        if let Some(project) = sources.project(&name) {
            let worker = project.worker();
            fields["schedule"] = worker["schedule"].clone();
            if let Some(hosts) = worker["permissions"].get("net") {
                fields["permissions"] = json!({"net": hosts});
            }
            if project.source().is_some() {
                origin = Origin::Worker;
            }
        }
        let (modules, files) = sources.modules(|_| fields.clone());
        let index = modules.iter().position(|module| module["name"] == name);
        let mut resources = json!({"modules": modules});
        sources.add_projects_to(&mut resources);
        Ok(Self {
            key: Key::new(Kind::Module, "default", name),
            origin,
            source_files: SourceFiles::new(files.values().cloned()),
            files,
            index: index.unwrap_or_default(),
            resources,
        })
    }

    /// Returns the first entry of the module's `schedule`, or an empty string.
    pub(super) fn cron(&self) -> String {
        let first = &self.resources["modules"][self.index]["schedule"][0];
        first.as_str().unwrap_or_default().to_owned()
    }

    fn new(loaded: Loaded, folder: &Path, module: &Path) -> Result<Self, String> {
        let source_files = SourceFiles::from_loaded(&loaded);
        let empty = Node::from_json(&json!({}));
        let mut resources = loaded.resources.unwrap_or(empty);
        let mut errors = shipped::expand_entries(&mut resources);
        errors.extend(read_bundle(&resources).err().unwrap_or_default());
        let folder = folder.display();
        if let Some(error) = errors.first() {
            let detail = &error.detail;
            return Err(format!("{detail}: run `dgate check {folder}` for details"));
        }
        let keys = (0..).map_while(|at: usize| {
            let item = resources.at(&format!("/modules/{at}"))?;
            resource_key(Kind::Module, item, None)
        });
        let mut found = keys.enumerate().filter(|(at, key)| {
            let source = loaded.files.get(&format!("/modules/{at}/source"));
            source.is_some_and(|source| is_same_file(source, module))
                || module == Path::new(&key.name)
        });
        let Some((index, key)) = found.next() else {
            return Err(format!("{folder} does not declare the module"));
        };
        if let Some((_, other)) = found.next() {
            return Err(format!(
                "{folder} declares the module as `{}` and `{}`: pass a unique name instead of the file",
                key.path(),
                other.path()
            ));
        }
        Ok(Self {
            key,
            origin: Origin::Bundle,
            files: loaded.files,
            source_files,
            index,
            resources: resources.to_json(),
        })
    }

    /// Returns a bundle without routes. Its service `upstream` is in the module's namespace.
    pub(super) fn bundle(&self, overrides: Overrides<'_>) -> Value {
        let list = |kind: Kind| {
            let items = self.resources[kind.plural()].as_array();
            items.cloned().unwrap_or_default()
        };
        let namespace = self.key.namespace.as_str();
        let mut modules = list(Kind::Module);
        for module in &mut modules {
            module["schedule"] = json!([]);
        }
        let module = &mut modules[self.index];
        for (name, value) in overrides.env {
            module["env"][name] = json!(value);
        }
        if !overrides.permit_net.is_empty() {
            module["permissions"]["net"] = json!(overrides.permit_net);
        }
        let mut secrets = list(Kind::Secret);
        for (name, data) in overrides.secrets {
            secrets.retain(|secret| identify(secret) != (namespace, name.as_str()));
            secrets.push(json!({"namespace": namespace, "name": name, "data": data}));
            match &mut module["permissions"]["secrets"] {
                Value::Array(names) => names.push(json!(name)),
                absent => *absent = json!([name]),
            }
        }
        let declared_services = list(Kind::Service);
        let mut services: BTreeSet<_> = declared_services.iter().map(identify).collect();
        services.insert((namespace, "upstream"));
        let services = services.into_iter().map(|(namespace, name)| {
            json!({"namespace": namespace, "name": name, "urls": [overrides.upstream]})
        });
        let services: Vec<_> = services.collect();
        let collections = list(Kind::Collection);
        let all = [&modules, &secrets, &services, &collections];
        let namespaces = all.into_iter().flatten().map(|item| identify(item).0);
        let namespaces: BTreeSet<_> = namespaces.collect();
        json!({
            "namespaces": Vec::from_iter(namespaces.iter().map(|name| json!({"name": name}))),
            // Otherwise, only the namespace `default` gets requests for all hosts.
            "domains": [{"namespace": namespace, "name": "run", "patterns": ["*"]}],
            "modules": modules,
            "secrets": secrets,
            "services": services,
            "collections": collections,
            "documents": list(Kind::Document),
        })
    }
}

/// Returns a resource's namespace and name.
fn identify(resource: &Value) -> (&str, &str) {
    let namespace = resource["namespace"].as_str().unwrap_or("default");
    (namespace, resource["name"].as_str().unwrap_or_default())
}
