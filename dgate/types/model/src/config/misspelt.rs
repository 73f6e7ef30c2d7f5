//! Detects misspelt `DGATE_` environment variables, such as `DGATE_PROXY_LISTEN`, and suggests
//! corrections.

use super::Config;
use super::environment::{Environment, FILE_SUFFIX, PREFIX, is_service_link};
use super::expression::split_name;
use super::overrides::{SECTIONS, overrides};
use crate::input::validate::{field_paths, nearest, schema_of};

/// Known variables that do not map to a configuration field, without their prefix.
const STANDALONE_VARIABLES: [&str; 2] = ["CONFIG", "ADMIN_API"];

/// Like [`STANDALONE_VARIABLES`], but for variables that also have a `_FILE` variant.
const SECRET_VARIABLES: [&str; 6] = [
    "ADMIN_AUTH",
    "ADMIN_KEY",
    "BACKUP_PASSPHRASE",
    "NOTIFY_SECRET",
    "NOTIFY_URL",
    "SECRET_KEY",
];

/// Returns a warning for each misspelt variable. `file` is the contents of the configuration file.
/// Names that resemble no known variable are ignored, because they may belong to a script.
pub(super) fn warnings(env: &Environment, file: &str) -> Vec<String> {
    let overrides = overrides(env);
    let mut warnings = Vec::new();
    for (name, value) in env.iter() {
        let upper = name.to_ascii_uppercase();
        let Some(unprefixed) = upper.strip_prefix(PREFIX) else {
            continue;
        };
        let stem = unprefixed.strip_suffix(FILE_SUFFIX).unwrap_or(unprefixed);
        let has_effect = name == upper
            && (STANDALONE_VARIABLES.contains(&unprefixed) || SECRET_VARIABLES.contains(&stem))
            || overrides.iter().any(|variable| variable.name == name)
            || is_used(name, file)
            || is_used(name.strip_suffix(FILE_SUFFIX).unwrap_or(name), file);
        if has_effect || value.is_empty() || is_service_link(name, value) {
            continue;
        }
        let section = unprefixed
            .split('_')
            .next()
            .unwrap_or_default()
            .to_lowercase();
        let advice = match suggestion(unprefixed) {
            Some(suggestion) => format!("did you mean `{PREFIX}{suggestion}`?"),
            None if unprefixed.contains("__") || SECTIONS.contains(&section.as_str()) => {
                "no setting has this name; `DGATE_PROXY__LISTEN` sets `proxy.listen`".to_owned()
            }
            None => continue,
        };
        warnings.push(format!(
            "the environment variable `{name}` is ignored: {advice}"
        ));
    }
    warnings
}

fn is_used(name: &str, file: &str) -> bool {
    let mut uses = file.split("${").skip(1);
    uses.any(|rest| split_name(rest).0 == name)
}

/// Returns the most similar known variable. The argument and the result omit the `DGATE_` prefix.
fn suggestion(name: &str) -> Option<String> {
    let fields = field_paths(&schema_of::<Config>());
    let fields = fields
        .iter()
        .filter(|path| SECTIONS.contains(&path[0].as_str()));
    let fields = fields.map(|path| path.join("__").to_uppercase());
    let known: Vec<String> = fields
        .chain(
            STANDALONE_VARIABLES
                .into_iter()
                .chain(SECRET_VARIABLES)
                .map(str::to_owned),
        )
        .collect();
    let strip_separators = |name: &str| name.replace(['_', '.', '-'], "");
    let find_ignoring_separators = |name: &str| {
        known
            .iter()
            .find(|variable| strip_separators(variable) == strip_separators(name))
    };
    let find_by_field_name = || {
        let end = format!("__{name}");
        known
            .iter()
            .filter(|variable| variable.ends_with(&end))
            .min_by_key(|variable| variable.len())
    };
    if let Some(found) = find_ignoring_separators(name).or_else(find_by_field_name) {
        return Some(found.clone());
    }
    let similar = |name: &str| nearest(name, known.iter().map(String::as_str));
    let Some(stem) = name.strip_suffix(FILE_SUFFIX) else {
        return similar(name).map(str::to_owned);
    };
    let found = find_ignoring_separators(stem).map(String::as_str);
    if found.is_none()
        && let Some(field) = similar(name)
        && field.ends_with(FILE_SUFFIX)
    {
        return Some(field.to_owned());
    }
    match found.or_else(|| similar(stem))? {
        // `DGATE_LOG_FILE` is meant as a log destination, and there is no such setting to suggest.
        "LOG" => None,
        found if STANDALONE_VARIABLES.contains(&found) => Some(found.to_owned()),
        found => Some(format!("{found}{FILE_SUFFIX}")),
    }
}
