//! Loads the Cloudflare Worker project that contains a module, for `dgate module run` and
//! `dgate module test`.
//!
//! The resources are the same as in `dgate dev`. The wrangler file's `main` entry point runs as the
//! complete Worker, and any other module in the project inherits the Worker's `env`.

use crate::cli::project::config_file;
use dgate_cli::bundler;
use dgate_cli::wrangler::{self, LocalProjects};
use dgate_js::testing::CollectionBinding;
use dgate_model::config::Problem;
use dgate_model::resource::{Env, EnvValue};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The fields that the `main` module inherits from the Worker, in addition to `env` and the source.
const WORKER_FIELDS: [&str; 5] = ["api", "assets", "consumes", "limits", "schedule"];

/// A value of `--env`.
#[derive(Clone)]
enum EnvArgument {
    Variable(String, String),
    Environment(String),
}

fn parse_env(text: &str) -> Result<EnvArgument, &'static str> {
    match text.split_once('=') {
        None if !text.is_empty() => Ok(EnvArgument::Environment(text.to_owned())),
        Some((name, value)) if !name.is_empty() => {
            Ok(EnvArgument::Variable(name.to_owned(), value.to_owned()))
        }
        _ => Err("expected `NAME=VALUE`"),
    }
}

/// The `--env` and `--with` options.
#[derive(Clone, clap::Args)]
#[group(id = "project")]
pub(super) struct Options {
    /// Set an `env` variable, unless a test overrides it; repeatable. A name without a value
    /// selects an environment from the wrangler file
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_env)]
    env: Vec<EnvArgument>,
    /// Folder of another Worker, for service bindings; repeatable
    #[arg(long = "with", value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    other_workers: Vec<PathBuf>,
}

impl Options {
    pub(super) fn variables(&self) -> Vec<(String, String)> {
        let variables = self.env.iter().filter_map(|argument| match argument {
            EnvArgument::Variable(name, value) => Some((name.clone(), value.clone())),
            EnvArgument::Environment(_) => None,
        });
        variables.collect()
    }

    /// Returns the options that select a Worker's environment and its service bindings.
    pub(super) fn for_loader(&self) -> crate::cli::project::Options {
        crate::cli::project::Options {
            environment: self.environment().map(str::to_owned),
            other_workers: self.other_workers.clone(),
            ..Default::default()
        }
    }

    fn environment(&self) -> Option<&str> {
        self.env.iter().rev().find_map(|argument| match argument {
            EnvArgument::Environment(name) => Some(name.as_str()),
            EnvArgument::Variable(..) => None,
        })
    }

    fn needs_project(&self) -> bool {
        self.environment().is_some() || !self.other_workers.is_empty()
    }

    /// Fails if Worker-only options are set but none of `paths` is inside a Worker project.
    pub(super) fn check_applies_to(&self, paths: &[PathBuf]) -> Result<(), String> {
        if self.needs_project() && !paths.iter().any(|path| find_project_root(path).is_some()) {
            return Err("--with, and --env without `=`, need a project with a wrangler file: expected `NAME=VALUE`".to_owned());
        }
        Ok(())
    }
}

/// Finds the nearest ancestor folder that contains a wrangler file. The search stops at a DGate
/// configuration file, which takes precedence as in `dgate dev`.
pub(super) fn find_project_root(path: &Path) -> Option<PathBuf> {
    let path = Path::new(".").join(path).canonicalize().ok()?;
    let mut candidates = path
        .ancestors()
        .take_while(|folder| config_file(folder).is_none());
    let folder = candidates.find(|folder| wrangler::find(folder).is_some())?;
    // Prefer a relative path, to keep messages short.
    let current = std::env::current_dir().ok();
    let relative = current.and_then(|current| folder.strip_prefix(current).ok());
    Some(relative.unwrap_or(folder).to_owned())
}

/// A cache of loaded projects, because one command may build many gateways.
pub(super) struct Projects {
    pub(super) options: Options,
    cache: Mutex<BTreeMap<ProjectKey, Arc<Project>>>,
    warnings: Mutex<BTreeSet<String>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ProjectKey {
    folder: PathBuf,
    is_main: bool,
}

/// The resources that a module inherits from its Worker project.
pub(super) struct Project {
    /// The same bundle that `dgate dev` would apply. The first module is the Worker.
    resources: Value,
    is_main: bool,
}

impl Projects {
    pub(super) fn new(options: Options) -> Self {
        Self {
            options,
            cache: Mutex::default(),
            warnings: Mutex::default(),
        }
    }

    /// Returns the project containing `path`, which is a module's file or, for an inline module,
    /// its folder.
    pub(super) fn containing(&self, path: &Path) -> Result<Option<Arc<Project>>, String> {
        let Some(folder) = find_project_root(path) else {
            return Ok(None);
        };
        let local = LocalProjects {
            folder: &folder,
            others: &self.options.other_workers,
            environment: self.options.environment(),
            upstream: None,
        };
        let is_main = local
            .is_main(path)
            .map_err(|problems| describe(&problems))?;
        let key = ProjectKey {
            folder: folder.clone(),
            is_main,
        };
        if let Some(cache) = self.cache.lock().get(&key) {
            return Ok(Some(cache.clone()));
        }
        let loaded = if is_main {
            local.read()
        } else {
            local.read_without_code()
        };
        let loaded = loaded.map_err(|problems| describe(&problems))?;
        for warning in &loaded.warnings {
            self.print_once(&format!("warning: {warning}"));
        }
        let project = Arc::new(Project {
            resources: loaded.resources.to_json(),
            is_main,
        });
        self.cache.lock().insert(key, project.clone());
        Ok(Some(project))
    }

    /// Returns the `env` visible to a test file's own code.
    pub(super) fn test_env(&self, file: &Path) -> Result<Env, String> {
        let project = self.containing(file)?;
        let mut env = project
            .map(|project| project.env_outside_gateway())
            .unwrap_or_default();
        for (name, value) in self.options.variables() {
            env.insert(name, EnvValue::Text(value));
        }
        Ok(env)
    }

    /// Prints a line, unless an earlier gateway has caused it too.
    pub(super) fn print_once(&self, line: &str) {
        if self.warnings.lock().insert(line.to_owned()) {
            eprintln!("{line}");
        }
    }
}

impl Project {
    /// Returns the Worker's module resource.
    pub(super) fn worker(&self) -> &Value {
        &self.resources["modules"][0]
    }

    /// Returns the Worker's bundled source, if the module is `main`.
    pub(super) fn source(&self) -> Option<&str> {
        self.worker()["source"].as_str().filter(|_| self.is_main)
    }

    /// Merges the project's resources into a bundle in which the module is called `name`. Existing
    /// resources and fields take precedence.
    pub(super) fn add_to(&self, bundle: &mut Value, name: &str) {
        let mut resources = self.resources.clone();
        for module in items_mut(&mut resources["modules"]) {
            self.rename_bindings(module, name);
        }
        let worker = resources["modules"][0].take();
        if let Some(module) =
            items_mut(&mut bundle["modules"]).find(|module| module["name"] == name)
        {
            self.add_defaults(module, &worker);
        }
        for list in ["secrets", "collections", "modules"] {
            let mut all: Vec<_> = items_mut(&mut bundle[list]).map(Value::take).collect();
            for resource in items_mut(&mut resources[list]) {
                if !resource.is_null() && all.iter().all(|other| other["name"] != resource["name"])
                {
                    all.push(resource.take());
                }
            }
            bundle[list] = all.into();
        }
    }

    /// Redirects service bindings from the Worker's name to `name`, because the module is named
    /// after its file.
    fn rename_bindings(&self, module: &mut Value, name: &str) {
        let to_worker = json!({"module": self.worker()["name"]});
        let env = module["env"].as_object_mut().into_iter().flatten();
        for (_, binding) in env.filter(|(_, binding)| **binding == to_worker) {
            *binding = if self.is_main {
                json!({"module": name})
            } else {
                json!({"unsupported": "service, from another file than `main` to its Worker"})
            };
        }
    }

    fn add_defaults(&self, module: &mut Value, worker: &Value) {
        let fields = if self.is_main {
            &WORKER_FIELDS[..]
        } else {
            &[]
        };
        for field in fields.iter().chain(&["env"]) {
            match (worker.get(field), module.get_mut(field)) {
                (Some(default), None) => module[field] = default.clone(),
                (Some(Value::Object(defaults)), Some(Value::Object(overrides))) => {
                    for (name, value) in defaults {
                        overrides.entry(name).or_insert_with(|| value.clone());
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the `env` for a test's own code. That code runs outside a gateway, so secrets are
    /// resolved to plain strings.
    pub(super) fn env_outside_gateway(&self) -> Env {
        let declared = serde_json::from_value(self.worker()["env"].clone());
        let mut env: Env = declared.unwrap_or_default();
        for value in env.values_mut() {
            *value = match &*value {
                EnvValue::Secret(name) => {
                    EnvValue::Text(self.secret(name).unwrap_or_default().to_owned())
                }
                EnvValue::Module(_) | EnvValue::Hyperdrive(_) => {
                    EnvValue::Unsupported("service or Hyperdrive outside a `gateway`".to_owned())
                }
                _ => continue,
            };
        }
        env
    }

    fn secret(&self, name: &str) -> Option<&str> {
        let mut secrets = self.resources["secrets"].as_array()?.iter();
        secrets.find(|secret| secret["name"] == name)?["data"].as_str()
    }

    /// Returns the Worker's KV and queue bindings, followed by the bindings of the Workers it calls.
    pub(super) fn collection_bindings(&self) -> Vec<CollectionBinding> {
        let modules = self.resources["modules"].as_array().into_iter().flatten();
        let mut bindings = Vec::new();
        for (name, binding) in modules
            .filter_map(|module| module["env"].as_object())
            .flatten()
        {
            if let Some(collection) = binding["collection"].as_str().or(binding["queue"].as_str()) {
                bindings.push(CollectionBinding {
                    name: name.clone(),
                    collection: collection.to_owned(),
                });
            }
        }
        bindings
    }
}

pub(super) fn describe(problems: &[Problem]) -> String {
    bundler::lines(problems).join("\n")
}

fn items_mut(list: &mut Value) -> impl Iterator<Item = &mut Value> {
    list.as_array_mut().into_iter().flatten()
}
