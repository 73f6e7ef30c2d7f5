//! Translates nginx response headers for static files.
//!
//! One route can combine the files of one location with the fallback or upstream of another.
//! Headers common to both locations stay in `response-transform`, and file-specific headers go to
//! the `files` plugin.

use super::action::Action;
use super::responses::{self, Headers};
use super::symbolic_request::SymbolicRequest;
use crate::draft::ImportWarning;
use serde_json::{Value, json};

/// Sets the `files` plugin's `default_type`.
pub(super) fn set_default_type(lookup: &SymbolicRequest<'_>, config: &mut Value) {
    let media_type = lookup.scope.value("default_type");
    if let Some(media_type) = media_type.filter(|name| *name != "application/octet-stream") {
        config["default_type"] = json!(media_type);
    }
}

/// Adds file-specific headers to a route that tries files before its upstream. `is_error` means
/// that the fallback location always returns an error.
pub(super) fn add_for_tried_files(
    lookup: &SymbolicRequest<'_>,
    upstream: &SymbolicRequest<'_>,
    is_error: bool,
    action: &mut Action,
) {
    let wanted = responses::appended_headers(lookup, false);
    let mut sent = responses::appended_headers(upstream, is_error);
    // An extra security header on a file is harmless.
    sent.retain(|name, _| !responses::is_security_header(name) || wanted.contains_key(name));
    let additional = responses::additional_headers(&wanted, &sent);
    sent.extend(additional.clone());
    if sent != wanted && can_separate_transforms(action) {
        separate_transforms(lookup, action);
        sent.clone_from(&wanted);
    } else {
        for plugin in action
            .plugins
            .iter_mut()
            .filter(|plugin| is_tried_first(plugin))
        {
            set_headers(&mut plugin["config"], &additional);
        }
    }
    if sent != wanted {
        let text = "the files of this block get the `add_header` and `expires` of the location that follows";
        action
            .warnings
            .push(ImportWarning::note(&lookup.block().source_pos, text));
    }
}

fn is_tried_first(plugin: &Value) -> bool {
    plugin["name"] == "files" && plugin["config"].get("accel_redirect").is_none()
}

/// Returns whether the `from_files` condition matches exactly the `try_files` responses. It also
/// matches `X-Accel-Redirect` downloads, and misses responses replaced by a cache or module.
fn can_separate_transforms(action: &Action) -> bool {
    let conflicts = |plugin: &Value| {
        plugin == "cache"
            || plugin["name"] == "cache"
            || plugin["config"].get("accel_redirect").is_some()
    };
    let has_module = action.cookie_module.is_some();
    let plugins = &action.plugins;
    !has_module && plugins.iter().any(is_tried_first) && !plugins.iter().any(conflicts)
}

/// Excludes files from the route's `response-transform` plugins and adds separate plugins for them.
fn separate_transforms(lookup: &SymbolicRequest<'_>, action: &mut Action) {
    let is_transform = |plugin: &&mut Value| plugin["name"] == "response-transform";
    for plugin in action.plugins.iter_mut().filter(is_transform) {
        // `charset` and `sub_filter` usually belong to the whole server.
        let config = &mut plugin["config"];
        if config
            .get("charset")
            .or(config.get("replace_text"))
            .is_none()
        {
            config["from_files"] = json!(false);
        }
    }
    let mut own = Action::default();
    responses::add_headers(lookup, false, &mut own);
    for plugin in own.plugins.iter_mut().filter(is_transform) {
        plugin["config"]["from_files"] = json!(true);
    }
    own.plugins
        .retain(|plugin| plugin["name"] == "response-transform");
    let first_files = action.plugins.iter().position(is_tried_first);
    let at = first_files.unwrap_or_default();
    action.plugins.splice(at..at, own.plugins);
    action.uses_rest |= own.uses_rest;
    action.used_groups.extend(own.used_groups);
    action.used_host_groups.extend(own.used_host_groups);
    action.warnings.extend(own.warnings);
}

pub(super) fn set_headers(config: &mut Value, headers: &Headers) {
    for (name, value) in headers {
        if name.eq_ignore_ascii_case("cache-control") {
            config["cache_control"] = json!(value);
        } else {
            config["headers"][name] = json!(value);
        }
    }
}

/// Sets the `files` plugin's `cache_control` on a route without an upstream.
pub(super) fn set_cache_control(lookup: &SymbolicRequest<'_>, config: &mut Value) {
    let mut headers = responses::appended_headers(lookup, false);
    headers.retain(|name, value| {
        name.eq_ignore_ascii_case("cache-control") && responses::is_fixed(value)
    });
    if let Some(fields) = config.as_object_mut() {
        fields.remove("cache_control");
    }
    set_headers(config, &headers);
}

/// Adds the security headers of the location that serves a single-page application's fallback page.
/// The `files` plugin already disables caching for that page.
pub(super) fn add_fallback_headers(
    lookup: &SymbolicRequest<'_>,
    page: &SymbolicRequest<'_>,
    config: &mut Value,
) {
    let mut wanted = responses::appended_headers(page, false);
    wanted.retain(|name, _| responses::is_security_header(name));
    let sent = responses::appended_headers(lookup, false);
    set_headers(config, &responses::additional_headers(&wanted, &sent));
}
