//! The effective server settings: everything in the configuration except `resources`.
//!
//! [`ServerSettings`] flattens a [`Config`] into named values, each with its source.
//! `dgate settings`, `status`, `diff`, backups and reloads all use this one list.

mod flatten;
mod loosening;

use super::Config;
use super::origins::Origins;
use crate::input::{Diagnostic, Node};
use dgate_core::Registry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};

/// The settings and sections that are read only at startup.
const NEEDS_RESTART: [&str; 16] = [
    "node",
    "log.format",
    "storage",
    "cluster",
    "counters",
    "proxy.listen",
    "proxy.workers",
    "proxy.socket_mode",
    "proxy.tls.listen",
    "proxy.tls.self_signed",
    "proxy.tls.http3",
    "proxy.streams.listen",
    "admin.listen",
    "admin.status_listen",
    "admin.tls",
    "metrics.max_routes",
];

/// Sections that have no effect unless the gateway was started with another setting.
const PREREQUISITES: [(&str, &str); 3] = [
    ("proxy.tls", "proxy.tls.listen"),
    ("proxy.tls.acme", "storage.path"),
    ("backups", "storage.path"),
];

/// The settings and sections that decide which requests are accepted, or which client IP address
/// plugins see.
const ACCESS_CONTROL: [&str; 8] = [
    "proxy.plugins",
    "proxy.trusted_proxies",
    "proxy.client_ip_headers",
    "proxy.proxy_protocol",
    "proxy.strict_requests",
    "admin.auth",
    "admin.allow",
    "admin.watch_only",
];

/// Where the value of a setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Source {
    Default,
    File,
    Environment,
    Flag,
    Code,
}

/// One server setting.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct Setting {
    /// The path in the configuration file, such as `proxy.listen`.
    pub name: String,
    /// The value in effect. Secrets are replaced with `<hidden>`.
    pub value: Json,
    /// Where the value comes from. `code` is the application that embeds the gateway.
    pub source: Source,
    /// The environment variables that provide all or part of the value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub variables: Vec<String>,
    /// The value including its secrets, for comparisons. It never leaves the process.
    #[serde(skip)]
    unredacted: Json,
}

/// The effective server settings of one node.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ServerSettings {
    /// The path of the configuration file, if there is one.
    pub file: Option<String>,
    /// The flags of `dgate serve` with their values, except `--config`.
    pub flags: BTreeMap<String, String>,
    /// The settings, sorted by name.
    pub items: Vec<Setting>,
    /// The settings and sections whose reloaded values take effect at the next restart.
    pub pending_restart: Vec<String>,
    /// The sections that this process does not take from its configuration.
    #[serde(skip)]
    excluded_sections: Vec<&'static str>,
    #[serde(skip)]
    origins: Origins,
}

/// A setting that differs between two lists. A side is `None` if it does not contain the setting.
pub struct Difference<'a> {
    pub name: &'a str,
    pub before: Option<&'a Setting>,
    pub after: Option<&'a Setting>,
}

impl Difference<'_> {
    /// Whether the values differ in more than their secrets.
    pub fn is_visible(&self) -> bool {
        enabled_value(self.before) != enabled_value(self.after)
    }

    /// Whether the setting can change who is allowed to use a route or the Admin API.
    pub fn affects_access(&self) -> bool {
        ACCESS_CONTROL
            .iter()
            .any(|section| is_within(self.name, section))
    }

    fn changes_secret(&self) -> bool {
        let both = self.before.zip(self.after);
        both.is_some_and(|(before, after)| before.unredacted != after.unredacted)
    }
}

/// The value of a setting, unless it means the same as leaving the setting out.
fn enabled_value(setting: Option<&Setting>) -> Option<&Json> {
    match &setting?.value {
        Json::Null | Json::Bool(false) => None,
        Json::Array(items) if items.is_empty() => None,
        value => Some(value),
    }
}

/// Whether `name` is the given section or one of its settings.
pub fn is_within(name: &str, section: &str) -> bool {
    name.strip_prefix(section)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

impl ServerSettings {
    /// The field of a reload preview's request body that contains the file's settings.
    pub const FIELD: &str = "x-settings";

    /// Lists the settings of a configuration. The plugin schemas identify the secrets in
    /// `proxy.plugins`.
    pub fn new(config: &Config, plugins: &Registry) -> Self {
        let file = config.origins.file.as_ref();
        Self {
            file: file.map(|file| file.path.display().to_string()),
            items: flatten::flatten(config, plugins),
            origins: config.origins.clone(),
            ..Self::default()
        }
    }

    /// Leaves out a section that this process does not take from its configuration, now and after
    /// reloads.
    pub fn exclude(&mut self, section: &'static str) {
        self.items.retain(|item| !is_within(&item.name, section));
        self.excluded_sections.push(section);
    }

    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.items.iter().find(|item| item.name == name)
    }

    /// Whether changes are stored on disk.
    pub fn has_storage(&self) -> bool {
        self.get("storage.path").is_some()
    }

    /// Returns whether the configuration file was edited or deleted after it was loaded. Performs
    /// blocking I/O.
    pub fn has_file_changed(&self) -> bool {
        self.origins
            .file
            .as_ref()
            .is_some_and(|file| file.is_outdated())
    }

    /// The command that starts a gateway with these flags.
    pub fn command(&self) -> String {
        let mut command = "dgate serve".to_owned();
        for (flag, value) in &self.flags {
            let quote = if value.contains(['*', '[', '?', '&', ' ']) {
                "'"
            } else {
                ""
            };
            command += format!(" {flag} {quote}{value}{quote}").trim_end();
        }
        command
    }

    /// The configuration that this process would load from a file with these settings, given its
    /// flags and overrides.
    ///
    /// # Errors
    /// The result is not a valid configuration.
    pub fn preview(&self, file: Node) -> Result<Config, Vec<Diagnostic>> {
        self.origins.apply_to(file)
    }

    /// The settings that differ in `after`, sorted by name.
    pub fn differences<'a>(&'a self, after: &'a Self) -> Vec<Difference<'a>> {
        let all = self.items.iter().chain(&after.items);
        let names: BTreeSet<&str> = all.map(|item| item.name.as_str()).collect();
        names
            .into_iter()
            .filter(|name| !self.is_excluded(name))
            .map(|name| Difference {
                name,
                before: self.get(name),
                after: after.get(name),
            })
            .filter(|difference| difference.is_visible() || difference.changes_secret())
            .collect()
    }

    fn is_excluded(&self, name: &str) -> bool {
        self.excluded_sections
            .iter()
            .any(|section| is_within(name, section))
    }

    /// If a reload cannot apply this setting, returns the setting or section that needs the
    /// restart.
    pub fn restart_reason(&self, name: &str) -> Option<&'static str> {
        // A running node reloads its certificates.
        if is_within(name, "cluster.tls") && self.get("cluster.listen").is_some() {
            return None;
        }
        let inactive = PREREQUISITES
            .into_iter()
            .filter(|(_, needed)| self.get(needed).is_none());
        let mut sections = NEEDS_RESTART
            .into_iter()
            .chain(inactive.map(|(section, _)| section));
        sections.find(|section| is_within(name, section))
    }

    /// The settings in effect after `loaded` was reloaded. Settings that need a restart keep their
    /// values.
    #[must_use]
    pub fn after_reload(&self, mut loaded: Self) -> Self {
        let differences = self.differences(&loaded);
        let reasons = differences
            .iter()
            .filter_map(|difference| self.restart_reason(difference.name));
        let pending: BTreeSet<&'static str> = reasons.collect();
        let is_pending = |item: &Setting| {
            self.restart_reason(&item.name)
                .is_some_and(|reason| pending.contains(reason))
        };
        loaded
            .items
            .retain(|item| !is_pending(item) && !self.is_excluded(&item.name));
        loaded
            .items
            .extend(self.items.iter().filter(|item| is_pending(item)).cloned());
        loaded.items.sort_by(|a, b| a.name.cmp(&b.name));
        Self {
            flags: self.flags.clone(),
            pending_restart: pending.into_iter().map(str::to_owned).collect(),
            excluded_sections: self.excluded_sections.clone(),
            ..loaded
        }
    }
}
