//! Compiles the routers of namespaces and the table of domains.

use super::super::certificates::Access;
use super::super::domain::{DomainPattern, DomainTable};
use super::super::router::HostRouter;
use super::super::{MatchedDomain, Site, Table};
use super::Run;
use super::certificates::Made;
use super::plugin_paths::PluginPaths;
use super::routes::{KeptRoute, Routes};
use crate::resource::{Key, Kind, Spec};
use dgate_core::plugin::{Plugged, Setup};
use std::sync::Arc;

/// The namespaces of hosts, and the certificates for names.
pub(super) struct Domains {
    pub(super) sites: DomainTable<Site>,
    #[cfg(feature = "tls")]
    pub(super) certificates: DomainTable<Arc<super::super::certificates::DomainTls>>,
    /// The TLS requirements for hosts without a domain.
    pub(super) fallback: Made,
}

/// If every domain of a namespace requires a client certificate, hosts that reach the namespace without a domain need a
/// certificate for the first domain. Otherwise, another `Host` header would bypass the requirement.
fn guard(domains: Vec<Made>) -> Made {
    let required = |made: &Made| {
        let auth = made.access.as_ref().and_then(|a| a.client_auth.as_ref());
        auth.is_some_and(|auth| auth.required)
    };
    if !domains.iter().all(required) {
        return Made::default();
    }
    let Some(first) = domains.into_iter().next() else {
        return Made::default();
    };
    let client_auth = first.access.as_ref().and_then(|a| a.client_auth.clone());
    Made {
        access: Some(Arc::new(Access {
            redirect_https: false,
            client_auth,
        })),
        ..first
    }
}

#[cfg(feature = "admin")]
impl super::Kept {
    pub(in crate::snapshot) fn table(&self, namespace: &str) -> Option<&Arc<Table>> {
        self.tables.get(namespace)
    }

    pub(in crate::snapshot) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.tables.values()
    }
}

impl Run<'_> {
    /// Builds the table of a namespace from its previous table and the changed routes.
    pub(super) fn table(&mut self, namespace: &str, global: &[Plugged]) {
        let first = self.first_without_route(namespace, global);
        let outer = self.outer_of([Key::namespace(namespace)]);
        let own = match namespace {
            "default" => &*self.compiler.own,
            _ => &[],
        };
        let routes = self.kept.routes.get(namespace).cloned().unwrap_or_default();
        let is_same = |a: &KeptRoute, b: &KeptRoute| Arc::ptr_eq(&a.route, &b.route);
        let nothing = Routes::default();
        let mut known = self
            .old
            .and_then(|o| o.tables.get(namespace))
            .filter(|table| {
                let present = own.iter().map(|(_, route)| Arc::as_ptr(route));
                table.own.iter().map(Arc::as_ptr).eq(present)
            });
        let before = known.and(self.old).and_then(|o| o.routes.get(namespace));
        let mut changed = before.unwrap_or(&nothing).differences(&routes, is_same);
        let hooks = |p: &Plugged| Arc::as_ptr(&p.hooks).cast::<()>();
        let consumers = self.kept.consumers.get(namespace).cloned();
        if let Some(known) = known
            && changed.is_empty()
            && known.consumers.as_ref().map(Arc::as_ptr) == consumers.as_ref().map(Arc::as_ptr)
            && known.first.iter().map(hooks).eq(first.iter().map(hooks))
            && known.outer.is_same(&outer)
        {
            self.kept.tables.insert(namespace.to_owned(), known.clone());
            return;
        }
        // The path of a plugin belongs to the first route that has the plugin, which depends on all routes.
        let mut versions = changed
            .iter()
            .flat_map(|(_, old, new)| old.iter().chain(new));
        let has_plugin_path = versions.any(|kept| kept.route.outer.paths().next().is_some());
        // Replacing a route costs about twice as much as adding it.
        let is_most = 2 * changed.len() > routes.len();
        if known.is_some() && (has_plugin_path || is_most) {
            (known, changed) = (None, nothing.differences(&routes, is_same));
        }
        let (mut removed, mut added, mut of_plugins) =
            (Vec::new(), Vec::new(), PluginPaths::default());
        let mut declared = known
            .map(|table| table.declared.clone())
            .unwrap_or_default();
        for (name, old, new) in changed {
            match new {
                Some(new) => declared.insert(name.clone(), new.route.clone()),
                None => drop(declared.remove(name)),
            }
            let key = Key::new(Kind::Route, namespace, &**name);
            for (kept, entries) in [(old, &mut removed), (new, &mut added)] {
                if let Some(kept) = kept
                    && let Spec::Route(spec) = &kept.stored.spec
                {
                    let matching = self.matching(&key, spec, kept);
                    entries.extend(matching.entries(name, &kept.route));
                    entries.extend(of_plugins.entries(&kept.route, &matching.hosts));
                }
            }
        }
        let router = match known {
            Some(known) => known.router.changed(removed, added),
            None => {
                added.extend(
                    own.iter()
                        .flat_map(|(matching, route)| matching.entries(&route.info.name, route)),
                );
                HostRouter::default().changed(removed, added)
            }
        };
        match router {
            Ok(router) => {
                self.kept.tables.insert(
                    namespace.to_owned(),
                    Arc::new(Table {
                        namespace: namespace.into(),
                        router,
                        declared,
                        own: own.iter().map(|(_, route)| route.clone()).collect(),
                        first,
                        outer,
                        consumers,
                    }),
                );
            }
            Err(conflicts) => {
                for conflict in conflicts {
                    let key = |name: &str| Key::new(Kind::Route, namespace, name);
                    let (key, other) = (key(&conflict.name), key(&conflict.other_name));
                    self.conflict(&key, other, "/paths", conflict.to_string());
                }
            }
        }
    }

    /// The plugins that handle errors of requests without a route in the namespace.
    fn first_without_route(&mut self, namespace: &str, global: &[Plugged]) -> Vec<Plugged> {
        let key = Key::namespace(namespace);
        let stored = self.state.get(&key).cloned();
        let uses = match stored.as_ref().map(|stored| &stored.spec) {
            Some(Spec::Namespace(spec)) => &*spec.plugins,
            _ => &[],
        };
        let own = self.plugins(Some(&key), uses, &Setup::new(namespace, ""));
        let globals = &self.compiler.globals.plugins;
        // Some plugins could not be created, which is reported at their place.
        if global.len() != globals.len() || own.len() != uses.len() {
            return Vec::new();
        }
        self.first_of(&[globals, uses], [global, &own].concat()).0
    }

    pub(super) fn domains(&mut self) -> Option<Domains> {
        let mut all = Vec::new();
        let mut of_default = Vec::new();
        #[cfg(feature = "tls")]
        let mut certificates = Vec::new();
        for (key, stored) in self.state.of_kind(Kind::Domain) {
            let Spec::Domain(spec) = &stored.spec else {
                continue;
            };
            self.namespace_of(key);
            let made = self.certificate(key, stored, spec);
            if key.namespace == "default" {
                of_default.push(made.clone());
            }
            for (at, text) in spec.patterns.iter().enumerate() {
                match (
                    DomainPattern::parse(text),
                    self.kept.tables.get(&key.namespace),
                ) {
                    (Ok(pattern), Some(table)) => {
                        #[cfg(feature = "tls")]
                        if let Some(tls) = &made.tls
                            && tls.served.is_some()
                        {
                            let entry = (pattern.clone(), spec.priority, key.path(), tls.clone());
                            certificates.push(entry);
                        }
                        let site = Site {
                            domain: Some(Box::new(MatchedDomain {
                                name: spec.name.clone(),
                                pattern: text.clone(),
                                priority: spec.priority,
                            })),
                            access: made.access.clone(),
                            #[cfg(feature = "tls")]
                            tls: made.tls.clone(),
                            ..Site::of(table.clone())
                        };
                        all.push((pattern, spec.priority, key.path(), site));
                    }
                    (Err(error), _) => {
                        self.invalid(key, format!("/patterns/{at}"), error.to_string())
                    }
                    // Its routes do not compile, which is reported there.
                    (Ok(_), None) => {}
                }
            }
        }
        let sites = self.domain_table(all)?;
        Some(Domains {
            sites,
            // These are some of the entries above, so they have no conflicts.
            #[cfg(feature = "tls")]
            certificates: self.domain_table(certificates)?,
            fallback: guard(of_default),
        })
    }

    fn domain_table<T>(
        &mut self,
        entries: Vec<(DomainPattern, i32, String, T)>,
    ) -> Option<DomainTable<T>> {
        DomainTable::build(entries)
            .map_err(|conflicts| {
                for conflict in conflicts {
                    let key = |path: &str| {
                        let (namespace, name) = path.split_once('/').unwrap_or(("", path));
                        Key::new(Kind::Domain, namespace, name)
                    };
                    let (key, other) = (key(&conflict.second), key(&conflict.first));
                    self.conflict(&key, other, "/patterns", conflict.to_string());
                }
            })
            .ok()
    }
}
