//! The resource types. Each kind has a struct with a JSON Schema. The comments on its fields appear
//! in the manual.
//!
//! A [`Key`] identifies a resource, and [`Spec::read`] reads one from any format. Checks that
//! involve other resources are in `snapshot::compile`.

mod access_log;
mod assets;
mod bundle;
mod check;
mod collection;
mod consumer;
mod cron;
mod declared;
mod depth;
mod document;
mod domain;
mod env;
mod handler_order;
mod identity;
mod increment;
mod legacy_fields;
pub mod masks;
mod missing;
mod module;
mod module_files;
mod module_use;
mod namespace;
mod net;
mod outbound_proxy;
pub mod plugin_files;
mod plugin_record;
pub mod queue;
pub mod rollout;
mod route;
mod secret;
mod sensitive;
mod service;
mod shared_map;
mod shipped_requirements;
mod state;
mod stored_json;
mod stream;
mod timestamp;
mod wasm;

pub use access_log::AccessLog;
pub(crate) use assets::MAX_RULES;
pub use assets::{
    AssetContents, Assets, HtmlHandling, MAX_ASSET_FILES, MAX_ASSETS, NotFoundHandling,
    RunWorkerFirst,
};
pub use bundle::read_json_bundle;
pub use bundle::{Bundle, read_bundle, schema as bundle_schema};
pub use check::MethodError;
pub use check::{method, protocol};
pub use collection::{Collection, OnRestore, Visibility};
pub use consumer::Consumer;
pub use cron::{Cron, CronError};
pub use document::document_id_error;
pub use document::{Document, MAX_ID};
pub use domain::{Domain, Mtls};
pub use env::Env;
pub use env::EnvValue;
pub use handler_order::HandlerOrder;
pub use identity::{Identity, RestoreStage};
pub use increment::Increment;
pub use missing::MissingResource;
pub(crate) use module::SourceTooLarge;
pub use module::{
    Isolation, Language, MAX_SOURCE, Module, ModuleApi, ModuleLimits, OnError, Overlap, Permissions,
};
pub use module_files::{FILE_FIELDS, FileSet};
pub use namespace::Namespace;
pub use net::{NetPermission, NetPermissionError};
pub use outbound_proxy::OutboundProxy;
pub use plugin_record::{PLUGIN_RECORDS, SENSITIVE_SETTINGS, is_plugin_record, is_sealed_record};
pub use route::{Route, TrailingSlash};
pub use secret::{MAX_SECRET, Secret};
pub use service::{Balancing, Endpoint, LoadBalancer, RequireAuth, Service, WeightedEndpoint};
pub use shared_map::SharedMap;
pub use shipped_requirements::{ModuleUsage, UnmetRequirement};
pub use state::{Authorship, FileDigest, KeyRing, ManualChange, Owner, Ownership, StateKey};
pub use state::{Declaration, Declarations, DigestKey, ReplacedValues, State, Stored};
pub use stream::{Stream, StreamTls};
pub use timestamp::rfc3339;
pub use wasm::{WASM_FILES_IMPORT, WasmFiles};

use crate::input::{Diagnostic, Node, Value, join, schema_of, typed_at};
use serde_json::Value as Json;
use std::fmt;
use std::sync::Arc;

/// Read-only fields. They are ignored in input, so that a response can be sent back.
pub const READ_ONLY: [&str; 4] = ["revision", "created_at", "updated_at", "warnings"];

/// Additional read-only fields. The public [`READ_ONLY`] array cannot grow, because its length is
/// part of its type.
pub(crate) const ADDED_READ_ONLY: [&str; 2] = ["owner", "updated_by"];

/// Whether a field is read-only in all kinds.
pub fn is_read_only(field: &str) -> bool {
    READ_ONLY.contains(&field) || ADDED_READ_ONLY.contains(&field)
}

/// A read-only field specific to documents. In other kinds, `version` is an unknown field.
const READ_ONLY_DOCUMENT: &str = "version";

/// The kind of a resource. Resources refer only to kinds earlier in bundle order, except that
/// namespaces can use secrets.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A container for resources of all other kinds.
    Namespace,
    /// A write-only string, such as a password or an API key.
    Secret,
    /// A set of documents.
    Collection,
    /// A user or application that authenticates with the gateway.
    Consumer,
    /// A set of host names that are assigned to a namespace.
    Domain,
    /// An upstream with its endpoints.
    Service,
    /// A TypeScript or JavaScript module that implements hooks.
    Module,
    /// A rule that matches requests by path and defines how they are handled.
    Route,
    /// A JSON value in a collection.
    Document,
    /// A rule that forwards TCP connections to a service by port or server name.
    Stream,
}

impl Kind {
    /// All kinds in bundle order. Documents come last, because there can be many of them.
    // Internal API, used by `dgate-admin` and other DGate crates.
    #[doc(hidden)]
    pub const EVERY: [Self; 10] = [
        Self::Namespace,
        Self::Secret,
        Self::Collection,
        Self::Consumer,
        Self::Domain,
        Self::Service,
        Self::Module,
        Self::Route,
        Self::Stream,
        Self::Document,
    ];

    /// Iterates over all resource kinds in the order they appear in bundles.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::EVERY.into_iter()
    }

    /// The original nine resource kinds. The array cannot grow because its length is part of its
    /// type, so use [`Self::all`] to include newer kinds.
    pub const ALL: [Self; 9] = [
        Self::Namespace,
        Self::Secret,
        Self::Collection,
        Self::Consumer,
        Self::Domain,
        Self::Service,
        Self::Module,
        Self::Route,
        Self::Document,
    ];

    /// The singular, the plural and the short form.
    fn names(self) -> [&'static str; 3] {
        match self {
            Self::Namespace => ["namespace", "namespaces", "ns"],
            Self::Secret => ["secret", "secrets", "sec"],
            Self::Collection => ["collection", "collections", "col"],
            Self::Consumer => ["consumer", "consumers", "con"],
            Self::Domain => ["domain", "domains", "dom"],
            Self::Service => ["service", "services", "svc"],
            Self::Module => ["module", "modules", "mod"],
            Self::Route => ["route", "routes", "rt"],
            Self::Document => ["document", "documents", "doc"],
            Self::Stream => ["stream", "streams", "str"],
        }
    }

    /// Returns the singular name used in Admin API paths, such as `service`.
    pub fn singular(self) -> &'static str {
        self.names()[0]
    }

    /// Returns the plural name used in bundles, such as `services`.
    pub fn plural(self) -> &'static str {
        self.names()[1]
    }

    /// Parses the singular, plural or short form (`ns sec col con dom svc mod rt str doc`).
    pub fn parse(text: &str) -> Option<Self> {
        Self::all().find(|kind| kind.names().contains(&text))
    }

    /// Returns the JSON Schema for a resource of this kind, including its `namespace` and `name`
    /// fields.
    pub fn schema(self) -> Arc<Json> {
        match self {
            Self::Namespace => schema_of::<Namespace>(),
            Self::Secret => schema_of::<Secret>(),
            Self::Collection => schema_of::<Collection>(),
            Self::Consumer => schema_of::<Consumer>(),
            Self::Domain => schema_of::<Domain>(),
            Self::Service => schema_of::<Service>(),
            Self::Module => schema_of::<Module>(),
            Self::Route => schema_of::<Route>(),
            Self::Document => schema_of::<Document>(),
            Self::Stream => schema_of::<Stream>(),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.singular())
    }
}

/// Identifies a resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The resource's kind.
    pub kind: Kind,
    /// The resource's namespace. For a namespace resource, this is its own name.
    pub namespace: String,
    /// The resource's name. For a document, this is `collection/id`.
    pub name: String,
}

impl Key {
    /// Creates a resource key from a kind, a namespace and a name.
    pub fn new(kind: Kind, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            kind,
            namespace: namespace.into(),
            name: name.into(),
        }
    }
    /// Creates the key that identifies a namespace.
    pub fn namespace(name: &str) -> Self {
        Self::new(Kind::Namespace, name, name)
    }
    /// Returns a pseudo-key that attributes an error to `proxy.plugins` in the configuration file.
    // Internal API, used by `dgate-admin` and other DGate crates.
    #[doc(hidden)]
    pub fn globals() -> Self {
        Self::new(Kind::Namespace, "", "proxy.plugins")
    }
    /// Whether this is [`Self::globals`].
    // Internal API, used by `dgate-admin` and other DGate crates.
    #[doc(hidden)]
    pub fn is_globals(&self) -> bool {
        self.namespace.is_empty()
    }
    /// Creates the key that identifies a document.
    pub fn document(namespace: &str, collection: &str, id: &str) -> Self {
        Self::new(Kind::Document, namespace, format!("{collection}/{id}"))
    }
    /// Splits a document's key into its collection and ID. For other kinds, both values are the
    /// resource's name.
    #[doc(alias = "collection_and_id")]
    pub fn place(&self) -> (&str, &str) {
        self.name
            .split_once('/')
            .unwrap_or((&self.name, &self.name))
    }
    /// Formats the key as `namespace/name`. Documents use `namespace/collection/id`, and namespaces
    /// use just their name.
    pub fn path(&self) -> String {
        match self.kind {
            Kind::Namespace => self.name.clone(),
            _ => format!("{}/{}", self.namespace, self.name),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_globals() {
            return write!(f, "`{}` of the configuration file", self.name);
        }
        write!(f, "{} `{}`", self.kind, self.path())
    }
}

/// A resource of any kind.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub enum Spec {
    /// A namespace.
    Namespace(Namespace),
    /// A secret.
    Secret(Secret),
    /// A collection.
    Collection(Box<Collection>),
    /// A consumer.
    Consumer(Box<Consumer>),
    /// A domain.
    Domain(Domain),
    /// A service.
    Service(Box<Service>),
    /// A module.
    Module(Box<Module>),
    /// A route.
    Route(Box<Route>),
    /// A document.
    Document(Box<Document>),
    /// A stream.
    Stream(Box<Stream>),
}

impl Spec {
    /// Validates and deserializes a resource. JSON pointers in errors start with `prefix`.
    ///
    /// # Errors
    /// Fails if the resource does not match its schema. The result then also includes syntax errors
    /// in strings such as path patterns. If the schema matches, the compiler reports those errors
    /// later, together with errors that involve other resources.
    pub fn read(kind: Kind, node: &Node, prefix: &str) -> Result<Self, Vec<Diagnostic>> {
        let completed = match kind {
            Kind::Module => crate::shipped::add_declared_fields(node),
            _ => None,
        };
        let node = completed.as_ref().unwrap_or(node);
        if kind == Kind::Module
            && let Some(error) = Module::unread_package_error(node, prefix)
        {
            return Err(vec![error]);
        }
        let mut errors = match Self::typed(kind, node, prefix) {
            Ok((mut spec, found)) if found.is_empty() => {
                if let Self::Consumer(consumer) = &mut spec {
                    let updated_at = node.get("updated_at").and_then(Node::as_str);
                    consumer.copied_version.0 = updated_at.map(Box::from);
                }
                return Ok(spec);
            }
            Ok((_, found)) | Err(found) => found,
        };
        legacy_fields::explain(kind, prefix, &mut errors);
        errors.extend(check::syntax_errors(kind, node, prefix));
        Err(errors)
    }

    /// Deserializes a stored resource, which another release may have written. Syntax errors in its
    /// string fields are reported when it is compiled.
    ///
    /// # Errors
    /// The resource does not match its schema.
    pub fn stored(kind: Kind, node: &Node) -> Result<Self, Vec<Diagnostic>> {
        Self::typed(kind, node, "").map(|(spec, _)| spec)
    }

    /// Validates a resource against its schema and deserializes it. Also returns violations of
    /// constraints that the schema cannot express.
    fn typed(
        kind: Kind,
        node: &Node,
        prefix: &str,
    ) -> Result<(Self, Vec<Diagnostic>), Vec<Diagnostic>> {
        let mut node = node.clone();
        if let Value::Map(entries) = &mut node.value {
            let is_document = kind == Kind::Document;
            let is_from_response = entries
                .iter()
                .any(|(key, _)| key.text == READ_ONLY_DOCUMENT);
            entries.retain(|(key, _)| match &*key.text {
                READ_ONLY_DOCUMENT => !is_document,
                // A streamed backup has this field beside a document's author.
                "declarations" => !is_document,
                "backlog" => kind != Kind::Collection,
                // An increment responds with the document plus this field.
                "value" => !(is_document && is_from_response),
                name => !is_read_only(name),
            });
        }
        crate::input::drop_nulls(&mut node, &kind.schema());
        let (mut spec, errors) = match kind {
            Kind::Namespace => (Self::Namespace(typed_at(&node, prefix)?), Vec::new()),
            Kind::Domain => (Self::Domain(typed_at(&node, prefix)?), Vec::new()),
            Kind::Service => (Self::Service(typed_at(&node, prefix)?), Vec::new()),
            Kind::Route => (Self::Route(Route::read(&node, prefix)?.into()), Vec::new()),
            Kind::Secret => {
                let secret: Secret = typed_at(&node, prefix)?;
                let errors = secret.check(&node, prefix);
                (Self::Secret(secret), errors)
            }
            Kind::Consumer => {
                let consumer: Box<Consumer> = typed_at(&node, prefix)?;
                let errors = consumer.check(&node, prefix);
                (Self::Consumer(consumer), errors)
            }
            Kind::Collection => {
                let collection: Box<Collection> = typed_at(&node, prefix)?;
                let errors = collection.check(&node, prefix);
                (Self::Collection(collection), errors)
            }
            Kind::Module => {
                let module: Box<Module> = typed_at(&node, prefix)?;
                let errors = module.check(&node, prefix);
                (Self::Module(module), errors)
            }
            Kind::Document => {
                let document: Box<Document> = typed_at(&node, prefix)?;
                let errors = document.check(&node, prefix);
                (Self::Document(document), errors)
            }
            Kind::Stream => {
                let stream: Box<Stream> = typed_at(&node, prefix)?;
                let errors = stream.check(&node, prefix);
                (Self::Stream(stream), errors)
            }
        };
        spec.drop_unused_contents();
        if kind != Kind::Document {
            spec.record_declared_form(node.to_json());
        }
        Ok((spec, errors))
    }

    /// Validates and deserializes the resource identified by `key`. The body may omit identifying
    /// fields such as the name, but must not contradict the key.
    ///
    /// # Errors
    /// As for [`Self::read`], with pointers from the root of the body.
    pub fn read_at(key: &Key, node: &Node) -> Result<Self, Vec<Diagnostic>> {
        let mut node = node.clone();
        let (collection, id) = key.place();
        let key_fields = match key.kind {
            Kind::Namespace => vec![("name", &*key.name)],
            Kind::Document => vec![
                ("namespace", &*key.namespace),
                ("collection", collection),
                ("id", id),
            ],
            _ => vec![("name", &*key.name), ("namespace", &*key.namespace)],
        };
        let mut errors = Vec::new();
        for (field, expected) in key_fields {
            match node.get(field).filter(|actual| actual.value != Value::Null) {
                Some(actual) if actual.as_str() != Some(expected) => {
                    let detail = format!(
                        "{field} differs from `{expected}` in the URL: correct it or leave it out"
                    );
                    errors.push(node.diagnose(&join("", field), detail));
                }
                None if matches!(node.value, Value::Map(_)) => {
                    node.set(&[field], Node::new(Value::String(expected.to_owned())));
                }
                _ => {}
            }
        }
        match Self::read(key.kind, &node, "") {
            Ok(spec) if errors.is_empty() => return Ok(spec),
            Ok(_) => errors.extend(check::syntax_errors(key.kind, &node, "")),
            Err(found) => errors.extend(found),
        }
        Err(errors)
    }

    /// The plugins that the resource lists.
    pub fn plugins(&self) -> &[crate::input::PluginUse] {
        match self {
            Self::Namespace(namespace) => &namespace.plugins,
            Self::Service(service) => &service.plugins,
            Self::Route(route) => &route.plugins,
            _ => &[],
        }
    }

    /// Returns the key that identifies this resource.
    pub fn key(&self) -> Key {
        match self {
            Self::Namespace(n) => Key::namespace(&n.name),
            Self::Secret(s) => Key::new(Kind::Secret, &*s.namespace, &*s.name),
            Self::Collection(c) => Key::new(Kind::Collection, &*c.namespace, &*c.name),
            Self::Consumer(c) => Key::new(Kind::Consumer, &*c.namespace, &*c.name),
            Self::Domain(d) => Key::new(Kind::Domain, &*d.namespace, &*d.name),
            Self::Service(s) => Key::new(Kind::Service, &*s.namespace, &*s.name),
            Self::Module(m) => Key::new(Kind::Module, &*m.namespace, &*m.name),
            Self::Route(r) => Key::new(Kind::Route, &*r.namespace, &*r.name),
            Self::Stream(s) => Key::new(Kind::Stream, &*s.namespace, &*s.name),
            Self::Document(d) => Key::document(&d.namespace, &d.collection, &d.id),
        }
    }

    /// Returns the resource's tags.
    pub fn tags(&self) -> &[String] {
        match self {
            Self::Namespace(n) => &n.tags,
            Self::Secret(s) => &s.tags,
            Self::Collection(c) => &c.tags,
            Self::Consumer(c) => &c.tags,
            Self::Domain(d) => &d.tags,
            Self::Service(s) => &s.tags,
            Self::Module(m) => &m.tags,
            Self::Route(r) => &r.tags,
            Self::Stream(s) => &s.tags,
            Self::Document(_) => &[],
        }
    }
}

/// For `skip_serializing_if`: whether a field has its default.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The default for the field `namespace`.
pub(crate) fn default_namespace() -> String {
    "default".to_owned()
}

/// Creates a diagnostic for a top-level field. `node` is the resource's syntax tree, and `prefix`
/// is its JSON pointer.
fn field_error(node: &Node, prefix: &str, field: &str, detail: impl Into<String>) -> Diagnostic {
    let detail = format!("{field} {}", detail.into());
    node.diagnose(&join("", field), detail).below(prefix)
}
