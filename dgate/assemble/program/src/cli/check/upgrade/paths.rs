//! Estimates which routes overlap, without comparing each pair of routes.

use dgate_model::resource::{Key, Kind, Route, Spec, State};
use std::collections::HashSet;

/// The paths of some routes, in lower case and with their namespace as the first segment. `**`
/// replaces everything from the first segment with a pattern. Hosts are ignored.
pub(super) struct Paths(HashSet<String>);

impl Paths {
    pub(super) fn new(state: &State, is_selected: impl Fn(&Key, &Route) -> bool) -> Self {
        let mut all = HashSet::new();
        for (key, stored) in state.of_kind(Kind::Route) {
            if let Spec::Route(route) = &stored.spec
                && is_selected(key, route)
            {
                all.extend(Self::simplify(route));
            }
        }
        Self(all)
    }

    fn simplify(route: &Route) -> Vec<String> {
        let simplify = |path: &String| {
            let mut simple = route.namespace.clone();
            for segment in path.split('/').filter(|segment| !segment.is_empty()) {
                simple.push('/');
                if segment.contains(['*', '{', ':', '~', '^']) {
                    simple.push_str("**");
                    break;
                }
                simple.push_str(&segment.to_lowercase());
            }
            simple
        };
        route.effective_paths().iter().map(simplify).collect()
    }

    /// Whether one of the paths may match a path of `route`.
    pub(super) fn cover(&self, route: &Route) -> bool {
        Self::simplify(route).iter().any(|path| {
            let mut ends = path
                .match_indices('/')
                .map(|(at, _)| at)
                .chain([path.len()]);
            self.0.contains(path)
                || ends.any(|end| self.0.contains(&format!("{}/**", &path[..end])))
        })
    }
}
