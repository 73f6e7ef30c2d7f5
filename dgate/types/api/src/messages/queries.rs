//! Query parameter types for the Admin API. All endpoints under `/api/v1` also accept `consistent`.

use super::logs::LogFieldFilter;
use crate::flag::flag;
use dgate_core::internal::timeline::live::ClientNetwork;
use dgate_model::resource::queue::MessageState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of items per page. Higher limits are reduced to it.
pub const MAX_LIMIT: usize = 1000;

pub const CREDENTIAL_TYPES: [&str; 4] = ["key", "basic", "jwt", "hmac"];

/// Returns the effective page size for a `limit` parameter.
pub fn page_size(limit: Option<usize>) -> usize {
    limit.unwrap_or(100).clamp(1, MAX_LIMIT)
}

/// The query of an endpoint without parameters.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoQuery {}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PluginsQuery {
    /// Also list the modules of this namespace that can run as plugins, as `module/NAME`.
    pub namespace: Option<String>,
}

/// Any parameters: a plugin reads its own, and probes and scrapers may add some to bypass caches.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct AnyQuery {}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    /// Filter by namespace.
    pub namespace: Option<String>,
    /// Filter by tag.
    pub tag: Option<String>,
    /// Filter by owner. `none` selects resources without an owner.
    pub owner: Option<String>,
    /// Filter documents by collection. Requires `namespace`.
    pub collection: Option<String>,
    /// Filter the messages of a queue by state. Requires `collection`.
    pub state: Option<MessageState>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub limit: Option<usize>,
    /// The `next` value from the previous page.
    pub cursor: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessQuery {
    /// Filter by namespace.
    pub namespace: Option<String>,
    /// Only the routes that a Rust application defines in code.
    #[serde(
        default,
        deserialize_with = "flag",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub in_code: bool,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub limit: Option<usize>,
    /// The `next` value from the previous page.
    pub cursor: Option<String>,
}

/// Query parameters for a write.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WriteQuery {
    /// Validate and return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// Comment for the revision and the audit log.
    pub message: Option<String>,
}

/// Query parameters for a deletion.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteQuery {
    /// Also delete the contents of a namespace, or the documents of a collection.
    #[serde(default, deserialize_with = "flag")]
    pub cascade: bool,
    /// Validate and return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// Comment for the revision and the audit log.
    pub message: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeQuery {
    /// Purge only responses for this path and query string, such as `/shop?id=1`. A trailing `*`
    /// matches any suffix.
    pub path: Option<String>,
    /// Purge only responses with one of these comma-separated tags in `Cache-Tag` or
    /// `Surrogate-Key`.
    pub tag: Option<String>,
    /// Count the responses, without removing them.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// Comment for the audit log.
    pub message: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CredentialQuery {
    /// The credential type, required if credentials of two types share the ID.
    #[schemars(extend("enum" = CREDENTIAL_TYPES))]
    pub r#type: Option<String>,
    /// Validate and return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// Comment for the revision and the audit log.
    pub message: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyQuery {
    /// Validate and return the changes, without applying them.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// Also delete resources that are missing from the bundle, in the namespaces that it uses.
    #[serde(default, deserialize_with = "flag")]
    pub prune: bool,
    /// Accept documents that do not match the schema of their collection.
    #[serde(default, deserialize_with = "flag")]
    pub bypass_document_validation: bool,
    /// With `dry_run`: treat the bundle as the resources of the configuration file, and return what
    /// a reload would change. The body field `x-settings` can contain the rest of that file.
    #[serde(default, deserialize_with = "flag")]
    pub reload: bool,
    /// Fail with 409 unless this is the current revision.
    pub expected_revision: Option<u64>,
    /// Comment for the revision.
    pub message: Option<String>,
    /// Fail with 409 if an affected resource was modified after this revision.
    pub unchanged_since: Option<u64>,
    /// The bundle's owner. Any of this owner's resources that are missing from the bundle are
    /// deleted.
    pub owner: Option<String>,
    /// With `owner`, take over resources from other owners, and accept a bundle that contains none
    /// of this owner's current resources.
    #[serde(default, deserialize_with = "flag")]
    pub take: bool,
    /// With `owner`, the part of the owner's resources and documents that this bundle contains.
    pub part: Option<Part>,
    /// Marks the bundle as a backup, whose key and owners may be in `x-identity`. `dgate restore`
    /// sets this.
    #[serde(default, deserialize_with = "flag")]
    pub restore: bool,
    /// With `restore`, the backup is from release 4.0 or later. In an older one, resources that
    /// depend on the order get `request_handlers: last`. `dgate restore` sets this.
    #[serde(default, deserialize_with = "flag")]
    pub listed_order: bool,
    /// With `restore`, the backup is from release 5.0 or later. In an older one, plugin entries that
    /// must keep their place get `position: migrated`. `dgate restore` sets this.
    #[serde(default, deserialize_with = "flag")]
    pub entry_positions: bool,
    /// In a restore, what to do with documents, secrets and consumers that are newer than the
    /// backup. By default, the restore fails with 412 if there are any.
    pub newer: Option<NewerData>,
    /// In a restore, always use the backup's version of this collection or document:
    /// `NAMESPACE/COLLECTION` or `NAMESPACE/COLLECTION/ID`.
    pub overwrite: Option<String>,
    /// Accept a body of up to 16 GiB, regardless of `admin.max_body`. For admins only.
    /// `dgate restore` sets this when needed.
    #[serde(default, deserialize_with = "flag")]
    pub oversized: bool,
}

/// What a restore does with data that is newer than its backup.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NewerData {
    /// Keeps the newer data, and restores the rest.
    Keep,
    /// Replaces the newer data, except in collections with `on_restore: keep_newer`.
    Overwrite,
}

/// The part of an owner's files that a bundle contains.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    /// All of the owner's resources. Omitted documents keep their owner.
    Resources,
    /// Additional documents. Nothing is deleted.
    Documents,
    /// New and changed resources. Only resources listed in the bundle's `x-delete` field are
    /// deleted.
    Changes,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportQuery {
    /// Export only this namespace.
    pub namespace: Option<String>,
    /// The output format: `json` or `yaml`.
    pub format: Option<ExportFormat>,
    /// Omit the documents, so that applying the export does not reset them.
    #[serde(default, deserialize_with = "flag")]
    pub without_documents: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupQuery {
    /// Send a backup above 16 MiB as a binary stream, with bounded memory.
    #[serde(default, deserialize_with = "flag")]
    pub stream: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RolloutApplyQuery {
    /// Fail with 409 if an affected resource was modified after this revision.
    pub unchanged_since: Option<u64>,
    /// Also delete resources that are missing from the bundle, in the namespaces that it uses.
    #[serde(default, deserialize_with = "flag")]
    pub prune: bool,
    /// The bundle's owner. Any of this owner's resources that are missing from the bundle are
    /// deleted when their rollout completes.
    pub owner: Option<String>,
    /// With `owner`, take over resources from other owners, and accept a bundle that contains none
    /// of this owner's current resources.
    #[serde(default, deserialize_with = "flag")]
    pub take: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RolloutsQuery {
    /// Filter by namespace.
    pub namespace: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub limit: Option<usize>,
    /// The `next` value from the previous page.
    #[schemars(with = "Option<String>", extend("pattern" = "^[0-9]{1,19}$"))]
    pub cursor: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiffQuery {
    /// Comma-separated headers and JSON paths to ignore.
    pub ignore: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StepQuery {
    /// The index of the step to end. The request fails with 412 at any other step, so it is safe to
    /// retry.
    pub step: Option<usize>,
    /// Validate and return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// Comment for the revision and the audit log.
    pub message: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogQuery {
    /// Filter by namespace.
    pub namespace: Option<String>,
    /// Filter by route: a name, or `namespace/name`.
    pub route: Option<String>,
    /// Filter by service: a name, or `namespace/name`.
    pub service: Option<String>,
    /// Filter by module: a name, or `namespace/name`.
    pub module: Option<String>,
    /// Return only lines from the last duration, such as `10m`, or since a time, such as
    /// `2026-01-31T12:00:00Z`.
    pub since: Option<String>,
    /// Filter by request ID, as shown in an error response's `request_id`.
    pub exchange_id: Option<String>,
    /// Filter by trace ID.
    pub trace_id: Option<String>,
    /// Filter by consumer.
    pub consumer: Option<String>,
    /// Filter by status code, such as `502`, or by status class, such as `5xx`.
    #[schemars(with = "Option<String>", extend("pattern" = "^[1-9]([0-9]{2}|xx)$"))]
    pub status: Option<StatusPattern>,
    /// Only requests that took at least this long, such as `500ms`.
    pub min_latency: Option<dgate_core::units::Duration>,
    /// Filter by the client's IP address or a CIDR range.
    #[schemars(with = "Option<String>")]
    pub client: Option<ClientNetwork>,
    /// Filter by the start of the request path.
    pub path: Option<String>,
    /// Only requests for this host. The port and the case are ignored.
    pub host: Option<String>,
    /// Only requests whose access record has a field with this value, such as `tenant=acme` for
    /// `ctx.log.tenant`.
    #[schemars(with = "Option<String>", extend("pattern" = "^[A-Za-z0-9_.]+="))]
    pub field: Option<LogFieldFilter>,
    /// Only requests that failed at the gateway or the upstream: 5xx responses, and responses that
    /// broke off.
    #[serde(default, deserialize_with = "flag")]
    pub failed: bool,
    /// Minimum level: `trace`, `debug`, `info`, `warn` or `error`.
    pub level: Option<Level>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub limit: Option<usize>,
    /// The `next` value from the previous page.
    #[schemars(with = "Option<String>", extend("pattern" = "^[0-9]{1,19}$"))]
    pub cursor: Option<u64>,
}

impl LogQuery {
    /// Splits qualified names such as `shop/api`, moving the prefix into `namespace`.
    ///
    /// # Errors
    /// The filters name different namespaces.
    pub fn split_names(&mut self) -> Result<(), NamespaceConflict> {
        let keys = [&mut self.route, &mut self.service, &mut self.module];
        split_names(&mut self.namespace, keys)
    }
}

/// A qualified name whose namespace differs from the one in another filter.
#[derive(Debug)]
pub struct NamespaceConflict {
    key: String,
    chosen: String,
}

impl std::fmt::Display for NamespaceConflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { key, chosen } = self;
        write!(
            f,
            "`{key}` is not in the namespace `{chosen}`, which another filter names"
        )
    }
}

impl std::error::Error for NamespaceConflict {}

pub(super) fn split_names<const N: usize>(
    common: &mut Option<String>,
    keys: [&mut Option<String>; N],
) -> Result<(), NamespaceConflict> {
    for key in keys.into_iter().flatten() {
        let Some((namespace, name)) = key.split_once('/') else {
            continue;
        };
        // Routes defined in Rust code have names such as `/health` and `GET /health`.
        if namespace.is_empty() || namespace.contains(' ') {
            continue;
        }
        let chosen = common.get_or_insert_with(|| namespace.to_owned());
        if chosen != namespace {
            return Err(NamespaceConflict {
                key: key.clone(),
                chosen: chosen.clone(),
            });
        }
        *key = name.to_owned();
    }
    Ok(())
}

/// An HTTP status code such as `502`, or a status class such as `5xx`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct StatusPattern(String);

impl StatusPattern {
    /// Whether a three-digit status code matches the pattern.
    pub fn matches(&self, status: &str) -> bool {
        status.len() == 3 && status.starts_with(self.digits())
    }

    /// The digits that a matching status starts with.
    pub fn digits(&self) -> &str {
        self.0.trim_end_matches('x')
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
pub enum ExportFormat {
    Json,
    Yaml,
}

/// The severity of a log line, in ascending order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Trace,
    Debug,
    Info,
    Warn,
    Error,
}

impl Level {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Trace => "trace",
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}
