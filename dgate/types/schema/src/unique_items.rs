//! Checks `uniqueItems` by sorting.
//!
//! The library's check uses a hash function that ignores brackets, so a client can make it take
//! quadratic time with items such as `[[], [[]]]` and `[[[]], []]`.

use jsonschema::json::{Array, Json, JsonNumber, Node, Object, SerdeJson};
use jsonschema::paths::Location;
use jsonschema::{Keyword, ValidationError};
use serde_json::{Map, Value};
use std::cmp::Ordering;
use std::iter::zip;

/// Returns whether no two items are equal by the rules of JSON Schema.
pub fn are_items_unique<'a, F: Json>(items: impl Iterator<Item = F::Node<'a>>) -> bool {
    let mut items = Vec::from_iter(items);
    items.sort_unstable_by(compare::<F>);
    items.is_sorted_by(|left, right| compare::<F>(left, right).is_lt())
}

/// A total order that ignores member order and the notation of numbers. It stops at the first
/// difference, so a large item is not traversed again at each nesting level.
fn compare<'a, F: Json>(left: &F::Node<'a>, right: &F::Node<'a>) -> Ordering {
    let difference = if let Some((left, right)) = left.as_array().zip(right.as_array()) {
        if left.len() != right.len() {
            return left.len().cmp(&right.len());
        }
        zip(left.elements(), right.elements())
            .map(|(left, right)| compare::<F>(&left, &right))
            .find(|order| order.is_ne())
    } else if let Some((left, right)) = left.as_object().zip(right.as_object()) {
        if left.len() != right.len() {
            return left.len().cmp(&right.len());
        }
        zip(
            sorted_members::<F, _>(&left),
            sorted_members::<F, _>(&right),
        )
        .map(|((left_key, left), (right_key, right))| {
            let key_order = left_key.as_ref().cmp(right_key.as_ref());
            key_order.then_with(|| compare::<F>(&left, &right))
        })
        .find(|order| order.is_ne())
    } else {
        scalar_rank::<F>(left).partial_cmp(&scalar_rank::<F>(right))
    };
    difference.unwrap_or(Ordering::Equal)
}

fn sorted_members<'a, F: Json, O: Object<'a, F>>(object: &O) -> Vec<(O::MemberName, O::Node)> {
    let mut members = Vec::from_iter(object.members());
    members.sort_unstable_by(|(left, _), (right, _)| left.as_ref().cmp(right.as_ref()));
    members
}

/// Orders values by type, and scalars of one type by value.
fn scalar_rank<'a, F: Json>(value: &F::Node<'a>) -> impl PartialOrd + use<'a, F> {
    let number = value.as_number().map(number_rank);
    (
        value.json_type() as u8,
        value.as_boolean(),
        number,
        value.as_string(),
    )
}

/// Ranks `1` and `1.0` equally. The integer distinguishes numbers that round to the same float.
fn number_rank(number: impl JsonNumber) -> (f64, i128) {
    let float = number.as_f64().unwrap_or_default();
    let signed = number.as_i64().map(i128::from);
    let integer = signed.or(number.as_u64().map(i128::from));
    (float, integer.unwrap_or(float as i128))
}

/// Replaces the library's `uniqueItems` keyword for `serde_json` values.
pub(crate) struct UniqueItems {
    is_required: bool,
}

impl UniqueItems {
    pub(crate) fn compile<'a>(
        _parent: &'a Map<String, Value>,
        value: &'a Value,
        _location: Location,
    ) -> Result<Box<dyn for<'i> Keyword<'i>>, ValidationError<'a>> {
        let is_required = *value == true;
        Ok(Box::new(Self { is_required }))
    }
}

impl<'i> Keyword<'i> for UniqueItems {
    fn validate(&self, value: &'i Value) -> Result<(), ValidationError<'i>> {
        if self.is_valid(value) {
            Ok(())
        } else {
            Err(ValidationError::custom("value has non-unique elements"))
        }
    }

    fn is_valid(&self, value: &'i Value) -> bool {
        match value {
            Value::Array(items) if self.is_required => are_items_unique::<SerdeJson>(items.iter()),
            _ => true,
        }
    }
}
