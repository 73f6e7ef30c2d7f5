//! Reads Kubernetes manifests from files, directories and standard input into a store.

use super::surroundings::ASSUMED;
use crate::kubernetes::objects::{ApiObject, DGATE_GROUP, ObjectKey, ObjectKind};
use crate::kubernetes::store::Store;
use dgate_model::config::{Format, parse, text};
use kube::api::DynamicObject;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

const MAX_FILE_BYTES: u64 = 256 << 20;
const STANDARD_INPUT: &str = "-";
const FILTER_FIELDS: [&str; 5] = ["apiVersion", "kind", "metadata", "spec", "status"];

#[derive(Default)]
pub(super) struct Manifests {
    pub(super) store: Store,
    /// The file and line at which each object starts.
    pub(super) files: BTreeMap<ObjectKey, String>,
    pub(super) problems: Vec<String>,
}

/// Fails if a file cannot be read, or if there is no object at all, as after a failed command in a
/// pipe.
pub(super) fn read(paths: &[PathBuf]) -> Result<Manifests, String> {
    let mut manifests = Manifests::default();
    for path in paths {
        manifests.add_path(path)?;
    }
    if manifests.files.is_empty() && manifests.problems.is_empty() {
        return Err("--check found no Filter, route or related object: check the path".to_owned());
    }
    Ok(manifests)
}

impl Manifests {
    /// Adds a file, or the YAML and JSON files below a directory, except for hidden ones. Links to
    /// directories are left out, because they can form a cycle.
    fn add_path(&mut self, path: &Path) -> Result<(), String> {
        if !path.is_dir() {
            return self.add_file(path);
        }
        let entries = WalkDir::new(path)
            .min_depth(1)
            .sort_by_file_name()
            .into_iter();
        for entry in
            entries.filter_entry(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
        {
            let entry =
                entry.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
            let file = entry.path();
            if matches!(Format::from_path(file), Some(Format::Yaml | Format::Json))
                && file.is_file()
            {
                self.add_file(file)?;
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path) -> Result<(), String> {
        let describe = |error: io::Error| format!("cannot read {}: {error}", path.display());
        let text = read_text(path).map_err(describe)?;
        for (first_line, document) in documents(&text) {
            match parse(&document, Format::Yaml) {
                Ok(node) => self.add(&format!("{}:{first_line}", path.display()), node.to_json()),
                Err(errors) => self.problems.extend(errors.into_iter().map(|error| {
                    let line = first_line + error.span.map_or(0, |span| span.line.max(1) - 1);
                    format!("{}:{line}: {}", path.display(), error.detail)
                })),
            }
        }
        Ok(())
    }

    fn add(&mut self, place: &str, mut object: Value) {
        if object["kind"] == "List" {
            if let Value::Array(items) = object["items"].take() {
                items.into_iter().for_each(|item| self.add(place, item));
            }
            return;
        }
        if let Err(cause) = self.add_object(place, object) {
            self.problems.push(format!("{place}: {cause}"));
        }
    }

    fn add_object(&mut self, place: &str, mut object: Value) -> Result<(), String> {
        let version = object["apiVersion"].as_str().unwrap_or_default();
        let group = version.rsplit_once('/').map_or("", |(group, _)| group);
        let kind = ObjectKind::ALL
            .into_iter()
            .find(|kind| object["kind"] == kind.name() && kind.names().group == group);
        if group == DGATE_GROUP || (object["kind"] == "Filter" && group.is_empty()) {
            check_filter_fields(&object)?;
        }
        let Some(kind) = kind else {
            return Ok(());
        };
        let is_encrypted = kind == ObjectKind::Secret && object["sops"].is_object();
        if kind == ObjectKind::Secret {
            encode_string_data(&mut object);
        }
        // An overlay usually adds the parent of such a route.
        if kind.is_route()
            && let Some(spec) = object["spec"].as_object_mut()
        {
            spec.entry("parentRefs")
                .or_insert_with(|| json!([{"name": ASSUMED}]));
        }
        let object: DynamicObject =
            serde_json::from_value(object).map_err(|error| error.to_string())?;
        let namespace = match &object.metadata.namespace {
            _ if !kind.is_namespaced() => "",
            Some(namespace) => namespace.as_str(),
            None => "default",
        };
        let name = object.metadata.name.as_deref();
        let key = ObjectKey::new(kind, namespace, name.ok_or("`metadata.name` is missing")?);
        if let Some(earlier) = self.files.insert(key.clone(), place.to_owned())
            && kind == ObjectKind::Filter
        {
            return Err(format!(
                "{key} is also declared at {earlier}: check each environment separately"
            ));
        }
        // The values that SOPS has encrypted are as unknown as those of a missing Secret.
        if !is_encrypted {
            self.store.put(key, Box::new(ApiObject::new(kind, object)));
        }
        Ok(())
    }
}

fn check_filter_fields(object: &Value) -> Result<(), String> {
    let version = format!("{DGATE_GROUP}/{}", ObjectKind::Filter.names().versions[0]);
    if object["apiVersion"] != version || object["kind"] != ObjectKind::Filter.name() {
        return Err(format!(
            "expected `apiVersion: {version}` and `kind: Filter`"
        ));
    }
    let mut fields = object.as_object().into_iter().flatten();
    match fields.find(|(name, _)| !FILTER_FIELDS.contains(&name.as_str())) {
        Some((name, _)) => Err(format!(
            "a Filter has no field `{name}`: check its spelling, or indent it below `spec`"
        )),
        None => Ok(()),
    }
}

/// Merges a Secret's `stringData` into its `data`, as the API server does.
fn encode_string_data(secret: &mut Value) {
    let Value::Object(entries) = secret["stringData"].take() else {
        return;
    };
    let mut data = secret["data"].as_object().cloned().unwrap_or_default();
    for (name, value) in entries {
        let text = value.as_str().unwrap_or_default();
        data.insert(name, data_encoding::BASE64.encode(text.as_bytes()).into());
    }
    secret["data"] = data.into();
}

fn read_text(path: &Path) -> io::Result<String> {
    let source: Box<dyn Read> = if path == Path::new(STANDARD_INPUT) {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut bytes = Vec::new();
    source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other("it exceeds 256 MiB: split it"));
    }
    Ok(text::decode(&bytes)?.into_owned())
}

/// Splits a YAML stream, as kubectl does. Returns each document with the number of its first line.
fn documents(text: &str) -> Vec<(usize, String)> {
    let mut documents = Vec::new();
    let mut first_line = 1;
    let mut document = String::new();
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let rest = line.strip_prefix("---").map(str::trim);
        if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('#')) {
            documents.push((first_line, std::mem::take(&mut document)));
            first_line = number + 1;
        } else {
            document += line;
        }
    }
    documents.push((first_line, document));
    documents
}
