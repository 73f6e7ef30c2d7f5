//! Compiles an OpenAPI document into operations, and finds a request's operation by path and
//! method.

use crate::FormatChecks;
use crate::body::BodyRules;
use crate::document::{Document, entries, items, join};
use crate::mock::{Mock, MockCompiler};
use crate::parameters::{Parameter, Parameters, ShapeCache};
use crate::paths::{PathTree, Template, strip_base};
use crate::schema::{SchemaCompiler, Schemas};
use crate::servers::{Mount, ServerPaths};
use dgate_core::{Request, query};
use http::Method;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const METHODS: [&str; 9] = [
    "get", "put", "post", "delete", "options", "head", "patch", "trace", "query",
];
/// The key of an operation that accepts every method.
const ANY: &str = "ANY";
/// Limits the operations, parameters, media types and responses, which references can multiply.
const MAX_PARTS: usize = 500_000;
const MAX_OPERATION_ID_CHARS: usize = 256;
const MAX_PARAMETERS: usize = 1000;

/// A path's operation indexes, by method and then by the query string in the path template. The map
/// is sorted, so the operation without a query comes first.
type Methods = BTreeMap<String, BTreeMap<String, usize>>;

/// Selects the operation whose query parameters all appear in the request, or else the first one.
/// Some documents distinguish operations by a fixed query, as in `/responses?beta=true`.
fn select_by_query(variants: &BTreeMap<String, usize>, request_query: &str) -> Option<usize> {
    if variants.len() == 1 {
        return variants.values().next().copied();
    }
    let matching = variants.iter().rfind(|(fixed, _)| {
        query::parameters(fixed).all(|pair| {
            query::first_value(request_query, &pair.name()).as_deref()
                == Some(pair.value().as_bytes())
        })
    });
    matching
        .or(variants.first_key_value())
        .map(|(_, index)| *index)
}

#[derive(Default)]
pub(crate) struct Operation {
    /// The `operationId`, or else the method and the path template.
    pub(crate) name: String,
    pub(crate) parameters: Parameters,
    pub(crate) body: Option<Arc<BodyRules>>,
    pub(crate) mock: Mock,
    /// The JSON pointer of the Operation Object.
    pub(crate) pointer: String,
    pub(crate) method: Method,
    pub(crate) template: Arc<Template>,
    /// The index in [`ServerPaths`], if the operation does not use the document's server.
    pub(crate) server: Option<usize>,
}

/// A compiled OpenAPI document.
pub(crate) struct Api {
    paths: PathTree<Methods>,
    pub(crate) operations: Vec<Operation>,
    pub(crate) schemas: Schemas,
    pub(crate) servers: ServerPaths,
    pub(crate) warnings: Vec<String>,
    /// The message about the first `$ref` without a target.
    pub(crate) broken_reference: Option<String>,
}

impl Api {
    pub(crate) fn compile(
        json: &str,
        with_mocks: bool,
        formats: FormatChecks,
    ) -> Result<Self, String> {
        crate::schema::check_schema_count(json)?;
        let root: Value = serde_json::from_str(json)
            .map_err(|error| format!("the document is not valid JSON: {error}"))?;
        let document = Document::new(&root)?;
        let mut compiler = ApiCompiler {
            document: &document,
            schemas: SchemaCompiler::new(&document, formats),
            shapes: ShapeCache::default(),
            mocks: with_mocks.then(MockCompiler::default),
            paths: PathTree::default(),
            servers: ServerPaths::new(&root),
            operations: Vec::new(),
            part_count: 0,
        };
        for (path, item) in entries(&root["paths"]).filter(|(path, _)| !path.starts_with("x-")) {
            compiler.add_path(path, item)?;
        }
        let ApiCompiler {
            schemas,
            paths,
            servers,
            operations,
            ..
        } = compiler;
        let translation = schemas.finish()?;
        let mut warnings = document.warnings();
        let broken_reference = document.broken_reference.get().cloned();
        if operations.is_empty() {
            warnings.push("the document has no operations: add them under `paths`".to_owned());
        }
        // Free the document before compiling the validator, to reduce peak memory usage.
        drop(root);
        Ok(Self {
            paths,
            operations,
            schemas: translation.compile()?,
            servers,
            warnings,
            broken_reference,
        })
    }

    /// Returns the index of a request's operation, and collects the segments with its variables.
    pub(crate) fn find<'p>(
        &self,
        mounts: &[Mount],
        req: &Request,
        path: &'p str,
        segments: &mut Vec<&'p str>,
    ) -> Option<usize> {
        let method = req.method();
        let query = req.uri().query().unwrap_or_default();
        let fallback = if method == Method::HEAD { "GET" } else { ANY };
        mounts.iter().find_map(|mount| {
            let path = strip_base(path, &mount.prefix)?;
            self.paths.find(path, segments, &mut |methods: &Methods| {
                [method.as_str(), fallback, ANY]
                    .into_iter()
                    .filter_map(|name| select_by_query(methods.get(name)?, query))
                    .find(|index| mount.serves(self.operations[*index].server))
            })
        })
    }

    /// The value of `Allow` for a path. It is empty if the path is unknown.
    pub(crate) fn allowed_methods(&self, mounts: &[Mount], path: &str) -> String {
        let mut allowed = BTreeSet::new();
        for mount in mounts {
            let Some(path) = strip_base(path, &mount.prefix) else {
                continue;
            };
            let is_served = |index: &usize| mount.serves(self.operations[*index].server);
            self.paths
                .find(path, &mut Vec::new(), &mut |methods: &Methods| {
                    for (method, variants) in methods {
                        if variants.values().any(is_served) {
                            allowed.insert(method.clone());
                        }
                    }
                    None::<()>
                });
        }
        if allowed.contains("GET") {
            allowed.insert("HEAD".to_owned());
        }
        Vec::from_iter(allowed).join(", ")
    }
}

struct ApiCompiler<'a> {
    document: &'a Document<'a>,
    schemas: SchemaCompiler<'a>,
    shapes: ShapeCache,
    mocks: Option<MockCompiler>,
    paths: PathTree<Methods>,
    servers: ServerPaths,
    operations: Vec<Operation>,
    part_count: usize,
}

impl<'a> ApiCompiler<'a> {
    /// Compiles the operations of one Path Item Object.
    fn add_path(&mut self, path: &str, item: &'a Value) -> Result<(), String> {
        let Some(template) = Template::parse(path) else {
            self.document
                .warn(item, "the path is invalid, so its operations are unknown");
            return Ok(());
        };
        let template = Arc::new(template);
        let document = self.document;
        let referenced = document.resolve(item).unwrap_or(item);
        let inherited = items(item.get("parameters").unwrap_or(&referenced["parameters"]));
        let query = path.split_once('?').map_or("", |(_, query)| query);
        for (method, (pointer, definition)) in operation_definitions(document, path, item) {
            let greedy_segment = template.greedy_segment;
            let index = self.register(&template, greedy_segment, &method, query);
            // Duplicate operations are ambiguous, so disable their validation.
            if index < self.operations.len() {
                document.warn(
                    item,
                    format!("another {method} operation matches the same requests"),
                );
                self.operations[index].parameters = Parameters::default();
                self.operations[index].body = None;
                continue;
            }
            let mut operation = Operation::default();
            if let Some(definition) = document.resolve(definition) {
                operation = self.compile_operation(definition, inherited, &template)?;
                operation.server = self.servers.add(document, &[definition, item, referenced]);
                let parameters = inherited.iter().chain(items(&definition["parameters"]));
                let file_path_segment = parameters
                    .filter_map(|parameter| file_path_variable(document, parameter))
                    .filter_map(|name| template.segment_of(name))
                    .max();
                if greedy_segment.is_none() && file_path_segment.is_some() {
                    self.register(&template, file_path_segment, &method, query);
                }
            }
            if operation.name.is_empty() {
                operation.name = format!("{method} {path}");
            }
            operation.pointer = document.resolve_pointer(pointer);
            operation.method = method.parse().unwrap_or_default();
            operation.template = template.clone();
            self.operations.push(operation);
        }
        Ok(())
    }

    /// Adds the next operation to the path tree, unless another one is in its place. Returns the
    /// index of the operation that is there afterwards.
    fn register(
        &mut self,
        template: &Template,
        greedy_segment: Option<usize>,
        method: &str,
        query: &str,
    ) -> usize {
        let methods = self.paths.entry(template, greedy_segment);
        let variants = methods.entry(method.to_owned()).or_default();
        *variants
            .entry(query.to_owned())
            .or_insert(self.operations.len())
    }

    fn compile_operation(
        &mut self,
        definition: &'a Value,
        inherited: &'a [Value],
        template: &Template,
    ) -> Result<Operation, String> {
        let document = self.document;
        let operation_parameters = items(&definition["parameters"]);
        let body = definition
            .get("requestBody")
            .and_then(|body| document.resolve(body));
        let parameter_count = inherited.len() + operation_parameters.len();
        self.part_count += 1 + parameter_count + entries(&definition["responses"]).count();
        self.part_count += body.map_or(0, |body| entries(&body["content"]).count());
        if self.part_count > MAX_PARTS {
            return Err(format!(
                "the document has more than {MAX_PARTS} operations, parameters, bodies and responses: split it"
            ));
        }
        if parameter_count > MAX_PARAMETERS {
            document.warn(
                definition,
                format!("it has more than {MAX_PARAMETERS} parameters"),
            );
            return Ok(Operation::default());
        }
        if definition["parameters"].is_object() {
            document.warn(&definition["parameters"], "it must be a list");
        }
        let mut parameters = Parameters::default();
        for source in inherited
            .iter()
            .chain(operation_parameters)
            .filter_map(|source| document.resolve(source))
        {
            if let Some(parameter) = Parameter::new(
                document,
                source,
                &template.variables,
                &mut self.schemas,
                &mut self.shapes,
            ) {
                parameters.insert(parameter);
            }
        }
        Ok(Operation {
            name: definition["operationId"]
                .as_str()
                .unwrap_or_default()
                .chars()
                .take(MAX_OPERATION_ID_CHARS)
                .collect(),
            parameters,
            body: body
                .and_then(|body| {
                    BodyRules::new(document, body, &mut self.schemas, &mut self.shapes)
                })
                .map(Arc::new),
            mock: match &mut self.mocks {
                Some(mocks) => mocks.compile(document, definition)?,
                None => Mock::default(),
            },
            ..Operation::default()
        })
    }
}

/// The operations of a Path Item Object by method, each with its JSON pointer.
fn operation_definitions<'a>(
    document: &Document<'a>,
    path: &str,
    item: &'a Value,
) -> BTreeMap<String, (String, &'a Value)> {
    let item_pointer = join("/paths", path);
    let mut definitions = BTreeMap::new();
    let mut sources = Vec::new();
    match document.resolve(item) {
        Some(target) => sources.push((document.resolve_pointer(item_pointer.clone()), target)),
        // Accept every method without validation.
        None => {
            definitions.insert(ANY.to_owned(), (join(&item_pointer, ANY), &Value::Null));
        }
    }
    sources.push((item_pointer, item));
    for (source_pointer, source) in sources {
        for (key, value) in entries(source) {
            let pointer = join(&source_pointer, key);
            if METHODS.contains(&key.as_str()) {
                definitions.insert(key.to_ascii_uppercase(), (pointer, value));
            } else if key == "x-amazon-apigateway-any-method" {
                definitions.insert(ANY.to_owned(), (pointer, value));
            } else if key == "additionalOperations" {
                for (name, value) in entries(value) {
                    definitions.insert(name.to_ascii_uppercase(), (join(&pointer, name), value));
                }
            }
        }
    }
    definitions
}

/// The name of a path parameter that may contain slashes, although its template does not say so.
///
/// FastAPI and Django omit the `path` converter from their documents, so the name is often the only
/// sign. Other strings match one segment, because `/users/{name}` must not admit an undocumented
/// `/users/ann/secrets`.
fn file_path_variable<'a>(document: &Document<'a>, parameter: &'a Value) -> Option<&'a str> {
    let parameter = document.resolve(parameter)?;
    let name = parameter["name"].as_str()?;
    if parameter["in"] != "path" {
        return None;
    }
    let schemas = document.with_inherited(&parameter["schema"]);
    let is_string = schemas.iter().any(|schema| schema["type"] == "string");
    let is_file_path = is_string && name.to_ascii_lowercase().ends_with("path")
        || schemas.iter().any(|schema| schema["format"] == "path")
        || parameter["allowReserved"] == true
        || parameter["x-multi-segment"] == true;
    is_file_path.then_some(name)
}
