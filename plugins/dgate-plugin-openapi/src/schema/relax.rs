//! Prevents unsupported schema constraints from causing valid values to be rejected.
//!
//! A schema is *inexact* if translation dropped one of its constraints, so it accepts more values
//! than intended. That can make an enclosing keyword stricter: `not` rejects more values, two
//! `oneOf` branches may both match, and `if` may select the wrong branch. Such keywords are removed
//! or weakened, for example by replacing `oneOf` with `anyOf`.

use super::keywords::{holds_list, holds_map, holds_schema};
use super::{DEFINITIONS, INEXACT, add_constraint};
use serde_json::{Value, json};

/// Relaxes all definitions. Inexactness propagates through `$ref`, so this first finds the directly
/// inexact definitions, then marks everything that references them, and finally relaxes the marked
/// definitions again.
pub(super) fn relax_all(definitions: &mut [Value]) {
    let mut referrers = vec![Vec::new(); definitions.len()];
    let mut pending = Vec::new();
    for (index, definition) in definitions.iter_mut().enumerate() {
        let mut note_reference = |target: usize| {
            referrers[target].push(index);
            false
        };
        if relax(definition, &mut note_reference) {
            pending.push(index);
        }
    }
    let mut is_inexact = vec![false; definitions.len()];
    while let Some(index) = pending.pop() {
        is_inexact[index] = true;
        pending.append(&mut referrers[index]);
    }
    for (index, definition) in definitions.iter_mut().enumerate() {
        if is_inexact[index] {
            relax(definition, &mut |target| is_inexact[target]);
        }
    }
}

/// Relaxes a schema and returns whether it is inexact. `is_inexact` reports whether a referenced
/// definition is inexact.
fn relax(schema: &mut Value, is_inexact: &mut dyn FnMut(usize) -> bool) -> bool {
    let Value::Object(fields) = schema else {
        return false;
    };
    let mut inexact_keywords = Vec::new();
    for (keyword, value) in fields.iter_mut() {
        let mut has_inexact_part = keyword == INEXACT;
        match value {
            Value::String(target) if keyword == "$ref" => {
                has_inexact_part = target
                    .trim_start_matches(DEFINITIONS)
                    .parse()
                    .is_ok_and(&mut *is_inexact);
            }
            Value::Array(list) if holds_list(keyword) => {
                list.iter_mut()
                    .for_each(|child| has_inexact_part |= relax(child, is_inexact));
            }
            Value::Object(map) if holds_map(keyword) => {
                map.values_mut()
                    .for_each(|child| has_inexact_part |= relax(child, is_inexact));
            }
            child if holds_schema(keyword) => has_inexact_part = relax(child, is_inexact),
            _ => {}
        }
        if has_inexact_part {
            inexact_keywords.push(keyword.clone());
        }
    }
    if inexact_keywords.is_empty() {
        return false;
    }
    let mut replacements = Vec::new();
    for keyword in &inexact_keywords {
        match keyword.as_str() {
            "not" => _ = fields.remove("not"),
            "contains" => _ = fields.remove("maxContains"),
            "oneOf" => replacements.push(json!({"anyOf": fields.remove("oneOf")})),
            // Fold `then` into the condition, so that a value passes if it satisfies either branch.
            "if" if fields.contains_key("then") => {
                let both = json!({"allOf": [fields.remove("if"), fields.remove("then")]});
                fields.insert("if".to_owned(), both);
            }
            _ => {}
        }
        // The omitted part may have declared further properties or items.
        if !matches!(keyword.as_str(), "properties" | "items") {
            fields.remove("unevaluatedProperties");
            fields.remove("unevaluatedItems");
        }
    }
    fields.insert(INEXACT.to_owned(), true.into());
    for replacement in replacements {
        add_constraint(schema, replacement);
    }
    true
}
