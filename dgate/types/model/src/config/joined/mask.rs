//! Hides the values of environment variables in the output of `dgate diff` and of dry runs.
//!
//! Each value is replaced with its *template*: the unexpanded string from the file, such as
//! `http://${HOST}`.
//!
//! In diffs, values are located by field instead of by string search, because a variable's previous
//! value is unknown and a short value would match too often. Error messages have no fields, so they
//! are searched.

use std::collections::{HashMap, HashSet};

use dgate_core::internal::secrets::is_credential_header;
use serde_json::Value as Json;

use super::super::environment::{Environment, SubstitutionReport, VariableUse};
use super::super::load::ConfigError;
use super::{JoinedBundle, kind_from_plural, resource_key, split_resource_pointer};
use crate::input::{Node, join, steps};
use crate::resource::Kind;

/// The minimum length at which a value is also hidden where it occurs as a substring.
const MIN_SUBSTRING_LEN: usize = 6;

/// The minimum length for a variable that the files do not use. Many such variables are ordinary
/// words, such as the name of a branch.
const MIN_UNUSED_LEN: usize = 8;

/// Replaces the values of variables with their `${NAME}` expressions. The default mask hides
/// nothing.
#[derive(Clone, Default)]
pub struct Mask {
    is_enabled: bool,
    /// Like `values`, for the whole environment. An old value may contain a variable that has been
    /// removed from the files.
    environment: Vec<(String, String)>,
    /// Maps a resource's kind and path to the pointer and unexpanded value of each field with
    /// variables.
    fields: HashMap<(Kind, String), Vec<(String, String)>>,
    /// Like `fields`, for the file of a single resource, which need not contain the key.
    single_resource: Option<(Kind, Vec<(String, String)>)>,
    /// Each variable's value and its `${NAME}` expression, longest value first.
    values: Vec<(String, String)>,
    /// Maps expanded field values to their unexpanded form.
    templates_by_value: HashMap<String, String>,
}

impl Mask {
    fn from_environment(env: &Environment) -> Self {
        let mut environment: Vec<_> = env
            .iter()
            .filter(|(_, value)| value.len() >= MIN_UNUSED_LEN)
            .map(|(name, value)| (value.to_owned(), format!("${{{name}}}")))
            .collect();
        environment.sort_by_key(|(value, _)| std::cmp::Reverse(value.len()));
        Self {
            is_enabled: true,
            environment,
            ..Self::default()
        }
    }

    pub fn new(joined: &JoinedBundle, env: &Environment) -> Self {
        let mut mask = Self::from_environment(env);
        mask.add_values(&joined.uses);
        for usage in &joined.uses {
            let (item, field) = split_resource_pointer(&usage.pointer);
            let (tree, pointer) = joined.containing_tree(item);
            let kind = item.split('/').nth(1).and_then(kind_from_plural);
            if let Some(key) = kind.and_then(|kind| resource_key(kind, tree.at(pointer)?, None)) {
                let fields = mask.fields.entry((key.kind, key.path())).or_default();
                fields.push((field.to_owned(), usage.template.clone()));
            }
        }
        mask
    }

    /// Creates the mask for an unexpanded bundle that contains one resource of this kind.
    pub fn for_single_resource(kind: Kind, mut bundle: Node, env: &Environment) -> Self {
        let mut found = SubstitutionReport::default();
        env.substitute_at(&mut bundle, "", &mut found);
        let mut mask = Self::from_environment(env);
        mask.add_values(&found.uses);
        let mut fields = Vec::new();
        for usage in found.uses {
            let (_, field) = split_resource_pointer(&usage.pointer);
            fields.push((field.to_owned(), usage.template));
        }
        mask.single_resource = (!fields.is_empty()).then_some((kind, fields));
        mask
    }

    /// Stops masking the fields of a single resource in which `sent` differs from the file.
    pub fn skip_overridden(&mut self, file: &Json, sent: &Json) {
        if let Some((_, fields)) = &mut self.single_resource {
            fields.retain(|(pointer, _)| file.pointer(pointer) == sent.pointer(pointer));
        }
    }

    /// Whether the files use no variables.
    fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.single_resource.is_none() && self.values.is_empty()
    }

    /// Adds the values of the variables in trees that are not part of the bundle.
    pub fn add_variables_from(&mut self, trees: impl IntoIterator<Item = Node>, env: &Environment) {
        let mut found = SubstitutionReport::default();
        for mut tree in trees {
            env.substitute_at(&mut tree, "", &mut found);
        }
        self.add_values(&found.uses);
    }

    fn add_values(&mut self, uses: &[VariableUse]) {
        let mut values = HashMap::new();
        for usage in uses {
            for (name, value) in usage.values.iter().filter(|(_, value)| !value.is_empty()) {
                values.insert(value, name);
                if let Some(text) = usage.expanded.as_ref().filter(|text| !text.is_empty()) {
                    self.templates_by_value
                        .insert(text.clone(), usage.template.clone());
                }
            }
        }
        self.values.extend(
            values
                .into_iter()
                .map(|(value, name)| (value.clone(), format!("${{{name}}}"))),
        );
        self.values
            .sort_by(|a, b| b.0.len().cmp(&a.0.len()).then_with(|| a.cmp(b)));
    }

    /// Hides variable values in a configuration error.
    pub fn error(&self, mut error: ConfigError) -> ConfigError {
        if let ConfigError::Invalid { problems, .. } = &mut error {
            for problem in problems {
                problem.diagnostic.detail = self.text(&problem.diagnostic.detail);
            }
        }
        error
    }

    /// Hides variable values in a message, which may quote them in truncated, escaped or partial
    /// form.
    pub fn text(&self, text: &str) -> String {
        let masked_text = self.hide_long_values(text);
        // Messages quote values in backticks. Only the part before an ellipsis or an escape
        // sequence is verbatim, so compare that prefix.
        let quoted_variable = |quoted: &'_ str| {
            let start = quoted.split(['…', '\\']).next().unwrap_or_default();
            let is_truncated = start.len() < quoted.len();
            let matches_value = |value: &str| {
                let head = &value[..value.floor_char_boundary(MIN_SUBSTRING_LEN)];
                value == quoted
                    || start.len() >= MIN_SUBSTRING_LEN && value.contains(start)
                    || is_truncated && start.contains(head)
            };
            let found = self.values.iter().find(|(value, _)| matches_value(value));
            found.map(|(_, name)| name.as_str())
        };
        let parts = masked_text.split('`').enumerate();
        let parts = parts.map(|(at, part)| {
            let is_quoted = at % 2 == 1;
            if is_quoted && let Some(name) = quoted_variable(part) {
                return name.to_owned();
            }
            self.to_template(part)
        });
        parts.collect::<Vec<_>>().join("`")
    }

    /// Returns the unexpanded form of a field value, or of each component of a resource key. This
    /// also hides short values.
    fn to_template<'a>(&'a self, text: &'a str) -> String {
        let step = |step: &'a str| {
            self.templates_by_value
                .get(step)
                .map_or(step, String::as_str)
        };
        self.templates_by_value
            .get(text)
            .cloned()
            .unwrap_or_else(|| text.split('/').map(step).collect::<Vec<_>>().join("/"))
    }

    fn hide_long_values(&self, text: &str) -> String {
        let long = self
            .values
            .iter()
            .filter(|(value, _)| value.len() >= MIN_SUBSTRING_LEN);
        long.fold(text.to_owned(), |text, (value, name)| {
            text.replace(value, name)
        })
    }

    /// Hides variable values in the changes and warnings of the response to a dry run.
    pub fn response(&self, response: &mut Json) {
        if !self.is_enabled {
            return;
        }
        if let Some(Json::Array(changes)) = response.get_mut("changes") {
            changes.iter_mut().for_each(|change| self.change(change));
        }
        if let Some(warnings) = response.get_mut("warnings") {
            each_scalar(warnings, "", &mut |_, value| {
                if let Json::String(text) = value {
                    *text = self.text(text);
                }
            });
        }
    }

    /// Hides variable values in one diff entry, which contains the resource's old (`before`) and
    /// new (`after`) version.
    pub fn change(&self, change: &mut Json) {
        let Some(kind) = change["kind"].as_str().and_then(Kind::parse) else {
            return;
        };
        let Some(key) = change["key"].as_str() else {
            return;
        };
        let fields = match &self.single_resource {
            Some((own_kind, fields)) if *own_kind == kind => Some(fields),
            _ => self.fields.get(&(kind, key.to_owned())),
        };
        let fields = fields.map(Vec::as_slice).unwrap_or_default();
        if change["op"] == "delete" {
            // Hide the whole resource, because no file shows which of its values came from
            // variables.
            change["key"] = self.hide_long_values(key).into();
            change["before"] = Json::Null;
            return;
        }
        let mut after = change["after"].take();
        let mut old_mask = OldValueMask {
            mask: self,
            fields: Vec::new(),
            literal_values: HashSet::new(),
            new_paths: HashSet::new(),
        };
        // In the new version, replace each field that uses variables with its template.
        for (pointer, template) in fields {
            let new = after.pointer_mut(pointer);
            let new = new.map(|value| std::mem::replace(value, template.as_str().into()));
            old_mask.fields.push(MaskedField {
                field_path: field_path(pointer),
                template,
                new_value: new,
            });
        }
        // If a field was not found, the gateway has normalized it to a different path, so fall back
        // to a string search.
        let has_moved = old_mask
            .fields
            .iter()
            .any(|field| field.new_value.is_none());
        each_scalar(&mut after, "", &mut |pointer, value| {
            old_mask.new_paths.insert(field_path(pointer));
            if has_moved && let Json::String(text) = value {
                *text = self.hide_long_values(text);
            }
            old_mask.literal_values.insert(value.to_string());
        });
        each_scalar(&mut change["before"], "", &mut |pointer, value| {
            old_mask.hide(pointer, value)
        });
        // If the resource's name uses variables, rebuild its key from the masked fields.
        let names: &[&str] = match kind {
            Kind::Namespace => &["/name"],
            Kind::Document => &["/namespace", "/collection", "/id"],
            _ => &["/namespace", "/name"],
        };
        if fields
            .iter()
            .any(|(pointer, _)| names.contains(&pointer.as_str()))
        {
            let name = |pointer: &&str| {
                after
                    .pointer(pointer)
                    .and_then(Json::as_str)
                    .unwrap_or("default")
            };
            change["key"] = names.iter().map(name).collect::<Vec<_>>().join("/").into();
        }
        change["after"] = after;
    }
}

/// A field with variables in the new version of a resource.
struct MaskedField<'a> {
    /// The field's path without list indices.
    field_path: Vec<String>,
    /// The unexpanded value from the file.
    template: &'a str,
    new_value: Option<Json>,
}

/// Masks the old version of a resource based on which fields use variables in the new version.
struct OldValueMask<'a> {
    mask: &'a Mask,
    fields: Vec<MaskedField<'a>>,
    /// The JSON-encoded values that appear literally in the files.
    literal_values: HashSet<String>,
    /// The paths of all fields in the new version, without list indices.
    new_paths: HashSet<Vec<String>>,
}

impl OldValueMask<'_> {
    /// Masks one scalar of the old version. An unchanged value becomes its template, and a changed
    /// one is also labeled `(old value)`, so that the diff still shows the change.
    fn hide(&self, pointer: &str, value: &mut Json) {
        let current_path = field_path(pointer);
        // An item may have moved in its list, or have changed between `URL` and `{url: URL}`.
        let related = || {
            self.fields.iter().filter(|field| {
                field.field_path.starts_with(&current_path)
                    || current_path.starts_with(&field.field_path)
            })
        };
        if let Some(field) = related().find(|field| field.new_value.as_ref() == Some(value)) {
            *value = field.template.into();
        } else if self.literal_values.contains(&value.to_string())
            && (value.is_string() || related().next().is_none())
        {
            // The value appears literally in the files, so it is not secret.
        } else if let Some(MaskedField { template, .. }) = related().next() {
            *value = format!("{template} (old value)").into();
        } else if let Json::String(text) = value {
            *text = if self.may_be_removed_variable(&current_path)
                || may_be_secret(&current_path, text)
            {
                "(old value)".to_owned()
            } else if current_path == ["source"] {
                // Variables are not expanded in a module's source.
                self.mask.hide_long_values(text)
            } else {
                self.hide_environment(self.mask.hide_long_values(text))
            };
        }
    }

    /// Hides the values of all environment variables, except those that the new version contains.
    fn hide_environment(&self, mut text: String) -> String {
        for (value, name) in &self.mask.environment {
            let is_literal = || self.literal_values.iter().any(|new| new.contains(value));
            if text.contains(value) && !is_literal() {
                text = text.replace(value, name);
            }
        }
        text
    }

    /// Whether a field that no longer exists may have had a variable, which no file shows any more.
    /// Top-level fields and the names of plugins stay visible, because a reviewer needs them to see
    /// who gains access.
    fn may_be_removed_variable(&self, path: &[String]) -> bool {
        let is_setting = path.len() > 1 && path != ["plugins", "name"];
        is_setting && !self.mask.is_empty() && !self.new_paths.contains(path)
    }
}

/// Whether an old value is in a usual place for a secret. Its variable may have been removed from
/// the files, or replaced with a literal or a reference to a secret.
fn may_be_secret(path: &[String], text: &str) -> bool {
    let is_url_with_secret = text.contains("://") && text.contains(['@', '?']);
    let is_secret_field =
        |name: &String| name == "env" || is_credential_header(&name.to_ascii_lowercase());
    !text.starts_with("${")
        && (is_url_with_secret || path.len() > 1 && path.iter().any(is_secret_field))
}

/// Returns the segments of a pointer without list indices.
fn field_path(pointer: &str) -> Vec<String> {
    steps(pointer)
        .filter(|step| step.parse::<usize>().is_err())
        .collect()
}

fn each_scalar(json: &mut Json, pointer: &str, visit: &mut dyn FnMut(&str, &mut Json)) {
    match json {
        Json::Null => {}
        Json::Array(items) => items
            .iter_mut()
            .for_each(|item| each_scalar(item, pointer, visit)),
        Json::Object(fields) => {
            for (name, value) in fields {
                each_scalar(value, &join(pointer, name), visit);
            }
        }
        _ => visit(pointer, json),
    }
}
