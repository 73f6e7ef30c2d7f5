//! Checks values against user-supplied JSON Schemas: request bodies and parameters, the documents
//! of collections, and the configuration of module plugins.
//!
//! [`CompiledSchema`] in `check` is the entry point. The `jsonschema` library decides whether a
//! value is valid. This crate adds what a gateway needs around it:
//!
//! | Files | Purpose |
//! | --- | --- |
//! | `instance`, `node` | a compact form of the value, and the limit on work |
//! | `patterns` | JavaScript's regular expressions in linear time |
//! | `guard`, `height`, `stack` | no stack overflows |
//! | `subschemas`, `failures`, `locate` | the location of errors, at a cost similar to the check's |
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It depends on no
//! other DGate crate, and `dgate-core` re-exports it. It is separate because the `jsonschema`
//! compiler is generic: a size-optimized crate shares that code with the library, whereas a
//! speed-optimized crate such as `dgate-core` would get a second copy.

mod check;
mod failures;
mod guard;
mod height;
mod input_errors;
mod instance;
mod locate;
mod node;
mod options;
mod patterns;
mod stack;
mod subschemas;
mod unique_items;

pub use check::CompiledSchema;
pub use guard::{GuardedValidator, recursion_problem};
pub use input_errors::{InvalidJson, InvalidSchema};
pub use instance::Instance;
pub use locate::{SchemaError, SchemaErrorKind};
pub use options::SchemaOptions;
pub use unique_items::are_items_unique;

use jsonschema::error::ValidationErrorKind;
use jsonschema::json::Json;
use jsonschema::{Draft, PatternOptions, Retrieve, ValidationOptions, Validator};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Compiles a JSON Schema. External references are not supported. If `formats` is true, the
/// `format` keyword is enforced regardless of the schema's draft. A long chain of references can
/// overflow the stack when the validator is used or dropped, so prefer [`CompiledSchema`].
///
/// # Errors
/// Returns a message with the error's location if the schema is invalid.
pub fn compile(schema: &Value, formats: bool) -> Result<Validator, String> {
    let stack_bytes = guard::compiler_stack_bytes(schema);
    stack::with_stack(stack_bytes, || {
        build(jsonschema::options(), schema, formats).map_err(|error| error.to_string())
    })
}

type Options<F> = ValidationOptions<'static, Arc<dyn Retrieve>, F>;

fn build<F: Json>(
    options: Options<F>,
    schema: &Value,
    formats: bool,
) -> Result<Validator<F>, InvalidSchema> {
    // This engine takes linear time for every pattern. It rejects lookaround and backreferences.
    let options = options.with_pattern_options(PatternOptions::regex());
    let options = if formats {
        options.should_validate_formats(true)
    } else {
        options
    };
    let result = match patterns::translate_patterns(schema) {
        // A `$ref` through a translated key of `patternProperties` resolves only in the original.
        Some(translated) => options
            .build(&translated)
            .or_else(|error| options.build(schema).map_err(|_| error)),
        None => options.build(schema),
    };
    result.map_err(|error| {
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
        let pointer = error.instance_path().as_str().to_owned();
        InvalidSchema { pointer, message }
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
