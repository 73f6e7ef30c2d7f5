//! The controller's client for the gateway's Admin API.

use super::consumers::ConsumerLimits;
use super::hold::StoredResource;
use crate::resource::{KINDS, NAMESPACE, ResourceKey};
use dgate_api::endpoints::{
    APPLY, LIST_ACCESS, LIST_RESOURCES, LIST_REVISIONS, PATCH_RESOURCE, REPORT_PROBLEMS, STATUS,
};
use dgate_api::line::RequestLine;
use dgate_api::messages::{
    AccessItem, AccessQuery, Applied, ApplyQuery, ChangeWarning, ClusterSummary, InputError,
    ListQuery, OpenListener, OwnerProblems, Page, Part, Problem, RevisionsQuery,
};
use dgate_cli::commands::{Api, ApiResponse, Connection};
use dgate_model::input::{DiagnosticKind, EntryPosition};
use dgate_model::resource::Kind;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::sync::Arc;

const PAGE_SIZE: usize = 500;

/// The fields of the gateway's status response that a controller uses.
#[derive(Deserialize)]
pub(crate) struct GatewayStatus {
    pub(crate) listeners: Vec<OpenListener>,
    #[serde(default)]
    pub(crate) automatic_certificates: bool,
    cluster: Option<ClusterSummary>,
}

impl GatewayStatus {
    pub(crate) fn is_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    pub(crate) fn leads_cluster(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.leader == Some(cluster.node))
    }
}

pub(super) enum ApplyOutcome {
    Applied(Applied),
    /// The gateway rejected the bundle's contents and changed nothing.
    Rejected(ChangeRejection),
}

pub(super) struct ChangeRejection {
    /// All error details, joined into one line.
    pub(super) reason: String,
    /// The bundle fields that caused the rejection, if the gateway identified any.
    pub(super) errors: Vec<InputError>,
}

#[derive(Deserialize)]
struct ListedResource {
    name: String,
    #[serde(default)]
    tags: Vec<String>,
    mtls: Option<IgnoredAny>,
    #[serde(default)]
    routes: Vec<String>,
    #[serde(default)]
    scopes: Vec<String>,
}

/// An Admin API client that manages the resources of one owner, such as `kubernetes`.
#[derive(Clone)]
pub(crate) struct Admin {
    api: Arc<Api>,
    owner: &'static str,
}

impl Admin {
    pub(crate) fn new(connection: &Connection, owner: &'static str) -> Result<Self, String> {
        let api = connection.open().map_err(|failure| failure.to_string())?;
        let api = Arc::new(api);
        Ok(Self { api, owner })
    }

    pub(crate) async fn gateway_status(&self) -> Result<GatewayStatus, String> {
        let response = self.call(STATUS.line_with_path(&[]), None).await?;
        read(response, "read the status of the gateway")
    }

    /// Replaces the problems that the gateway's status shows for this owner.
    pub(crate) async fn report(
        &self,
        problems: Vec<String>,
        lost_after_seconds: Option<u32>,
    ) -> Result<(), String> {
        let owner = self.owner.to_owned();
        let body = json!(OwnerProblems {
            owner,
            problems,
            lost_after_seconds
        })
        .to_string();
        let response = self
            .call(REPORT_PROBLEMS.line_with_path(&[]), Some(body))
            .await?;
        let result = response.or_fail("report the problems", "`dgate status` does not show them");
        result.map(drop).map_err(|failure| failure.to_string())
    }

    pub(super) async fn revision(&self) -> Result<u64, String> {
        // Request the empty page before the first revision, because the latest revision can contain
        // thousands of changes.
        let query = RevisionsQuery {
            cursor: Some(1),
            ..RevisionsQuery::default()
        };
        let response = self
            .call(LIST_REVISIONS.line_with_query(&query), None)
            .await?;
        let page: Page<IgnoredAny> = read(response, "read the revision of the gateway")?;
        Ok(page.revision)
    }

    /// Lists the gateway resources that belong to this owner.
    pub(super) async fn list_owned(&self) -> Result<Vec<(ResourceKey, StoredResource)>, String> {
        let mut keys = Vec::new();
        for kind in KINDS {
            let mut cursor = None;
            loop {
                let page = self.list_page(kind, PAGE_SIZE, cursor).await?;
                for item in page.items {
                    let name = item.name.into();
                    let mut stored = StoredResource::new(item.tags, item.mtls.is_some());
                    if kind == Kind::Consumer {
                        stored.limits = Some(Box::new(ConsumerLimits {
                            routes: item.routes,
                            scopes: item.scopes,
                        }));
                    }
                    keys.push((ResourceKey { kind, name }, stored));
                }
                cursor = page.next;
                if cursor.is_none() {
                    break;
                }
            }
        }
        Ok(keys)
    }

    /// Lists the authentication bypasses in the namespace of the controller's resources.
    pub(super) async fn list_bypasses(&self) -> Result<Vec<ChangeWarning>, String> {
        let mut bypasses = Vec::new();
        let mut query = AccessQuery {
            namespace: Some(NAMESPACE.to_owned()),
            limit: Some(PAGE_SIZE),
            ..AccessQuery::default()
        };
        loop {
            let response = self.call(LIST_ACCESS.line_with_query(&query), None).await?;
            let page: Page<AccessItem> = read(response, "read the access audit of the gateway")?;
            bypasses.extend(page.items.into_iter().flat_map(|item| item.warnings));
            query.cursor = page.next;
            if query.cursor.is_none() {
                return Ok(bypasses);
            }
        }
    }

    pub(super) async fn has_owned_route(&self) -> Result<bool, String> {
        let page = self.list_page(Kind::Route, 1, None).await?;
        Ok(!page.items.is_empty())
    }

    async fn list_page(
        &self,
        kind: Kind,
        size: usize,
        cursor: Option<String>,
    ) -> Result<Page<ListedResource>, String> {
        let query = ListQuery {
            namespace: Some(NAMESPACE.to_owned()),
            owner: Some(self.owner.to_owned()),
            limit: Some(size),
            cursor,
            ..ListQuery::default()
        };
        let line = LIST_RESOURCES.line(&[kind.singular()], &query);
        read(
            self.call(line, None).await?,
            "list the resources of the gateway",
        )
    }

    pub(super) async fn apply(&self, bundle: String) -> Result<ApplyOutcome, String> {
        self.send(bundle, false).await
    }

    /// Empties a service that the controller stops updating, because another container or pod may
    /// reuse its addresses.
    pub(super) async fn remove_endpoints(&self, service: &ResourceKey) -> Result<(), String> {
        let line =
            PATCH_RESOURCE.line_with_path(&[service.kind.singular(), NAMESPACE, &service.name]);
        let response = self.call(line, Some(r#"{"urls": []}"#.to_owned())).await?;
        read::<IgnoredAny>(response, "remove the endpoints of a service").map(drop)
    }

    /// Checks whether the gateway would accept a bundle, without applying it.
    pub(super) async fn dry_run(&self, bundle: String) -> Result<ApplyOutcome, String> {
        self.send(bundle, true).await
    }

    async fn send(&self, mut bundle: String, dry_run: bool) -> Result<ApplyOutcome, String> {
        let query = ApplyQuery {
            owner: Some(self.owner.to_owned()),
            part: Some(Part::Changes),
            dry_run,
            ..ApplyQuery::default()
        };
        let (detail, errors) = loop {
            let line = APPLY.line_with_query(&query);
            let response = self.call(line, Some(bundle.clone())).await?;
            if !matches!(response.status.as_u16(), 400 | 403 | 409 | 422) {
                return read(response, "apply").map(ApplyOutcome::Applied);
            }
            let Problem { detail, errors, .. } =
                serde_json::from_str(&response.text()).unwrap_or_default();
            if has_older_node(&errors)
                && let Some(unmarked) = without_migrated_positions(&bundle)
            {
                bundle = unmarked;
                continue;
            }
            break (detail, errors);
        };
        let details: Vec<_> = errors.iter().map(|error| error.detail.as_str()).collect();
        let reason = if details.is_empty() {
            detail
        } else {
            details.join("; ")
        };
        // An outdated cluster node does not make the resources invalid, so their routes must not
        // fail closed. The caller retries.
        if has_older_node(&errors) {
            return Err(reason);
        }
        Ok(ApplyOutcome::Rejected(ChangeRejection { reason, errors }))
    }

    async fn call(&self, line: RequestLine, body: Option<String>) -> Result<ApiResponse, String> {
        let api = self.api.clone();
        let call = move || {
            api.call_text(&line, body, None)
                .map_err(|failure| failure.to_string())
        };
        let result = tokio::task::spawn_blocking(call).await;
        result.map_err(|error| error.to_string())?
    }
}

fn has_older_node(errors: &[InputError]) -> bool {
    let mut kinds = errors.iter().map(InputError::kind);
    kinds.any(|kind| kind == DiagnosticKind::OlderNode)
}

/// Removes `position: migrated` from the routes of a bundle, or returns `None` if it has none. A
/// cluster with an older node rejects the field, and adds it by itself after the upgrade.
fn without_migrated_positions(bundle: &str) -> Option<String> {
    let mut bundle: Value = serde_json::from_str(bundle).ok()?;
    let routes = bundle.get_mut("routes")?.as_array_mut()?.iter_mut();
    let lists = routes.filter_map(|route| route.get_mut("plugins")?.as_array_mut());
    let mut is_changed = false;
    for entry in lists.flatten().filter_map(Value::as_object_mut) {
        if entry.get("position") == Some(&json!(EntryPosition::Migrated)) {
            entry.remove("position");
            is_changed = true;
        }
    }
    is_changed.then(|| bundle.to_string())
}

fn read<T: DeserializeOwned>(response: ApiResponse, what: &str) -> Result<T, String> {
    let hint = "run the same version of the gateway and the controller";
    if !response.is_success() {
        let failure = response.or_fail(what, hint).err();
        return Err(failure
            .map(|failure| failure.to_string())
            .unwrap_or_default());
    }
    let message = serde_json::from_str(&response.text());
    message.map_err(|error| format!("{what}: unexpected response: {error}; {hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::admin_at;
    use dgate_tests::upstream::TestUpstream;

    #[test]
    fn an_older_cluster_gets_no_migrated_positions_but_the_declared_ones() {
        let bundle = |first: Value| {
            let plugins = json!([first, {"name": "module/b", "position": "after-auth"}, "jwt"]);
            json!({"routes": [{"plugins": plugins}, {}]}).to_string()
        };
        let marked = bundle(json!({"name": "module/a", "position": "migrated"}));
        let unmarked = bundle(json!({"name": "module/a"}));
        assert_eq!(without_migrated_positions(&unmarked), None);
        assert_eq!(without_migrated_positions(&marked), Some(unmarked));
    }

    /// An error, unlike a rejection, makes the controller retry instead of closing routes.
    #[tokio::test]
    async fn a_gateway_before_4_0_gets_neither_changes_nor_dry_runs() {
        let gateway = TestUpstream::with(async |_| {
            let response = http::Response::builder().header("x-dgate-revision", "1");
            response.body(r#"{"version": "3.5.0"}"#).unwrap()
        });
        let admin = admin_at(gateway.addr(), "kubernetes");
        let bundle = || "{}".to_owned();
        for result in [admin.apply(bundle()).await, admin.dry_run(bundle()).await] {
            let error = result.err().unwrap();
            assert!(error.contains("runs DGate 3.5.0"), "{error}");
        }
        let requests = gateway.requests();
        assert!(requests.iter().all(|request| request.method == "GET"));
    }
}
