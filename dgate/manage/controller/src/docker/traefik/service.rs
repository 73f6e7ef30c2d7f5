//! Translates a Traefik service into a gateway service. Several applications can contribute
//! endpoints to one service.

use super::definitions::{Catalog, Definitions, docker_provider_name};
use super::options::Options;
use crate::docker::application::Translation;
use crate::resource::ResourceKey;
use dgate_model::resource::Kind;
use serde_json::{Value, json};

/// Traefik's placeholder service for routers that only redirect.
const NO_SERVICE: &str = "noop@internal";

/// Service settings that come from a router's middlewares. If any is set, the router gets a
/// dedicated service.
#[derive(Clone, Default, PartialEq)]
pub(super) struct ServiceOverrides {
    pub(super) retry: Value,
    /// Plugins with counters that all of the router's routes must share.
    pub(super) plugins: Vec<Value>,
}

impl Definitions<'_> {
    /// Adds the service that a router references, defaulting to the container's only service.
    pub(super) fn add_service(
        &self,
        catalog: &Catalog<'_>,
        reference: Option<&str>,
        router: &str,
        overrides: &ServiceOverrides,
        translation: &mut Translation,
    ) -> Result<ResourceKey, String> {
        let name = match (reference, self.services.keys().next()) {
            (Some(NO_SERVICE), _) => return Ok(self.add_empty_service(translation)),
            (Some(reference), _) => docker_provider_name(reference, "service")?,
            (None, Some(only)) if self.services.len() == 1 => only.clone(),
            (None, _) => return Err("the container has several services: set `service`".to_owned()),
        };
        let owners = catalog.owners_of_service(&name);
        let owner = if self.services.contains_key(&name) {
            Some(self)
        } else {
            owners.first().copied()
        };
        let owner = owner.ok_or_else(|| format!("no container defines the service `{name}`"))?;
        self.budget.spend(owner.services[&name].size())?;
        let mut fields = owner
            .service_fields(&name, owners, translation)
            .map_err(|cause| format!("of its service `{name}`: {cause}"))?;
        fields["retry"] = overrides.retry.clone();
        fields["retry"]["on"] = json!(["connect_failure", "reset"]);
        let mut identity = json!("traefik");
        if *overrides != ServiceOverrides::default() {
            fields["plugins"] = json!(overrides.plugins);
            identity = json!([self.application.names(), router]);
        }
        let application = owner.application;
        let key = application.key(Kind::Service, &name, &identity);
        let service = application.resource(key.clone(), fields, Vec::new());
        self.budget.spend(service.size())?;
        application.add(translation, service);
        Ok(key)
    }

    /// Adds a service without endpoints, which responds with 503 to requests that are not
    /// redirected.
    pub(super) fn add_empty_service(&self, translation: &mut Translation) -> ResourceKey {
        let key = self
            .application
            .key(Kind::Service, NO_SERVICE, &Value::Null);
        let service = self
            .application
            .resource(key.clone(), json!({"urls": []}), Vec::new());
        self.application.add(translation, service);
        key
    }

    fn service_fields(
        &self,
        name: &str,
        owners: &[&Definitions<'_>],
        translation: &mut Translation,
    ) -> Result<Value, String> {
        let mut options = self.services[name].clone();
        let mut balancer = options.take_nested("loadbalancer");
        options.finish()?;
        balancer.take_nested("server");
        let mut urls = self.endpoints(name, translation)?;
        for other in owners
            .iter()
            .filter(|other| other.application.primary.id != self.application.primary.id)
        {
            if self.shares_services_with(other) {
                // The other application's own routers report its errors.
                urls.extend(other.endpoints(name, translation).unwrap_or_default());
            }
        }
        urls.sort_by_cached_key(Value::to_string);
        urls.dedup();
        let mut fields = json!({
            "urls": urls,
            "preserve_host": balancer.take_flag("passhostheader")? != Some(false),
            "timeouts": {"request": "none", "idle": "none"},
        });
        let mut cookie = balancer.take_nested("sticky.cookie");
        if balancer
            .take_flag("sticky.cookie")?
            .unwrap_or(cookie != Options::default())
        {
            fields["load_balancer"] =
                json!({"sticky": cookie.take("name").unwrap_or_else(|| "dgate".to_owned())});
        }
        for option in balancer.names() {
            let message = format!(
                "`loadbalancer.{option}` of the service `{name}` is not supported, and has no effect"
            );
            self.application.warn(translation, &message);
        }
        Ok(fields)
    }

    /// The entries of `urls` for the containers of this application.
    fn endpoints(
        &self,
        service: &str,
        translation: &mut Translation,
    ) -> Result<Vec<Value>, String> {
        let mut server = self.services[service]
            .clone()
            .take_nested("loadbalancer.server");
        let weight: Option<u32> = server.take_number("weight")?;
        let keeps_path = server.take_flag("preservepath")? == Some(true);
        let urls = match server.take("url") {
            Some(_) if server.take("port").or(server.take("scheme")).is_some() => {
                return Err(
                    "`url` cannot be combined with `port` or `scheme`: remove them".to_owned(),
                );
            }
            Some(url) => Vec::from_iter(
                self.application
                    .is_ready()
                    .then_some(endpoint_url(&url, keeps_path)?),
            ),
            None => self.container_urls(&mut server, translation)?,
        };
        server.finish()?;
        let entries = urls.into_iter().map(|url| match weight {
            Some(weight) => json!({"url": url, "weight": weight}),
            None => json!(url),
        });
        Ok(entries.collect())
    }

    fn container_urls(
        &self,
        server: &mut Options,
        translation: &mut Translation,
    ) -> Result<Vec<String>, String> {
        let container = self.application.primary;
        let port = server
            .take_number("port")?
            .or(container.ports.first().copied());
        let port = port.ok_or("the container exposes no port: set `loadbalancer.server.port`")?;
        let scheme = server.take("scheme").unwrap_or_else(|| "http".to_owned());
        check_scheme(&scheme)?;
        let network = container
            .label("dgate.network")
            .or(container.label("traefik.docker.network"));
        Ok(Vec::from_iter(self.application.urls(
            translation,
            &scheme,
            port,
            network,
        )))
    }
}

fn endpoint_url(text: &str, keeps_path: bool) -> Result<String, String> {
    const INVALID: &str = "`url` must be a URL such as `http://10.0.0.5:8080`";
    let url: http::Uri = text.parse().map_err(|_| INVALID)?;
    let scheme = url.scheme_str().ok_or(INVALID)?;
    check_scheme(scheme)?;
    let authority = url.authority().ok_or(INVALID)?;
    let path = if keeps_path { url.path() } else { "" };
    let url = format!("{scheme}://{authority}{path}");
    url.parse::<dgate_core::Target>().map_err(|_| INVALID)?;
    Ok(url)
}

/// Allows only HTTP schemes, so that labels cannot target Unix sockets on the gateway's host.
fn check_scheme(scheme: &str) -> Result<(), String> {
    if !["http", "https", "h2c"].contains(&scheme) {
        return Err("the scheme must be `http`, `https` or `h2c`".to_owned());
    }
    Ok(())
}
