//! Maps Traefik entry points to gateway listeners, and determines the ports and schemes that each
//! router matches.
//!
//! An entry point is Traefik's name for a listener. By convention, `web` serves HTTP and
//! `websecure` serves HTTPS.
//!
//! As in Traefik, the listener selects the router. A trusted proxy can also report HTTPS on a
//! plaintext listener. TLS routers receive such a request if no plaintext router matches it, or if
//! the gateway has no TLS listener.

use dgate_api::messages::OpenListener;
use std::collections::{BTreeMap, BTreeSet};

/// The header that carries the client's scheme. The gateway sets it before routing.
pub(super) const SCHEME_HEADER: &str = "x-forwarded-proto";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scheme {
    Http,
    Https,
}

impl Scheme {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

/// A precedence level. All routes in one tier precede the next tier, regardless of router
/// priorities.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    /// The redirect enabled by `--traefik-redirect-to-https`, which overrides all routers.
    EntryPointRedirect,
    /// A router on one of its own entry points.
    Direct,
    /// A TLS router on a plaintext listener, for requests that a trusted proxy reports as HTTPS.
    TlsRouterBehindProxy,
    /// A plaintext router, for requests that a trusted proxy reports as HTTPS.
    PlainRouterBehindProxy,
    /// The redirect for HTTP requests that match only a TLS router.
    RedirectToHttps,
    /// The 404 response for methods that no router accepts.
    Fallback,
}

/// A combination of ports and scheme on which a router receives requests.
pub(super) struct Binding {
    /// Empty for all listeners.
    pub(super) ports: BTreeSet<u16>,
    /// The client's scheme. `None` matches both schemes and applies the HTTPS middlewares.
    pub(super) scheme: Option<Scheme>,
    pub(super) tier: Tier,
}

impl Binding {
    pub(super) fn all_listeners(tier: Tier) -> Self {
        Self::new(&BTreeSet::new(), None, tier)
    }

    fn new(ports: &BTreeSet<u16>, scheme: Option<Scheme>, tier: Tier) -> Self {
        Self {
            ports: ports.clone(),
            scheme,
            tier,
        }
    }
}

/// Whether a router's middlewares treat HTTP and HTTPS differently.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum SchemeHandling {
    Same,
    Different,
    /// The middlewares only redirect to HTTPS, and leave any authentication to the TLS router.
    OnlyRedirects,
}

/// The entry points that one router uses.
#[derive(Default)]
pub(super) struct Selection {
    /// Whether the router uses the conventional HTTP entry point.
    has_web: bool,
    /// Whether the router uses the conventional HTTPS entry point.
    pub(super) has_websecure: bool,
    /// The ports of the router's other entry points.
    other_ports: BTreeSet<u16>,
}

/// The mapping from entry point names to the gateway's listeners.
#[derive(Default)]
pub(in crate::docker) struct EntryPoints {
    /// The ports from `--traefik-entrypoint`, keyed by lowercase name.
    mapped_ports: BTreeMap<String, u16>,
    /// The gateway's listeners by port. Empty until the gateway's status has been fetched.
    listeners: BTreeMap<u16, Scheme>,
    has_unix_socket: bool,
    /// Whether `web` redirects all HTTP requests to HTTPS, overriding its routers.
    redirects_to_https: bool,
}

impl EntryPoints {
    pub(in crate::docker) fn new(
        mapped_ports: Vec<(String, u16)>,
        redirects_to_https: bool,
    ) -> Self {
        Self {
            mapped_ports: mapped_ports.into_iter().collect(),
            redirects_to_https,
            ..Self::default()
        }
    }

    pub(in crate::docker) fn set_listeners(&mut self, open_listeners: &[OpenListener]) {
        self.listeners.clear();
        self.has_unix_socket = false;
        for listener in open_listeners
            .iter()
            .filter(|listener| listener.role == "proxy")
        {
            let scheme = if listener.tls {
                Scheme::Https
            } else {
                Scheme::Http
            };
            let port = listener
                .address
                .rsplit_once(':')
                .and_then(|(_, port)| port.parse::<u16>().ok());
            self.has_unix_socket |= port.is_none();
            self.listeners.extend(port.map(|port| (port, scheme)));
        }
    }

    /// Returns the ports for `web` or `websecure`. Prefers explicitly mapped ports, then the
    /// scheme's unmapped listeners, then all of the scheme's listeners.
    fn default_ports(&self, scheme: Scheme) -> BTreeSet<u16> {
        let mapped_ports = self
            .mapped_ports
            .iter()
            .filter(|(name, _)| conventional_scheme(name) == Some(scheme));
        let mapped_ports: BTreeSet<_> = mapped_ports.map(|(_, port)| *port).collect();
        let all: BTreeSet<_> = self
            .listeners
            .keys()
            .copied()
            .filter(|port| self.listeners[port] == scheme)
            .collect();
        let unmapped_ports = &all - &self.mapped_ports.values().copied().collect();
        [mapped_ports, unmapped_ports, all]
            .into_iter()
            .find(|ports| !ports.is_empty())
            .unwrap_or_default()
    }

    /// Resolves a router's `entrypoints` option. An empty list selects all entry points.
    pub(super) fn select(&self, names: &[String], has_tls: bool) -> Result<Selection, String> {
        let mut selection = Selection::default();
        if names.is_empty() {
            selection.has_web = true;
            selection.has_websecure = true;
            selection.other_ports.extend(self.mapped_ports.values());
        }
        for name in names {
            let name = name.to_ascii_lowercase();
            match (conventional_scheme(&name), self.mapped_ports.get(&name)) {
                (_, Some(port))
                    if !self.listeners.is_empty() && !self.listeners.contains_key(port) =>
                {
                    return Err(format!(
                        "the gateway has no listener on port {port} for the entry point `{name}`: correct `--traefik-entrypoint`"
                    ));
                }
                (Some(Scheme::Http), _) => selection.has_web = true,
                (Some(Scheme::Https), _) => selection.has_websecure = true,
                (None, Some(port)) => selection.other_ports.extend([port]),
                (None, None) => {
                    return Err(format!(
                        "the entry point `{name}` may restrict access: map it to a listener with `--traefik-entrypoint {name}=PORT`"
                    ));
                }
            }
        }
        if has_tls {
            selection.has_websecure |= std::mem::take(&mut selection.has_web);
            selection
                .other_ports
                .retain(|port| self.listeners.get(port) != Some(&Scheme::Http));
            if !selection.has_websecure && selection.other_ports.is_empty() {
                return Err(
                    "it sets `tls`, but none of its listeners uses TLS: correct `--traefik-entrypoint`"
                        .to_owned(),
                );
            }
        }
        Ok(selection)
    }

    /// Returns each combination of ports and scheme for which a router needs routes, including
    /// redirects to HTTPS.
    pub(super) fn bindings(
        &self,
        selection: &Selection,
        scheme_handling: SchemeHandling,
    ) -> Vec<Binding> {
        let web = self.default_ports(Scheme::Http);
        let websecure = self.default_ports(Scheme::Https);
        let http = Some(Scheme::Http);
        let https = Some(Scheme::Https);
        // A Unix socket has no port, so match on the scheme instead.
        let matches_by_scheme = self.has_unix_socket && self.mapped_ports.is_empty();
        let plaintext_ports = if matches_by_scheme {
            BTreeSet::new()
        } else {
            web.clone()
        };
        let has_plaintext_listener =
            matches_by_scheme || !web.is_empty() || self.listeners.is_empty();
        let has_tls_listener = !websecure.is_empty() && !matches_by_scheme;

        let mut bindings = Vec::new();
        let is_on_web = selection.has_web || !selection.other_ports.is_disjoint(&web);
        if self.redirects_to_https && has_plaintext_listener && is_on_web {
            bindings.push(Binding::new(
                &plaintext_ports,
                http,
                Tier::EntryPointRedirect,
            ));
        }
        // The ports on which the router serves both schemes.
        let mut direct_ports = selection.other_ports.clone();
        match (selection.has_web, selection.has_websecure) {
            (true, true) if self.mapped_ports.is_empty() => {
                bindings.extend(for_both_schemes(&BTreeSet::new(), scheme_handling));
            }
            (true, true) => direct_ports.extend(web.union(&websecure)),
            (true, false)
                if has_tls_listener && scheme_handling != SchemeHandling::OnlyRedirects =>
            {
                direct_ports.extend(&web)
            }
            // An HTTP-only router gets requests reported as HTTPS only if no TLS router matches
            // them.
            (true, false) if has_plaintext_listener => {
                bindings.push(Binding::new(&plaintext_ports, http, Tier::Direct));
                if !web.is_empty() || websecure.is_empty() {
                    bindings.push(Binding::new(&web, https, Tier::PlainRouterBehindProxy));
                }
            }
            // On plaintext listeners, an HTTPS-only router serves requests that a proxy reports as
            // HTTPS and redirects the rest.
            (false, true) => {
                direct_ports.extend(&websecure);
                if has_plaintext_listener {
                    let tier = if has_tls_listener {
                        Tier::TlsRouterBehindProxy
                    } else {
                        Tier::Direct
                    };
                    bindings.push(Binding::new(&plaintext_ports, https, tier));
                    bindings.push(Binding::new(&plaintext_ports, http, Tier::RedirectToHttps));
                }
            }
            // The router's entry point is an alias for a `websecure` listener.
            (false, false) if has_plaintext_listener && !direct_ports.is_disjoint(&websecure) => {
                bindings.push(Binding::new(&plaintext_ports, http, Tier::RedirectToHttps));
            }
            (_, false) => {}
        }
        if !direct_ports.is_empty() {
            bindings.extend(for_both_schemes(&direct_ports, scheme_handling));
        }
        bindings
    }
}

/// Returns one binding for both schemes, or one per scheme if the middlewares treat them
/// differently.
fn for_both_schemes(ports: &BTreeSet<u16>, scheme_handling: SchemeHandling) -> Vec<Binding> {
    if scheme_handling == SchemeHandling::Same {
        return vec![Binding::new(ports, None, Tier::Direct)];
    }
    [Scheme::Http, Scheme::Https]
        .map(|scheme| Binding::new(ports, Some(scheme), Tier::Direct))
        .into()
}

fn conventional_scheme(entry_point: &str) -> Option<Scheme> {
    match entry_point {
        "web" | "http" => Some(Scheme::Http),
        "websecure" | "web-secure" | "https" => Some(Scheme::Https),
        _ => None,
    }
}
