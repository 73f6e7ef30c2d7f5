//! Translates the Traefik middlewares that rewrite the path or redirect by regular expression.
//!
//! Each middleware operates on the previous one's output, and an expression can span scheme, host,
//! path and query. Route fields cannot express this, so the middlewares run as steps in a
//! JavaScript module.

use super::budget::Budget;
use super::expression::{compile, to_javascript};
use super::options::Options;
use crate::resource::{Resource, ResourceKey};
use dgate_model::resource::Kind;
use regex::bytes::Regex;
use serde::Serialize;
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};

/// The module that all routes with steps share.
pub(super) static MODULE: LazyLock<Arc<Resource>> = LazyLock::new(|| {
    let key = ResourceKey::new(Kind::Module, ["traefik", "rewrite"], &Value::Null);
    let fields = json!({
        "source": include_str!("rewrite.js"),
        "type": "javascript",
        "private": true,
        "permissions": {"state": []},
        // Unlike Go's, JavaScript's regular expressions can backtrack catastrophically.
        "limits": {"cpu": "100ms"},
    });
    Resource::new(key, "dgate-controller", fields, Vec::new())
});

#[derive(PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(super) enum Step {
    StripPrefix {
        prefixes: Vec<String>,
    },
    StripPrefixRegex {
        sources: Vec<String>,
    },
    AddPrefix {
        prefix: String,
    },
    ReplacePath {
        path: String,
    },
    ReplacePathRegex(Replacement),
    RedirectRegex {
        #[serde(flatten)]
        replacement: Replacement,
        permanent: bool,
    },
}

impl Step {
    /// Parses a middleware into a step. Returns `None` if `kind` is not a rewriting middleware.
    pub(super) fn from_options(
        kind: &str,
        options: &mut Options,
        budget: &Budget,
    ) -> Result<Option<Self>, String> {
        Ok(Some(match kind {
            "stripprefix" => {
                options.take("forceslash");
                Self::StripPrefix {
                    prefixes: options.take_list("prefixes"),
                }
            }
            "stripprefixregex" => {
                let expressions = options.take_list("regex");
                let sources = expressions
                    .iter()
                    .map(|text| to_javascript(&compile(text, budget)?));
                Self::StripPrefixRegex {
                    sources: sources.collect::<Result<_, _>>()?,
                }
            }
            "addprefix" => Self::AddPrefix {
                prefix: options.require("prefix")?,
            },
            "replacepath" => Self::ReplacePath {
                path: options.require("path")?,
            },
            "replacepathregex" => {
                Self::ReplacePathRegex(Replacement::from_options(options, budget)?)
            }
            "redirectregex" => Self::RedirectRegex {
                replacement: Replacement::from_options(options, budget)?,
                permanent: options.take_flag("permanent")? == Some(true),
            },
            _ => return Ok(None),
        }))
    }

    /// Estimates from sample paths whether this step redirects every URL of an origin such as
    /// `http://a.test`.
    pub(super) fn redirects_entire_origin(&self, origin: &str) -> bool {
        let Self::RedirectRegex {
            replacement: Replacement {
                regex, replacement, ..
            },
            ..
        } = self
        else {
            return false;
        };
        ["/", "/a/", "/Z-0/y.x?w=%20"].iter().all(|path| {
            let url = format!("{origin}{path}").into_bytes();
            *regex.replace(&url, replacement.as_bytes()) != *url
        })
    }
}

#[derive(Serialize)]
pub(super) struct Replacement {
    #[serde(skip)]
    regex: Regex,
    /// The expression in JavaScript syntax.
    source: String,
    /// The capture group names, with an empty string for each unnamed group.
    groups: Vec<String>,
    replacement: String,
}

impl Replacement {
    fn from_options(options: &mut Options, budget: &Budget) -> Result<Self, String> {
        let regex = compile(&options.require("regex")?, budget)?;
        Ok(Self {
            source: to_javascript(&regex)?,
            groups: regex
                .capture_names()
                .map(|name| name.unwrap_or_default().to_owned())
                .collect(),
            replacement: options.take("replacement").unwrap_or_default(),
            regex,
        })
    }
}

impl PartialEq for Replacement {
    fn eq(&self, other: &Self) -> bool {
        self.regex.as_str() == other.regex.as_str() && self.replacement == other.replacement
    }
}
