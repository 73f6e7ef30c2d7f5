//! Checks that the YAML examples in the manual are valid. Most of them show only a part of a file.
//! [`complete_config`] adds missing parts, such as the service of a route.

use std::fs;
use std::path::{Path, PathBuf};

use dgate::DGate;
use dgate::config::{Format, Node, parse};
use dgate_model::config::{Config, Environment, check};
use dgate_tests::process::TestDir;
use futures_util::FutureExt as _;
use serde_json::{Value, json};

use super::docs;

/// The source for modules that are not part of an example.
const STUB_MODULE: &str = "export const position = 'listed'; export function requestHandler(ctx) { return ctx.service ? ctx.next() : \"hello\" } export function scheduled() {} export function queue() {} export function tokenCost() {}";

/// An example that contains one of these strings is skipped, because it is for Prometheus or GitHub
/// Actions, or uses a plugin that readers have to write.
pub(crate) const FOREIGN: [&str; 3] = ["scrape_configs:", "runs-on:", "name: tenant"];

#[test]
fn yaml_examples_are_valid() {
    let mut checked = 0;
    let mut errors = String::new();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for (line, example) in examples(&text) {
            if FOREIGN.iter().any(|foreign| example.contains(foreign)) {
                continue;
            }
            checked += 1;
            if let Err(error) = build(&example) {
                errors += &format!("{}:{line}: {error}\n", page.display());
            }
        }
    }
    assert!(errors.is_empty(), "\n{errors}");
    assert!(checked > 30, "only {checked} examples were found");
}

#[test]
fn public_gateway_example_has_no_warnings() {
    let page = fs::read_to_string(docs().join("operate/operations.md")).unwrap();
    let (_, section) = page.split_once("## Before you go public").unwrap();
    let (_, example) = section.split_once("```yaml\n").unwrap();
    let (example, _) = example.split_once("```").unwrap();
    let certified = rcgen::generate_simple_self_signed(["shop.example.com".to_owned()]).unwrap();
    let output = TestDir::new()
        .file("dgate.yaml", example)
        .file("shop.pem", &certified.cert.pem())
        .file("shop.key", &certified.signing_key.serialize_pem())
        .run(&["check", "dgate.yaml"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(!output.stderr.contains("warning"), "{output:?}");
}

/// The Markdown files of the manual, and the READMEs of the project and its plugins.
pub(crate) fn pages() -> Vec<PathBuf> {
    let plugins = docs().join("../plugins");
    let docs_subfolders = files(&docs()).filter(|path| path.is_dir());
    let folders = docs_subfolders.chain([docs(), plugins.join("js")]);
    let pages = folders.flat_map(|folder| files(&folder));
    let plugin_folders = files(&plugins).chain(files(&plugins.join("js")));
    let readmes = plugin_folders.map(|folder| folder.join("README.md"));
    let mut all: Vec<_> = pages.chain(readmes).collect();
    all.push(docs().join("../README.md"));
    all.retain(|path| path.is_file() && path.extension().is_some_and(|ext| ext == "md"));
    all.sort();
    all
}

fn files(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
}

/// The YAML code blocks with their line numbers.
pub(crate) fn examples(page: &str) -> Vec<(usize, String)> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let Some(indent) = line.strip_suffix("```yaml") else {
            continue;
        };
        let block = lines
            .by_ref()
            .map(|(_, line)| line.strip_prefix(indent).unwrap_or(line))
            .take_while(|line| *line != "```");
        blocks.push((number + 1, block.collect::<Vec<_>>().join("\n")));
    }
    blocks
}

/// Builds a gateway without a runtime, so that it starts no health checks and no DNS lookups.
fn build(example: &str) -> Result<(), String> {
    let fragment = parse(example, Format::Yaml).map_err(|errors| format!("{errors:?}"))?;
    let config = Node::from_json(&complete_config(fragment.to_json()));
    let mut loaded = check(Path::new("example.yaml"), config, &variables(example))
        .map_err(|error| error.to_string())?;
    // Only the configuration is checked, and examples must not create files.
    loaded.config.storage = None;
    loaded.config.cluster = None;
    // `build` rejects the settings of a process.
    loaded.config.backups = None;
    loaded.config.telemetry = None;
    loaded.config.log = Config::default().log;
    if let Some(tls) = &mut loaded.config.proxy.tls {
        tls.acme = None;
    }
    let built = DGate::builder().loaded(loaded).build().now_or_never();
    let built = built.expect("the build does not wait");
    built.map(drop).map_err(|error| error.to_string())
}

/// An environment with a placeholder value for each `${NAME}` or `${NAME:?message}` in the example.
fn variables(example: &str) -> Environment {
    let names = example.split("${").skip(1).filter_map(|rest| {
        let name = rest[..rest.find('}')?].split(":?").next()?;
        let is_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
        name.chars().all(is_name).then_some(name)
    });
    Environment::from_iter(names.map(|name| {
        let value = if name.ends_with("PUBLIC_KEY") {
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .unwrap()
                .public_key_pem()
        } else {
            format!("{name}-with-at-least-48-characters-for-keys-and-secrets")
        };
        (name.to_owned(), value)
    }))
}

/// Turns a fragment into a complete configuration that needs no other files.
fn complete_config(fragment: Value) -> Value {
    let mut config = wrap_in_config(fragment);
    config["version"] = json!(1);
    // `cluster` keeps its file references, because validation requires its certificates. They are
    // never read, because `build` removes the section.
    let cluster = config
        .as_object_mut()
        .and_then(|config| config.remove("cluster"));
    remove_file_references(&mut config);
    if let Some(cluster) = cluster {
        config["cluster"] = cluster;
    }
    if let Some(resources) = config
        .get_mut("resources")
        .filter(|value| value.is_object())
    {
        add_implied_resources(resources);
        // `build` removes the storage, which a durable queue needs.
        let collections = resources
            .get_mut("collections")
            .and_then(Value::as_array_mut);
        for collection in collections.into_iter().flatten() {
            if collection["queue"] == true {
                collection["durable"] = false.into();
            }
        }
    }
    config
}

/// Nests a fragment in a configuration. Its top-level keys show whether it is a route's plugins, a
/// module's permissions, a whole file, or resources.
fn wrap_in_config(fragment: Value) -> Value {
    if fragment.get("plugins").is_some() {
        let route =
            json!({"name": "r", "paths": ["/**"], "service": "s", "plugins": fragment["plugins"]});
        json!({"resources": {"routes": [route]}})
    } else if fragment.get("permissions").is_some() {
        let module =
            json!({"name": "m", "permissions": fragment["permissions"], "source": STUB_MODULE});
        json!({"resources": {"modules": [module]}})
    } else if ["version", "proxy", "admin", "log", "metrics"]
        .iter()
        .any(|key| fragment.get(key).is_some())
    {
        fragment
    } else {
        json!({"resources": fragment})
    }
}

/// The items of the list `key`, which may be missing.
fn list(object: &Value, key: &str) -> Vec<Value> {
    object[key].as_array().cloned().unwrap_or_default()
}

/// The names in a route's list of plugins or modules. An entry is a name, or an object with one.
fn entry_names(route: &Value, key: &str) -> Vec<String> {
    let name_of = |entry: &Value| {
        entry
            .get("name")
            .unwrap_or(entry)
            .as_str()
            .map(String::from)
    };
    list(route, key).iter().filter_map(name_of).collect()
}

/// Adds the resources that the example refers to, unless it declares them.
fn add_implied_resources(resources: &mut Value) {
    let mut implied = vec![("consumers", json!({"name": "guest"}))];
    for route in list(resources, "routes") {
        let namespace = route.get("namespace").cloned().unwrap_or(json!("default"));
        if let Some(name) = route.get("service") {
            let urls = ["http://127.0.0.1:9"];
            let service = json!({"namespace": namespace, "name": name, "urls": urls});
            implied.push(("services", service));
        }
        let module_plugins = entry_names(&route, "plugins")
            .into_iter()
            .filter_map(|name| name.strip_prefix("module/").map(String::from));
        for name in entry_names(&route, "modules")
            .into_iter()
            .chain(module_plugins)
        {
            let module = json!({"namespace": namespace, "name": name, "source": STUB_MODULE});
            implied.push(("modules", module));
        }
    }
    for document in list(resources, "documents") {
        implied.push(("collections", json!({"name": document["collection"]})));
    }
    for kind in [
        "domains",
        "services",
        "modules",
        "routes",
        "streams",
        "collections",
        "consumers",
    ] {
        for resource in list(resources, kind) {
            if let Some(name) = resource.get("namespace") {
                implied.push(("namespaces", json!({"name": name})));
            }
        }
    }
    implied.push(("namespaces", json!({"name": "default"})));
    for (kind, resource) in implied {
        let mut all = list(resources, kind);
        if all.iter().all(|known| known["name"] != resource["name"]) {
            all.push(resource);
            resources[kind] = all.into();
        }
    }
}

/// Removes references to files, because these do not exist.
fn remove_file_references(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for name in ["cert_file", "geoip_file", "key_file", "mtls"] {
                fields.remove(name);
            }
            if let Some(Value::Object(assets)) = fields.get_mut("assets") {
                assets.remove("directory");
            }
            let package = fields.get("package").and_then(Value::as_str);
            let is_from_npm = package.is_some_and(|name| !name.starts_with("dgate/"));
            if is_from_npm {
                fields.remove("package");
            }
            if fields.remove("source_file").is_some() || is_from_npm {
                fields.insert("source".to_owned(), json!(STUB_MODULE));
            }
            fields.values_mut().for_each(remove_file_references);
            // Drop a `tls` section that contained only file references.
            fields.retain(|name, value| name != "tls" || *value != json!({}));
        }
        Value::Array(items) => items.iter_mut().for_each(remove_file_references),
        _ => {}
    }
}
