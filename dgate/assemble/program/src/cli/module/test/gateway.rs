//! Builds the gateway that a test requests with `gateway()` in `dgate module test`. The resources
//! declared by the test go through normal validation and compilation.

use super::jobs::GatewayJobs;
use crate::cli::module::consumer::Consumer;
use crate::cli::module::project::Projects;
use crate::cli::module::show::report;
use crate::cli::module::sources::{Sources, apply, build_with_bundle};
use crate::cli::module::store::CommandStore;
use crate::cli::project::{DeclaredSource, declared_source};
use crate::start::Builder;
use async_trait::async_trait;
use dgate_core::exchange::Identity;
use dgate_core::hook::{Flow, HookSet, Hooks};
use dgate_core::{Exchange, HookLayer, Request};
use dgate_gateway::Gateway;
use dgate_js::testing::{BuiltGateway, GatewayPlan, Serve};
use dgate_js::{Engine, Inspector, ModuleFile};
use dgate_model::config::{Config, Loaded, Node, PluginUse};
use dgate_model::input::source_map;
use dgate_model::resource::{Key, Kind};
use dgate_model::{resource, shipped};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tower_service::Service;

/// Mirrors `GatewayOptions` in `dgate.d.ts`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    #[serde(default)]
    modules: Vec<Module>,
    #[serde(default)]
    plugins: Vec<PluginUse>,
    #[serde(default)]
    consumers: Vec<Map<String, Value>>,
    path: Option<Value>,
    #[serde(default)]
    route: Map<String, Value>,
    service: Option<Value>,
    #[serde(default)]
    services: Map<String, Value>,
    #[serde(default)]
    collections: Value,
    #[serde(default)]
    secrets: Map<String, Value>,
    #[serde(default)]
    env: Map<String, Value>,
    permissions: Option<Value>,
    limits: Option<Value>,
    consumer: Option<Consumer>,
    #[serde(default, rename = "client")]
    _client: IgnoredAny,
    namespace: Option<String>,
}

impl Options {
    /// The plugins of the route and the services. Invalid entries are reported with their resource.
    fn all_plugins(&self) -> Vec<PluginUse> {
        let services = self.services.values().chain(&self.service);
        let lists = services
            .filter_map(|service| service.get("plugins"))
            .chain(self.route.get("plugins"));
        let entries = lists.filter_map(Value::as_array).flatten();
        entries
            .filter_map(|entry| PluginUse::deserialize(entry).ok())
            .chain(self.plugins.iter().cloned())
            .collect()
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Module {
    File(String),
    Fields(Map<String, Value>),
}

/// The module files that a test file and its gateways have loaded.
#[derive(Default)]
pub(super) struct LoadedModules {
    /// By module name. The most recent gateway wins.
    paths: Mutex<BTreeMap<String, PathBuf>>,
    /// Includes the files in bundles.
    inputs: Mutex<BTreeSet<PathBuf>>,
}

impl LoadedModules {
    pub(super) fn add(&self, path: &Path, module: &resource::Module) {
        self.add_source(path, &module.name, &module.source);
    }

    /// Adds the modules of a project, and all other files that it has read.
    pub(super) fn add_project(&self, project: &Loaded) {
        for (pointer, path) in &project.files {
            if let Some(resources) = &project.resources
                && let Some(module) = pointer.strip_suffix("/source")
                && let Some(name) = resources
                    .at(&format!("{module}/name"))
                    .and_then(Node::as_str)
                && let Some(source) = resources.at(pointer).and_then(Node::as_str)
            {
                self.add_source(path, name, source);
            }
        }
        let files = project.files.values().chain(&project.source);
        self.inputs
            .lock()
            .extend(files.filter(|file| file.is_file()).cloned());
    }

    fn add_source(&self, path: &Path, name: &str, source: &str) {
        if let Some(inspector) = Inspector::current() {
            inspector.add_file(name, source, path);
        }
        self.paths.lock().insert(name.to_owned(), path.to_owned());
        let bundled = source_map::file_names(source).into_iter();
        let bundled = bundled.filter(|file| !file.contains("node_modules/"));
        let inputs = bundled.map(|file| path.with_file_name(&*file));
        let inputs = inputs.chain([path.to_owned()]);
        self.inputs
            .lock()
            .extend(inputs.filter(|input| input.is_file()));
    }

    pub(super) fn paths(&self) -> BTreeMap<String, PathBuf> {
        self.paths.lock().clone()
    }

    pub(super) fn inputs(&self) -> Vec<PathBuf> {
        self.inputs.lock().iter().cloned().collect()
    }
}

/// Builds a gateway with a single route from a test's options.
pub(super) fn build_gateway(
    builder: Builder,
    plan: GatewayPlan,
    projects: &Projects,
    loaded: &LoadedModules,
) -> Result<BuiltGateway, String> {
    let env = projects.options.variables();
    let options: Options = serde_json::from_value(plan.options).map_err(|e| e.to_string())?;
    let plugins = options.all_plugins();
    let mut found = FoundModules::default();
    let mut declared: HashMap<String, Map<String, Value>> = HashMap::new();
    let mut names = Vec::new();
    for (index, module) in options.modules.into_iter().enumerate() {
        let (name, fields) = found.add(projects, &plan.folder, index, module)?;
        declared.insert(name.clone(), fields);
        names.push(name);
    }
    let plugin_modules: BTreeSet<_> = plugins.iter().filter_map(PluginUse::module).collect();
    for name in plugin_modules {
        if !declared.contains_key(name) {
            found.add_by_name(projects, &plan.folder, name, Some(name.to_owned()))?;
        }
        names.retain(|listed| listed != name);
    }
    let FoundModules {
        sources,
        mut packages,
    } = found;
    for plugin in plugins
        .iter()
        .filter_map(|entry| shipped::find(&entry.name))
    {
        // A conflict with another module's name is reported for the entry.
        if sources.all().all(|(_, module)| module.name != plugin.name) {
            let name = plugin.name.to_owned();
            packages.entry(name).or_insert_with(|| plugin.package());
        }
    }
    for (path, module) in sources.all() {
        // The imports of a module without a file are relative to the test's folder.
        let inline_path = plan.folder.join(format!("{}.ts", module.name));
        loaded.add(path.unwrap_or(&inline_path), module);
    }
    let permissions = options.permissions.or_else(|| {
        let secrets: Vec<_> = options.secrets.keys().collect();
        (!secrets.is_empty()).then(|| json!({"secrets": secrets}))
    });
    let fields_of = |name: &str| {
        let mut fields = declared.get(name).cloned().unwrap_or_default();
        // A shipped plugin keeps the permissions that it declares.
        let permissions = permissions
            .as_ref()
            .filter(|_| !packages.contains_key(name));
        let defaults = [
            ("permissions", permissions),
            ("limits", options.limits.as_ref()),
        ];
        for (field, value) in defaults {
            if !fields.contains_key(field)
                && let Some(value) = value
            {
                fields.insert(field.to_owned(), value.clone());
            }
        }
        // Later values win: the wrangler file, the command line, the gateway, the module.
        let spec = env.iter().map(|(name, value)| (name.clone(), json!(value)));
        let shared: Map<_, _> = spec.chain(options.env.clone()).collect();
        if !shared.is_empty()
            && let Value::Object(declared) = fields.entry("env").or_insert_with(|| json!({}))
        {
            *declared = shared.into_iter().chain(std::mem::take(declared)).collect();
        }
        Value::Object(fields)
    };
    let (mut modules, files) = sources.modules(fields_of);
    for (name, package) in &packages {
        let mut module = fields_of(name);
        module["name"] = json!(name);
        module["package"] = json!(package);
        modules.push(module);
    }
    let mut route = options.route;
    // Test requests arrive without a listener port, so they could never match `ports`.
    route.remove("ports");
    let paths = match options.path {
        Some(Value::Array(paths)) => Value::Array(paths),
        Some(path) => json!([path]),
        None => json!(["/**"]),
    };
    route.insert("name".to_owned(), "test".into());
    route.insert("paths".to_owned(), paths);
    route.insert("modules".to_owned(), json!(names));
    if !options.plugins.is_empty()
        && route
            .insert("plugins".to_owned(), json!(options.plugins))
            .is_some()
    {
        return Err("set either `plugins` or `route.plugins`".to_owned());
    }
    let named = options.services.into_iter();
    let mut services: Vec<_> = named.map(|(name, spec)| service(&name, spec)).collect();
    if let Some(spec) = options.service {
        services.push(service("service", spec));
        route.insert("service".to_owned(), "service".into());
    }
    // The modules use the test's stores, so the gateway gets only the queues, and the secrets and
    // collections that its resources refer to.
    let in_env = |kind: &str, name: &str| {
        let envs = modules
            .iter()
            .filter_map(|module| module["env"].as_object());
        envs.flat_map(Map::values).any(|value| value[kind] == name)
    };
    let is_consumed = |name: &str| {
        let lists = modules
            .iter()
            .filter_map(|module| module["consumes"].as_array());
        lists
            .flatten()
            .any(|entry| entry["queue"] == name || entry["dead_letter_queue"] == name)
    };
    let services = Value::Array(services);
    let plugin_owners = json!([services, route]).to_string();
    let in_plugins = |name: &str| plugin_owners.contains(&format!("${{secret:{name}}}"));
    let secrets = options.secrets.iter().filter(|(name, _)| {
        in_env("secret", name) || in_env("hyperdrive", name) || in_plugins(name)
    });
    let secrets = secrets.map(|(name, data)| json!({"name": name, "data": data}));
    let collections = options.collections.as_array().into_iter().flatten();
    let collections = collections.filter_map(|entry| {
        if entry["queue"] == true {
            return Some(entry.clone());
        }
        let name = entry.as_str().or(entry["name"].as_str())?;
        (in_env("collection", name) || in_env("queue", name) || is_consumed(name))
            .then(|| json!({"name": name}))
    });
    let namespace = options.namespace.as_deref().unwrap_or("default");
    let mut bundle = json!({
        "secrets": Vec::from_iter(secrets),
        "collections": Vec::from_iter(collections),
        "namespaces": [{"name": namespace}],
        "consumers": options.consumers,
        "modules": modules,
        "services": services,
        "routes": [route],
    });
    let bindings = sources.add_projects_to(&mut bundle);
    if let Some(namespace) = &options.namespace {
        for list in [
            "secrets",
            "collections",
            "consumers",
            "modules",
            "services",
            "routes",
        ] {
            for item in bundle[list].as_array_mut().into_iter().flatten() {
                item["namespace"] = json!(namespace);
            }
        }
        // Otherwise, only the namespace `default` gets requests for all hosts.
        bundle["domains"] = json!([{"namespace": namespace, "name": "test", "patterns": ["*"]}]);
    }
    let mut bundle = Node::from_json(&bundle);
    if let Some(error) = shipped::expand_entries(&mut bundle).first() {
        return Err(error.detail.clone());
    }
    let mut bundle = bundle.to_json();
    let documents = CommandStore::new(plan.documents);
    let engine = Engine::with_host_environment(
        plan.environment,
        Some(documents.clone()),
        Some(plan.secrets),
    );
    let mut builder = builder.config(Config::default()).engine(engine);
    if let Some(consumer) = options.consumer {
        builder = builder.layer(HookLayer::new(FixedIdentity(consumer.into())));
    }
    // The route comes second, because the exports are known only after the modules have loaded.
    let route = bundle["routes"][0].take();
    bundle["routes"] = json!([]);
    let gateway = build_with_bundle(builder, &bundle, &files).map_err(|e| report(&e))?;
    if let Some(route) = without_jobs(route, &gateway, namespace) {
        bundle["routes"] = json!([route]);
        apply(&gateway, &bundle, &files).map_err(|e| report(&e))?;
    }
    documents.connect(&gateway);
    Ok(BuiltGateway {
        jobs: Arc::new(GatewayJobs::new(gateway.clone())),
        serve: serve(gateway),
        bindings,
        documents,
    })
}

/// Removes the modules from a route that only run on a schedule or consume a queue. Returns `None`
/// if the route has nothing else.
fn without_jobs(mut route: Value, gateway: &Gateway, namespace: &str) -> Option<Value> {
    let snapshot = gateway.control().snapshot().load();
    let is_only_job = |name: &Value| {
        let key = Key::new(Kind::Module, namespace, name.as_str().unwrap_or_default());
        snapshot.module(&key).is_some_and(|module| {
            module.is_job()
                && module.points() == HookSet::NONE
                && !module.exports_request_complete()
        })
    };
    let is_configured = route.get("service").is_some() || route.get("plugins").is_some();
    if let Some(names) = route["modules"].as_array_mut()
        && !names.is_empty()
    {
        names.retain(|name| !is_only_job(name));
        if names.is_empty() && !is_configured {
            return None;
        }
    }
    Some(route)
}

/// Returns the function that passes a test's requests to a gateway.
pub(super) fn serve(gateway: Gateway) -> Serve {
    Arc::new(move |mut request: Request, ip| {
        let peer = SocketAddr::new(ip, 40_000);
        request
            .extensions_mut()
            .insert(axum::extract::ConnectInfo(peer));
        let response_future = gateway.clone().call(request);
        Box::pin(async move {
            let Ok(response) = response_future.await;
            response
        })
    })
}

/// The modules that a test's options name.
#[derive(Default)]
struct FoundModules {
    sources: Sources,
    /// The `package` of each shipped plugin, by module name.
    packages: BTreeMap<String, String>,
}

impl FoundModules {
    /// Loads one entry of the `modules` option. Returns the module's name and its remaining
    /// resource fields.
    fn add(
        &mut self,
        projects: &Projects,
        folder: &Path,
        index: usize,
        module: Module,
    ) -> Result<(String, Map<String, Value>), String> {
        let mut fields = match module {
            Module::File(file) => Map::from_iter([("file".to_owned(), Value::String(file))]),
            Module::Fields(fields) => fields,
        };
        let mut text = |field: &str| match fields.remove(field) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(format!("modules[{index}].{field} must be a string")),
        };
        let file = text("file")?;
        let source = text("source")?;
        let name = text("name")?;
        let name = match (file, source) {
            (Some(file), None) => self.add_by_name(projects, folder, &file, name)?,
            (None, Some(source)) => {
                let name = name.unwrap_or_else(|| format!("module-{index}"));
                self.sources.add_inline(projects, folder, &name, source)?;
                name
            }
            _ => return Err(format!("modules[{index}] needs either `file` or `source`")),
        };
        Ok((name, fields))
    }

    /// Loads the file `wanted` beside the test, with or without an extension, or else the module
    /// that the project declares under that name. Returns the module's name.
    fn add_by_name(
        &mut self,
        projects: &Projects,
        folder: &Path,
        wanted: &str,
        name: Option<String>,
    ) -> Result<String, String> {
        let candidates =
            ModuleFile::ENTRIES.map(|extension| folder.join(format!("{wanted}.{extension}")));
        let mut all = candidates.into_iter().chain([folder.join(wanted)]);
        let source = match all.find(|path| path.is_file()) {
            Some(file) => Some(DeclaredSource::File(file)),
            None => declared_source(folder, wanted).map_err(|error| error.to_string())?,
        };
        match source {
            Some(DeclaredSource::File(path)) => {
                // Normalize `./x` to `x` for messages.
                let path: PathBuf = path.components().collect();
                let added = self.sources.add_in_project(projects, &path, name);
                added.map_err(|error| error.to_string())
            }
            Some(DeclaredSource::Inline(source)) => {
                let name = name.unwrap_or_else(|| wanted.to_owned());
                self.sources.add_inline(projects, folder, &name, source)?;
                Ok(name)
            }
            Some(DeclaredSource::Shipped(package)) => {
                let name = name.unwrap_or_else(|| wanted.to_owned());
                self.packages.insert(name.clone(), package);
                Ok(name)
            }
            None => Err(format!(
                "module `{wanted}` not found: expected {wanted}.ts or {wanted}.js"
            )),
        }
    }
}

/// Builds a service resource from a URL, a URL list or an object. The retry backoff defaults to 1
/// ms to keep tests fast.
fn service(name: &str, spec: Value) -> Value {
    let mut service = match spec {
        Value::Object(fields) => fields,
        Value::Array(urls) => Map::from_iter([("urls".to_owned(), Value::Array(urls))]),
        url => Map::from_iter([("urls".to_owned(), json!([url]))]),
    };
    service.insert("name".to_owned(), name.into());
    let retry = service.entry("retry").or_insert_with(|| json!({}));
    if let Some(retry) = retry.as_object_mut() {
        retry
            .entry("backoff")
            .or_insert_with(|| json!({"base": "1ms", "max": "1ms"}));
    }
    Value::Object(service)
}

/// A stub authentication plugin that assigns the same identity to every request.
struct FixedIdentity(Identity);

#[async_trait]
impl Hooks for FixedIdentity {
    fn points(&self) -> HookSet {
        HookSet::REQUEST_MODIFIER
    }

    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        ctx.set_identity(self.0.clone());
        Ok(req)
    }
}
