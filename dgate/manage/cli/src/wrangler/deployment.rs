//! Builds the resources that `dgate deploy` sends for a Cloudflare Worker. A wrangler file does not
//! describe authentication, permissions or secrets, so their stored values are preserved.

use super::bindings::bound_to;
use super::hyperdrive;
use super::local::bind_secrets;
use super::names;
use super::placement::{ProtectedRoutes, StoredRoutes, declare_last, items, protects_hosts_of};
use super::routes::{self, Pattern};
use super::variables::{SecretFiles, Variables};
use super::worker::Worker;
use dgate_model::config::Problem;
use dgate_model::resource::Kind;
use serde_json::{Map, Value as Json, json};
use std::collections::BTreeSet;
use std::path::Path;

/// The fields of a module that an operator may have changed.
const PRESERVED_FIELDS: [&str; 5] = ["permissions", "private", "isolation", "on_error", "tags"];

/// The namespace and routes to deploy a Worker to.
pub(crate) struct Target<'a, E> {
    pub(crate) namespace: &'a str,
    /// The route patterns. If empty, the existing routes are kept, unless the file has `routes`.
    pub(crate) patterns: Vec<Pattern>,
    /// All routes in the namespace.
    pub(crate) routes: Vec<Json>,
    /// Needed only if the Worker has several routes.
    pub(crate) protected_routes: ProtectedRoutes,
    /// Whether all nodes of the gateway know an entry's `position`.
    pub(crate) supports_position: bool,
    pub(crate) stored: ReadResource<'a, E>,
}

/// Fetches a resource in the target namespace from the gateway.
type ReadResource<'a, E> = &'a dyn Fn(Kind, &str) -> Result<Option<Json>, E>;

/// The bundle to apply for a Worker, and its description.
pub(crate) struct Deployment {
    pub(crate) bundle: Json,
    /// The keys of the Worker's routes that the project no longer has.
    pub(crate) removed_routes: Vec<String>,
    /// Human-readable lines describing the Worker's routes, permissions and remaining setup steps.
    pub(crate) summary: Vec<String>,
}

impl Worker {
    /// The patterns in the wrangler file.
    pub(crate) fn patterns(&self) -> Result<Vec<Pattern>, Vec<Problem>> {
        routes::patterns_of(&self.file)
    }

    /// Whether more than one of the `stored` routes of a namespace belongs to this Worker.
    pub(crate) fn has_several_routes(&self, stored: &[Json]) -> bool {
        StoredRoutes::new(&self.name, stored)
            .worker_routes()
            .count()
            > 1
    }
}

impl Deployment {
    pub(crate) fn new<E>(
        worker: &Worker,
        secrets: Variables,
        target: &Target<'_, E>,
    ) -> Result<Self, E> {
        let stored = (target.stored)(Kind::Module, &worker.name)?.unwrap_or_default();
        let mut env = with_stored_secrets(worker, &stored);
        let warnings =
            hyperdrive::permission_warnings(&worker.file, &secrets, &stored["permissions"]["net"]);
        let secrets = bind_secrets(&worker.name, secrets, &mut env);
        let without_url = hyperdrive::bind(&worker.file, &mut env);
        let collections = new_collections(worker, target)?;
        let module = with_stored_fields(worker, env, &stored);
        let mut summary = describe_permissions(&module);
        summary.push(describe_limits(&module));
        summary.extend(warnings);
        for name in without_url {
            summary.push(format!(
                "warning: `env.{name}` throws, because it needs the URL of its database: put `{name}=URL` in the --secrets-file"
            ));
        }
        let RoutePlan { routes, removed } = plan_routes(worker, target, &mut summary);
        let mut bundle = json!({"secrets": secrets, "collections": collections, "modules": [module], "routes": routes});
        let lists = bundle.as_object_mut().into_iter().flat_map(Map::values_mut);
        for resource in lists.filter_map(Json::as_array_mut).flatten() {
            resource["namespace"] = target.namespace.into();
        }
        Ok(Self {
            bundle,
            removed_routes: removed,
            summary,
        })
    }

    /// Returns the variables in `.dev.vars` that the deployed Worker will lack.
    pub(crate) fn only_local_variables(
        &self,
        folder: &Path,
        environment: Option<&str>,
    ) -> Vec<String> {
        let local = SecretFiles::for_development(folder, environment).unwrap_or_default();
        let names = local.variables.into_keys();
        let env = &self.bundle["modules"][0]["env"];
        names.filter(|name| env.get(name).is_none()).collect()
    }
}

/// Returns the Worker's `env` with its stored secrets, which survive a deployment as they do on
/// Cloudflare.
fn with_stored_secrets(worker: &Worker, stored: &Json) -> Map<String, Json> {
    let mut env = worker.env.clone();
    for name in &worker.file.settings.secrets.required {
        env.insert(
            name.clone(),
            json!({"secret": names::for_binding(&worker.name, name)}),
        );
    }
    if let Some(stored_env) = stored["env"].as_object() {
        for (name, secret) in bound_to(stored_env, "secret") {
            if worker.env.get(name).is_none_or(Json::is_string) {
                env.insert(name.to_owned(), json!({"secret": secret}));
            }
        }
        for database in &worker.file.settings.hyperdrive {
            if let Some(stored) = stored_env.get(&database.binding) {
                env.insert(database.binding.clone(), stored.clone());
            }
        }
    }
    env
}

/// Returns the Worker's collections that do not exist yet. Existing collections keep their settings.
fn new_collections<E>(worker: &Worker, target: &Target<'_, E>) -> Result<Vec<Json>, E> {
    let mut collections = Vec::new();
    for (name, collection) in worker.collections() {
        if (target.stored)(Kind::Collection, &name)?.is_none() {
            collections.push(collection);
        }
    }
    Ok(collections)
}

fn with_stored_fields(worker: &Worker, env: Map<String, Json>, stored: &Json) -> Json {
    let mut module = worker.module(env);
    for field in PRESERVED_FIELDS {
        if let Some(value) = stored.get(field) {
            module[field] = value.clone();
        }
    }
    for (name, value) in stored["limits"].as_object().into_iter().flatten() {
        module["limits"][name] = value.clone();
    }
    worker.apply_configured_limits(&mut module);
    module
}

/// Describes the hosts and resources that the module can access, one line per category.
fn describe_permissions(module: &Json) -> Vec<String> {
    let granted = &module["permissions"];
    let accessible_names = |kind: &str, permission: &str| {
        let env = module["env"].as_object().into_iter();
        let bound = env.flat_map(|env| bound_to(env, kind));
        let mut names: BTreeSet<_> = bound.map(|(_, name)| name.to_owned()).collect();
        names.extend(string_items(&granted[permission]));
        Vec::from_iter(names)
    };
    let hosts = match granted.get("net") {
        Some(list) => string_items(list),
        None => vec!["*".to_owned()],
    };
    let describe_host = |host: String| {
        if host == "*" {
            "all public addresses".to_owned()
        } else {
            host
        }
    };
    let hosts = hosts.into_iter().map(describe_host).collect();
    let collections = match granted.get("state") {
        Some(_) => accessible_names("collection", "state"),
        None => vec!["all of its namespace".to_owned()],
    };
    let consumed = items(&module["consumes"]).filter_map(|entry| entry["queue"].as_str());
    let lists = [
        ("may call", hosts),
        ("may call the Workers", accessible_names("module", "")),
        ("may read and write the collections", collections),
        ("may send to the queues", accessible_names("queue", "")),
        ("consumes the queues", consumed.map(str::to_owned).collect()),
        (
            "may read the secrets",
            accessible_names("secret", "secrets"),
        ),
        (
            "may read the URLs of databases",
            accessible_names("hyperdrive", ""),
        ),
    ];
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    lists
        .map(|(capability, names)| format!("the Worker {capability}: {}", names.join(", ")))
        .collect()
}

fn string_items(list: &Json) -> Vec<String> {
    items(list)
        .filter_map(Json::as_str)
        .map(str::to_owned)
        .collect()
}

/// Describes the module's effective limits, which may come from an earlier deployment.
fn describe_limits(module: &Json) -> String {
    let text = |name: &str| {
        module["limits"][name]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    format!(
        "the Worker may use {} of CPU time and {} of memory",
        text("cpu"),
        text("memory")
    )
}

/// The changes to a Worker's routes.
struct RoutePlan {
    routes: Vec<Json>,
    /// The keys of the routes to delete.
    removed: Vec<String>,
}

/// Builds the Worker's routes, and appends their descriptions and any warnings to `summary`.
fn plan_routes<E>(worker: &Worker, target: &Target<'_, E>, summary: &mut Vec<String>) -> RoutePlan {
    let stored = StoredRoutes::new(&worker.name, &target.routes);
    // As on Cloudflare, a file without `routes` leaves them to the operator.
    let replaces_routes = !target.patterns.is_empty() || worker.file.tree.get("routes").is_some();
    let mut patterns = target.patterns.clone();
    // `NAME.localhost` replaces the workers.dev address. A route for all hosts would capture other
    // applications' requests.
    let default_host = format!("{}.localhost", worker.name);
    let uses_default_host = worker.file.settings.workers_dev != Some(false);
    let keeps_routes = !replaces_routes && stored.worker_routes().next().is_some();
    if patterns.is_empty() && uses_default_host && !keeps_routes {
        patterns.extend(default_host.parse::<Pattern>());
        summary.push(
            "the project has no `routes`: add `--route HOST` to serve it at another host"
                .to_owned(),
        );
    }
    let mut routes = stored.assign(&patterns, &target.protected_routes);
    if target.supports_position {
        for route in &mut routes {
            declare_last(&worker.name, route);
        }
    }
    let route_key = |route: &Json| {
        format!(
            "{}/{}",
            target.namespace,
            route["name"].as_str().unwrap_or_default()
        )
    };
    let mut all: Vec<_> = routes.iter().collect();
    let mut removed = Vec::new();
    for old in stored.worker_routes() {
        if routes.iter().any(|new| new["name"] == old["name"]) {
            continue;
        }
        let lost_default_host = !uses_default_host && old["hosts"] == json!([default_host]);
        if !replaces_routes && !lost_default_host {
            all.push(old);
            continue;
        }
        let key = route_key(old);
        let reason = if old["owner"].is_string() {
            "it has an owner"
        } else if routes.iter().any(|new| protects_hosts_of(old, new)) {
            "its requests would reach the Worker without its plugins"
        } else {
            removed.push(key);
            continue;
        };
        all.push(old);
        summary.push(format!("warning: the project no longer has the route {key}, which stays because {reason}: `dgate delete route {key}` removes it"));
    }
    for route in &all {
        let hosts = string_items(&route["hosts"]);
        let hosts = if hosts.is_empty() {
            "all hosts".to_owned()
        } else {
            hosts.join(", ")
        };
        summary.push(format!(
            "the route {} serves {} on {hosts}",
            route_key(route),
            string_items(&route["paths"]).join(", ")
        ));
    }
    if all
        .windows(2)
        .any(|pair| pair[0]["plugins"] != pair[1]["plugins"])
    {
        summary.push("warning: these routes have different plugins: check that each has the authentication that it needs".to_owned());
    }
    RoutePlan { routes, removed }
}
