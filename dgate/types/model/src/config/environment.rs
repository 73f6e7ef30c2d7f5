//! Environment variable substitution in configuration files and bundles, including values read from
//! `DGATE_…_FILE`.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value as Json;

use super::expression::{Expansion, is_single_expression};
use super::variable_file::VariableFileError;
use super::{credentials, openapi};
use crate::input::diagnostic::{Diagnostic, join, steps};
use crate::input::{Node, Value, text};

/// The prefix of DGate's environment variables.
pub(super) const PREFIX: &str = "DGATE_";

/// The suffix of a variable that points to a file containing another variable's value.
pub(super) const FILE_SUFFIX: &str = "_FILE";

/// Environment variables by name.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, String>,
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Environment {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(variables: I) -> Self {
        let variables = variables
            .into_iter()
            .map(|(k, v)| (k.into(), v.into()))
            .collect();
        Self { variables }
    }
}

impl Environment {
    /// The environment of this process, without variables that are not valid UTF-8.
    pub fn from_env() -> Self {
        std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect()
    }

    /// The value of a variable, if it is set.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let variables = self.variables.iter();
        variables.map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the value of `DGATE_NAME`, or the contents of the file at `DGATE_NAME_FILE` without
    /// trailing newlines.
    ///
    /// # Errors
    /// Fails if both are set, or the file is unreadable or empty.
    pub fn value(&self, name: &str) -> Result<Option<String>, VariableFileError> {
        let Some(path) = self.value_file_path(name) else {
            return Ok(self.get(name).map(str::to_owned));
        };
        let name = name.to_owned();
        if self.get(&name).is_some_and(|value| !value.is_empty()) {
            return Err(VariableFileError::BothSet { name });
        }
        dgate_core::content::keep_private(path);
        match text::read(Path::new(path)) {
            Err(cause) => Err(VariableFileError::Unreadable { name, cause }),
            Ok(text) if text.trim().is_empty() => Err(VariableFileError::Empty { name }),
            Ok(text) => Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned())),
        }
    }

    /// Whether a variable has a value, directly or in a file.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !value.is_empty())
            || self.value_file_path(name).is_some()
    }

    fn value_file_path(&self, name: &str) -> Option<&str> {
        if !name.starts_with(PREFIX) {
            return None;
        }
        self.get(&format!("{name}{FILE_SUFFIX}"))
            .filter(|path| !path.is_empty())
    }

    /// Returns a copy without the `_FILE` variables that point to a pipe, which can only be read
    /// once.
    pub(super) fn without_pipes(&self) -> Self {
        let is_pipe = |path| Path::new(path).metadata().is_ok_and(|file| !file.is_file());
        let is_rereadable =
            |&(name, value): &(&str, _)| !(name.ends_with(FILE_SUFFIX) && is_pipe(value));
        self.iter().filter(is_rereadable).collect()
    }

    /// Returns whether a substitution used a value from a `_FILE` variable.
    pub(super) fn reads_file(&self, usage: &VariableUse) -> bool {
        let mut names = usage.values.iter().map(|(name, _)| name);
        names.any(|name| self.value_file_path(name).is_some())
    }

    /// Replaces the variables in all strings of a tree, as docker compose does: `${VAR}`,
    /// `${VAR:-default}`, `${VAR:?error}` and `${VAR:+text}`. `$${` is an escaped `${`. The value
    /// of `${DGATE_NAME}` can also be in the file that `DGATE_NAME_FILE` names.
    ///
    /// With the colon, an empty variable counts as not set. Other forms stay unchanged, and so does
    /// the source of modules, where `${…}` is JavaScript, and an OpenAPI document.
    ///
    /// # Errors
    /// Variables that are not set and have no default, with their positions.
    pub fn substitute(&self, node: &mut Node) -> Vec<Diagnostic> {
        let mut report = SubstitutionReport::default();
        self.substitute_at(node, "", &mut report);
        report.errors
    }

    /// Like [`Self::substitute`], for the part of a file at `pointer`.
    pub(super) fn substitute_at(
        &self,
        node: &mut Node,
        pointer: &str,
        report: &mut SubstitutionReport,
    ) {
        match &mut node.value {
            Value::String(text) if text.contains("${") && !is_module_source(pointer) => {
                let template = text.clone();
                let mut expansion = Expansion::default();
                let diagnostic = |detail| Diagnostic::new(pointer, node.span, detail);
                match expansion.expand(&template, &|name| self.value(name)) {
                    Ok(expanded) => *text = expanded,
                    Err(error) => report
                        .errors
                        .push(diagnostic(error.detail).with_kind(error.kind)),
                }
                report.warnings.extend(expansion.warning.map(diagnostic));
                if !expansion.values.is_empty() {
                    report.uses.push(VariableUse {
                        expanded: (*text != template).then(|| text.clone()),
                        pointer: pointer.to_owned(),
                        template,
                        values: expansion.values,
                        missing: expansion.missing,
                    });
                }
            }
            Value::List(items) => {
                for (i, item) in items.iter_mut().enumerate() {
                    let pointer = join(pointer, &i.to_string());
                    openapi::without_document(item, &pointer, |item| {
                        self.substitute_at(item, &pointer, report)
                    });
                }
            }
            Value::Map(entries) => {
                for (key, value) in entries {
                    self.substitute_at(value, &join(pointer, &key.text), report);
                }
            }
            _ => {}
        }
        if let Some(detail) = node
            .as_str()
            .and_then(|text| credentials::warning_at(pointer, text))
        {
            report
                .warnings
                .push(Diagnostic::new(pointer, node.span, detail));
        }
    }

    /// Expands the variables in a string, or returns `None` if a required one is unavailable.
    pub(super) fn expanded(&self, text: &str) -> Option<String> {
        Expansion::default()
            .expand(text, &|name| self.value(name))
            .ok()
    }
}

/// The diagnostics and variable uses collected during substitution.
#[derive(Debug, Default)]
pub(super) struct SubstitutionReport {
    pub(super) errors: Vec<Diagnostic>,
    /// Warnings about unrecognized `${…}` syntax and suspicious credentials.
    pub(super) warnings: Vec<Diagnostic>,
    pub(super) uses: Vec<VariableUse>,
}

impl SubstitutionReport {
    /// Returns the pointers of values that consist of a single variable.
    pub(super) fn whole_value_pointers(&self) -> Vec<String> {
        self.uses
            .iter()
            .filter(|usage| is_single_expression(&usage.template))
            .map(|usage| usage.pointer.clone())
            .collect()
    }
}

/// A string that contains variables.
#[derive(Debug)]
pub(super) struct VariableUse {
    pub(super) pointer: String,
    /// The string before substitution, such as `http://${HOST}`.
    pub(super) template: String,
    /// The string after substitution, or `None` if it failed or changed nothing.
    pub(super) expanded: Option<String>,
    /// The name and value of each variable.
    pub(super) values: Vec<(String, String)>,
    /// The first unset or empty variable that has no default.
    pub(super) missing: Option<String>,
}

/// Escapes `${` as `$${` in all strings of a bundle that [`Environment::substitute`] would change,
/// so that it returns the original text.
pub fn escape_variables(bundle: &mut Json) {
    escape_at(bundle, "");
}

fn escape_at(json: &mut Json, pointer: &str) {
    match json {
        Json::String(text) => escape_text(text, pointer),
        Json::Array(items) => {
            for (i, item) in items.iter_mut().enumerate() {
                let pointer = join(pointer, &i.to_string());
                let mut document = None;
                if openapi::is_entry(item["name"].as_str(), &pointer) {
                    document = item.pointer_mut("/config/document").map(Json::take);
                }
                escape_at(item, &pointer);
                if let Some(document) = document {
                    item["config"]["document"] = document;
                }
            }
        }
        Json::Object(fields) => {
            for (name, value) in fields {
                escape_at(value, &join(pointer, name));
            }
        }
        _ => {}
    }
}

/// Like [`escape_variables`], for the part of a file at `pointer`.
pub(super) fn escape_node(node: &mut Node, pointer: &str) {
    match &mut node.value {
        Value::String(text) => escape_text(text, pointer),
        Value::List(items) => {
            for (i, item) in items.iter_mut().enumerate() {
                let pointer = join(pointer, &i.to_string());
                openapi::without_document(item, &pointer, |item| escape_node(item, &pointer));
            }
        }
        Value::Map(entries) => {
            for (key, value) in entries {
                escape_node(value, &join(pointer, &key.text));
            }
        }
        _ => {}
    }
}

fn escape_text(text: &mut String, pointer: &str) {
    if !text.contains("${") || is_module_source(pointer) {
        return;
    }
    // `${secret:NAME}` needs no escape.
    let mut expansion = Expansion::default();
    let expanded_text = expansion.expand(text, &|_| Ok(None));
    if expanded_text.as_ref() != Ok(text) || expansion.warning.is_some() {
        *text = text.replace("${", "$${");
    }
}

/// Returns whether a variable is a Kubernetes service link. A Service named `dgate-admin` produces
/// `DGATE_ADMIN_PORT`, `DGATE_ADMIN_SERVICE_HOST`, `DGATE_ADMIN_PORT_80_TCP_ADDR` and others.
pub(super) fn is_service_link(name: &str, value: &str) -> bool {
    let is_protocol = |word: &str| ["TCP", "UDP", "SCTP"].contains(&&*word.to_uppercase());
    let words: Vec<&str> = name.split('_').collect();
    let describes_port = |window: &[&str]| {
        window[0] == "PORT" && window[1].parse::<u16>().is_ok() && is_protocol(window[2])
    };
    let scheme = value.split_once("://").map(|(scheme, _)| scheme);
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT") && scheme.is_some_and(is_protocol)
        || words.windows(3).any(describes_port)
}

/// Whether this is `/modules/N/source` of a bundle, alone or under the `resources` of a file.
fn is_module_source(pointer: &str) -> bool {
    let path: Vec<String> = steps(pointer.strip_prefix("/resources").unwrap_or(pointer)).collect();
    matches!(path.as_slice(), [kind, _, field] if kind == "modules" && field == "source")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn escaped_variables_are_restored() {
        let original = serde_json::json!({
            "documents": [{"data": ["${HOME}", "a $${B:-c} ${d} $", "${secret:x}", "$$${A}", {"${": "x"}]}],
            "modules": [{"source": "`${x}`"}],
        });
        let mut escaped = original.clone();
        escape_variables(&mut escaped);
        assert_eq!(escaped["documents"][0]["data"][0], "$${HOME}");
        assert_eq!(escaped["documents"][0]["data"][2], "${secret:x}");
        let mut node = Node::from_json(&escaped);
        assert!(Environment::default().substitute(&mut node).is_empty());
        assert_eq!(node.to_json(), original);
    }

    #[test]
    fn replaces_variables_in_strings() {
        let env: Environment = [("A", "1"), ("EMPTY", ""), ("_b2", "x}y")]
            .into_iter()
            .collect();
        for (text, expanded) in [
            ("${A}", Ok("1")),
            ("http://${A}:${A}/", Ok("http://1:1/")),
            ("${NO:-fallback}", Ok("fallback")),
            ("${A:-fallback}", Ok("1")),
            ("${EMPTY}", Ok("")),
            ("${EMPTY:-full}", Ok("full")),
            ("${NO:-}", Ok("")),
            ("${NO:-a:-b}", Ok("a:-b")),
            ("${_b2}", Ok("x}y")),
            ("$${A}", Ok("${A}")),
            ("$$${A}", Ok("$${A}")),
            ("$A $ {A} $", Ok("$A $ {A} $")),
            ("${}", Ok("${}")),
            ("${a.b} ${A", Ok("${a.b} ${A")),
            ("${1A}", Ok("${1A}")),
            ("é${A}é", Ok("é1é")),
            ("${NO}", Err("`NO` is not set")),
        ] {
            let mut node = Node::from_json(&json!({ "k": [text] }));
            let errors = env.substitute(&mut node);
            match expanded {
                Ok(expanded) => {
                    assert!(errors.is_empty(), "{text} {errors:?}");
                    assert_eq!(node.to_json(), json!({ "k": [expanded] }), "{text}");
                }
                Err(part) => {
                    assert_eq!(errors[0].pointer, "/k/0");
                    assert!(errors[0].detail.contains(part), "{errors:?}");
                }
            }
        }
    }

    #[test]
    fn keeps_module_sources_unchanged() {
        let tree = json!({ "modules": [{ "source": "`${name}`" }] });
        for tree in [json!({ "resources": tree }), tree] {
            let mut node = Node::from_json(&tree);
            assert!(Environment::default().substitute(&mut node).is_empty());
            assert_eq!(node.to_json(), tree);
        }
        let mut node = Node::from_json(&json!({ "modules": [{ "name": "${name}" }] }));
        assert_eq!(Environment::default().substitute(&mut node).len(), 1);
    }
}
