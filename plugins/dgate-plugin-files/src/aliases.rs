//! Prevents a request from reaching a protected file under another path.
//!
//! Routes match paths, but one file can have several: `try_files` serves `report.html` as
//! `/report`, `index` serves `docs/index.html` as `/docs/`, and `/report.html.gz` has the same
//! content as `/report.html`. The file counts as missing if the route of another of its paths has
//! an access check that the request has not passed.

use crate::Files;
use crate::names::Candidate;
use crate::variants::uncompressed_name;
use dgate_core::layer::rewrite::original_path_from;
use dgate_core::plugin::RouteLookup;
use dgate_core::{Exchange, Request};
use http::Method;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

const ESCAPED_IN_PATHS: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'?');

/// Another name below the root under which a file is served. It may end with a slash.
pub(crate) struct Alias<'f> {
    name: &'f str,
    /// Whether only `try_files` or `index` lead from the name to the file. On a route that serves
    /// no files, such a name means something else.
    is_derived: bool,
}

impl Files {
    /// Returns the names of `file` other than the `requested` one.
    pub(crate) fn aliases<'f>(&self, file: &'f str, requested: &str) -> Vec<Alias<'f>> {
        let mut aliases = Vec::new();
        // The configuration names a fixed file explicitly, as it does with `fallback`.
        let is_fixed =
            |candidate: &Candidate| matches!(candidate, Candidate::Fixed(name) if name == file);
        if file != requested && self.candidates.iter().any(is_fixed) {
            return aliases;
        }
        let mut add = |name: &'f str, is_derived| {
            if name.trim_end_matches('/') != requested {
                aliases.push(Alias { name, is_derived });
            }
        };
        for name in std::iter::once(file).chain(uncompressed_name(file)) {
            add(name, false);
            for candidate in &self.candidates {
                if let Candidate::Pattern(pattern) = candidate
                    && let Some(derived) = pattern.requested_name(name)
                {
                    add(derived, true);
                }
            }
            for folder in self
                .index
                .iter()
                .filter_map(|index| name.strip_suffix(index))
            {
                if folder.is_empty() || folder.ends_with('/') {
                    add(folder, true);
                    add(folder.trim_end_matches('/'), true);
                }
            }
        }
        aliases
    }
}

/// Returns whether a stricter route protects one of the `aliases`.
pub(crate) fn is_protected(
    ctx: &Exchange,
    req: &Request,
    requested: &str,
    aliases: &[Alias<'_>],
) -> bool {
    let Some(routes) = ctx.vars().get::<RouteLookup>().cloned() else {
        return false;
    };
    let sent = original_path_from(req.uri(), req.extensions());
    aliases.iter().any(|alias| {
        let path = client_path(&sent, requested, alias.name);
        let route = routes.find(ctx, req, &Method::GET, &path);
        route.is_some_and(|route| route.is_stricter && (route.serves_folder || !alias.is_derived))
    })
}

/// Returns the path that a client would send for `alias`, given that it has `sent` a path for the
/// name `requested`. The start of the path is kept, because the route may strip or rewrite it.
fn client_path(sent: &str, requested: &str, alias: &str) -> String {
    let pairs = segments(requested).zip(segments(alias));
    let common = pairs.take_while(|(one, other)| one == other).count();
    let replaced = segments(requested).count() - common;
    let kept = segments(sent).count().saturating_sub(replaced);
    let mut path = String::new();
    for segment in segments(sent).take(kept) {
        path.extend(["/", segment]);
    }
    for segment in segments(alias).skip(common) {
        path.push('/');
        path.extend(utf8_percent_encode(segment, ESCAPED_IN_PATHS));
    }
    if alias.is_empty() || alias.ends_with('/') {
        path.push('/');
    }
    path
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|segment| !segment.is_empty())
}
