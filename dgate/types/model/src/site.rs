//! The *site*: the domain, service and route, each named `app`, that `dgate serve --domain` creates.
//!
//! A new site is stored in `default`. It is in the namespace `app` if release 3.0.0 created it, or if
//! its name was taken in `default`.

use crate::resource::{Key, Kind, Spec, State};

/// The name of each site resource, and of the namespace of a site that is not in `default`.
pub const NAME: &str = "app";

/// The namespace of a new site.
pub const DEFAULT: &str = "default";

/// The tag that distinguishes site resources in `default` from other resources with the same name.
pub const TAG: &str = "serve-domain";

/// The author of the revisions that `dgate serve --domain` creates.
pub const AUTHOR: &str = "command line";

/// The resource kinds that make up a site.
pub const KINDS: [Kind; 3] = [Kind::Domain, Kind::Service, Kind::Route];

/// Returns the site's resource of this kind in the `default` namespace.
pub fn find_in_default_namespace(state: &State, kind: Kind) -> Option<&Spec> {
    let spec = &state.get(&Key::new(kind, DEFAULT, NAME))?.spec;
    spec.tags().iter().any(|tag| tag == TAG).then_some(spec)
}

/// Whether the site in the namespace `default` serves one of these hosts.
pub fn serves_any(state: &State, hosts: &[String]) -> bool {
    let Some(Spec::Domain(domain)) = find_in_default_namespace(state, Kind::Domain) else {
        return false;
    };
    domain
        .patterns
        .iter()
        .any(|pattern| hosts.contains(pattern))
}
