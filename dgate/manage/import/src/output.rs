//! The translated configuration of any source format, before it is printed.

use crate::draft::{self, Draft};
use dgate_cli::translate::TranslationWarnings;
use dgate_model::config::to_yaml;
use dgate_model::problem::AccessFinding;
use dgate_model::resource::{Key, Kind};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) enum Output {
    Draft(Draft),
    /// A configuration file or a bundle, from DGate 1 or 2.
    Json(Value),
}

impl Output {
    pub(super) fn to_yaml(&self) -> String {
        match self {
            Self::Draft(draft) => draft.to_yaml(),
            Self::Json(json) => to_yaml(json),
        }
    }

    /// Adds an `opens:` tag and a note for each bypass. The source routes these requests in the same
    /// way, and the gateway would reject the output without the tags.
    pub(super) fn allow_bypasses(
        &mut self,
        bypasses: &[AccessFinding],
        notes: &mut TranslationWarnings,
    ) {
        let mut tags = BTreeMap::<&Key, Vec<Value>>::new();
        for bypass in bypasses {
            let tag = format!("opens:{}", bypass.around);
            let text = format!(
                "unauthenticated clients bypass `{}` with `{}`, as in the source, so it has the tag `{tag}`: \
                 if that is not intended, remove the tag, and `dgate check` shows the fix",
                bypass.around,
                bypass.url.as_deref().unwrap_or_default()
            );
            notes.access(&bypass.warning.key.to_string(), &text);
            tags.entry(&bypass.warning.key)
                .or_default()
                .push(json!(tag));
        }
        for kind in [Kind::Route, Kind::Stream] {
            for fields in self.resources_mut(kind) {
                let namespace = fields["namespace"].as_str().unwrap_or("default");
                let name = fields["name"].as_str().unwrap_or_default();
                if let Some(added) = tags.remove(&Key::new(kind, namespace, name)) {
                    let existing = fields["tags"].as_array().cloned().unwrap_or_default();
                    fields["tags"] = [existing, added].concat().into();
                }
            }
        }
    }

    /// Returns the routes or the streams.
    fn resources_mut(&mut self, kind: Kind) -> Vec<&mut Value> {
        match self {
            Self::Draft(draft) => draft.all_mut(match kind {
                Kind::Route => draft::Kind::Route,
                _ => draft::Kind::Stream,
            }),
            Self::Json(json) => {
                let parent = json.get("resources").map_or("", |_| "/resources");
                let list = json.pointer_mut(&format!("{parent}/{}", kind.plural()));
                list.and_then(Value::as_array_mut)
                    .into_iter()
                    .flatten()
                    .collect()
            }
        }
    }
}
