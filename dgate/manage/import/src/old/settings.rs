//! Translates a DGate 1 or 2 configuration file.

use dgate_cli::translate::OldVersion;
use dgate_cli::translate::TranslationWarnings;
use dgate_cli::translate::old::{KINDS, bundle, names, unless_false};
use dgate_cli::translate::table::Rule::{Ignored, To, Unsupported, UnsupportedGuard, With};
use dgate_cli::translate::table::{Table, one_or_many, set_at_path, take, text, translate};
use serde_json::{Value, json};

const RAFT: &str = "Raft settings do not carry over: see `cluster`";
const DEPTH: &str = "X-Forwarded-For is accepted only from `proxy.trusted_proxies`; until then, allow lists see the address of the load balancer";

/// Maps each old field, by dotted path, to the rule that translates it.
#[rustfmt::skip]
const SETTINGS: &Table = &[
    ("version", Ignored), ("tags", To("node.tags")),
    ("log_level", With("log.level", level)), ("log_json", With("_json", unless_false)),
    ("log_color", Unsupported("the log has no setting for colors")),
    ("debug", Unsupported("use `log.level` and `proxy.expose_module_errors`")),
    ("node_id", Unsupported("`node.id` is a number, and only a cluster needs it")),
    ("disable_metrics", UnsupportedGuard("the Admin API always serves /metrics")),
    ("disable_default_namespace", UnsupportedGuard("the namespace `default` always exists, and gets the hosts that match no domain")),
    ("test_server", Unsupported("there is no test server: `dgate serve --demo` has an echo upstream")),
    ("cluster", Unsupported(RAFT)), ("admin.replication", Unsupported(RAFT)),
    ("storage.type", To("_storage")), ("storage.dir", To("storage.path")),
    ("proxy.host", To("_proxy.host")), ("proxy.port", To("_proxy.port")),
    ("proxy.global_headers", To("proxy.response_headers")),
    ("proxy.allow_list", To("_allow")), ("proxy.allowed_domains", To("_hosts")), ("proxy.redirect_https", To("_redirect")),
    ("proxy.init_resources", To("_resources")),
    ("proxy.enable_h2c", Ignored), ("proxy.enable_http2", Ignored),
    ("proxy.console_log_level", Unsupported("`log.level` also applies to modules")),
    ("proxy.strict_mode", Unsupported("there is no such mode")),
    ("proxy.disable_x_forwarded_headers", UnsupportedGuard("upstreams get X-Forwarded-*; the plugin `request-transform` removes headers")),
    ("proxy.x_forwarded_for_depth", UnsupportedGuard(DEPTH)), ("admin.x_forwarded_for_depth", UnsupportedGuard(DEPTH)),
    ("proxy.client_transport", To("_transport")),
    ("proxy.tls.port", To("_proxy.tls")), ("proxy.tls.auto_generate", With("proxy.tls.self_signed", unless_false)),
    ("proxy.tls.cert_file", To("proxy.tls.cert_file")), ("proxy.tls.key_file", To("proxy.tls.key_file")),
    ("admin.host", To("_admin.host")), ("admin.port", To("_admin.port")), ("admin.tls.port", To("_admin.tls")),
    ("admin.tls.cert_file", To("admin.tls.cert_file")), ("admin.tls.key_file", To("admin.tls.key_file")),
    ("admin.tls.auto_generate", UnsupportedGuard("the Admin API needs `cert_file` and `key_file` for HTTPS")),
    ("admin.allow_list", To("admin.allow")), ("admin.watch_only", With("admin.watch_only", unless_false)),
    ("admin.auth_method", With("_admin.method", names)),
    ("admin.basic_auth.users", To("_admin.basic")), ("admin.key_auth.keys", To("_admin.key")),
    ("admin.key_auth.header_name", Unsupported("clients send the key in X-DGate-Key")),
    ("admin.key_auth.query_param_name", Unsupported("clients send the key in X-DGate-Key")),
    ("admin.jwt_auth", With("_admin.jwt", |_| true.into())),
];

/// Substrings that occur only in version 2 configurations.
const VERSION_2_MARKERS: [&str; 8] = [
    "/:",
    "payloadFile\"",
    "payloadRaw\"",
    "_ms\":",
    "strip_path\":",
    "preserve_host\":",
    "tls_skip_verify\":",
    "/**\"",
];

/// Translates a file. If `old_version` is `None`, the version is detected from the contents.
pub(crate) fn file(
    old: &Value,
    old_version: Option<OldVersion>,
    notes: &mut TranslationWarnings,
) -> Result<Value, String> {
    if !old.is_object() {
        return Err("a configuration must be a map of fields".into());
    }
    let old_version = old_version.unwrap_or_else(|| detect_version(old, notes));
    let mut new = translate(old, &[SETTINGS], "", notes);
    // Fields that need more than a rename are stored under temporary names that start with `_`.
    let mut take_temporary = |name| take(&mut new, name).unwrap_or_default();
    let json = take_temporary("_json");
    let storage = take_temporary("_storage");
    let proxy = take_temporary("_proxy");
    let allow = take_temporary("_allow");
    let hosts = take_temporary("_hosts");
    let redirect = take_temporary("_redirect");
    let mut resources = take_temporary("_resources");
    let transport = take_temporary("_transport");
    let mut old_admin = take_temporary("_admin");
    new["version"] = 1.into();
    match json {
        Value::Null => {}
        Value::Bool(_) => set_at_path(&mut new, "log.format", "json".into()),
        _ => notes.add(
            "log_json",
            "left out: it is not a boolean; set `log.format`",
        ),
    }
    if storage == "memory" {
        new["storage"] = "none".into();
    } else if !storage.is_null() || !new["storage"].is_null() {
        new["storage"] = take(&mut new, "storage").unwrap_or(json!({}));
        notes.add("storage", "the old database is not read: `dgate import URL` gets its content from the running gateway");
    }

    set_at_path(
        &mut new,
        "proxy.listen",
        listen_address(&proxy["host"], "0.0.0.0", &proxy["port"], 80),
    );
    if !proxy["tls"].is_null() || !new["proxy"]["tls"].is_null() {
        set_at_path(
            &mut new,
            "proxy.tls.listen",
            listen_address(&proxy["host"], "0.0.0.0", &proxy["tls"], 443),
        );
    }
    if !allow.is_null() {
        set_at_path(
            &mut new,
            "proxy.plugins",
            json!([{"name": "ip-restriction", "config": {"allow": one_or_many(&allow)}}]),
        );
    }
    warn_about_transport(&transport, notes);
    if old_version == OldVersion::Two && old_admin["host"].is_null() {
        old_admin["host"] = "0.0.0.0".into();
    }
    translate_admin(&mut new, &old_admin, old["admin"].is_object(), notes)?;

    if !resources.is_null() && !resources.is_object() {
        return Err("proxy.init_resources must be a map of lists".into());
    }
    warn_about_unknown_kinds(&resources, notes);
    // Version 2 tried routes in database order, which was random with in-memory storage.
    if old_version == OldVersion::Two
        && storage == "file"
        && let Some(routes) = resources.get_mut("routes").and_then(Value::as_array_mut)
    {
        routes.sort_by_key(|route| text(&route["name"]));
    }
    let mut resources = bundle(&resources, old_version, one_or_many(&hosts), notes)
        .map_err(|error| error.to_string())?;
    apply_https_redirects(&mut resources, one_or_many(&redirect), notes);
    if resources != json!({}) {
        new["resources"] = resources;
    }
    warn_about_commands(&new, "", notes);
    Ok(new)
}

/// Reports the `client_transport` fields, none of which are translated.
fn warn_about_transport(transport: &Value, notes: &mut TranslationWarnings) {
    for (field, value) in transport
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| **value != false)
    {
        let at = format!("proxy.client_transport.{field}");
        match field.as_str() {
            "disable_private_ips" => notes.access(&at, "left out: services can have private addresses; `fetch` needs `permissions.net` for them"),
            "max_body_bytes" if *value != 0 => notes.access(&at, "left out: set `proxy.limits.max_body`"),
            "dns_server" => notes.add(&at, "left out: `proxy.resolvers` sets DNS servers, but only for services"),
            _ => notes.add(&at, "left out: each service has its own `timeouts` and `connections`"),
        }
    }
}

fn warn_about_unknown_kinds(resources: &Value, notes: &mut TranslationWarnings) {
    let is_known = |field: &str| {
        field == "skip_validation"
            || KINDS
                .iter()
                .any(|(kind, _)| field.strip_suffix('s') == Some(kind))
    };
    let unknown = resources
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(field, _)| !is_known(field));
    notes
        .unknown
        .extend(unknown.map(|(field, _)| format!("proxy.init_resources.{field}")));
}

fn detect_version(old: &Value, notes: &mut TranslationWarnings) -> OldVersion {
    // Ignore module source code and documents, which may contain arbitrary strings.
    let lists = &old["proxy"]["init_resources"];
    let modules = one_or_many(&lists["modules"])
        .iter()
        .filter_map(Value::as_object);
    let modules: Vec<_> = modules.flat_map(|module| module.keys()).collect();
    let all = json!([lists["routes"], lists["services"], modules]).to_string();
    if old["version"].is_null()
        || !old["cluster"].is_null()
        || VERSION_2_MARKERS.iter().any(|field| all.contains(field))
    {
        if all.contains("/*\"") {
            notes.access("paths", "the file was read as version 2, where `*` is one segment: use --from dgate1 if it is everything below");
        }
        return OldVersion::Two;
    }
    if all.contains("/*\"") {
        notes.access("paths", "the file was read as version 1, where `/*` is everything below: use --from dgate2 if it is one segment");
    }
    OldVersion::One
}

/// Configures the Admin API's address and authentication. The API is disabled if it was disabled
/// before or its authentication cannot be translated.
fn translate_admin(
    new: &mut Value,
    old: &Value,
    exists: bool,
    notes: &mut TranslationWarnings,
) -> Result<(), String> {
    let configured = ["basic", "key", "jwt"]
        .into_iter()
        .find(|method| !old[*method].is_null());
    let method = old["method"].as_str().or(configured).unwrap_or("none");
    for unused in ["basic", "key", "jwt"]
        .into_iter()
        .filter(|other| *other != method && !old[*other].is_null())
    {
        notes.access(
            &format!("admin.{unused}_auth"),
            "left out: `auth_method` does not select it",
        );
    }
    let credentials = one_or_many(&old[method]);
    let mut host = &old["host"];
    match method {
        "none" if exists => {
            if !host.is_null() && host != "127.0.0.1" {
                notes.access(
                    "admin.host",
                    "became 127.0.0.1: other addresses need `admin.auth`",
                );
            }
            host = &Value::Null;
        }
        "basic" if !credentials.is_empty() => {
            let users: Result<Vec<_>, _> = (1..)
                .zip(credentials)
                .map(|(number, old)| translate_user(number, old, notes))
                .collect();
            set_at_path(new, "admin.auth", json!({"type": "basic", "users": users?}));
        }
        "key" if !credentials.is_empty() => {
            let keys = (1..).zip(credentials).map(|(number, key): (usize, _)| json!({"name": format!("key-{number}"), "key": text(key)}));
            set_at_path(
                new,
                "admin.auth",
                json!({"type": "key", "keys": keys.collect::<Vec<_>>()}),
            );
        }
        _ => {
            if exists {
                notes.access("admin.auth_method", "only users and keys carry over, so the Admin API is off: set `admin.auth` and `admin.listen`");
            }
            set_at_path(new, "admin.listen", "none".into());
            return Ok(());
        }
    }
    let mut port = &old["port"];
    if !old["tls"].is_null() && new["admin"]["tls"].is_null() {
        notes.access(
            "admin.tls.port",
            "left out: without a certificate, the Admin API has only plain HTTP",
        );
    } else if !old["tls"].is_null() {
        notes.add(
            "admin.port",
            "left out: the Admin API listens only on the `admin.tls` address",
        );
        port = &old["tls"];
    }
    set_at_path(
        new,
        "admin.listen",
        listen_address(host, "127.0.0.1", port, 9080),
    );
    Ok(())
}

/// Translates an Admin API user and hashes the password. `number` starts at 1.
fn translate_user(
    number: usize,
    old: &Value,
    notes: &mut TranslationWarnings,
) -> Result<Value, String> {
    const USER: &Table = &[
        ("username", With("username", |name| text(name).into())),
        ("password", To("_password")),
    ];
    let at = format!("admin.basic_auth.users[{}]", number - 1);
    let mut new = translate(old, &[USER], &format!("{at}."), notes);
    let password = text(
        &take(&mut new, "_password").ok_or_else(|| format!("{at}: missing field `password`"))?,
    );
    new["password_hash"] = if password.contains("${") || password.contains("$(") {
        let variable = format!("ADMIN_PASSWORD_HASH_{number}");
        notes.access(&at, &format!("a password from a variable or command cannot be hashed: set {variable} to its argon2id or bcrypt hash"));
        format!("${{{variable}}}").into()
    } else {
        dgate_core::password::hash(&password)
            .ok_or("the system cannot hash a password")?
            .into()
    };
    Ok(new)
}

/// Moves `redirect_https` to the domains whose patterns it lists.
fn apply_https_redirects(resources: &mut Value, hosts: &[Value], notes: &mut TranslationWarnings) {
    let mut unmatched = hosts.to_vec();
    for domain in resources
        .get_mut("domains")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        let patterns = one_or_many(&domain["patterns"]).to_vec();
        if hosts.contains(&json!("*")) || patterns.iter().all(|pattern| hosts.contains(pattern)) {
            domain["redirect_https"] = true.into();
            unmatched.retain(|host| !patterns.contains(host));
        }
    }
    if !unmatched.is_empty() {
        notes.access("proxy.redirect_https", "only domains whose patterns are all listed redirect: set `redirect_https` on a domain for the other hosts");
    }
}

/// Reports each `$(command)`, which versions 1 and 2 ran in a shell.
fn warn_about_commands(new: &Value, at: &str, notes: &mut TranslationWarnings) {
    match new {
        Value::String(text) if text.contains("$(") => notes.access(
            at.trim_start_matches('.'),
            "`$(command)` is not run, and stays as text: use a variable",
        ),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                warn_about_commands(item, &format!("{at}[{index}]"), notes);
            }
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                if name != "source" && name != "documents" {
                    warn_about_commands(value, &format!("{at}.{name}"), notes);
                }
            }
        }
        _ => {}
    }
}

fn listen_address(host: &Value, default_host: &str, port: &Value, default_port: u16) -> Value {
    let host = host.as_str().unwrap_or(default_host);
    let port = if port.is_null() {
        default_port.to_string()
    } else {
        text(port)
    };
    match host.parse::<std::net::Ipv6Addr>() {
        Ok(_) => format!("[{host}]:{port}").into(),
        Err(_) => format!("{host}:{port}").into(),
    }
}

fn level(old: &Value) -> Value {
    match text(&names(old)).as_str() {
        "warning" => "warn".into(),
        "dpanic" | "panic" | "fatal" => "error".into(),
        level => level.into(),
    }
}
