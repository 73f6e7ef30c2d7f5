//! The filter that selects which cached responses a purge removes.

use crate::entry::{Entry, split_tags};
use crate::purge_index::{Search, Term};
use dgate_core::FieldError;
use percent_encoding::percent_decode;
use serde::{Deserialize, Serialize};

/// A purge filter. An entry must match every field that is set.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Selection {
    namespace: Option<String>,
    route: Option<String>,
    path: Option<String>,
    tag: Option<String>,
}

impl Selection {
    pub(crate) fn check(&self) -> Result<(), FieldError> {
        if let Some(path) = &self.path
            && !path.starts_with('/')
        {
            return Err(FieldError::new(
                "/path",
                "expected a path that starts with `/`, without scheme and host",
            ));
        }
        if let Some(path) = &self.path
            && path.trim_end_matches('*').contains('*')
        {
            return Err(FieldError::new(
                "/path",
                "`*` is allowed only at the end: use `%2A` for a literal asterisk",
            ));
        }
        if let Some(tag) = &self.tag
            && split_tags(tag.as_bytes()).next().is_none()
        {
            return Err(FieldError::new(
                "/tag",
                "expected a tag: omit the parameter to remove all responses",
            ));
        }
        Ok(())
    }

    /// Returns index searches that find at least the matching entries, using the field that is
    /// probably the most selective. Returns `None` if all entries must be read.
    pub(crate) fn searches(&self) -> Option<Vec<Search>> {
        let path = self.path.as_deref();
        if let Some(path) = path.filter(|path| !path.ends_with('*')) {
            return Some(vec![Search::Exact(Term::path(path.as_bytes()))]);
        }
        if let Some(tags) = &self.tag {
            let terms = split_tags(tags.as_bytes()).map(Term::tag);
            return Some(terms.map(Search::Exact).collect());
        }
        if let Some(prefix) = path.and_then(|path| path.strip_suffix('*')) {
            return Some(vec![Search::Prefix(Term::path(prefix.as_bytes()))]);
        }
        let namespace = self.namespace.as_deref()?;
        Some(vec![match &self.route {
            Some(route) => Search::Exact(Term::route(namespace, route)),
            None => Search::Prefix(Term::route(namespace, "")),
        }])
    }

    pub(crate) fn matches(&self, entry: &Entry) -> bool {
        self.matches_tag(entry) && self.matches_path(entry) && self.matches_route(entry)
    }

    fn matches_tag(&self, entry: &Entry) -> bool {
        let Some(tags) = &self.tag else {
            return true;
        };
        split_tags(tags.as_bytes())
            .any(|tag| split_tags(entry.head.tags()).any(|stored| stored == tag))
    }

    fn matches_path(&self, entry: &Entry) -> bool {
        let Some(path) = &self.path else {
            return true;
        };
        let mut targets = entry.head.targets().map(percent_decode);
        match path.strip_suffix('*') {
            Some(prefix) => targets.any(|mut target| {
                percent_decode(prefix.as_bytes()).all(|byte| target.next() == Some(byte))
            }),
            None => targets.any(|target| target.eq(percent_decode(path.as_bytes()))),
        }
    }

    fn matches_route(&self, entry: &Entry) -> bool {
        let Some(route) = entry.route.upgrade() else {
            // Entries from an earlier version of a route are unreachable, so route filters skip
            // them.
            return self.namespace.is_none() && self.route.is_none();
        };
        let allows = |filter: &Option<String>, name: &str| {
            filter.as_ref().is_none_or(|filter| filter == name)
        };
        allows(&self.namespace, &route.namespace) && allows(&self.route, &route.name)
    }
}
