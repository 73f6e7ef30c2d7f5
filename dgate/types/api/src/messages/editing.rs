//! Admin API types that support interactive editing: search, references, validation and module test
//! runs.

use super::access::AccessItem;
use super::changes::ChangeWarning;
use super::list_state::ListState;
use crate::flag::flag;
use dgate_model::input::Span;
use dgate_model::resource::Kind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchQuery {
    /// Case-insensitive search terms. Each must occur in the name, namespace, tags, summary, or a
    /// URL of a route's service. `tag:NAME` matches a tag exactly.
    pub q: Option<String>,
    /// Filter by resource kind.
    #[schemars(extend("enum" = Kind::EVERY.map(Kind::singular)))]
    pub kind: Option<String>,
    /// Filter by namespace.
    pub namespace: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub limit: Option<usize>,
    /// The `next` value from the previous page.
    pub cursor: Option<String>,
    /// Also return the health, the certificates, the traffic and the usage of the items, in
    /// `state`.
    #[serde(default, deserialize_with = "flag")]
    pub state: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct SearchResults {
    pub items: Vec<ResourceSummary>,
    /// The number of matches for each kind, regardless of `kind` and `cursor`.
    pub counts: BTreeMap<&'static str, usize>,
    /// The `cursor` of the next page, or null.
    pub next: Option<String>,
    pub revision: u64,
    /// Health, certificate and traffic data, if the query requests it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ListState", default)]
    pub state: Option<ListState>,
}

#[derive(Serialize, JsonSchema)]
pub struct ResourceSummary {
    pub kind: &'static str,
    /// `NAMESPACE/NAME`, or the name of a namespace.
    pub key: String,
    /// The main fields in one line, such as the paths of a route.
    pub summary: String,
    pub tags: Vec<String>,
    /// Whether the configuration file declares the resource.
    pub from_file: bool,
    /// Who can use this route or stream. Present in search results.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "AccessItem", default)]
    pub access: Option<AccessItem>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReferencesQuery {
    /// `NAMESPACE/NAME`, or the name of a namespace.
    pub key: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub struct References {
    /// The existing resources that this resource refers to, including its namespace.
    pub uses: Vec<ResourceSummary>,
    /// The first 100 resources that refer to this resource.
    pub used_by: Vec<ResourceSummary>,
    /// The total number of resources that refer to this resource.
    pub used_by_count: usize,
    /// Whether the configuration file declares the resource.
    pub from_file: bool,
    /// The JSON pointer to the resource's sensitive field, if that field is set.
    pub sensitive: Option<&'static str>,
    /// Who can use this route or stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "AccessItem", default)]
    pub access: Option<AccessItem>,
    /// The first 100 ways to bypass this route's authentication.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub side_doors: Vec<ChangeWarning>,
}

/// Query parameters for validating a resource.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckQuery {
    /// Also return the body as JSON, in `parsed`.
    #[serde(default, deserialize_with = "flag")]
    pub parsed: bool,
}

#[derive(Default, Serialize, JsonSchema)]
pub struct Checked {
    /// The validation errors. Empty if the resource can be written.
    pub errors: Vec<Finding>,
    pub warnings: Vec<Finding>,
    /// The part of the resource's URL path that follows its kind. Like `resource`, it is null if
    /// the fields are invalid.
    pub key: Option<String>,
    /// The resource as it would be returned after the write.
    #[schemars(extend("type" = ["object", "null"]))]
    pub resource: Option<Value>,
    /// The JSON pointer of the first sensitive field that the body sets.
    pub sensitive: Option<String>,
    /// With `parsed=true`, the body as sent, including invalid and sensitive fields. Absent after a
    /// syntax error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parsed: Option<Value>,
    /// For a valid route: all plugins that apply to it, in the order in which they would run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plugins: Option<Vec<OrderedPlugin>>,
    /// For a valid route: the entries of its `modules`, which follow the plugins.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub modules: Vec<OrderedPlugin>,
    /// For a valid route: the plugin that responds to every request in place of the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub responder: Option<String>,
    /// For a valid module that can run as a plugin: the JSON Schema of its `config`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config_schema: Option<Value>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub struct OrderedPlugin {
    pub name: String,
    /// Where the plugin is configured: `global`, `namespace`, `service` or `route`.
    pub origin: String,
    /// The entry's position in the list of its origin.
    pub index: usize,
    /// False if another plugin responds first, or if a more specific instance overrides this
    /// plugin. Overridden plugins are listed last.
    pub runs: bool,
    /// Why the plugin does not run, or why its request handler is skipped or runs late.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Where the plugin runs and why, if it cannot work in its configured position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub struct Finding {
    /// A JSON pointer into the resource. Empty if the finding concerns the whole resource, or
    /// another resource that the write would break.
    pub pointer: String,
    pub detail: String,
    /// The position in the body.
    pub position: Option<Position>,
    /// The position in the source of the module.
    pub source_position: Option<Position>,
    /// `side_door` or `opened` for a warning that unauthenticated clients can reach something
    /// protected.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", default)]
    pub code: Option<&'static str>,
}

/// A line and column, both starting at 1.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

impl From<Span> for Position {
    fn from(span: Span) -> Self {
        Self {
            line: span.line,
            column: span.col,
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TryRequest {
    /// The module to run, in the same format as for `PUT`. By default, the stored module.
    #[serde(default)]
    pub module: Option<Value>,
    /// The request method. Default `GET`.
    #[serde(default)]
    pub method: Option<String>,
    /// The request URL, or a path on `localhost`. Default `/`.
    #[serde(default)]
    pub url: Option<String>,
    /// The request headers, as name-value pairs.
    #[serde(default)]
    #[schemars(length(max = 100))]
    pub headers: Vec<Vec<String>>,
    /// The request body, at most 1 MiB.
    #[serde(default)]
    pub body: String,
    /// Sends real requests to the route's service and for `fetch` calls. By default, an echo server
    /// responds to them.
    #[serde(default)]
    pub network: bool,
    /// Runs the `scheduled` function instead of sending a request.
    #[serde(default)]
    pub scheduled: bool,
    /// Whether to run the module as an entry of `plugins` or of `modules`. By default, it runs as
    /// the matching route lists it. Without such a route, it is a plugin if it exports
    /// `authenticate`, `configSchema` or `requestComplete`, unless a route lists it in `modules`.
    #[serde(default)]
    pub mode: Option<TrialMode>,
    /// The plugin's configuration, which implies the mode `plugin`. By default, the configuration
    /// on the matching route, or the defaults of `configSchema`.
    #[serde(default)]
    pub config: Option<Value>,
    /// The consumer that the request is authenticated as, because authentication plugins do not
    /// run. By default, the request has none.
    #[serde(default)]
    pub consumer: Option<TrialConsumer>,
}

/// The name of a consumer in the module's namespace, or an identity from another source, such as a
/// token.
#[derive(Deserialize, JsonSchema)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected a consumer's name, or an object with `name` and optionally `groups` and `metadata`"
)]
pub enum TrialConsumer {
    Declared(String),
    External {
        name: String,
        #[serde(default)]
        groups: Vec<String>,
        #[serde(default)]
        metadata: Value,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum TrialMode {
    Plugin,
    Module,
}

#[derive(Serialize, JsonSchema)]
pub struct Tried {
    /// The matching route, if it lists the module. Otherwise, the module ran without a configured
    /// route.
    pub route: Option<String>,
    /// Whether the module ran as an entry of `plugins` or of `modules`.
    pub mode: TrialMode,
    /// The response. Null for `scheduled`, or if the test run timed out first.
    pub response: Option<TriedResponse>,
    /// Why the test run failed, or why the response is incomplete.
    pub error: Option<String>,
    /// Milliseconds until the response was complete.
    pub duration_ms: f64,
    pub log: Vec<TriedEvent>,
    /// The number of log entries dropped because the log was full.
    pub log_dropped: usize,
}

#[derive(Serialize, JsonSchema)]
pub struct TriedResponse {
    pub status: u16,
    /// The response headers, as name-value pairs.
    pub headers: Vec<[String; 2]>,
    /// The first 256 KiB of the response body. Null if they are not valid UTF-8.
    pub body: Option<String>,
    /// The number of bytes captured for `body`.
    pub bytes: usize,
    /// Whether the response body was truncated.
    pub truncated: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct TriedEvent {
    #[schemars(extend("enum" = ["console", "exception", "upstream", "fetch", "document"]))]
    pub kind: &'static str,
    #[schemars(extend("enum" = ["debug", "info", "warn", "error"]))]
    pub level: &'static str,
    /// The module that logged the entry or threw the exception. Null for output from top-level
    /// code.
    pub module: Option<String>,
    pub message: String,
    /// The position of the topmost stack frame that is in the tested module's source. Null for a
    /// bundle, whose frames in `message` refer to its original files.
    pub source_position: Option<Position>,
}
