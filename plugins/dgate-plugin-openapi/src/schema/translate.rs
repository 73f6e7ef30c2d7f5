//! Translates OpenAPI request schemas to JSON Schema 2020-12.
//!
//! Each referenced schema becomes a numbered definition in `$defs`. Unsupported constraints are
//! dropped, and their schema is marked `INEXACT` so that `relax` can adjust the keywords that
//! depend on it.

use super::keywords::{has_impossible_enum, holds_list, holds_map, holds_schema, is_supported};
use super::{DEFINITIONS, INEXACT, SchemaId, Schemas, add_constraint};
use super::{chains, discriminator, patterns, relax};
use crate::document::{Document, NodeId, entries, items, node_id};
use dgate_core::json_schema::{self, GuardedValidator};
use serde_json::{Map, Value, json};
use std::collections::{BTreeSet, HashMap};

const MAX_SCHEMAS: usize = 500_000;
/// OpenAPI's formats that only tell code generators how to represent a value.
const ANNOTATION_FORMATS: [&str; 5] = ["double", "float", "int32", "int64", "password"];

/// What a schema's meaning depends on, besides the schema itself.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Context<'a> {
    /// The properties that other schemas of the same object declare as `readOnly`.
    read_only: BTreeSet<&'a str>,
    /// Whether the schema is inherited by one of its subtypes through `allOf`. Subtype selection is
    /// then skipped, because it would lead back to that subtype.
    is_base: bool,
}

pub(crate) struct SchemaCompiler<'a> {
    document: &'a Document<'a>,
    /// The source of each definition. Translating a definition may append others.
    sources: Vec<(&'a Value, Context<'a>)>,
    /// The index in `sources` of each schema and context.
    indexes: HashMap<(NodeId, Context<'a>), usize>,
    /// The root schema's properties, one for each parameter or body schema.
    entry_points: Map<String, Value>,
    patterns: HashMap<&'a str, Result<Value, String>>,
    checked_formats: HashMap<&'a str, bool>,
    translated_count: usize,
}

impl<'a> SchemaCompiler<'a> {
    pub(crate) fn new(document: &'a Document<'a>) -> Self {
        Self {
            document,
            sources: Vec::new(),
            indexes: HashMap::new(),
            entry_points: Map::new(),
            patterns: HashMap::new(),
            checked_formats: HashMap::new(),
            translated_count: 0,
        }
    }

    /// Registers the schema of a parameter or a body. A missing schema accepts everything.
    pub(crate) fn add(&mut self, schema: &'a Value) -> SchemaId {
        let name = self.define(schema, Context::default()).to_string();
        self.entry_points.insert(
            name.clone(),
            json!({"$ref": format!("{DEFINITIONS}{name}")}),
        );
        SchemaId(name)
    }

    /// Returns the translation, which no longer needs the document.
    pub(crate) fn finish(mut self) -> Result<Translation, String> {
        let mut definitions = Vec::new();
        while let Some((schema, context)) = self.sources.get(definitions.len()).cloned() {
            definitions.push(self.translate(schema, context));
            if self.translated_count > MAX_SCHEMAS {
                return Err(format!(
                    "requests use more than {MAX_SCHEMAS} schemas: split the document"
                ));
            }
        }
        for index in chains::cut_chains(&mut definitions) {
            self.document.warn(
                self.sources[index].0,
                "a reference to it is circular or nested too deeply",
            );
        }
        relax::relax_all(&mut definitions);
        let numbered = definitions.into_iter().enumerate();
        let mut root = json!({});
        root["$defs"] = numbered
            .map(|(index, schema)| (index.to_string(), schema))
            .collect();
        root["properties"] = self.entry_points.into();
        Ok(Translation { root })
    }

    /// Returns the index of a schema's definition, queuing it for translation if it is new.
    fn define(&mut self, schema: &'a Value, mut context: Context<'a>) -> usize {
        // Keep only the read-only properties that affect this schema, so that most schemas need
        // just one definition.
        if !context.read_only.is_empty() {
            let parts = self
                .document
                .reachable_schemas(&[schema], &["allOf", "anyOf", "oneOf", "then", "else"]);
            let required = parts.into_iter().flat_map(|part| items(&part["required"]));
            let required: BTreeSet<_> = required.filter_map(Value::as_str).collect();
            context.read_only =
                &(&context.read_only & &required) - &self.read_only_properties(schema);
        }
        *self
            .indexes
            .entry((node_id(schema), context.clone()))
            .or_insert_with(|| {
                self.sources.push((schema, context));
                self.sources.len() - 1
            })
    }

    fn reference(&mut self, schema: &'a Value, context: Context<'a>) -> Value {
        json!({"$ref": format!("{DEFINITIONS}{}", self.define(schema, context))})
    }

    fn read_only_properties(&self, schema: &'a Value) -> BTreeSet<&'a str> {
        let parts = self.document.with_inherited(schema).into_iter();
        parts
            .flat_map(|part| entries(&part["properties"]))
            .filter(|(_, property)| self.document.has_flag(property, "readOnly"))
            .map(|(name, _)| name.as_str())
            .collect()
    }

    fn translate(&mut self, schema: &'a Value, mut context: Context<'a>) -> Value {
        self.translated_count += 1;
        let mut out = json!({});
        match schema {
            Value::Object(_) => {}
            Value::Bool(_) => return schema.clone(),
            Value::Null => out[INEXACT] = true.into(),
            _ => self.drop_constraint(schema, "a schema must be an object", &mut out),
        }
        if ["required", "allOf", "anyOf", "oneOf", "properties"]
            .iter()
            .any(|name| schema.get(name).is_some())
        {
            context.read_only.extend(self.read_only_properties(schema));
        }
        let is_reference = schema.get("$ref").is_some();
        if is_reference {
            out = match self
                .document
                .resolve(schema)
                .and(self.document.target(schema))
            {
                Some(target) => self.reference(target, context.clone()),
                None => json!({INEXACT: true}),
            };
        }
        if !(is_reference && self.document.is_3_0) {
            self.add_keywords(schema, context, &mut out);
        }
        // Documents that were converted to 3.1 often still use `nullable`.
        if schema["nullable"] == true {
            or_null(out)
        } else {
            out
        }
    }

    /// Warns that a constraint is not checked, and marks the output schema as inexact.
    fn drop_constraint(&self, part: &Value, cause: &str, out: &mut Value) {
        self.document.warn(part, cause);
        out[INEXACT] = true.into();
    }

    fn add_keywords(&mut self, schema: &'a Value, mut context: Context<'a>, out: &mut Value) {
        let is_base = std::mem::take(&mut context.is_base);
        for (keyword, value) in entries(schema) {
            match is_supported(keyword, value) {
                Some(true) => self.add_keyword(schema, keyword, &context, out),
                Some(false) => {
                    self.drop_constraint(value, "the value is invalid or unsupported", out)
                }
                None => {}
            }
        }
        // `dependent` applies to whatever `omitted` does not cover. If `omitted` was dropped,
        // `dependent` would reject valid values, so disable it.
        for (omitted, dependent) in [
            ("properties", "additionalProperties"),
            ("patternProperties", "additionalProperties"),
            ("prefixItems", "items"),
        ] {
            if schema.get(omitted).is_some() && out.get(omitted).is_none() {
                out[dependent] = true.into();
            }
        }
        if !is_base {
            self.add_unions(schema, &context, out);
        }
    }

    fn add_keyword(
        &mut self,
        schema: &'a Value,
        keyword: &str,
        context: &Context<'a>,
        out: &mut Value,
    ) {
        let mut value = &schema[keyword];
        // OpenAPI allows no reference here, but bundlers resolve it.
        if keyword == "properties" && value["$ref"].is_string() {
            let Some(target) = self.document.resolve(value) else {
                out[INEXACT] = true.into();
                return;
            };
            value = target;
        }
        match keyword {
            // See `add_unions`.
            "oneOf" | "anyOf" => {}
            "allOf" => {
                for member in items(value) {
                    let mut context = context.clone();
                    context.is_base = self
                        .document
                        .target(member)
                        .is_some_and(|base| discriminator::is_subtype(self.document, schema, base));
                    add_constraint(out, self.translate(member, context));
                }
            }
            // Requests need not contain `readOnly` properties, even if they are required.
            "required" => {
                let names: BTreeSet<_> = items(value).iter().filter_map(Value::as_str).collect();
                out[keyword] = names.difference(&context.read_only).copied().collect();
                if !names.is_disjoint(&context.read_only) {
                    out[INEXACT] = true.into();
                }
            }
            // OpenAPI 3.0 uses a boolean modifier where JSON Schema expects the bound itself.
            "exclusiveMinimum" | "exclusiveMaximum" if value.is_boolean() => {
                let bound = &schema[keyword.replace("exclusiveM", "m")];
                if value == true && bound.is_number() {
                    out[keyword] = bound.clone();
                }
            }
            "enum" if has_impossible_enum(schema) => {
                self.drop_constraint(value, "none of the values has the schema's `type`", out);
            }
            "format" => self.add_format(value, out),
            "pattern" => match self.translate_pattern(value.as_str().unwrap_or_default()) {
                Ok(split) if split.get(keyword).is_none() => add_constraint(out, split),
                Ok(mut pattern_schema) => out[keyword] = pattern_schema[keyword].take(),
                Err(cause) => self.drop_constraint(value, &cause, out),
            },
            "patternProperties"
                if !entries(value).all(|(name, _)| self.is_supported_verbatim(name)) =>
            {
                self.drop_constraint(value, "a pattern is invalid or unsupported", out);
            }
            "then" | "else" => out[keyword] = self.translate(value, context.clone()),
            _ if holds_schema(keyword) => out[keyword] = self.translate(value, Context::default()),
            _ if holds_list(keyword) => {
                out[keyword] = items(value)
                    .iter()
                    .map(|item| self.translate(item, Context::default()))
                    .collect();
            }
            _ if holds_map(keyword) => {
                out[keyword] = entries(value)
                    .map(|(name, child)| (name.clone(), self.translate(child, Context::default())))
                    .collect();
            }
            _ => out[keyword] = value.clone(),
        }
    }

    fn translate_pattern(&mut self, pattern: &'a str) -> Result<Value, String> {
        self.patterns
            .entry(pattern)
            .or_insert_with(|| patterns::translate(pattern))
            .clone()
    }

    fn is_supported_verbatim(&mut self, pattern: &'a str) -> bool {
        self.translate_pattern(pattern)
            .is_ok_and(|schema| schema["pattern"] == pattern)
    }

    fn add_format(&mut self, format: &'a Value, out: &mut Value) {
        let name = format.as_str().unwrap_or_default();
        if name == "int32" {
            add_constraint(out, json!({"minimum": i32::MIN, "maximum": i32::MAX}));
        }
        if ANNOTATION_FORMATS.contains(&name) {
            return;
        }
        let is_checked = *self.checked_formats.entry(name).or_insert_with(|| {
            let is_known = json_schema::unchecked_formats(&json!({"format": name})).is_empty();
            if !is_known && !matches!(name, "binary" | "byte") {
                self.document.warn(
                    format,
                    format!("the format `{name}` is unknown (reported only once)"),
                );
            }
            is_known
        });
        if is_checked {
            out["format"] = format.clone();
        } else {
            out[INEXACT] = true.into();
        }
    }

    /// Translates `oneOf`, `anyOf` and `discriminator`.
    fn add_unions(&mut self, schema: &'a Value, context: &Context<'a>, out: &mut Value) {
        let mut choices = Vec::new();
        for keyword in ["oneOf", "anyOf"] {
            let branches = Vec::from_iter(items(&schema[keyword]));
            if !branches.is_empty() {
                choices.push(self.translate_union(keyword, &branches, context));
            }
        }
        let Some(property) = schema["discriminator"]["propertyName"].as_str() else {
            return choices
                .into_iter()
                .for_each(|choice| add_constraint(out, choice));
        };
        let has_value = |values: Vec<&str>| {
            let properties = json!({property: {"enum": values}});
            json!({"type": "object", "required": [property], "properties": properties})
        };
        let cases = discriminator::find_cases(self.document, schema, property);
        for (value, branches) in &cases {
            if !branches.iter().any(|branch| std::ptr::eq(*branch, schema)) {
                let selected = self.translate_union("anyOf", branches, context);
                add_constraint(
                    out,
                    json!({"if": has_value(vec![*value]), "then": selected}),
                );
            }
        }
        for (at, choice) in choices.into_iter().enumerate() {
            // The discriminator replaces only the first union. If a schema has both `oneOf` and
            // `anyOf`, the latter always applies.
            if cases.is_empty() || at > 0 {
                add_constraint(out, choice);
                continue;
            }
            let is_selected = has_value(cases.keys().copied().collect());
            add_constraint(out, json!({"if": is_selected, "else": choice}));
        }
    }

    fn translate_union(
        &mut self,
        keyword: &str,
        branches: &[&'a Value],
        context: &Context<'a>,
    ) -> Value {
        self.translated_count += branches.len();
        let mut non_null_branches = Vec::new();
        for branch in branches.iter().filter(|branch| branch["type"] != "null") {
            non_null_branches.push(self.reference(branch, context.clone()));
        }
        let allows_null = non_null_branches.len() < branches.len();
        let choice = match non_null_branches.len() {
            0 if allows_null => json!({"type": "null"}),
            0 => json!({INEXACT: true}),
            1 => non_null_branches.remove(0),
            // Inside `if`, the validator does not collect the errors of every branch, which takes
            // exponential time with a recursive schema.
            _ => json!({"if": {keyword: non_null_branches}, "else": false}),
        };
        if allows_null { or_null(choice) } else { choice }
    }
}

/// Makes a schema nullable. Uses `if` and `else` because `anyOf` would hide the location of errors
/// inside the value.
fn or_null(schema: Value) -> Value {
    let mut out = json!({"if": {"type": "null"}});
    out["else"] = schema;
    out
}

/// All request schemas as one JSON Schema.
pub(crate) struct Translation {
    root: Value,
}

impl Translation {
    pub(crate) fn compile(self) -> Result<Schemas, String> {
        Ok(Schemas {
            validator: GuardedValidator::for_representation(&self.root, true)?,
        })
    }
}
