//! Finds the rules of a subschema that a value breaks.
//!
//! The library's own search for errors remembers nothing, and collects the errors of every union
//! branch and array item before it returns one. With a recursive schema, a client could choose the
//! exponent of its cost. This search remembers its expensive results, and stops when its caller has
//! seen enough. It never decides whether a value is valid: it runs after the library has rejected
//! the value, and `locate` turns its findings into errors.

use crate::node::{Budget, Child, Node};
use crate::subschemas::{Assertion, Id, NEVER, Properties, Rule, Subschemas};
use std::cell::{Cell, RefCell};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::RangeInclusive;

/// A result is remembered if finding it again would visit this many subschemas. Remembering every
/// result would take more memory than the value.
const MIN_REMEMBERED_VISITS: usize = 128;
/// The number of unexpected properties that one failure lists.
const MAX_NAMES: usize = 10;

/// A reason why a value does not match a subschema.
pub(crate) enum Failure<'a> {
    /// The subschema is `false`.
    Never,
    Assertion(&'a Assertion),
    /// The value, or one of its children, does not match another subschema.
    Nested {
        schema: Id,
        child: Option<Child<'a>>,
        depth: usize,
    },
    NoBranch {
        branches: &'a [Id],
        depth: usize,
    },
    SeveralBranches,
    Negated(Option<&'a str>),
    UnexpectedProperties {
        is_unevaluated: bool,
        names: Vec<&'a str>,
    },
    PropertyName(Child<'a>),
    Contains(&'a RangeInclusive<u64>),
}

/// Receives each failure, and decides whether the search continues.
pub(crate) type OnFailure<'f, 'a> = &'f mut dyn FnMut(Failure<'a>) -> ControlFlow<()>;

pub(crate) struct Search<'a> {
    pub(crate) subschemas: &'a Subschemas,
    pub(crate) budget: &'a Budget,
    /// The results of [`Self::error_depth`], by subschema and the value's address.
    results: RefCell<HashMap<(Id, usize), Option<usize>>>,
    /// Counts the visits of subschemas, except those within remembered results.
    visits: Cell<usize>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(subschemas: &'a Subschemas, budget: &'a Budget) -> Self {
        Self {
            subschemas,
            budget,
            results: RefCell::default(),
            visits: Cell::new(0),
        }
    }

    /// Returns how many levels below the value its first error is, or `None` if the value matches.
    pub(crate) fn error_depth(&self, schema: Id, value: Node<'a>) -> Option<usize> {
        self.budget.spend(1);
        if self.budget.is_exhausted() {
            return None;
        }
        let earlier_visits = self.visits.replace(self.visits.get() + 1);
        let mut rules = self.subschemas[schema].rules.iter();
        if rules.all(|rule| matches!(rule, Rule::Assertion(_))) {
            return self.first_failure_depth(schema, value);
        }
        let key = (schema, value.address());
        match self.results.borrow_mut().entry(key) {
            Entry::Occupied(result) => return *result.get(),
            // As in the library, a circular reference accepts the value.
            Entry::Vacant(result) => result.insert(None),
        };
        let depth = self.first_failure_depth(schema, value);
        if self.visits.get() - earlier_visits >= MIN_REMEMBERED_VISITS {
            self.results.borrow_mut().insert(key, depth);
            self.visits.set(earlier_visits + 1);
        } else {
            self.results.borrow_mut().remove(&key);
        }
        depth
    }

    pub(crate) fn holds(&self, assertion: &Assertion, value: Node<'a>) -> bool {
        let validator = self.subschemas.validator(assertion);
        validator.is_none_or(|validator| validator.is_valid(value))
    }

    /// Passes each of a value's failures to `found`.
    pub(crate) fn failures(
        &self,
        schema: Id,
        value: Node<'a>,
        found: OnFailure<'_, 'a>,
    ) -> ControlFlow<()> {
        if schema == NEVER {
            return found(Failure::Never);
        }
        for rule in &self.subschemas[schema].rules {
            self.apply_rule(schema, rule, value, found)?;
        }
        Continue(())
    }

    fn matches(&self, schema: Id, value: Node<'a>) -> bool {
        self.error_depth(schema, value).is_none()
    }

    fn first_failure_depth(&self, schema: Id, value: Node<'a>) -> Option<usize> {
        let mut first = None;
        let _ = self.failures(schema, value, &mut |failure| {
            first = Some(match failure {
                Failure::Nested { depth, .. } | Failure::NoBranch { depth, .. } => depth,
                _ => 0,
            });
            Break(())
        });
        first
    }

    fn apply_rule(
        &self,
        owner: Id,
        rule: &'a Rule,
        value: Node<'a>,
        found: OnFailure<'_, 'a>,
    ) -> ControlFlow<()> {
        match rule {
            Rule::Assertion(assertion) => {
                if !self.holds(assertion, value) {
                    found(Failure::Assertion(assertion))?;
                }
            }
            Rule::Also(schema) => self.apply(*schema, value, found)?,
            Rule::AnyOf(branches) => self.apply_union(branches, false, value, found)?,
            Rule::OneOf(branches) => self.apply_union(branches, true, value, found)?,
            Rule::Not { schema, text } => {
                if self.matches(*schema, value) {
                    found(Failure::Negated(text.as_deref()))?;
                }
            }
            Rule::If {
                condition,
                then,
                otherwise,
            } => {
                let is_met = self.matches(*condition, value);
                self.apply(if is_met { *then } else { *otherwise }, value, found)?;
            }
            Rule::Dependent { property, schema } => {
                if value.member(property).is_some() {
                    self.apply(*schema, value, found)?;
                }
            }
            Rule::Properties(properties) => self.apply_properties(properties, value, found)?,
            Rule::PropertyNames(schema) => {
                for member in value.members() {
                    if member.key.is_some_and(|key| !self.matches(*schema, key)) {
                        found(Failure::PropertyName(member))?;
                    }
                }
            }
            Rule::Items { prefix, rest } => {
                for item in value.items() {
                    if let Some(schema) = prefix.get(item.index).or(rest.as_ref()) {
                        self.apply_to_child(*schema, item, found)?;
                    }
                }
            }
            Rule::Contains { schema, count } => {
                let items = value.items();
                let matching = items.filter(|item| self.matches(*schema, item.value));
                if value.array().is_some() && !count.contains(&(matching.count() as u64)) {
                    found(Failure::Contains(count))?;
                }
            }
            Rule::UnevaluatedProperties(schema) if value.object().is_some() => {
                self.apply_unevaluated(owner, *schema, value, found)?;
            }
            Rule::UnevaluatedItems(schema) if value.array().is_some() => {
                self.apply_unevaluated(owner, *schema, value, found)?;
            }
            Rule::UnevaluatedProperties(_) | Rule::UnevaluatedItems(_) => {}
        }
        Continue(())
    }

    fn apply(&self, schema: Id, value: Node<'a>, found: OnFailure<'_, 'a>) -> ControlFlow<()> {
        let Some(depth) = self.error_depth(schema, value) else {
            return Continue(());
        };
        found(Failure::Nested {
            schema,
            child: None,
            depth,
        })
    }

    fn apply_to_child(
        &self,
        schema: Id,
        child: Child<'a>,
        found: OnFailure<'_, 'a>,
    ) -> ControlFlow<()> {
        let Some(depth) = self.error_depth(schema, child.value) else {
            return Continue(());
        };
        found(Failure::Nested {
            schema,
            child: Some(child),
            depth: depth + 1,
        })
    }

    fn apply_union(
        &self,
        branches: &'a [Id],
        is_exclusive: bool,
        value: Node<'a>,
        found: OnFailure<'_, 'a>,
    ) -> ControlFlow<()> {
        let mut has_match = false;
        let mut depth = 0;
        for branch in branches {
            match self.error_depth(*branch, value) {
                Some(branch_depth) => depth = depth.max(branch_depth),
                None if !is_exclusive => return Continue(()),
                None if has_match => return found(Failure::SeveralBranches),
                None => has_match = true,
            }
        }
        if has_match {
            return Continue(());
        }
        found(Failure::NoBranch { branches, depth })
    }

    fn apply_properties(
        &self,
        properties: &'a Properties,
        value: Node<'a>,
        found: OnFailure<'_, 'a>,
    ) -> ControlFlow<()> {
        let mut unexpected = Vec::new();
        for member in value.members() {
            let mut is_declared = false;
            for schema in self.declarations(properties, member) {
                is_declared = true;
                self.apply_to_child(schema, member, found)?;
            }
            if let Some(additional) = properties.additional.filter(|_| !is_declared) {
                self.apply_to_undeclared(additional, member, &mut unexpected, found)?;
            }
        }
        report_unexpected(unexpected, false, found)
    }

    /// Returns a member's subschemas in `properties` and `patternProperties`.
    fn declarations(
        &self,
        properties: &'a Properties,
        member: Child<'a>,
    ) -> impl Iterator<Item = Id> {
        let Properties {
            named, patterns, ..
        } = properties;
        let name = member.key.map_or("", Node::text);
        let position = named.binary_search_by_key(&name, |(name, _)| name).ok();
        let matching = patterns.iter().filter_map(move |(pattern, schema)| {
            self.holds(pattern, member.key?).then_some(*schema)
        });
        position.map(|at| named[at].1).into_iter().chain(matching)
    }

    /// Properties that are not allowed at all form one failure, so they are added to `unexpected`.
    fn apply_to_undeclared(
        &self,
        schema: Id,
        child: Child<'a>,
        unexpected: &mut Vec<&'a str>,
        found: OnFailure<'_, 'a>,
    ) -> ControlFlow<()> {
        let Some(key) = child.key.filter(|_| schema == NEVER) else {
            return self.apply_to_child(schema, child, found);
        };
        if unexpected.len() < MAX_NAMES {
            unexpected.push(key.text());
        }
        Continue(())
    }

    fn apply_unevaluated(
        &self,
        owner: Id,
        schema: Id,
        value: Node<'a>,
        found: OnFailure<'_, 'a>,
    ) -> ControlFlow<()> {
        let is_evaluated = self.evaluated_children(owner, value);
        let mut unexpected = Vec::new();
        for child in value.members().chain(value.items()) {
            if is_evaluated.get(child.index) == Some(&false) {
                self.apply_to_undeclared(schema, child, &mut unexpected, found)?;
            }
        }
        report_unexpected(unexpected, true, found)
    }

    /// Returns for each child of a value whether a subschema describes it. A mandatory subschema
    /// counts even if the value does not match it, because one wrong property should not make the
    /// others unexpected.
    fn evaluated_children(&self, owner: Id, value: Node<'a>) -> Vec<bool> {
        let children = || value.members().chain(value.items());
        let mut is_evaluated = vec![false; children().count()];
        let mut mark = |describes: &dyn Fn(Child<'a>) -> bool| {
            for (is_evaluated, child) in is_evaluated.iter_mut().zip(children()) {
                *is_evaluated = *is_evaluated || describes(child);
            }
        };
        let mut seen = HashSet::new();
        let mut pending = vec![owner];
        while let Some(id) = pending.pop() {
            if !seen.insert(id) {
                continue;
            }
            for rule in &self.subschemas[id].rules {
                self.add_applied_subschemas(rule, value, &mut pending);
                let is_object = value.object().is_some();
                match rule {
                    Rule::Properties(properties) if is_object => mark(&|member| {
                        properties.additional.is_some()
                            || self.declarations(properties, member).next().is_some()
                    }),
                    Rule::Items { prefix, rest } if !is_object => {
                        mark(&|item| rest.is_some() || item.index < prefix.len());
                    }
                    Rule::Contains { schema, .. } if !is_object => {
                        mark(&|item| self.matches(*schema, item.value));
                    }
                    Rule::UnevaluatedProperties(_) if id != owner => mark(&|_| is_object),
                    Rule::UnevaluatedItems(_) if id != owner => mark(&|_| !is_object),
                    _ => {}
                }
            }
        }
        is_evaluated
    }

    /// Adds the subschemas that a rule applies to the value itself.
    fn add_applied_subschemas(&self, rule: &Rule, value: Node<'a>, applied: &mut Vec<Id>) {
        match rule {
            Rule::Also(schema) => applied.push(*schema),
            Rule::AnyOf(branches) | Rule::OneOf(branches) => {
                let count = applied.len();
                applied.extend(branches.iter().filter(|id| self.matches(**id, value)));
                if applied.len() == count {
                    applied.extend(branches);
                }
            }
            Rule::If {
                condition, then, ..
            } if self.matches(*condition, value) => applied.extend([condition, then]),
            Rule::If { otherwise, .. } => applied.push(*otherwise),
            Rule::Dependent { property, schema } if value.member(property).is_some() => {
                applied.push(*schema);
            }
            _ => {}
        }
    }
}

fn report_unexpected<'a>(
    names: Vec<&'a str>,
    is_unevaluated: bool,
    found: OnFailure<'_, 'a>,
) -> ControlFlow<()> {
    if names.is_empty() {
        return Continue(());
    }
    found(Failure::UnexpectedProperties {
        is_unevaluated,
        names,
    })
}
