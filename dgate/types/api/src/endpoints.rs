//! The method, path and query type of each Admin API endpoint. The gateway attaches handlers to
//! these definitions, and the CLI builds requests from them.
//!
//! ```text
//! /// Summary
//! NAME = METHOD "path", Query;
//! ```
//!
//! The name becomes the OpenAPI `operationId`. A path that starts with `{kind}` is documented once
//! per resource kind, with the kind's name in place of the word "resource". Entries without a
//! summary are undocumented.

use crate::messages::*;
use http::Method;
use std::marker::PhantomData;

/// An endpoint with query type `Q`.
pub struct Endpoint<Q> {
    pub name: &'static str,
    pub summary: &'static str,
    pub method: Method,
    /// The path template, with parameters in braces. `{key}` expands to all segments of a resource
    /// key.
    pub path: &'static str,
    query: PhantomData<Q>,
}

/// Declares a constant for each entry.
macro_rules! endpoints {
    ($($(#[doc = $summary:literal])? $name:ident = $method:ident $path:literal, $query:ty;)*) => {
        $(
            $(#[doc = $summary])?
            pub const $name: Endpoint<$query> = Endpoint {
                name: stringify!($name),
                summary: concat!($($summary)?).trim_ascii(),
                method: Method::$method,
                path: $path,
                query: PhantomData,
            };
        )*

        /// The names of all endpoints, in the order of the table.
        pub const NAMES: &[&str] = &[$(stringify!($name)),*];
    };
}

endpoints! {
    /// List resources
    LIST_RESOURCES = GET "/api/v1/{kind}", ListQuery;
    /// Read a resource
    GET_RESOURCE = GET "/api/v1/{kind}/{key}", NoQuery;
    /// Create or replace a resource
    PUT_RESOURCE = PUT "/api/v1/{kind}/{key}", WriteQuery;
    /// Change a resource (RFC 7396)
    PATCH_RESOURCE = PATCH "/api/v1/{kind}/{key}", WriteQuery;
    /// Delete a resource
    DELETE_RESOURCE = DELETE "/api/v1/{kind}/{key}", DeleteQuery;
    /// Increment a counter atomically
    INCREMENT_DOCUMENT = POST "/api/v1/document/{namespace}/{collection}/{id}/increment", WriteQuery;
    /// Run a module's `scheduled` function and wait for it to finish
    RUN_MODULE = POST "/api/v1/module/{namespace}/{name}/run", NoQuery;
    /// Test a module with one request, without saving it
    TRY_MODULE = POST "/api/v1/module/{namespace}/{name}/try", NoQuery;
    /// List a module's latest exceptions on this node, grouped by source line
    LIST_EXCEPTIONS = GET "/api/v1/module/{namespace}/{name}/exceptions", NoQuery;
    /// Set an endpoint's weight to 0, unless no working endpoint would remain
    DRAIN_ENDPOINT = POST "/api/v1/service/{namespace}/{name}/drain", WriteQuery;
    /// Validate a resource, and return the positions of its errors
    CHECK = POST "/api/v1/check/{kind}", CheckQuery;
    /// Search resources of all kinds by name and tag
    SEARCH = GET "/api/v1/search", SearchQuery;
    /// List what a resource refers to, and what refers to it
    REFERENCES = GET "/api/v1/references/{kind}", ReferencesQuery;
    /// List who can reach each route and stream, including authentication bypasses
    LIST_ACCESS = GET "/api/v1/access", AccessQuery;
    /// List the remaining balance of each budget
    LIST_BUDGETS = GET "/api/v1/budgets", BudgetQuery;
    /// Restore the full allowance of a consumer, without changing its recorded usage
    RESET_BUDGETS = POST "/api/v1/consumer/{namespace}/{name}/reset-budgets", ResetQuery;
    /// List each consumer's usage of daily and monthly quotas
    LIST_USAGE = GET "/api/v1/usage", UsageQuery;

    /// List the credentials of a consumer, without secrets
    LIST_CREDENTIALS = GET "/api/v1/consumer/{namespace}/{name}/credential", NoQuery;
    /// Add a credential to a consumer, and keep the others
    ADD_CREDENTIAL = POST "/api/v1/consumer/{namespace}/{name}/credential", WriteQuery;
    /// Remove a credential from a consumer, and keep the others
    REMOVE_CREDENTIAL = DELETE "/api/v1/consumer/{namespace}/{name}/credential/{id}", CredentialQuery;

    /// Apply a bundle atomically
    APPLY = POST "/api/v1/apply", ApplyQuery;
    /// Export all resources as a bundle, without sensitive fields
    EXPORT = GET "/api/v1/export", ExportQuery;
    /// Create an encrypted backup, with sensitive fields
    BACKUP = POST "/api/v1/backup", BackupQuery;

    /// List revisions, newest first, or follow them
    LIST_REVISIONS = GET "/api/v1/revision", RevisionsQuery;
    /// Read a revision with its changes
    GET_REVISION = GET "/api/v1/revision/{id}", NoQuery;
    /// Roll back to an earlier revision, or undo a single revision
    ROLLBACK = POST "/api/v1/rollback", RollbackQuery;

    /// Start a rollout (canary release)
    START_ROLLOUT = POST "/api/v1/rollout", WriteQuery;
    /// Roll out the differences from the live version, replacing older rollouts
    APPLY_WITH_ROLLOUTS = POST "/api/v1/rollout/apply", RolloutApplyQuery;
    /// List rollouts, newest first
    LIST_ROLLOUTS = GET "/api/v1/rollout", RolloutsQuery;
    /// Read a rollout with its statistics
    GET_ROLLOUT = GET "/api/v1/rollout/{id}", NoQuery;
    /// Read the resources of a running or paused rollout, `before` and `after` its change
    GET_ROLLOUT_CHANGES = GET "/api/v1/rollout/{id}/changes", NoQuery;
    /// Read the response differences found in the `shadow` step
    GET_ROLLOUT_DIFF = GET "/api/v1/rollout/{id}/diff", DiffQuery;
    /// Pause a rollout at its current traffic percentage
    PAUSE_ROLLOUT = POST "/api/v1/rollout/{id}/pause", WriteQuery;
    /// Resume a paused rollout
    RESUME_ROLLOUT = POST "/api/v1/rollout/{id}/resume", WriteQuery;
    /// End the current step of a rollout
    END_ROLLOUT_STEP = POST "/api/v1/rollout/{id}/next", StepQuery;
    /// Promote a rollout, committing its change immediately
    PROMOTE_ROLLOUT = POST "/api/v1/rollout/{id}/promote", WriteQuery;
    /// Abort a rollout and discard its change
    ABORT_ROLLOUT = POST "/api/v1/rollout/{id}/abort", WriteQuery;
    UNKNOWN_ROLLOUT_ACTION = POST "/api/v1/rollout/{id}/{action}", NoQuery;

    /// List certificates with their renewals and errors
    LIST_CERTIFICATES = GET "/api/v1/certificate", NoQuery;
    /// Read a certificate with its chain
    GET_CERTIFICATE = GET "/api/v1/certificate/{name}", NoQuery;
    /// Read the root CA certificate that signs local certificates
    GET_LOCAL_ROOT = GET "/api/v1/local-root", NoQuery;
    /// Order an automatic certificate now
    RENEW_CERTIFICATE = POST "/api/v1/certificate/{name}/renew", NoQuery;

    /// Purge a namespace's cached responses on all nodes
    PURGE_NAMESPACE = DELETE "/api/v1/cache/{namespace}", PurgeQuery;
    /// Purge a route's cached responses on all nodes
    PURGE_ROUTE = DELETE "/api/v1/cache/{namespace}/{name}", PurgeQuery;

    /// List the nodes of the cluster
    CLUSTER_STATUS = GET "/api/v1/cluster", NoQuery;
    /// Change a node of the cluster: `add`, `remove`, `promote`, `demote` or `transfer-leader`
    CHANGE_CLUSTER = POST "/api/v1/cluster/{change}", NoQuery;

    /// Read the JSON Schema of a kind, of a bundle or of the configuration file
    GET_SCHEMA = GET "/api/v1/schema/{kind}", NoQuery;
    /// List plugins with their schemas
    LIST_PLUGINS = GET "/api/v1/plugin", PluginsQuery;
    /// Find the position for a new entry in a list of plugins
    PLACE_PLUGIN = GET "/api/v1/placement", PlacementQuery;
    PLUGIN_ENDPOINTS = GET "/api/v1/plugin/{name}/{*path}", AnyQuery;
    /// Read the state of this node, with its problems
    STATUS = GET "/api/v1/status", NoQuery;
    /// Report an owner's problems for display in this node's status
    REPORT_PROBLEMS = POST "/api/v1/status/problems", NoQuery;
    /// List the effective server settings of this node, with their sources
    GET_SETTINGS = GET "/api/v1/settings", NoQuery;
    /// Reload the configuration file of this node
    RELOAD = POST "/api/v1/reload", NoQuery;
    /// Read counters and latencies since startup
    STATS = GET "/api/v1/stats", NoQuery;
    /// Explain what the gateway would do with a request
    EXPLAIN = POST "/api/v1/explain", NoQuery;
    /// Create a debug token that enables `Server-Timing` for requests
    DEBUG_TOKEN = POST "/api/v1/explain/token", DebugTokenQuery;
    /// Read the recent traffic of one route, service or module
    STATS_HISTORY = GET "/api/v1/stats/history", TrafficQuery;
    /// Read recent traffic statistics, without listing every route
    STATS_FIGURES = GET "/api/v1/stats/figures", NoQuery;
    /// Read a service's endpoint states, and its requests in flight on every node
    IN_FLIGHT = GET "/api/v1/in-flight", InFlightQuery;
    /// Read recent log lines, or follow the log
    LOGS = GET "/api/v1/logs", LogQuery;
    /// Trace live requests on all nodes
    TRACE = POST "/api/v1/trace", NoQuery;
    /// Record a CPU profile of this node's modules
    PROFILE = POST "/api/v1/profile", NoQuery;

    /// Read the metrics in the Prometheus format
    METRICS = GET "/metrics", AnyQuery;
    /// Check that the gateway is running (liveness)
    HEALTHZ = GET "/healthz", AnyQuery;
    /// Check that the gateway accepts requests (readiness)
    READYZ = GET "/readyz", AnyQuery;
    /// Read this OpenAPI document
    OPENAPI = GET "/openapi.json", NoQuery;
}
