//! Replaces `${secret:NAME}` in the configuration of plugins and in TLS keys of services with the secret of the same
//! namespace. Error messages omit all texts that contain a secret.

use super::Run;
use crate::config::join;
use crate::resource::{Key, Kind, Spec, Stored};
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::sync::Arc;

const OPENS: &str = "${secret:";

/// A configuration with its secrets.
pub(super) struct Revealed {
    pub(super) config: Json,
    /// Pointers to the texts that contain secrets.
    pub(super) hidden: BTreeSet<String>,
    /// References that could not be replaced: pointer and reason.
    pub(super) problems: Vec<(String, String)>,
}

/// Whether a configuration refers to a secret.
pub(super) fn mentions(config: &Json) -> bool {
    match config {
        Json::String(text) => text.contains(OPENS),
        Json::Array(items) => items.iter().any(mentions),
        Json::Object(fields) => fields.values().any(mentions),
        _ => false,
    }
}

impl Revealed {
    fn value(&mut self, run: &Run<'_>, namespace: &str, value: &mut Json, pointer: &str) {
        match value {
            Json::String(text) if text.contains(OPENS) => {
                *text = self.text(run, namespace, text, pointer);
            }
            Json::Array(items) => {
                for (at, item) in items.iter_mut().enumerate() {
                    self.value(run, namespace, item, &join(pointer, &at.to_string()));
                }
            }
            Json::Object(fields) => {
                for (name, field) in fields {
                    self.value(run, namespace, field, &join(pointer, name));
                }
            }
            _ => {}
        }
    }

    fn text(&mut self, run: &Run<'_>, namespace: &str, text: &str, pointer: &str) -> String {
        let mut whole = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once(OPENS) {
            whole.push_str(before);
            let Some((name, after)) = after.split_once('}') else {
                let detail = format!("`{OPENS}` is not closed: write `{OPENS}NAME}}`");
                self.problems.push((pointer.to_owned(), detail));
                return whole;
            };
            match run.secret(namespace, name) {
                Some(secret) => {
                    whole.push_str(&secret);
                    self.hidden.insert(pointer.to_owned());
                }
                None => {
                    let detail =
                        format!("secret `{name}` does not exist in namespace `{namespace}`");
                    self.problems.push((pointer.to_owned(), detail));
                }
            }
            rest = after;
        }
        whole + rest
    }
}

impl Run<'_> {
    pub(super) fn secret(&self, namespace: &str, name: &str) -> Option<String> {
        let stored = self.state.get(&Key::new(Kind::Secret, namespace, name))?;
        match &stored.spec {
            Spec::Secret(secret) => secret.data.clone(),
            _ => None,
        }
    }

    /// Replaces the references in a configuration at `pointer` with the secrets of a namespace.
    pub(super) fn reveal(&self, namespace: &str, config: &Json, pointer: &str) -> Revealed {
        let mut revealed = Revealed {
            config: Json::Null,
            hidden: BTreeSet::new(),
            problems: Vec::new(),
        };
        let mut config = config.clone();
        revealed.value(self, namespace, &mut config, pointer);
        revealed.config = config;
        revealed
    }

    /// All secrets of a namespace. Resources that refer to a secret are compiled again when any of them changes.
    pub(super) fn secrets_of(&self, namespace: &str) -> Vec<Arc<Stored>> {
        self.state
            .of_kind_in(Kind::Secret, namespace)
            .map(|(_, stored)| stored.clone())
            .collect()
    }
}

/// Whether two lists contain the same resources in the same version.
pub(super) fn same(a: &[Arc<Stored>], b: &[Arc<Stored>]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| Arc::ptr_eq(a, b))
}
