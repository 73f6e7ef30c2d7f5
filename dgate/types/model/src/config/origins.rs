//! Records where the settings of a loaded configuration came from: the file, environment variables
//! or flags.

use super::redact::redact;
use super::{Config, overrides};
use crate::input::{Diagnostic, Node, Value, steps};
use serde_json::Value as Json;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The inputs of a configuration. It is empty for a configuration that was built in code. Settings
/// are identified by their JSON pointers.
#[derive(Clone, Default)]
pub struct Origins {
    /// All explicit settings, including secrets, after variables and flags were applied.
    pub(super) explicit: Json,
    pub(super) file: Option<FileVersion>,
    /// The defaults that flags provide, and the default storage.
    pub(super) flag_defaults: Vec<(String, Json)>,
    /// The settings that use one of those defaults.
    pub(super) from_flags: Vec<String>,
    /// Each `DGATE_…` override with its variable name, in the order in which they apply.
    pub(super) overrides: Vec<(String, String)>,
    /// Each use of `${NAME}` in the file, with its variable name.
    pub(super) substitutions: Vec<(String, String)>,
    /// The values that `DGATE_…_FILE` variables provide. They are treated as secrets.
    pub(super) from_secret_files: BTreeSet<String>,
}

impl fmt::Debug for Origins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Origins").finish_non_exhaustive()
    }
}

/// Two configurations with the same values are equal, wherever the values came from.
impl PartialEq for Origins {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Origins {
    /// All explicit settings, including secrets.
    pub fn explicit(&self) -> Node {
        Node::from_json(&self.explicit)
    }

    /// The configuration that the same flags and overrides produce with another file. `${NAME}` is
    /// not expanded, because the caller could otherwise read this process's environment.
    pub(super) fn apply_to(&self, mut tree: Node) -> Result<Config, Vec<Diagnostic>> {
        apply_defaults(&mut tree, &self.flag_defaults);
        for (pointer, _) in &self.overrides {
            if overrides::is_for_disabled_storage(&tree, pointer) {
                continue;
            }
            let Some(value) = self.explicit.pointer(pointer) else {
                continue;
            };
            let path: Vec<_> = steps(pointer).collect();
            if let Err(detail) = overrides::set(&mut tree, &path, Node::from_json(value)) {
                return Err(vec![tree.diagnose(pointer, detail)]);
            }
        }
        let mut config = Config::from_node(&tree).map_err(|mut errors| {
            let overridden = self.overrides.iter().map(|(pointer, _)| pointer.clone());
            redact(&mut errors, &tree, &overridden.collect());
            errors
        })?;
        config.origins = Self {
            explicit: without_resources(&tree),
            ..self.clone()
        };
        Ok(config)
    }
}

/// Sets the defaults that a file leaves unset, and returns their pointers.
pub(super) fn apply_defaults(tree: &mut Node, defaults: &[(String, Json)]) -> Vec<String> {
    let mut applied = Vec::new();
    for (pointer, value) in defaults {
        let is_missing = tree
            .at(pointer)
            .is_none_or(|node| node.value == Value::Null);
        if is_missing && matches!(tree.value, Value::Map(_)) {
            let path: Vec<_> = pointer.split('/').skip(1).collect();
            tree.set(&path, Node::from_json(value));
            applied.push(pointer.clone());
        }
    }
    applied
}

/// The settings in a configuration file.
pub(super) fn without_resources(tree: &Node) -> Json {
    let Value::Map(sections) = &tree.value else {
        return Json::Null;
    };
    let settings = sections.iter().filter(|(key, _)| key.text != "resources");
    Json::Object(
        settings
            .map(|(key, node)| (key.text.clone(), node.to_json()))
            .collect(),
    )
}

/// The version of a configuration file that was loaded.
#[derive(Clone)]
pub(super) struct FileVersion {
    pub(super) path: PathBuf,
    /// `None` for a pipe, which cannot be read again.
    modified: Option<SystemTime>,
    digest: Vec<u8>,
}

impl FileVersion {
    /// `modified` must be taken before `content` is read, so that a concurrent edit is not missed.
    pub(super) fn new(path: &Path, modified: Option<SystemTime>, content: &[u8]) -> Self {
        Self {
            path: std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
            modified,
            digest: Sha256::digest(content).to_vec(),
        }
    }

    /// Returns whether the file was edited or deleted. Performs blocking I/O.
    pub(super) fn is_outdated(&self) -> bool {
        if self.modified.is_none() {
            return false;
        }
        match modification_time(&self.path) {
            None => true,
            modified if modified == self.modified => false,
            Some(_) => {
                let content = crate::input::text::read_bytes(&self.path).unwrap_or_default();
                Sha256::digest(content)[..] != self.digest[..]
            }
        }
    }
}

/// When a regular file was last written.
pub(super) fn modification_time(path: &Path) -> Option<SystemTime> {
    path.metadata()
        .ok()
        .filter(|file| file.is_file())?
        .modified()
        .ok()
}
