//! Lists the configuration fields of built-in plugins that contain file paths.
//!
//! Plugins normally declare their paths with `Setup::path`, so a new plugin needs no entry here.
//! Two callers cannot use that mechanism: the ledger, because all releases must reject the same
//! entries in a cluster log, and the controller, because it does not link any plugins.

use serde_json::Value as Json;

/// A file or directory that a plugin's configuration refers to.
pub struct PluginFile<'c> {
    /// A description of the field and its plugin, for error messages.
    pub field: &'static str,
    pub path: &'c str,
}

/// Returns the paths in the configuration of the named plugin.
pub fn referenced_by<'c>(plugin: &str, config: &'c Json) -> Vec<PluginFile<'c>> {
    let (field, values): (_, Vec<&Json>) = match plugin {
        "files" => ("`root` of plugin `files`", vec![&config["root"]]),
        "basic-auth" => (
            "`users_file` of plugin `basic-auth`",
            vec![&config["users_file"]],
        ),
        "error-pages" => {
            let pages = config["pages"].as_object().into_iter().flatten();
            let files = pages.map(|(_, page)| &page["file"]);
            ("`file` of plugin `error-pages`", files.collect())
        }
        _ => return Vec::new(),
    };
    let paths = values.into_iter().filter_map(Json::as_str);
    paths.map(|path| PluginFile { field, path }).collect()
}
