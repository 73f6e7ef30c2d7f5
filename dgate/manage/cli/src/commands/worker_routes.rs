//! Finds the routes that `dgate plugin add` and `set` change together.
//!
//! `dgate deploy` can split a Worker into the routes `shop`, `shop.2` and so on. The first route
//! stands for all of them, because authentication on only that route would leave the Worker public.

use http::StatusCode;
use serde_json::Value;

use super::failure::Failure;
use super::http::Api;
use super::pages::pages;
use super::table::array_items;
use super::target::Target;
#[cfg(feature = "js")]
use crate::wrangler::routes_after_first;
use dgate_api::endpoints::LIST_RESOURCES;
use dgate_api::messages::ListQuery;
use dgate_model::config::Diagnostic;
use dgate_model::resource::Kind;

/// Several routes of one Worker, as the gateway stores them.
pub(super) struct WorkerRoutes {
    pub(super) first: Value,
    pub(super) others: Vec<Value>,
}

/// The `--only` option.
#[derive(clap::Args)]
pub(super) struct WorkerScope {
    /// Change only this route, even if it is the first of a Worker's routes
    #[arg(long)]
    only: bool,
}

impl WorkerScope {
    /// Returns `None` if only `target` changes. `is_affected` receives the first route and another
    /// route of the same Worker.
    pub(super) fn routes(
        &self,
        api: &Api,
        target: &Target,
        operation: &str,
        is_affected: impl Fn(&Value, &Value) -> bool,
    ) -> Result<Option<WorkerRoutes>, Failure> {
        if self.only || target.kind != Kind::Route {
            return Ok(None);
        }
        let first = match api.call(&target.get(), None)?.json() {
            Ok(route) => route,
            // The command reports a missing route with its own hint.
            Err(problem) if problem.status == StatusCode::NOT_FOUND => return Ok(None),
            Err(problem) => {
                return Err(problem.into_failure(
                    operation,
                    "nothing was changed",
                    Diagnostic::to_string,
                ));
            }
        };
        if array_items(&first["modules"]).is_empty() {
            return Ok(None);
        }
        let query = ListQuery {
            namespace: Some(target.namespace()),
            ..ListQuery::default()
        };
        let line = LIST_RESOURCES.line(&[Kind::Route.singular()], &query);
        let stored: Vec<Value> = pages(api, &line, None, operation)?;
        let mut others = routes_after_first(&first, &stored);
        others.retain(|other| is_affected(&first, other));
        if others.is_empty() {
            return Ok(None);
        }
        Ok(Some(WorkerRoutes { first, others }))
    }
}

/// A build without JavaScript does not deploy Workers.
#[cfg(not(feature = "js"))]
fn routes_after_first(_: &Value, _: &[Value]) -> Vec<Value> {
    Vec::new()
}
