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
    /// way, and the gateway would reject the output without the tags. Returns whether a tag is new.
    pub(super) fn allow_bypasses(
        &mut self,
        bypasses: &[AccessFinding],
        notes: &mut TranslationWarnings,
    ) -> bool {
        let mut by_key = BTreeMap::<&Key, Vec<_>>::new();
        for bypass in bypasses {
            by_key.entry(&bypass.warning.key).or_default().push(bypass);
        }
        let mut has_changed = false;
        for kind in [Kind::Route, Kind::Stream] {
            for fields in self.resources_mut(kind) {
                let namespace = fields["namespace"].as_str().unwrap_or("default");
                let key = Key::new(kind, namespace, fields["name"].as_str().unwrap_or_default());
                for bypass in by_key.remove(&key).unwrap_or_default() {
                    has_changed |= add_tag(fields, bypass, notes);
                }
            }
        }
        has_changed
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

/// Tags the public route or stream of a bypass. Returns `false` if it already has the tag.
fn add_tag(fields: &mut Value, bypass: &AccessFinding, notes: &mut TranslationWarnings) -> bool {
    let tag = format!("opens:{}", bypass.around);
    let mut tags = fields["tags"].as_array().cloned().unwrap_or_default();
    if tags.contains(&json!(tag)) {
        return false;
    }
    tags.push(json!(tag));
    fields["tags"] = tags.into();
    let example = bypass.url.as_ref().map(|url| format!(" with `{url}`"));
    let text = format!(
        "unauthenticated clients bypass `{}`{}, as in the source, so it has the tag `{tag}`: \
         if that is not intended, remove the tag, and `dgate check` shows the fix",
        bypass.around,
        example.unwrap_or_default()
    );
    notes.access(&bypass.warning.key.to_string(), &text);
    true
}
