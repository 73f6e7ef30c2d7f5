//! Translates a wrangler file's `hyperdrive` bindings. Each binding reads its database URL from the
//! secret of the same name.

use super::file::WranglerFile;
use super::variables::Variables;
use super::worker::Worker;
use dgate_js::DatabaseUrl;
use dgate_model::resource::NetPermission;
use serde_json::{Map, Value as Json, json};

/// The prefix of wrangler's per-binding environment variable that overrides
/// `localConnectionString`.
const LOCAL_VARIABLE: &str = "CLOUDFLARE_HYPERDRIVE_LOCAL_CONNECTION_STRING_";

/// Stores each binding's local database URL in `variables`. The process environment takes
/// precedence, then an existing variable, then `localConnectionString`. Returns the
/// `permissions.net` entries for the databases.
pub(super) fn add_local_urls(worker: &mut Worker, variables: &mut Variables) -> Vec<String> {
    let mut permissions = Vec::new();
    for (at, database) in worker.file.settings.hyperdrive.iter().enumerate() {
        let name = &database.binding;
        let from_shell = std::env::var(format!("{LOCAL_VARIABLE}{name}")).ok();
        let url = from_shell
            .or_else(|| variables.remove(name))
            .or_else(|| database.local_connection_string.clone());
        let url = url.unwrap_or_default();
        let problem = match url.parse::<DatabaseUrl>() {
            Ok(parsed) => {
                permissions.push(parsed.permission());
                variables.insert(name.clone(), url);
                continue;
            }
            Err(_) if url.is_empty() => "it has no `localConnectionString`".to_owned(),
            Err(error) => format!("its connection string {error}"),
        };
        variables.remove(name);
        let detail = format!("`env.{name}` throws, because {problem}");
        let warning = worker.file.warning(&format!("/hyperdrive/{at}"), detail);
        worker.warnings.push(warning);
    }
    permissions
}

/// Converts the matching secrets in `env` to Hyperdrive bindings. Returns the bindings that have no
/// secret; they are marked as unsupported, so the Worker still starts.
pub(super) fn bind(file: &WranglerFile, env: &mut Map<String, Json>) -> Vec<String> {
    let mut without_url = Vec::new();
    for database in &file.settings.hyperdrive {
        let name = &database.binding;
        let bound = env.get(name).unwrap_or(&Json::Null);
        let binding = match bound.get("secret").or(bound.get("hyperdrive")) {
            Some(secret) => json!({"hyperdrive": secret}),
            None => {
                without_url.push(name.clone());
                json!({"unsupported": "Hyperdrive without the URL of a database"})
            }
        };
        env.insert(name.clone(), binding);
    }
    without_url
}

/// Warns if the stored `permissions.net` is stricter than `dgate dev`, which allows the Worker's
/// databases and all public hosts.
pub(super) fn permission_warnings(
    file: &WranglerFile,
    secrets: &Variables,
    net: &Json,
) -> Vec<String> {
    let strings = net
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Json::as_str);
    let entries: Vec<NetPermission> = strings.filter_map(|text| text.parse().ok()).collect();
    let databases = &file.settings.hyperdrive;
    let mut warnings = Vec::new();
    for database in databases {
        if let Some(url) = secrets.get(&database.binding)
            && let Ok(url) = url.parse::<DatabaseUrl>()
            && !entries.iter().any(|entry| url.is_listed_in(entry))
        {
            let address = url.permission();
            warnings.push(format!(
                "note: `permissions.net` of the module does not list the database of `env.{}`: if its address is private, add \"{address}\", and \"*\" to keep access to public hosts",
                database.binding
            ));
        }
    }
    if !databases.is_empty() && net.is_array() && !entries.iter().any(NetPermission::is_only_public)
    {
        warnings.push("note: the Worker can reach only the hosts in `permissions.net`: add \"*\" for all public hosts".to_owned());
    }
    warnings
}
