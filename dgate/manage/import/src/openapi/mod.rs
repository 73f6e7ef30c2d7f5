//! Translates an OpenAPI 3 document. Each operation becomes a route to its first server.

mod document;
mod names;
mod paths;
mod security;
mod servers;
#[cfg(test)]
mod tests;

use super::draft::{Draft, ImportWarning, Kind, SourcePos, has_blocking_warning};
use dgate_model::config::{Key, Node, openapi};
use document::{Document, entries};
use names::UnnamedRoute;
use serde_json::{Value, json};
use servers::Servers;
use std::collections::BTreeMap;
use std::path::Path;

const METHODS: [&str; 9] = [
    "get", "put", "post", "delete", "options", "head", "patch", "trace", "query",
];

/// The AWS API Gateway extension for an operation that matches all methods.
const ANY_METHOD: &str = "x-amazon-apigateway-any-method";

const MAX_OPERATIONS: usize = 20_000;

pub(super) struct Options<'a> {
    /// Replaces the first server.
    pub(super) upstream: Option<&'a str>,
    pub(super) validate: bool,
    pub(super) validate_bodies: bool,
}

impl Options<'_> {
    /// The entry for the `openapi` plugin, if validation is requested.
    fn plugin(&self, document: &Document) -> Result<Option<Value>, String> {
        if !self.validate && !self.validate_bodies {
            return Ok(None);
        }
        let text = openapi::to_text(document.root);
        if text.len() > openapi::MAX_BYTES {
            let problem = "the document is larger than 16MiB: import it without validation";
            return Err(document.error(document.root.span, problem));
        }
        // The routes omit the server's path, which is part of the service's URL.
        let mut config = json!({"base_path": "/", "document": text});
        if !self.validate {
            config["validate"] = json!(["body"]);
            config["unknown_operations"] = json!("allow");
        }
        Ok(Some(json!({"name": "openapi", "config": config})))
    }
}

/// Detects OpenAPI documents. Swagger 2 is included so that it gets a specific error.
pub(super) fn recognizes(tree: &Node) -> bool {
    tree.get("openapi").is_some() || tree.get("swagger").is_some()
}

/// Translates a document. Errors have the form `file:line: message`.
pub(super) fn translate(file: &Path, mut tree: Node, options: &Options) -> Result<Draft, String> {
    let embedded = openapi::embed_references(file, &mut tree)
        .map_err(|cause| format!("{}: {cause}", file.display()))?;
    let document = Document::read(file, &tree)?;
    let mut translation = Translation {
        document: &document,
        routes: Vec::new(),
        servers: Servers::new(&document, options.upstream, options.plugin(&document)?)?,
        draft: Draft::default(),
        route_lines: BTreeMap::new(),
        security_note: None,
        preflight_targets: BTreeMap::new(),
        first_closed: None,
    };
    for (path, item) in tree.get("paths").map_or(&[][..], entries) {
        if !path.text.starts_with("x-") {
            translation.add_path(path, item)?;
        }
    }
    if translation.route_lines.is_empty() {
        let span = tree.entry("paths").map_or(tree.span, |(key, _)| key.span);
        let problem = "`paths` has no operation that can become a route; if it refers to other files, check that they exist";
        return Err(document.error(span, problem));
    }
    for (span, text) in embedded.unresolved {
        translation
            .draft
            .warnings
            .push(ImportWarning::note(&document.source_pos(span), text));
    }
    names::add_routes(
        &mut translation.draft,
        std::mem::take(&mut translation.routes),
    );
    translation.add_preflights();
    translation.draft.warnings.extend(translation.security_note);
    Ok(translation.draft)
}

struct Translation<'a> {
    document: &'a Document<'a>,
    routes: Vec<UnnamedRoute>,
    servers: Servers<'a>,
    draft: Draft,
    /// The source line of each operation, keyed by method and path shape (the pattern without
    /// parameter names).
    route_lines: BTreeMap<(String, String), usize>,
    security_note: Option<ImportWarning>,
    /// The first operation for each path shape.
    preflight_targets: BTreeMap<String, PreflightTarget>,
    /// The position of the first operation whose route fails closed.
    first_closed: Option<SourcePos>,
}

struct PreflightTarget {
    pattern: String,
    service: String,
}

impl Translation<'_> {
    /// Adds routes that forward CORS preflights, because documents rarely list `OPTIONS`
    /// operations.
    fn add_preflights(&mut self) {
        // A preflight pattern could also match a path that must fail closed.
        if let Some(source_pos) = &self.first_closed {
            let text = "preflights get no route: add the plugin `cors` if browsers call this API from other origins";
            return self
                .draft
                .warnings
                .push(ImportWarning::note(source_pos, text));
        }
        let mut by_service = BTreeMap::<&str, Vec<&PreflightTarget>>::new();
        for (shape, path) in &self.preflight_targets {
            let has_route = ["OPTIONS", "ANY"].into_iter().any(|method| {
                self.route_lines
                    .contains_key(&(method.to_owned(), shape.clone()))
            });
            if !has_route {
                by_service.entry(&path.service).or_default().push(path);
            }
        }
        for (service, targets) in by_service {
            let name = self
                .draft
                .reserve_name(Kind::Route, &names::preflights(service));
            let paths = Vec::from_iter(targets.iter().map(|target| &target.pattern));
            let route = json!({
                "name": name,
                "paths": paths,
                "methods": ["OPTIONS"],
                "headers": {"Access-Control-Request-Method": "//", "Origin": "//"},
                "service": service,
            });
            let purpose = "Forwards CORS preflight requests to the upstream.".to_owned();
            self.draft
                .add_with_origins(Kind::Route, route, Vec::new(), vec![purpose]);
        }
    }

    fn add_path(&mut self, path: &Key, item: &Node) -> Result<(), String> {
        let source_pos = self.document.source_pos(path.span);
        if !path.text.starts_with('/') {
            return Err(self.document.error(path.span, "a path must begin with `/`"));
        }
        let Some(referred) = self.document.resolve(item)? else {
            let text = format!("`{}` is omitted: its `$ref` cannot be followed", path.text);
            self.draft
                .warnings
                .push(ImportWarning::note(&source_pos, text));
            return Ok(());
        };
        let Some(template) = paths::Template::parse(&path.text) else {
            let text = format!("`{}` is omitted: the path is invalid", path.text);
            self.draft
                .warnings
                .push(ImportWarning::note(&source_pos, text));
            return Ok(());
        };
        // A path item may define operations in addition to its `$ref`.
        let own = entries(item).iter();
        let inherited = entries(referred)
            .iter()
            .filter(|(key, _)| item.get(&key.text).is_none());
        let mut operations = Vec::new();
        for field in own.chain(inherited) {
            let (key, value) = field;
            if key.text == "additionalOperations" {
                operations.extend(entries(value));
            } else if key.text == ANY_METHOD || METHODS.contains(&key.text.as_str()) {
                operations.push(field);
            }
        }
        for (method, operation) in operations {
            self.add_operation(&template, method, [operation, item, referred])?;
        }
        Ok(())
    }

    /// Adds the route for an operation. `owners` contains the operation, its path item and the path
    /// item's `$ref` target.
    fn add_operation(
        &mut self,
        template: &paths::Template,
        key: &Key,
        owners: [&Node; 3],
    ) -> Result<(), String> {
        let operation = owners[0];
        let source_pos = self.document.source_pos(key.span);
        let method = match key.text.as_str() {
            ANY_METHOD => "ANY".to_owned(),
            name => name.to_ascii_uppercase(),
        };
        let identity = (method.clone(), template.shape.clone());
        if let Some(line) = self.route_lines.get(&identity) {
            let text = format!(
                "`{method} {}` is omitted: the operation in line {line} gets the same requests",
                template.pattern
            );
            self.draft
                .warnings
                .push(ImportWarning::note(&source_pos, text));
            return Ok(());
        }
        self.route_lines.insert(identity, source_pos.line);
        if self.route_lines.len() > MAX_OPERATIONS {
            return Err(format!(
                "{source_pos}: the file has more than {MAX_OPERATIONS} operations: split it"
            ));
        }
        let mut warnings = Vec::new();
        if template.had_query {
            warnings.push(ImportWarning::note(
                &source_pos,
                "the path ends before its `?` or `#`",
            ));
        }
        warnings.extend(security::other_gateway_warnings(self.document, &owners)?);
        if self.security_note.is_none() && !has_blocking_warning(&warnings) {
            self.security_note = security::note(self.document, operation);
        }
        let preferred_name = match operation.get("operationId").and_then(Node::as_str) {
            Some(id) if id.contains(|ch: char| ch.is_ascii_alphanumeric()) => separate_words(id),
            _ => separate_words(&format!("{method} {}", template.pattern)),
        };
        let mut route = json!({
            "paths": [template.pattern],
            "service": self.servers.service(&owners, &mut self.draft)?,
        });
        if key.text != ANY_METHOD {
            route["methods"] = json!([method]);
        }
        if has_blocking_warning(&warnings) {
            self.first_closed.get_or_insert(source_pos.clone());
        }
        self.preflight_targets
            .entry(template.shape.clone())
            .or_insert_with(|| PreflightTarget {
                pattern: template.pattern.clone(),
                service: route["service"].as_str().unwrap_or_default().to_owned(),
            });
        self.routes.push(UnnamedRoute {
            fields: route,
            warnings,
            source_pos,
            preferred_name,
            identity: format!("{method} {}", template.shape),
        });
        Ok(())
    }
}

/// Splits camel case into words: `listPets` becomes `list Pets`.
fn separate_words(name: &str) -> String {
    let mut out = String::new();
    for ch in name.chars() {
        if ch.is_ascii_uppercase() && out.ends_with(|last: char| last.is_ascii_lowercase()) {
            out.push(' ');
        }
        out.push(ch);
    }
    out
}
