//! Adds the gateway's authentication to the `security` lists of a published document.
//!
//! A list contains alternatives, and each alternative names the schemes that are needed together.
//! A client must satisfy both the application and the gateway, so their alternatives are multiplied.

use super::tree::Node;
use crate::document::{entries, items, join};
use dgate_core::plugin::{Fact, Login};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Limits the alternatives that one of the application's alternatives becomes.
const MAX_COMBINATIONS: usize = 64;

/// A Security Requirement Object.
type Requirement = Map<String, Value>;

/// Where and how a client sends a credential.
#[derive(Clone)]
struct Scheme {
    /// `header`, `query` or `cookie`.
    location: String,
    name: String,
    /// The lowercase scheme in the `Authorization` header, if it is known.
    http_scheme: Option<String>,
}

impl Scheme {
    fn api_key(location: &str, name: &str) -> Self {
        Self {
            location: location.to_owned(),
            name: name.to_owned(),
            http_scheme: None,
        }
    }

    fn http(scheme: &str) -> Self {
        Self {
            http_scheme: Some(scheme.to_ascii_lowercase()),
            ..Self::api_key("header", "Authorization")
        }
    }

    /// Reads a Security Scheme Object.
    fn from_definition(definition: &Value) -> Option<Self> {
        let field = |name: &str| definition[name].as_str();
        match field("type")? {
            "apiKey" => Some(Self::api_key(field("in")?, field("name")?)),
            "http" => Some(Self::http(field("scheme")?)),
            "oauth2" | "openIdConnect" => Some(Self::http("bearer")),
            _ => None,
        }
    }

    /// Returns `None` for a credential that OpenAPI cannot describe, such as an unnamed cookie.
    fn from_credential(credential: &Fact, login: &Login) -> Option<Self> {
        let scheme = match (credential, login.http_scheme) {
            (Fact::Header(name), _) if name.eq_ignore_ascii_case("cookie") => return None,
            (Fact::Header(name), Some(scheme)) if name.eq_ignore_ascii_case("authorization") => {
                Self::http(scheme)
            }
            (Fact::Header(name), _) => Self::api_key("header", name),
            (Fact::Query(name), _) => Self::api_key("query", name),
            (Fact::Cookie(name), _) => Self::api_key("cookie", name),
            _ => return None,
        };
        (!scheme.name.ends_with('*')).then_some(scheme)
    }

    fn has_same_place(&self, other: &Self) -> bool {
        let is_same_header =
            self.location == "header" && self.name.eq_ignore_ascii_case(&other.name);
        self.location == other.location && (is_same_header || self.name == other.name)
    }

    /// Whether a credential that is sent in this way is one that the gateway's scheme can read.
    fn satisfies(&self, gateway: &Self) -> bool {
        self.has_same_place(gateway)
            && (gateway.http_scheme.is_none() || self.http_scheme == gateway.http_scheme)
    }

    fn component_name(&self) -> String {
        let name = match &self.http_scheme {
            Some(scheme) => format!("gateway-{scheme}"),
            None => format!("gateway-{}-{}", self.location, self.name),
        };
        name.replace(
            |c: char| !c.is_ascii_alphanumeric() && !"-._".contains(c),
            "_",
        )
    }

    fn definition(&self) -> Value {
        match &self.http_scheme {
            Some(scheme) => json!({"type": "http", "scheme": scheme}),
            None => json!({"type": "apiKey", "in": self.location, "name": self.name}),
        }
    }
}

/// The security schemes of a document, by name.
pub(super) struct SecuritySchemes {
    known: BTreeMap<String, Scheme>,
    /// The names of the schemes that the document does not define yet.
    added: Vec<String>,
}

impl SecuritySchemes {
    const POINTER: &'static str = "/components/securitySchemes";

    pub(super) fn from_document(root: &mut Node<'_>) -> Self {
        let mut known = BTreeMap::new();
        for (name, _) in entries(&root.value_at(Self::POINTER)) {
            if let Some(pointer) = root.resolve(join(Self::POINTER, name))
                && let Some(scheme) = Scheme::from_definition(&root.value_at(&pointer))
            {
                known.insert(name.clone(), scheme);
            }
        }
        Self {
            known,
            added: Vec::new(),
        }
    }

    /// Returns the `security` list for clients that must also pass `logins`.
    pub(super) fn combine(&mut self, security: &Value, logins: &[Login]) -> Vec<Requirement> {
        let declared = items(security).iter().filter_map(Value::as_object);
        let mut originals: Vec<_> = declared.cloned().collect();
        if originals.is_empty() {
            originals.push(Requirement::new());
        }
        let mut combined = Vec::new();
        for original in originals {
            let mut alternatives = vec![original];
            // A delegated check declares the headers that it may read, and not its credentials.
            for login in logins.iter().filter(|login| !login.is_delegated) {
                alternatives = alternatives
                    .iter()
                    .flat_map(|requirement| self.extend(requirement, login))
                    .take(MAX_COMBINATIONS)
                    .collect();
            }
            combined.append(&mut alternatives);
        }
        if combined.iter().all(Requirement::is_empty) {
            combined.clear();
        }
        combined
    }

    /// Returns the ways to satisfy both a requirement and a login.
    fn extend(&mut self, requirement: &Requirement, login: &Login) -> Vec<Requirement> {
        let credentials = login.credentials.iter();
        let schemes: Vec<_> = credentials
            .filter_map(|credential| Scheme::from_credential(credential, login))
            .collect();
        let is_satisfied = requirement
            .keys()
            .filter_map(|name| self.known.get(name))
            .any(|required| schemes.iter().any(|scheme| required.satisfies(scheme)));
        if is_satisfied || schemes.is_empty() {
            return vec![requirement.clone()];
        }
        let mut alternatives = Vec::new();
        for scheme in schemes {
            let mut extended = requirement.clone();
            // A header holds one credential, and the gateway reads it first.
            extended.retain(|name, _| {
                let other = self.known.get(name);
                other.is_none_or(|other| !other.has_same_place(&scheme))
            });
            extended.insert(self.add(scheme), json!([]));
            alternatives.push(extended);
        }
        if login.is_optional {
            alternatives.push(requirement.clone());
        }
        alternatives
    }

    /// Returns the name of a scheme, which is added unless the document has an equivalent one.
    fn add(&mut self, scheme: Scheme) -> String {
        let equivalent = self.known.iter().find(|(_, known)| {
            known.has_same_place(&scheme) && known.http_scheme == scheme.http_scheme
        });
        if let Some((name, _)) = equivalent {
            return name.clone();
        }
        let mut name = scheme.component_name();
        while self.known.contains_key(&name) {
            name.push('_');
        }
        self.known.insert(name.clone(), scheme);
        self.added.push(name.clone());
        name
    }

    /// Writes the added schemes to the document.
    pub(super) fn define(&self, root: &mut Node<'_>) {
        for name in &self.added {
            if let Some(components) = root.field_or_empty("components")
                && let Some(schemes) = components.field_or_empty("securitySchemes")
                && let Some(schemes) = schemes.fields()
            {
                schemes.insert(name.clone(), self.known[name].definition().into());
            }
        }
    }
}
