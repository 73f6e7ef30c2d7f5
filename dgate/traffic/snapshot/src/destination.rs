//! Route destinations: the services, directories, modules and plugins that produce responses. Two
//! routes with a common destination serve the same content, so the access audit compares their
//! protection.

use crate::order::ChainMember;
use dgate_core::Target;
use dgate_core::layer::RequireAuthLayer;
use dgate_model::resource::Service;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// Maximum number of a service's endpoints that get an [index key](Destination::keys). Endpoints
/// are sorted, so routes to the same service still get the same keys despite this limit.
const MAX_KEYS: usize = 8;

const V4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

/// A service, a folder, a module or a plugin that responds.
pub(crate) struct Destination {
    /// `service`, `folder`, `module` or `plugin`.
    pub(crate) kind: &'static str,
    /// `None` if the name may contain a secret.
    name: Option<Arc<str>>,
    identity: Identity,
    pub(crate) require_auth: Option<Arc<AuthRule>>,
}

/// A service's `require_auth`.
#[derive(PartialEq)]
pub(crate) struct AuthRule {
    policy: RequireAuthLayer,
    prefixes: Vec<String>,
}

impl AuthRule {
    pub(crate) fn from_service(service: &Service) -> Option<Arc<Self>> {
        let policy = service.require_auth.layer().ok()??;
        let prefixes = service
            .require_auth
            .prefixes()
            .into_iter()
            .map(str::to_owned)
            .collect();
        Some(Arc::new(Self { policy, prefixes }))
    }
}

/// The data that identifies a destination in comparisons.
enum Identity {
    /// A service's endpoints, sorted.
    Endpoints(Arc<[Endpoint]>),
    Folder(PathBuf),
    /// A module, identified by the destination's name.
    Module,
    #[cfg(feature = "js")]
    Assets(Arc<dgate_js::JsModule>),
    /// A plugin that generates responses and shares no content with other routes.
    Plugin,
}

/// A normalized endpoint URL.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Endpoint {
    pub(crate) address: Address,
    pub(crate) base_path: String,
}

/// A host, or a Unix socket, with its port.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Address {
    host: String,
    port: u16,
}

impl Destination {
    pub(crate) fn service(
        name: Option<Arc<str>>,
        endpoints: Arc<[Endpoint]>,
        require_auth: Option<Arc<AuthRule>>,
    ) -> Self {
        Self {
            kind: "service",
            name,
            identity: Identity::Endpoints(endpoints),
            require_auth,
        }
    }

    /// Returns the directory that a plugin serves, or the plugin itself if it serves none.
    pub(crate) fn from_plugin(plugin: &ChainMember<'_>) -> Self {
        let Some(folder) = &plugin.role.folder else {
            return Self {
                kind: "plugin",
                name: Some(plugin.name().into()),
                identity: Identity::Plugin,
                require_auth: None,
            };
        };
        let name = folder.written.to_string_lossy().into();
        Self {
            kind: "folder",
            name: (!plugin.settings.has_secrets).then_some(name),
            identity: Identity::Folder(normalize_path(&folder.resolved)),
            require_auth: None,
        }
    }

    pub(crate) fn module(name: &str) -> Self {
        Self {
            kind: "module",
            name: Some(name.into()),
            identity: Identity::Module,
            require_auth: None,
        }
    }

    #[cfg(feature = "js")]
    pub(crate) fn module_with_assets(name: &str, module: Arc<dgate_js::JsModule>) -> Self {
        Self {
            identity: Identity::Assets(module),
            ..Self::module(name)
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.name.as_deref().unwrap_or("<hidden>")
    }

    pub(crate) fn endpoints(&self) -> &[Endpoint] {
        match &self.identity {
            Identity::Endpoints(endpoints) => endpoints,
            _ => &[],
        }
    }

    /// The module, if it has assets.
    #[cfg(feature = "js")]
    pub(crate) fn assets(&self) -> Option<&Arc<dgate_js::JsModule>> {
        match &self.identity {
            Identity::Assets(module) => Some(module),
            _ => None,
        }
    }

    pub(crate) fn has_assets(&self) -> bool {
        self.is_module() && !matches!(self.identity, Identity::Module)
    }

    /// Returns whether this is a plugin that generates its own responses.
    pub(crate) fn is_plugin(&self) -> bool {
        matches!(self.identity, Identity::Plugin)
    }

    pub(crate) fn is_module(&self) -> bool {
        self.kind == "module"
    }

    /// Whether both have a common endpoint, or are the same folder or module.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        match (&self.identity, &other.identity) {
            (Identity::Endpoints(this), Identity::Endpoints(others)) => this
                .iter()
                .any(|endpoint| others.binary_search(endpoint).is_ok()),
            (Identity::Folder(this), Identity::Folder(other)) => this == other,
            _ => self.is_module() && other.is_module() && self.name == other.name,
        }
    }

    /// Like [`Self::overlaps`], but the URLs of the endpoints may have different paths.
    pub(crate) fn shares_server(&self, other: &Self) -> bool {
        let others = other.endpoints();
        let is_shared = |this: &Endpoint| {
            others
                .binary_search_by(|other| other.address.cmp(&this.address))
                .is_ok()
        };
        self.endpoints().iter().any(is_shared) || self.overlaps(other)
    }

    pub(crate) fn has_base_path(&self) -> bool {
        self.endpoints()
            .iter()
            .any(|endpoint| !endpoint.base_path.is_empty())
    }

    /// Returns the distinct base paths of the endpoints, or one empty path if there are no
    /// endpoints.
    pub(crate) fn base_paths(&self) -> Vec<&str> {
        let mut all: Vec<_> = self
            .endpoints()
            .iter()
            .map(|endpoint| endpoint.base_path.as_str())
            .collect();
        all.sort_unstable();
        all.dedup();
        if all.is_empty() {
            all.push("");
        }
        all
    }

    /// Returns whether two versions of a destination serve the same content under the same rules.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (&self.identity, &other.identity) {
            (Identity::Endpoints(this), Identity::Endpoints(others)) => {
                this == others && self.require_auth == other.require_auth
            }
            #[cfg(feature = "js")]
            (Identity::Assets(this), Identity::Assets(other)) => Arc::ptr_eq(this, other),
            (Identity::Folder(_), Identity::Folder(_)) | (Identity::Module, Identity::Module) => {
                self.overlaps(other)
            }
            (Identity::Plugin, Identity::Plugin) => true,
            _ => false,
        }
    }

    /// Returns hashes for the route index. Destinations that share a server have a hash in common.
    pub(crate) fn keys(&self) -> Vec<u64> {
        match &self.identity {
            Identity::Endpoints(endpoints) => endpoints
                .iter()
                .take(MAX_KEYS)
                .map(|endpoint| hash(&endpoint.address))
                .collect(),
            Identity::Folder(folder) => vec![hash(folder)],
            Identity::Plugin => Vec::new(),
            _ => vec![hash(&self.name)],
        }
    }
}

/// Queries on the `require_auth` setting.
impl Destination {
    /// Returns the protected prefixes as configured.
    pub(crate) fn auth_prefixes(&self) -> &[String] {
        match &self.require_auth {
            Some(rule) => &rule.prefixes,
            None => &[],
        }
    }

    /// Returns whether `require_auth` covers a forwarded path, given without the base path.
    pub(crate) fn requires_auth_for(&self, path: &str) -> bool {
        let Some(rule) = &self.require_auth else {
            return false;
        };
        self.base_paths()
            .into_iter()
            .any(|base| rule.policy.covers_path(base, path))
    }

    /// Returns whether `require_auth` covers a full upstream path, including the base path.
    pub(crate) fn requires_auth_for_url(&self, path: &str) -> bool {
        let mut relative_paths = self
            .base_paths()
            .into_iter()
            .filter_map(|base| path.strip_prefix(base));
        relative_paths
            .any(|rest| (rest.is_empty() || rest.starts_with('/')) && self.requires_auth_for(rest))
    }

    /// Returns whether `require_auth` still covers every prefix that it covered in `earlier`.
    pub(crate) fn covers_auth_prefixes_of(&self, earlier: &Self) -> bool {
        let mut prefixes = earlier.auth_prefixes().iter();
        self.require_auth == earlier.require_auth
            || prefixes.all(|prefix| self.requires_auth_for(prefix.trim_end_matches('*')))
    }

    /// A sentence to append to a warning about a bypass. It is empty unless this is a service.
    pub(crate) fn require_auth_advice(&self) -> String {
        if self.endpoints().is_empty() {
            return String::new();
        }
        format!(
            ". To fail closed, list the protected paths in `require_auth` of service `{}`",
            self.name()
        )
    }
}

/// Resolves `.` and `..` without looking at the disk.
fn normalize_path(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if normalized.file_name().is_some() => drop(normalized.pop()),
            _ => normalized.push(component),
        }
    }
    normalized
}

pub(crate) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl Endpoint {
    /// Returns a service's endpoints, sorted. Names such as `localhost` expand to loopback
    /// addresses.
    pub(crate) fn all_of(service: &Service) -> Arc<[Self]> {
        let mut endpoints = Vec::new();
        for endpoint in &service.urls {
            let Ok(target) = Target::service_endpoint(endpoint.url()) else {
                continue;
            };
            endpoints.extend(normalize_host(target.host()).into_iter().map(|host| Self {
                address: Address {
                    host,
                    port: target.port(),
                },
                base_path: target.base_path().to_owned(),
            }));
        }
        endpoints.sort_unstable();
        endpoints.into()
    }

    /// Returns whether the endpoint is this loopback address. Names are not resolved, because the
    /// compiler performs no I/O.
    pub(crate) fn is_at(&self, address: std::net::SocketAddr) -> bool {
        self.address.port == address.port()
            && address.ip().is_loopback()
            && self.address.host.parse() == Ok(address.ip())
    }
}

/// Normalizes a host. Aliases for the local machine become loopback addresses.
fn normalize_host(host: &str) -> Vec<String> {
    if host.starts_with('/') {
        return vec![host.to_owned()];
    }
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let addresses = match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        // A connection to the unspecified address goes to loopback.
        Ok(IpAddr::V4(Ipv4Addr::UNSPECIFIED)) => vec![V4],
        Ok(IpAddr::V6(Ipv6Addr::UNSPECIFIED)) => vec![V6],
        Ok(ip) => vec![ip],
        Err(_) => match host.as_str() {
            "localhost" | "localhost.localdomain" => vec![V4, V6],
            "localhost4" | "127.1" | "0" => vec![V4],
            "localhost6" | "ip6-localhost" | "ip6-loopback" => vec![V6],
            name if name.ends_with(".localhost") => vec![V4, V6],
            _ => return vec![host],
        },
    };
    addresses.iter().map(IpAddr::to_string).collect()
}
