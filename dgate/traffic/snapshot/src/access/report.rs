//! Builds the access report, which lists who can use each route and stream, for the Admin API and
//! request explanations.

use super::require_auth::protected_client_paths;
use super::streams;
use super::version::NamespaceVersion;
use crate::order::{AccessLevel, Check};
use crate::{CompiledRoute, Snapshot};
use dgate_api::messages::{AccessCheck, AccessItem, ChangeWarning};
use dgate_model::resource::{Key, Kind};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The fields, other than paths, that determine which requests match a route.
#[derive(Default)]
struct MatchFields {
    hosts: Vec<String>,
    methods: Vec<String>,
    ports: Vec<u16>,
    clients: Vec<String>,
}

/// A route's access level in one version of its namespace.
struct RouteAccess<'a> {
    version: NamespaceVersion<'a>,
    route: &'a CompiledRoute,
    fields: MatchFields,
    level: AccessLevel,
}

impl Snapshot {
    /// Returns the keys of all routes and streams, including routes defined in code and in rollout
    /// candidates.
    pub fn access_keys(&self) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        for NamespaceVersion { table, .. } in self.all_versions() {
            let routes = table.declared.values().chain(&table.app_routes);
            let routes = routes.filter(|route| !route.is_unavailable);
            keys.extend(
                routes.map(|route| Key::new(Kind::Route, &*table.namespace, &*route.info.name)),
            );
        }
        keys.extend(
            self.streams
                .all
                .values()
                .map(|stream| streams::stream_key(stream)),
        );
        keys
    }

    /// Returns the keys of the routes defined in code.
    pub fn app_route_keys(&self) -> BTreeSet<Key> {
        let routes = self.artifacts.tables().flat_map(|table| &table.app_routes);
        routes
            .map(|route| Key::new(Kind::Route, &*route.info.namespace, &*route.info.name))
            .collect()
    }

    /// Describes who can use a route or stream. `can_read` returns whether the caller may read a
    /// namespace. This runs the [bypass search](Self::auth_bypasses) unless its result is cached.
    pub fn access_summary(&self, key: &Key, can_read: &dyn Fn(&str) -> bool) -> Option<AccessItem> {
        let item = match key.kind {
            Kind::Stream => self.stream_item(key)?,
            _ => self.most_permissive_version(key)?.item(),
        };
        let all = &self.auth_bypasses().all;
        let first = all.partition_point(|bypass| bypass.warning.key < *key);
        let resource_bypasses = all[first..]
            .iter()
            .take_while(|bypass| bypass.warning.key == *key);
        let visible =
            resource_bypasses.filter(|bypass| bypass.other_namespace().is_none_or(can_read));
        Some(AccessItem {
            kind: key.kind.singular().to_owned(),
            key: key.path(),
            warnings: visible.map(ChangeWarning::from).collect(),
            ..item
        })
    }

    /// Returns the values of a route's `access` and `custom_check` fields in the report.
    pub(crate) fn route_access_level(&self, key: &Key) -> Option<(&'static str, bool)> {
        let access = self.most_permissive_version(key)?;
        Some((access.level.as_str(), access.has_custom_check()))
    }

    /// Returns the live version of a route, or a rollout's candidate if that is more permissive.
    fn most_permissive_version(&self, key: &Key) -> Option<RouteAccess<'_>> {
        let versions = self.versions_of(&key.namespace).into_iter().rev();
        let access = versions.filter_map(|version| RouteAccess::find(version, &key.name));
        access.max_by_key(|access| access.level)
    }

    fn stream_item(&self, key: &Key) -> Option<AccessItem> {
        let stream = self.stream(&[key.namespace.as_str().into(), key.name.as_str().into()])?;
        let spec = &stream.spec;
        let mut checks: Vec<_> = clients_check("stream", &spec.clients).into_iter().collect();
        checks.extend(
            self.stream_requires_certificate(stream)
                .then(certificate_check),
        );
        Some(AccessItem {
            hosts: spec.hosts.clone(),
            ports: spec.ports.clone(),
            to: vec![format!("service {}", spec.service)],
            access: self.stream_access_level(stream).as_str().to_owned(),
            checks,
            ..AccessItem::default()
        })
    }
}

impl<'a> RouteAccess<'a> {
    fn find(version: NamespaceVersion<'a>, name: &str) -> Option<Self> {
        let table = version.table;
        let find_app_route = || {
            table
                .app_routes
                .iter()
                .find(|route| *route.info.name == *name)
        };
        let route = table.declared.get(name).or_else(find_app_route)?;
        if route.is_unavailable {
            return None;
        }
        let fields = match route.spec() {
            Some(spec) => MatchFields {
                hosts: spec.hosts.clone(),
                methods: spec.methods.clone(),
                ports: spec.ports.clone(),
                clients: spec.clients.clone(),
            },
            None => MatchFields::from_router(version, route),
        };
        let mut level = version.level(route, &fields.hosts, &fields.ports, &fields.clients);
        // A route defined in code may perform its own checks.
        if route.spec().is_none() {
            level = level.min(AccessLevel::Code);
        }
        Some(Self {
            version,
            route,
            fields,
            level,
        })
    }

    /// Returns whether the level is `code` although the route has declared access control, as
    /// opposed to only having hooks that could reject requests.
    fn has_custom_check(&self) -> bool {
        let Self { version, route, .. } = self;
        let is_custom = |check: &Check| {
            let snapshot = version.snapshot;
            let level = snapshot.check_access_level(check, &route.info.name, version.consumers());
            check.is_declared && level == AccessLevel::Code
        };
        self.level == AccessLevel::Code
            && (route.is_behind_require_auth || route.order.checks().iter().any(is_custom))
    }

    fn item(self) -> AccessItem {
        let custom_check = self.has_custom_check();
        let Self {
            version,
            route,
            fields,
            level,
        } = self;
        let snapshot = version.snapshot;
        let needs_certificate =
            snapshot.all_require_certificate(version.namespace(), &fields.hosts, &fields.ports);
        let mut checks: Vec<_> = needs_certificate
            .then(certificate_check)
            .into_iter()
            .collect();
        checks.extend(clients_check("route", &fields.clients));
        checks.extend(route.order.checks().iter().map(describe_check));
        if route.is_behind_require_auth {
            checks.push(AccessCheck {
                name: "require_auth".to_owned(),
                origin: "service".to_owned(),
                ..AccessCheck::default()
            });
        }
        let destinations = route.destinations.iter();
        let prefixes: BTreeSet<_> = destinations
            .flat_map(|destination| destination.auth_prefixes())
            .collect();
        let route_version = version.route_version_for(route);
        let mut to = Vec::new();
        for destination in &route.destinations {
            let text = format!("{} {}", destination.kind, destination.name());
            if !to.contains(&text) {
                to.push(text);
            }
        }
        if route.spec().is_none() {
            to.push("program".to_owned());
        }
        AccessItem {
            hosts: fields.hosts,
            paths: route.info.paths.clone(),
            protected_paths: route_version
                .as_ref()
                .filter(|_| !prefixes.is_empty())
                .map(protected_client_paths),
            require_auth: prefixes.into_iter().cloned().collect(),
            not_analyzed: route_version
                .map(|route| route.not_analyzed())
                .unwrap_or_default(),
            methods: fields.methods,
            ports: fields.ports,
            to,
            access: level.as_str().to_owned(),
            custom_check,
            checks,
            ..AccessItem::default()
        }
    }
}

impl MatchFields {
    /// Reads the fields from the router, because a route defined in code has no resource.
    fn from_router(version: NamespaceVersion<'_>, route: &Arc<CompiledRoute>) -> Self {
        let mut fields = Self::default();
        let entries = version.table.router.entries().into_iter();
        for entry in
            entries.filter(|entry| Arc::ptr_eq(entry.value, route) && !entry.is_slash_variant)
        {
            fields
                .hosts
                .extend(entry.host.map(|(pattern, _)| pattern.to_owned()));
            fields.methods = entry.methods.names();
            fields.ports = entry.conditions.audience.ports().to_vec();
            fields.clients = entry.conditions.audience.clients().to_vec();
        }
        fields.hosts.sort_unstable();
        fields
    }
}

fn certificate_check() -> AccessCheck {
    AccessCheck {
        name: "mtls".to_owned(),
        origin: "domain".to_owned(),
        ..AccessCheck::default()
    }
}

fn clients_check(origin: &str, clients: &[String]) -> Option<AccessCheck> {
    (!clients.is_empty()).then(|| AccessCheck {
        name: "clients".to_owned(),
        origin: origin.to_owned(),
        allow: clients.to_vec(),
        ..AccessCheck::default()
    })
}

fn describe_check(check: &Check) -> AccessCheck {
    let mut access = AccessCheck {
        name: check.name.to_string(),
        origin: check.owner.map_or("global", Kind::singular).to_owned(),
        condition: check.condition.as_ref().map(ToString::to_string),
        ..AccessCheck::default()
    };
    let Some(role) = check.declared.as_ref().map(|declared| &declared.role) else {
        return access;
    };
    if let Some(rule) = &role.group_rule {
        access.allow.extend_from_slice(&rule.allow);
        access.deny.extend_from_slice(&rule.deny);
    }
    if let Some(rule) = &role.address_rule {
        access.allow.extend_from_slice(&rule.allow);
        access.deny.extend_from_slice(&rule.deny);
    }
    if check.settings.has_secrets {
        for item in access.allow.iter_mut().chain(&mut access.deny) {
            "<hidden>".clone_into(item);
        }
    }
    access
}
