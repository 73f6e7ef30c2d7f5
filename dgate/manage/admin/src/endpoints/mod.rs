//! The endpoint table, which assigns a handler and access rules to each endpoint in
//! [`dgate_api::endpoints`]. The router and the OpenAPI document are built from this table. The
//! submodules contain the handlers.
//!
//! ```text
//! NAME = Access(RoleRule), handler(Body) -> Response { .more() };
//! ```
//!
//! The [`RoleRule`] determines which roles may use the endpoint. The role `data` needs `for_data`
//! as well. `Body` and `Response` are types from [`dgate_api::messages`]. Other content is declared
//! with the `with_request_body` and `with_response` methods of [`Operation`].

mod access;
mod apply;
mod backlog;
mod backup;
mod budget_reset;
mod budgets;
mod cache;
mod catalog;
#[cfg(feature = "tls")]
mod certificates;
mod check;
#[cfg(feature = "cluster")]
mod cluster;
mod credentials;
mod debug_token;
mod deletions;
mod diff;
mod drain;
#[cfg(feature = "js")]
mod exceptions;
mod explain;
mod export;
mod health;
mod in_flight;
mod increment;
mod list_consumers;
mod list_state;
mod lists;
mod newer_documents;
mod older_backups;
mod placement;
mod plugins;
#[cfg(feature = "js")]
mod profile;
mod resources;
mod restore;
mod revisions;
mod rollouts;
#[cfg(feature = "js")]
mod run;
mod search;
mod settings;
mod stats;
mod status;
mod trace;
mod traffic_history;
#[cfg(feature = "js")]
mod try_module;
mod usage;
mod warning_headers;

use super::call::{ApiResult, Call, json_response};
use super::endpoint::BodySchema::{LogPage, Named, Object, PageOf, Resource};
use super::endpoint::Content::{self, Empty, Json, JsonOrYaml, MergePatch, Other};
use super::endpoint::DataAccess::{Always, ByConsumer, ByKind};
use super::endpoint::{Access, EndpointRules, Handler, Operation, RoleRule, operations, typed};
use super::{logs, metrics};
use dgate_api::messages::*;

const DOCUMENTS: &[&str] = &["documents", "doc"];
const CONSUMERS: &[&str] = &["consumers", "con"];

/// Describes a JSON body of type `T`.
fn message<T: schemars::JsonSchema>() -> Content {
    Content::Json(typed::<T>())
}

operations! {
    LIST_RESOURCES = Read(Filtered), lists::list() { .with_response(200, Json(PageOf(&Resource))).for_data(ByKind) };
    GET_RESOURCE = Read(InPath), resources::get() { .with_response(200, Json(Resource)).for_data(ByKind) };
    PUT_RESOURCE = Write(InPath), resources::put() {
        .with_request_body(JsonOrYaml(Resource)).with_response(200, Json(Resource)).with_response(201, Json(Resource))
        .with_dry_run().with_preconditions().for_data(ByKind)
    };
    PATCH_RESOURCE = Write(InPath), resources::patch() {
        .with_request_body(MergePatch).with_response(200, Json(Resource)).with_dry_run().with_preconditions()
        .for_data(ByKind)
    };
    DELETE_RESOURCE = Write(InPath), resources::delete() {
        .with_response(204, Empty).with_response(200, message::<Applied>()).with_dry_run().with_preconditions()
        .for_data(ByKind)
    };
    INCREMENT_DOCUMENT = Write(InPath), increment::increment() {
        .with_request_body(JsonOrYaml(Named("Increment")))
        .with_response(200, message::<Incremented>())
        .with_aliases(DOCUMENTS)
        .with_dry_run().with_preconditions().for_data(Always)
    };
    RUN_MODULE if "js" = Write(InPath), run::run() {
        .with_response(204, Empty).fails_with(&[400, 403, 404, 409, 500, 503]).with_aliases(&["modules", "mod"])
        .node_local()
    };
    TRY_MODULE if "js" = Write(InPath), try_module::run(TryRequest) -> Tried {
        .fails_with(&[400, 403, 404, 413, 422, 503]).with_aliases(&["modules", "mod"])
        .node_local()
    };
    LIST_EXCEPTIONS if "js" = Read(InPath), exceptions::list() -> ModuleExceptions { .with_aliases(&["modules", "mod"]) };
    DRAIN_ENDPOINT = Write(InPath), drain::drain(DrainRequest) {
        .with_response(200, Json(Resource)).with_aliases(&["services", "svc"]).with_dry_run()
    };
    CHECK = Read(Filtered), check::check() -> Checked {
        .with_request_body(JsonOrYaml(Object)).fails_with(&[400, 403, 404, 413, 503]).for_data(ByKind)
    };
    SEARCH = Read(Filtered), search::search() -> SearchResults { .for_data(Always) };
    REFERENCES = Read(Filtered), search::references() -> References { .for_data(ByKind) };
    LIST_ACCESS = Read(Filtered), access::list() { .with_response(200, message::<Page<AccessItem>>()) };
    LIST_BUDGETS = Read(Filtered), budgets::list() {
        .with_response(200, message::<Page<BudgetItem>>()).for_data(ByConsumer)
    };
    RESET_BUDGETS = Write(InPath), budget_reset::reset() {
        .with_response(200, message::<BudgetsReset>()).fails_with(&[400, 403, 404, 409, 503]).with_aliases(CONSUMERS)
    };
    LIST_USAGE = Read(Filtered), usage::list() { .with_response(200, message::<Page<UsageItem>>()).for_data(Always) };

    LIST_CREDENTIALS = Read(InPath), credentials::list() -> Page<StoredCredential> {
        .with_aliases(CONSUMERS).for_data(Always)
    };
    ADD_CREDENTIAL = Write(InPath), credentials::add() {
        .with_request_body(JsonOrYaml(Named("NewCredential")))
        .with_response(201, message::<StoredCredential>())
        .with_aliases(CONSUMERS)
        .with_response(200, message::<Applied>())
        .with_dry_run().with_preconditions().for_data(Always)
    };
    REMOVE_CREDENTIAL = Write(InPath), credentials::remove() {
        .with_response(204, Empty)
        .with_aliases(CONSUMERS)
        .with_response(200, message::<Applied>())
        .with_dry_run()
        .with_preconditions()
        .for_data(Always)
    };

    APPLY = Write(Filtered), apply::apply() {
        .with_request_body(JsonOrYaml(Named("Bundle"))).with_response(200, message::<Applied>()).with_dry_run()
    };
    EXPORT = Read(Filtered), export::export() {
        .with_response(200, JsonOrYaml(Named("Bundle")))
        .fails_with(&[400, 404])
    };
    BACKUP = Write(Admins), backup::backup(Backup) {
        .with_response(200, Other("text/plain")).with_response(200, Other("application/octet-stream"))
        .fails_with(&[400, 403, 413, 422, 503]).node_local()
    };

    LIST_REVISIONS = Read(Filtered), revisions::list() {
        .with_response(200, message::<Page<Revision>>()).with_response(200, Other("text/event-stream"))
        .fails_with(&[400, 403, 503])
    };
    GET_REVISION = Read(Filtered), revisions::get() { .with_response(200, message::<Revision>()) };
    ROLLBACK = Write(Filtered), revisions::rollback(Rollback) {
        .with_response(200, message::<Applied>())
        .with_dry_run()
    };

    START_ROLLOUT = Write(Filtered), rollouts::start() {
        .with_request_body(Json(Named("NewRollout")))
        .with_response(201, message::<Rollout>())
        .with_response(200, message::<Applied>())
        .with_dry_run()
    };
    APPLY_WITH_ROLLOUTS = Write(Filtered), rollouts::apply() {
        .with_request_body(Json(Named("NewRollout"))).with_response(200, message::<RolledOut>())
    };
    LIST_ROLLOUTS = Read(Filtered), rollouts::list() { .with_response(200, message::<Page<Rollout>>()) };
    GET_ROLLOUT = Read(Filtered), rollouts::get() { .with_response(200, message::<Rollout>()) };
    GET_ROLLOUT_CHANGES = Read(Filtered), rollouts::changes() {
        .with_response(200, Json(Object)).fails_with(&[400, 404, 409, 503])
    };
    GET_ROLLOUT_DIFF = Read(Filtered), diff::get() -> RolloutDiff;
    PAUSE_ROLLOUT = Write(Filtered), rollouts::pause() { .with_response(200, message::<Rollout>()).with_dry_run() };
    RESUME_ROLLOUT = Write(Filtered), rollouts::resume() { .with_response(200, message::<Rollout>()).with_dry_run() };
    END_ROLLOUT_STEP = Write(Filtered), rollouts::next() { .with_response(200, message::<Rollout>()).with_dry_run() };
    PROMOTE_ROLLOUT = Write(Filtered), rollouts::promote() { .with_response(200, message::<Rollout>()).with_dry_run() };
    ABORT_ROLLOUT = Write(Filtered), rollouts::abort() { .with_response(200, message::<Rollout>()).with_dry_run() };
    UNKNOWN_ROLLOUT_ACTION = Write(Anyone), rollouts::unknown_action();

    LIST_CERTIFICATES if "tls" = Read(Filtered), certificates::list() -> Certificates;
    GET_CERTIFICATE if "tls" = Read(Filtered), certificates::get() -> CertificateStatus;
    GET_LOCAL_ROOT if "run" = Read(Anyone), certificates::local_root() -> LocalRoot { .fails_with(&[404]) };
    RENEW_CERTIFICATE if "run" = Write(Filtered), certificates::renew() {
        .with_response(202, message::<CertificateStatus>()).fails_with(&[400, 403, 404, 409, 503])
    };

    PURGE_NAMESPACE = Write(InPath), cache::purge_namespace() {
        .with_response(200, message::<Purged>()).fails_with(&[400, 403, 404, 422, 503]).with_dry_run().node_local()
    };
    PURGE_ROUTE = Write(InPath), cache::purge_route() {
        .with_response(200, message::<Purged>()).fails_with(&[400, 403, 404, 422, 503]).with_dry_run().node_local()
    };

    CLUSTER_STATUS if "cluster" = Read(Filtered), cluster::status() {
        .with_response(200, Json(Object)).fails_with(&[404]).without_state()
    };
    CHANGE_CLUSTER if "cluster" = Write(Admins), cluster::change(ClusterNode) {
        .with_response(200, Json(Object)).fails_with(&[400, 403, 404, 409, 422, 503]).without_state()
    };

    GET_SCHEMA = Read(Anyone), catalog::schema() { .with_response(200, Json(Object)).without_state().for_data(Always) };
    LIST_PLUGINS = Read(Anyone), catalog::plugins() -> Plugins { .without_state() };
    PLACE_PLUGIN = Read(Filtered), placement::get() -> PluginPlacement;
    PLUGIN_ENDPOINTS = Read(AllNamespaces), plugins::call() { .with_any_method().with_preconditions().without_state() };
    STATUS = Read(Filtered), status::get() -> GatewayStatus { .without_state().for_data(Always) };
    REPORT_PROBLEMS = Write(AllNamespaces), status::report(OwnerProblems) {
        .with_response(204, Empty).fails_with(&[400, 403, 409, 413, 422]).without_state()
    };
    GET_SETTINGS = Read(Admins), settings::get() -> ServerSettings { .fails_with(&[403]).without_state() };
    RELOAD = Write(Admins), settings::reload() {
        .with_response(200, message::<Reloaded>()).fails_with(&[400, 403, 409, 422, 503]).without_state()
    };
    STATS = Read(Filtered), stats::stats() -> Stats { .without_state() };
    EXPLAIN = Read(Filtered), explain::explain(Explain) -> Explanation { .fails_with(&[400, 413, 422, 503]) };
    DEBUG_TOKEN = Read(Filtered), debug_token::create() -> DebugToken { .fails_with(&[400, 503]) };
    STATS_HISTORY = Read(Filtered), traffic_history::get() -> ResourceFigures { .fails_with(&[400, 404]).without_state() };
    STATS_FIGURES = Read(Filtered), stats::recent() -> RecentFigures { .without_state() };
    IN_FLIGHT = Read(Filtered), in_flight::get() -> ServiceInFlight { .fails_with(&[400, 404]).without_state() };
    LOGS = Read(Filtered), logs::logs() {
        .with_response(200, Json(LogPage)).with_response(200, Other("text/event-stream"))
        .fails_with(&[400, 503]).without_state()
    };
    TRACE = Write(Filtered), trace::start(TraceRequest) {
        .with_response(200, Content::Events(typed::<TraceRecord>())).fails_with(&[400, 403, 413, 422, 503]).without_state()
    };
    PROFILE if "js" = Write(Filtered), profile::record(ProfileRequest) -> CpuProfile {
        .fails_with(&[400, 403, 404, 409, 413, 422, 503]).without_state()
    };

    METRICS = Read(AllNamespaces), metrics::render() { .with_response(200, Other("text/plain")) };
    HEALTHZ = Public(Anyone), health::alive() { .with_response(200, Other("text/plain")) };
    READYZ = Public(Anyone), health::ready() {
        .with_response(200, message::<Ready>())
        .with_response(503, message::<Ready>())
    };
    OPENAPI = Read(Anyone), catalog::openapi() { .with_response(200, Json(Object)).for_data(Always) };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/it/admin/roles/table.rs` tests every documented endpoint with every role, but must
    /// list undocumented endpoints by hand.
    #[test]
    fn only_known_endpoints_are_undocumented() {
        let all = operations().into_iter();
        let hidden = all
            .filter(|operation| operation.summary.is_empty())
            .map(|operation| operation.name);
        assert!(hidden.eq(["UNKNOWN_ROLLOUT_ACTION", "PLUGIN_ENDPOINTS"]));
    }

    #[cfg(all(feature = "cluster", feature = "js", feature = "run"))]
    #[test]
    fn each_endpoint_has_a_handler() {
        let handled: Vec<_> = operations()
            .iter()
            .map(|operation| operation.name)
            .collect();
        assert_eq!(handled, dgate_api::endpoints::NAMES);
    }

    #[test]
    fn the_router_checks_each_namespace_in_a_path() {
        for operation in operations() {
            let has_namespace =
                operation.path.contains("{namespace}") || operation.path.ends_with("{key}");
            assert_eq!(
                operation.rules.rule == RoleRule::InPath,
                has_namespace,
                "{}",
                operation.name
            );
        }
    }
}
