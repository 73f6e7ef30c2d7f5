//! Translates Kong consumers with their credentials and groups. A credential that cannot be
//! translated exactly is omitted, so requests that use it get 401.

use super::declared::{KongConfig, ParentEntity};
use super::entity::Entity;
use super::set_list;
use super::variables::has_variable;
use crate::draft::{Draft, ImportWarning, Kind};
use dgate_model::config::is_name;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const ANONYMOUS_HEADER: &str = "X-Anonymous-Consumer";

/// The consumer fields that Kong forwards to the upstream, and their header names.
const ID_HEADERS: [(&str, &str); 2] = [
    ("id", "X-Consumer-ID"),
    ("custom_id", "X-Consumer-Custom-ID"),
];

#[derive(Default)]
pub(super) struct Consumer {
    pub(super) name: String,
    pub(super) groups: Vec<String>,
    pub(super) warnings: Vec<ImportWarning>,
    credentials: Vec<Value>,
    metadata: BTreeMap<String, Value>,
}

pub(super) struct Consumers {
    /// In the order of [`KongConfig::consumers`].
    pub(super) all: Vec<Consumer>,
    /// Whether JWT secrets are Base64-decoded during the import, because DGate's plugin cannot
    /// decode them. Requires `secret_is_base64` on every `jwt` instance.
    pub(super) has_decoded_secrets: bool,
    /// Pairs of consumer index and limit, keyed by `metadata` field name.
    limits: BTreeMap<String, Vec<(usize, Value)>>,
    /// The [`ID_HEADERS`] that at least one consumer uses, with their placeholders.
    id_headers: BTreeMap<&'static str, String>,
}

/// A translated credential, or the reason for omitting it.
type CredentialResult = Result<Value, String>;

impl Consumers {
    pub(super) fn read(kong_config: &KongConfig, draft: &mut Draft) -> Result<Self, String> {
        let mut encodings = Vec::new();
        for plugin in kong_config
            .plugins
            .iter()
            .filter(|plugin| plugin.name == "jwt")
        {
            encodings.push(plugin.config.flag("secret_is_base64", false)?);
        }
        let mut consumers = Self {
            all: with_unique_names(&kong_config.consumers, draft)?,
            has_decoded_secrets: !encodings.is_empty() && !encodings.contains(&false),
            limits: BTreeMap::new(),
            id_headers: BTreeMap::new(),
        };
        consumers.store_ids(&kong_config.consumers)?;
        for (consumer, owner) in consumers.all.iter_mut().zip(&kong_config.consumers) {
            for (list, part) in &owner.parts {
                if *list == "acls" {
                    consumer.join(&group_name(part.required_string("group")?));
                    continue;
                }
                match credential(list, part, kong_config, consumers.has_decoded_secrets)? {
                    Ok(credential) => consumer.credentials.push(credential),
                    Err(reason) => {
                        let text = format!(
                            "this `{list}` credential is omitted, so requests that use it get 401: {reason}"
                        );
                        consumer.warnings.push(part.note("", text));
                    }
                }
            }
        }
        Ok(consumers)
    }

    fn store_ids(&mut self, owners: &[ParentEntity]) -> Result<(), String> {
        for (consumer, owner) in self.all.iter_mut().zip(owners) {
            for (field, header) in ID_HEADERS {
                let Some(id) = owner.entity.string(field)? else {
                    continue;
                };
                consumer.metadata.insert(field.to_owned(), json!(id));
                self.id_headers.insert(header, metadata_placeholder(field));
            }
        }
        Ok(())
    }

    /// Flags anonymous consumers in their `metadata` and returns the upstream headers with their
    /// placeholders.
    pub(super) fn store_headers(
        &mut self,
        anonymous_consumers: &[usize],
    ) -> BTreeMap<&'static str, String> {
        let field = "anonymous";
        let mut headers = self.id_headers.clone();
        for index in anonymous_consumers {
            let metadata = &mut self.all[*index].metadata;
            metadata.insert(field.to_owned(), json!(true));
            headers.insert(ANONYMOUS_HEADER, metadata_placeholder(field));
        }
        headers
    }

    /// Stores the limits of some consumers in their `metadata`, and returns the name for
    /// `limit_from`.
    pub(super) fn store_limits(&mut self, window: &str, limits: Vec<(usize, Value)>) -> String {
        let mut name = format!("requests_in_{window}");
        let mut number = 1;
        while self
            .limits
            .get(&name)
            .is_some_and(|stored| *stored != limits)
        {
            number += 1;
            name = format!("requests_in_{window}_{number}");
        }
        for (position, limit) in &limits {
            self.all[*position]
                .metadata
                .insert(name.clone(), limit.clone());
        }
        self.limits.insert(name.clone(), limits);
        name
    }

    pub(super) fn finish(self, draft: &mut Draft) {
        for consumer in self.all {
            let mut fields = json!({"name": consumer.name});
            set_list(&mut fields, "credentials", &consumer.credentials);
            set_list(&mut fields, "groups", &consumer.groups);
            if !consumer.metadata.is_empty() {
                fields["metadata"] = json!(consumer.metadata);
            }
            draft.add(Kind::Consumer, fields, consumer.warnings);
        }
    }
}

impl Consumer {
    pub(super) fn join(&mut self, group: &str) {
        if !self.groups.iter().any(|joined| joined == group) {
            self.groups.push(group.to_owned());
        }
    }
}

fn metadata_placeholder(field: &str) -> String {
    format!("{{consumer.metadata.{field}}}")
}

/// Escapes commas, which group names cannot contain, and the characters for which `acl` would reject
/// the name as a pattern.
pub(super) fn group_name(name: &str) -> String {
    let is_pattern = name.starts_with(['^', '~']) || name.starts_with('/') && name.ends_with('/');
    let mut escaped = String::new();
    for (at, character) in name.char_indices() {
        if matches!(character, ',' | '*' | '|') || at == 0 && is_pattern {
            escaped.push_str(&format!("%{:02X}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Creates consumers with unique names. Already valid names are assigned first, so that `Admin`
/// never takes the name of `admin`.
fn with_unique_names(owners: &[ParentEntity], draft: &mut Draft) -> Result<Vec<Consumer>, String> {
    let mut preferred_names = Vec::new();
    for (position, ParentEntity { entity, .. }) in owners.iter().enumerate() {
        let username = entity.string("username")?;
        let preferred_name = username.or(entity.string("custom_id")?);
        let preferred_name =
            preferred_name.ok_or_else(|| entity.error("username", "is missing"))?;
        preferred_names.push((position, preferred_name));
    }
    preferred_names.sort_by_key(|(position, preferred_name)| {
        !is_name(preferred_name) || !owners[*position].entity.has("username")
    });
    let mut consumers = Vec::from_iter(owners.iter().map(|_| Consumer::default()));
    for (position, preferred_name) in preferred_names {
        let name = draft.keep_name(Kind::Consumer, preferred_name);
        if name != preferred_name {
            let text = format!("the upstream gets the new name `{name}` in `X-Consumer-Username`");
            consumers[position]
                .warnings
                .push(owners[position].entity.note("username", text));
        }
        consumers[position].name = name;
    }
    Ok(consumers)
}

fn credential(
    list: &str,
    entity: &Entity,
    kong_config: &KongConfig,
    is_base64: bool,
) -> Result<CredentialResult, String> {
    for field in ["key", "password", "secret", "rsa_public_key"] {
        let text = entity.string(field)?.unwrap_or_default();
        if text.starts_with("{vault://") || text.contains("{{") && text.contains("}}") {
            return Ok(Err(format!(
                "`{field}` refers to a vault or template: write `${{NAME}}` for a variable"
            )));
        }
    }
    match list {
        "keyauth_credentials" => key(entity),
        "basicauth_credentials" if kong_config.has_hashed_passwords => Ok(Err(
            "with `_transform: false`, it contains a Kong password hash: set the password again"
                .into(),
        )),
        "basicauth_credentials" => password(entity),
        "jwt_secrets" => token_key(entity, is_base64),
        "hmacauth_credentials" => signature_key(entity),
        _ => Ok(Err("DGate does not support this credential type".into())),
    }
}

fn key(entity: &Entity) -> Result<CredentialResult, String> {
    let Some(key) = entity.string("key")? else {
        return Ok(Err(
            "its `key` is generated by Kong and is not in the file".into()
        ));
    };
    if entity.number("ttl")?.is_some_and(|seconds| seconds > 0) {
        return Ok(Err("it has a `ttl`: add it with `expires_at`".into()));
    }
    Ok(Ok(json!({"key": key})))
}

fn password(entity: &Entity) -> Result<CredentialResult, String> {
    let username = entity.required_string("username")?;
    if username.contains(':') && !has_variable(username) {
        return Ok(Err("a username cannot contain a colon".into()));
    }
    let password = entity.required_string("password")?;
    Ok(Ok(
        json!({"basic": {"username": username, "password": password}}),
    ))
}

fn signature_key(entity: &Entity) -> Result<CredentialResult, String> {
    let Some(secret) = entity.string("secret")? else {
        return Ok(Err(
            "its `secret` is generated by Kong and is not in the file".into(),
        ));
    };
    Ok(Ok(
        json!({"hmac": {"id": entity.required_string("username")?, "secret": secret}}),
    ))
}

fn token_key(entity: &Entity, is_base64: bool) -> Result<CredentialResult, String> {
    let Some(key) = entity.string("key")? else {
        return Ok(Err(
            "its `key` is generated by Kong and is not in the file".into()
        ));
    };
    let mut jwt = json!({"key": key});
    let algorithm = entity.string("algorithm")?.unwrap_or("HS256");
    if algorithm != "HS256" {
        jwt["algorithm"] = json!(algorithm);
    }
    // An HMAC key must be at least as long as the hash output (RFC 7518, section 3.2).
    let min_length = match algorithm {
        "HS256" => 32,
        "HS384" => 48,
        "HS512" => 64,
        _ => {
            jwt["public_key"] = json!(entity.required_string("rsa_public_key")?);
            return Ok(Ok(json!({"jwt": jwt})));
        }
    };
    let Some(raw_secret) = entity.string("secret")? else {
        return Ok(Err(
            "its `secret` is generated by Kong and is not in the file".into(),
        ));
    };
    let secret = if is_base64 {
        decode_base64(raw_secret)
    } else {
        Some(raw_secret.to_owned())
    };
    let Some(secret) = secret else {
        return Ok(Err(
            "with `secret_is_base64`, its secret must be Base64-encoded text".into(),
        ));
    };
    if secret.len() < min_length && !has_variable(&secret) {
        return Ok(Err(format!(
            "{algorithm} needs a secret of {min_length} bytes or more: give the issuer a longer one"
        )));
    }
    jwt["secret"] = json!(secret);
    Ok(Ok(json!({"jwt": jwt})))
}

/// Decodes Base64 as Kong does, accepting the standard and URL-safe alphabets with optional
/// padding.
fn decode_base64(secret: &str) -> Option<String> {
    let standard = secret
        .trim_end_matches('=')
        .replace('-', "+")
        .replace('_', "/");
    let bytes = data_encoding::BASE64_NOPAD
        .decode(standard.as_bytes())
        .ok()?;
    String::from_utf8(bytes).ok()
}
