//! The messages of the endpoints that editors need: search, references, checks, and tries of modules.

use crate::resource::Kind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SearchQuery {
    /// Words that must all occur in the name, the namespace, a tag or the summary, in any case. `tag:NAME` needs exactly this tag.
    pub(crate) q: Option<String>,
    /// Only resources of this kind.
    #[schemars(extend("enum" = Kind::ALL.map(Kind::singular)))]
    pub(crate) kind: Option<String>,
    /// Only resources of this namespace.
    pub(crate) namespace: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub(crate) limit: Option<usize>,
    /// The `next` of the previous page.
    pub(crate) cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct SearchResults {
    pub(crate) items: Vec<ResourceSummary>,
    /// The number of matches by kind, whatever `kind` and `cursor` are.
    pub(crate) counts: BTreeMap<&'static str, usize>,
    /// The `cursor` of the next page, or null.
    pub(crate) next: Option<String>,
    pub(crate) revision: u64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ResourceSummary {
    pub(crate) kind: &'static str,
    /// `NAMESPACE/NAME`, or the name of a namespace.
    pub(crate) key: String,
    /// The main fields in one line, such as the paths of a route.
    pub(crate) summary: String,
    pub(crate) tags: Vec<String>,
    /// Whether the configuration file declares it.
    pub(crate) from_file: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReferencesQuery {
    /// `NAMESPACE/NAME`, or the name of a namespace.
    pub(crate) key: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct References {
    /// The existing resources that it refers to, with its namespace.
    pub(crate) uses: Vec<ResourceSummary>,
    /// The first 100 resources that refer to it.
    pub(crate) used_by: Vec<ResourceSummary>,
    /// The number of all resources that refer to it.
    pub(crate) used_by_count: usize,
    /// Whether the configuration file declares it.
    pub(crate) from_file: bool,
    /// The JSON pointer of its sensitive field, if that is set.
    pub(crate) sensitive: Option<&'static str>,
}

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Checked {
    /// Empty if the resource can be written.
    pub(crate) errors: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
    /// The path of the resource after its kind. Null if its fields are invalid, like `resource`.
    pub(crate) key: Option<String>,
    /// The resource as it would be returned after the write.
    #[schemars(extend("type" = ["object", "null"]))]
    pub(crate) resource: Option<Value>,
    /// The JSON pointer of the sensitive field, if the body sets it.
    pub(crate) sensitive: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Finding {
    /// The JSON pointer in the resource. Empty for the whole resource, and for another one that the write would break.
    pub(crate) pointer: String,
    pub(crate) detail: String,
    /// The position in the body.
    pub(crate) position: Option<Position>,
    /// The position in the source of the module.
    pub(crate) source_position: Option<Position>,
}

/// Both numbers start at 1.
#[derive(Clone, Copy, Serialize, JsonSchema)]
pub(crate) struct Position {
    pub(crate) line: usize,
    pub(crate) column: usize,
}

#[cfg(feature = "js")]
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TryRequest {
    /// The module, as for `PUT`. By default, the stored one.
    #[serde(default)]
    pub(crate) module: Option<Value>,
    /// Default `GET`.
    #[serde(default)]
    pub(crate) method: Option<String>,
    /// A URL, or a path with the host `localhost`. Default `/`.
    #[serde(default)]
    pub(crate) url: Option<String>,
    /// Pairs of a name and a value.
    #[serde(default)]
    #[schemars(length(max = 100))]
    pub(crate) headers: Vec<Vec<String>>,
    /// At most 1 MiB.
    #[serde(default)]
    pub(crate) body: String,
    /// Really sends requests to the service of the route, and those of `fetch`. By default, an echo answers them.
    #[serde(default)]
    pub(crate) network: bool,
    /// Runs the function `scheduled` instead of a request.
    #[serde(default)]
    pub(crate) scheduled: bool,
}

#[cfg(feature = "js")]
#[derive(Serialize, JsonSchema)]
pub(crate) struct Tried {
    /// The route of the request, if it lists the module. Otherwise the module has run alone.
    pub(crate) route: Option<String>,
    /// Null for `scheduled`, and if the time ran out before the response.
    pub(crate) response: Option<TriedResponse>,
    /// Why the try has failed, or why the response is incomplete.
    pub(crate) error: Option<String>,
    /// The time until the end of the response.
    pub(crate) duration_ms: f64,
    pub(crate) log: Vec<TriedEvent>,
    /// The number of entries beyond the limit of the log.
    pub(crate) log_dropped: usize,
}

#[cfg(feature = "js")]
#[derive(Serialize, JsonSchema)]
pub(crate) struct TriedResponse {
    pub(crate) status: u16,
    /// Pairs of a name and a value.
    pub(crate) headers: Vec<[String; 2]>,
    /// The first 256 KiB. Null if they are not UTF-8.
    pub(crate) body: Option<String>,
    /// The number of bytes that `body` stands for.
    pub(crate) bytes: usize,
    /// Whether the body is longer.
    pub(crate) truncated: bool,
}

#[cfg(feature = "js")]
#[derive(Serialize, JsonSchema)]
pub(crate) struct TriedEvent {
    #[schemars(extend("enum" = ["console", "exception", "upstream", "fetch", "document"]))]
    pub(crate) kind: &'static str,
    #[schemars(extend("enum" = ["debug", "info", "warn", "error"]))]
    pub(crate) level: &'static str,
    /// The module of a console entry or an exception. Null for the output of a top level.
    pub(crate) module: Option<String>,
    pub(crate) message: String,
    /// The topmost position of its stack trace in the source of the tried module.
    pub(crate) source_position: Option<Position>,
}
