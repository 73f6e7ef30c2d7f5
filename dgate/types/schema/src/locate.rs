//! Locates and describes the errors of an invalid value.
//!
//! It descends only into the parts that `failures` finds invalid. If no branch of a union matches,
//! it continues with the branch that the value was most likely meant for, so an optional nested
//! object, written as `anyOf: [{$ref: …}, {type: null}]`, still reports the field that is wrong.

use crate::failures::{Failure, Search};
use crate::node::{Budget, Child, Node};
use crate::subschemas::{Assertion, AssertionKind, Id, Rule, Subschemas};
use jsonschema::error::ValidationErrorKind;
use jsonschema::json::Node as _;
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};
use std::ops::ControlFlow::{self, Break, Continue};

const MAX_ERRORS: usize = 10;
/// Longer keys are cut, and longer strings are not quoted.
const MAX_QUOTED_CHARS: usize = 200;

/// A part of a value that does not match a schema.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaError {
    /// The JSON pointer of the part. For a missing or unexpected property, it points to the object.
    pub pointer: String,
    /// What is wrong, such as `value is less than the minimum of 1`.
    pub message: String,
    /// The details for callers that write their own messages.
    pub kind: SchemaErrorKind,
}

/// The cause of a [`SchemaError`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaErrorKind {
    /// The object lacks this required property.
    MissingProperty(String),
    /// The object contains these properties, which the schema does not allow.
    UnexpectedProperties(Vec<String>),
    /// The string does not have this `format`.
    Format(String),
    /// Any other cause.
    Other,
}

impl SchemaError {
    pub(crate) fn too_much_work() -> Self {
        Self::at_root(
            "value needs too much work to check, because the schema describes its parts many \
             times: nest it less deeply, or simplify the schema",
        )
    }

    fn at_root(message: &str) -> Self {
        Self {
            pointer: String::new(),
            message: message.to_owned(),
            kind: SchemaErrorKind::Other,
        }
    }
}

/// Returns at least one error of a value that the library has rejected.
pub(crate) fn locate<'a>(
    subschemas: &'a Subschemas,
    root: Node<'a>,
    budget: &'a Budget,
) -> Vec<SchemaError> {
    let mut report = Report {
        search: &Search::new(subschemas, budget),
        pointer: String::new(),
        described: HashSet::new(),
        errors: Vec::new(),
    };
    let _ = report.describe(subschemas.root, root);
    if report.errors.is_empty() {
        return vec![SchemaError::at_root("value does not match the schema")];
    }
    report.errors
}

/// Why a value was evidently not meant for a branch of a union.
enum Mismatch<'a> {
    /// The branch is for these types.
    Type(&'a [String]),
    /// The branch requires another constant in this property, as in `"kind": "cat"`.
    Tag(&'a str),
}

/// Collects errors. Its methods return `Break` when it is complete.
struct Report<'s, 'a> {
    search: &'s Search<'a>,
    /// The location of the value that is being described.
    pointer: String,
    /// The subschemas and value addresses that are already described.
    described: HashSet<(Id, usize)>,
    errors: Vec<SchemaError>,
}

impl<'a> Report<'_, 'a> {
    fn describe(&mut self, schema: Id, value: Node<'a>) -> ControlFlow<()> {
        if !self.described.insert((schema, value.address())) {
            return Continue(());
        }
        let search = self.search;
        if let Some(expectation) = &search.subschemas[schema].expectation
            && value.is_scalar()
        {
            return self.add(format!("expected {expectation}"));
        }
        search.failures(schema, value, &mut |failure| match failure {
            Failure::Nested {
                schema,
                child: Some(child),
                ..
            } => self.below(&step(child), |report| report.describe(schema, child.value)),
            Failure::Nested { schema, .. } => self.describe(schema, value),
            Failure::NoBranch { branches, .. } => self.describe_union(branches, value),
            Failure::Assertion(assertion) => self.describe_assertion(assertion, value),
            Failure::Never => self.add(format!("{} is not allowed here", self.subject(value))),
            Failure::SeveralBranches => self.add(format!(
                "{} is valid under more than one of the alternatives, but only one is allowed",
                self.subject(value)
            )),
            Failure::Negated(Some(schema)) => self.add(format!(
                "{schema} is not allowed for {}",
                self.subject(value)
            )),
            Failure::Negated(None) => self.add(format!(
                "{} has a form that is not allowed",
                self.subject(value)
            )),
            Failure::UnexpectedProperties {
                is_unevaluated,
                names,
            } => self.describe_unexpected(&names, is_unevaluated),
            Failure::PropertyName(member) => self.below(&step(member), |report| {
                report.add("the property's name does not match `propertyNames`".to_owned())
            }),
            Failure::Contains(count) => self.add(match (count.start(), *count.end()) {
                (min, u64::MAX) => format!("at least {min} of the items must match `contains`"),
                (min, max) => format!("{min} to {max} of the items must match `contains`"),
            }),
        })
    }

    fn describe_assertion(&mut self, assertion: &'a Assertion, value: Node<'a>) -> ControlFlow<()> {
        let subject = self.subject(value);
        // The library would describe the translated pattern.
        if let AssertionKind::Pattern(pattern) = &assertion.kind {
            return self.add(format!("{subject} does not match \"{pattern}\""));
        }
        let Some(validator) = self.search.subschemas.validator(assertion) else {
            return Continue(());
        };
        for error in validator.iter_errors(value) {
            let kind = match error.kind() {
                ValidationErrorKind::Required {
                    property: Value::String(name),
                } => SchemaErrorKind::MissingProperty(name.clone()),
                ValidationErrorKind::Format { format } => SchemaErrorKind::Format(format.clone()),
                _ => SchemaErrorKind::Other,
            };
            self.add_with_kind(error.masked_with(subject.as_str()).to_string(), kind)?;
        }
        Continue(())
    }

    fn describe_unexpected(&mut self, names: &[&str], is_unevaluated: bool) -> ControlFlow<()> {
        let names = Vec::from_iter(names.iter().map(|name| shortened(name)));
        let adjective = if is_unevaluated {
            "Unevaluated"
        } else {
            "Additional"
        };
        let verb = if names.len() == 1 { "was" } else { "were" };
        let list = names.join("', '");
        let message =
            format!("{adjective} properties are not allowed ('{list}' {verb} unexpected)");
        self.add_with_kind(message, SchemaErrorKind::UnexpectedProperties(names))
    }

    fn describe_union(&mut self, branches: &[Id], value: Node<'a>) -> ControlFlow<()> {
        let mut candidates = Vec::new();
        let mut with_other_tag = Vec::new();
        let mut tags = BTreeSet::new();
        let mut types = BTreeSet::new();
        for &branch in branches {
            match self.mismatch(branch, value) {
                Some(Mismatch::Type(names)) => types.extend(names.iter().map(String::as_str)),
                Some(Mismatch::Tag(name)) => {
                    with_other_tag.push(branch);
                    tags.insert(name);
                }
                None => candidates.push(branch),
            }
        }
        let subject = self.subject(value);
        if candidates.is_empty() && with_other_tag.is_empty() {
            let types = Vec::from_iter(types).join("\" or \"");
            return self.add(format!("{subject} is not of type \"{types}\""));
        }
        if candidates.is_empty() && with_other_tag.len() > 1 && tags.len() == 1 {
            let tag = tags.first().copied().unwrap_or_default();
            let message = "value selects none of the alternatives".to_owned();
            return self.below(tag, |report| report.add(message));
        }
        if candidates.is_empty() {
            candidates = with_other_tag;
        }
        // The further a branch gets into the value, the more of the value matches it.
        let depth = |branch: &Id| self.search.error_depth(*branch, value);
        match candidates.iter().copied().rev().max_by_key(depth) {
            Some(best) if candidates.len() == 1 || depth(&best) > Some(0) => {
                self.describe(best, value)
            }
            _ => self.describe_alternatives(&candidates, value),
        }
    }

    /// Describes a value that is equally far from several branches.
    fn describe_alternatives(&mut self, branches: &[Id], value: Node<'a>) -> ControlFlow<()> {
        let missing: Option<BTreeSet<String>> = branches
            .iter()
            .map(|branch| self.missing_property(*branch, value))
            .collect();
        if let Some(names) = missing.filter(|names| names.len() <= MAX_ERRORS) {
            let names = Vec::from_iter(names).join("` or `");
            return self.add(format!("missing field `{names}`"));
        }
        let subject = self.subject(value);
        self.add(format!(
            "{subject} is not valid under any of the alternatives"
        ))
    }

    /// Returns the first property that a branch requires and the value lacks.
    fn missing_property(&self, branch: Id, value: Node<'a>) -> Option<String> {
        value.object()?;
        for rule in self.mandatory_rules(branch) {
            let Rule::Assertion(assertion) = rule else {
                continue;
            };
            let Some(validator) = self.search.subschemas.validator(assertion) else {
                continue;
            };
            for error in validator.iter_errors(value) {
                if let ValidationErrorKind::Required {
                    property: Value::String(name),
                } = error.kind()
                {
                    return Some(name.clone());
                }
            }
        }
        None
    }

    fn mismatch(&self, branch: Id, value: Node<'a>) -> Option<Mismatch<'a>> {
        let mut mismatch = None;
        for rule in self.mandatory_rules(branch) {
            match rule {
                Rule::Assertion(assertion) => {
                    if let AssertionKind::Type(names) = &assertion.kind
                        && !self.search.holds(assertion, value)
                    {
                        return Some(Mismatch::Type(names));
                    }
                }
                Rule::Properties(properties) if mismatch.is_none() => {
                    let tag = properties.named.iter().find(|(name, schema)| {
                        let member = value.member(name);
                        member.is_some_and(|member| self.is_other_constant(*schema, member))
                    });
                    mismatch = tag.map(|(name, _)| Mismatch::Tag(name));
                }
                _ => {}
            }
        }
        mismatch
    }

    fn is_other_constant(&self, schema: Id, value: Node<'a>) -> bool {
        self.mandatory_rules(schema).into_iter().any(|rule| {
            matches!(rule, Rule::Assertion(assertion)
                if matches!(assertion.kind, AssertionKind::Constant)
                    && !self.search.holds(assertion, value))
        })
    }

    /// Returns a subschema's rules, including those that it inherits through `$ref` and `allOf`.
    fn mandatory_rules(&self, schema: Id) -> Vec<&'a Rule> {
        let subschemas = self.search.subschemas;
        let mut rules = Vec::new();
        let mut seen = HashSet::from([schema]);
        let mut pending = vec![schema];
        while let Some(id) = pending.pop() {
            for rule in &subschemas[id].rules {
                match rule {
                    Rule::Also(base) if seen.insert(*base) => pending.push(*base),
                    _ => rules.push(rule),
                }
            }
        }
        rules
    }

    /// Calls `describe` with the pointer of a child.
    fn below(
        &mut self,
        step: &str,
        describe: impl FnOnce(&mut Self) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let length = self.pointer.len();
        self.pointer.push('/');
        self.pointer += &step.replace('~', "~0").replace('/', "~1");
        let flow = describe(self);
        self.pointer.truncate(length);
        flow
    }

    /// Returns the words for a value in a message.
    fn subject(&self, value: Node<'a>) -> String {
        let is_short = value.is_scalar() && value.text().len() <= MAX_QUOTED_CHARS;
        if self.search.subschemas.options.quotes_values && is_short {
            return value.to_value().to_string();
        }
        "value".to_owned()
    }

    fn add(&mut self, message: String) -> ControlFlow<()> {
        self.add_with_kind(message, SchemaErrorKind::Other)
    }

    fn add_with_kind(&mut self, message: String, kind: SchemaErrorKind) -> ControlFlow<()> {
        // Containers appear empty by now, so further findings would be wrong.
        if self.search.budget.is_exhausted() {
            return Break(());
        }
        let error = SchemaError {
            pointer: self.pointer.clone(),
            message,
            kind,
        };
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
        if self.errors.len() == MAX_ERRORS {
            return Break(());
        }
        Continue(())
    }
}

/// Returns a child's key or index.
fn step(child: Child<'_>) -> String {
    match child.key {
        Some(key) => shortened(key.text()),
        None => child.index.to_string(),
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_QUOTED_CHARS).collect()
}
