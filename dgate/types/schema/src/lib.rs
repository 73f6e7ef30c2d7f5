//! Compiles user-supplied JSON Schemas for collections and request bodies.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It depends on no
//! other DGate crate, and `dgate-core` re-exports it. It is separate because the `jsonschema`
//! compiler is generic: a size-optimized crate shares that code with the library, whereas a
//! speed-optimized crate such as `dgate-core` would get a second copy.

mod guard;
mod height;
mod stack;

pub use guard::GuardedValidator;

use jsonschema::error::ValidationErrorKind;
use jsonschema::json::Json;
use jsonschema::{Draft, PatternOptions, Validator};
use serde_json::Value;
use std::collections::BTreeSet;

/// Compiles a JSON Schema. External references are not supported. If `formats` is true, the
/// `format` keyword is enforced regardless of the schema's draft. A long chain of references can
/// overflow the stack when the validator is used or dropped, so prefer [`GuardedValidator`].
///
/// # Errors
/// Returns a message with the error's location if the schema is invalid.
pub fn compile(schema: &Value, formats: bool) -> Result<Validator, String> {
    let stack_bytes = guard::compiler_stack_bytes(schema);
    stack::with_stack(stack_bytes, || build(schema, formats))
}

fn build<F: Json>(schema: &Value, formats: bool) -> Result<Validator<F>, String> {
    // This engine takes linear time for every pattern. It rejects look-around and back references.
    let options = jsonschema::options_for::<F>().with_pattern_options(PatternOptions::regex());
    let options = if formats {
        options.should_validate_formats(true)
    } else {
        options
    };
    options.build(schema).map_err(|error| {
        let message = match error.kind() {
            ValidationErrorKind::Referencing(_)
                if Draft::default().detect(schema) == Draft::Unknown =>
            {
                format!(
                    "unknown `$schema` {}: use draft 4, 6, 7, 2019-09 or 2020-12, or remove it",
                    schema["$schema"]
                )
            }
            ValidationErrorKind::Format { format }
                if format == "regex" && needs_backtracking(error.instance()) =>
            {
                format!(
                    "{} uses lookaround or a backreference, which cannot be matched in linear \
                     time: combine simpler patterns with `allOf` and `not`",
                    error.instance()
                )
            }
            // The library's message suggests a cargo feature, which users cannot enable.
            ValidationErrorKind::Referencing(_) => {
                "`$ref` must point to a part of the same schema".to_owned()
            }
            _ => error.to_string(),
        };
        match error.instance_path().as_str() {
            "" => message,
            path => format!("{path}: {message}"),
        }
    })
}

/// Whether a pattern that the linear-time engine has rejected is valid for a backtracking one.
fn needs_backtracking(pattern: &Value) -> bool {
    jsonschema::options()
        .build(&serde_json::json!({"pattern": pattern}))
        .is_ok()
}

/// Returns the `format` names in a schema that [`compile`] ignores even if `formats` is true.
pub fn unchecked_formats(schema: &Value) -> BTreeSet<&str> {
    let options = jsonschema::options();
    let draft = Draft::default().detect(schema);
    let mut unchecked = BTreeSet::new();
    let mut pending = vec![schema];
    while let Some(part) = pending.pop() {
        unchecked.extend(
            part["format"]
                .as_str()
                .filter(|name| !options.is_known_format(draft, name)),
        );
        pending.extend(draft.subresources_of(part));
    }
    unchecked
}

/// Returns whether detailed validation errors can be collected at a bounded cost. For `anyOf` and
/// `oneOf`, the validator collects errors from every branch, so with a recursive schema their
/// number doubles at each nesting level.
pub fn can_explain(schema: &Value, value: &Value) -> bool {
    const MAX_VALUES: usize = 2000;
    const MAX_RECURSIVE_DEPTH: usize = 4;
    fn uses_keyword(schema: &Value, keywords: &[&str]) -> bool {
        keywords.iter().any(|keyword| schema.get(keyword).is_some())
            || children(schema).any(|part| uses_keyword(part, keywords))
    }
    fn is_within_limits(value: &Value, depth: usize, remaining: &mut usize) -> bool {
        children(value).all(|child| {
            *remaining = remaining.saturating_sub(1);
            depth > 0 && *remaining > 0 && is_within_limits(child, depth - 1, remaining)
        })
    }
    let may_recurse = uses_keyword(schema, &height::REFERENCE_KEYWORDS);
    let depth = if may_recurse {
        MAX_RECURSIVE_DEPTH
    } else {
        usize::MAX
    };
    !uses_keyword(schema, &["anyOf", "oneOf"])
        || is_within_limits(value, depth, &mut { MAX_VALUES })
}

fn count_objects(value: &Value) -> usize {
    usize::from(value.is_object()) + children(value).map(count_objects).sum::<usize>()
}

/// Returns an object's values or an array's items.
fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let fields = value
        .as_object()
        .into_iter()
        .flat_map(|fields| fields.values());
    fields.chain(value.as_array().into_iter().flatten())
}
