//! Parses a Kong declarative configuration into flat entity lists that refer to each other by
//! index.
//!
//! In the file, an entity is either nested in its parent or declared at the top level with a
//! reference to the parent.

use super::entity::Entity;
use crate::draft::ImportWarning;
use std::collections::HashMap;

/// Limits the entities per kind, because ordering routes can take quadratic time.
const MAX_ENTITIES: usize = 20_000;

const TOP_FIELDS: &str = "_format_version _transform _info _workspace _konnect _plugin_configs $schema services routes \
    plugins consumers consumer_groups consumer_group_consumers upstreams targets certificates snis ca_certificates vaults \
    keys key_sets licenses partials plugins_partials rbac_roles custom_plugins cloned_plugins";

/// A consumer's child lists, which may also appear at the top level.
pub(super) const CONSUMER_LISTS: &str = "acls keyauth_credentials basicauth_credentials jwt_secrets hmacauth_credentials \
    oauth2_credentials mtls_auth_credentials";

pub(super) struct Route {
    pub(super) entity: Entity,
    pub(super) service: Option<usize>,
}

/// The requests to which a plugin applies. The default scope is global.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    pub(super) service: Option<usize>,
    pub(super) route: Option<usize>,
    pub(super) consumer: Option<usize>,
    pub(super) is_for_group: bool,
}

pub(super) struct Plugin {
    pub(super) name: String,
    pub(super) entity: Entity,
    pub(super) config: Entity,
    pub(super) scope: Scope,
}

/// An entity and its children, such as an upstream and its targets.
pub(super) struct ParentEntity {
    pub(super) entity: Entity,
    /// The child entities, each with the name of its list.
    pub(super) parts: Vec<(&'static str, Entity)>,
}

#[derive(Default)]
pub(super) struct KongConfig {
    /// Whether the format predates 3.0, so that regex paths have no `~` prefix.
    pub(super) is_before_v3: bool,
    pub(super) has_hashed_passwords: bool,
    pub(super) services: Vec<Entity>,
    pub(super) routes: Vec<Route>,
    /// The enabled plugins.
    pub(super) plugins: Vec<Plugin>,
    pub(super) consumers: Vec<ParentEntity>,
    pub(super) upstreams: Vec<ParentEntity>,
    pub(super) certificates: Vec<ParentEntity>,
    pub(super) authorities: Vec<Entity>,
    /// Warnings for unknown top-level fields, which could restrict access to any route.
    pub(super) unknown: Vec<ImportWarning>,
    /// Entity indices, keyed by kind and by name or ID.
    positions: HashMap<(&'static str, String), usize>,
}

impl KongConfig {
    pub(super) fn read(root: &Entity, warnings: &mut Vec<ImportWarning>) -> Result<Self, String> {
        let mut kong_config = Self {
            is_before_v3: is_before_v3(root)?,
            has_hashed_passwords: !root.flag("_transform", true)?,
            authorities: root.children("ca_certificates")?,
            ..Self::default()
        };
        let anchors = Vec::from_iter(root.fields().filter(|field| field.starts_with("x-")));
        let known = format!("{TOP_FIELDS} {CONSUMER_LISTS} {}", anchors.join(" "));
        kong_config.unknown = root.unknown_fields("the file", &known);
        if root.has("vaults") {
            warnings.push(root.note(
                "vaults",
                "`vaults` are omitted: only `{vault://env/NAME}` becomes a variable",
            ));
        }
        let defaults = root.child("_info")?.child("defaults")?;
        kong_config.consumers =
            kong_config.read_owners(root, "consumers", "consumer", CONSUMER_LISTS)?;
        kong_config.certificates =
            kong_config.read_owners(root, "certificates", "certificate", "snis")?;
        kong_config.upstreams =
            kong_config.read_owners(root, "upstreams", "upstream", "targets")?;
        for upstream in &mut kong_config.upstreams {
            upstream.entity = upstream
                .entity
                .clone()
                .with_defaults(&defaults.child("upstream")?);
            for (_, target) in &mut upstream.parts {
                *target = target.clone().with_defaults(&defaults.child("target")?);
            }
        }
        kong_config.read_services_and_routes(root, &defaults)?;
        kong_config.read_plugins(root)?;
        Ok(kong_config)
    }

    pub(super) fn position(&self, kind: &'static str, name_or_id: &str) -> Option<usize> {
        self.positions.get(&(kind, name_or_id.to_owned())).copied()
    }

    /// Returns the index of the entity of `kind` that `field` refers to.
    pub(super) fn resolve_reference(
        &self,
        entity: &Entity,
        field: &str,
        kind: &'static str,
    ) -> Result<Option<usize>, String> {
        let Some(name) = entity.reference(field)? else {
            return Ok(None);
        };
        let missing = || {
            entity.error(
                field,
                &format!("refers to a {kind} that is not in this file"),
            )
        };
        self.position(kind, name).map(Some).ok_or_else(missing)
    }

    fn register(
        &mut self,
        kind: &'static str,
        entity: &Entity,
        position: usize,
    ) -> Result<(), String> {
        if kind != "consumer" && position >= MAX_ENTITIES {
            let source_pos = entity.source_pos("name");
            return Err(format!(
                "{source_pos}: more than {MAX_ENTITIES} {kind}s: split the file"
            ));
        }
        for field in ["id", "name", "username"] {
            let Some(name) = entity.string(field)? else {
                continue;
            };
            let earlier = self.positions.insert((kind, name.to_owned()), position);
            if earlier.is_some_and(|earlier| earlier != position) {
                return Err(entity.error(field, &format!("is already used by another {kind}")));
            }
        }
        Ok(())
    }

    fn read_owners(
        &mut self,
        root: &Entity,
        list: &str,
        kind: &'static str,
        part_lists: &'static str,
    ) -> Result<Vec<ParentEntity>, String> {
        let mut owners = Vec::new();
        for entity in root.children(list)? {
            self.register(kind, &entity, owners.len())?;
            let parts = Vec::new();
            owners.push(ParentEntity { entity, parts });
        }
        for list in part_lists.split_whitespace() {
            for owner in &mut owners {
                let nested = owner.entity.children(list)?;
                owner
                    .parts
                    .extend(nested.into_iter().map(|part| (list, part)));
            }
            for part in root.children(list)? {
                let owner = self.resolve_reference(&part, kind, kind)?;
                let owner = owner.ok_or_else(|| part.error(kind, "is missing"))?;
                owners[owner].parts.push((list, part));
            }
        }
        Ok(owners)
    }

    fn read_services_and_routes(&mut self, root: &Entity, defaults: &Entity) -> Result<(), String> {
        let route_defaults = defaults.child("route")?;
        for entity in root.children("services")? {
            let position = self.services.len();
            self.register("service", &entity, position)?;
            for route in entity.children("routes")? {
                self.add_route(route.with_defaults(&route_defaults), Some(position))?;
            }
            self.services
                .push(entity.with_defaults(&defaults.child("service")?));
        }
        for route in root.children("routes")? {
            let service = self.resolve_reference(&route, "service", "service")?;
            self.add_route(route.with_defaults(&route_defaults), service)?;
        }
        Ok(())
    }

    fn add_route(&mut self, entity: Entity, service: Option<usize>) -> Result<(), String> {
        self.register("route", &entity, self.routes.len())?;
        self.routes.push(Route { entity, service });
        Ok(())
    }

    fn read_plugins(&mut self, root: &Entity) -> Result<(), String> {
        let global = Scope::default();
        let groups = root.children("consumer_groups")?;
        let mut owners = vec![(root, global)];
        for (position, service) in self.services.iter().enumerate() {
            owners.push((
                service,
                Scope {
                    service: Some(position),
                    ..global
                },
            ));
        }
        for (position, route) in self.routes.iter().enumerate() {
            owners.push((
                &route.entity,
                Scope {
                    route: Some(position),
                    ..global
                },
            ));
        }
        for (position, consumer) in self.consumers.iter().enumerate() {
            owners.push((
                &consumer.entity,
                Scope {
                    consumer: Some(position),
                    ..global
                },
            ));
        }
        for group in &groups {
            owners.push((
                group,
                Scope {
                    is_for_group: true,
                    ..global
                },
            ));
        }
        let shared_configs = root.child("_plugin_configs")?;
        let mut plugins = Vec::new();
        for (owner, scope) in owners {
            for entity in owner.children("plugins")? {
                if entity.flag("enabled", true)? {
                    plugins.push(self.read_plugin(entity, scope, &shared_configs)?);
                }
            }
        }
        self.plugins = plugins;
        Ok(())
    }

    fn read_plugin(
        &self,
        entity: Entity,
        owner: Scope,
        shared_configs: &Entity,
    ) -> Result<Plugin, String> {
        let mut config = entity.child("config")?;
        if let Some(shared) = entity.string("_config")? {
            if shared_configs.get(shared).is_none() {
                return Err(entity.error("_config", "is not in `_plugin_configs`"));
            }
            config = config.with_defaults(&shared_configs.child(shared)?);
        }
        let resolve_reference = |kind, nested: Option<usize>| match nested {
            Some(position) => Ok(Some(position)),
            None => self.resolve_reference(&entity, kind, kind),
        };
        let scope = Scope {
            service: resolve_reference("service", owner.service)?,
            route: resolve_reference("route", owner.route)?,
            consumer: resolve_reference("consumer", owner.consumer)?,
            is_for_group: owner.is_for_group || entity.has("consumer_group"),
        };
        let name = entity.required_string("name")?.to_owned();
        Ok(Plugin {
            name,
            entity,
            config,
            scope,
        })
    }
}

impl Scope {
    pub(super) fn covers(&self, route: usize, service: Option<usize>) -> bool {
        let has_route = self.route.is_none_or(|scoped_route| scoped_route == route);
        has_route && (self.service.is_none() || self.service == service)
    }

    pub(super) fn is_for_consumers(&self) -> bool {
        self.consumer.is_some() || self.is_for_group
    }

    /// Ranks the scope. Kong runs only the highest-ranked instance of each plugin.
    pub(super) fn specificity(&self) -> (usize, [bool; 3]) {
        let parts = [
            self.is_for_consumers(),
            self.route.is_some(),
            self.service.is_some(),
        ];
        (parts.iter().filter(|is_set| **is_set).count(), parts)
    }
}

fn is_before_v3(root: &Entity) -> Result<bool, String> {
    let version = root
        .get("_format_version")
        .map(|node| node.to_json().to_string());
    let version = version.unwrap_or_default();
    match version.trim_matches('"').split('.').next() {
        Some("1" | "2") => Ok(true),
        Some("3") => Ok(false),
        _ => Err(root.error("_format_version", "must be 1.1, 2.1 or 3.0")),
    }
}
