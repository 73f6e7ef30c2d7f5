//! Reads individual settings on a best-effort basis, even if the configuration is invalid or its
//! secrets are unavailable. `dgate healthcheck` uses this to find the Admin API's address, and
//! `dgate serve` to choose the log format for a fatal error.

use super::environment::Environment;
use super::load::{ConfigError, find, parse_file, read_file};
use super::{LogFormat, misspelt, overrides};
use crate::input::{Node, Value, text};
use std::path::Path;

/// Unvalidated settings from the configuration file and the environment.
pub struct Preview {
    tree: Node,
    /// The text of the file, if one was read.
    text: Option<String>,
    env: Environment,
    /// The error from reading or parsing the file, if any.
    pub error: Option<ConfigError>,
}

impl Preview {
    /// Reads the file that `dgate serve` would use. Pipes are skipped, because they can only be
    /// read once.
    pub fn new(explicit: Option<&Path>, env: Environment) -> Self {
        let mut preview = Self {
            tree: Node::new(Value::Null),
            text: None,
            env,
            error: None,
        };
        if let Some(path) = find(explicit, &preview.env, Path::new("")) {
            preview.error = preview.read_file(&path).err();
        }
        let readable = preview.env.without_pipes();
        // Ignore errors, because each only affects its own field.
        readable.substitute(&mut preview.tree);
        overrides::apply(
            &mut preview.tree,
            overrides::overrides(&readable),
            &readable,
        );
        preview
    }

    /// Reads and parses the file, retaining its contents even after a syntax error.
    fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let is_pipe = path.metadata().is_ok_and(|file| !file.is_file());
        if is_pipe {
            return Ok(());
        }
        let bytes = read_file(path)?;
        self.text = text::decode(&bytes).ok().map(Into::into);
        self.tree = parse_file(path, &bytes)?;
        Ok(())
    }

    /// The text of the file, if it could not be parsed.
    fn unparsed_text(&self) -> Option<&str> {
        match self.error {
            Some(_) => self.text.as_deref(),
            None => None,
        }
    }

    /// The value of a field, if it is set.
    pub fn get(&self, pointer: &str) -> Option<&Node> {
        let node = self.tree.at(pointer);
        node.filter(|node| node.value != Value::Null)
    }

    /// Returns `log.format`, even if the file has a syntax error.
    pub fn log_format(&self) -> LogFormat {
        let name = self.get("/log/format").and_then(Node::as_str);
        let name = name.or_else(|| scan_log_format(self.unparsed_text()?));
        let format = name.and_then(|name| serde_json::from_value(name.into()).ok());
        format.unwrap_or_default()
    }

    /// Returns an unparsed address from the `admin` section, even if the file has a syntax error.
    pub fn admin_address(&self, field: &str) -> Option<&str> {
        match self.get(&format!("/admin/{field}")) {
            Some(node) => Some(node.as_str().unwrap_or_default()),
            None => scan_admin_address(self.unparsed_text()?, field),
        }
    }

    /// Warnings about variables that have no effect and are probably misspelt.
    pub fn misspelt_variables(&self) -> Vec<String> {
        misspelt::warnings(&self.env, self.text.as_deref().unwrap_or_default())
    }
}

/// Finds the word after the first `format` that follows `log`. This heuristic works for YAML, JSON
/// and TOML.
fn scan_log_format(text: &str) -> Option<&str> {
    let code = text.lines().filter_map(|line| line.split('#').next());
    let words = code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    words
        .filter(|word| !word.is_empty())
        .skip_while(|word| *word != "log")
        .skip_while(|word| *word != "format")
        .nth(1)
}

/// The value of the first `field` that follows `admin`, unless another section with listeners
/// begins before it.
fn scan_admin_address<'a>(text: &'a str, field: &str) -> Option<&'a str> {
    let code = text.lines().filter_map(|line| line.split('#').next());
    let words =
        code.flat_map(|line| line.split(|c: char| c.is_whitespace() || "\"'{},=".contains(c)));
    let mut words = words
        .map(|word| word.trim_end_matches(':'))
        .filter(|word| !word.is_empty())
        .skip_while(|word| word.trim_matches(['[', ']']) != "admin")
        .take_while(|word| !matches!(word.trim_matches(['[', ']']), "proxy" | "cluster"));
    words.find(|word| *word == field)?;
    words.next()
}
