//! Loads a project's folder for `dgate dev`, `dgate check` and `dgate module`.
//!
//! - `layout` determines which files declare the resources.
//! - `bundles` reads bundles with the reader and the bundler of `dgate apply`.
//! - `modules` generates resources for a folder that declares none.
//!
//! A Cloudflare Worker is converted by `dgate_cli::wrangler`, as for `dgate deploy`.

mod bundles;
mod layout;
mod modules;

pub(super) use bundles::{DeclaredSource, bundle_modules, declared_source};
pub(super) use layout::{Layout, Survey, config_file, declaring_folders, is_same_file};
pub(super) use modules::is_source;

use dgate_cli::bundler::relocate;
use dgate_cli::wrangler::{LocalProjects, add_env_file};
use dgate_core::Registry;
use dgate_model::StartError;
use dgate_model::config::joined::JoinedBundle;
use dgate_model::config::{
    self, ConfigError, Diagnostic, Environment, Files, Loaded, Problem, Span,
};
use dgate_model::resource::Module;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The options that change what a folder serves.
#[derive(Default)]
pub(super) struct Options {
    pub(super) upstream: Option<String>,
    pub(super) packages: Vec<String>,
    pub(super) overlays: Vec<PathBuf>,
    /// The environment in the wrangler file.
    pub(super) environment: Option<String>,
    pub(super) other_workers: Vec<PathBuf>,
    /// Variables that take precedence over the environment.
    pub(super) variables: BTreeMap<String, String>,
    /// Whether bundles are served even if they declare none of the folder's module files.
    pub(super) prefers_bundles: bool,
}

/// A project's folder, which can be loaded repeatedly.
pub(super) struct Project {
    pub(super) dir: PathBuf,
    options: Options,
    /// The plugins whose schemas determine the types of variables.
    plugins: Registry,
    compiler: modules::Compiler,
}

/// The settings and resources of a project, with its modules bundled.
pub(super) struct LoadedProject {
    pub(super) loaded: Loaded,
    /// Warnings about skipped source files and bindings, variables, and unsupported imports.
    pub(super) warnings: Vec<String>,
    /// The positions of the resources, if they come from bundles.
    joined: Option<JoinedBundle>,
}

impl Project {
    pub(super) fn new(dir: &Path, options: Options, plugins: Registry) -> Self {
        Self {
            dir: dir.to_owned(),
            options,
            plugins,
            compiler: modules::Compiler::default(),
        }
    }

    pub(super) fn survey(&self) -> Survey {
        Survey::new(&self.dir, &self.options)
    }

    /// Reads the files of `layout`, and bundles the modules.
    pub(super) fn load(&mut self, layout: &Layout) -> Result<LoadedProject, StartError> {
        let options = &self.options;
        let upstream = options.upstream.as_deref();
        let (environment, warnings) = self.environment(layout)?;
        let mut version = match layout {
            Layout::Modules => {
                modules::load(&self.dir, upstream, &options.packages, &mut self.compiler)
            }
            Layout::Worker => self.load_worker(),
            Layout::Configuration(file) => self.load_configuration(file, &environment),
            Layout::Bundles(files) => {
                let settings = match &files.configuration {
                    Some(file) => self.read_configuration(file, &environment),
                    None => config::load_environment(&self.dir, &environment),
                };
                let overlays = &options.overlays;
                bundles::load(settings, files, overlays, &environment, &self.plugins)
            }
        }?;
        version.warnings.extend(warnings);
        Ok(version)
    }

    /// Reads the settings without the bundles, whose errors do not prevent a server from starting.
    pub(super) fn load_settings(&mut self, layout: &Layout) -> Result<Loaded, StartError> {
        let Some(file) = layout.configuration() else {
            let (environment, _) = self.environment(layout)?;
            return Ok(config::load_environment(&self.dir, &environment)?);
        };
        match self.load(&Layout::Configuration(file.clone())) {
            Ok(version) => Ok(version.loaded),
            // The complete load also names the variables that the bundles lack.
            Err(error) => Err(self.load(layout).err().unwrap_or(error)),
        }
    }

    /// Returns the variables for the project's files, and the warnings about its `.env` file. A
    /// Worker reads that file as its secrets, and a folder of modules has no variables.
    fn environment(&self, layout: &Layout) -> Result<(Environment, Vec<String>), ConfigError> {
        let mut variables: BTreeMap<_, _> = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        variables.extend(self.options.variables.clone());
        let file = self.dir.join(".env");
        let mut warnings = Vec::new();
        if matches!(layout, Layout::Bundles(_) | Layout::Configuration(_)) && file.is_file() {
            dgate_core::content::keep_private(&file);
            warnings = add_env_file(&file, &mut variables)
                .map_err(|problems| ConfigError::from_problems(None, problems))?;
        }
        Ok((variables.into_iter().collect(), warnings))
    }

    /// Whether loading may read files in any folder, which a failed load does not report.
    pub(super) fn may_have_unknown_inputs(&self, layout: &Layout) -> bool {
        !matches!(layout, Layout::Modules)
            || !self.options.packages.is_empty()
            || modules::needs_bundling(&self.dir)
    }

    fn load_configuration(
        &self,
        file: &Path,
        environment: &Environment,
    ) -> Result<LoadedProject, StartError> {
        let mut loaded = self.read_configuration(file, environment)?;
        let warnings = match &mut loaded.resources {
            Some(resources) => bundle_modules(resources, &mut loaded.files)?,
            None => Vec::new(),
        };
        Ok(LoadedProject::new(loaded, warnings))
    }

    fn read_configuration(
        &self,
        file: &Path,
        environment: &Environment,
    ) -> Result<Loaded, ConfigError> {
        let Some(url) = &self.options.upstream else {
            return config::load_file(file, environment);
        };
        let detail = format!(
            "this file defines the services: add one with `urls: [{url}]`, or remove --upstream"
        );
        let problems = vec![problem(Some(file.to_owned()), None, detail)];
        Err(ConfigError::from_problems(None, problems))
    }

    fn load_worker(&self) -> Result<LoadedProject, StartError> {
        let projects = LocalProjects {
            folder: &self.dir,
            others: &self.options.other_workers,
            environment: self.options.environment.as_deref(),
            upstream: self.options.upstream.as_deref(),
        };
        let local = projects
            .read()
            .map_err(|problems| ConfigError::from_problems(None, problems))?;
        let loaded = Loaded {
            resources: Some(local.resources),
            files: local.files,
            ..default_config(&self.dir)?
        };
        Ok(LoadedProject::new(loaded, local.warnings))
    }
}

impl LoadedProject {
    fn new(loaded: Loaded, warnings: Vec<String>) -> Self {
        Self {
            loaded,
            warnings,
            joined: None,
        }
    }

    /// Maps a gateway's errors about the resources back to the project's files.
    pub(super) fn locate(&self, mut error: StartError) -> StartError {
        if let Some(joined) = &self.joined {
            bundles::locate(joined, &mut error);
        }
        match &self.loaded.resources {
            Some(resources) => relocate(error, resources, &self.loaded.files),
            None => error,
        }
    }
}

/// Returns the default configuration with environment overrides, for a folder without a
/// configuration file.
fn default_config(dir: &Path) -> Result<Loaded, ConfigError> {
    config::load_environment(dir, &Environment::from_env())
}

/// Formats the message about a file that is not served.
fn left_out(path: &Path, reason: &str) -> String {
    format!("{}: left out: {reason}", path.display())
}

/// Creates an error for a module file, with the line and column if they are known.
pub(super) fn problem(file: Option<PathBuf>, at: Option<(u32, u32)>, detail: String) -> Problem {
    let span = at.map(|(line, column)| Span::new(line as usize, column as usize));
    Problem {
        diagnostic: Diagnostic::new("", span.unwrap_or(Span::NONE), detail),
        variable: None,
        file,
    }
}

/// Returns a bundle's `modules` list, with `extra_fields` merged into each module, and the source
/// file paths.
pub(super) fn module_resources<'a>(
    modules: impl Iterator<Item = (Option<&'a PathBuf>, &'a Module)>,
    extra_fields: impl Fn(&str) -> Value,
) -> (Vec<Value>, Files) {
    let mut list = Vec::new();
    let mut files = Files::new();
    for (at, (path, module)) in modules.enumerate() {
        if let Some(path) = path {
            files.insert(format!("/modules/{at}/source"), path.clone());
        }
        let name = &module.name;
        let mut resource = json!({"name": name, "type": module.language, "source": module.source});
        if let Some(wasm) = &module.wasm {
            resource["wasm"] = wasm.to_json();
        }
        if let Some(fields) = resource.as_object_mut()
            && let Value::Object(extra_fields) = extra_fields(name)
        {
            fields.extend(extra_fields);
        }
        list.push(resource);
    }
    (list, files)
}
