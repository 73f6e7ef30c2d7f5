//! The structure of a schema: which subschemas it applies to which parts of a value.
//!
//! `failures` follows this structure to find errors. References are resolved, and the spellings of
//! all drafts become one set of [`Rule`]s. Keywords that contain no subschema, such as `minimum`,
//! remain the library's job, as an [`Assertion`].

use crate::height::index_references;
use crate::node::Nodes;
use crate::options::SchemaOptions;
use crate::stack::{REUSED_STACK_BYTES, with_stack};
use crate::{build, children};
use jsonschema::{Draft, ReferencingError, Validator};
use serde_json::{Map, Value, json};
use std::collections::HashMap;
use std::ops::{Index, RangeInclusive};
use std::ptr;
use std::sync::{Arc, OnceLock};

/// The keywords without subschemas, except those that have their own [`AssertionKind`].
const OTHER_ASSERTIONS: [&str; 18] = [
    "contentEncoding",
    "contentMediaType",
    "dependentRequired",
    "enum",
    "exclusiveMaximum",
    "exclusiveMinimum",
    "format",
    "maxItems",
    "maxLength",
    "maxProperties",
    "maximum",
    "minItems",
    "minLength",
    "minProperties",
    "minimum",
    "multipleOf",
    "required",
    "uniqueItems",
];

/// A subschema's position in [`Subschemas`].
pub(crate) type Id = usize;
/// The schema `true`.
pub(crate) const ALWAYS: Id = 0;
/// The schema `false`.
pub(crate) const NEVER: Id = 1;

/// All subschemas that a schema can apply.
pub(crate) struct Subschemas {
    list: Vec<Subschema>,
    pub(crate) root: Id,
    pub(crate) options: SchemaOptions,
}

#[derive(Default)]
pub(crate) struct Subschema {
    pub(crate) rules: Box<[Rule]>,
    /// The `x-expect` keyword, which describes the valid values in words.
    pub(crate) expectation: Option<Box<str>>,
}

pub(crate) enum Rule {
    Assertion(Arc<Assertion>),
    /// A reference, or a member of `allOf`.
    Also(Id),
    AnyOf(Vec<Id>),
    OneOf(Vec<Id>),
    Not {
        schema: Id,
        /// The schema as JSON, unless it contains subschemas.
        text: Option<Box<str>>,
    },
    If {
        condition: Id,
        then: Id,
        otherwise: Id,
    },
    /// The schema applies if the object contains the property.
    Dependent {
        property: Box<str>,
        schema: Id,
    },
    Properties(Box<Properties>),
    PropertyNames(Id),
    Items {
        prefix: Vec<Id>,
        rest: Option<Id>,
    },
    Contains {
        schema: Id,
        count: RangeInclusive<u64>,
    },
    UnevaluatedProperties(Id),
    UnevaluatedItems(Id),
}

/// `properties`, `patternProperties` and `additionalProperties`.
pub(crate) struct Properties {
    /// Sorted by name.
    pub(crate) named: Vec<(Box<str>, Id)>,
    pub(crate) patterns: Vec<(Arc<Assertion>, Id)>,
    pub(crate) additional: Option<Id>,
}

/// Keywords without subschemas. Equal assertions are shared, and compiled when an invalid value
/// first needs them.
pub(crate) struct Assertion {
    pub(crate) kind: AssertionKind,
    /// A schema as JSON text, which takes a fraction of the memory of a tree.
    keywords: Arc<str>,
    draft: Draft,
    validator: OnceLock<Option<Validator<Nodes>>>,
}

pub(crate) enum AssertionKind {
    /// `type`, with its names.
    Type(Vec<String>),
    /// `const`, or an `enum` with one value.
    Constant,
    /// `pattern`, before its translation.
    Pattern(String),
    Other,
}

/// How a keyword names a subschema.
enum Link<'a> {
    Inline(&'a Value),
    Reference(&'a str),
    RecursiveReference,
}

impl Subschemas {
    /// Reads a valid schema. A dynamic reference gets the target that it has on the first path to
    /// it.
    pub(crate) fn new(root: &Value, options: SchemaOptions) -> Result<Self, ReferencingError> {
        let draft = Draft::default().detect(root);
        let (registry, base_uri) = index_references(root)?;
        let resolver = registry.resolver(base_uri);
        let resolver = resolver.in_subresource(draft.create_resource_ref(root))?;

        let mut list = vec![Subschema::default(), Subschema::default()];
        let mut pending = Vec::new();
        let root_id = match root {
            Value::Object(_) => {
                list.push(Subschema::default());
                pending.push((list.len() - 1, root, resolver, draft));
                list.len() - 1
            }
            _ => boolean_id(root),
        };
        let mut ids = HashMap::from([(ptr::from_ref(root), root_id)]);
        let mut assertions = HashMap::new();
        while let Some((id, schema, resolver, draft)) = pending.pop() {
            let mut reader = RuleReader {
                schema,
                draft,
                assertions: &mut assertions,
                rules: Vec::new(),
                resolve: |link| {
                    let target = match link {
                        Link::Inline(child) => {
                            let draft = draft.detect(child);
                            let inner = resolver.in_subresource(draft.create_resource_ref(child));
                            inner.map(|inner| (child, inner, draft))
                        }
                        Link::Reference(uri) => {
                            resolver.lookup(uri).map(|found| found.into_inner())
                        }
                        Link::RecursiveReference => {
                            let found = resolver.lookup_recursive_ref();
                            found.map(|found| found.into_inner())
                        }
                    };
                    // The compiler has accepted the schema, so it never reaches a broken part.
                    let Ok((target, resolver, draft)) = target else {
                        return ALWAYS;
                    };
                    if !target.is_object() {
                        return boolean_id(target);
                    }
                    *ids.entry(ptr::from_ref(target)).or_insert_with(|| {
                        list.push(Subschema::default());
                        pending.push((list.len() - 1, target, resolver, draft));
                        list.len() - 1
                    })
                },
            };
            reader.read();
            let rules = reader.rules.into();
            let expectation = schema["x-expect"].as_str().map(Box::from);
            list[id] = Subschema { rules, expectation };
        }
        Ok(Self {
            list,
            root: root_id,
            options,
        })
    }

    /// Returns an assertion's validator. It is `None` if the library rejects the keywords on their
    /// own, which it does only for a schema with a custom meta-schema.
    pub(crate) fn validator<'a>(&self, assertion: &'a Assertion) -> Option<&'a Validator<Nodes>> {
        let compile = || {
            let keywords = serde_json::from_str(&assertion.keywords).ok()?;
            let draft = assertion.draft.min(Draft::Draft202012);
            let options = self.options.for_library().with_draft(draft);
            build(options, &keywords, self.options.checks_formats).ok()
        };
        // The caller's stack may be almost full.
        let validator = assertion
            .validator
            .get_or_init(|| with_stack(REUSED_STACK_BYTES, compile));
        validator.as_ref()
    }
}

impl Index<Id> for Subschemas {
    type Output = Subschema;

    fn index(&self, id: Id) -> &Subschema {
        &self.list[id]
    }
}

fn boolean_id(schema: &Value) -> Id {
    if *schema == false { NEVER } else { ALWAYS }
}

/// Converts the keywords of one subschema to rules, in the order in which errors are listed.
struct RuleReader<'a, 'r, F: FnMut(Link<'a>) -> Id> {
    schema: &'a Value,
    draft: Draft,
    assertions: &'r mut HashMap<(Arc<str>, Draft), Arc<Assertion>>,
    resolve: F,
    rules: Vec<Rule>,
}

impl<'a, F: FnMut(Link<'a>) -> Id> RuleReader<'a, '_, F> {
    fn read(&mut self) {
        // Up to draft 7, `$ref` disables the keywords next to it.
        if self.draft > Draft::Draft7 || self.keyword("$ref").is_none() {
            self.read_assertions();
            self.read_object_keywords();
            self.read_array_keywords();
            self.read_combinations();
        }
        self.read_references();
        let properties = self.subschema("unevaluatedProperties");
        let items = self.subschema("unevaluatedItems");
        self.rules
            .extend(properties.map(Rule::UnevaluatedProperties));
        self.rules.extend(items.map(Rule::UnevaluatedItems));
    }

    fn read_assertions(&mut self) {
        if let Some(types) = self.keyword("type") {
            let names = children(types).chain([types]).filter_map(Value::as_str);
            let kind = AssertionKind::Type(names.map(str::to_owned).collect());
            self.add_assertion(kind, &json!({"type": types}));
        }
        if let Some(constant) = self.keyword("const") {
            self.add_assertion(AssertionKind::Constant, &json!({"const": constant}));
        }
        let mut others = Map::new();
        for name in OTHER_ASSERTIONS {
            match self.keyword(name) {
                Some(values) if name == "enum" && children(values).count() == 1 => {
                    self.add_assertion(AssertionKind::Constant, &json!({"enum": values}));
                }
                Some(value) => _ = others.insert(name.to_owned(), value.clone()),
                None => {}
            }
        }
        if !others.is_empty() {
            self.add_assertion(AssertionKind::Other, &others.into());
        }
        if let Some(pattern) = self.keyword("pattern").and_then(Value::as_str) {
            let assertion = self.pattern(pattern);
            self.rules.push(Rule::Assertion(assertion));
        }
    }

    fn read_object_keywords(&mut self) {
        let mut properties = Properties {
            named: Vec::new(),
            patterns: Vec::new(),
            additional: self.subschema("additionalProperties"),
        };
        for (name, schema) in self.entries("properties") {
            let schema = self.inline(schema);
            properties.named.push((name.as_str().into(), schema));
        }
        properties.named.sort_unstable();
        for (pattern, schema) in self.entries("patternProperties") {
            let entry = (self.pattern(pattern), self.inline(schema));
            properties.patterns.push(entry);
        }
        let is_empty = properties.named.is_empty() && properties.patterns.is_empty();
        if !is_empty || properties.additional.is_some() {
            self.rules.push(Rule::Properties(Box::new(properties)));
        }
        let names = self.subschema("propertyNames");
        self.rules.extend(names.map(Rule::PropertyNames));

        let dependencies = self.entries("dependencies");
        for (property, dependency) in dependencies.chain(self.entries("dependentSchemas")) {
            if dependency.is_array() {
                let keywords = json!({"dependencies": {property: dependency}});
                self.add_assertion(AssertionKind::Other, &keywords);
            } else {
                let property = property.as_str().into();
                let schema = self.inline(dependency);
                self.rules.push(Rule::Dependent { property, schema });
            }
        }
    }

    fn read_array_keywords(&mut self) {
        // Before draft 2020-12, a list in `items` had the meaning of `prefixItems`.
        let (prefix, rest) = if self.keyword("items").is_some_and(Value::is_array) {
            (self.list("items"), self.subschema("additionalItems"))
        } else {
            (self.list("prefixItems"), self.subschema("items"))
        };
        if prefix.is_some() || rest.is_some() {
            let prefix = prefix.unwrap_or_default();
            self.rules.push(Rule::Items { prefix, rest });
        }
        if let Some(schema) = self.subschema("contains") {
            let bound = |name| Some(self.keyword(name)?.as_f64()? as u64);
            let min = bound("minContains").unwrap_or(1);
            let count = min..=bound("maxContains").unwrap_or(u64::MAX);
            self.rules.push(Rule::Contains { schema, count });
        }
    }

    fn read_combinations(&mut self) {
        let all = self.list("allOf").unwrap_or_default();
        let any = self.list("anyOf");
        let one = self.list("oneOf");
        self.rules.extend(all.into_iter().map(Rule::Also));
        self.rules.extend(any.map(Rule::AnyOf));
        self.rules.extend(one.map(Rule::OneOf));
        if let Some(negated) = self.keyword("not") {
            let is_flat = !children(negated)
                .any(|part| part.is_object() || children(part).any(Value::is_object));
            let text =
                (is_flat && negated.get("$ref").is_none()).then(|| negated.to_string().into());
            let schema = self.inline(negated);
            self.rules.push(Rule::Not { schema, text });
        }
        if let Some(condition) = self.subschema("if") {
            let then = self.subschema("then").unwrap_or(ALWAYS);
            let otherwise = self.subschema("else").unwrap_or(ALWAYS);
            self.rules.push(Rule::If {
                condition,
                then,
                otherwise,
            });
        }
    }

    fn read_references(&mut self) {
        for name in ["$ref", "$dynamicRef"] {
            if let Some(uri) = self.keyword(name).and_then(Value::as_str) {
                let target = (self.resolve)(Link::Reference(uri));
                self.rules.push(Rule::Also(target));
            }
        }
        if self.draft == Draft::Draft201909 && self.keyword("$recursiveRef").is_some() {
            let target = (self.resolve)(Link::RecursiveReference);
            self.rules.push(Rule::Also(target));
        }
    }

    /// Returns a keyword's value, unless the subschema's draft ignores the keyword.
    fn keyword(&self, name: &str) -> Option<&'a Value> {
        let value = self.schema.get(name)?;
        self.draft.is_known_keyword(name).then_some(value)
    }

    fn entries(&self, name: &str) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a, F> {
        let map = self.keyword(name).and_then(Value::as_object);
        map.into_iter().flatten()
    }

    fn inline(&mut self, schema: &'a Value) -> Id {
        (self.resolve)(Link::Inline(schema))
    }

    fn subschema(&mut self, name: &str) -> Option<Id> {
        let schema = self.keyword(name)?;
        Some(self.inline(schema))
    }

    fn list(&mut self, name: &str) -> Option<Vec<Id>> {
        let schemas = self.keyword(name)?.as_array()?;
        Some(schemas.iter().map(|schema| self.inline(schema)).collect())
    }

    fn pattern(&mut self, pattern: &str) -> Arc<Assertion> {
        let kind = AssertionKind::Pattern(pattern.to_owned());
        self.assertion(kind, &json!({"pattern": pattern}))
    }

    fn add_assertion(&mut self, kind: AssertionKind, keywords: &Value) {
        let assertion = self.assertion(kind, keywords);
        self.rules.push(Rule::Assertion(assertion));
    }

    fn assertion(&mut self, kind: AssertionKind, keywords: &Value) -> Arc<Assertion> {
        let keywords: Arc<str> = keywords.to_string().into();
        let draft = self.draft;
        let entry = self.assertions.entry((keywords.clone(), draft));
        let assertion = entry.or_insert_with(|| {
            Arc::new(Assertion {
                kind,
                keywords,
                draft,
                validator: OnceLock::new(),
            })
        });
        assertion.clone()
    }
}
