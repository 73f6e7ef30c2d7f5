//! The gateway resources that a translation produces. They all use the `default` namespace, because
//! objects from several tenants can share a host.

use dgate_model::config::PluginUse;
use dgate_model::resource::Kind;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, LazyLock};

pub(crate) const NAMESPACE: &str = "default";

/// The prefix of the secret references that the gateway expands in plugin settings.
pub(crate) const SECRET_START: &str = "${secret:";

/// The prefix of the tag that names the object that a resource comes from.
const SOURCE_TAG: &str = "source:";

/// The prefix of the tags that record which inputs, such as Secrets, a resource was translated
/// with.
const INPUT_TAG: &str = "input:";

/// The setting in which an authentication plugin lists the scopes that it accepts.
pub(crate) const CONSUMER_SCOPES: &str = "consumer_scopes";

/// The setting of `oidc` that separates sessions.
pub(crate) const SESSION_ZONE: &str = "session_zone";

pub(crate) const PLUGIN_PATH_PRIORITY: &str = "plugin_path_priority";
pub(crate) const INFLIGHT_ZONE: &str = "inflight_zone";

/// The field that keeps a route for GET from matching HEAD.
pub(crate) const EXACT_METHODS: &str = "exact_methods";

/// The kinds that a controller writes.
pub(crate) const KINDS: [Kind; 7] = [
    Kind::Secret,
    Kind::Consumer,
    Kind::Domain,
    Kind::Service,
    Kind::Module,
    Kind::Route,
    Kind::Stream,
];

/// The length of a name's readable prefix, leaving room for a dot and the digest within the
/// 64-character limit.
const READABLE_LENGTH: usize = 51;
const DIGEST_BYTES: usize = 6;

const MATCH_FIELDS: [&str; 11] = [
    "hosts",
    "paths",
    "ports",
    "methods",
    EXACT_METHODS,
    "headers",
    "query",
    "query_string",
    "clients",
    "priority",
    "trailing_slash",
];

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ResourceKey {
    pub(crate) kind: Kind,
    pub(crate) name: Arc<str>,
}

impl ResourceKey {
    /// A key with a [`unique_name`].
    pub(crate) fn new(kind: Kind, readable: [&str; 2], identity: &Value) -> Self {
        let name = unique_name(readable, identity).into();
        Self { kind, name }
    }

    /// Parses a kind and key from the Admin API. Returns `None` for other namespaces.
    pub(crate) fn parse(kind: &str, key: &str) -> Option<Self> {
        let kind = Kind::parse(kind)?;
        let name = key.strip_prefix(NAMESPACE)?.strip_prefix('/')?.into();
        Some(Self { kind, name })
    }
}

/// Returns a name consisting of `readable` and a digest of both arguments. The name is stable
/// across processes and releases, so a restart changes nothing.
pub(crate) fn unique_name(readable: [&str; 2], identity: &Value) -> String {
    let digest = Sha256::digest(json!([readable, identity]).to_string());
    let digest = data_encoding::HEXLOWER.encode(&digest[..DIGEST_BYTES]);
    let readable = readable.join(".").to_ascii_lowercase();
    let readable = readable.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    let start = &readable[..readable.len().min(READABLE_LENGTH)];
    let name = format!("{}.{digest}", start.trim_end_matches(['.', '-']));
    name.trim_start_matches(['.', '-']).to_owned()
}

/// Identifies the object that a resource comes from, within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SourceId(u64);

impl SourceId {
    pub(crate) fn new(source: &str) -> Self {
        Self(fingerprint(source))
    }

    /// Reads the source from the tags of a resource in the gateway.
    pub(crate) fn from_tags(tags: &[String]) -> Self {
        let source = tags.iter().find_map(|tag| tag.strip_prefix(SOURCE_TAG));
        Self::new(source.unwrap_or_default())
    }
}

/// The tag for an input. Like a [`unique_name`], it is the same in each process.
pub(crate) fn input_tag(readable: [&str; 2], identity: &Value) -> String {
    format!("{INPUT_TAG}{}", unique_name(readable, identity))
}

pub(crate) fn is_input_tag(tag: &str) -> bool {
    tag.starts_with(INPUT_TAG)
}

/// A resource stored as serialized JSON, which uses a tenth of the memory of a parsed `Value`.
#[derive(Debug)]
pub(crate) struct Resource {
    pub(crate) key: ResourceKey,
    /// The resources that this one references. A route can also depend on overlapping routes,
    /// because it would receive their requests if they were missing.
    pub(crate) dependencies: Vec<ResourceKey>,
    pub(crate) fingerprint: u64,
    pub(crate) source: SourceId,
    pub(crate) input_tags: Box<[String]>,
    /// Whether this is a domain that validates client certificates.
    pub(crate) has_mtls: bool,
    /// Whether this is a route that fails closed if it would be an authentication bypass.
    pub(crate) must_not_bypass: bool,
    json: Box<str>,
}

impl Resource {
    /// Creates a resource. `source` identifies the originating object, such as `Ingress/shop/web`,
    /// and appears in `dgate explain`.
    pub(crate) fn new(
        key: ResourceKey,
        source: &str,
        mut fields: Value,
        dependencies: Vec<ResourceKey>,
    ) -> Arc<Self> {
        fields["name"] = json!(*key.name);
        let mut tags = fields["tags"].as_array().cloned().unwrap_or_default();
        tags.insert(0, json!(format!("{SOURCE_TAG}{source}")));
        fields["tags"] = tags.into();
        let json = fields.to_string();
        Arc::new(Self {
            key,
            dependencies,
            fingerprint: fingerprint(&json),
            source: SourceId::new(source),
            input_tags: Box::default(),
            has_mtls: fields.get("mtls").is_some(),
            must_not_bypass: false,
            json: json.into(),
        })
    }

    /// A copy with additional tags from [`input_tag`].
    pub(crate) fn with_input_tags(&self, input_tags: &[String]) -> Arc<Self> {
        let mut fields = self.fields();
        if let Some(Value::Array(tags)) = fields.get_mut("tags") {
            tags.extend(input_tags.iter().cloned().map(Value::String));
        }
        Arc::new(Self {
            input_tags: input_tags.into(),
            ..self.with_fields(fields)
        })
    }

    /// A copy of a route that fails closed if it would be an authentication bypass. This is for
    /// sources that can allow a bypass with an `opens:` tag.
    pub(crate) fn without_bypasses(&self) -> Arc<Self> {
        Arc::new(Self {
            must_not_bypass: true,
            ..self.with_fields(self.fields())
        })
    }

    /// A copy with other contents.
    fn with_fields(&self, fields: Map<String, Value>) -> Self {
        let json = Value::Object(fields).to_string();
        Self {
            key: self.key.clone(),
            dependencies: self.dependencies.clone(),
            fingerprint: fingerprint(&json),
            source: self.source,
            input_tags: self.input_tags.clone(),
            has_mtls: self.has_mtls,
            must_not_bypass: self.must_not_bypass,
            json: json.into(),
        }
    }

    /// Whether one of the resource's strings is exactly this name.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.json.contains(&Value::from(name).to_string())
    }

    /// The serialized size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.json.len()
    }

    pub(crate) fn fields(&self) -> Map<String, Value> {
        serde_json::from_str(&self.json).expect("`new` has written an object")
    }

    /// Returns the route fields that determine which requests match.
    pub(crate) fn match_fields(&self) -> Map<String, Value> {
        let mut fields = self.fields();
        fields.retain(|name, _| MATCH_FIELDS.contains(&name.as_str()));
        fields
    }

    /// Returns the fields of a route that matches the same requests but responds with 500.
    pub(crate) fn closed_fields(&self) -> Map<String, Value> {
        let mut fields = self.fields();
        fields.retain(|name, _| name == "name" || name == "tags");
        // Keep only the source tag, because the other tags may be invalid.
        fields["tags"] = json!([fields["tags"][0]]);
        fields.extend(self.match_fields());
        fields.insert("plugins".to_owned(), json!([fixed_status(500)]));
        fields
    }
}

/// A resource that the gateway should contain, with its priority.
#[derive(Clone, Debug)]
pub(crate) struct DesiredResource {
    pub(crate) resource: Arc<Resource>,
    /// Applies only to routes and domains.
    pub(crate) priority: i32,
}

impl DesiredResource {
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let [left, right] = [&self.resource, &other.resource];
        let is_equal = Arc::ptr_eq(left, right)
            || (left.fingerprint == right.fingerprint && left.dependencies == right.dependencies);
        is_equal && self.priority == other.priority
    }
}

impl From<Arc<Resource>> for DesiredResource {
    fn from(resource: Arc<Resource>) -> Self {
        Self {
            resource,
            priority: 0,
        }
    }
}

/// Builds a plugin that responds with a fixed status, without revealing the cause to clients.
pub(crate) fn fixed_status(status: u16) -> Value {
    let code = http::StatusCode::from_u16(status).ok();
    let reason = code.and_then(|code| code.canonical_reason());
    let body = format!("{}\n", reason.unwrap_or_default());
    plugin("mock", json!({"status": status, "body": body}))
}

pub(crate) fn plugin(name: &str, mut config: Value) -> Value {
    // Translated strings are literal, unless the translation enables `placeholders`.
    PluginUse::pin_older_defaults(name, &mut config);
    json!({"name": name, "config": config})
}

/// Converts a host to a pattern in which the wildcard matches one label. DGate's own wildcard
/// matches multiple labels.
pub(crate) fn single_label_pattern(host: &str) -> String {
    match host.strip_prefix('*') {
        Some(suffix) => format!("/^[^.]+{}$/", regex::escape(suffix)),
        None => host.to_owned(),
    }
}

/// Escapes secret references in a plugin setting. The gateway has no escape syntax, but it does not
/// expand secret values recursively. The prefix is therefore replaced with a reference to a secret
/// containing that prefix, which is added to `dependencies`.
pub(crate) fn literal(text: &str, dependencies: &mut Vec<Arc<Resource>>) -> String {
    if !text.contains(SECRET_START) {
        return text.to_owned();
    }
    let key = ResourceKey::new(Kind::Secret, ["dgate", "literal"], &Value::Null);
    let escaped = text.replace(SECRET_START, &secret_reference(&key));
    let fields = json!({"data": SECRET_START});
    dependencies.push(Resource::new(key, "dgate-controller", fields, Vec::new()));
    escaped
}

/// Returns the name under which a `plugins` list refers to a module.
pub(crate) fn module_plugin(module: &ResourceKey) -> String {
    format!("{}{}", PluginUse::MODULE_PREFIX, module.name)
}

pub(crate) fn secret_reference(secret: &ResourceKey) -> String {
    format!("{SECRET_START}{}}}", secret.name)
}

/// Returns all strings in a JSON value, excluding object keys.
pub(crate) fn strings_mut(value: &mut Value) -> Vec<&mut String> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(items) => items.iter_mut().flat_map(strings_mut).collect(),
        Value::Object(fields) => fields.values_mut().flat_map(strings_mut).collect(),
        _ => Vec::new(),
    }
}

/// Hashes a value for comparisons within this process. The hash key is random, so collisions cannot
/// be crafted.
pub(crate) fn fingerprint(value: impl Hash) -> u64 {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    KEY.hash_one(value)
}
