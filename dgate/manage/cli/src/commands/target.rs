//! Parses the arguments `KIND` and `KEY` that name a resource, as in `dgate get route shop/orders`.

use std::fmt;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use serde::Serialize;

use super::failure::Failure;
use crate::free_text::invalid_value;
use dgate_api::Endpoint;
use dgate_api::endpoints::GET_RESOURCE;
use dgate_api::line::RequestLine;
use dgate_model::config::nearest;
use dgate_model::resource::Kind;

/// Parses the singular, plural and short names of kinds for clap.
#[derive(Clone)]
pub(super) struct KindParser;

impl TypedValueParser for KindParser {
    type Value = Kind;

    fn parse_ref(
        &self,
        cmd: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &std::ffi::OsStr,
    ) -> Result<Kind, clap::Error> {
        let text = value.to_string_lossy();
        parse_kind(&text).ok_or_else(|| unknown_kind(cmd, arg, &text, &[]))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let values = Kind::EVERY
            .iter()
            .map(|kind| PossibleValue::new(kind.singular()).alias(kind.plural()));
        Some(Box::new(values))
    }
}

/// Everything that can be listed: resources, plugins and the kinds of resources.
#[derive(Clone, Copy)]
pub(super) enum Listable {
    Resource(Kind),
    Plugin,
    Kind,
}

/// The singular and the plural.
const PLUGIN: [&str; 2] = ["plugin", "plugins"];
const KIND: [&str; 2] = ["kind", "kinds"];

/// Parses the names of everything that can be listed, for clap.
#[derive(Clone)]
pub(super) struct ListableParser;

impl TypedValueParser for ListableParser {
    type Value = Listable;

    fn parse_ref(
        &self,
        cmd: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &std::ffi::OsStr,
    ) -> Result<Listable, clap::Error> {
        let text = value.to_string_lossy();
        if PLUGIN.contains(&&*text.to_lowercase()) {
            return Ok(Listable::Plugin);
        }
        if KIND.contains(&&*text.to_lowercase()) {
            return Ok(Listable::Kind);
        }
        let found = parse_kind(&text).map(Listable::Resource);
        found.ok_or_else(|| unknown_kind(cmd, arg, &text, &PLUGIN))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let extra_names =
            [PLUGIN, KIND].map(|[singular, plural]| PossibleValue::new(singular).alias(plural));
        Some(Box::new(KindParser.possible_values()?.chain(extra_names)))
    }
}

fn parse_kind(text: &str) -> Option<Kind> {
    Kind::parse(text).or_else(|| Kind::parse(&text.to_lowercase()))
}

/// The error for an unknown kind. `extra_names` contains additional valid names in singular and
/// plural.
fn unknown_kind(
    cmd: &clap::Command,
    arg: Option<&clap::Arg>,
    text: &str,
    extra_names: &[&'static str],
) -> clap::Error {
    let mut error = invalid_value(cmd, arg, text);
    let singular = Kind::EVERY.iter().map(|kind| kind.singular());
    let known: Vec<_> = singular.chain(extra_names.first().copied()).collect();
    let listed = known.iter().map(|&kind| kind.to_owned()).collect();
    error.insert(ContextKind::ValidValue, ContextValue::Strings(listed));
    let plural = Kind::EVERY.iter().map(|kind| kind.plural());
    let all = known
        .into_iter()
        .chain(plural)
        .chain(extra_names.get(1).copied());
    if let Some(suggestion) = nearest(text, all) {
        let suggestion = ContextValue::String(suggestion.to_owned());
        error.insert(ContextKind::SuggestedValue, suggestion);
    } else if let Some((first, key)) = text.split_once('/')
        && let Some(kind) = parse_kind(first)
    {
        let tip = format!("the kind and the key are two words: {kind} {key}");
        let tip = ContextValue::StyledStrs(vec![tip.into()]);
        error.insert(ContextKind::Suggested, tip);
    }
    error
}

/// Identifies the resource that a command operates on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) kind: Kind,
    segments: Vec<String>,
}

impl Target {
    /// The namespace of the resource, or the name of a namespace.
    pub(super) fn namespace(&self) -> String {
        self.segments[0].clone()
    }

    /// Parses a key.
    pub(super) fn parse(kind: Kind, key: &str) -> Result<Self, Failure> {
        let (segments, hint) = match kind {
            Kind::Namespace => (split_key(key, 1, 1), "the key of a namespace is its name"),
            // A document ID may contain slashes, so it takes the rest of the key.
            Kind::Document => (
                split_key(key, 3, 3),
                "the key of a document is namespace/collection/id, or collection/id in namespace default",
            ),
            _ => (
                split_key(key, 2, usize::MAX),
                "a key is namespace/name, or a name in namespace default",
            ),
        };
        match segments {
            Some(segments) => Ok(Self { kind, segments }),
            None => Err(Failure::usage(
                format_args!("`{key}` as a {kind}"),
                "invalid key",
                hint,
            )),
        }
    }

    /// Replaces the namespace.
    pub(super) fn with_namespace(mut self, namespace: String) -> Self {
        self.segments[0] = namespace;
        self
    }

    /// The segments of the key.
    pub(super) fn segments(&self) -> Vec<&str> {
        self.segments.iter().map(String::as_str).collect()
    }

    /// Builds a request for this resource.
    pub(super) fn line<Q: Serialize + Default>(
        &self,
        endpoint: &Endpoint<Q>,
        query: &Q,
    ) -> RequestLine {
        endpoint.line(
            &[vec![self.kind.singular()], self.segments()].concat(),
            query,
        )
    }

    /// Builds the request that fetches this resource.
    pub(super) fn get(&self) -> RequestLine {
        self.line(&GET_RESOURCE, &Default::default())
    }

    /// Returns the full key, such as `shop/orders`.
    pub(super) fn key(&self) -> String {
        self.segments.join("/")
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.key())
    }
}

/// Splits a key into exactly `count` segments, inserting the `default` namespace if one is missing.
/// At most `limit` segments are split off, so the last may contain slashes.
fn split_key(key: &str, count: usize, limit: usize) -> Option<Vec<String>> {
    let mut segments: Vec<String> = key.splitn(limit, '/').map(str::to_owned).collect();
    if segments.len() + 1 == count {
        segments.insert(0, "default".to_owned());
    }
    if segments.len() != count || (count == 1 && key.contains('/')) {
        return None;
    }
    let is_valid = |segment: &String| !matches!(segment.as_str(), "" | "." | "..");
    segments.iter().all(is_valid).then_some(segments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_without_namespace_belong_to_default() {
        let path = |kind, key| Target::parse(kind, key).ok().map(|t| t.get().path);
        for (kind, key, wanted) in [
            (Kind::Service, "a/b", Some("/api/v1/service/a/b")),
            (Kind::Service, "b", Some("/api/v1/service/default/b")),
            (Kind::Service, "a/b/c", None),
            (Kind::Service, "a/", None),
            (Kind::Service, "", None),
            (Kind::Service, "../x", None),
            (
                Kind::Service,
                "a b/ü?",
                Some("/api/v1/service/a%20b/%C3%BC%3F"),
            ),
            (Kind::Namespace, "a", Some("/api/v1/namespace/a")),
            (Kind::Namespace, "a/b", None),
        ] {
            assert_eq!(path(kind, key).as_deref(), wanted, "{kind} {key}");
        }
    }

    #[test]
    fn document_ids_may_contain_slashes() {
        for (key, wanted) in [
            ("n/c/a/b@c d", Some(["n", "c", "a/b@c d"])),
            ("c/x", Some(["default", "c", "x"])),
            ("x", None),
        ] {
            let wanted = wanted.map(|s| s.map(str::to_owned).to_vec());
            assert_eq!(split_key(key, 3, 3), wanted, "{key}");
        }
    }
}
