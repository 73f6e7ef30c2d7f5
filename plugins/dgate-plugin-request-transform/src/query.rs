//! Applies the configured operations to a request's query string, leaving other parameters
//! unchanged.

use crate::RequestTransformConfig;
use crate::query_aliases::QueryAliases;
use dgate_core::placeholder::Escape;
use dgate_core::query::{Parameter, parameters};
use dgate_core::transform::{ParsedOperations, Text};
use dgate_core::{Exchange, FieldError, Request, Setup, transform_operations, wildcard};
use form_urlencoded::byte_serialize;
use std::borrow::Cow;

/// Validated operations on a query, with decoded names.
#[derive(Clone, Debug)]
pub(crate) struct QueryOperations {
    operations: ParsedOperations<String, Text<String>>,
    /// The allowlist from `keep`, if any.
    allowed: Option<Vec<String>>,
    aliases: Option<QueryAliases>,
}

/// Renders and URL-encodes a value for the current request.
fn render<'a>(text: &'a Text<String>, ctx: &Exchange) -> Cow<'a, str> {
    match text {
        Text::Literal(encoded) => Cow::Borrowed(encoded),
        Text::Template(template) => {
            let rendered = template.render(ctx).unwrap_or_default();
            Cow::Owned(byte_serialize(&rendered).collect())
        }
    }
}

impl QueryOperations {
    pub(crate) fn new(config: &RequestTransformConfig, setup: &Setup) -> Result<Self, FieldError> {
        let parse_name = |name: &str| match name {
            "" => Err("the parameter name must not be empty".to_owned()),
            name => Ok(name.to_owned()),
        };
        let parse_value = |text: &String, _: &_, pointer: &str| {
            let template = setup.template(config.placeholders, pointer, text, Escape::None);
            let template = template.map_err(|error| error.to_string())?;
            Ok(template.map_or_else(|| Text::Literal(encoded(text)), Text::Template))
        };
        let mut allowed = config.keep.query.clone();
        if let Some(allowed) = &mut allowed {
            allowed.extend(config.rename.query.keys().cloned());
        }
        let operations = transform_operations!(config.query);
        let mut operations = ParsedOperations::new(operations, "query", parse_name, parse_value)?;
        let set = &config.set.query;
        operations.set =
            ParsedOperations::parse_values("set", set, "query", parse_name, parse_value)?;
        Ok(Self {
            operations,
            allowed,
            aliases: QueryAliases::new(config),
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty() && self.allowed.is_none()
    }

    /// Captures the request values that the placeholders need.
    pub(crate) fn capture_placeholders(&self, ctx: &Exchange, req: &Request) {
        self.operations.keep(ctx, req);
    }

    fn drops(&self, pair: &Pair) -> bool {
        let is_allowed = self
            .allowed
            .as_ref()
            .is_none_or(|allowed| allowed.contains(&pair.name));
        let mut removed = self.operations.remove.iter();
        !is_allowed || removed.any(|pattern| wildcard::matches(pattern, &pair.name))
    }

    /// Whether `set` overwrites a parameter that is not renamed first.
    fn overwrites(&self, pair: &Pair) -> bool {
        let operations = &self.operations;
        operations.set.iter().any(|(name, _)| *name == pair.name)
            && !operations.rename.iter().any(|(from, _)| *from == pair.name)
    }

    /// Applies `rename`. All source parameters are marked first, so that `{a: b, b: a}` swaps them.
    fn rename(&self, pairs: &mut Vec<Pair>) {
        let renames = &self.operations.rename;
        for pair in pairs.iter_mut() {
            pair.awaits_rename = renames.iter().any(|(from, _)| *from == pair.name);
        }
        for (from, to) in renames {
            let is_source = |pair: &Pair| pair.awaits_rename && pair.name == *from;
            if !pairs.iter().any(is_source) {
                continue;
            }
            pairs.retain_mut(|pair| {
                if is_source(pair) {
                    pair.rename(to);
                    return true;
                }
                pair.awaits_rename || pair.name != *to
            });
        }
    }

    /// Applies all operations to a query. The result is empty if no parameter is left.
    pub(crate) fn apply(&self, ctx: &Exchange, query: &str) -> String {
        let mut pairs: Vec<Pair> = parameters(query).map(Pair::from_parameter).collect();
        for pair in &pairs {
            if self.drops(pair) || self.overwrites(pair) {
                ctx.record_dropped_parameter(&pair.name);
            }
        }
        pairs.retain(|pair| !self.drops(pair));
        if let Some(aliases) = &self.aliases {
            pairs.retain(|pair| !aliases.contains(&pair.name));
        }
        self.rename(&mut pairs);
        for (name, value) in &self.operations.replace {
            let mut first = true;
            pairs.retain_mut(|pair| {
                if pair.name != *name {
                    return true;
                }
                *pair = Pair::new(name, &render(value, ctx));
                std::mem::take(&mut first)
            });
        }
        for (name, value) in &self.operations.set {
            pairs.retain(|pair| pair.name != *name);
            pairs.push(Pair::new(name, &render(value, ctx)));
        }
        for (name, value) in &self.operations.add {
            if !pairs.iter().any(|pair| pair.name == *name) {
                pairs.push(Pair::new(name, &render(value, ctx)));
            }
        }
        for (name, value) in &self.operations.append {
            pairs.push(Pair::new(name, &render(value, ctx)));
        }
        let raw: Vec<_> = pairs.into_iter().map(|pair| pair.raw).collect();
        raw.join("&")
    }
}

fn encoded(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect()
}

/// A `name=value` pair as written, and its decoded name.
struct Pair {
    name: String,
    raw: String,
    awaits_rename: bool,
}

impl Pair {
    fn from_parameter(parameter: Parameter<'_>) -> Self {
        Self {
            name: parameter.name().into_owned(),
            raw: parameter.raw.to_owned(),
            awaits_rename: false,
        }
    }

    fn new(name: &str, value: &str) -> Self {
        Self {
            name: name.to_owned(),
            raw: format!("{}={value}", encoded(name)),
            awaits_rename: false,
        }
    }

    fn rename(&mut self, to: &str) {
        self.raw = match self.raw.split_once('=') {
            Some((_, value)) => format!("{}={value}", encoded(to)),
            None => encoded(to),
        };
        to.clone_into(&mut self.name);
        self.awaits_rename = false;
    }
}
