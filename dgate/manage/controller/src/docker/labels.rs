//! Translates `dgate.*` container labels into gateway resources.
//!
//! Each combination of host and path becomes a separate route, which isolates conflicts and errors.

use super::application::{Application, Translation};
use super::container::Container;
use super::declaration::Declaration;
use crate::resource::{DesiredResource, Resource, ResourceKey, fixed_status};
use dgate_model::resource::Kind;
use dgate_pattern::host::normalize_host;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Negative, so that manually created domains take precedence.
const DOMAIN_PRIORITY: i32 = -1;

const MAX_PATTERN_LENGTH: usize = 4096;

/// The maximum number of host and path combinations per application.
const MAX_ROUTES: usize = 1000;

/// The maximum total size of one application's routes. Each host and path combination duplicates
/// the route fields.
const MAX_ROUTE_BYTES: usize = 4 << 20;

pub(super) fn is_published(container: &Container) -> bool {
    container.label("dgate.hosts").is_some() || container.label("dgate.paths").is_some()
}

/// A route with at most one host and one path.
struct SingleRoute {
    key: ResourceKey,
    host: Option<String>,
    fields: Value,
}

/// Records which application first claimed each route and host.
#[derive(Default)]
struct Claims {
    /// Maps serialized match conditions to the first container that declared them.
    routes: HashMap<String, String>,
    hosts: BTreeMap<String, HostClaim>,
}

struct HostClaim {
    /// The position of the first application with this host.
    application: usize,
    wants_https: bool,
}

pub(super) fn translate(applications: &[Application<'_>], translation: &mut Translation) {
    let mut claims = Claims::default();
    for (position, application) in applications.iter().enumerate() {
        let mut declaration = Declaration::new(application.primary);
        declaration
            .errors
            .extend(ignored_middlewares_error(application));
        let routes = single_routes(application, &mut declaration);
        for host in routes.iter().filter_map(|route| route.host.clone()) {
            let claim = claims.hosts.entry(host).or_insert(HostClaim {
                application: position,
                wants_https: declaration.wants_https,
            });
            claim.wants_https |= declaration.wants_https && application.is_ready();
        }
        let service = add_service(application, &mut declaration, translation);
        for warning in &declaration.warnings {
            application.warn(translation, warning);
        }
        for error in &declaration.errors {
            application.warn(translation, &format!("requests get 500, because {error}"));
        }
        add_routes(
            application,
            &routes,
            service.as_ref(),
            &mut claims,
            translation,
        );
    }
    for (host, claim) in claims.hosts {
        add_domain(
            &applications[claim.application],
            &host,
            claim.wants_https,
            translation,
        );
    }
}

/// Returns an error if the container sets Traefik middlewares, because DGate labels cause Traefik
/// labels to be ignored.
fn ignored_middlewares_error(application: &Application<'_>) -> Option<String> {
    let mut labels = application
        .primary
        .labels
        .keys()
        .filter(|_| application.settings.reads_traefik);
    let label = labels.find(|label| {
        label.starts_with("traefik.") && label.to_ascii_lowercase().ends_with(".middlewares")
    })?;
    Some(format!(
        "`{label}` has no effect when DGate labels are present: replace it with `dgate.route.plugins`"
    ))
}

fn single_routes(application: &Application<'_>, declaration: &mut Declaration) -> Vec<SingleRoute> {
    let mut routes = BTreeMap::new();
    let mut bytes = 0;
    for (name, declared) in &declaration.routes {
        let hosts = items(
            declared
                .get("hosts")
                .unwrap_or(&declaration.routes[""]["hosts"]),
        );
        if hosts == [None] && declaration.expects_hosts {
            declaration
                .errors
                .push("a route has no valid host: check `dgate.hosts`".to_owned());
            continue;
        }
        let paths = items(&declared["paths"]);
        if hosts
            .iter()
            .chain(&paths)
            .flatten()
            .any(|pattern| pattern.len() > MAX_PATTERN_LENGTH)
        {
            declaration.errors.push(format!(
                "a host or path is longer than {MAX_PATTERN_LENGTH} bytes"
            ));
            break;
        }
        if routes.len() + hosts.len() * paths.len() > MAX_ROUTES {
            declaration.errors.push(format!(
                "it has more than {MAX_ROUTES} combinations of hosts and paths"
            ));
            break;
        }
        let mut common_fields = declared.clone();
        common_fields["hosts"] = Value::Null;
        common_fields["paths"] = Value::Null;
        bytes += hosts.len() * paths.len() * common_fields.to_string().len();
        if bytes > MAX_ROUTE_BYTES {
            declaration.errors.push(format!("its routes exceed {} MiB in total: use fewer hosts and paths, or move plugins to `dgate.service.plugins`", MAX_ROUTE_BYTES >> 20));
            common_fields = json!({});
        }
        for (host, path) in hosts
            .iter()
            .flat_map(|host| paths.iter().map(move |path| (host, path)))
        {
            let host = host.as_deref().map(normalize_host_pattern);
            let mut fields = common_fields.clone();
            fields["hosts"] = json!(Vec::from_iter(&host));
            fields["paths"] = json!([path.as_deref().unwrap_or("/**")]);
            let key = application.key(Kind::Route, name, &json!([host, path]));
            routes.insert(key.clone(), SingleRoute { key, host, fields });
        }
    }
    routes.into_values().collect()
}

/// The items of a list as strings, or one `None` for an empty list. Other values are written as
/// JSON.
fn items(list: &Value) -> Vec<Option<String>> {
    let text = |item: &Value| {
        Some(
            item.as_str()
                .map_or_else(|| item.to_string(), str::to_owned),
        )
    };
    match list {
        Value::Null => vec![None],
        Value::Array(items) if items.is_empty() => vec![None],
        Value::Array(items) => items.iter().map(text).collect(),
        other => vec![text(other)],
    }
}

fn normalize_host_pattern(pattern: &str) -> String {
    let is_regex = pattern.starts_with('/');
    if is_regex {
        pattern.to_owned()
    } else {
        normalize_host(pattern).into_owned()
    }
}

/// Adds the application's service. Returns `None` if the labels are invalid and the routes must
/// fail closed.
fn add_service(
    application: &Application<'_>,
    declaration: &mut Declaration,
    translation: &mut Translation,
) -> Option<ResourceKey> {
    if !declaration.errors.is_empty() {
        return None;
    }
    let port = declaration.port(application.primary);
    let port = port.map_err(|cause| declaration.errors.push(cause)).ok()?;
    let mut fields = declaration.service.take();
    let has_tls = fields.get("tls").is_some() || fields["protocol"] == "http2";
    let scheme = if has_tls { "https" } else { "http" };
    let network = application.primary.label("dgate.network");
    fields["urls"] = json!(application.urls(translation, scheme, port, network));
    let key = application.key(Kind::Service, "", &Value::Null);
    application.add(
        translation,
        application.resource(key.clone(), fields, Vec::new()),
    );
    Some(key)
}

fn add_routes(
    application: &Application<'_>,
    routes: &[SingleRoute],
    service: Option<&ResourceKey>,
    claims: &mut Claims,
    translation: &mut Translation,
) {
    for route in routes {
        let resource = to_resource(application, route, routes, service);
        let conditions = Value::from(resource.match_fields()).to_string();
        let winner = claims
            .routes
            .entry(conditions)
            .or_insert(application.primary.name.clone());
        if *winner == application.primary.name {
            application.add(translation, resource);
        } else if application.is_ready() {
            let message =
                format!("a route gets no requests, because {winner} has the same host and path");
            application.warn(translation, &message);
        }
    }
}

fn to_resource(
    application: &Application<'_>,
    route: &SingleRoute,
    all: &[SingleRoute],
    service: Option<&ResourceKey>,
) -> Arc<Resource> {
    let mut fields = route.fields.clone();
    let Some(service) = service else {
        let mut fail_closed_fields = application
            .resource(route.key.clone(), fields, Vec::new())
            .match_fields();
        fail_closed_fields.insert("plugins".to_owned(), json!([fixed_status(500)]));
        return application.resource(route.key.clone(), fail_closed_fields.into(), Vec::new());
    };
    if fields.get("service").is_none() {
        fields["service"] = json!(*service.name);
    }
    // Depend on every sibling route that may overlap, so that this route never serves the requests
    // of a rejected one. A route with an invalid host may overlap any other.
    let is_literal_host = |host: &String| {
        host.chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '.' || c == '-')
    };
    let has_disjoint_host = |other: &SingleRoute| {
        other.host != route.host
            && [&other.host, &route.host]
                .iter()
                .all(|host| host.as_ref().is_some_and(is_literal_host))
    };
    let others = all
        .iter()
        .filter(|other| other.key != route.key && !has_disjoint_host(other));
    let dependencies = others
        .map(|other| &other.key)
        .chain([service])
        .cloned()
        .collect();
    application
        .resource(route.key.clone(), fields, dependencies)
        .without_bypasses()
}

/// Adds a domain that enables or disables HTTPS. By default, the gateway orders a certificate for
/// every route host.
fn add_domain(
    application: &Application<'_>,
    host: &str,
    wants_https: bool,
    translation: &mut Translation,
) {
    if !application.settings.has_automatic_certificates || host.starts_with('/') {
        return;
    }
    let key = ResourceKey::new(Kind::Domain, [host, ""], &Value::Null);
    let fields = json!({"patterns": [host], "redirect_https": wants_https, "acme": wants_https, "certificate_only": true});
    let domain = DesiredResource {
        resource: application.resource(key, fields, Vec::new()),
        priority: DOMAIN_PRIORITY,
    };
    application.add(translation, domain);
}
