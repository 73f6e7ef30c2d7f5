//! Translates Kong TCP and TLS routes into streams.
//!
//! A stream cannot fail closed with status 500. If a restriction cannot be translated, the stream
//! is omitted, along with every other stream that could receive its connections.

use super::declared::{KongConfig, Route};
use super::entity::Entity;
use super::plugins::is_harmless;
use super::rules::ROUTE_FIELDS;
use super::services::Services;
use super::set_list;
use crate::draft::{Draft, ImportWarning, Kind};
use serde_json::{Value, json};
use std::collections::BTreeSet;

struct Stream<'a> {
    route: &'a Entity,
    fields: Value,
    ports: Vec<i64>,
    /// The reasons for omitting the stream, if any.
    blockers: Vec<ImportWarning>,
}

pub(super) fn is_stream(route: &Entity) -> Result<bool, String> {
    let protocols = route.strings("protocols")?;
    Ok(protocols.iter().any(|name| is_for_streams(name)))
}

/// Returns whether a plugin applies only to streams, in which case it does not override a more
/// general HTTP instance.
pub(super) fn is_only_for_streams(plugin: &Entity) -> Result<bool, String> {
    let protocols = plugin.strings("protocols")?;
    Ok(!protocols.is_empty() && protocols.iter().all(|name| is_for_streams(name)))
}

fn is_for_streams(protocol: &str) -> bool {
    matches!(protocol, "tcp" | "tls" | "tls_passthrough" | "udp")
}

pub(super) fn translate(
    kong_config: &KongConfig,
    services: &Services,
    names_with_certificates: &[String],
    draft: &mut Draft,
) -> Result<(), String> {
    let mut streams = Vec::new();
    for (position, route) in kong_config.routes.iter().enumerate() {
        let is_enabled = route
            .service
            .is_none_or(|service| services.all[service].is_enabled);
        if is_enabled && is_stream(&route.entity)? {
            let mut stream = Stream::read(route, services, names_with_certificates)?;
            stream.blockers.extend(kong_config.unknown.iter().cloned());
            stream.apply_plugins(kong_config, position)?;
            streams.push(stream);
        }
    }
    let omitted_streams = streams.iter().filter(|stream| !stream.blockers.is_empty());
    let omitted_ports = Vec::from_iter(omitted_streams.map(|stream| stream.ports.clone()));
    let mut ports = BTreeSet::new();
    for mut stream in streams {
        let shares_port = |blocked_ports: &Vec<i64>| {
            blocked_ports.is_empty() || blocked_ports.iter().any(|port| stream.ports.contains(port))
        };
        if !stream.blockers.is_empty() || omitted_ports.iter().any(shares_port) {
            let text = "this stream route is omitted because it, or another route on the same port, cannot be fully translated";
            draft
                .warnings
                .push(stream.route.blocking_warning("protocols", text));
            draft.warnings.append(&mut stream.blockers);
            continue;
        }
        let preferred_name = stream
            .route
            .string("name")?
            .or(stream.fields["service"].as_str());
        stream.fields["name"] =
            json!(draft.keep_name(Kind::Stream, preferred_name.unwrap_or_default()));
        ports.extend(stream.ports);
        draft.add(Kind::Stream, stream.fields, Vec::new());
    }
    if !ports.is_empty() {
        let addresses = Vec::from_iter(ports.iter().map(|port| format!(":{port}")));
        draft.settings["proxy"]["streams"] = json!({"listen": addresses});
    }
    Ok(())
}

impl<'a> Stream<'a> {
    fn read(
        route: &'a Route,
        services: &Services,
        names_with_certificates: &[String],
    ) -> Result<Self, String> {
        let entity = &route.entity;
        let mut stream = Self {
            route: entity,
            fields: json!({}),
            ports: Vec::new(),
            blockers: entity.unknown_fields("the route", ROUTE_FIELDS),
        };
        match route.service.map(|service| &services.all[service]) {
            Some(service) if service.is_for_streams => {
                stream.fields["service"] = json!(service.name);
                stream.blockers.extend(service.restrictions());
            }
            _ => stream.omit(
                "service",
                "a stream needs a service with the protocol `tcp`",
            ),
        }
        stream.read_addresses()?;
        let names = entity.strings("snis")?;
        set_list(&mut stream.fields, "hosts", &names);
        let protocols = entity.strings("protocols")?;
        let has = |protocol: &str| protocols.iter().any(|listed| listed == protocol);
        if has("udp") || entity.has("expression") {
            stream.omit(
                "protocols",
                "streams support neither UDP nor an `expression`",
            );
        } else if has("tls") && (!has("tcp") || !names.is_empty()) {
            stream.fields["tls"] = json!("terminate");
            if names.is_empty()
                || !names
                    .iter()
                    .all(|name| names_with_certificates.contains(name))
            {
                stream.omit(
                    "snis",
                    "TLS termination requires `snis` and a certificate for each name",
                );
            }
        }
        Ok(stream)
    }

    fn read_addresses(&mut self) -> Result<(), String> {
        for destination in self.route.children("destinations")? {
            self.ports.extend(destination.number("port")?);
            if destination.has("ip") {
                self.omit(
                    "destinations",
                    "a stream cannot match the `ip` of a destination",
                );
            }
        }
        if self.ports.is_empty() {
            self.omit("destinations", "a stream needs a `port` in `destinations`");
        }
        set_list(&mut self.fields, "ports", &self.ports);
        let mut clients = Vec::new();
        for source in self.route.children("sources")? {
            clients.extend(source.string("ip")?.map(str::to_owned));
            if source.has("port") {
                self.omit("sources", "a stream cannot match the `port` of a source");
            }
        }
        set_list(&mut self.fields, "clients", &clients);
        Ok(())
    }

    fn apply_plugins(&mut self, kong_config: &KongConfig, position: usize) -> Result<(), String> {
        let service = kong_config.routes[position].service;
        for plugin in &kong_config.plugins {
            if !plugin.scope.covers(position, service) || is_harmless(plugin) {
                continue;
            }
            let protocols = plugin.entity.strings("protocols")?;
            let is_global = plugin.scope.route.is_none() && plugin.scope.service.is_none();
            let defaults_to_http_only =
                protocols.is_empty() && is_global && plugin.name != "ip-restriction";
            if defaults_to_http_only || !protocols.is_empty() && !is_stream(&plugin.entity)? {
                continue;
            }
            let is_allowlist_only = plugin.config.fields().eq(["allow"]);
            if plugin.name == "ip-restriction"
                && is_allowlist_only
                && self.fields["clients"].is_null()
            {
                self.fields["clients"] = json!(plugin.config.strings("allow")?);
                continue;
            }
            let text = format!("the plugin `{}` is not supported on streams", plugin.name);
            self.blockers
                .push(plugin.entity.blocking_warning("name", text));
        }
        Ok(())
    }

    fn omit(&mut self, field: &str, reason: &str) {
        self.blockers
            .push(self.route.blocking_warning(field, reason));
    }
}
