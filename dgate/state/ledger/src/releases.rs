//! Compatibility checks for rolling upgrades. Detects values that an earlier release would
//! misinterpret in a field that it supports, such as a new placeholder or URL scheme. A cluster
//! only accepts such values once all nodes are upgraded.
//!
//! Nodes advertise the entry kinds that they support as one-letter tags, so a tag identifies a
//! release here. New fields, enum values and plugins need no check in this file, because
//! `dgate-cluster` compares the nodes' schemas. It also checks module code, which requires a parser
//! (`js/compile/releases.rs`).

use dgate_core::consumer::Credential;
use dgate_model::config::PluginUse;
use dgate_model::resource::{Key, Kind, Module, Route, Spec};
use dgate_pattern::path_regex::has_regex;
use dgate_pattern::route::Pattern;

/// The tag of the first release with storage format 3.
const FORMAT_3: char = 'g';

/// The tag of the first release with storage format 4.
pub(super) const FORMAT_4: char = 'f';

/// The tag of release 3.3.
pub(super) const RELEASE_3_3: char = 't';

/// The tag of release 3.2.
pub(super) const RELEASE_3_2: char = 's';

/// The placeholders introduced with storage format 4. A name that ends with a dot is a prefix.
const NEW_PLACEHOLDERS: [&str; 22] = [
    "client.cert.",
    "client.chain",
    "client.node",
    "client.peer",
    "client.port",
    "client.tls.",
    "raw.client.",
    "raw.consumer.",
    "raw.params.",
    "raw.request.",
    "request.claimed_user",
    "request.direct.host",
    "request.direct.ip",
    "request.direct.machine",
    "request.direct.port",
    "request.direct.port_suffix",
    "request.direct.scheme",
    "request.forwarded_host",
    "request.protocol",
    "request.raw_query.",
    "request.sent_uri",
    "request.time.",
];

/// A value that older releases do not support.
pub struct ReleaseRequirement {
    /// The tag that a node must support to read the value.
    pub kind: char,
    /// A description of the value and its resource, for error messages.
    pub description: String,
}

/// Checks for a resource kind that older releases lack. A release without streams cannot even parse
/// the deletion of one.
pub(super) fn new_kind(key: &Key) -> Option<ReleaseRequirement> {
    (key.kind == Kind::Stream).then(|| ReleaseRequirement {
        kind: FORMAT_4,
        description: format!("streams, such as `{}`", key.path()),
    })
}

/// Returns the value in a resource that requires the most recent release.
pub fn newest_value(spec: &Spec) -> Option<ReleaseRequirement> {
    let (kind, value) = if let Some(value) = new_in_3_2(spec) {
        (RELEASE_3_2, value)
    } else if let Some(value) = new_in_format_4(spec) {
        (FORMAT_4, value)
    } else if let Some(value) = new_in_format_3(spec) {
        (FORMAT_3, value.to_owned())
    } else {
        return new_kind(&spec.key());
    };
    let description = format!("{value} in {}", spec.key());
    Some(ReleaseRequirement { kind, description })
}

fn new_in_3_2(spec: &Spec) -> Option<String> {
    match spec {
        Spec::Service(service) if spec.is_tcp_service() => {
            let active = service.health_check.as_ref()?.active.as_ref()?;
            active
                .describes_request()
                .then(|| "an HTTP check of `tcp://` URLs".to_owned())
        }
        _ => None,
    }
}

fn new_in_format_4(spec: &Spec) -> Option<String> {
    match spec {
        Spec::Module(module) => permission_for_all_hosts(module),
        Spec::Service(_) if spec.is_tcp_service() => Some("`tcp://` URLs".to_owned()),
        Spec::Service(_) if lacks_a_weight(spec) => Some("`url` without `weight`".to_owned()),
        _ => new_placeholder(spec),
    }
}

fn new_in_format_3(spec: &Spec) -> Option<&'static str> {
    if declared_plugins(spec).iter().any(lacks_issuer) {
        return Some("`jwks_uri` without `issuer`");
    }
    match spec {
        Spec::Route(route) => {
            let has_expression = route.paths.iter().any(|path| has_regex(path));
            has_expression.then_some("regular expressions as `paths`")
        }
        Spec::Service(service) => {
            let mut urls = service.urls.iter().map(|endpoint| endpoint.url());
            urls.any(|url| url.starts_with("unix:"))
                .then_some("`unix:` URLs")
        }
        Spec::Module(module) => (module.source.len() > 1 << 20).then_some("a `source` above 1 MiB"),
        Spec::Consumer(consumer) => {
            let mut credentials = consumer.credentials.iter().flatten();
            credentials
                .any(has_htpasswd_hash)
                .then_some("this kind of `password_hash`")
        }
        _ => None,
    }
}

fn lacks_issuer(plugin: &PluginUse) -> bool {
    plugin.name == "jwt"
        && !plugin.config["jwks_uri"].is_null()
        && plugin.config["issuer"].is_null()
}

/// Returns whether a credential uses a password hash other than Argon2 or bcrypt.
fn has_htpasswd_hash(credential: &Credential) -> bool {
    let Credential::Basic(basic) = credential else {
        return false;
    };
    let mut hashes = basic.password_hash.iter();
    hashes.any(|hash| !hash.starts_with("$argon2") && !hash.starts_with("$2"))
}

/// Whether an item of `urls` is a map without `weight`.
fn lacks_a_weight(service: &Spec) -> bool {
    let serialized = service.to_json();
    let mut endpoints = serialized["urls"].as_array().into_iter().flatten();
    endpoints.any(|endpoint| endpoint.is_object() && endpoint.get("weight").is_none())
}

fn permission_for_all_hosts(module: &Module) -> Option<String> {
    let mut entries = module.permissions.net.iter().flatten();
    let entry = entries.find(|entry| entry.split(':').next() == Some("*"))?;
    Some(format!("`{entry}` of `permissions.net`"))
}

/// Describes the first placeholder that an earlier release would reject or leave unexpanded.
fn new_placeholder(spec: &Spec) -> Option<String> {
    let groups = match spec {
        Spec::Route(route) => groups_only_in_hosts(route),
        Spec::Namespace(_) | Spec::Service(_) => Vec::new(),
        _ => return None,
    };
    let serialized = spec.to_json().to_string();
    let is_used = |name: &&str| {
        if name.ends_with('.') {
            return serialized.contains(&format!("{{{name}"));
        }
        let prefixes = ["", "*", "params."];
        prefixes
            .iter()
            .any(|prefix| serialized.contains(&format!("{{{prefix}{name}}}")))
    };
    let name = NEW_PLACEHOLDERS.into_iter().chain(groups).find(is_used)?;
    Some(format!("the placeholder `{name}`"))
}

/// Returns the named capture groups in `hosts`, except for names that are also path parameters,
/// which earlier releases support.
fn groups_only_in_hosts(route: &Route) -> Vec<&str> {
    let paths = route.paths.iter();
    let paths: Vec<_> = paths.filter_map(|path| Pattern::parse(path).ok()).collect();
    let mut groups = Vec::new();
    for after_bracket in route.hosts.iter().flat_map(|host| host.split('<').skip(1)) {
        let Some((name, _)) = after_bracket.split_once('>') else {
            continue;
        };
        let mut parameters = paths.iter().flat_map(Pattern::parameters);
        if !parameters.any(|parameter| parameter == name) {
            groups.push(name);
        }
    }
    groups
}

/// The plugins that a resource lists.
pub fn declared_plugins(spec: &Spec) -> &[PluginUse] {
    spec.plugins()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_model::config::Node;
    use serde_json::{Value, json};

    /// Returns the required tag and the first quoted name in the description.
    fn newest(kind: Kind, mut fields: Value) -> String {
        fields["name"] = "a".into();
        let spec = Spec::stored(kind, &Node::from_json(&fields)).unwrap();
        newest_value(&spec).map_or_else(String::new, |value| {
            let name = value.description.split('`').nth(1).unwrap();
            format!("{} {name}", value.kind)
        })
    }

    #[test]
    fn detects_new_paths_and_placeholders() {
        for (path, upstream_path, expected) in [
            ("/a:b/{c}:d", "/{client.ip}", ""),
            ("/{c:[0-9]}", "/", "g paths"),
            ("~a", "/", "g paths"),
            ("/", "/{client.tls.sni}", "f client.tls."),
            ("/", "/{request.direct.ip}", "f request.direct.ip"),
            ("/", "/{site}", "f site"),
            ("/", "/{*site}", "f site"),
            ("/", "/{params.site}", "f site"),
            ("/", "/site", ""),
            ("/{site}", "/{site}", ""),
        ] {
            let hosts = ["/^(?<site>.+)[.]test$/"];
            let fields = json!({"hosts": hosts, "paths": [path], "upstream_path": upstream_path});
            assert_eq!(
                newest(Kind::Route, fields),
                expected,
                "{path} {upstream_path}"
            );
        }
    }

    #[test]
    fn detects_new_endpoint_forms() {
        for (endpoint, expected) in [
            (json!("http://a"), ""),
            (json!({"url": "http://a", "weight": 1}), ""),
            (json!({"url": "http://a"}), "f url"),
            (json!("unix:/a"), "g unix:"),
        ] {
            assert_eq!(newest(Kind::Service, json!({"urls": [endpoint]})), expected);
        }
    }

    #[test]
    fn detects_http_health_checks_on_tcp_services() {
        for (path, expected) in [("/", "f tcp://"), ("/primary", "s tcp://")] {
            let fields = json!({"urls": ["tcp://a:1"], "health_check": {"active": {"path": path}}});
            assert_eq!(newest(Kind::Service, fields), expected);
        }
    }

    #[test]
    fn detects_new_authentication_settings() {
        let jwt = json!({"plugins": [{"name": "jwt", "config": {"jwks_uri": "http://a"}}]});
        assert_eq!(newest(Kind::Namespace, jwt), "g jwks_uri");
        let hash = "$apr1$mzQ1x8.a$4oCD3efxdmgnp6n9jrGqQ0";
        let user = json!({"credentials": [{"basic": {"username": "a", "password_hash": hash}}]});
        assert_eq!(newest(Kind::Consumer, user), "g password_hash");
    }
}
