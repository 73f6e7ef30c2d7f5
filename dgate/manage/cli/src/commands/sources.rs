//! Bundles the modules that `apply`, `put` and `patch` read from files. A `./NAME` import of a
//! sibling file remains external if the gateway stores a module with that name.

use super::failure::Failure;
use super::http::{Api, Connection};
use super::output::note;
use crate::bundler::{self, Entry, bundle_resources};
use dgate_api::endpoints::GET_RESOURCE;
use dgate_model::config::{Files, Node, is_name};
use dgate_model::resource::{Kind, Language, WasmFiles};
use http::StatusCode;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;

/// A lazy, cached lookup of which modules exist on the gateway.
pub(super) struct StoredModules<'a> {
    connection: &'a Connection,
    operation: &'a str,
    api: RefCell<Option<Api>>,
    cache: RefCell<HashMap<(String, String), bool>>,
    failure: RefCell<Option<Failure>>,
}

impl<'a> StoredModules<'a> {
    pub(super) fn new(connection: &'a Connection, operation: &'a str) -> Self {
        Self {
            connection,
            operation,
            api: RefCell::default(),
            cache: RefCell::default(),
            failure: RefCell::default(),
        }
    }

    /// Bundles the modules with a `source_file`.
    pub(super) fn bundle_all(
        &self,
        resources: &mut Node,
        files: &mut Files,
    ) -> Result<(), Failure> {
        let contains = |namespace: &str, name: &str| self.contains(namespace, name);
        print_warnings(&self.finish(bundle_resources(resources, files, &contains))?);
        Ok(())
    }

    /// Bundles the `source` of a module, which was read from `file`.
    pub(super) fn bundle(
        &self,
        namespace: &str,
        file: &Path,
        module: &mut Value,
    ) -> Result<(), Failure> {
        let language = match module["type"].as_str() {
            Some("javascript") => Language::JavaScript,
            _ => Language::TypeScript,
        };
        let Some(source) = module["source"].as_str() else {
            return Ok(());
        };
        let entry = Entry {
            file,
            source,
            language,
        };
        // A package's relative imports are its own files, whatever modules the gateway has.
        let is_package = module["package"].is_string();
        let is_module = |name: &str| !is_package && self.contains(namespace, name);
        let wasm = match self.finish(entry.bundle(&is_module))? {
            Some(bundled) => {
                print_warnings(&bundled.warnings);
                module["source"] = bundled.source.into();
                bundled.wasm
            }
            None if module["wasm"].is_null() => {
                let (wasm, _) = WasmFiles::read_beside(file, source)
                    .map_err(|detail| Failure::invalid(self.operation, vec![detail]))?;
                wasm
            }
            None => None,
        };
        if let Some(wasm) = wasm {
            module["wasm"] = wasm.to_json();
        }
        Ok(())
    }

    /// Converts the bundler's result. A failed lookup takes precedence, because it may have made
    /// the bundle incorrect.
    fn finish<T>(
        &self,
        result: Result<T, Vec<dgate_model::config::Problem>>,
    ) -> Result<T, Failure> {
        match self.failure.take() {
            Some(failure) => Err(failure),
            None => {
                result.map_err(|found| Failure::invalid(self.operation, bundler::lines(&found)))
            }
        }
    }

    fn contains(&self, namespace: &str, name: &str) -> bool {
        if !is_name(namespace) || !is_name(name) || self.failure.borrow().is_some() {
            return false;
        }
        let mut cache = self.cache.borrow_mut();
        let entry = cache.entry((namespace.to_owned(), name.to_owned()));
        *entry.or_insert_with(|| {
            self.exists(namespace, name).unwrap_or_else(|failure| {
                self.failure.replace(Some(failure));
                false
            })
        })
    }

    fn exists(&self, namespace: &str, name: &str) -> Result<bool, Failure> {
        let mut api = self.api.borrow_mut();
        let api = match &mut *api {
            Some(api) => api,
            none => none.insert(self.connection.open()?),
        };
        let line = GET_RESOURCE.line_with_path(&[Kind::Module.singular(), namespace, name]);
        let response = api.call(&line, None)?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        let found = response.or_fail(self.operation, "nothing was changed");
        found.map(|_| true)
    }
}

/// Prints the bundler's warnings about unsupported imports.
fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        note(&format!("warning: {warning}"));
    }
}
