//! Builds the gateway for `gateway({ project })`: a folder's resources and settings, loaded as by
//! `dgate dev`, with the test's mocks in place of the services. Unlike the single route of
//! `gateway.rs`, it always has real collections, secrets and quotas.

use super::gateway::{LoadedModules, serve};
use super::jobs::GatewayJobs;
use crate::cli::module::project::Projects;
use crate::cli::module::show::report;
use crate::cli::project::{self, Layout, Project};
use crate::start::{Builder, Isolation};
use dgate_control::ModuleStores;
use dgate_core::Request;
use dgate_core::exchange::ClientTls;
use dgate_gateway::ListenerPort;
use dgate_js::LogRecord;
use dgate_js::testing::{BuiltGateway, GatewayPlan};
use dgate_model::config::joined::resource_key;
use dgate_model::config::{self, Node, nearest};
use dgate_model::resource::{Key, Kind};
use dgate_model::shipped;
use http::Uri;
use http::uri::Authority;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The host and port of every service without a mock. Connections to it are never opened.
const UNMOCKED: (&str, u16) = ("127.0.0.1", 1);

/// The fields of a service that describe how to connect to its real endpoints. A mock accepts only
/// plain HTTP/1.1, and must not record health checks.
const CONNECTION_FIELDS: [&str; 6] = [
    "tls",
    "protocol",
    "grpc_web",
    "proxy_protocol",
    "outbound_proxy",
    "health_check",
];

/// Mirrors `ProjectOptions` in `dgate.d.ts`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    project: PathBuf,
    overlay: Option<Overlays>,
    #[serde(default)]
    variables: Map<String, Value>,
    #[serde(default)]
    services: Map<String, Value>,
    #[serde(default)]
    secrets: BTreeMap<String, String>,
    #[serde(default)]
    consumers: Vec<Map<String, Value>>,
    #[serde(default)]
    env: Map<String, Value>,
    #[serde(default)]
    limits: Map<String, Value>,
    namespace: Option<String>,
    #[serde(default, rename = "client")]
    _client: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "`overlay` must be a path or a list of paths")]
enum Overlays {
    One(PathBuf),
    Many(Vec<PathBuf>),
}

pub(super) fn build_project_gateway(
    mut builder: Builder,
    plan: GatewayPlan,
    projects: &Projects,
    loaded_modules: &LoadedModules,
) -> Result<BuiltGateway, String> {
    let options = Options::deserialize(&plan.options).map_err(|error| error.to_string())?;
    let version = load(&builder, &plan.folder, &options, projects)?;
    loaded_modules.add_project(&version.loaded);

    let mut loaded = version.loaded.clone();
    // A test never opens a real gateway's data.
    loaded.config.storage = None;
    loaded.config.cluster = None;
    loaded.config.counters = None;
    loaded.config.telemetry = None;
    let resources = loaded
        .resources
        .get_or_insert_with(|| Node::from_json(&json!({})));
    // Streams need listeners, and their services cannot have the URL of a mock.
    remove_fields(resources, &[Kind::Stream.plural()]);
    let unmocked = mock_services(resources, &options)?;
    set_secrets(resources, &options)?;
    add_consumers(resources, &options);
    // The modules of `dgate/NAME` entries must exist now, so that the overrides reach them.
    if let Some(error) = shipped::expand_entries(resources).first() {
        return Err(error.detail.clone());
    }
    for module in items_mut(resources, Kind::Module) {
        for (name, value) in projects.options.variables() {
            module.set(&["env", name.as_str()], Node::from_json(&json!(value)));
        }
        for (field, values) in [("env", &options.env), ("limits", &options.limits)] {
            for (name, value) in values {
                module.set(&[field, name.as_str()], Node::from_json(value));
            }
        }
    }

    builder.isolation = Some(isolation(plan, &unmocked));
    let built = builder.loaded(loaded).build_now();
    let gateway = built.map_err(|error| report(&version.locate(error)))?;
    let documents = ModuleStores::new(gateway.control().ledger().clone());
    let jobs = Arc::new(GatewayJobs::new(gateway.clone()));
    let handle = serve(gateway);
    Ok(BuiltGateway {
        serve: Arc::new(move |mut request: Request, ip| {
            let port = listener_port(&request);
            request.extensions_mut().insert(port);
            handle(request, ip)
        }),
        jobs,
        bindings: Vec::new(),
        documents: Arc::new(documents),
    })
}

/// Loads the project. `folder` contains the test file.
fn load(
    builder: &Builder,
    folder: &Path,
    options: &Options,
    projects: &Projects,
) -> Result<project::LoadedProject, String> {
    let dir: PathBuf = folder.join(&options.project).components().collect();
    if !dir.is_dir() {
        return Err(format!(
            "{} is not a folder: `project` is relative to the test file",
            dir.display()
        ));
    }
    let overlays = match &options.overlay {
        None => Vec::new(),
        Some(Overlays::One(path)) => vec![folder.join(path)],
        Some(Overlays::Many(paths)) => paths.iter().map(|path| folder.join(path)).collect(),
    };
    let mut variables = BTreeMap::new();
    for (name, value) in &options.variables {
        let Some(value) = value.as_str() else {
            return Err(format!("`variables.{name}` must be a string"));
        };
        variables.insert(name.clone(), value.to_owned());
    }
    let has_overlays = !overlays.is_empty();
    let loader_options = project::Options {
        overlays,
        variables,
        prefers_bundles: true,
        ..projects.options.for_loader()
    };
    let mut project = Project::new(&dir, loader_options, builder.all_plugins());
    let survey = project.survey();
    for warning in survey.skipped {
        projects.print_once(&warning);
    }
    if matches!(survey.layout, Layout::Modules) {
        return Err(format!(
            "{} has no bundle, dgate.yaml or wrangler file: correct `project`, or list modules in `plugins`",
            dir.display()
        ));
    }
    if has_overlays && matches!(survey.layout, Layout::Worker) {
        return Err("`overlay` is for bundles, and this project has a wrangler file".to_owned());
    }
    let version = project.load(&survey.layout).map_err(|e| report(&e))?;
    for warning in &version.warnings {
        projects.print_once(warning);
    }
    Ok(version)
}

/// Returns the port of the request's URL, which is the port that routes and domains match.
fn listener_port(request: &Request) -> ListenerPort {
    let host = request.headers().get(http::header::HOST);
    let authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let is_https = request.extensions().get::<ClientTls>().is_some();
    let default_port = if is_https { 443 } else { 80 };
    let port = authority.and_then(|authority| authority.port_u16());
    ListenerPort(port.unwrap_or(default_port))
}

/// Blocks all connections except those that the test allows, and logs how to mock the others.
fn isolation(plan: GatewayPlan, unmocked: &[String]) -> Isolation {
    let GatewayPlan {
        environment,
        may_connect,
        ..
    } = plan;
    let unmocked = unmocked.join(", ");
    let log = environment.clone();
    let filter = move |host: &str, port: u16| {
        let message = if (host, port) == UNMOCKED {
            format!("a request went to a service without a mock ({unmocked}): add it to `services`")
        } else if may_connect(host, port) {
            return true;
        } else {
            format!(
                "a connection to {host}:{port} was blocked: use the `url` of an `upstream()` in `variables`, or add --permit-net"
            )
        };
        log.log(LogRecord {
            level: "warn",
            module: "gateway".to_owned(),
            message,
            request_id: String::new(),
            failure: false,
        });
        false
    };
    Isolation {
        environment,
        filter: Arc::new(filter),
    }
}

/// Replaces the endpoints of all services. Returns the names of the services without a mock.
fn mock_services(resources: &mut Node, options: &Options) -> Result<Vec<String>, String> {
    let services = items_mut(resources, Kind::Service);
    let mut mocks = BTreeMap::new();
    for (name, mock) in &options.services {
        let Some(at) = find(services, Kind::Service, name, options)? else {
            let names = services
                .iter()
                .filter_map(|item| item.get("name")?.as_str());
            let hint = nearest(name, names).map(|name| format!(": did you mean `{name}`?"));
            let hint = hint.unwrap_or_default();
            return Err(format!("the project has no service `{name}`{hint}"));
        };
        mocks.insert(at, mock);
    }
    let mut unmocked = Vec::new();
    for (at, service) in services.iter_mut().enumerate() {
        remove_fields(service, &CONNECTION_FIELDS);
        if let Some(mock) = mocks.get(&at) {
            apply_mock(service, mock);
        } else {
            let (host, port) = UNMOCKED;
            apply_mock(service, &json!(format!("http://{host}:{port}")));
            unmocked.extend(resource_key(Kind::Service, service, None).map(|key| key.path()));
        }
    }
    Ok(unmocked)
}

/// Applies a URL, a list of URLs, or fields of the resource. The URLs keep the declared base path.
fn apply_mock(service: &mut Node, mock: &Value) {
    let declared = service.at("/urls/0/url").or(service.at("/urls/0"));
    let declared = declared.and_then(|url| url.as_str()?.parse::<Uri>().ok());
    let declared = declared.filter(|url| url.scheme().is_some());
    let base_path = declared.as_ref().map_or("/", Uri::path);
    let mut fields = match mock {
        Value::Object(_) => mock.clone(),
        Value::Array(urls) => json!({"urls": urls}),
        url => json!({"urls": [url]}),
    };
    for endpoint in fields["urls"].as_array_mut().into_iter().flatten() {
        let pointer = if endpoint.is_object() { "/url" } else { "" };
        if let Some(Value::String(url)) = endpoint.pointer_mut(pointer)
            && base_path != "/"
            && url.parse::<Uri>().is_ok_and(|url| url.path() == "/")
        {
            *url = format!("{}{base_path}", url.trim_end_matches('/'));
        }
    }
    for (field, value) in fields.as_object().into_iter().flatten() {
        service.set(&[field.as_str()], Node::from_json(value));
    }
}

/// Replaces the values of declared secrets, and adds the others.
fn set_secrets(resources: &mut Node, options: &Options) -> Result<(), String> {
    let mut secrets = items_mut(resources, Kind::Secret).to_vec();
    for (name, data) in &options.secrets {
        if let Some(at) = find(&secrets, Kind::Secret, name, options)? {
            secrets[at].set(&["data"], Node::from_json(&json!(data)));
            continue;
        }
        let default_namespace = options.namespace.as_deref().unwrap_or("default");
        let (namespace, name) = name.split_once('/').unwrap_or((default_namespace, name));
        let secret = json!({"namespace": namespace, "name": name, "data": data});
        secrets.push(Node::from_json(&secret));
    }
    let list = Node::new(config::Value::List(secrets));
    resources.set(&[Kind::Secret.plural()], list);
    Ok(())
}

/// Adds the test's consumers, which stand for the customers that sign up through the Admin API.
fn add_consumers(resources: &mut Node, options: &Options) {
    let mut consumers = items_mut(resources, Kind::Consumer).to_vec();
    for fields in &options.consumers {
        let mut consumer = Value::Object(fields.clone());
        if consumer.get("namespace").is_none() {
            consumer["namespace"] = options.namespace.as_deref().unwrap_or("default").into();
        }
        consumers.push(Node::from_json(&consumer));
    }
    let list = Node::new(config::Value::List(consumers));
    resources.set(&[Kind::Consumer.plural()], list);
}

/// Finds a resource by `NAMESPACE/NAME`, or by a name in the test's `namespace`. Without that
/// option, the name must be unique in the project.
fn find(
    items: &[Node],
    kind: Kind,
    name: &str,
    options: &Options,
) -> Result<Option<usize>, String> {
    let (namespace, bare_name) = match name.split_once('/') {
        Some((namespace, name)) => (Some(namespace), name),
        None => (options.namespace.as_deref(), name),
    };
    let is_wanted = |key: Key| {
        key.name == bare_name && namespace.is_none_or(|namespace| key.namespace == namespace)
    };
    let mut positions =
        (0..items.len()).filter(|&at| resource_key(kind, &items[at], None).is_some_and(is_wanted));
    let first = positions.next();
    if namespace.is_none() && positions.next().is_some() {
        return Err(format!(
            "several namespaces have a {kind} `{name}`: write `NAMESPACE/{name}`"
        ));
    }
    Ok(first)
}

fn items_mut(resources: &mut Node, kind: Kind) -> &mut [Node] {
    let config::Value::Map(lists) = &mut resources.value else {
        return &mut [];
    };
    let list = lists.iter_mut().find(|(key, _)| key.text == kind.plural());
    match list.map(|(_, list)| &mut list.value) {
        Some(config::Value::List(items)) => items,
        _ => &mut [],
    }
}

fn remove_fields(node: &mut Node, names: &[&str]) {
    if let config::Value::Map(fields) = &mut node.value {
        fields.retain(|(key, _)| !names.contains(&key.text.as_str()));
    }
}
