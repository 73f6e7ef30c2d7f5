//! Compiles an OpenAPI document into operations, and finds a request's operation by path and
//! method.

use crate::body::BodyRules;
use crate::document::{Document, entries, items};
use crate::mock::{Mock, MockCompiler};
use crate::parameters::{Parameter, Parameters, ShapeCache};
use crate::paths::{PathTree, Template};
use crate::schema::{SchemaCompiler, Schemas};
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
}

/// A compiled OpenAPI document.
pub(crate) struct Api {
    paths: PathTree<Methods>,
    pub(crate) operations: Vec<Operation>,
    pub(crate) schemas: Schemas,
    pub(crate) server_path: String,
    pub(crate) warnings: Vec<String>,
}

impl Api {
    pub(crate) fn compile(json: &str, with_mocks: bool) -> Result<Self, String> {
        let root: Value = serde_json::from_str(json)
            .map_err(|error| format!("the document is not valid JSON: {error}"))?;
        let document = Document::new(&root)?;
        let mut compiler = ApiCompiler {
            document: &document,
            schemas: SchemaCompiler::new(&document),
            shapes: ShapeCache::default(),
            mocks: with_mocks.then(MockCompiler::default),
            paths: PathTree::default(),
            operations: Vec::new(),
            part_count: 0,
        };
        for (path, item) in entries(&root["paths"]).filter(|(path, _)| !path.starts_with("x-")) {
            compiler.add_path(path, item)?;
        }
        let ApiCompiler {
            schemas,
            paths,
            operations,
            ..
        } = compiler;
        let translation = schemas.finish()?;
        let server_path = document.server_path();
        let mut warnings = document.warnings();
        if operations.is_empty() {
            warnings.push("the document has no operations: add them under `paths`".to_owned());
        }
        // Free the document before compiling the validator, to reduce peak memory usage.
        drop(root);
        Ok(Self {
            paths,
            operations,
            schemas: translation.compile()?,
            server_path,
            warnings,
        })
    }

    /// Returns the index of a request's operation, and collects the values of its path variables.
    pub(crate) fn find<'p>(
        &self,
        req: &Request,
        path: &'p str,
        variables: &mut Vec<&'p str>,
    ) -> Option<usize> {
        let method = req.method();
        let query = req.uri().query().unwrap_or_default();
        let fallback = if method == Method::HEAD { "GET" } else { ANY };
        self.paths.find(path, variables, &mut |methods: &Methods| {
            [method.as_str(), fallback, ANY]
                .into_iter()
                .find_map(|name| select_by_query(methods.get(name)?, query))
        })
    }

    /// The value of `Allow` for a path. It is empty if the path is unknown.
    pub(crate) fn allowed_methods(&self, path: &str) -> String {
        let mut allowed = BTreeSet::new();
        self.paths
            .find(path, &mut Vec::new(), &mut |methods: &Methods| {
                allowed.extend(methods.keys().cloned());
                None::<()>
            });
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
        let mut definitions = BTreeMap::new();
        // If the item's `$ref` cannot be resolved, accept every method without validation.
        let referenced = self.document.resolve(item).unwrap_or_else(|| {
            definitions.insert(ANY.to_owned(), &Value::Null);
            item
        });
        for (key, value) in entries(referenced).chain(entries(item)) {
            if METHODS.contains(&key.as_str()) {
                definitions.insert(key.to_ascii_uppercase(), value);
            } else if key == "x-amazon-apigateway-any-method" {
                definitions.insert(ANY.to_owned(), value);
            } else if key == "additionalOperations" {
                definitions
                    .extend(entries(value).map(|(name, value)| (name.to_ascii_uppercase(), value)));
            }
        }
        let inherited = items(item.get("parameters").unwrap_or(&referenced["parameters"]));
        let query = path.split_once('?').map_or("", |(_, query)| query);
        for (method, definition) in definitions {
            let variants = self
                .paths
                .entry(&template)
                .entry(method.clone())
                .or_default();
            let index = *variants
                .entry(query.to_owned())
                .or_insert(self.operations.len());
            // Duplicate operations are ambiguous, so disable their validation.
            if index < self.operations.len() {
                self.document.warn(
                    item,
                    format!("another {method} operation matches the same requests"),
                );
                self.operations[index].parameters = Parameters::default();
                self.operations[index].body = None;
                continue;
            }
            let mut operation = match self.document.resolve(definition) {
                Some(definition) => self.compile_operation(definition, inherited, &template)?,
                None => Operation::default(),
            };
            if operation.name.is_empty() {
                operation.name = format!("{method} {path}");
            }
            self.operations.push(operation);
        }
        Ok(())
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
        })
    }
}
