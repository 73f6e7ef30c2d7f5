//! Compiles the route fields that rewrite the upstream path: `strip_path` and `upstream_path`.

use super::super::host_groups::HostGroups;
use super::super::router::Pattern;
use super::Compilation;
use dgate_core::layer::UpstreamPathLayer;
use dgate_model::config::nearest;
use dgate_model::resource::{Key, Route};
use std::sync::Arc;

/// The prefixes that `strip_path` removes. All have the same number of segments.
type Prefixes = Arc<[Box<str>]>;

impl Compilation<'_> {
    /// Compiles both fields. Reports a problem and returns `None` if either is invalid.
    pub(super) fn path_rules(
        &mut self,
        key: &Key,
        route: &Route,
        paths: &[Pattern],
    ) -> Option<(Prefixes, Option<UpstreamPathLayer>)> {
        let prefixes =
            prefixes(route, paths).map_err(|detail| self.invalid(key, "/strip_path", detail));
        // Skip the template if a path is invalid, because its parameters are unknown. That error is
        // reported elsewhere.
        let path = match &route.upstream_path {
            Some(text) if paths.len() == route.effective_paths().len() => {
                upstream_path(text, paths, &HostGroups::from_hosts(&route.hosts)).map(Some)
            }
            _ => Ok(None),
        };
        let path = path.map_err(|detail| self.invalid(key, "/upstream_path", detail));
        Some((prefixes.ok()?, path.ok()?))
    }
}

/// Returns the prefix to strip from each path. The result is empty if there is nothing to strip, as
/// for paths that start with a parameter.
fn prefixes(route: &Route, paths: &[Pattern]) -> Result<Prefixes, &'static str> {
    if !route.strip_path {
        return Ok(Arc::default());
    }
    if route.upstream_path.is_some() {
        return Err("`strip_path` and `upstream_path` are mutually exclusive: remove `strip_path`");
    }
    if paths.iter().any(Pattern::is_whole_path_regex) {
        return Err(
            "a regular expression has no literal prefix for `strip_path` to remove: use `upstream_path` with a named group",
        );
    }
    let prefixes: Prefixes = paths
        .iter()
        .map(|p| p.literal_prefix().trim_end_matches('/').into())
        .collect();
    let mut lengths = prefixes.iter().map(|p| p.matches('/').count());
    let first = lengths.next().unwrap_or(0);
    if lengths.any(|length| length != first) {
        return Err(
            "the paths of this route have literal prefixes of different length: use a separate route for each path",
        );
    }
    Ok(if first == 0 { Arc::default() } else { prefixes })
}

fn upstream_path(
    text: &str,
    paths: &[Pattern],
    hosts: &HostGroups,
) -> Result<UpstreamPathLayer, String> {
    let layer = UpstreamPathLayer::new(text).map_err(|error| error.to_string())?;
    let known = || {
        paths
            .iter()
            .flat_map(Pattern::parameters)
            .chain(hosts.names())
    };
    let unknown = layer
        .path_template()
        .placeholders()
        .filter_map(|(_, name)| name)
        .find(|name| !known().any(|known| known == *name));
    let Some(name) = unknown else {
        return Ok(layer);
    };
    let hint = match nearest(name, known()) {
        Some(suggestion) => format!("did you mean `{{{suggestion}}}`?"),
        None => format!("add it to `paths`, as in `/app/{{*{name}}}`"),
    };
    Err(format!(
        "no path of the route has the parameter `{name}`: {hint}"
    ))
}
