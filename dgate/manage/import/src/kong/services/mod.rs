//! Translates Kong services. If a service's host names an upstream, the upstream's targets become
//! its endpoints.

mod address;
mod upstream;

use super::declared::{KongConfig, ParentEntity};
use super::entity::{Entity, has_word};
use super::set_list;
use super::variables::has_variable;
use crate::draft::{Draft, ImportWarning, Kind};
use address::{Address, split_port};
use dgate_core::units::Duration;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const FIELDS: &str = "name url protocol host port path retries connect_timeout read_timeout write_timeout enabled \
    client_certificate tls_verify tls_verify_depth ca_certificates routes plugins";

const DEFAULT_TIMEOUT_MS: u64 = 60_000;
/// The default of `retry.attempts`.
const DEFAULT_RETRIES: u64 = 2;

pub(super) struct Service {
    pub(super) name: String,
    pub(super) is_enabled: bool,
    pub(super) is_for_streams: bool,
    /// The configured path, or `/`.
    pub(super) path: String,
    pub(super) host_header: Option<String>,
    pub(super) warnings: Vec<ImportWarning>,
    /// The name of a copy of the service without its path, for routes that replace the entire path.
    root_name: Option<String>,
    endpoints: Vec<Endpoint>,
    settings: Value,
}

struct Endpoint {
    origin: String,
    weight: i64,
    is_backup: bool,
}

pub(super) struct Services {
    /// In the order of [`KongConfig::services`].
    pub(super) all: Vec<Service>,
    /// The plugins of each service, by its new name.
    pub(super) plugins: BTreeMap<String, Vec<Value>>,
}

impl Services {
    pub(super) fn read(kong_config: &KongConfig, draft: &mut Draft) -> Result<Self, String> {
        let mut all = Vec::new();
        for entity in &kong_config.services {
            let service = Service::read(entity, kong_config, draft)?;
            if !service.is_enabled {
                let text = format!(
                    "the service `{}` is not enabled, so it and its routes are omitted",
                    service.name
                );
                draft.warnings.push(entity.note("enabled", text));
            }
            all.push(service);
        }
        let plugins = BTreeMap::new();
        Ok(Self { all, plugins })
    }

    pub(super) fn finish(self, draft: &mut Draft) {
        for service in self.all.iter().filter(|service| service.is_enabled) {
            let service_fields = |name: &str, path: &str| {
                let mut fields = service.settings.clone();
                fields["name"] = json!(name);
                fields["urls"] = json!(service.urls(path));
                set_list(
                    &mut fields,
                    "plugins",
                    self.plugins.get(name).map_or(&[], Vec::as_slice),
                );
                fields
            };
            let fields = service_fields(&service.name, service.path.trim_end_matches('/'));
            draft.add(Kind::Service, fields, service.warnings.clone());
            if let Some(name) = &service.root_name {
                draft.add(Kind::Service, service_fields(name, ""), Vec::new());
            }
        }
    }
}

impl Service {
    /// Returns the service's blocking warnings, which make its routes fail closed.
    pub(super) fn restrictions(&self) -> impl Iterator<Item = ImportWarning> {
        let warnings = self.warnings.iter();
        warnings
            .filter(|warning| warning.may_restrict_access)
            .cloned()
    }

    /// Returns the name of the service variant without a path, reserving it if needed.
    pub(super) fn root_name(&mut self, draft: &mut Draft) -> String {
        if self.path == "/" {
            return self.name.clone();
        }
        let preferred_name = format!("{}-root", self.name);
        self.root_name
            .get_or_insert_with(|| draft.keep_name(Kind::Service, &preferred_name))
            .clone()
    }

    fn read(entity: &Entity, kong_config: &KongConfig, draft: &mut Draft) -> Result<Self, String> {
        let address = Address::read(entity)?;
        let preferred_name = entity.string("name")?.unwrap_or(&address.host);
        let mut service = Self {
            name: draft.keep_name(Kind::Service, preferred_name),
            is_enabled: entity.flag("enabled", true)?,
            is_for_streams: address.is_for_streams(),
            path: address.path.clone(),
            host_header: None,
            warnings: entity.unknown_fields("the service", FIELDS),
            root_name: None,
            endpoints: Vec::new(),
            settings: json!({}),
        };
        let upstream = kong_config.position("upstream", &address.host);
        let upstream = upstream.map(|position| &kong_config.upstreams[position]);
        match upstream {
            Some(upstream) => upstream::apply(upstream, &address, &mut service)?,
            None => service.endpoints.push(Endpoint {
                origin: address.origin(),
                weight: 1,
                is_backup: false,
            }),
        }
        if address.protocol == "grpcs" {
            service.settings["protocol"] = json!("http2");
        }
        if matches!(address.protocol.as_str(), "tls" | "udp") {
            let text = format!(
                "unsupported service protocol `{}`: use `tcp://` if appropriate",
                address.protocol
            );
            service
                .warnings
                .push(entity.blocking_warning("protocol", text));
        }
        if address.scheme() == "https" {
            service.read_tls(entity, upstream, kong_config)?;
        }
        service.read_timeouts(entity)?;
        Ok(service)
    }

    /// Translates retries and timeouts, omitting Kong's defaults (5 retries and 60 seconds).
    /// Retries are capped at 100.
    fn read_timeouts(&mut self, entity: &Entity) -> Result<(), String> {
        if let Some(retries) = entity.amount("retries")?.filter(|retries| *retries != 5) {
            let attempts = retries
                .as_i64()
                .map_or(retries, |number| json!(number.min(100)));
            self.settings["retry"] = json!({"attempts": attempts});
        }
        if let Some(connect) = timeout(entity, "connect_timeout")? {
            self.settings["timeouts"]["connect"] = json!(connect);
        }
        if self.is_for_streams {
            return Ok(());
        }
        if let Some(read) = timeout(entity, "read_timeout")? {
            self.settings["timeouts"]["request"] = json!(read);
            self.settings["timeouts"]["idle"] = json!(read);
        }
        let milliseconds = |field| {
            let amount = entity.amount(field)?;
            Ok::<_, String>(amount.map_or(Some(DEFAULT_TIMEOUT_MS), |amount| amount.as_u64()))
        };
        let read = milliseconds("read_timeout")?;
        if read.is_some() && milliseconds("write_timeout")? > read {
            let text = "`write_timeout` is omitted: the shorter `read_timeout` also limits how long the upstream can stop reading";
            self.warnings.push(entity.note("write_timeout", text));
        }
        // Kong limits each attempt, so a request to a pool gets enough time for all its attempts.
        let retries = self.settings["retry"]["attempts"]
            .as_u64()
            .unwrap_or(DEFAULT_RETRIES);
        let attempts = (retries + 1).min(self.endpoints.len() as u64);
        match read {
            _ if attempts < 2 => {}
            Some(read) => {
                self.settings["timeouts"]["attempt"] = json!(Duration::from_millis(read));
                self.settings["timeouts"]["request"] =
                    json!(Duration::from_millis(read.saturating_mul(attempts)));
            }
            None => {
                let text = "`read_timeout` now limits all attempts together: to try the next target when one hangs, set a shorter `timeouts.attempt`";
                self.warnings.push(entity.note("read_timeout", text));
            }
        }
        Ok(())
    }

    fn read_tls(
        &mut self,
        entity: &Entity,
        upstream: Option<&ParentEntity>,
        kong_config: &KongConfig,
    ) -> Result<(), String> {
        let owner = match upstream {
            Some(upstream) if !entity.has("client_certificate") => &upstream.entity,
            _ => entity,
        };
        if let Some(position) =
            kong_config.resolve_reference(owner, "client_certificate", "certificate")?
        {
            let certificate = &kong_config.certificates[position].entity;
            self.settings["tls"]["client_cert"] = json!(certificate.required_string("cert")?);
            self.settings["tls"]["client_key"] = json!(certificate.required_string("key")?);
        }
        if let Some(host) = &self.host_header {
            self.settings["tls"]["server_name"] = json!(host.split(':').next());
        }
        if !entity.flag("tls_verify", false)? {
            let is_public = self
                .endpoints
                .iter()
                .all(|endpoint| may_have_public_certificate(&endpoint.origin));
            if entity.has("tls_verify") || !is_public {
                self.settings["tls"]["skip_verify"] = json!(true);
            } else {
                let text = "unlike Kong, DGate verifies the upstream's certificate: see the service's `tls` setting";
                self.warnings.push(entity.note("url", text));
            }
            return Ok(());
        }
        self.warnings
            .extend(entity.omitted_fields("the service", &[("tls_verify_depth", "")]));
        let mut ca_certificates = Vec::new();
        for id in entity.strings("ca_certificates")? {
            let has_id = |authority: &&Entity| authority.string("id") == Ok(Some(&id));
            let missing = || {
                entity.error(
                    "ca_certificates",
                    "refers to a certificate that is not in this file",
                )
            };
            let authority = kong_config
                .authorities
                .iter()
                .find(has_id)
                .ok_or_else(missing)?;
            ca_certificates.push(authority.required_string("cert")?);
        }
        if !ca_certificates.is_empty() {
            self.settings["tls"]["ca_cert"] = json!(ca_certificates.join("\n"));
        }
        Ok(())
    }

    fn urls(&self, path: &str) -> Vec<Value> {
        let first_weight = self.endpoints.first().map_or(0, |first| first.weight);
        let has_equal_weights = first_weight > 0
            && self
                .endpoints
                .iter()
                .all(|endpoint| endpoint.weight == first_weight);
        let endpoint_json = |endpoint: &Endpoint| {
            let url = format!("{}{path}", endpoint.origin);
            if endpoint.is_backup {
                json!({"url": url, "weight": if has_equal_weights { 1 } else { endpoint.weight }, "backup": true})
            } else if has_equal_weights {
                json!(url)
            } else {
                json!({"url": url, "weight": endpoint.weight})
            }
        };
        self.endpoints.iter().map(endpoint_json).collect()
    }
}

/// Returns whether the host looks public. Kong skips certificate verification by default, and the
/// import preserves that only for IP addresses and internal names.
fn may_have_public_certificate(origin: &str) -> bool {
    let (host, _) = split_port(origin.trim_start_matches("https://"));
    let Some((_, last_label)) = host.rsplit_once('.') else {
        return has_variable(host);
    };
    last_label.parse::<u8>().is_err()
        && !has_word("local localhost internal svc lan test consul", last_label)
}

fn timeout(entity: &Entity, field: &str) -> Result<Option<String>, String> {
    let text = entity
        .with_unit(field, "ms")?
        .filter(|text| text != "60000ms");
    // A text with a variable stays as it is.
    Ok(text.map(|text| text.parse().map_or(text, |time: Duration| time.to_string())))
}
