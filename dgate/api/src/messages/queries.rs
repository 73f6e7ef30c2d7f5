//! The query parameters of the endpoints. All endpoints below `/api/v1` also take `consistent`.

use crate::admin::query::flag;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of items per page. Higher limits are reduced to it.
pub(crate) const MAX_LIMIT: usize = 1000;

pub(crate) const CREDENTIAL_TYPES: [&str; 4] = ["key", "basic", "jwt", "hmac"];

/// The size of a page for the parameter `limit`.
pub(crate) fn page_size(limit: Option<usize>) -> usize {
    limit.unwrap_or(100).clamp(1, MAX_LIMIT)
}

/// The query of an endpoint without parameters. Names that mean nothing in this API are allowed, because clients add
/// them to bypass caches.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NoQuery {}

/// Any parameters. The handler reads them itself.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct AnyQuery {}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListQuery {
    /// Only resources of this namespace.
    pub(crate) namespace: Option<String>,
    /// Only resources with this tag.
    pub(crate) tag: Option<String>,
    /// Only resources of this owner, or with `none` those without an owner.
    pub(crate) owner: Option<String>,
    /// Only documents of this collection. Needs `namespace`.
    pub(crate) collection: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub(crate) limit: Option<usize>,
    /// The `next` of the previous page.
    pub(crate) cursor: Option<String>,
}

/// The query of a write. It allows the same other names as [`NoQuery`].
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct WriteQuery {
    /// Validate and return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) dry_run: bool,
    /// Comment for the revision and the audit log.
    pub(crate) message: Option<String>,
}

/// The query of a deletion. It allows the same other names as [`NoQuery`].
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeleteQuery {
    /// Also delete the contents of a namespace, or the documents of a collection.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) cascade: bool,
    /// Validate and return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) dry_run: bool,
    /// Comment for the revision and the audit log.
    pub(crate) message: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PurgeQuery {
    /// Only the responses for this path and query, such as `/shop?id=1`. A `*` at its end stands for any rest.
    pub(crate) path: Option<String>,
    /// Only the responses with one of these tags in `Cache-Tag` or `Surrogate-Key`, separated by commas.
    pub(crate) tag: Option<String>,
    /// Count the responses, without removing them.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) dry_run: bool,
    /// Comment for the audit log.
    pub(crate) message: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CredentialQuery {
    /// Type of the credential, if two types have the same id.
    #[schemars(extend("enum" = CREDENTIAL_TYPES))]
    pub(crate) r#type: Option<String>,
    /// Validate and return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) dry_run: bool,
    /// Comment for the revision and the audit log.
    pub(crate) message: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ApplyQuery {
    /// Validate and return the changes, without applying them.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) dry_run: bool,
    /// Also delete resources that are missing from the bundle, in the namespaces that it uses.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) prune: bool,
    /// Accept documents that do not match the schema of their collection.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) bypass_document_validation: bool,
    /// With `dry_run`: treat the bundle as the resources of the configuration file, and return what a reload would change.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) reload: bool,
    /// Fail with 409 if another revision is in effect.
    pub(crate) expected_revision: Option<u64>,
    /// Comment for the revision.
    pub(crate) message: Option<String>,
    /// Fail with 409 if a resource that the bundle changes has changed after this revision.
    pub(crate) unchanged_since: Option<u64>,
    /// The owner of the bundle. Also deletes the resources of this owner that are missing from it.
    pub(crate) owner: Option<String>,
    /// With `owner`: take over resources of other owners, and accept a bundle without any resource of this owner.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) take: bool,
    /// With `owner`, for files that are too large for one change: which part of them this is.
    pub(crate) part: Option<Part>,
}

/// A part of the files of an owner.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part {
    /// All resources. Documents that are missing keep their owner.
    Resources,
    /// More documents. Nothing is deleted.
    Documents,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExportQuery {
    /// Only this namespace.
    pub(crate) namespace: Option<String>,
    /// `json` or `yaml`.
    pub(crate) format: Option<ExportFormat>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupQuery {
    /// Send a backup above 16 MiB as a binary stream, with bounded memory.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) stream: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PruneQuery {
    /// Also delete resources that are missing from the bundle, in the namespaces that it uses.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) prune: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RolloutsQuery {
    /// Only rollouts of this namespace.
    pub(crate) namespace: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub(crate) limit: Option<usize>,
    /// The `next` of the previous page.
    #[schemars(with = "Option<String>", extend("pattern" = "^[0-9]{1,19}$"))]
    pub(crate) cursor: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DiffQuery {
    /// Headers and JSON paths to leave out, separated by commas.
    pub(crate) ignore: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepQuery {
    /// The index of the step to end. Fails with 412 in any other step, so the request can be repeated.
    pub(crate) step: Option<usize>,
    /// Validate and return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) dry_run: bool,
    /// Comment for the revision and the audit log.
    pub(crate) message: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogQuery {
    /// Only lines of this namespace.
    pub(crate) namespace: Option<String>,
    /// Only lines of this route.
    pub(crate) route: Option<String>,
    /// Only lines of this module.
    pub(crate) module: Option<String>,
    /// Only lines of the request with this id: the `request_id` of an error response.
    pub(crate) exchange_id: Option<String>,
    /// Only lines of this trace.
    pub(crate) trace_id: Option<String>,
    /// Only lines of this consumer.
    pub(crate) consumer: Option<String>,
    /// Only lines with this status, such as `502`, or with a status of this class, such as `5xx`.
    #[schemars(with = "Option<String>", extend("pattern" = "^[1-9]([0-9]{2}|xx)$"))]
    pub(crate) status: Option<StatusPattern>,
    /// Minimum level: `trace`, `debug`, `info`, `warn` or `error`.
    pub(crate) level: Option<Level>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub(crate) limit: Option<usize>,
    /// The `next` of the previous page.
    #[schemars(with = "Option<String>", extend("pattern" = "^[0-9]{1,19}$"))]
    pub(crate) cursor: Option<u64>,
}

/// A status, or a class of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct StatusPattern(String);

impl StatusPattern {
    /// Whether the three digits of a status match.
    pub(crate) fn matches(&self, status: &str) -> bool {
        status.len() == 3 && status.starts_with(self.0.trim_end_matches('x'))
    }
}

impl TryFrom<String> for StatusPattern {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.as_bytes() {
            [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9'] | [b'1'..=b'9', b'x', b'x'] => Ok(Self(text)),
            _ => Err("expected a status such as `502`, or a class such as `5xx`"),
        }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ExportFormat {
    Json,
    Yaml,
}

/// The severity of a log line, in ascending order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Trace,
    Debug,
    Info,
    Warn,
    Error,
}
