//! The options of one Traefik router, service or middleware, read from labels or a file. Keys such
//! as `basicauth.users` are case-insensitive, as in Traefik.

use crate::docker::container::Container;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Terminates each list item read from a file, because such items can contain commas.
const END_OF_ITEM: char = '\0';

/// Limits flattened option names, each of which repeats the keys of all enclosing maps.
const MAX_NAME_LENGTH: usize = 256;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Options(BTreeMap<String, String>);

/// Returns a container's routers, services or middlewares, keyed by name.
pub(super) fn section(container: &Container, section: &str) -> BTreeMap<String, Options> {
    let prefix = format!("traefik.http.{section}.");
    let mut found = BTreeMap::<_, Options>::new();
    for (label, value) in &container.labels {
        let label = label.to_ascii_lowercase();
        let Some(rest) = label.strip_prefix(&prefix) else {
            continue;
        };
        let (name, option) = rest.split_once('.').unwrap_or((rest, ""));
        found
            .entry(name.to_owned())
            .or_default()
            .0
            .insert(option.to_owned(), value.trim().to_owned());
    }
    found
}

/// The `take` methods remove the options they read, so any remaining option is unsupported.
impl Options {
    pub(super) fn from_tree(tree: &Value) -> Result<Self, String> {
        let mut options = Self::default();
        options.add_tree("", tree)?;
        Ok(options)
    }

    fn add_tree(&mut self, name: &str, tree: &Value) -> Result<(), String> {
        if name.len() > MAX_NAME_LENGTH {
            return Err(format!(
                "the name of an option is longer than {MAX_NAME_LENGTH} bytes"
            ));
        }
        let text = match tree {
            // An empty map enables a middleware, as in `compress: {}`.
            Value::Object(fields) if fields.is_empty() && !name.contains('.') => "true".to_owned(),
            Value::Object(fields) => {
                for (field, value) in fields {
                    self.add_tree(format!("{name}.{field}").trim_start_matches('.'), value)?;
                }
                return Ok(());
            }
            Value::Array(items) => items
                .iter()
                .map(|item| format!("{}{END_OF_ITEM}", scalar_text(item)))
                .collect(),
            scalar => scalar_text(scalar),
        };
        self.0.insert(name.to_ascii_lowercase(), text);
        Ok(())
    }

    /// The total size of all names and values in bytes.
    pub(super) fn size(&self) -> usize {
        self.0
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum()
    }

    pub(super) fn has_template(&self) -> bool {
        self.0.values().any(|value| value.contains("{{"))
    }

    pub(super) fn require(&mut self, name: &str) -> Result<String, String> {
        self.take(name)
            .ok_or_else(|| format!("`{name}` is missing"))
    }

    /// Removes and parses a duration. Zero is treated as unset.
    pub(super) fn take_duration(&mut self, name: &str) -> Result<Option<Duration>, String> {
        let Some(text) = self.take(name) else {
            return Ok(None);
        };
        let time = parse_duration(&text)
            .ok_or_else(|| format!("`{name}` is not a duration such as `1m30s`"))?;
        Ok((!time.is_zero()).then_some(time))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name).filter(|value| !value.is_empty())
    }

    pub(super) fn take_list(&mut self, name: &str) -> Vec<String> {
        let list = self.take(name).unwrap_or_default();
        let separator = if list.ends_with(END_OF_ITEM) {
            END_OF_ITEM
        } else {
            ','
        };
        let items = list
            .split(separator)
            .map(str::trim)
            .filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    pub(super) fn take_flag(&mut self, name: &str) -> Result<Option<bool>, String> {
        let flag = self.take(name).map(|value| parse_flag(&value).ok_or(()));
        flag.transpose()
            .map_err(|()| format!("`{name}` is neither `true` nor `false`"))
    }

    pub(super) fn take_number<N: std::str::FromStr>(
        &mut self,
        name: &str,
    ) -> Result<Option<N>, String> {
        let number = self.take(name).map(|value| value.parse());
        number
            .transpose()
            .map_err(|_| format!("`{name}` is not a valid number"))
    }

    /// Removes the options nested under `name`, and returns them without that prefix.
    pub(super) fn take_nested(&mut self, name: &str) -> Self {
        let prefix = format!("{name}.");
        let nested_options = self
            .0
            .extract_if(.., |option, _| option.starts_with(&prefix));
        Self(
            nested_options
                .map(|(option, value)| (option[prefix.len()..].to_owned(), value))
                .collect(),
        )
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(super) fn into_map(self) -> BTreeMap<String, String> {
        self.0
    }

    /// Fails if an option has not been read.
    pub(super) fn finish(&self) -> Result<(), String> {
        match self.names().next() {
            Some(name) => Err(format!(
                "`{name}` is not supported, and may restrict access"
            )),
            None => Ok(()),
        }
    }
}

pub(super) fn parse_flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

fn scalar_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.trim().to_owned(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Parses a Go duration such as `1m30s`, or a number of seconds.
fn parse_duration(text: &str) -> Option<Duration> {
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let mut seconds = 0.0;
    let mut rest = text;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = after.trim_start_matches(char::is_alphabetic);
        let unit = match after.strip_suffix(rest)? {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" => 1e-6,
            "ns" => 1e-9,
            _ => return None,
        };
        seconds += number.parse::<f64>().ok()? * unit;
    }
    Duration::try_from_secs_f64(seconds).ok()
}
