//! Reads a DNS provider's variables from `dns_hook.env` or the process environment. `NAME_FILE` may
//! point to a file that contains the value of `NAME`.

use super::catalog::ProviderSpec;
use dgate_model::config::{SecretText, text};
use std::collections::BTreeMap;
use std::path::Path;

const FILE_SUFFIX: &str = "_FILE";
/// Shorter values cannot be credentials, and redacting them would garble error messages.
const MIN_REDACTED_LEN: usize = 4;

/// Variable values, keyed by each variable's primary name.
#[derive(Debug)]
pub(super) struct Variables(BTreeMap<&'static str, SecretText>);

impl Variables {
    /// Reads the provider's variables. Errors mention variable names but never values.
    pub(super) fn read(
        entry: &ProviderSpec,
        settings: &BTreeMap<String, SecretText>,
    ) -> Result<Self, String> {
        check_names(entry, settings)?;
        let from_settings = |name: &str| Some(settings.get(name)?.reveal().to_owned());
        let from_environment = |name: &str| std::env::var(name).ok();
        let mut variables = Self(BTreeMap::new());
        variables.fill(entry, &from_settings)?;
        // Ignore the environment if the settings are complete, so that its session token is not
        // sent with an unrelated key.
        if !variables.are_complete(entry) {
            variables.fill(entry, &from_environment)?;
        }
        if !variables.are_complete(entry) {
            let sets: Vec<_> = entry.required.iter().map(|set| set.join(" and ")).collect();
            return Err(format!(
                "the DNS provider `{}` has no credentials: set {}, in the environment or in `dns_hook.env`",
                entry.name,
                sets.join(", or ")
            ));
        }
        Ok(variables)
    }

    /// Reads the variables that have no value yet.
    fn fill(
        &mut self,
        entry: &ProviderSpec,
        get: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), String> {
        for names in entry.variables {
            if !self.0.contains_key(names[0])
                && let Some(value) = first_value(names, get)?
            {
                self.0.insert(names[0], SecretText::new(value));
            }
        }
        Ok(())
    }

    fn are_complete(&self, entry: &ProviderSpec) -> bool {
        let is_complete = |set: &&[&str]| set.iter().all(|name| self.0.contains_key(name));
        entry.required.iter().any(is_complete)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.reveal()))
    }

    /// Replaces each value that occurs in `text` with its variable's name.
    pub(super) fn redact(&self, mut text: String) -> String {
        for (name, value) in self
            .iter()
            .filter(|(_, value)| value.len() >= MIN_REDACTED_LEN)
        {
            text = text.replace(value, &format!("${name}"));
        }
        text
    }
}

/// Rejects unknown variables. The error omits the name, which could be a mistyped `NAME=VALUE` that
/// contains a secret.
fn check_names(
    entry: &ProviderSpec,
    settings: &BTreeMap<String, SecretText>,
) -> Result<(), String> {
    for name in settings.keys() {
        let variable = name.strip_suffix(FILE_SUFFIX).unwrap_or(name);
        if !entry
            .variables
            .iter()
            .any(|names| names.contains(&variable))
        {
            let known: Vec<_> = entry.variables.iter().map(|names| names[0]).collect();
            return Err(format!(
                "`env` contains a variable that the DNS provider `{}` does not support: expected one of {}",
                entry.name,
                known.join(", ")
            ));
        }
    }
    Ok(())
}

/// Returns the value of the first variable in `names` that is set and not empty.
fn first_value(
    names: &[&str],
    get: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<String>, String> {
    let non_empty = |name: &str| get(name).filter(|value| !value.trim().is_empty());
    for name in names {
        if let Some(value) = non_empty(name) {
            return validate_value(name, &value).map(Some);
        }
        let file_variable = format!("{name}{FILE_SUFFIX}");
        if let Some(path) = non_empty(&file_variable) {
            // Omit the path from the error, because the variable may hold the credential itself by
            // mistake.
            let value = text::read(Path::new(&path))
                .map_err(|error| format!("cannot read the file in {file_variable}: {error}"))?;
            return validate_value(&file_variable, &value).map(Some);
        }
    }
    Ok(None)
}

/// Trims and validates a value. Files and Kubernetes secrets often end with a newline.
fn validate_value(name: &str, value: &str) -> Result<String, String> {
    let value = value.trim();
    if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!(
            "the value of {name} is invalid: expected one word of ASCII characters"
        ));
    }
    Ok(value.to_owned())
}
