//! The table of all endpoints. The router, the OpenAPI document and the command line read it. The files of this folder
//! have the handlers.
//!
//! ```text
//! /// Summary
//! NAME = METHOD "path", Access, handler(Query, Body) -> Response { .more() };
//! ```
//!
//! `Body` and `Response` are types of [`messages`](super::messages). An entry with other content describes it with
//! `takes` and `gives` of [`Operation`]. The name is the `operationId`. A path that starts with `{kind}` is in the
//! document once for each kind, whose name then replaces the word "resource". An entry without a summary is not in the
//! document.

mod apply;
mod backup;
mod cache;
mod catalog;
#[cfg(feature = "tls")]
mod certificates;
mod check;
#[cfg(feature = "cluster")]
mod cluster;
mod credentials;
mod debug_token;
mod diff;
mod explain;
mod export;
mod health;
mod increment;
mod lists;
mod plugins;
mod resources;
mod revisions;
mod rollouts;
#[cfg(feature = "js")]
mod run;
mod search;
mod stats;
mod status;
#[cfg(feature = "js")]
mod try_module;

use super::call::{Answer, Call, json_response};
use super::endpoint::Content::{self, Empty, Json, JsonOrYaml, MergePatch, Other};
use super::endpoint::Shape::{Named, Object, PageOf, Resource};
use super::endpoint::{Access, Endpoint, Handler, Operation, Rules, endpoints, typed};
use super::messages::*;
use super::{logs, metrics};

const ROLLOUT: Content = Json(Named("Rollout"));
const DOCUMENTS: &[&str] = &["documents", "doc"];
const CONSUMERS: &[&str] = &["consumers", "con"];

endpoints! {
    /// List resources
    LIST_RESOURCES = GET "/api/v1/{kind}", Read, lists::list(ListQuery) { .gives(200, Json(PageOf(&Resource))) };
    /// Read a resource
    GET_RESOURCE = GET "/api/v1/{kind}/{key}", Read, resources::get(NoQuery) { .gives(200, Json(Resource)) };
    /// Create or replace a resource
    PUT_RESOURCE = PUT "/api/v1/{kind}/{key}", Write, resources::put(NoQuery)
        { .takes(JsonOrYaml(Resource)).gives(200, Json(Resource)).gives(201, Json(Resource)) };
    /// Change a resource (RFC 7396)
    PATCH_RESOURCE = PATCH "/api/v1/{kind}/{key}", Write, resources::patch(NoQuery)
        { .takes(MergePatch).gives(200, Json(Resource)) };
    /// Delete a resource
    DELETE_RESOURCE = DELETE "/api/v1/{kind}/{key}", Write, resources::delete(DeleteQuery) { .gives(204, Empty) };
    /// Add to a counter in one atomic step
    INCREMENT_DOCUMENT = POST "/api/v1/document/{namespace}/{collection}/{id}/increment", Write,
        increment::increment(NoQuery)
        { .takes(JsonOrYaml(Named("Increment"))).gives(200, Json(Named("Incremented"))).also_under(DOCUMENTS) };
    /// Run the function `scheduled` of a module, and wait for its end
    RUN_MODULE if "js" = POST "/api/v1/module/{namespace}/{name}/run", Write, run::run(NoQuery)
        { .gives(204, Empty).fails_with(&[400, 403, 404, 409, 500, 503]).also_under(&["modules", "mod"]) };
    /// Run a module that is not stored, for one request
    TRY_MODULE if "js" = POST "/api/v1/module/{namespace}/{name}/try", Write, try_module::run(NoQuery, TryRequest)
        -> Tried { .fails_with(&[400, 403, 404, 413, 422, 503]).also_under(&["modules", "mod"]) };
    /// Validate a resource, and return the positions of its errors
    CHECK = POST "/api/v1/check/{kind}", Read, check::check(NoQuery) -> Checked
        { .takes(JsonOrYaml(Object)).fails_with(&[400, 403, 404, 413, 503]) };
    /// Search resources of all kinds by name and tag
    SEARCH = GET "/api/v1/search", Read, search::search(SearchQuery) -> SearchResults;
    /// List what a resource refers to, and what refers to it
    REFERENCES = GET "/api/v1/references/{kind}", Read, search::references(ReferencesQuery) -> References;

    /// List the credentials of a consumer, without secrets
    LIST_CREDENTIALS = GET "/api/v1/consumer/{namespace}/{name}/credential", Read,
        credentials::list(NoQuery) -> Page<StoredCredential> { .also_under(CONSUMERS) };
    /// Add a credential to a consumer, and keep the others
    ADD_CREDENTIAL = POST "/api/v1/consumer/{namespace}/{name}/credential", Write, credentials::add(NoQuery) {
        .takes(JsonOrYaml(Named("NewCredential"))).gives(201, Json(typed::<StoredCredential>())).also_under(CONSUMERS)
    };
    /// Remove a credential from a consumer, and keep the others
    REMOVE_CREDENTIAL = DELETE "/api/v1/consumer/{namespace}/{name}/credential/{id}", Write,
        credentials::remove(CredentialQuery) { .gives(204, Empty).also_under(CONSUMERS) };

    /// Apply a bundle as one change
    APPLY = POST "/api/v1/apply", Write, apply::apply(ApplyQuery)
        { .takes(JsonOrYaml(Named("Bundle"))).gives(200, Json(Named("Applied"))).with_dry_run() };
    /// Export all resources as a bundle, without sensitive fields
    EXPORT = GET "/api/v1/export", Read, export::export(ExportQuery)
        { .gives(200, JsonOrYaml(Named("Bundle"))).fails_with(&[400, 404]) };
    /// Create an encrypted backup, with sensitive fields
    BACKUP = POST "/api/v1/backup", Write, backup::backup(BackupQuery, Backup) {
        .gives(200, Other("text/plain")).gives(200, Other("application/octet-stream"))
        .fails_with(&[400, 403, 413, 422, 503])
    };

    /// List revisions, newest first
    LIST_REVISIONS = GET "/api/v1/revision", Read, revisions::list(RevisionsQuery)
        { .gives(200, Json(PageOf(&Named("Revision")))) };
    /// Read a revision with its changes
    GET_REVISION = GET "/api/v1/revision/{id}", Read, revisions::get(NoQuery) { .gives(200, Json(Named("Revision"))) };
    /// Return to the resources of an earlier revision
    ROLLBACK = POST "/api/v1/rollback", Write, revisions::rollback(RollbackQuery, Rollback)
        { .gives(200, Json(Named("Applied"))).with_dry_run() };

    /// Serve a change to a growing share of the traffic
    START_ROLLOUT = POST "/api/v1/rollout", Write, rollouts::start(NoQuery)
        { .takes(Json(Named("NewRollout"))).gives(201, ROLLOUT) };
    /// Roll out what differs from the live version, in the place of older rollouts
    APPLY_WITH_ROLLOUTS = POST "/api/v1/rollout/apply", Write, rollouts::apply(PruneQuery)
        { .takes(Json(Named("NewRollout"))).gives(200, Json(Named("RolledOut"))) };
    /// List rollouts, newest first
    LIST_ROLLOUTS = GET "/api/v1/rollout", Read, rollouts::list(RolloutsQuery)
        { .gives(200, Json(PageOf(&Named("Rollout")))) };
    /// Read a rollout with its figures
    GET_ROLLOUT = GET "/api/v1/rollout/{id}", Read, rollouts::get(NoQuery) { .gives(200, ROLLOUT) };
    /// Read the resources of a running or paused rollout, `before` and `after` its change
    GET_ROLLOUT_CHANGES = GET "/api/v1/rollout/{id}/changes", Read, rollouts::changes(NoQuery)
        { .gives(200, Json(Object)).fails_with(&[400, 404, 409, 503]) };
    /// Read how the responses differ in the step `shadow`
    GET_ROLLOUT_DIFF = GET "/api/v1/rollout/{id}/diff", Read, diff::get(DiffQuery) -> RolloutDiff;
    /// Hold a rollout at its current share
    PAUSE_ROLLOUT = POST "/api/v1/rollout/{id}/pause", Write, rollouts::pause(NoQuery) { .gives(200, ROLLOUT) };
    /// Continue a paused rollout
    RESUME_ROLLOUT = POST "/api/v1/rollout/{id}/resume", Write, rollouts::resume(NoQuery) { .gives(200, ROLLOUT) };
    /// End the current step of a rollout
    END_ROLLOUT_STEP = POST "/api/v1/rollout/{id}/next", Write, rollouts::next(StepQuery) { .gives(200, ROLLOUT) };
    /// Commit a rollout at once
    PROMOTE_ROLLOUT = POST "/api/v1/rollout/{id}/promote", Write, rollouts::promote(NoQuery) { .gives(200, ROLLOUT) };
    /// End a rollout without a change
    ABORT_ROLLOUT = POST "/api/v1/rollout/{id}/abort", Write, rollouts::abort(NoQuery) { .gives(200, ROLLOUT) };
    UNKNOWN_ROLLOUT_ACTION = POST "/api/v1/rollout/{id}/{action}", Write, rollouts::unknown_action(NoQuery);

    /// List certificates with their renewals and errors
    LIST_CERTIFICATES if "tls" = GET "/api/v1/certificate", Read, certificates::list(NoQuery) -> Certificates;
    /// Read a certificate with its chain
    GET_CERTIFICATE if "tls" = GET "/api/v1/certificate/{name}", Read, certificates::get(NoQuery) -> CertificateStatus;
    /// Order an automatic certificate now
    RENEW_CERTIFICATE if "cli" = POST "/api/v1/certificate/{name}/renew", Write, certificates::renew(NoQuery)
        { .gives(202, Json(typed::<CertificateStatus>())).fails_with(&[400, 403, 404, 409, 503]) };

    /// Remove stored responses of a namespace, on all nodes
    PURGE_NAMESPACE = DELETE "/api/v1/cache/{namespace}", Write, cache::of_namespace(PurgeQuery)
        { .gives(200, Json(typed::<Purged>())).fails_with(&[400, 403, 404, 422, 503]) };
    /// Remove stored responses of a route, on all nodes
    PURGE_ROUTE = DELETE "/api/v1/cache/{namespace}/{name}", Write, cache::of_route(PurgeQuery)
        { .gives(200, Json(typed::<Purged>())).fails_with(&[400, 403, 404, 422, 503]) };

    /// List the nodes of the cluster
    CLUSTER_STATUS if "cluster" = GET "/api/v1/cluster", Read, cluster::status(NoQuery)
        { .gives(200, Json(Object)).fails_with(&[404]).without_state() };
    /// Change a node of the cluster: `add`, `remove`, `promote`, `demote` or `transfer-leader`
    CHANGE_CLUSTER if "cluster" = POST "/api/v1/cluster/{change}", Write, cluster::change(NoQuery, ClusterNode)
        { .gives(200, Json(Object)).fails_with(&[400, 403, 404, 409, 422, 503]).without_state() };

    /// Read the JSON Schema of a kind
    GET_SCHEMA = GET "/api/v1/schema/{kind}", Read, catalog::schema(NoQuery)
        { .gives(200, Json(Object)).without_state() };
    /// List plugins with their schemas
    LIST_PLUGINS = GET "/api/v1/plugin", Read, catalog::plugins(NoQuery) -> Plugins { .without_state() };
    PLUGIN_ENDPOINTS = GET "/api/v1/plugin/{name}/{*path}", Read, plugins::call(AnyQuery)
        { .with_any_method().without_state() };
    /// Read the state of this node, with its problems
    STATUS = GET "/api/v1/status", Read, status::get(NoQuery) -> GatewayStatus { .without_state() };
    /// Read counters and latencies since the start
    STATS = GET "/api/v1/stats", Read, stats::stats(NoQuery) -> Stats { .without_state() };
    /// Explain what the gateway would do with a request
    EXPLAIN = POST "/api/v1/explain", Read, explain::explain(NoQuery, Explain) -> Explanation
        { .fails_with(&[400, 413, 422, 503]) };
    /// Create a debug token, with which requests get `Server-Timing`
    DEBUG_TOKEN = POST "/api/v1/explain/token", Read, debug_token::create(DebugTokenQuery) -> DebugToken
        { .fails_with(&[400, 503]) };
    /// Read the figures of recent requests, without the list of all routes
    STATS_FIGURES = GET "/api/v1/stats/figures", Read, stats::figures(NoQuery) -> RecentFigures { .without_state() };
    /// Read recent log lines, or follow the log
    LOGS = GET "/api/v1/logs", Read, logs::logs(LogQuery) {
        .gives(200, Json(PageOf(&Object))).gives(200, Other("text/event-stream"))
        .fails_with(&[400, 503]).without_state()
    };

    /// Read the metrics in the Prometheus format
    METRICS = GET "/metrics", Read, metrics::render(NoQuery) { .gives(200, Other("text/plain")) };
    /// Check that the gateway is running
    HEALTHZ = GET "/healthz", Public, health::alive(NoQuery) { .gives(200, Other("text/plain")) };
    /// Check that the gateway accepts requests
    READYZ = GET "/readyz", Public, health::ready(NoQuery)
        { .gives(200, Json(typed::<Ready>())).gives(503, Json(typed::<Ready>())) };
    /// Read this document
    OPENAPI = GET "/openapi.json", Read, catalog::openapi(NoQuery) { .gives(200, Json(Object)) };
}
