//! Preserves the notation in which the user wrote a resource, called its *declared form*.
//!
//! A serde round trip normalizes values and fills in defaults. With the declared form, `60s` stays
//! `60s`, and `retry: {attempts: 1}` is stored without this release's defaults, so that the
//! defaults of later releases apply. To save memory, a resource only records the fields that serde
//! would serialize differently.

use super::{Kind, Spec};
use serde_json::{Map, Value as Json};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The user's original form of each top-level field that serde serializes differently, sorted by
/// name.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Declared(Option<Arc<[Field]>>);

#[derive(PartialEq)]
struct Field {
    name: Box<str>,
    /// Serde's output when the resource was read, or `None` if serde omitted a default. If an
    /// application later modifies the field, the output no longer matches and the declared form is
    /// ignored.
    serialized: Option<JsonText>,
    declared: JsonText,
}

/// A serialized JSON value. In parsed form, each object would take over 600 bytes.
struct JsonText(Box<str>);

impl JsonText {
    fn new(value: &Json) -> Self {
        Self(value.to_string().as_str().into())
    }

    /// Parses the value. Returns `None` if it is nested more deeply than any valid resource.
    fn parse(&self) -> Option<Json> {
        serde_json::from_str(&self.0).ok()
    }
}

impl PartialEq for JsonText {
    fn eq(&self, other: &Self) -> bool {
        // Key order can differ if the application enables serde_json's `preserve_order` feature.
        self.0 == other.0 || self.parse() == other.parse()
    }
}

impl fmt::Debug for Declared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = self.fields().iter().map(|field| &field.name);
        f.debug_list().entries(fields).finish()
    }
}

impl Declared {
    /// Compares the user's `json` with serde's output, and records the fields that differ. The
    /// fields at the `sensitive` pointers are never recorded.
    fn new(mut json: Json, serialized: &Map<String, Json>, sensitive: &[&str]) -> Self {
        for pointer in sensitive {
            if let Some((parent, last)) = pointer.rsplit_once('/')
                && let Some(Json::Object(fields)) = json.pointer_mut(parent)
            {
                fields.remove(last);
            }
        }
        // Earlier releases and the CLI only understand the long form of a plugin entry and the
        // short form of a module entry.
        let plugins = json.get_mut("plugins").and_then(Json::as_array_mut);
        for name in plugins
            .into_iter()
            .flatten()
            .filter(|plugin| plugin.is_string())
        {
            *name = serde_json::json!({ "name": name.take() });
        }
        if let Some(declared) = json.get_mut("modules")
            && let Some(short) = serialized.get("modules")
        {
            declared.clone_from(short);
        }
        let Json::Object(fields) = json else {
            return Self::default();
        };
        let mut differing = Vec::new();
        for (name, declared) in fields {
            let serialized = serialized.get(&name);
            if declared.is_null() || serialized == Some(&declared) {
                continue;
            }
            differing.push(Field {
                name: name.into(),
                serialized: serialized.map(JsonText::new),
                declared: JsonText::new(&declared),
            });
        }
        if differing.is_empty() {
            return Self::default();
        }
        differing.sort_by(|a, b| a.name.cmp(&b.name));
        Self(Some(differing.into()))
    }

    fn fields(&self) -> &[Field] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Replaces unmodified fields in serde's output with their declared form.
    fn restore(&self, json: &mut Json) {
        for field in self.fields() {
            let name = &*field.name;
            if json.get(name).map(JsonText::new) == field.serialized
                && let Some(declared) = field.declared.parse()
            {
                json[name] = declared;
            }
        }
    }
}

impl Spec {
    /// Records the declared form from `input`, the JSON that the resource was deserialized from.
    pub(super) fn record_declared_form(&mut self, input: Json) {
        if let Json::Object(serialized) = self.serialized() {
            let declared = Declared::new(input, &serialized, sensitive_pointers(self.key().kind));
            if let Some(slot) = self.declared_mut() {
                *slot = declared;
            }
        }
    }

    /// Serializes the resource's declared fields, omitting defaults and sensitive fields.
    pub fn to_json(&self) -> Json {
        let mut json = self.serialized();
        if let Some(declared) = self.declared() {
            declared.restore(&mut json);
        }
        json
    }

    /// Returns the top-level fields whose values differ in `other`, ignoring sensitive fields and
    /// differences in notation.
    pub fn differing_fields(&self, other: &Self) -> Vec<String> {
        if self == other {
            return Vec::new();
        }
        let ours = self.serialized();
        let theirs = other.serialized();
        let maps = ours.as_object().into_iter().chain(theirs.as_object());
        let names: BTreeSet<&String> = maps.flat_map(Map::keys).collect();
        let differing = names
            .into_iter()
            .filter(|name| ours[name.as_str()] != theirs[name.as_str()]);
        differing.cloned().collect()
    }

    /// Serializes the resource with serde, without restoring the declared form.
    fn serialized(&self) -> Json {
        let json = match self {
            Self::Namespace(n) => serde_json::to_value(n),
            Self::Secret(s) => serde_json::to_value(s),
            Self::Collection(c) => serde_json::to_value(c),
            Self::Consumer(c) => serde_json::to_value(c),
            Self::Domain(d) => serde_json::to_value(d),
            Self::Service(s) => serde_json::to_value(s),
            Self::Module(m) => serde_json::to_value(m),
            Self::Route(r) => r.serialized(),
            Self::Stream(s) => serde_json::to_value(s),
            Self::Document(d) => serde_json::to_value(d),
        };
        json.expect("resources hold strings, numbers, lists and maps with string keys")
    }

    fn declared(&self) -> Option<&Declared> {
        Some(match self {
            Self::Namespace(n) => &n.declared,
            Self::Secret(s) => &s.declared,
            Self::Collection(c) => &c.declared,
            Self::Consumer(c) => &c.declared,
            Self::Domain(d) => &d.declared,
            Self::Service(s) => &s.declared,
            Self::Module(m) => &m.declared,
            Self::Route(r) => &r.declared,
            Self::Stream(s) => &s.declared,
            Self::Document(_) => return None,
        })
    }

    fn declared_mut(&mut self) -> Option<&mut Declared> {
        Some(match self {
            Self::Namespace(n) => &mut n.declared,
            Self::Secret(s) => &mut s.declared,
            Self::Collection(c) => &mut c.declared,
            Self::Consumer(c) => &mut c.declared,
            Self::Domain(d) => &mut d.declared,
            Self::Service(s) => &mut s.declared,
            Self::Module(m) => &mut m.declared,
            Self::Route(r) => &mut r.declared,
            Self::Stream(s) => &mut s.declared,
            Self::Document(_) => return None,
        })
    }
}

/// Returns the JSON pointers of a kind's write-only fields.
fn sensitive_pointers(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Secret => &["/data"],
        Kind::Domain => &["/key"],
        Kind::Service => &["/tls/client_key"],
        Kind::Consumer => &["/credentials"],
        Kind::Module => &["/assets/contents", "/wasm/contents"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::Node;
    use serde_json::json;

    fn read(kind: Kind, json: &Json) -> Spec {
        Spec::read(kind, &Node::from_json(json), "").unwrap()
    }

    #[test]
    fn keeps_the_declared_form() {
        let declared = json!({"namespace": "n", "name": "s", "urls": ["http://a"], "timeouts": {"request": "60s"},
            "retry": {"attempts": 1}, "preserve_host": false, "tags": []});
        let spec = read(Kind::Service, &declared);
        assert_eq!(spec.to_json(), declared);
        // A stored resource is read in the same way.
        assert_eq!(read(Kind::Service, &spec.to_json()), spec);
        let plain = read(
            Kind::Service,
            &json!({"name": "s", "urls": ["http://a"], "retry": null}),
        );
        let shown = json!({"namespace": "default", "name": "s", "urls": ["http://a"]});
        assert_eq!(plain.to_json(), shown);
    }

    #[test]
    fn a_changed_field_loses_its_declared_form() {
        let declared = json!({"name": "r", "paths": ["/"], "strip_path": false, "timeouts": {"request": "60s"}});
        let mut spec = read(Kind::Route, &declared);
        if let Spec::Route(route) = &mut spec {
            route.strip_path = true;
        }
        let json = spec.to_json();
        assert_eq!(
            (&json["strip_path"], &json["timeouts"]["request"]),
            (&json!(true), &json!("60s"))
        );
    }

    #[test]
    fn omits_sensitive_fields() {
        let tls = json!({"client_cert": "c", "client_key": "hush", "skip_verify": false});
        for (kind, json) in [
            (
                Kind::Service,
                json!({"name": "s", "urls": ["https://a"], "tls": tls}),
            ),
            (
                Kind::Secret,
                json!({"name": "s", "data": "hush", "tags": []}),
            ),
            (
                Kind::Consumer,
                json!({"name": "c", "credentials": [{"key": "hush"}], "tags": []}),
            ),
            (
                Kind::Domain,
                json!({"name": "d", "patterns": ["a"], "key": "hush", "tags": []}),
            ),
        ] {
            let spec = read(kind, &json);
            assert!(!spec.to_json().to_string().contains("hush"), "{kind}");
            assert!(!format!("{spec:?}").contains("hush"), "{kind}");
        }
    }
}
