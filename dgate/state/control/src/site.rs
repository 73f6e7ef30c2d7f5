//! Warns about changes that appear to target the *site*, the resources that `dgate serve --domain`
//! creates, but do not affect it. An authentication plugin added to the wrong resource would leave
//! the site unprotected.
//!
//! The site has one resource of each kind in `KINDS`, all called `NAME`. They are either in a
//! namespace that is also called `NAME`, or in the default namespace, where `NAME/NAME` can serve
//! as an alias for them.

use dgate_ledger::PlannedChange;
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, State};
use dgate_model::site::{self, DEFAULT, KINDS, NAME};

/// Adds the warnings to a plan. `deleted` is set if the change consists of a single deletion.
pub(super) fn warn_if_site_unaffected(
    planned: &mut PlannedChange,
    current: &State,
    deleted: Option<&Key>,
) {
    let Some(next) = planned.configuration() else {
        return;
    };
    let mut warnings = Vec::new();
    let is_in_input = |key: &Key| planned.input_pointers.contains_key(key) || deleted == Some(key);
    let site_key = |kind| Key::new(kind, NAME, NAME);
    // The site has its own namespace, but the change targets the default namespace.
    if KINDS
        .iter()
        .all(|&kind| next.get(&site_key(kind)).is_some())
    {
        for kind in KINDS {
            let key = Key::new(kind, DEFAULT, NAME);
            if is_in_input(&key) && !is_in_input(&site_key(kind)) {
                let detail = format!(
                    "this is not the site of `serve --domain`, which is in the namespace `{NAME}`: to change the site, name the {kind} `{NAME}/{NAME}`"
                );
                warnings.push(Warning { key, detail });
            }
        }
    }
    // The site is in the default namespace, but an unrelated namespace has its name.
    let key = Key::namespace(NAME);
    let misses_site = next.get(&key).is_some()
        && site::find_in_default_namespace(next, Kind::Domain).is_some()
        && !site::has_alias(next);
    let has_domain = next
        .of_kind_in_namespace(Kind::Domain, NAME)
        .next()
        .is_some();
    if misses_site && (site::has_alias(current) || is_in_input(&key) && !has_domain) {
        let detail = format!(
            "this namespace does not contain the site created by `serve --domain`, so its plugins do not protect the site, and `{NAME}/{NAME}` no longer means the site: to change the site, use `{DEFAULT}/{NAME}`"
        );
        warnings.push(Warning { key, detail });
    }
    // The change deletes the route that serves the site.
    let key = Key::new(Kind::Route, DEFAULT, NAME);
    if site::find_in_default_namespace(current, Kind::Route).is_some()
        && next.get(&key).is_none()
        && next.get(&site_key(Kind::Route)).is_none()
    {
        let detail = "this deletes the site of `serve --domain`: the next startup with that flag recreates it, without its plugins".to_owned();
        warnings.push(Warning { key, detail });
    }
    planned.warnings.extend(warnings);
}
