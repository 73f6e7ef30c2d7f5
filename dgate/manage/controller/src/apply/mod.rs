//! Reconciles a gateway with the desired resources.
//!
//! The applier caches what it has sent and sends only differences. It uses the gateway's revision
//! number to detect a stale cache. It then performs a full resync: it lists the resources it owns
//! and resends all of them, which creates no revision if nothing differs.

mod admin;
mod bisect;
mod change;
mod consumers;
mod hold;
mod plan;
mod validate;

pub(crate) use admin::Admin;
pub(crate) use hold::FrozenSources;
pub(crate) use validate::{ValidationError, validate};

use crate::resource::{DesiredResource, ResourceKey, SourceId};
use admin::{ApplyOutcome, ChangeRejection};
use bisect::find_rejected_item;
use change::Change;
use dgate_model::resource::Kind;
use plan::Plan;
use std::collections::HashSet;
use std::time::{Duration, Instant};

/// Changes by other clients trigger a full resync, although they rarely touch the controller's
/// resources. The minimum interval between resyncs therefore scales with the cost of a resync.
const RESYNC_INTERVAL_PER_RESOURCE: Duration = Duration::from_millis(1);
const MAX_RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// How often rejected resources are retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The state of the gateway after our last request.
#[derive(Clone, Copy)]
struct GatewayState {
    revision: u64,
    has_external_changes: bool,
    listed_at: Instant,
}

pub(crate) struct Applier {
    pub(crate) admin: Admin,
    plan: Plan,
    /// `None` if the gateway's contents are unknown.
    observed: Option<GatewayState>,
    retried_at: Instant,
    /// When to read the gateway's access audit. The response to a change reports only the bypasses
    /// that it creates, and not those that it removes or that existed before.
    audit_due: Option<Instant>,
    audited_at: Option<Instant>,
    changes: u64,
    rejected_changes: u64,
}

/// The applier statistics that are exported as metrics.
#[derive(Default)]
pub(crate) struct ApplyStats {
    pub(crate) resources: usize,
    pub(crate) changes: u64,
    pub(crate) rejected_changes: u64,
}

/// An error that prevented reconciliation.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error("the gateway has restarted without its resources")]
    Restarted,
    #[error("{0}")]
    Failed(String),
}

impl From<String> for ApplyError {
    fn from(cause: String) -> Self {
        Self::Failed(cause)
    }
}

impl Applier {
    pub(crate) fn new(admin: Admin) -> Self {
        Self {
            admin,
            plan: Plan::default(),
            observed: None,
            retried_at: Instant::now(),
            audit_due: None,
            audited_at: None,
            changes: 0,
            rejected_changes: 0,
        }
    }

    pub(crate) fn stats(&self) -> ApplyStats {
        ApplyStats {
            resources: self.plan.len(),
            changes: self.changes,
            rejected_changes: self.rejected_changes,
        }
    }

    pub(crate) fn set_desired(&mut self, all: Vec<DesiredResource>) {
        self.plan.set_desired(all);
    }

    pub(crate) fn update_desired(&mut self, desired: DesiredResource) {
        self.plan.update_desired(desired);
    }

    /// Sets the sources whose resources stay as they are in the gateway.
    pub(crate) fn set_frozen_sources(&mut self, frozen: FrozenSources) {
        self.plan.set_frozen_sources(frozen);
    }

    /// Forces the next apply to perform a full resync.
    pub(crate) fn request_resync(&mut self) {
        self.observed = None;
        self.plan.schedule_full_diff();
    }

    /// Whether the gateway already has routes from another controller in the cluster, or no routes
    /// are desired.
    pub(crate) async fn is_populated(&self) -> Result<bool, ApplyError> {
        let has_route = self.admin.has_owned_route().await?;
        Ok(has_route || !self.plan.has_desired_route())
    }

    /// Detects external changes to the gateway, and schedules resyncs and retries that are due.
    pub(crate) async fn check(&mut self) -> Result<(), ApplyError> {
        let Some(mut observed) = self.observed.take() else {
            return Ok(());
        };
        observed.observe(self.admin.revision().await?, observed.revision)?;
        let interval = self.resync_interval();
        let needs_resync =
            observed.has_external_changes && observed.listed_at.elapsed() >= interval;
        let should_retry =
            self.plan.has_rejections() && self.retried_at.elapsed() >= RETRY_INTERVAL;
        if should_retry {
            self.plan.clear_rejections();
            self.retried_at = Instant::now();
        }
        if !needs_resync {
            self.observed = Some(observed);
        }
        Ok(())
    }

    /// Sends the differences. A rejected resource does not fail the call; [`Self::problem`] returns
    /// the reason.
    pub(crate) async fn apply(&mut self) -> Result<(), ApplyError> {
        // Taking the state ensures that any error leads to a full resync.
        let mut observed = match self.observed.take() {
            Some(observed) => observed,
            None => self.list().await?,
        };
        while !self.try_change(&mut observed).await? {}
        self.observed = Some(observed);
        if self
            .audit_due
            .take_if(|due| *due <= Instant::now())
            .is_some()
        {
            self.audited_at = Some(Instant::now());
            match self.admin.list_bypasses().await {
                Ok(bypasses) => self.plan.set_bypasses(&bypasses),
                // The routes are served, and only their statuses may be stale.
                Err(cause) => tracing::warn!("{cause}"),
            }
        }
        Ok(())
    }

    fn resync_interval(&self) -> Duration {
        let count = u32::try_from(self.plan.len()).unwrap_or(u32::MAX);
        MAX_RESYNC_INTERVAL.min(RESYNC_INTERVAL_PER_RESOURCE * count)
    }

    /// An audit reads all routes, so it is limited like a resync.
    fn schedule_audit(&mut self) {
        let earliest = self.audited_at.map(|at| at + self.resync_interval());
        self.audit_due = earliest.or_else(|| Some(Instant::now()));
    }

    async fn list(&mut self) -> Result<GatewayState, String> {
        let revision = self.admin.revision().await?;
        self.plan.reset_stored(self.admin.list_owned().await?);
        self.schedule_audit();
        Ok(GatewayState {
            revision,
            has_external_changes: false,
            listed_at: Instant::now(),
        })
    }

    /// Sends the next change, and returns whether the gateway is now up to date.
    async fn try_change(&mut self, observed: &mut GatewayState) -> Result<bool, ApplyError> {
        let mut change = self.plan.next_change();
        if change.is_empty() {
            self.plan.accept(change, Vec::new());
            return Ok(true);
        }
        // The gateway accepts a bypass from a controller, so a dry run must find it first.
        if self.plan.forbids_bypasses()
            && let ApplyOutcome::Applied(preview) =
                self.admin.dry_run(change.to_json_text()).await?
            && self.plan.reject_bypasses(&preview.warnings)
        {
            return Ok(false);
        }
        let rejection = match self.admin.apply(change.to_json_text()).await? {
            ApplyOutcome::Rejected(rejection) => rejection,
            ApplyOutcome::Applied(applied) => {
                tracing::debug!(
                    revision = applied.revision,
                    changes = applied.changes.len(),
                    "applied"
                );
                let new_revisions = u64::from(!applied.changes.is_empty());
                self.changes += new_revisions;
                observed.observe(applied.revision, observed.revision + new_revisions)?;
                let retained = change.retained(Kind::Service, &applied.warnings);
                let unrevoked = change.retained(Kind::Consumer, &applied.warnings);
                change.deletions.retain(|key| !unrevoked.contains(key));
                self.plan.accept(change, applied.warnings);
                if self.plan.has_bypasses() {
                    self.schedule_audit();
                }
                for service in retained {
                    self.admin.remove_endpoints(&service).await?;
                }
                for consumer in &unrevoked {
                    self.plan.revoke(consumer);
                }
                return Ok(unrevoked.is_empty());
            }
        };
        self.rejected_changes += 1;
        // Check for a restart first, because an empty gateway rejects valid routes for their
        // missing services.
        observed.observe(self.admin.revision().await?, observed.revision)?;
        self.record_rejection(&change, &rejection).await?;
        Ok(false)
    }

    async fn record_rejection(
        &mut self,
        change: &Change,
        rejection: &ChangeRejection,
    ) -> Result<(), String> {
        if self.plan.reject(change, &rejection.errors) {
            return Ok(());
        }
        let Some((item, reason)) = find_rejected_item(&self.admin, change).await? else {
            return Err(format!(
                "the gateway rejected the change: {}",
                rejection.reason
            ));
        };
        self.plan.reject_item(item, &reason);
        Ok(())
    }

    /// Finds the resources that an empty gateway would reject, without applying anything.
    /// [`Self::problem`] returns the reasons.
    pub(crate) async fn dry_run(&mut self) -> Result<(), String> {
        loop {
            let change = self.plan.full_change();
            match self.admin.dry_run(change.to_json_text()).await? {
                ApplyOutcome::Applied(_) => return Ok(()),
                ApplyOutcome::Rejected(rejection) => {
                    self.record_rejection(&change, &rejection).await?
                }
            }
        }
    }

    /// Returns why the gateway rejected a resource or one of its dependencies. An affected route
    /// responds with 500.
    pub(crate) fn problem(&self, key: &ResourceKey) -> Option<&str> {
        self.plan.problem(key)
    }

    /// Describes a consumer of this object that the gateway has neither deleted nor disabled.
    pub(crate) fn failed_revocation(&self, source: SourceId) -> Option<&str> {
        let failures = self.plan.failed_revocations();
        let own = failures.filter(|(owner, _)| *owner == source);
        own.map(|(_, message)| message).min()
    }

    /// Describes all consumers that the gateway has neither deleted nor disabled.
    pub(crate) fn failed_revocations(&self) -> Vec<String> {
        let failures = self.plan.failed_revocations();
        let mut messages: Vec<_> = failures.map(|(_, message)| message.to_owned()).collect();
        messages.sort_unstable();
        messages
    }

    /// Whether a desired resource of any kind has this name.
    pub(crate) fn has_resource_named(&self, name: &str) -> bool {
        self.plan.has_resource_named(name)
    }

    /// Returns the resource's rejection reason and warnings as user-facing messages.
    pub(crate) fn messages(&self, key: &ResourceKey) -> impl Iterator<Item = String> {
        let problem = self
            .problem(key)
            .map(|cause| format!("the gateway rejected one of its resources: {cause}"));
        let warnings = self
            .plan
            .warnings(key)
            .iter()
            .chain(self.bypasses(key))
            .map(|text| format!("the gateway warns: {text}"));
        problem.into_iter().chain(warnings)
    }

    /// Describes the authentication bypasses in which a route or stream is either side.
    pub(crate) fn bypasses(&self, key: &ResourceKey) -> impl Iterator<Item = &String> + use<'_> {
        self.plan.bypasses(key)
    }

    /// Returns the resources whose rejection reason or warnings changed since the last call.
    pub(crate) fn take_status_changes(&mut self) -> HashSet<ResourceKey> {
        self.plan.take_status_changes()
    }

    /// Serializes the desired resources as a YAML bundle.
    pub(crate) fn to_yaml(&self) -> String {
        self.plan.full_change().to_yaml()
    }
}

impl GatewayState {
    fn observe(&mut self, revision: u64, expected: u64) -> Result<(), ApplyError> {
        if revision < expected {
            return Err(ApplyError::Restarted);
        }
        self.has_external_changes |= revision > expected;
        self.revision = revision;
        Ok(())
    }
}
