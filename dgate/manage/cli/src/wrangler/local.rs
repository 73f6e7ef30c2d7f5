//! Builds the resources that serve a Worker locally at `/`, for `dgate dev`, `dgate module run` and
//! `dgate module test`.

use super::bindings::bound_to;
use super::hyperdrive;
use super::names;
use super::variables::{SecretFiles, Variables};
use super::worker::Worker;
use crate::bundler::{add_inputs, bundle_resources};
use dgate_model::config::{Files, Node, Problem};
use http::Uri;
use serde_json::{Map, Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const UPSTREAM: &str = "upstream";

/// The Worker projects to run locally.
pub struct LocalProjects<'a> {
    /// The folder of the primary Worker, which receives the requests.
    pub folder: &'a Path,
    /// The folders of the Workers called through service bindings.
    pub others: &'a [PathBuf],
    pub environment: Option<&'a str>,
    /// The origin server for `fetch(request)`.
    pub upstream: Option<&'a str>,
}

pub struct LocalResources {
    pub resources: Node,
    /// The input files of the resources.
    pub files: Files,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
}

impl LocalProjects<'_> {
    /// Reads and bundles all projects.
    ///
    /// # Errors
    /// A project is invalid, or cannot be bundled.
    pub fn read(&self) -> Result<LocalResources, Vec<Problem>> {
        self.resources_for(Worker::read(self.folder, self.environment)?)
    }

    /// Like [`Self::read`], but skips the primary Worker's source, assets, schedule and consumers,
    /// so it needs no build.
    ///
    /// # Errors
    /// A project is invalid, or one of the other Workers cannot be bundled.
    pub fn read_without_code(&self) -> Result<LocalResources, Vec<Problem>> {
        self.resources_for(Worker::without_code(self.folder, self.environment)?)
    }

    /// Whether `file` is the primary Worker's entry point.
    ///
    /// # Errors
    /// The wrangler file is invalid.
    pub fn is_main(&self, file: &Path) -> Result<bool, Vec<Problem>> {
        Ok(Worker::without_code(self.folder, self.environment)?.has_main(file))
    }

    fn resources_for(&self, first: Worker) -> Result<LocalResources, Vec<Problem>> {
        let mut workers = vec![first];
        for folder in self.others {
            workers.push(Worker::read(folder, self.environment)?);
        }
        let mut secrets = Vec::new();
        let mut addresses = BTreeSet::new();
        let others = self.others.iter().map(PathBuf::as_path);
        let folders = [self.folder].into_iter().chain(others);
        for (worker, folder) in workers.iter_mut().zip(folders) {
            let mut variables = local_variables(worker, folder, self.environment)?;
            addresses.extend(hyperdrive::add_local_urls(worker, &mut variables));
            let strings = worker.env.values().filter_map(Json::as_str);
            addresses.extend(
                strings
                    .chain(variables.values().map(String::as_str))
                    .filter_map(loopback_address),
            );
            secrets.extend(bind_secrets(&worker.name, variables, &mut worker.env));
            hyperdrive::bind(&worker.file, &mut worker.env);
        }
        mark_absent_services(&mut workers);
        let mut resources = Node::from_json(&self.resources(&workers, secrets, &addresses));
        let mut files = Files::new();
        // The sources are bundled already, so this only reads the assets.
        bundle_resources(&mut resources, &mut files, &|_, _| false)?;
        let mut warnings = Vec::new();
        for (at, worker) in workers.into_iter().enumerate() {
            files.extend(
                worker
                    .main
                    .map(|main| (format!("/modules/{at}/source"), main)),
            );
            add_inputs(&mut files, worker.inputs);
            warnings.extend(worker.warnings);
        }
        Ok(LocalResources {
            resources,
            files,
            warnings,
        })
    }

    fn resources(
        &self,
        workers: &[Worker],
        secrets: Vec<Json>,
        addresses: &BTreeSet<String>,
    ) -> Json {
        let collections: BTreeMap<_, _> = workers.iter().flat_map(Worker::collections).collect();
        let modules: Vec<_> = workers
            .iter()
            .map(|worker| local_module(worker, addresses))
            .collect();
        let served = &modules[0]["name"];
        let mut resources = json!({
            "namespaces": [{"name": "default"}],
            "secrets": secrets,
            "collections": Vec::from_iter(collections.into_values()),
            "routes": [{"name": served, "paths": ["/**"], "modules": [served]}],
        });
        resources["modules"] = modules.into();
        if let Some(url) = self.upstream {
            resources["services"] =
                json!([{"name": UPSTREAM, "urls": [url], "preserve_host": true}]);
            resources["routes"][0]["service"] = UPSTREAM.into();
        }
        resources
    }
}

/// Builds the Worker's module resource, granting network access to `addresses` as well as public
/// hosts.
fn local_module(worker: &Worker, addresses: &BTreeSet<String>) -> Json {
    let mut module = worker.module(worker.env.clone());
    if !addresses.is_empty() {
        let hosts = ["*"]
            .into_iter()
            .chain(addresses.iter().map(String::as_str));
        module["permissions"]["net"] = hosts.collect();
    }
    module
}

/// Returns the host and port if `value` is a loopback URL or address.
fn loopback_address(value: &str) -> Option<String> {
    let uri: Uri = value.parse().ok()?;
    let host = uri
        .host()
        .filter(|host| matches!(*host, "localhost" | "127.0.0.1" | "[::1]"))?;
    match uri.port_u16().filter(|port| *port > 0) {
        Some(port) => Some(format!("{host}:{port}")),
        None => Some(host.to_owned()),
    }
}

fn local_variables(
    worker: &mut Worker,
    folder: &Path,
    environment: Option<&str>,
) -> Result<Variables, Vec<Problem>> {
    let secrets = SecretFiles::for_development(folder, environment)?;
    worker.inputs.extend(secrets.files);
    worker.warnings.extend(secrets.warnings);
    let all = secrets.variables;
    for name in &worker.file.settings.secrets.required {
        if !all.contains_key(name) {
            let detail = format!("the secret `{name}` has no value: add it to .dev.vars");
            worker
                .warnings
                .push(worker.file.warning("/secrets/required", detail));
        }
    }
    Ok(all)
}

/// Binds variables in `env` as secrets, so that the log redacts them. Returns the secret resources.
pub(super) fn bind_secrets(
    module: &str,
    variables: Variables,
    env: &mut Map<String, Json>,
) -> Vec<Json> {
    let mut secrets = Vec::new();
    for (name, value) in variables {
        // A secret cannot be empty.
        if value.is_empty() {
            env.insert(name, value.into());
            continue;
        }
        let secret = names::for_binding(module, &name);
        env.insert(name, json!({"secret": secret}));
        secrets.push(json!({"name": secret, "data": value}));
    }
    secrets
}

/// Marks service bindings to Workers that are not running as unsupported, so that the caller still
/// starts, as in wrangler.
fn mark_absent_services(workers: &mut [Worker]) {
    let running: BTreeSet<_> = workers.iter().map(|worker| worker.name.clone()).collect();
    for worker in workers {
        let absent =
            bound_to(&worker.env, "module").filter(|(_, module)| !running.contains(*module));
        let absent: Vec<_> = absent
            .map(|(name, module)| (name.to_owned(), module.to_owned()))
            .collect();
        for (name, module) in absent {
            let detail = format!(
                "`env.{name}` throws, because the Worker `{module}` is not running: add `--with DIR` for its folder"
            );
            worker
                .warnings
                .push(worker.file.warning("/services", detail));
            worker.env.insert(
                name,
                json!({"unsupported": format!("the Worker `{module}` without `--with`")}),
            );
        }
    }
}
