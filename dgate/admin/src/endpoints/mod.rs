//! The table of all endpoints. The router, the OpenAPI document and the command line read it. The files of this folder
//! have the handlers.
//!
//! ```text
//! /// Summary
//! NAME = METHOD "path", Access(Rule), handler(Query, Body) -> Response { .more() };
//! ```
//!
//! The [`Rule`] says which roles may use it.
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
use super::endpoint::{Access, Endpoint, Handler, Operation, Rule, Rules, endpoints, typed};
use super::messages::*;
use super::{logs, metrics};

const APPLIED: Content = Json(Named("Applied"));
const ROLLOUT: Content = Json(Named("Rollout"));
const DOCUMENTS: &[&str] = &["documents", "doc"];
const CONSUMERS: &[&str] = &["consumers", "con"];

endpoints! {
    /// List resources
    LIST_RESOURCES = GET "/api/v1/{kind}", Read(Filtered), lists::list(ListQuery) { .gives(200, Json(PageOf(&Resource))) };
    /// Read a resource
    GET_RESOURCE = GET "/api/v1/{kind}/{key}", Read(InPath), resources::get(NoQuery) { .gives(200, Json(Resource)) };
    /// Create or replace a resource
    PUT_RESOURCE = PUT "/api/v1/{kind}/{key}", Write(InPath), resources::put(WriteQuery)
        { .takes(JsonOrYaml(Resource)).gives(200, Json(Resource)).gives(201, Json(Resource))
            .with_dry_run().with_conditions() };
    /// Change a resource (RFC 7396)
    PATCH_RESOURCE = PATCH "/api/v1/{kind}/{key}", Write(InPath), resources::patch(WriteQuery)
        { .takes(MergePatch).gives(200, Json(Resource)).with_dry_run().with_conditions() };
    /// Delete a resource
    DELETE_RESOURCE = DELETE "/api/v1/{kind}/{key}", Write(InPath), resources::delete(DeleteQuery) { .gives(204, Empty)
            .gives(200, APPLIED).with_dry_run().with_conditions() };
    /// Add to a counter in one atomic step
    INCREMENT_DOCUMENT = POST "/api/v1/document/{namespace}/{collection}/{id}/increment", Write(InPath),
        increment::increment(WriteQuery)
        { .takes(JsonOrYaml(Named("Increment"))).gives(200, Json(Named("Incremented"))).also_under(DOCUMENTS)
            .with_dry_run().with_conditions() };
    /// Run the function `scheduled` of a module, and wait for its end
    RUN_MODULE if "js" = POST "/api/v1/module/{namespace}/{name}/run", Write(InPath), run::run(NoQuery)
        { .gives(204, Empty).fails_with(&[400, 403, 404, 409, 500, 503]).also_under(&["modules", "mod"]) };
    /// Run a module that is not stored, for one request
    TRY_MODULE if "js" = POST "/api/v1/module/{namespace}/{name}/try", Write(InPath), try_module::run(NoQuery, TryRequest)
        -> Tried { .fails_with(&[400, 403, 404, 413, 422, 503]).also_under(&["modules", "mod"]) };
    /// Validate a resource, and return the positions of its errors
    CHECK = POST "/api/v1/check/{kind}", Read(Filtered), check::check(NoQuery) -> Checked
        { .takes(JsonOrYaml(Object)).fails_with(&[400, 403, 404, 413, 503]) };
    /// Search resources of all kinds by name and tag
    SEARCH = GET "/api/v1/search", Read(Filtered), search::search(SearchQuery) -> SearchResults;
    /// List what a resource refers to, and what refers to it
    REFERENCES = GET "/api/v1/references/{kind}", Read(Filtered), search::references(ReferencesQuery) -> References;

    /// List the credentials of a consumer, without secrets
    LIST_CREDENTIALS = GET "/api/v1/consumer/{namespace}/{name}/credential", Read(InPath),
        credentials::list(NoQuery) -> Page<StoredCredential> { .also_under(CONSUMERS) };
    /// Add a credential to a consumer, and keep the others
    ADD_CREDENTIAL = POST "/api/v1/consumer/{namespace}/{name}/credential", Write(InPath), credentials::add(WriteQuery) {
        .takes(JsonOrYaml(Named("NewCredential"))).gives(201, Json(typed::<StoredCredential>())).also_under(CONSUMERS)
            .gives(200, APPLIED).with_dry_run().with_conditions() };
    /// Remove a credential from a consumer, and keep the others
    REMOVE_CREDENTIAL = DELETE "/api/v1/consumer/{namespace}/{name}/credential/{id}", Write(InPath),
        credentials::remove(CredentialQuery) { .gives(204, Empty).also_under(CONSUMERS)
            .gives(200, APPLIED).with_dry_run().with_conditions() };

    /// Apply a bundle as one change
    APPLY = POST "/api/v1/apply", Write(Filtered), apply::apply(ApplyQuery)
        { .takes(JsonOrYaml(Named("Bundle"))).gives(200, Json(Named("Applied"))).with_dry_run() };
    /// Export all resources as a bundle, without sensitive fields
    EXPORT = GET "/api/v1/export", Read(Filtered), export::export(ExportQuery)
        { .gives(200, JsonOrYaml(Named("Bundle"))).fails_with(&[400, 404]) };
    /// Create an encrypted backup, with sensitive fields
    BACKUP = POST "/api/v1/backup", Write(Admins), backup::backup(BackupQuery, Backup) {
        .gives(200, Other("text/plain")).gives(200, Other("application/octet-stream"))
        .fails_with(&[400, 403, 413, 422, 503])
    };

    /// List revisions, newest first, or follow them
    LIST_REVISIONS = GET "/api/v1/revision", Read(Filtered), revisions::list(RevisionsQuery)
        { .gives(200, Json(PageOf(&Named("Revision")))).gives(200, Other("text/event-stream")).fails_with(&[400, 403, 503]) };
    /// Read a revision with its changes
    GET_REVISION = GET "/api/v1/revision/{id}", Read(Filtered), revisions::get(NoQuery) { .gives(200, Json(Named("Revision"))) };
    /// Return to the resources of an earlier revision, or undo one
    ROLLBACK = POST "/api/v1/rollback", Write(Filtered), revisions::rollback(RollbackQuery, Rollback)
        { .gives(200, Json(Named("Applied"))).with_dry_run() };

    /// Serve a change to a growing share of the traffic
    START_ROLLOUT = POST "/api/v1/rollout", Write(Filtered), rollouts::start(WriteQuery)
        { .takes(Json(Named("NewRollout"))).gives(201, ROLLOUT).gives(200, APPLIED).with_dry_run() };
    /// Roll out what differs from the live version, in the place of older rollouts
    APPLY_WITH_ROLLOUTS = POST "/api/v1/rollout/apply", Write(Filtered), rollouts::apply(PruneQuery)
        { .takes(Json(Named("NewRollout"))).gives(200, Json(Named("RolledOut"))) };
    /// List rollouts, newest first
    LIST_ROLLOUTS = GET "/api/v1/rollout", Read(Filtered), rollouts::list(RolloutsQuery)
        { .gives(200, Json(PageOf(&Named("Rollout")))) };
    /// Read a rollout with its figures
    GET_ROLLOUT = GET "/api/v1/rollout/{id}", Read(Filtered), rollouts::get(NoQuery) { .gives(200, ROLLOUT) };
    /// Read the resources of a running or paused rollout, `before` and `after` its change
    GET_ROLLOUT_CHANGES = GET "/api/v1/rollout/{id}/changes", Read(Filtered), rollouts::changes(NoQuery)
        { .gives(200, Json(Object)).fails_with(&[400, 404, 409, 503]) };
    /// Read how the responses differ in the step `shadow`
    GET_ROLLOUT_DIFF = GET "/api/v1/rollout/{id}/diff", Read(Filtered), diff::get(DiffQuery) -> RolloutDiff;
    /// Hold a rollout at its current share
    PAUSE_ROLLOUT = POST "/api/v1/rollout/{id}/pause", Write(Filtered), rollouts::pause(WriteQuery)
        { .gives(200, ROLLOUT).with_dry_run() };
    /// Continue a paused rollout
    RESUME_ROLLOUT = POST "/api/v1/rollout/{id}/resume", Write(Filtered), rollouts::resume(WriteQuery)
        { .gives(200, ROLLOUT).with_dry_run() };
    /// End the current step of a rollout
    END_ROLLOUT_STEP = POST "/api/v1/rollout/{id}/next", Write(Filtered), rollouts::next(StepQuery)
        { .gives(200, ROLLOUT).with_dry_run() };
    /// Commit a rollout at once
    PROMOTE_ROLLOUT = POST "/api/v1/rollout/{id}/promote", Write(Filtered), rollouts::promote(WriteQuery)
        { .gives(200, ROLLOUT).with_dry_run() };
    /// End a rollout without a change
    ABORT_ROLLOUT = POST "/api/v1/rollout/{id}/abort", Write(Filtered), rollouts::abort(WriteQuery)
        { .gives(200, ROLLOUT).with_dry_run() };
    UNKNOWN_ROLLOUT_ACTION = POST "/api/v1/rollout/{id}/{action}", Write(Anyone), rollouts::unknown_action(NoQuery);

    /// List certificates with their renewals and errors
    LIST_CERTIFICATES if "tls" = GET "/api/v1/certificate", Read(Filtered), certificates::list(NoQuery) -> Certificates;
    /// Read a certificate with its chain
    GET_CERTIFICATE if "tls" = GET "/api/v1/certificate/{name}", Read(Filtered), certificates::get(NoQuery) -> CertificateStatus;
    /// Order an automatic certificate now
    RENEW_CERTIFICATE if "cli" = POST "/api/v1/certificate/{name}/renew", Write(Filtered), certificates::renew(NoQuery)
        { .gives(202, Json(typed::<CertificateStatus>())).fails_with(&[400, 403, 404, 409, 503]) };

    /// Remove stored responses of a namespace, on all nodes
    PURGE_NAMESPACE = DELETE "/api/v1/cache/{namespace}", Write(InPath), cache::of_namespace(PurgeQuery)
        { .gives(200, Json(typed::<Purged>())).fails_with(&[400, 403, 404, 422, 503])
            .with_dry_run() };
    /// Remove stored responses of a route, on all nodes
    PURGE_ROUTE = DELETE "/api/v1/cache/{namespace}/{name}", Write(InPath), cache::of_route(PurgeQuery)
        { .gives(200, Json(typed::<Purged>())).fails_with(&[400, 403, 404, 422, 503])
            .with_dry_run() };

    /// List the nodes of the cluster
    CLUSTER_STATUS if "cluster" = GET "/api/v1/cluster", Read(Filtered), cluster::status(NoQuery)
        { .gives(200, Json(Object)).fails_with(&[404]).without_state() };
    /// Change a node of the cluster: `add`, `remove`, `promote`, `demote` or `transfer-leader`
    CHANGE_CLUSTER if "cluster" = POST "/api/v1/cluster/{change}", Write(Admins), cluster::change(NoQuery, ClusterNode)
        { .gives(200, Json(Object)).fails_with(&[400, 403, 404, 409, 422, 503]).without_state() };

    /// Read the JSON Schema of a kind, of a bundle or of the configuration file
    GET_SCHEMA = GET "/api/v1/schema/{kind}", Read(Anyone), catalog::schema(NoQuery)
        { .gives(200, Json(Object)).without_state() };
    /// List plugins with their schemas
    LIST_PLUGINS = GET "/api/v1/plugin", Read(Anyone), catalog::plugins(NoQuery) -> Plugins { .without_state() };
    PLUGIN_ENDPOINTS = GET "/api/v1/plugin/{name}/{*path}", Read(Unlimited), plugins::call(AnyQuery)
        { .with_any_method().with_conditions().without_state() };
    /// Read the state of this node, with its problems
    STATUS = GET "/api/v1/status", Read(Filtered), status::get(NoQuery) -> GatewayStatus { .without_state() };
    /// Read counters and latencies since the start
    STATS = GET "/api/v1/stats", Read(Filtered), stats::stats(NoQuery) -> Stats { .without_state() };
    /// Explain what the gateway would do with a request
    EXPLAIN = POST "/api/v1/explain", Read(Filtered), explain::explain(NoQuery, Explain) -> Explanation
        { .fails_with(&[400, 413, 422, 503]) };
    /// Create a debug token, with which requests get `Server-Timing`
    DEBUG_TOKEN = POST "/api/v1/explain/token", Read(Unlimited), debug_token::create(DebugTokenQuery) -> DebugToken
        { .fails_with(&[400, 503]) };
    /// Read the figures of recent requests, without the list of all routes
    STATS_FIGURES = GET "/api/v1/stats/figures", Read(Filtered), stats::figures(NoQuery) -> RecentFigures { .without_state() };
    /// Read recent log lines, or follow the log
    LOGS = GET "/api/v1/logs", Read(Filtered), logs::logs(LogQuery) {
        .gives(200, Json(PageOf(&Object))).gives(200, Other("text/event-stream"))
        .fails_with(&[400, 503]).without_state()
    };

    /// Read the metrics in the Prometheus format
    METRICS = GET "/metrics", Read(Unlimited), metrics::render(NoQuery) { .gives(200, Other("text/plain")) };
    /// Check that the gateway is running
    HEALTHZ = GET "/healthz", Public(Anyone), health::alive(NoQuery) { .gives(200, Other("text/plain")) };
    /// Check that the gateway accepts requests
    READYZ = GET "/readyz", Public(Anyone), health::ready(NoQuery)
        { .gives(200, Json(typed::<Ready>())).gives(503, Json(typed::<Ready>())) };
    /// Read this document
    OPENAPI = GET "/openapi.json", Read(Anyone), catalog::openapi(NoQuery) { .gives(200, Json(Object)) };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/it/teams/roles/table.rs` tries each endpoint of the OpenAPI document with each role, and lists the others.
    #[test]
    fn only_known_endpoints_are_undocumented() {
        let all = operations().into_iter();
        let hidden = all.filter(|one| one.summary.is_empty()).map(|one| one.name);
        assert!(hidden.eq(["UNKNOWN_ROLLOUT_ACTION", "PLUGIN_ENDPOINTS"]));
    }

    #[test]
    fn the_router_checks_each_namespace_in_a_path() {
        for one in operations() {
            let has_namespace = one.path.contains("{namespace}") || one.path.ends_with("{key}");
            assert_eq!(
                one.rules.rule == Rule::InPath,
                has_namespace,
                "{}",
                one.name
            );
        }
    }
}
