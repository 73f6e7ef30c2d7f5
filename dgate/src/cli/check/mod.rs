//! `dgate check`: validates configuration files, bundles and modules without a gateway.

use super::INVALID;
use crate::admin::Admin;
use crate::config::{self, ConfigError, Environment, Files, Key, Node, Span, Value};
use crate::gateway::{DGate, Declared, StartError, apply_bundle};
use crate::resource;
use crate::start::Builder;
use crate::start::cautions::unused_storage;
use crate::start::listeners::default_certificate;
use crate::store::seal::is_backup;
#[cfg(feature = "js")]
use module::check as check_module;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[cfg(feature = "js")]
mod module;
mod public;

/// Arguments of `dgate check`.
#[derive(clap::Args)]
pub(super) struct Check {
    /// Configuration files, bundles, and modules (.ts, .js)
    #[arg(required = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    files: Vec<PathBuf>,
}

impl Check {
    pub(super) fn run(self, program: &Builder) -> ExitCode {
        let mut sound = true;
        for file in &self.files {
            match check(program.for_check(), file) {
                Ok((warnings, kind)) => {
                    for warning in warnings {
                        eprintln!("{warning}");
                    }
                    eprintln!("{}: ok{kind}", file.display());
                }
                Err(error) => {
                    eprintln!("{error}");
                    if let Some(hint) = super::unbundled(&error).filter(|_| !is_module(file)) {
                        eprintln!("hint: {hint}");
                    }
                    sound = false;
                }
            }
        }
        if sound {
            ExitCode::SUCCESS
        } else {
            ExitCode::from(INVALID)
        }
    }
}

/// One line per warning.
type Warnings = Vec<String>;

fn is_module(file: &Path) -> bool {
    let extension = file.extension().and_then(|e| e.to_str());
    matches!(extension, Some("ts" | "js" | "mts" | "mjs" | "tsx" | "jsx"))
}

/// Checks a file. Also returns the type of its content, if that may be unexpected.
fn check(program: Builder, file: &Path) -> Result<(Warnings, &'static str), StartError> {
    if is_module(file) {
        return check_module(file).map(|warnings| (warnings, ""));
    }
    // Read only once, because a pipe provides its text only to the first reader.
    let bytes = config::bytes_of(file)?;
    if is_backup(&bytes) {
        let why = "an encrypted backup: `dgate diff -f FILE` decrypts it and shows its changes";
        return Err(StartError::Io {
            what: file.display().to_string(),
            source: std::io::Error::new(std::io::ErrorKind::InvalidInput, why),
        });
    }
    let tree = config::tree_of(file, &bytes)?;
    let environment = Environment::of_process();
    let mut found = Warnings::new();
    let (mut kind, places) = ("", tree.clone());
    let gateway = if config::looks_like_bundle(&tree) {
        kind = " (a bundle, for dgate apply)";
        check_bundle(program, file, tree, &environment, &mut found)?
    } else {
        let mut loaded = config::check(file, tree, &environment)?;
        let cautions = loaded.config.cautions().into_iter().map(|caution| {
            let detail = format!("warning: {}", caution.detail);
            places.diagnose(caution.pointer, detail)
        });
        let risky = public::of_config(&loaded.config, &places, loaded.resources.as_ref());
        let name = file.display().to_string();
        found.extend(cautions.chain(risky).map(|place| place.render(&name)));
        // With a `storage`, the result would depend on the directory in which the gateway starts.
        if loaded.config.storage.is_none() {
            let unused = unused_storage(&loaded.config, &loaded.base_dir);
            found.extend(unused.map(|warning| format!("{name}: warning: {warning}")));
        }
        if let crate::config::Limit::Of(address) = loaded.config.admin.listen {
            let config = loaded.config.admin.clone();
            Admin::configured(address, config, &loaded.base_dir, Some(file)).check()?;
        }
        default_certificate(&loaded.config, &loaded.base_dir, Some(file))?;
        crate::acme::Settings::read(&loaded.config, &loaded.base_dir, Some(file))?;
        // The `OTEL_*` variables here may not be those of the gateway.
        #[cfg(feature = "telemetry")]
        crate::telemetry::Settings::read(
            &loaded.config,
            &loaded.base_dir,
            Some(file),
            &config::Environment::default(),
        )?;
        // Compiles everything like `serve`, but without listeners, storage and cluster.
        (loaded.config.storage, loaded.config.cluster) = (None, None);
        program.loaded(loaded).build_now()?
    };
    let snapshot = gateway.control().snapshot().load();
    let name = file.display().to_string();
    found.extend(snapshot.warnings().map(|warning| {
        let text = format!("warning: {}: {}", warning.key, warning.detail);
        match snapshot
            .pointer_of(warning)
            .zip(pointer_to(&warning.key, &places))
        {
            Some((field, resource)) => places.diagnose(&(resource + field), text).render(&name),
            None => format!("{name}: {text}"),
        }
    }));
    Ok((found, kind))
}

/// The JSON pointer of a resource in a configuration file or a bundle. `None` if its name comes from a variable.
fn pointer_to(key: &resource::Key, file: &Node) -> Option<String> {
    if key.is_globals() {
        return Some("/proxy".to_owned());
    }
    let within = if file.get("resources").is_some() {
        "/resources"
    } else {
        ""
    };
    let list = format!("{within}/{}", key.kind.plural());
    let Value::List(items) = &file.at(&list)?.value else {
        return None;
    };
    let at = items.iter().position(|item| {
        let text = |field| item.get(field).and_then(Node::as_str);
        let is_within = key.kind == resource::Kind::Namespace
            || text("namespace").unwrap_or("default") == key.namespace;
        is_within && text("name") == Some(&key.name)
    })?;
    Some(format!("{list}/{at}"))
}

fn check_bundle(
    program: Builder,
    file: &Path,
    tree: Node,
    environment: &Environment,
    warnings: &mut Warnings,
) -> Result<DGate, StartError> {
    let (tree, files) = config::bundle(file, tree, environment)?;
    let (mut tree, files) = with_bundled_modules(tree, files)?;
    let name = file.display().to_string();
    for (pointer, detail) in without_sensitive(&mut tree) {
        warnings.push(tree.diagnose(&pointer, detail).render(&name));
    }
    let risky = public::of_bundle(&tree);
    warnings.extend(risky.iter().map(|place| place.render(&name)));
    let gateway = program.build_now()?;
    let declared = Declared {
        bundle: &tree,
        files: &files,
        source: Some(file),
        prefix: "",
    };
    let applied = apply_bundle(gateway.control(), &declared);
    #[cfg(feature = "js")]
    let applied = applied.map_err(|error| super::bundler::relocate(error, &tree, &files));
    applied?;
    Ok(gateway)
}

/// Bundles modules like `dgate apply`. Those of a configuration file stay as they are, because `dgate serve` reads it.
#[cfg(feature = "js")]
fn with_bundled_modules(mut tree: Node, mut files: Files) -> Result<(Node, Files), ConfigError> {
    let bundled = super::bundler::bundle_resources(&mut tree, &mut files, &|_, _| false);
    bundled.map_err(|problems| ConfigError::of(None, problems))?;
    Ok((tree, files))
}

#[cfg(not(feature = "js"))]
fn with_bundled_modules(tree: Node, files: Files) -> Result<(Node, Files), ConfigError> {
    Ok((tree, files))
}

/// Exports contain no sensitive fields, and `apply` keeps the stored ones, so their absence is not an error. This
/// replaces or removes fields that cannot be checked without them, and returns warnings.
fn without_sensitive(bundle: &mut Node) -> Vec<(String, &'static str)> {
    let mut found = Vec::new();
    for (kind, within, public, field, detail) in [
        (
            "secrets",
            None,
            None,
            "data",
            "warning: no `data`: it must already be stored",
        ),
        (
            "domains",
            None,
            Some("cert"),
            "key",
            "warning: `cert` without `key` is not checked: the key must already be stored",
        ),
        (
            "services",
            Some("tls"),
            Some("client_cert"),
            "client_key",
            "warning: `client_cert` without `client_key` is not checked: the key must already be stored",
        ),
    ] {
        let Some(Value::List(items)) = value_of(bundle, kind) else {
            continue;
        };
        for (at, item) in items.iter_mut().enumerate() {
            let fields = match within {
                Some(within) => value_of(item, within),
                None => Some(&mut item.value),
            };
            let Some(Value::Map(fields)) = fields else {
                continue;
            };
            let has = |name: &str| fields.iter().any(|(key, _)| key.text == name);
            if has(field) || public.is_some_and(|public| !has(public)) {
                continue;
            }
            match public {
                Some(public) => fields.retain(|(key, _)| key.text != public),
                None => fields.push((
                    Key {
                        text: field.to_owned(),
                        span: Span::NONE,
                    },
                    // A long value, because its use is unknown and may have a minimum length.
                    Node::new(Value::String("0".repeat(64))),
                )),
            }
            found.push((format!("/{kind}/{at}"), detail));
        }
    }
    found
}

fn value_of<'a>(node: &'a mut Node, name: &str) -> Option<&'a mut Value> {
    let Value::Map(entries) = &mut node.value else {
        return None;
    };
    let found = entries.iter_mut().find(|(key, _)| key.text == name)?;
    Some(&mut found.1.value)
}

#[cfg(not(feature = "js"))]
fn check_module(file: &Path) -> Result<Warnings, StartError> {
    let why = "this build has no module runtime: build with feature `js`";
    Err(StartError::Io {
        what: file.display().to_string(),
        source: std::io::Error::new(std::io::ErrorKind::Unsupported, why),
    })
}
