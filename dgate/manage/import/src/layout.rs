//! Writes readable YAML for imported configurations. Values that fit on one line use flow style,
//! and long repeated plugins use anchors and aliases.

use crate::literals::VARIABLE_START;
use dgate_model::config::to_yaml;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;

const LINE_WIDTH: usize = 120;
/// Plugins with shorter JSON are repeated, which is easier to read than an alias.
const MIN_ANCHORED_BYTES: usize = 90;
/// Keeps the output well below the gateway's alias expansion limit.
const MAX_ALIASED_BYTES: usize = 200_000;
/// Longer keys require YAML's explicit `?` syntax.
const MAX_KEY_BYTES: usize = 1000;

/// The fields written first: identity, match conditions and destination. `plugins` is always last.
const FIRST_FIELDS: [&str; 15] = [
    "name",
    "root",
    "listen",
    "patterns",
    "hosts",
    "ports",
    "paths",
    "methods",
    "exact_methods",
    "headers",
    "query",
    "query_string",
    "service",
    "urls",
    "url",
];

#[derive(Default)]
pub(super) struct YamlWriter {
    pub(super) text: String,
    /// Repeated plugins, keyed by JSON. The value is the anchor name once the plugin has been
    /// written.
    repeated: BTreeMap<String, Option<String>>,
    anchors_per_plugin: BTreeMap<String, usize>,
    aliased_bytes: usize,
}

impl YamlWriter {
    /// Creates a writer. `plugins` must include every plugin that will be written.
    pub(super) fn new<'a>(plugins: impl Iterator<Item = &'a Value>) -> Self {
        let mut counts = BTreeMap::<String, usize>::new();
        // A `mock` may make its route fail closed, and users must be able to remove it from each
        // route separately.
        for plugin in plugins.filter(|plugin| plugin["name"] != "mock") {
            *counts.entry(plugin.to_string()).or_default() += 1;
        }
        counts.retain(|json, count| *count > 1 && json.len() >= MIN_ANCHORED_BYTES);
        Self {
            repeated: counts.into_keys().map(|json| (json, None)).collect(),
            ..Self::default()
        }
    }

    pub(super) fn comment(&mut self, indent: usize, comment: &str) {
        // YAML 1.1 also treats Unicode line and paragraph separators as line breaks.
        let comment = comment.replace(
            |ch: char| {
                ch.is_control() || matches!(ch, '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}')
            },
            " ",
        );
        _ = writeln!(self.text, "{:indent$}# {comment}", "");
    }

    pub(super) fn field(&mut self, indent: usize, name: &str, value: &Value) {
        let key = scalar(name);
        if key.len() > MAX_KEY_BYTES {
            _ = writeln!(self.text, "{:indent$}? {key}", "");
            return self.value(indent, ":", value);
        }
        self.value(indent, &format!("{key}:"), value);
    }

    /// Writes an item of a list.
    pub(super) fn item(&mut self, indent: usize, value: &Value) {
        let Some(json) = self.repeated_json(value) else {
            return self.value(indent, "-", value);
        };
        if let Some(Some(anchor)) = self.repeated.get(&json) {
            _ = writeln!(self.text, "{:indent$}- *{anchor}", "");
            self.aliased_bytes += json.len();
            return;
        }
        let plugin = value["name"].as_str().unwrap_or_default();
        let count = self
            .anchors_per_plugin
            .entry(plugin.to_owned())
            .or_default();
        *count += 1;
        let anchor = format!("{plugin}-{count}");
        self.value(indent, &format!("- &{anchor}"), value);
        self.repeated.insert(json, Some(anchor));
    }

    fn repeated_json(&self, plugin: &Value) -> Option<String> {
        plugin.get("config")?;
        let json = plugin.to_string();
        let has_room = self.aliased_bytes + json.len() <= MAX_ALIASED_BYTES;
        (has_room && self.repeated.contains_key(&json)).then_some(json)
    }

    /// Writes a value after `head`, which is either `key:` or a list item's dash.
    fn value(&mut self, indent: usize, head: &str, value: &Value) {
        let room = LINE_WIDTH.saturating_sub(indent + head.len() + 1);
        let mut line = Line::default();
        if self.add_to_line(value, room, &mut line).is_some() {
            _ = writeln!(self.text, "{:indent$}{head} {}", "", line.text);
            self.aliased_bytes += line.aliased_bytes;
            return;
        }
        match value {
            Value::Object(fields) if !fields.is_empty() => self.block_map(indent, head, fields),
            Value::Array(items) if !items.is_empty() => {
                _ = writeln!(self.text, "{:indent$}{head}", "");
                for item in items {
                    self.item(indent + 2, item);
                }
            }
            Value::String(text) if !text.contains('\n') => {
                _ = writeln!(self.text, "{:indent$}{head} {}", "", scalar(text));
            }
            _ => {
                for line in format!("{head} {}", to_yaml(value)).lines() {
                    let indent = if line.is_empty() { 0 } else { indent };
                    _ = writeln!(self.text, "{:indent$}{line}", "");
                }
            }
        }
    }

    fn block_map(&mut self, indent: usize, head: &str, fields: &Map<String, Value>) {
        let dash = self.text.len() + indent;
        if head != "-" {
            _ = writeln!(self.text, "{:indent$}{head}", "");
        }
        for (name, value) in in_reading_order(fields) {
            self.field(indent + 2, name, value);
        }
        // A list item's first field shares a line with the dash.
        if head == "-" {
            self.text.replace_range(dash..=dash, "-");
        }
    }

    /// Appends a value in flow style. Returns `None` if it requires block style.
    fn add_to_line(&self, value: &Value, room: usize, line: &mut Line) -> Option<()> {
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                for (index, (name, value)) in in_reading_order(fields).into_iter().enumerate() {
                    let separator = if index == 0 { "{ " } else { ", " };
                    _ = write!(line.text, "{separator}{}: ", scalar(name));
                    self.add_to_line(value, room, line)?;
                }
                line.text.push_str(" }");
            }
            Value::Array(items) if !items.is_empty() => {
                for (index, item) in items.iter().enumerate() {
                    line.text.push_str(if index == 0 { "[" } else { ", " });
                    if let Some(json) = self.repeated_json(item) {
                        _ = write!(line.text, "*{}", self.repeated.get(&json)?.as_ref()?);
                        line.aliased_bytes += json.len();
                    } else {
                        self.add_to_line(item, room, line)?;
                    }
                }
                line.text.push(']');
            }
            Value::String(text) if text.len() > room => return None,
            Value::String(text) => line.text.push_str(&scalar(text)),
            _ => line.text.push_str(to_yaml(value).trim_end()),
        }
        (line.text.len() <= room).then_some(())
    }
}

/// A partially built flow-style value, which is discarded if it becomes too long.
#[derive(Default)]
struct Line {
    text: String,
    aliased_bytes: usize,
}

fn in_reading_order(fields: &Map<String, Value>) -> Vec<(&String, &Value)> {
    let mut fields = Vec::from_iter(fields);
    fields.sort_by_key(|(name, _)| {
        let position = FIRST_FIELDS.iter().position(|first| first == name);
        (*name == "plugins", position.unwrap_or(usize::MAX))
    });
    fields
}

/// Formats a single-line string, quoted if flow style requires it.
fn scalar(text: &str) -> String {
    let has_syntax = text.contains([
        ',',
        ':',
        '?',
        '*',
        '[',
        ']',
        '{',
        '}',
        '\\',
        '~',
        VARIABLE_START,
    ]);
    if !has_syntax && to_yaml(&json!(text)).strip_suffix('\n') == Some(text) {
        return text.to_owned();
    }
    // Single quotes keep a regular expression readable.
    if text.contains(['\\', '"']) && text.chars().all(|ch| matches!(ch, ' '..='~')) {
        return format!("'{}'", text.replace('\'', "''"));
    }
    // A leading space forces `to_yaml` to use double quotes.
    to_yaml(&json!(format!(" {text}")))
        .trim_end()
        .replacen(' ', "", 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_model::config::{Format, parse};

    #[test]
    fn arbitrary_strings_round_trip() {
        let parts = [
            "a", " ", "\n", ": ", " #", "'", "\"", "\\", ",", "]", "{", "- ", "no", "1",
            "\u{2028}", "&", "\t",
        ];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..300 {
            let length = random.choice([0, 1, 2, 3, 100, 900]).unwrap();
            let text = String::from_iter((0..length).map(|_| random.choice(parts).unwrap()));
            let plugin = json!({"name": "files", "config": {&text: [text, {}, [text]]}});
            let routes = json!([{"plugins": [plugin]}, {"plugins": [plugin], "source": text}]);
            let mut writer = YamlWriter::new([&plugin, &plugin].into_iter());
            writer.field(0, "routes", &routes);
            let read = parse(&writer.text, Format::Yaml).expect(&writer.text);
            assert_eq!(read.to_json()["routes"], routes, "{}", writer.text);
        }
    }
}
