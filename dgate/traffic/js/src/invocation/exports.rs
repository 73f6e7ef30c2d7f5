//! Reads the values that a module exports, by name or as properties of its default export.

use crate::engine::invoke::Invoke;
use rquickjs::{Ctx, Function, Object, Value};

/// Reads a property only if it exists, because a `Proxy` may return a value for any name.
pub(super) fn property<'js>(
    object: &Object<'js>,
    name: &str,
) -> rquickjs::Result<Option<Value<'js>>> {
    if object.contains_key(name)? {
        object.get::<_, Value>(name).map(Some)
    } else {
        Ok(None)
    }
}

pub(super) fn default_export<'js>(exports: &Object<'js>) -> rquickjs::Result<Option<Object<'js>>> {
    Ok(property(exports, "default")?.and_then(Value::into_object))
}

/// Returns a method bound to its object.
pub(super) fn method<'js>(
    object: Option<&Object<'js>>,
    name: &str,
) -> rquickjs::Result<Option<Function<'js>>> {
    let Some(object) = object else {
        return Ok(None);
    };
    let Some(function) = property(object, name)?.and_then(Value::into_function) else {
        return Ok(None);
    };
    // A `Proxy` around the function may hide its own `bind`.
    let bind: Function = Function::prototype(object.ctx().clone()).get("bind")?;
    bind.invoke_on(&function, (object.clone(),)).map(Some)
}

pub(super) fn named_or_method<'js>(
    exports: &Object<'js>,
    object: Option<&Object<'js>>,
    name: &str,
) -> rquickjs::Result<Option<Function<'js>>> {
    match property(exports, name)?.and_then(Value::into_function) {
        Some(function) => Ok(Some(function)),
        None => method(object.filter(|object| !object.is_function()), name),
    }
}

/// Finds a function that a module exports, by name or as a property of its default export.
pub(crate) fn exported<'js>(
    exports: &Object<'js>,
    name: &str,
) -> rquickjs::Result<Option<Function<'js>>> {
    named_or_method(exports, default_export(exports)?.as_ref(), name)
}

/// Reads an exported value. One that cannot be serialized becomes `null` and does not fail the
/// load, because the module may not run as a plugin.
pub(super) fn exported_json<'js>(
    ctx: &Ctx<'js>,
    exports: &Object<'js>,
    name: &str,
) -> Option<serde_json::Value> {
    serialize_export(ctx, exports, name).unwrap_or_else(|_| {
        drop(ctx.catch());
        Some(serde_json::Value::Null)
    })
}

fn serialize_export<'js>(
    ctx: &Ctx<'js>,
    exports: &Object<'js>,
    name: &str,
) -> rquickjs::Result<Option<serde_json::Value>> {
    for object in [exports].into_iter().chain(&default_export(exports)?) {
        if let Some(value) = property(object, name)? {
            let text = ctx
                .json_stringify(value)?
                .and_then(|text| text.to_string().ok());
            let json = serde_json::from_str(&text.unwrap_or_default());
            return Ok(Some(json.unwrap_or_default()));
        }
    }
    Ok(None)
}
