//! Reads module files and their sibling imports, and converts them to resources for an in-process
//! gateway.

use super::project::{Project, Projects};
use crate::cli::project::module_resources;
use crate::start::Builder;
use dgate_cli::bundler::{ModuleFilesError, bundle_module, module_with_imports, relocate};
use dgate_gateway::{DeclaredBundle, Gateway, apply_bundle};
use dgate_js::testing::CollectionBinding;
use dgate_js::{LoadError, ModuleFile, file_name_problem, sibling_file, siblings};
use dgate_model::StartError;
use dgate_model::config::{Files, Node};
use dgate_model::resource::{Language, Module};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The modules to load into an in-process gateway.
#[derive(Default)]
pub(super) struct Sources {
    /// Modules and their paths, keyed by name. An inline module has no path.
    modules: BTreeMap<String, (Option<PathBuf>, Module)>,
    /// The Worker project that each module belongs to, keyed by module name.
    projects: BTreeMap<String, Arc<Project>>,
}

impl Sources {
    /// Like [`Self::add`], but also loads the Worker project that contains the file, if any.
    pub(super) fn add_in_project(
        &mut self,
        projects: &Projects,
        file: &Path,
        name: Option<String>,
    ) -> Result<String, ModuleFilesError> {
        let project = projects
            .containing(file)
            .map_err(ModuleFilesError::Project)?;
        let name = match project
            .as_deref()
            .and_then(|project| Some((project, project.source()?)))
        {
            Some((project, source)) => self.add_worker(project, source, file, name),
            None => self.add(file, name)?,
        };
        self.projects
            .extend(project.map(|project| (name.clone(), project)));
        Ok(name)
    }

    /// Adds a Worker's bundled source. Falls back to the Worker's name if the file name, such as
    /// `_worker.js`, is not a valid module name.
    fn add_worker(
        &mut self,
        project: &Project,
        source: &str,
        file: &Path,
        name: Option<String>,
    ) -> String {
        let worker = project.worker();
        let name = name.unwrap_or_else(|| match file_name_problem(file) {
            None => file
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned(),
            Some(_) => worker["name"].as_str().unwrap_or_default().to_owned(),
        });
        let language = if worker["type"] == "javascript" {
            Language::JavaScript
        } else {
            Language::TypeScript
        };
        let module = Module::new("default", name.as_str(), language, source.to_owned());
        self.modules
            .insert(name.clone(), (Some(file.to_owned()), module));
        name
    }

    /// Returns the Worker project that a module belongs to.
    pub(super) fn project(&self, name: &str) -> Option<&Project> {
        self.projects.get(name).map(Arc::as_ref)
    }

    /// Merges the projects' resources into a bundle that already contains the modules. Returns the
    /// projects' KV and queue bindings.
    pub(super) fn add_projects_to(&self, bundle: &mut Value) -> Vec<CollectionBinding> {
        let mut bindings = Vec::new();
        for (name, project) in &self.projects {
            project.add_to(bundle, name);
            bindings.extend(project.collection_bindings());
        }
        bindings
    }

    /// Adds a file and its imports. Returns the name of the module, which defaults to the name of
    /// the file.
    fn add(&mut self, file: &Path, mut name: Option<String>) -> Result<String, ModuleFilesError> {
        let mut first = None;
        for ModuleFile { path, mut module } in module_with_imports(file)? {
            let explicit_name = name.take();
            if explicit_name.is_none()
                && let Some(why) = file_name_problem(&path)
            {
                let source = std::io::Error::new(std::io::ErrorKind::InvalidInput, why);
                return Err(LoadError::Read { path, source }.into());
            }
            module.name = explicit_name.unwrap_or(module.name);
            first.get_or_insert_with(|| module.name.clone());
            self.modules
                .insert(module.name.clone(), (Some(path), module));
        }
        Ok(first.unwrap_or_default())
    }

    /// Adds a TypeScript source without a file. Its imports refer to files in `folder`.
    pub(super) fn add_inline(
        &mut self,
        projects: &Projects,
        folder: &Path,
        name: &str,
        text: String,
    ) -> Result<(), String> {
        let mut module = Module::new("default", name, Language::TypeScript, text);
        bundle_module(&folder.join(format!("{name}.ts")), &mut module)
            .map_err(|e| e.to_string())?;
        for file in siblings(&module)
            .iter()
            .filter_map(|s| sibling_file(folder, s))
        {
            let stem = file.file_stem().unwrap_or_default().to_string_lossy();
            if !self.modules.contains_key(&*stem) {
                self.add(&file, None).map_err(|e| e.to_string())?;
            }
        }
        self.modules.insert(name.to_owned(), (None, module));
        if let Some(project) = projects.containing(folder)? {
            self.projects.insert(name.to_owned(), project);
        }
        Ok(())
    }

    /// Returns each module with its file, if it has one.
    pub(super) fn all(&self) -> impl Iterator<Item = (Option<&Path>, &Module)> {
        let modules = self.modules.values();
        modules.map(|(path, module)| (path.as_deref(), module))
    }

    /// Returns a bundle's `modules` list, with `extra_fields` merged into each module, and the
    /// source file paths.
    pub(super) fn modules(&self, extra_fields: impl Fn(&str) -> Value) -> (Vec<Value>, Files) {
        let entries = self
            .modules
            .values()
            .map(|(path, resource)| (path.as_ref(), resource));
        module_resources(entries, extra_fields)
    }
}

/// Builds a gateway from an in-memory bundle.
pub(super) fn build_with_bundle(
    builder: Builder,
    bundle: &Value,
    files: &Files,
) -> Result<Gateway, StartError> {
    let gateway = builder.build_now()?;
    apply(&gateway, bundle, files)?;
    Ok(gateway)
}

/// Replaces the resources of a gateway from [`build_with_bundle`].
pub(super) fn apply(gateway: &Gateway, bundle: &Value, files: &Files) -> Result<(), StartError> {
    let declared = DeclaredBundle {
        bundle: &Node::from_json(bundle),
        files,
        source: None,
        json_pointer: "",
    };
    let applied = apply_bundle(gateway.control(), &declared);
    applied.map_err(|error| relocate(error, declared.bundle, files))?;
    Ok(())
}
