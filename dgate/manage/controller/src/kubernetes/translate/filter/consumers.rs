//! Translates a Filter's `consumers`. An invalid consumer or credential is left out, which locks
//! out only its own client.

use super::{scopes, secrets};
use crate::kubernetes::objects::ObjectKey;
use crate::kubernetes::objects::filter::{Filter, FilterConsumer};
use crate::kubernetes::translate::consumer::{Consumer, Credential};
use crate::kubernetes::translate::probe::PLACEHOLDER;
use crate::kubernetes::translate::translation::TranslationBuilder;
use crate::resource::{ResourceKey, fingerprint, strings_mut};
use dgate_model::config::Node;
use dgate_model::input::DiagnosticKind;
use dgate_model::resource::{Kind, Spec};
use serde_json::{Value, json};

/// For each kind of credential, the field by which the gateway looks it up.
const LOOKUP_FIELDS: [&str; 4] = ["/key", "/basic/username", "/jwt/key", "/hmac/id"];

/// The name has no digest, because backends and usage reports show it. It is unique, because a
/// Kubernetes namespace contains no dot.
pub(super) fn key(filter: &ObjectKey, name: &str) -> ResourceKey {
    ResourceKey {
        kind: Kind::Consumer,
        name: format!("{}.{name}", filter.namespace).into(),
    }
}

/// Whether a consumer name in the gateway has the form of those in the Filter's namespace.
pub(super) fn is_in_namespace(filter: &ObjectKey, name: &str) -> bool {
    let parts = name.split_once('.');
    parts.is_some_and(|(namespace, _)| namespace == filter.namespace)
}

/// Adds the valid consumers, and returns the errors.
pub(super) fn add_all(builder: &mut TranslationBuilder<'_>, filter: &Filter) -> Vec<String> {
    let mut errors = Vec::new();
    for (index, declared) in filter.consumers.iter().enumerate() {
        let mut consumer = match read_consumer(builder.key, declared) {
            Ok(consumer) => consumer,
            Err(cause) => {
                errors.push(format!("spec.consumers[{index}] is ignored: {cause}"));
                continue;
            }
        };
        for (position, fields) in declared.credentials.iter().enumerate() {
            match read_credential(builder, &mut consumer, fields.clone()) {
                Ok(credential) => consumer.credentials.push(credential),
                Err(cause) => errors.push(format!(
                    "spec.consumers[{index}].credentials[{position}] is ignored: {cause}"
                )),
            }
        }
        builder.add_consumer(consumer);
    }
    errors
}

fn read_consumer(filter: &ObjectKey, declared: &FilterConsumer) -> Result<Consumer, String> {
    let key = key(filter, &declared.name);
    let fields = json!({
        "name": *key.name,
        "scopes": [scopes::of_namespace(filter), scopes::of_filter(filter)],
        "groups": declared.groups,
        "metadata": declared.metadata,
        "disabled": declared.disabled,
    });
    validate(&fields)?;
    Ok(Consumer {
        key,
        credentials: Vec::new(),
        input_tags: Vec::new(),
        has_known_secret: false,
        has_unknown_secret: false,
        fields,
    })
}

fn read_credential(
    builder: &TranslationBuilder<'_>,
    consumer: &mut Consumer,
    mut fields: Value,
) -> Result<Credential, String> {
    let mut values = Vec::new();
    for text in strings_mut(&mut fields) {
        *text = secrets::replace_references(text, |name, entry| {
            let secret = secrets::key(builder.key, name);
            if builder.view.is_unavailable(&secret) {
                consumer.has_unknown_secret = true;
            } else {
                consumer.has_known_secret = true;
            }
            let value = secrets::read(&builder.view, &secret, entry)?;
            // `--from-file` and `echo | base64` add a line ending, which no client can send.
            let value = value.trim_end_matches(['\r', '\n']).to_owned();
            values.push(value.clone());
            Ok(value)
        })?;
    }
    if let Err(mut cause) = validate(&json!({"name": *consumer.key.name, "credentials": [fields]}))
    {
        // Those who can read the Filter's status may have no access to its Secrets.
        for value in values.iter().filter(|value| !value.is_empty()) {
            cause = cause.replace(value.as_str(), "…");
        }
        return Err(cause);
    }
    let lookup = LOOKUP_FIELDS.map(|pointer| fields.pointer(pointer).and_then(Value::as_str));
    let id = fingerprint(lookup);
    Ok(Credential { id, fields })
}

/// Validates a consumer as the gateway does, except for the values of placeholders.
fn validate(consumer: &Value) -> Result<(), String> {
    let errors = Spec::read(Kind::Consumer, &Node::from_json(consumer), "").err();
    for error in errors.into_iter().flatten() {
        let value = consumer.pointer(&error.pointer).and_then(Value::as_str);
        let is_placeholder = value.is_some_and(|value| value.contains(PLACEHOLDER));
        if !is_placeholder || error.kind == DiagnosticKind::UnknownField {
            return Err(error.detail);
        }
    }
    Ok(())
}
