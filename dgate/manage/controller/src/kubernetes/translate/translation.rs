//! The result of translating one Kubernetes object, and the builder that produces it.
//!
//! An *input* is a Secret or ConfigMap that the translation reads. Resources are tagged
//! with their inputs. If an input later becomes unreadable, the tags show whether the gateway's
//! existing resources still correspond to the object and can be kept.

use super::backend::Backend;
use super::consumer::Consumer;
use super::handler::RouteHandler;
use super::matcher::{Matcher, Specificity, covers, highest_priority};
use super::probe::{Probe, is_placeholder};
use super::verdict::ObjectStatus;
use super::view::StoreView;
use crate::kubernetes::objects::{Object, ObjectKey, Spec};
use crate::kubernetes::store::{Store, Topic};
use crate::resource::{
    EXACT_METHODS, PLUGIN_PATH_PRIORITY, Resource, ResourceKey, SourceId, fingerprint, input_tag,
};
use dgate_model::resource::Kind;
use dgate_model::tls::{ServerCertificate, TlsError};
use k8s_openapi::jiff::Timestamp;
use serde_json::json;
use std::collections::HashSet;
use std::sync::Arc;

/// The maximum total size of one object's routes. Each route repeats the object's settings, so a
/// small object could otherwise produce a change too large for the gateway.
const MAX_ROUTE_BYTES: usize = 4 << 20;

/// The maximum number of input tags per resource. If an input beyond this limit becomes
/// unavailable, the object fails closed instead of keeping its resources.
const MAX_INPUT_TAGS: usize = 16;

/// A route without its priority, which depends on the routes of other objects.
#[derive(Clone)]
pub(super) struct UnrankedRoute {
    pub(super) resource: Arc<Resource>,
    pub(super) host_rank: i32,
    pub(super) path_rank: u16,
    pub(super) specificity: Specificity,
    /// A hash shared by routes with the same host, path and ranks.
    pub(super) order_group: u64,
    /// A hash shared by regular expression routes with the same host and ranks, which may overlap
    /// regardless of their patterns.
    pub(super) regex_order_group: Option<u64>,
    /// A hash shared by routes that match the same requests.
    pub(super) match_hash: u64,
    /// Whether the object declares this route explicitly, and so must be warned if an older route
    /// shadows it.
    pub(super) is_declared: bool,
    /// Whether the route rejects all requests because of an error.
    pub(super) is_closed: bool,
}

#[derive(Clone)]
pub(super) struct Stream {
    pub(super) resource: Arc<Resource>,
    /// Whether the stream closes all connections.
    pub(super) is_closed: bool,
    pub(super) port: u16,
    pub(super) host: String,
}

#[derive(Clone)]
pub(super) struct Certificate {
    pub(super) resource: Arc<Resource>,
    pub(super) secret: ObjectKey,
    pub(super) port: u16,
    pub(super) hosts: Vec<String>,
}

/// A relationship that is reported in another object's status.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Relation {
    /// A route is attached to a listener of a Gateway or a ListenerSet.
    Attached { parent: ObjectKey, listener: String },
    /// A Gateway has accepted a ListenerSet.
    Extends { gateway: ObjectKey },
    /// A Gateway uses a policy.
    Uses {
        policy: ObjectKey,
        gateway: ObjectKey,
    },
}

#[derive(Default)]
pub(crate) struct ObjectTranslation {
    pub(crate) status: ObjectStatus,
    pub(crate) warnings: Vec<String>,
    /// The warnings that explain why requests fail, which `--check` reports as errors.
    pub(crate) failures: Vec<String>,
    /// Whether a route responds with 500 because its access rules cannot be translated.
    pub(crate) has_fail_closed_route: bool,
    /// Whether a rule or a host has no route, so its requests get 404 or reach another backend.
    pub(crate) has_dropped_rule: bool,
    /// Whether its resources contain settings from another namespace, which the gateway's messages
    /// may quote.
    pub(crate) has_foreign_settings: bool,
    /// The tags of the inputs that its routes depend on, but that the API server has not returned.
    pub(super) unavailable_input_tags: Vec<String>,
    pub(super) created: i64,
    /// The object's generation. `None` if the object does not exist.
    pub(super) generation: Option<i64>,
    pub(super) routes: Vec<UnrankedRoute>,
    pub(super) streams: Vec<Stream>,
    pub(super) certificates: Vec<Certificate>,
    /// Resources that cannot conflict with other objects, such as secrets and modules.
    pub(super) resources: Vec<Arc<Resource>>,
    pub(super) backends: Vec<Arc<Backend>>,
    /// The consumers that a Filter declares.
    pub(super) consumers: Vec<Consumer>,
    /// The resources with which the gateway can validate a Filter.
    pub(in crate::kubernetes) probes: Vec<Probe>,
    pub(super) relations: Vec<Relation>,
    /// Hashes that identify what the translation read. A change to any of it triggers a new
    /// translation.
    pub(super) topics: Box<[u64]>,
    /// The referenced objects that must be fetched on demand.
    pub(super) references: Box<[ObjectKey]>,
    /// The namespaces that the translation read from.
    pub(super) namespaces: Box<[String]>,
}

impl ObjectTranslation {
    /// Whether the gateway may keep some earlier resources of the object, because an input is
    /// unavailable.
    pub(in crate::kubernetes) fn has_unavailable_input(&self, store: &Store) -> bool {
        self.references.iter().any(|key| store.is_unavailable(key))
    }

    /// Whether the translation has looked up this object.
    pub(crate) fn has_read(&self, key: &ObjectKey) -> bool {
        self.topics.binary_search(&Topic::Object(key).id()).is_ok()
    }

    /// Whether the routes depend on an object whose content is unknown.
    pub(crate) fn is_incomplete(&self) -> bool {
        !self.unavailable_input_tags.is_empty()
    }

    /// Whether the routes use a value that `--check` has assumed for a missing Secret.
    pub(crate) fn uses_placeholder(&self) -> bool {
        self.resources
            .iter()
            .any(|resource| is_placeholder(resource))
    }

    /// Keeps the certificates of the previous translation, in case an unavailable Secret is their
    /// replacement.
    pub(super) fn keep_certificates(&mut self, mut previous: Vec<Certificate>) {
        previous.retain(|old| self.certificates.iter().all(|new| new.secret != old.secret));
        self.certificates.append(&mut previous);
    }

    /// Returns the keys of all resources produced for the object.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &ResourceKey> {
        let routes = self.routes.iter().map(|route| &route.resource);
        let streams = self.streams.iter().map(|stream| &stream.resource);
        let domains = self
            .certificates
            .iter()
            .map(|certificate| &certificate.resource);
        let resources = routes.chain(streams).chain(domains).chain(&self.resources);
        let backends = self.backends.iter().map(|backend| &backend.key);
        let consumers = self.consumers.iter().map(|consumer| &consumer.key);
        let keys = resources.map(|resource| &resource.key);
        keys.chain(backends).chain(consumers)
    }

    /// Whether the settings of one of the object's routes contain this name.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        let mut routes = self.routes.iter();
        routes.any(|route| route.resource.mentions(name))
    }

    /// Returns the Secret that a resource's certificate comes from, if it has one.
    pub(crate) fn certificate_secret(&self, resource: &ResourceKey) -> Option<&ObjectKey> {
        self.certificates
            .iter()
            .find(|certificate| certificate.resource.key == *resource)
            .map(|certificate| &certificate.secret)
    }
}

/// A Gateway listener that validates client certificates.
#[derive(PartialEq)]
pub(super) struct MtlsHosts {
    pub(super) gateway: ObjectKey,
    pub(super) port: u16,
    pub(super) hostname: String,
}

pub(super) struct TranslationBuilder<'s> {
    pub(super) view: StoreView<'s>,
    pub(super) key: &'s ObjectKey,
    pub(super) object: &'s Object,
    mtls_hosts: &'s [MtlsHosts],
    translation: ObjectTranslation,
    /// The keys of the resources added so far, used to skip duplicates.
    added: HashSet<ResourceKey>,
    route_bytes: usize,
}

impl<'s> TranslationBuilder<'s> {
    pub(super) fn new(
        view: StoreView<'s>,
        key: &'s ObjectKey,
        object: &'s Object,
        mtls_hosts: &'s [MtlsHosts],
    ) -> Self {
        Self {
            view,
            key,
            object,
            mtls_hosts,
            translation: ObjectTranslation::default(),
            added: HashSet::new(),
            route_bytes: 0,
        }
    }

    pub(super) fn finish(mut self, status: ObjectStatus) -> ObjectTranslation {
        self.tag_inputs();
        let dependencies = self.view.into_dependencies();
        self.translation.routes.shrink_to_fit();
        self.translation.relations.shrink_to_fit();
        ObjectTranslation {
            status,
            created: self.object.created,
            generation: Some(self.object.generation),
            namespaces: dependencies.namespaces.into_iter().collect(),
            topics: dependencies.topics.into_iter().collect(),
            references: dependencies.references.into_iter().collect(),
            ..self.translation
        }
    }

    /// Records which inputs this version of the object was translated with. See
    /// [`crate::apply::FrozenSources`].
    fn tag_inputs(&mut self) {
        let object = self.object;
        // Annotations do not change the generation.
        let annotations = match &object.spec {
            Spec::Ingress(ingress) => Some(&ingress.annotations),
            _ => None,
        };
        let parents = self.view.take_parent_versions();
        let mut tags = Vec::new();
        for input in self.view.take_inputs() {
            let identity = json!([
                input.kind.name(),
                object.uid,
                object.generation,
                parents,
                annotations
            ]);
            let tag = input_tag(input.readable(), &identity);
            if self.view.is_unavailable(&input) {
                self.translation.unavailable_input_tags.push(tag);
            } else {
                tags.push(tag);
            }
        }
        if tags.is_empty() {
            return;
        }
        tags.truncate(MAX_INPUT_TAGS);
        // One resource with the tags is enough to freeze the object.
        if let Some(consumer) = self.translation.consumers.first_mut() {
            consumer.input_tags.clone_from(&tags);
        }
        let source = SourceId::new(&self.key.to_source());
        let has_listeners = self.key.kind.has_listeners();
        let routes = self
            .translation
            .routes
            .iter_mut()
            .map(|route| &mut route.resource);
        let streams = self
            .translation
            .streams
            .iter_mut()
            .map(|stream| &mut stream.resource);
        let listener_domains = self
            .translation
            .resources
            .iter_mut()
            .filter(|resource| has_listeners && resource.source == source);
        for resource in routes.chain(streams).chain(listener_domains) {
            *resource = resource.with_input_tags(&tags);
        }
    }

    pub(super) fn warn(&mut self, message: impl Into<String>) {
        let message = message.into();
        if !self.translation.warnings.contains(&message) {
            self.translation.warnings.push(message);
        }
    }

    /// Records that the object's resources contain the settings of `source`.
    pub(super) fn use_settings_of(&mut self, source: &ObjectKey) {
        self.translation.has_foreign_settings |= source.namespace != self.key.namespace;
    }

    /// Records a warning and returns a handler that responds with 500. Used when a route's access
    /// rules cannot be translated.
    pub(super) fn fail_closed(&mut self, cause: &str) -> RouteHandler {
        self.warn_closed(format!("requests get 500, because {cause}"));
        RouteHandler::with_status(500)
    }

    /// Warns that part of the object rejects all requests, which makes `--print` fail.
    pub(super) fn warn_closed(&mut self, message: String) {
        self.warn_failing(message);
        self.translation.has_fail_closed_route = true;
    }

    /// Warns that requests fail because of a mistake in the manifests, which makes `--check` fail.
    pub(super) fn warn_failing(&mut self, message: String) {
        if !self.translation.failures.contains(&message) {
            self.translation.failures.push(message.clone());
        }
        self.warn(message);
    }

    /// Warns that a rule or a host gets no route, which makes `--print` fail.
    pub(super) fn warn_dropped(&mut self, message: impl Into<String>) {
        self.warn(message);
        self.translation.has_dropped_rule = true;
    }

    /// Returns a Gateway that validates client certificates on `port` for hosts that overlap
    /// `host`.
    pub(super) fn validating_gateway(&self, host: &str, port: u16) -> Option<&'s ObjectKey> {
        self.view.record(&Topic::MtlsHosts);
        let mut on_port = self
            .mtls_hosts
            .iter()
            .filter(|listener| listener.port == port);
        let found = on_port.find(|listener| {
            covers(&listener.hostname, host) || covers(host, &listener.hostname)
        })?;
        Some(&found.gateway)
    }

    pub(super) fn add_relation(&mut self, relation: Relation) {
        if !self.translation.relations.contains(&relation) {
            self.translation.relations.push(relation);
        }
    }

    /// Adds a route that the object declares. If two routes have the same matcher, the first one
    /// wins.
    pub(super) fn add_route(&mut self, matcher: &Matcher, handler: &RouteHandler) {
        self.push_route(matcher, handler, true);
    }

    /// Adds an implicit route, such as a redirect to HTTPS.
    pub(super) fn add_implied_route(&mut self, matcher: &Matcher, handler: &RouteHandler) {
        self.push_route(matcher, handler, false);
    }

    fn push_route(&mut self, matcher: &Matcher, handler: &RouteHandler, is_declared: bool) {
        // The gateway would interpret an empty list as all ports.
        if matcher.ports.is_empty() {
            return;
        }
        let mut fields = matcher.to_json();
        let identity = json!([
            self.key.kind.name(),
            fields,
            matcher.host.rank,
            matcher.path.rank
        ]);
        let key = ResourceKey::new(Kind::Route, self.key.readable(), &identity);
        if !self.added.insert(key.clone()) {
            return;
        }
        let ranks = (&matcher.host.text, matcher.host.rank, matcher.path.rank);
        let match_hash = fingerprint((ranks, fields.to_string()));
        let closed;
        let handler = if self.route_bytes > MAX_ROUTE_BYTES {
            closed = self
                .fail_closed("the object's routes exceed 4 MiB: shorten its lists, or split it");
            &closed
        } else {
            handler
        };
        handler.write_to(&mut fields);
        if matcher.conditions.method.as_deref() == Some("GET") {
            fields[EXACT_METHODS] = true.into();
        }
        if !handler.filters.is_empty() {
            fields[PLUGIN_PATH_PRIORITY] = highest_priority(matcher.host.rank).into();
        }
        self.add_dependencies(handler);
        let resource = Resource::new(key, &self.key.to_source(), fields, handler.dependencies());
        self.route_bytes += resource.size();
        self.translation.routes.push(UnrankedRoute {
            resource,
            host_rank: matcher.host.rank,
            path_rank: matcher.path.rank,
            specificity: matcher.specificity(),
            order_group: fingerprint((ranks, &matcher.path.text)),
            regex_order_group: matcher.path.is_regex().then(|| fingerprint(ranks)),
            match_hash,
            is_declared,
            is_closed: handler.is_closed(),
        });
    }

    pub(super) fn add_resource(&mut self, resource: &Arc<Resource>) {
        if self.added.insert(resource.key.clone()) {
            self.translation.resources.push(resource.clone());
        }
    }

    pub(super) fn add_consumer(&mut self, consumer: Consumer) {
        self.translation.consumers.push(consumer);
    }

    pub(super) fn add_probe(&mut self, probe: Probe) {
        self.translation.probes.push(probe);
    }

    fn add_dependencies(&mut self, handler: &RouteHandler) {
        for resource in &handler.resources {
            self.add_resource(resource);
        }
        for backend in &handler.backends {
            if self.added.insert(backend.key.clone()) {
                self.translation.backends.push(backend.clone());
            }
        }
    }

    /// Adds a stream on a listener of the gateway. Without a host, it gets all connections of that
    /// listener.
    pub(super) fn add_stream(&mut self, port: u16, host: &str, handler: &RouteHandler) {
        let identity = json!([self.key.kind.name(), port, host]);
        let key = ResourceKey::new(Kind::Stream, self.key.readable(), &identity);
        if !self.added.insert(key.clone()) {
            return;
        }
        let mut fields = json!({});
        // Only the role `admin` may assign ports.
        if host.is_empty() || !self.view.settings.is_only_listener_for_tls(port) {
            fields["ports"] = json!([port]);
        }
        if !host.is_empty() {
            fields["hosts"] = json!([host]);
        }
        handler.write_to(&mut fields);
        self.add_dependencies(handler);
        self.translation.streams.push(Stream {
            resource: Resource::new(key, &self.key.to_source(), fields, handler.dependencies()),
            is_closed: handler.backends.is_empty(),
            port,
            host: host.to_owned(),
        });
    }

    /// Adds a certificate on one listener of the gateway.
    pub(super) fn add_certificate(&mut self, pair: &KeyPair<'_>, hosts: Vec<String>, port: u16) {
        let key = pair.domain_key(&hosts, port);
        let fields = json!({"patterns": hosts, "ports": [port], "cert": pair.cert, "key": pair.key, "certificate_only": true});
        self.translation.certificates.push(Certificate {
            resource: Resource::new(key, &pair.secret.to_source(), fields, Vec::new()),
            secret: pair.secret.clone(),
            port,
            hosts,
        });
    }
}

/// A valid certificate with its key, in PEM.
pub(super) struct KeyPair<'s> {
    secret: ObjectKey,
    pub(super) cert: &'s str,
    pub(super) key: &'s str,
    served: ServerCertificate,
}

impl<'s> KeyPair<'s> {
    /// Reads the certificate in a Secret.
    pub(super) fn read(view: &StoreView<'s>, secret: &ObjectKey) -> Result<Self, String> {
        let cert = view.text(secret, "tls.crt")?;
        let key = view.text(secret, "tls.key")?;
        let served =
            ServerCertificate::from_pem(cert.as_bytes(), key.as_bytes()).map_err(|error| {
                let is_about_key = matches!(error, TlsError::Key(_));
                let entry = if is_about_key { "tls.key" } else { "tls.crt" };
                format!("{secret} has no valid certificate with its key: `{entry}`: {error}")
            })?;
        let secret = secret.clone();
        Ok(Self {
            secret,
            cert,
            key,
            served,
        })
    }

    /// The key of the domain that serves this certificate.
    pub(super) fn domain_key(&self, hosts: &[String], port: u16) -> ResourceKey {
        ResourceKey::new(Kind::Domain, self.secret.readable(), &json!([hosts, port]))
    }

    pub(super) fn expires_at(&self) -> Option<Timestamp> {
        Timestamp::from_second(self.served.facts.as_ref()?.not_after.unix_timestamp()).ok()
    }

    /// Returns why clients will reject the certificate for a host. A wildcard host is accepted,
    /// because the certificate may list the names that are in use.
    pub(super) fn name_error(&self, host: &str) -> Option<String> {
        if host.is_empty() || host.starts_with('*') || self.is_for(host) {
            return None;
        }
        Some(format!(
            "clients will reject the certificate in {}, because it is not valid for `{host}`: add that name to it",
            self.secret
        ))
    }

    pub(super) fn is_for(&self, host: &str) -> bool {
        self.served.is_for(host)
    }
}
