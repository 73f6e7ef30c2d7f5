//! Compiles the routers of namespaces and the table of domains.

use super::super::certificates::Access;
use super::super::domain::{DomainPattern, DomainTable};
use super::super::router::HostRouter;
use super::super::{MatchedDomain, Site, Table};
use super::certificates::Made;
use super::plugin_paths::PluginPaths;
use super::{Declared, Run};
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
    pub(super) fn table(&mut self, namespace: &str, routes: Vec<Declared>, global: &[Plugged]) {
        let first = self.first_without_route(namespace, global);
        let outer = self.outer_of([Key::namespace(namespace)]);
        let own = match namespace {
            "default" => &*self.compiler.own,
            _ => &[],
        };
        let all = routes
            .iter()
            .map(|(route, ..)| route)
            .chain(own.iter().map(|(_, route)| route));
        let all: Vec<_> = all
            .flat_map(|route| [route].into_iter().chain(&route.redirect))
            .cloned()
            .collect();
        let known = self.old.and_then(|o| o.tables.get(namespace));
        let same = known.filter(|t| {
            let hooks = |p: &Plugged| Arc::as_ptr(&p.hooks).cast::<()>();
            t.routes.len() == all.len()
                && t.routes.iter().zip(&all).all(|(a, b)| Arc::ptr_eq(a, b))
                && t.first.iter().map(hooks).eq(first.iter().map(hooks))
                && t.outer.is_same(&outer)
        });
        if let Some(same) = same {
            self.kept.tables.insert(namespace.to_owned(), same.clone());
            return;
        }
        let (mut entries, mut of_plugins) = (Vec::new(), PluginPaths::default());
        for (route, spec, key) in routes {
            let matching = self.matching(key, spec);
            entries.extend(matching.entries(&spec.name, &route));
            entries.extend(of_plugins.entries(&route, &matching.hosts));
        }
        for (matching, route) in own {
            entries.extend(matching.entries(&route.info.name, route));
        }
        match HostRouter::build(entries) {
            Ok(router) => {
                self.kept.tables.insert(
                    namespace.to_owned(),
                    Arc::new(Table {
                        namespace: namespace.into(),
                        router,
                        routes: all,
                        first,
                        outer,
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
