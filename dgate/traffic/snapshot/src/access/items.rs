//! The table of who can use each route and stream, for the Admin API and for explanations.

use super::require_auth::protected_client_paths;
use super::streams;
use super::version::Version;
use crate::order::{Check, Level};
use crate::{CompiledRoute, Snapshot};
use dgate_api::messages::{AccessCheck, AccessItem, ChangeWarning};
use dgate_model::resource::{Key, Kind};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The fields by which a route gets its requests.
#[derive(Default)]
struct Fields {
    hosts: Vec<String>,
    methods: Vec<String>,
    ports: Vec<u16>,
    clients: Vec<String>,
}

/// A route in the version in which it has this level.
struct Listed<'a> {
    version: Version<'a>,
    route: &'a CompiledRoute,
    fields: Fields,
    level: Level,
}

// For inner crates only.
#[doc(hidden)]
impl Snapshot {
    /// All routes and streams, also those of programs and of candidates.
    pub fn access_keys(&self) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        for Version { table, .. } in self.all_versions() {
            let routes = table.declared.values().chain(&table.program_routes);
            keys.extend(
                routes.map(|route| Key::new(Kind::Route, &*table.namespace, &*route.info.name)),
            );
        }
        keys.extend(self.streams.all.values().map(|one| streams::key_of(one)));
        keys
    }

    /// Who can use a route or a stream. `sees` says whether the reader sees a namespace. This needs the
    /// [side doors](Self::side_doors).
    pub fn access_of(&self, key: &Key, sees: &dyn Fn(&str) -> bool) -> Option<AccessItem> {
        let item = match key.kind {
            Kind::Stream => self.stream_item(key)?,
            _ => self.weakest_version(key)?.item(),
        };
        let all = &self.side_doors().all;
        let first = all.partition_point(|door| door.warning.key < *key);
        let own = all[first..]
            .iter()
            .take_while(|door| door.warning.key == *key);
        let visible = own.filter(|door| door.other_namespace().is_none_or(sees));
        Some(AccessItem {
            kind: key.kind.singular().to_owned(),
            key: key.path(),
            warnings: visible.map(ChangeWarning::from).collect(),
            ..item
        })
    }

    /// The field `access` of a route.
    pub(crate) fn access_of_route(&self, key: &Key) -> Option<&'static str> {
        Some(self.weakest_version(key)?.level.as_str())
    }

    /// The live version of a route, unless that of a rollout lets more clients in.
    fn weakest_version(&self, key: &Key) -> Option<Listed<'_>> {
        let versions = self.versions_of(&key.namespace).into_iter().rev();
        let listed = versions.filter_map(|version| Listed::find(version, &key.name));
        listed.max_by_key(|listed| listed.level)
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
            access: self.level_of_stream(stream).as_str().to_owned(),
            checks,
            ..AccessItem::default()
        })
    }
}

impl<'a> Listed<'a> {
    fn find(version: Version<'a>, name: &str) -> Option<Self> {
        let table = version.table;
        let of_program = || {
            table
                .program_routes
                .iter()
                .find(|route| *route.info.name == *name)
        };
        let route = table.declared.get(name).or_else(of_program)?;
        let fields = match route.spec() {
            Some(spec) => Fields {
                hosts: spec.hosts.clone(),
                methods: spec.methods.clone(),
                ports: spec.ports.clone(),
                clients: spec.clients.clone(),
            },
            None => Fields::from_router(version, route),
        };
        let mut level = version.level(route, &fields.hosts, &fields.ports, &fields.clients);
        // The stack of a program may do anything.
        if route.spec().is_none() {
            level = level.min(Level::Code);
        }
        Some(Self {
            version,
            route,
            fields,
            level,
        })
    }

    fn item(self) -> AccessItem {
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
        checks.extend(route.order.checks().iter().map(listed_check));
        if route.is_behind_require_auth {
            checks.push(AccessCheck {
                name: "require_auth".to_owned(),
                origin: "service".to_owned(),
                ..AccessCheck::default()
            });
        }
        let destinations = route.destinations.iter();
        let prefixes: BTreeSet<_> = destinations.flat_map(|own| own.auth_prefixes()).collect();
        let entrance = version.entrance_of(route);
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
            protected_paths: entrance
                .as_ref()
                .filter(|_| !prefixes.is_empty())
                .map(protected_client_paths),
            require_auth: prefixes.into_iter().cloned().collect(),
            not_analyzed: entrance
                .map(|route| route.not_analyzed())
                .unwrap_or_default(),
            methods: fields.methods,
            ports: fields.ports,
            to,
            access: level.as_str().to_owned(),
            checks,
            ..AccessItem::default()
        }
    }
}

impl Fields {
    /// Those of a program's route, which has no resource.
    fn from_router(version: Version<'_>, route: &Arc<CompiledRoute>) -> Self {
        let mut fields = Self::default();
        let entries = version.table.router.entries().into_iter();
        for entry in entries.filter(|entry| Arc::ptr_eq(entry.value, route) && !entry.is_twin) {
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

fn listed_check(check: &Check) -> AccessCheck {
    let mut listed = AccessCheck {
        name: check.name.to_string(),
        origin: check.owner.map_or("global", Kind::singular).to_owned(),
        ..AccessCheck::default()
    };
    let Some(role) = check.declared.as_ref().map(|declared| &declared.role) else {
        return listed;
    };
    if let Some(rule) = &role.group_rule {
        listed.allow.extend_from_slice(&rule.allow);
        listed.deny.extend_from_slice(&rule.deny);
    }
    if let Some(rule) = &role.address_rule {
        listed.allow.extend_from_slice(&rule.allow);
        listed.deny.extend_from_slice(&rule.deny);
    }
    if check.settings.has_secrets {
        for item in listed.allow.iter_mut().chain(&mut listed.deny) {
            "<hidden>".clone_into(item);
        }
    }
    listed
}
