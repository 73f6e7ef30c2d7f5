//! Implements `dgate serve --domain NAME --upstream URL`, which serves one application over HTTPS
//! without a configuration file.
//!
//! A *site* is the domain, service and route that these flags create, each named `app`. They are
//! stored like resources created through the Admin API, so a plugin added later survives restarts,
//! even if the flags change or are omitted. The flags also override some configuration defaults,
//! such as the listen addresses.
//!
//! A new site is created in the `default` namespace, where CLI commands also create routes. A site
//! already stored in the `app` namespace stays there.

use dgate_acme::is_loopback;
use dgate_control::{Applied, ChangeSet, Control, Options};
use dgate_model::StartError;
use dgate_model::config::{ConfigError, Diagnostic, Node, Span, Value};
use dgate_model::input::DiagnosticKind;
use dgate_model::resource::{Key, Kind, Spec, State, read_bundle};
use dgate_model::site::{AUTHOR, DEFAULT, KINDS, NAME, TAG, find_in_default_namespace};
use dgate_pattern::host::DomainPattern;
use serde_json::{Value as Json, json};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::TcpSocket;

const LOG_TARGET: &str = "dgate::start::site";

/// The result of [`count_bypasses`] for a bundle that is rejected as an authentication bypass.
const REJECTED: usize = usize::MAX;

/// The unvalidated command-line flags.
#[derive(Clone)]
pub(super) struct Flags {
    pub(super) domains: Vec<String>,
    pub(super) upstream: String,
    pub(super) awaits_restore: bool,
}

/// A site described by validated flags.
pub(super) struct Site {
    /// The value of `--domain`, with commas between several names.
    domain_flag: String,
    hosts: Vec<String>,
    /// The HTTPS port, if a domain specifies one.
    port: Option<u16>,
    upstream: String,
    awaits_restore: bool,
}

pub(super) fn invalid(detail: String) -> StartError {
    ConfigError::invalid(None, vec![Diagnostic::new("", Span::NONE, detail)]).into()
}

impl Flags {
    pub(super) fn check(&self) -> Result<Site, StartError> {
        let mut hosts = Vec::new();
        let mut ports = Vec::new();
        for text in &self.domains {
            let (host, port) =
                parse_domain(text).map_err(|why| invalid(format!("--domain {text}: {why}")))?;
            if host == "localhost" {
                hosts.extend(["127.0.0.1", "::1"].map(str::to_owned));
            }
            hosts.push(host);
            ports.extend(port);
        }
        ports.dedup();
        if hosts.is_empty() || ports.len() > 1 {
            return Err(invalid(
                "--domain needs at least one name, and one port for all names".to_owned(),
            ));
        }
        let text = self.upstream.trim();
        let upstream = match text.trim_start_matches(':').parse::<u16>() {
            Ok(port) => format!("http://127.0.0.1:{port}"),
            Err(_) if text.contains("://") || text.starts_with("unix:") => text.to_owned(),
            Err(_) => format!("http://{text}"),
        };
        if let Err(error) = upstream.parse::<dgate_core::Target>() {
            return Err(invalid(format!(
                "--upstream: {error}; expected a URL such as http://127.0.0.1:3000"
            )));
        }
        Ok(Site {
            domain_flag: self.domains.join(","),
            hosts,
            port: ports.pop(),
            upstream,
            awaits_restore: self.awaits_restore,
        })
    }
}

/// Parses a `--domain` value, which may be a URL, into its host and optional port.
fn parse_domain(text: &str) -> Result<(String, Option<u16>), String> {
    const EXPECTED: &str = "expected a host name such as app.example.com";
    let text = text.trim();
    let text = text
        .strip_prefix("https://")
        .unwrap_or(text)
        .trim_end_matches('/');
    if text.contains('/') {
        return Err(format!("{EXPECTED}, which is always served over HTTPS"));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (
            host,
            Some(
                port.parse()
                    .map_err(|_| format!("`{port}` is not a port"))?,
            ),
        ),
        _ => (text, None),
    };
    match DomainPattern::parse(host).map_err(|error| error.to_string())? {
        pattern if pattern.is_certificate_name() => Ok((pattern.as_str().to_owned(), port)),
        _ => Err(EXPECTED.to_owned()),
    }
}

impl Site {
    /// The defaults for the configuration, by JSON pointer.
    pub(super) fn defaults(&self) -> Vec<(&'static str, Json)> {
        self.defaults_with(can_bind)
    }

    /// Like `defaults`, with `can_bind` as the check for whether an IPv6 address is usable.
    fn defaults_with(&self, can_bind: fn(SocketAddr) -> bool) -> Vec<(&'static str, Json)> {
        // A site with only local hostnames listens only on loopback. With an explicit port it skips
        // port 80, so it can run unprivileged.
        let is_local = self.hosts.iter().all(|host| is_loopback(host));
        let mut http_addresses = Vec::new();
        if !is_local || self.port.is_none() {
            http_addresses = listen_addresses(80, is_local, can_bind);
        }
        let https_addresses = listen_addresses(self.port.unwrap_or(443), is_local, can_bind);
        vec![
            ("/storage", json!({})),
            ("/proxy/listen", json!(http_addresses)),
            ("/proxy/tls/listen", json!(https_addresses)),
            ("/proxy/tls/acme", json!({})),
        ]
    }

    /// The flags that start this site.
    pub(super) fn flags(&self) -> [(String, String); 2] {
        [
            ("--domain".to_owned(), self.domain_flag.clone()),
            ("--upstream".to_owned(), self.upstream.clone()),
        ]
    }

    /// Stores the site, and logs where it is served.
    pub(super) fn apply(&self, control: &Control) -> Result<(), StartError> {
        let Some(namespace) = self.store(control)? else {
            tracing::warn!(
                target: LOG_TARGET,
                "the --domain site was not created, because it would bypass the access control of the routes that already \
                 serve its host: `dgate explain URL` shows them"
            );
            return Ok(());
        };
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        let host = self.hosts.last().map_or("", String::as_str);
        tracing::info!(target: LOG_TARGET, "serving https://{host}{port} with the route {namespace}/{NAME}");
        Ok(())
    }

    /// Stores the site ahead of the resources of the configuration file, if they are not valid
    /// without it.
    pub(super) fn store_if_needed_by(
        &self,
        bundle: &Node,
        control: &Control,
    ) -> Result<(), StartError> {
        if needs_site_service(&control.state(), bundle) {
            self.store(control)?;
        }
        Ok(())
    }

    /// Creates the resources, or updates the hosts and the upstream of the stored ones. Returns
    /// their namespace, or `None` if the site cannot be created without making protected routes
    /// public.
    fn store(&self, control: &Control) -> Result<Option<&'static str>, StartError> {
        let Some((namespace, bundle)) = self.plan(control)? else {
            return Ok(None);
        };
        apply_bundle(control, &bundle, &Options::default())?;
        Ok(Some(namespace))
    }

    /// Chooses the site's namespace and builds its resources. Returns `None` if the site cannot be
    /// created safely.
    ///
    /// A user may have replaced the site with authenticated routes, for example with
    /// `apply --prune`. Recreating the site's public route must not bypass them. In that case, the
    /// route is added with the lowest priority, so that the existing routes still match first.
    fn plan(&self, control: &Control) -> Result<Option<(&'static str, Json)>, StartError> {
        let state = control.state();
        let exists =
            |kind: Kind, namespace: &str| state.get(&Key::new(kind, namespace, NAME)).is_some();
        let namespace = site_namespace(&state, &self.hosts);
        let bundle = self.build_resources(&state, namespace);
        if exists(Kind::Route, namespace) {
            return Ok(Some((namespace, bundle)));
        }
        let bypasses = count_bypasses(control, &bundle)?;
        let has_custom_guard = self.has_guarded_catch_all(&state);
        if bypasses == 0 && !has_custom_guard {
            return Ok(Some((namespace, bundle)));
        }
        if self.is_served_by_other_namespace(control, namespace) {
            return Ok(None);
        }
        // As an alternative, add the route with the lowest priority to the namespace that currently
        // serves the hosts.
        let serving_namespace = if exists(Kind::Domain, namespace) {
            namespace
        } else {
            DEFAULT
        };
        let mut alternative = self.build_resources(&state, serving_namespace);
        if !exists(Kind::Route, serving_namespace) {
            alternative["routes"][0]["priority"] =
                json!(lowest_priority(&state, serving_namespace).saturating_sub(1));
        }
        let remaining = count_bypasses(control, &alternative).ok();
        // Keep the normal plan if the lower priority prevents no bypass.
        if !has_custom_guard && bypasses != REJECTED && remaining >= Some(bypasses) {
            return Ok(Some((namespace, bundle)));
        }
        let replaces_unrelated_domain =
            serving_namespace != namespace && exists(Kind::Domain, serving_namespace);
        if replaces_unrelated_domain || remaining == Some(REJECTED) {
            return Ok(None);
        }
        Ok(Some((serving_namespace, alternative)))
    }

    /// Whether a route in `default` already sends every request to the upstream through a module or
    /// a plugin. The access analysis cannot tell whether custom code authenticates.
    fn has_guarded_catch_all(&self, state: &State) -> bool {
        let get = |kind: Kind, name: &str| {
            state
                .get(&Key::new(kind, DEFAULT, name))
                .map(|stored| &stored.spec)
        };
        let upstream = self.upstream.trim_end_matches('/');
        state
            .of_kind_in_namespace(Kind::Route, DEFAULT)
            .any(|(key, stored)| {
                let Spec::Route(route) = &stored.spec else {
                    return false;
                };
                let Some(Spec::Service(service)) = route
                    .service
                    .as_deref()
                    .and_then(|name| get(Kind::Service, name))
                else {
                    return false;
                };
                // An unrelated route named `app` must not become the site.
                let has_no_name_conflict = key.name == NAME || get(Kind::Route, NAME).is_none();
                let is_catch_all =
                    route.hosts.is_empty() && route.paths.iter().any(|path| path == "/**");
                let is_guarded = !(route.modules.is_empty()
                    && route.plugins.is_empty()
                    && service.plugins.is_empty());
                let mut urls = service.urls.iter().map(|endpoint| endpoint.url());
                has_no_name_conflict
                    && is_catch_all
                    && is_guarded
                    && urls.any(|url| url.trim_end_matches('/') == upstream)
            })
    }

    /// Whether a domain routes one of the hosts to a namespace other than `default` and the site's
    /// own.
    fn is_served_by_other_namespace(&self, control: &Control, own_namespace: &str) -> bool {
        let snapshot = control.snapshot().load_full();
        let mut sites = self.hosts.iter().filter_map(|host| snapshot.site(host));
        sites.any(|site| ![DEFAULT, own_namespace].contains(&&**site.namespace()))
    }

    /// Builds the site's resources for `namespace`. Stored resources keep their other fields, and
    /// only their hosts and upstream URL are updated.
    fn build_resources(&self, state: &State, namespace: &str) -> Json {
        let stored_or = |kind: Kind, mut new: Json| {
            if let Some(stored) = state.get(&Key::new(kind, namespace, NAME)) {
                return stored.spec.to_json();
            }
            new["name"] = NAME.into();
            if kind != Kind::Namespace {
                new["namespace"] = namespace.into();
            }
            if namespace == DEFAULT {
                new["tags"] = json!([TAG]);
            }
            new
        };
        let mut domain = stored_or(Kind::Domain, json!({"redirect_https": true}));
        domain["patterns"] = json!(self.hosts);
        // `require_auth` is persisted, so the site keeps rejecting requests after a restart or a
        // failed restore.
        let new_service = if self.awaits_restore {
            json!({"require_auth": true})
        } else {
            json!({})
        };
        let mut service = stored_or(Kind::Service, new_service);
        service["urls"] = json!([self.upstream]);
        let mut new_route = json!({"paths": ["/**"], "service": NAME, "preserve_host": true});
        // Host matches outrank path matches, so lower the priority to let routes added later
        // without hosts match. Skip this if such a route already exists, because it would capture
        // the site's requests.
        if namespace == DEFAULT && !has_route_for_any_host(state) {
            new_route["priority"] = json!(-1);
        }
        let mut route = stored_or(Kind::Route, new_route);
        let mut namespaces = Vec::new();
        if namespace == DEFAULT {
            // `default` also receives requests for hosts that match no domain, so restrict the
            // route to the site's hosts.
            route["hosts"] = json!(self.hosts);
        } else {
            namespaces.push(stored_or(Kind::Namespace, json!({})));
        }
        json!({"namespaces": namespaces, "domains": [domain], "services": [service], "routes": [route]})
    }
}

/// Whether a route of the bundle uses the service `default/app`, which is neither declared nor
/// stored.
fn needs_site_service(state: &State, bundle: &Node) -> bool {
    let has_item = |kind: Kind, field: &str| {
        let Some(Value::List(items)) = bundle.get(kind.plural()).map(|list| &list.value) else {
            return false;
        };
        items.iter().any(|item| {
            let namespace = item.get("namespace").and_then(Node::as_str);
            namespace.is_none_or(|name| name == DEFAULT)
                && item.get(field).and_then(Node::as_str) == Some(NAME)
        })
    };
    state.get(&Key::new(Kind::Service, DEFAULT, NAME)).is_none()
        && has_item(Kind::Route, "service")
        && !has_item(Kind::Service, "name")
}

/// Applies a bundle through the control plane, with the command line as its author.
fn apply_bundle(
    control: &Control,
    bundle: &Json,
    options: &Options,
) -> Result<Applied, StartError> {
    let bundle =
        read_bundle(&Node::from_json(bundle)).map_err(|found| ConfigError::invalid(None, found))?;
    let change = ChangeSet {
        author: AUTHOR.to_owned(),
        ..ChangeSet::bundle(bundle)
    };
    control
        .apply(change, options)
        .map_err(|rejection| rejection.into_start_error(None))
}

/// The number of exposures that writing a bundle would create, or [`REJECTED`].
fn count_bypasses(control: &Control, bundle: &Json) -> Result<usize, StartError> {
    let options = Options {
        dry_run: true,
        ..Options::default()
    };
    match apply_bundle(control, bundle, &options) {
        Err(StartError::Config(ConfigError::Invalid { problems, .. }))
            if problems
                .iter()
                .all(|problem| problem.diagnostic.kind == DiagnosticKind::AuthBypass) =>
        {
            Ok(REJECTED)
        }
        result => Ok(result?.openings.len()),
    }
}

fn lowest_priority(state: &State, namespace: &str) -> i32 {
    let priorities = state
        .of_kind_in_namespace(Kind::Route, namespace)
        .filter_map(|(_, stored)| match &stored.spec {
            Spec::Route(route) => Some(route.priority),
            _ => None,
        });
    priorities.min().unwrap_or(0)
}

/// Returns the namespace of the stored site, or chooses one for a new site.
fn site_namespace(state: &State, hosts: &[String]) -> &'static str {
    let stored = |kind: Kind, namespace: &str| state.get(&Key::new(kind, namespace, NAME));
    let has_any = |namespace: &str| KINDS.iter().any(|&kind| stored(kind, namespace).is_some());
    let is_tagged = |kind: Kind| find_in_default_namespace(state, kind).is_some();
    // Prefer the site in `default`, even if a restored backup has added a second one in `app`.
    if is_tagged(Kind::Domain) {
        return DEFAULT;
    }
    // Unrelated resources that happen to be named `app` must not be overwritten. Recognize the
    // site's resources by their tag or, because applying a file can remove tags, by their hosts.
    let matches_site_host = |kind: Kind| match stored(kind, DEFAULT).map(|stored| &stored.spec) {
        Some(Spec::Domain(domain)) => domain.patterns.iter().any(|host| hosts.contains(host)),
        Some(Spec::Route(route)) => route.hosts.iter().any(|host| hosts.contains(host)),
        _ => false,
    };
    let is_new = !KINDS
        .into_iter()
        .any(|kind| is_tagged(kind) || matches_site_host(kind));
    let is_name_taken = is_new && has_any(DEFAULT);
    // A file has declared the `app` namespace, perhaps with an authentication plugin. It has no
    // domain, so it can only be intended for the site.
    let has_predeclared_namespace = is_new
        && state.get(&Key::namespace(NAME)).is_some()
        && state
            .of_kind_in_namespace(Kind::Domain, NAME)
            .next()
            .is_none();
    if has_any(NAME) || is_name_taken || has_predeclared_namespace {
        return NAME;
    }
    DEFAULT
}

fn has_route_for_any_host(state: &State) -> bool {
    state.of_kind(Kind::Route).any(|(key, stored)| {
        &*key.namespace == DEFAULT
            && matches!(&stored.spec, Spec::Route(route) if route.hosts.is_empty())
    })
}

/// The IPv4 address for a port, and the IPv6 address if it is usable.
fn listen_addresses(
    port: u16,
    is_local: bool,
    can_bind: fn(SocketAddr) -> bool,
) -> Vec<SocketAddr> {
    let v4 = if is_local {
        Ipv4Addr::LOCALHOST
    } else {
        Ipv4Addr::UNSPECIFIED
    };
    let v6 = if is_local {
        Ipv6Addr::LOCALHOST
    } else {
        Ipv6Addr::UNSPECIFIED
    };
    let mut addresses = vec![SocketAddr::from((v4, port))];
    let v6 = SocketAddr::from((v6, port));
    // With port 0, each address would get a different port.
    if port != 0 && can_bind(v6) {
        addresses.push(v6);
    }
    addresses
}

/// Whether an IPv6 address can be bound. Returns `false` if IPv6 is unavailable or the port needs
/// privileges, as when systemd passes only an IPv4 socket. An address in use counts as usable, so
/// that startup reports the conflict.
fn can_bind(address: SocketAddr) -> bool {
    let bound = TcpSocket::new_v6().and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    });
    bound
        .err()
        .is_none_or(|error| error.kind() == ErrorKind::AddrInUse)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(domains: &[&str], upstream: &str) -> Result<Site, String> {
        let domains = domains.iter().map(ToString::to_string).collect();
        let flags = Flags {
            domains,
            upstream: upstream.to_owned(),
            awaits_restore: false,
        };
        flags.check().map_err(|error| error.to_string())
    }

    #[test]
    fn uses_default_ports_and_keeps_localhost_on_loopback() {
        let public = json!(["0.0.0.0:80", "[::]:80"]);
        for (domain, http_addresses, https_addresses) in [
            (
                "https://App.Example.com/",
                &public,
                ["0.0.0.0:443", "[::]:443"],
            ),
            (
                "app.example.com:8443",
                &public,
                ["0.0.0.0:8443", "[::]:8443"],
            ),
            ("[2001:db8::1]:8443", &public, ["0.0.0.0:8443", "[::]:8443"]),
            (
                "localhost",
                &json!(["127.0.0.1:80", "[::1]:80"]),
                ["127.0.0.1:443", "[::1]:443"],
            ),
            (
                "shop.localhost:8443",
                &json!([]),
                ["127.0.0.1:8443", "[::1]:8443"],
            ),
        ] {
            let defaults = checked(&[domain], "3000").unwrap().defaults_with(|_| true);
            assert_eq!(&defaults[1].1, http_addresses, "{domain}");
            assert_eq!(defaults[2].1, json!(https_addresses), "{domain}");
        }
    }

    #[test]
    fn listens_on_ipv4_alone_without_ipv6() {
        let defaults = checked(&["a.test"], "3000")
            .unwrap()
            .defaults_with(|_| false);
        assert_eq!(defaults[1].1, json!(["0.0.0.0:80"]));
        assert_eq!(defaults[2].1, json!(["0.0.0.0:443"]));
    }

    #[test]
    fn completes_the_upstream() {
        for text in ["3000", ":3000", "127.0.0.1:3000", "http://127.0.0.1:3000"] {
            assert_eq!(
                checked(&["a.test"], text).unwrap().upstream,
                "http://127.0.0.1:3000"
            );
        }
    }

    #[test]
    fn errors_name_the_flag() {
        for (domains, upstream, error) in [
            (
                &["http://a.test"][..],
                "3000",
                "--domain http://a.test: expected a host name",
            ),
            (&["api.*"], "3000", "--domain api.*: expected a host name"),
            (&["a.test:https"], "3000", "`https` is not a port"),
            (&["bücher.test"], "3000", "punycode"),
            (&["a.test:1", "b.test:2"], "3000", "one port for all names"),
            (&["a.test"], "ftp://a", "--upstream: "),
        ] {
            let found = checked(domains, upstream).err().unwrap_or_default();
            assert!(found.contains(error), "{found}");
        }
    }
}
