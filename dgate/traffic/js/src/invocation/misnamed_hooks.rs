//! Finds the exports of a loaded module that are meant as hooks, but that the gateway never calls.
//! It reads the module's values, so re-exports and generated default exports count too.

use super::exports::{default_export, exported, exported_json, property};
use crate::engine::code::{HOOKS, Hook};
use rquickjs::{Ctx, Filter, Object, Value};

/// The hooks that only a plugin has, in the form of [`HOOKS`].
const PLUGIN_HOOKS: [&[&str]; 2] = [&["authenticate"], &["requestComplete"]];

/// These limits keep the comparison within a module's load time.
const MAX_NAMES: usize = 1000;
const MAX_NAME_BYTES: usize = 32;

/// Returns a message for each hook that the module lacks, although an export suggests it.
pub(super) fn find<'js>(ctx: &Ctx<'js>, exports: &Object<'js>) -> Vec<String> {
    // A getter or a `Proxy` of an unrelated object may throw.
    try_find(ctx, exports).unwrap_or_else(|_| {
        drop(ctx.catch());
        Vec::new()
    })
}

fn try_find<'js>(ctx: &Ctx<'js>, exports: &Object<'js>) -> rquickjs::Result<Vec<String>> {
    let mut has_hooks = exported(exports, Hook::Fetch.name())?.is_some();
    let mut missing = Vec::new();
    for names in HOOKS.into_iter().chain(PLUGIN_HOOKS) {
        let mut is_exported = false;
        for name in names {
            is_exported |= exported(exports, name)?.is_some();
        }
        has_hooks |= is_exported;
        if !is_exported {
            missing.push(names);
        }
    }
    // The default export of a module without hooks may be a large piece of data.
    let default = default_export(exports)?.filter(|_| has_hooks);
    let mut found = Vec::new();
    for names in missing {
        found.extend(check_hook(ctx, exports, default.as_ref(), names)?);
    }
    Ok(found)
}

/// `names` are the name of a missing hook and its aliases.
fn check_hook<'js>(
    ctx: &Ctx<'js>,
    exports: &Object<'js>,
    default: Option<&Object<'js>>,
    names: &[&str],
) -> rquickjs::Result<Option<String>> {
    let hook = names[0];
    let is_authenticate = hook == Hook::Authenticate.name();
    if let Some(function) = default.filter(|default| default.is_function())
        && function.get::<_, String>("name")? == hook
    {
        return Ok(Some(format!(
            "the hook `{hook}` is never called, because it is the default export: remove `default`"
        )));
    }
    // The methods of a class are properties of the prototype, and are not enumerable.
    // `Object::get_prototype` does not handle the exception of a `Proxy`.
    let prototype = match default {
        Some(default) => property(default, "__proto__")?.and_then(Value::into_object),
        None => None,
    };
    for object in [exports].into_iter().chain(default).chain(&prototype) {
        let keys = object.own_keys::<String>(Filter::new().string());
        for name in keys.take(MAX_NAMES) {
            let name = name?;
            if !names.iter().any(|known| resembles(&name, known)) {
                continue;
            }
            let value: Value<'js> = object.get(name.as_str())?;
            let is_omitted = !is_authenticate && (value.is_undefined() || value.is_null());
            if name == hook && !value.is_function() && !is_omitted {
                return Ok(Some(format!(
                    "the export `{hook}` is not a function, so it is never called: export a function, or rename it if it is not a hook"
                )));
            }
            if name != hook && value.is_function() {
                return Ok(Some(format!(
                    "the export `{name}` is not a hook, so it is never called: name it `{hook}`, or choose a less similar name"
                )));
            }
        }
    }
    if is_authenticate && declares_credentials(ctx, exports) {
        let detail = "it exports `credentials` but no `authenticate`, so it does not authenticate requests: write `export function authenticate`, or remove `credentials`";
        return Ok(Some(detail.to_owned()));
    }
    Ok(None)
}

/// Whether the export `credentials` is meant for the gateway, unlike a database password.
fn declares_credentials<'js>(ctx: &Ctx<'js>, exports: &Object<'js>) -> bool {
    let list = exported_json(ctx, exports, "credentials").unwrap_or_default();
    let locations = ["header", "query", "cookie"];
    locations.iter().any(|field| list[0].get(*field).is_some())
}

/// Whether `name` is `hook` apart from case, underscores and a few typos. A prefix, as in
/// `isAuthenticated`, makes it another word.
pub(crate) fn resembles(name: &str, hook: &str) -> bool {
    if name.len() > MAX_NAME_BYTES {
        return false;
    }
    let name = name.to_lowercase().replace('_', "");
    let hook = hook.to_lowercase();
    let typos = strsim::osa_distance(&name, &hook);
    let has_same_start = name.chars().next() == hook.chars().next();
    typos <= 1 || has_same_start && typos * 4 < name.len().max(hook.len())
}
