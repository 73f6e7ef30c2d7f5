//! Role-based access control for changes.
//!
//! The author's [`Scope`] is part of the entry, so the planner enforces it against the state at
//! commit time, including for implied deletions.

use dgate_model::config::AdminRole;
use dgate_model::resource::{Key, Kind, PLUGIN_RECORDS, Spec, plugin_files};
use dgate_pattern::host::DomainPattern;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A role in some or all namespaces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Grant {
    pub role: AdminRole,
    /// `None` stands for all namespaces.
    pub namespaces: Option<BTreeSet<String>>,
    /// The hosts that domains and streams in `namespaces` may use.
    pub hosts: Vec<String>,
}

impl Grant {
    pub fn covers(&self, namespace: &str) -> bool {
        // Plugin records are stored as documents, but they include certificates and sessions.
        if self.role == AdminRole::Data && namespace == PLUGIN_RECORDS {
            return false;
        }
        self.namespaces
            .as_ref()
            .is_none_or(|namespaces| namespaces.contains(namespace))
    }
}

/// The grants of a non-admin author. Viewer grants are included only for dry runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scope(pub Vec<Grant>);

impl Scope {
    /// Whether the author may access a key, even if the resource is missing or unchanged.
    pub fn may_access(&self, key: &Key) -> bool {
        self.0.iter().any(|grant| grant.covers(&key.namespace))
    }

    /// Like [`Self::may_access`], with a complete message as the error.
    pub(crate) fn check_access(&self, key: &Key) -> Result<(), String> {
        if self.may_access(key) {
            Ok(())
        } else {
            Err(format!(
                "{key} is outside the namespaces that you may change (admin.auth)"
            ))
        }
    }

    /// Checks that the author may access a resource of `owner`. The error omits the key, which the
    /// author may not know.
    pub(crate) fn check_owner_access(&self, owner: &str, key: &Key) -> Result<(), String> {
        self.check_access(key).map_err(|_| {
            format!(
                "the owner `{owner}` has resources outside the namespaces that you may change (admin.auth): owner names are shared by all teams, so choose a different name"
            )
        })
    }

    /// Returns whether the author may modify the namespace resource itself.
    pub fn writes_namespace(&self, name: &str) -> bool {
        self.check_change(&Key::namespace(name), None, None).is_ok()
    }

    /// Returns whether the author's access comes only from namespace-restricted grants, which do
    /// not allow references to local files.
    pub(crate) fn is_restricted_to(&self, namespace: &str) -> bool {
        let grants = self.strongest_grants(namespace);
        !grants.is_empty() && grants.iter().all(|grant| grant.namespaces.is_some())
    }

    /// Returns the grants with the highest role in a namespace. Lower roles are ignored, so that an
    /// editor's dry run fails whenever the write would.
    fn strongest_grants(&self, namespace: &str) -> Vec<&Grant> {
        let covering = self.0.iter().filter(|grant| grant.covers(namespace));
        let role = covering.clone().map(|grant| grant.role).max();
        covering.filter(|grant| Some(grant.role) == role).collect()
    }

    /// Checks that the author may make a change. For documents, `before` and `after` are both
    /// `None`.
    pub(crate) fn check_change(
        &self,
        key: &Key,
        before: Option<&Spec>,
        after: Option<&Spec>,
    ) -> Result<(), String> {
        self.check_access(key)?;
        let grants = self.strongest_grants(&key.namespace);
        let role = grants.first().map(|grant| grant.role);
        let is_unlimited = grants.iter().any(|grant| grant.namespaces.is_none());
        // An unrestricted viewer may dry-run admin-only changes in order to review them.
        let may_preview_admin_changes = is_unlimited && role != Some(AdminRole::Editor);
        if key.kind == Kind::Namespace && !may_preview_admin_changes {
            return Err(format!(
                "only the role `admin` can write {key}: ask an admin, and specify only its name in your files"
            ));
        }
        if !may_preview_admin_changes {
            check_ports(key, before, after)?;
        }
        if is_unlimited {
            return Ok(());
        }
        let hosts: Vec<_> = grants.iter().flat_map(|grant| &grant.hosts).collect();
        for spec in before.into_iter().chain(after) {
            check_hosts(key, spec, &hosts)?;
        }
        if after.is_some_and(uses_proxy_variables) && !before.is_some_and(uses_proxy_variables) {
            return Err(format!(
                "{key} would use the proxy and the credentials in the gateway's HTTPS_PROXY: only a user without \
                 `namespaces` can set `outbound_proxy.from_environment`"
            ));
        }
        // Existing paths remain allowed, because an admin set them.
        let existing_paths = before.map(local_paths).unwrap_or_default();
        let paths = after.map(local_paths).unwrap_or_default();
        match paths.difference(&existing_paths).next() {
            Some((field, path)) => Err(format!(
                "{key} names `{path}` on the machine of the gateway, in {field}: only a user without `namespaces` \
                 can set that"
            )),
            None => Ok(()),
        }
    }
}

fn uses_proxy_variables(spec: &Spec) -> bool {
    let Spec::Service(service) = spec else {
        return false;
    };
    let proxy = service.outbound_proxy.as_ref();
    proxy.is_some_and(|proxy| proxy.from_environment)
}

/// Rejects a stream that claims ports or connections beyond what an admin assigned, because all
/// namespaces share the ports.
fn check_ports(key: &Key, before: Option<&Spec>, after: Option<&Spec>) -> Result<(), String> {
    let Some(Spec::Stream(stream)) = after else {
        return Ok(());
    };
    let (assigned, had_hosts) = match before {
        Some(Spec::Stream(before)) => (&before.ports[..], !before.hosts.is_empty()),
        _ => (&[][..], false),
    };
    if let Some(port) = stream.ports.iter().find(|port| !assigned.contains(port)) {
        return Err(format!(
            "only the role `admin` assigns `ports`, and {key} does not have the port {port}: ask an admin"
        ));
    }
    if had_hosts && stream.hosts.is_empty() {
        return Err(format!(
            "without `hosts`, {key} would get all other connections of its `ports`, which only the role `admin` \
             assigns: ask an admin"
        ));
    }
    Ok(())
}

fn check_hosts(key: &Key, spec: &Spec, hosts: &[&String]) -> Result<(), String> {
    let patterns = match spec {
        Spec::Domain(domain) => &domain.patterns,
        Spec::Stream(stream) if !stream.hosts.is_empty() => &stream.hosts,
        _ => return Ok(()),
    };
    if hosts.is_empty() {
        return Err(format!(
            "you cannot write {key}, because you have no `hosts` in admin.auth: ask an admin"
        ));
    }
    let is_granted = |pattern: &&String| hosts.iter().any(|host| includes(host, pattern));
    let Some(ungranted_pattern) = patterns.iter().find(|pattern| !is_granted(pattern)) else {
        return Ok(());
    };
    let hosts: Vec<_> = hosts.iter().map(|host| host.as_str()).collect();
    Err(format!(
        "{key} has the pattern `{ungranted_pattern}`, which is not within your hosts (admin.auth): {}",
        hosts.join(", ")
    ))
}

/// Returns whether a granted host covers every host that `pattern` matches. Regular expressions end
/// with `/` and trailing wildcards with `*`, so neither passes the suffix check.
fn includes(host: &str, pattern: &str) -> bool {
    let Ok(host) = DomainPattern::parse(host) else {
        return false;
    };
    let Ok(pattern) = DomainPattern::parse(pattern) else {
        return false;
    };
    match host.as_str().strip_prefix('*') {
        Some(suffix) => pattern.as_str().ends_with(suffix),
        None => host.as_str() == pattern.as_str(),
    }
}

/// Returns the local files and sockets that a resource opens, with their fields. They are
/// restricted because they could expose the configuration file and its admin keys.
fn local_paths(spec: &Spec) -> BTreeSet<(&'static str, String)> {
    let (plugins, urls) = match spec {
        Spec::Route(route) => (&route.plugins[..], &[][..]),
        Spec::Service(service) => (&service.plugins[..], &service.urls[..]),
        _ => return BTreeSet::new(),
    };
    let mut paths = BTreeSet::new();
    for usage in plugins {
        let files = plugin_files::referenced_by(&usage.name, &usage.config);
        paths.extend(files.iter().map(|file| (file.field, file.path.to_owned())));
        if usage.name == "files"
            && usage.config["listing"] == true
            && let Some(root) = usage.config["root"].as_str()
        {
            // Enabling a directory listing exposes more than the admin may have intended.
            paths.insert(("`root` of plugin `files` with `listing`", root.to_owned()));
        }
    }
    let sockets = urls.iter().map(|endpoint| endpoint.url());
    let sockets = sockets.filter(|url| url.trim_start().starts_with("unix:"));
    paths.extend(sockets.map(|url| ("`urls`", url.to_owned())));
    paths
}
