//! Prevents stack overflows in `jsonschema`, which recurses without a limit when it compiles a
//! schema, validates a value, and drops a validator.
//!
//! Recursion is measured in *steps*, one for each nested subschema. The validator can descend by
//! the schema's `height` at each nesting level of a value. Compiling and dropping can pass through
//! every subschema. All three run on a `stack` that is large enough for these steps.

use crate::height::{Extent, measure};
use crate::input_errors::InvalidSchema;
use crate::stack::{REUSED_STACK_BYTES, with_stack};
use crate::unique_items::UniqueItems;
use crate::{Options, build, count_objects};
use jsonschema::json::{Array, Json, Node, Object, SerdeJson};
use jsonschema::{Draft, Validator};
use serde_json::Value;
use std::fmt;

/// The stack reserved for applying one subschema. It is sufficient for unoptimized builds.
const STACK_PER_STEP: usize = 8 << 10;
/// The compiler's stack frames are larger than the validator's.
const STACK_PER_COMPILED_SCHEMA: usize = 4 * STACK_PER_STEP;
/// Up to this height, the stack of a validation takes at most 1 GiB of address space.
const MAX_HEIGHT: usize = 1024;
/// Up to this breadth, one value takes milliseconds. Each level of subschemas that share a
/// reference can multiply the breadth.
pub(crate) const MAX_BREADTH: usize = 1_000_000;
/// The JSON parser rejects deeper values.
const MAX_PARSED_DEPTH: usize = 128;
/// Up to this height, every parsed value fits the reused stack, so its depth is not measured.
const MAX_ORDINARY_HEIGHT: usize = REUSED_STACK_BYTES / STACK_PER_STEP / MAX_PARSED_DEPTH;

/// A validator of the `jsonschema` library that runs on a stack that is sized for its references.
/// Only a schema with a [`recursion_problem`] can need a larger stack than the machine provides.
/// [`CompiledSchema`](crate::CompiledSchema) also limits the work, and locates errors.
pub struct GuardedValidator<F: Json = SerdeJson> {
    /// `None` only while the validator is dropped.
    validator: Option<Validator<F>>,
    pub(crate) extent: Extent,
    compiler_stack_bytes: usize,
}

impl GuardedValidator {
    /// Compiles a JSON Schema with the rules of [`compile`](crate::compile).
    ///
    /// # Errors
    /// Returns a message with the error's location if the schema is invalid.
    // Otherwise, each calling crate could get its own copy of the generic compiler.
    #[inline(never)]
    pub fn new(schema: &Value, formats: bool) -> Result<Self, String> {
        let mut options = jsonschema::options();
        // Another meta-schema may disable the keyword, which only the library's version respects.
        if Draft::default().detect(schema) != Draft::Unknown {
            options = options.with_keyword("uniqueItems", UniqueItems::compile);
        }
        Self::with_options(options, schema, formats).map_err(|error| error.to_string())
    }
}

impl<F: Json> GuardedValidator<F> {
    pub(crate) fn with_options(
        options: Options<F>,
        schema: &Value,
        formats: bool,
    ) -> Result<Self, InvalidSchema> {
        let compiler_stack_bytes = compiler_stack_bytes(schema);
        with_stack(compiler_stack_bytes, || {
            Ok(Self {
                validator: Some(build(options, schema, formats)?),
                extent: measure(schema),
                compiler_stack_bytes,
            })
        })
    }

    /// Calls `validate`, which applies the validator to `value`. The value must not be nested
    /// deeper than `serde_json` can parse.
    pub fn run<T>(&self, value: F::Node<'_>, validate: impl FnOnce(&Validator<F>) -> T) -> T {
        let depth = if self.extent.height <= MAX_ORDINARY_HEIGHT {
            MAX_PARSED_DEPTH
        } else {
            depth::<F>(value)
        };
        let steps = self.extent.height.saturating_mul(depth);
        let Some(validator) = &self.validator else {
            unreachable!("only `drop` removes the validator");
        };
        with_stack(steps.saturating_mul(STACK_PER_STEP), || validate(validator))
    }
}

impl<F: Json> Drop for GuardedValidator<F> {
    fn drop(&mut self) {
        with_stack(self.compiler_stack_bytes, || self.validator = None);
    }
}

// The validator is omitted because formatting it recurses too.
impl<F: Json> fmt::Debug for GuardedValidator<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GuardedValidator")
            .field("height", &self.extent.height)
            .finish_non_exhaustive()
    }
}

/// Returns a message if validating a value against a valid schema could exhaust the memory or take
/// too long. Only new writes are rejected: for compatibility with earlier releases, schemas from
/// files and storage keep working.
pub fn recursion_problem(schema: &Value) -> Option<&'static str> {
    let extent = with_stack(compiler_stack_bytes(schema), || measure(schema));
    if extent.height > MAX_HEIGHT {
        return Some(
            "the schema's chains or cycles of `$ref`, `allOf` and similar keywords are so long \
             that a deeply nested value could exhaust the memory: shorten the chain to at most \
             1,024 subschemas, and remove cycles",
        );
    }
    (extent.breadth > MAX_BREADTH).then_some(
        "with its references expanded, the schema applies more than 1,000,000 subschemas to one \
         value: remove repeated references from `allOf`, `anyOf` and `oneOf`",
    )
}

/// Returns the stack size for compiling a schema or dropping its validator.
pub(crate) fn compiler_stack_bytes(schema: &Value) -> usize {
    count_objects(schema).saturating_mul(STACK_PER_COMPILED_SCHEMA)
}

fn depth<F: Json>(value: F::Node<'_>) -> usize {
    let deepest_child = if let Some(object) = value.as_object() {
        object.members().map(|(_, child)| depth::<F>(child)).max()
    } else if let Some(array) = value.as_array() {
        array.elements().map(depth::<F>).max()
    } else {
        None
    };
    1 + deepest_child.unwrap_or(0)
}
