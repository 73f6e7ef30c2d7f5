//! The TypeScript plugins whose source is part of the binary.
//!
//! Each one runs as an ordinary module with `package: dgate/NAME`. The stored module contains its
//! permissions but no source, so an upgrade of the binary upgrades the plugin. An unused plugin is
//! never parsed or compiled.
//!
//! The sources and manifests in the crate's `shipped` folder are symbolic links to `plugins/js`, so
//! that `cargo package` includes them.
//!
//! - `declare` adds what a plugin declares to a module, or to the resources of a file.
//! - `copies` recognizes unedited copies from `dgate module new --template`.

pub mod copies;
mod declare;

pub(crate) use declare::add_declared_fields;
pub use declare::{expand_entries, is_used_in};

use crate::input::EntryPosition;
use crate::input::validate::nearest;
use serde_json::{Value as Json, json};
use std::sync::LazyLock;

/// The prefix that distinguishes a shipped plugin from an npm package and from a native plugin.
pub const PREFIX: &str = "dgate/";

/// A plugin whose source is part of the binary.
pub struct ShippedPlugin {
    /// The name without [`PREFIX`], which is also the default name of its module.
    pub name: &'static str,
    pub source: &'static str,
    /// The plugin's `plugin.json`, with the module's fields, its collections, its cookies and its
    /// requirements.
    manifest: &'static str,
}

macro_rules! plugins {
    ($($name:literal),* $(,)?) => {
        &[$(ShippedPlugin {
            name: $name,
            source: include_str!(concat!("../../shipped/", $name, ".ts")),
            manifest: include_str!(concat!("../../shipped/", $name, ".json")),
        }),*]
    };
}

pub(crate) const RELAY: &str = "dgate/webhook-relay";

/// A collection that only [`SCHEDULED_RELAY`] has.
pub(crate) const RELAY_DEAD_LETTERS: &str = "webhook-relay-dead";

/// The relay of release 4.0, which runs until its namespace is migrated.
pub(crate) const SCHEDULED_RELAY: ShippedPlugin = ShippedPlugin {
    name: "webhook-relay",
    source: include_str!("../../shipped/webhook-relay-4.0.ts"),
    manifest: include_str!("../../shipped/webhook-relay-4.0.json"),
};

/// All shipped plugins, sorted by name.
pub const PLUGINS: &[ShippedPlugin] = plugins![
    "bandwidth-limit",
    "challenge",
    "country-restriction",
    "crowdsec",
    "http-log",
    "ip-ban",
    "mcp-access",
    "models",
    "oauth2-client-credentials",
    "oauth2-introspection",
    "upstream-jwt",
    "webhook-relay",
    "websocket-limit",
];

/// The hooks and the `configSchema` of each plugin, so that listing the plugins and joining a
/// cluster need no JavaScript engine. A test generates the file from the running plugins.
static INTERFACES: LazyLock<Json> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../shipped/interfaces.json")).unwrap_or_default()
});

/// Whether the expiring documents of a collection are a plugin's *working data*, such as bans.
/// Working data is deleted with its collection, is not exported, and does not stop a restore.
///
/// All nodes of a cluster must agree on these names, so the manifests do not declare them.
pub fn has_working_data(collection: &str) -> bool {
    matches!(collection, "crowdsec-decisions" | "ip-ban-list")
}

/// Finds a plugin by its name with [`PREFIX`].
pub fn find(package: &str) -> Option<&'static ShippedPlugin> {
    let name = package.strip_prefix(PREFIX)?;
    PLUGINS.iter().find(|plugin| plugin.name == name)
}

/// Finds the plugin that a user probably means by a name, with or without a prefix.
pub fn suggest(name: &str) -> Option<&'static ShippedPlugin> {
    let name = name.rsplit('/').next()?;
    let closest = nearest(name, PLUGINS.iter().map(|plugin| plugin.name))?;
    PLUGINS.iter().find(|plugin| plugin.name == closest)
}

/// The plugins that need npm packages. Each is the package `@dgate/NAME`, which is a file of each
/// release. No registry has them, so no message may suggest installing them by name.
const RELEASE_PACKAGES: [&str; 2] = ["developer-portal", "model-prices"];

/// Tells the user how to install `specifier`, if it names one of DGate's own npm packages.
pub fn install_hint(specifier: &str) -> Option<String> {
    let unscoped = specifier.strip_prefix("@dgate/").unwrap_or(specifier);
    let name = unscoped.strip_suffix("/keys").unwrap_or(unscoped);
    RELEASE_PACKAGES.contains(&name).then(|| {
        format!(
            "install `@dgate/{name}` from DGate's release file, with `npm install ./dgate-{name}-{}.tgz`",
            env!("CARGO_PKG_VERSION")
        )
    })
}

/// The error for a `package` with [`PREFIX`] that this version lacks.
pub fn unknown_plugin_error(package: &str) -> String {
    let hint = match suggest(package) {
        Some(plugin) => format!("did you mean `{}`?", plugin.package()),
        None => "`dgate list plugins` lists those of this version".to_owned(),
    };
    format!("unknown shipped plugin `{package}`: {hint}")
}

impl ShippedPlugin {
    /// The value of a module's `package` field.
    pub fn package(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }

    /// The JSON Schema of an entry's `config`.
    pub fn schema(&self) -> &'static Json {
        &INTERFACES[self.name]["schema"]
    }

    /// Whether the plugin calls services by name, with `ctx.next(request, { service })`.
    pub fn calls_services(&self) -> bool {
        self.manifest()["calls_services"] == true
    }

    pub fn hooks(&self) -> Vec<String> {
        let hooks = INTERFACES[self.name]["hooks"].as_array();
        let names = hooks.into_iter().flatten().filter_map(Json::as_str);
        names.map(str::to_owned).collect()
    }

    /// The value of the plugin's `position` export.
    pub fn position(&self) -> Option<&'static str> {
        INTERFACES[self.name]["position"].as_str()
    }

    /// The `position` of the entries that set none. Unlike the export `before-auth`, it allows
    /// authentication before the entry, and it can accompany the export `last`.
    pub fn entry_position(&self) -> Option<EntryPosition> {
        serde_json::from_value(self.manifest()["entry_position"].take()).ok()
    }

    /// The module that runs the plugin, without a namespace.
    pub fn module(&self) -> Json {
        let mut module = self.manifest()["module"].take();
        module["name"] = self.name.into();
        module["package"] = self.package().into();
        module
    }

    /// The error for an entry in a namespace where another module has the plugin's name.
    pub fn name_conflict_error(&self, namespace: &str) -> String {
        let name = self.name;
        let package = self.package();
        format!(
            "`{package}` needs the module name `{name}`, which another module has: write `module/{name}` to use that module, or replace its source with `dgate patch module {namespace}/{name} package={package}`"
        )
    }

    /// The collections that the plugin needs, without a namespace.
    pub fn collections(&self) -> Vec<Json> {
        match self.manifest()["collections"].take() {
            Json::Array(collections) => collections,
            _ => Vec::new(),
        }
    }

    /// The cookies that belong to the plugin, which no upstream receives.
    pub fn cookies(&self) -> Vec<String> {
        serde_json::from_value(self.manifest()["cookies"].take()).unwrap_or_default()
    }

    /// The request header in which an entry with this `config` sends the upstream a token that
    /// identifies the client. `None` if the plugin issues no such tokens.
    pub fn token_header<'a>(&self, config: &'a Json) -> Option<&'a str> {
        let manifest = self.manifest();
        let setting = manifest["token_header_setting"].as_str()?;
        config[setting].as_str()
    }

    /// Tells the user how to enable the plugin.
    pub fn usage_hint(&self) -> String {
        let package = self.package();
        format!(
            "list the shipped plugin as `{package}`, or run `dgate plugin add route NAME {package}`"
        )
    }

    /// A test checks that each manifest is valid.
    pub(crate) fn manifest(&self) -> Json {
        serde_json::from_str(self.manifest).unwrap_or_else(|_| json!({}))
    }
}
