//! Compiles the routing table for TCP streams. Snapshots share the table until a stream, service,
//! domain or namespace changes.

use super::super::domain::{DomainPattern, DomainTable};
use super::super::order::Checks;
use super::super::streams::{NamedStream, Stream, StreamCounters, Streams};
use super::domains::{MatchedDomain, table_key};
use super::{Compilation, Domains, Problem};
use dgate_core::Upstream;
use dgate_core::networks::Networks;
use dgate_model::resource::{self, Key, Kind, MissingResource, Spec, StreamTls};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// An entry of a [`DomainTable`].
type NameEntry = (DomainPattern, i32, String, NamedStream);

impl Compilation<'_> {
    pub(super) fn streams(&mut self, domains: &Domains) -> Arc<Streams> {
        if let Some(unchanged) = &self.artifacts.streams {
            return unchanged.clone();
        }
        let mut streams = Streams::default();
        // Rollouts cannot change streams, and a candidate contains only part of the state.
        if self.live.is_none() && self.state.of_kind(Kind::Stream).next().is_some() {
            streams = self.build_around_errors(|run, broken| run.build_streams(domains, broken));
        }
        self.artifacts.streams.insert(Arc::new(streams)).clone()
    }

    /// Builds the tables. The `broken` streams accept their connections, and close them.
    fn build_streams(&mut self, domains: &Domains, broken: &BTreeSet<Key>) -> Streams {
        let mut streams = Streams::default();
        let mut domains_by_pattern = HashMap::<_, Vec<_>>::new();
        for domain in domains.matches.values() {
            if let Ok(pattern) = DomainPattern::parse(&domain.pattern) {
                domains_by_pattern
                    .entry(pattern.text)
                    .or_default()
                    .push(Key::new(Kind::Domain, &*domain.namespace, &*domain.name));
            }
        }
        // Keyed by port, with `None` for streams without `ports`.
        let mut names = BTreeMap::<Option<u16>, Vec<NameEntry>>::new();
        for (key, stored) in self.state.of_kind(Kind::Stream) {
            let Spec::Stream(spec) = &stored.spec else {
                continue;
            };
            let patterns = self.stream_patterns(key, spec, &domains_by_pattern);
            if spec.tls == StreamTls::Terminate {
                self.check_tls_domains(key, &patterns, domains);
            }
            let Some(stream) = self.stream(key, spec, broken) else {
                continue;
            };
            streams.all.insert(
                [stream.namespace.clone(), stream.name.clone()],
                stream.clone(),
            );
            if spec.hosts.is_empty() {
                self.add_default_stream(&mut streams, key, &spec.ports, &stream);
                continue;
            }
            let mut ports: Vec<_> = spec.ports.iter().copied().map(Some).collect();
            if ports.is_empty() {
                ports.push(None);
            }
            for port in ports {
                let entries = patterns.iter().map(|pattern| {
                    let named = NamedStream {
                        pattern: pattern.clone(),
                        stream: stream.clone(),
                    };
                    (pattern.clone(), 0, table_key(key, broken), named)
                });
                names.entry(port).or_default().extend(entries);
            }
        }
        for (port, entries) in names {
            let table = self.name_table(port, entries);
            match port {
                Some(port) => drop(streams.named.insert(port, table)),
                None => streams.anywhere = table,
            }
        }
        streams
    }

    fn stream(
        &mut self,
        key: &Key,
        spec: &resource::Stream,
        broken: &BTreeSet<Key>,
    ) -> Option<Arc<Stream>> {
        self.namespace_of(key);
        let clients = Networks::parse(&spec.clients)
            .map_err(|(index, detail)| self.invalid(key, format!("/clients/{index}"), detail));
        let upstream = match self.stream_upstream(key, &spec.service) {
            Some(upstream) if !broken.contains(key) && !self.exposes_admin(spec) => upstream,
            _ => Upstream::builder().build().ok()?,
        };
        let namespace: Arc<str> = key.namespace.as_str().into();
        let name: Arc<str> = key.name.as_str().into();
        let services = self.artifacts.services.get(&key.namespace);
        let service = services.and_then(|all| all.get(&*spec.service));
        let owners = [Key::namespace(&key.namespace)];
        let plugins = self.artifacts.plugins_for(owners.into_iter());
        Some(Arc::new(Stream {
            spec: spec.clone(),
            endpoints: service.map_or_else(Arc::default, |service| service.endpoints.clone()),
            skipped_checks: Checks::for_list(&self.members(&key.namespace, &plugins)),
            counts: StreamCounters::for_stream(namespace.clone(), name.clone()),
            namespace,
            name,
            service: spec.service.clone(),
            upstream,
            terminates_tls: spec.tls == StreamTls::Terminate,
            idle_timeout: spec.idle_limit(),
            closes_unhealthy: spec.close_unhealthy,
            closes_removed: spec.close_removed,
            max_connections: spec.max_connections,
            clients: clients.unwrap_or_default(),
        }))
    }

    fn stream_upstream(&mut self, key: &Key, service: &str) -> Option<Upstream> {
        let service_key = Key::new(Kind::Service, &*key.namespace, service);
        let Some(Spec::Service(spec)) = self.state.get(&service_key).map(|stored| &stored.spec)
        else {
            let error = MissingResource(service_key.clone()).at("/service");
            let problem = Problem::from_diagnostic(key, error);
            self.problems.push(Problem {
                other: Some(service_key),
                ..problem
            });
            return None;
        };
        // Missing if the service does not compile, which is reported there.
        let upstream = self.artifacts.upstream(&key.namespace, service)?.clone();
        // A service without endpoints, such as one that is scaled to zero, is neither HTTP nor TCP.
        if !upstream.is_tcp() && !spec.urls.is_empty() {
            let detail = format!(
                "service `{service}` speaks HTTP: a stream needs a service with `tcp://` URLs"
            );
            self.invalid(key, "/service", detail);
            return None;
        }
        Some(upstream)
    }

    /// Reports a problem if a route sends HTTP requests to a TCP service.
    pub(super) fn check_http_service(&mut self, route: &Key, pointer: &str, service: &str) {
        let upstream = self.artifacts.upstream(&route.namespace, service);
        if upstream.is_some_and(Upstream::is_tcp) {
            let detail = format!(
                "service `{service}` has `tcp://` URLs, which only a stream can use: a route needs `http://` or `https://`"
            );
            self.invalid(route, pointer, detail);
        }
    }

    /// Parses and validates a stream's `hosts`. `domains_by_pattern` maps each domain pattern to
    /// its domains.
    fn stream_patterns(
        &mut self,
        key: &Key,
        spec: &resource::Stream,
        domains_by_pattern: &HashMap<String, Vec<Key>>,
    ) -> Vec<DomainPattern> {
        let mut patterns = Vec::new();
        for (index, text) in spec.hosts.iter().enumerate() {
            let pointer = format!("/hosts/{index}");
            let pattern = match DomainPattern::parse(text) {
                Ok(pattern) => pattern,
                Err(error) => {
                    self.invalid(key, pointer, error.to_string());
                    continue;
                }
            };
            if pattern.text.parse::<std::net::IpAddr>().is_ok() {
                self.invalid(
                    key,
                    &*pointer,
                    "clients do not send an IP address as a server name (SNI): use a host name, or `ports`",
                );
            }
            let mut domains = domains_by_pattern.get(&pattern.text).into_iter().flatten();
            if let Some(other) = domains.find(|domain| domain.namespace != key.namespace) {
                let detail = format!(
                    "stream `{}` and domain `{}` are in different namespaces, and both have `{text}`",
                    key.path(),
                    other.path()
                );
                self.conflict(key, other.clone(), &pointer, detail);
            }
            patterns.push(pattern);
        }
        patterns
    }

    /// Requires a domain for each host of a TLS-terminating stream, so that deleting a domain
    /// cannot silently remove `mtls`.
    fn check_tls_domains(&mut self, key: &Key, patterns: &[DomainPattern], domains: &Domains) {
        let is_in_namespace = |domain: &Arc<MatchedDomain>| *domain.namespace == *key.namespace;
        for DomainPattern { text, .. } in patterns {
            let mut namespace_domains = domains
                .matches
                .values()
                .iter()
                .filter(|domain| is_in_namespace(domain));
            let mut port_domains = domains.by_port.values();
            if key.namespace == "default"
                && port_domains.any(|port| port.names.find(text).is_some())
            {
                continue;
            }
            if domains.matches.find_if(text, is_in_namespace).is_some()
                || namespace_domains.any(|domain| domain.pattern.eq_ignore_ascii_case(text))
            {
                continue;
            }
            let detail = format!(
                "`terminate` needs a domain for `{text}` in namespace `{}`: add one, or remove the host from the stream",
                key.namespace
            );
            self.invalid(key, "/hosts", detail);
        }
    }

    /// Registers a stream without `hosts` as the default for its ports. Each port can have only
    /// one.
    fn add_default_stream(
        &mut self,
        streams: &mut Streams,
        key: &Key,
        ports: &[u16],
        stream: &Arc<Stream>,
    ) {
        for port in ports {
            let first = streams
                .unnamed
                .entry(*port)
                .or_insert_with(|| stream.clone());
            if !Arc::ptr_eq(first, stream) {
                let other = Key::new(Kind::Stream, &*first.namespace, &*first.name);
                let detail = format!(
                    "streams `{}` and `{}` both have port {port} without `hosts`",
                    other.path(),
                    key.path()
                );
                self.conflict(key, other, "/ports", detail);
            }
        }
    }

    fn name_table(
        &mut self,
        port: Option<u16>,
        entries: Vec<NameEntry>,
    ) -> DomainTable<NamedStream> {
        let conflicts = match DomainTable::build(entries) {
            Ok(table) => return table,
            Err(conflicts) => conflicts,
        };
        let key = |path: &str| {
            let (namespace, name) = path.split_once('/').unwrap_or(("", path));
            Key::new(Kind::Stream, namespace, name)
        };
        let port_suffix = port
            .map(|port| format!(" on port {port}"))
            .unwrap_or_default();
        for conflict in conflicts {
            let detail = format!(
                "streams `{}` and `{}` both have `{}`{port_suffix}",
                conflict.first, conflict.second, conflict.pattern
            );
            self.conflict(
                &key(&conflict.second),
                key(&conflict.first),
                "/hosts",
                detail,
            );
        }
        DomainTable::default()
    }
}
