//! Finds changes that appear to target the *site*, the resources that `dgate serve --domain`
//! creates, but do not affect it. An authentication plugin added to the wrong resource would leave
//! the site unprotected.
//!
//! The site has one resource of each kind in `KINDS`, all called `NAME`. They are either in the
//! default namespace, or in a namespace that is also called `NAME`.

use dgate_ledger::{PlannedChange, Rejection};
use dgate_model::input::DiagnosticKind;
use dgate_model::problem::{Problem, Warning};
use dgate_model::resource::{Key, Kind, Spec, State};
use dgate_model::site::{self, AUTHOR, DEFAULT, KINDS, NAME};

/// Rejects new input that looks for the site in the namespace `app`, while the site is in `default`.
/// A namespace `app` whose domains serve only other hosts is an ordinary namespace.
pub(super) fn check_site_namespace(
    planned: &PlannedChange,
    current: &State,
    next: &State,
) -> Result<(), Rejection> {
    let hosts = site_hosts(current);
    if !planned.is_new_input() || hosts.is_empty() {
        return Ok(());
    }
    if serves_only_other_hosts(next, &hosts) && !deletes_site(current, next) {
        return Ok(());
    }
    let mut problems = Vec::new();
    for key in planned.input_pointers.keys() {
        if key.namespace != NAME && *key != Key::namespace(NAME) {
            continue;
        }
        let Some(written) = next.get(key) else {
            continue;
        };
        let is_unchanged = current.get(key).is_some_and(|old| old.spec == written.spec);
        let is_from_flags = written.updated_by.as_deref() == Some(AUTHOR);
        let is_for_site = suggests_site(&written.spec) || was_written_as_app(current, key);
        if is_unchanged || is_from_flags || !is_for_site {
            continue;
        }
        let detail = format!(
            "the site of `serve --domain` is in the namespace `{DEFAULT}`, so this would not protect it: write `{DEFAULT}` \
             instead of the namespace `{NAME}`, or first give `{NAME}` a domain for other hosts"
        );
        problems.push(Problem {
            diagnostic_kind: DiagnosticKind::MisplacedSite,
            ..Problem::invalid(key, "", detail)
        });
    }
    if problems.is_empty() {
        return Ok(());
    }
    let locate = |key: &Key| planned.input_pointers.get(key).cloned();
    Err(Rejection::from_problems(problems, &locate))
}

/// Returns the hosts of the site in `default`. Its route serves them even without its domain.
fn site_hosts(state: &State) -> Vec<&String> {
    let mut hosts = Vec::new();
    if let Some(Spec::Domain(domain)) = site::find_in_default_namespace(state, Kind::Domain) {
        hosts.extend(&domain.patterns);
    }
    if let Some(Spec::Route(route)) = site::find_in_default_namespace(state, Kind::Route) {
        hosts.extend(&route.hosts);
    }
    hosts
}

/// Whether the namespace `app` has a domain, and no domain or route for a host of the site.
fn serves_only_other_hosts(state: &State, site_hosts: &[&String]) -> bool {
    let mut patterns = Vec::new();
    for (_, stored) in state.of_kind_in_namespace(Kind::Domain, NAME) {
        if let Spec::Domain(domain) = &stored.spec {
            patterns.extend(&domain.patterns);
        }
    }
    let has_domain = !patterns.is_empty();
    for (_, stored) in state.of_kind_in_namespace(Kind::Route, NAME) {
        if let Spec::Route(route) = &stored.spec {
            patterns.extend(&route.hosts);
        }
    }
    let is_site_host = |pattern: &&String| {
        site_hosts
            .iter()
            .any(|host| host.eq_ignore_ascii_case(pattern))
    };
    has_domain && !patterns.iter().any(is_site_host)
}

fn deletes_site(current: &State, next: &State) -> bool {
    site::find_in_default_namespace(current, Kind::Route).is_some()
        && next.get(&Key::new(Kind::Route, DEFAULT, NAME)).is_none()
}

/// Whether a release before 4.0 stored this resource of `app` in `default`, and marked it there.
fn was_written_as_app(state: &State, key: &Key) -> bool {
    let stored = state.get(&Key::new(key.kind, DEFAULT, &*key.name));
    stored.is_some_and(|stored| stored.spec.tags().iter().any(|tag| tag == "namespace-app"))
}

/// Whether a resource makes sense only in a namespace that receives requests, or has the site's name.
fn suggests_site(spec: &Spec) -> bool {
    match spec.key().kind {
        Kind::Namespace => !spec.plugins().is_empty(),
        Kind::Service => spec.key().name == NAME,
        kind => matches!(kind, Kind::Domain | Kind::Route),
    }
}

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
    // The change deletes the route that serves the site.
    let key = Key::new(Kind::Route, DEFAULT, NAME);
    if deletes_site(current, next) && next.get(&site_key(Kind::Route)).is_none() {
        let detail = "this deletes the site of `serve --domain`: the next startup with that flag recreates it, without its plugins".to_owned();
        warnings.push(Warning { key, detail });
    }
    planned.warnings.extend(warnings);
}
