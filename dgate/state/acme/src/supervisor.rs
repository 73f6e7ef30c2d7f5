//! The background task that starts [orders and renewal checks](super::attempt) when they are due.
//! In a cluster, only the leader starts them. Other nodes only refresh their certificate view.

use super::attempt::{self, CHECK_INTERVAL, MIN_CHECK_INTERVAL};
use super::authority::Authority;
use super::names::ManagedName;
use super::view::CertificateView;
use super::{Acme, hook};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout};

const LOG_TARGET: &str = "dgate::acme::supervisor";

/// The polling interval. A long timer would fire late after the machine resumes from sleep.
const TICK: Duration = Duration::from_millis(250);
/// The maximum number of concurrent orders. Wildcards are counted separately, so a slow DNS hook
/// does not delay other names.
const MAX_ORDERS: usize = 16;
/// The maximum number of concurrent renewal information (ARI) checks.
const MAX_RENEWAL_CHECKS: usize = 4;
/// The maximum number of concurrent on-demand orders. They are counted separately, so they cannot
/// delay configured names.
const MAX_ORDERS_ON_DEMAND: usize = 16;
/// How often expired `Demand` records are removed.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

/// The kind of a job. Each kind has its own concurrency limit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JobKind {
    Order,
    OnDemand,
    Wildcard,
    RenewalCheck,
}

/// The scheduler state on the leader.
struct Leader {
    authority: Arc<Authority>,
    /// Each task returns the delay until its name's next ARI check.
    tasks: JoinSet<Duration>,
    running_jobs: HashMap<String, (JobKind, AbortHandle)>,
    /// The time of each name's next ARI check. Missing names are checked immediately.
    next_checks: HashMap<String, OffsetDateTime>,
    /// The wildcards for which the missing DNS hook has already been logged.
    logged_missing_hooks: HashSet<String>,
    last_scan: Option<Scan>,
    last_tick: OffsetDateTime,
}

/// The inputs of the last scan. A new scan is needed when they change, or at `next_due`.
struct Scan {
    view: Arc<CertificateView>,
    records_version: u64,
    next_due: OffsetDateTime,
}

/// A job that is ready to start.
struct DueJob<'a> {
    kind: JobKind,
    name: &'a str,
    managed_name: &'a ManagedName,
    has_failed: bool,
}

pub(super) async fn run(acme: Arc<Acme>) {
    let mut leader = None;
    let mut is_caught_up = false;
    let mut last_sweep = Instant::now();
    loop {
        if last_sweep.elapsed() > SWEEP_INTERVAL {
            acme.records.demands.sweep();
            last_sweep = Instant::now();
        }
        if !acme.is_current(&acme.view.load()) {
            let acme = acme.clone();
            let _ = spawn_blocking(move || acme.refresh()).await;
        }
        let log = acme.control.ledger().log().cloned();
        let leadership = log.as_ref().and_then(|log| log.leadership());
        match log {
            // Under load, or while a node joins, the leader can be unknown for a moment. Running
            // orders continue then.
            Some(_) if leadership.is_none() => is_caught_up = false,
            Some(_) if leadership == Some(false) => {
                leader = None;
                is_caught_up = false;
            }
            // A new leader must first apply the previous leader's writes.
            Some(log) if !is_caught_up => {
                if let Ok(Ok(())) = spawn_blocking(move || log.catch_up()).await {
                    is_caught_up = true;
                    continue;
                }
            }
            _ => leader.get_or_insert_with(|| Leader::new(&acme)).tick(),
        }
        let _ = timeout(TICK, acme.records.changed.notified()).await;
    }
}

/// Issues due local certificates at startup, so that they are ready for the first client. In a
/// cluster, the leader issues them later.
pub(super) async fn make_local_certificates(acme: &Arc<Acme>) {
    if acme.control.ledger().log().is_some() {
        return;
    }
    let view = acme.view.load_full();
    for (name, managed_name) in view
        .managed_names()
        .filter(|(_, managed_name)| managed_name.local)
    {
        if acme.plan(name, managed_name).due <= Some(dgate_control::clock::now())
            && let Ok(certificate) = acme.issue_local(name).await
        {
            // On failure, the name remains due and the supervisor retries.
            let _ = acme.store(name, &certificate).await;
        }
        tracing::warn!(
            target: LOG_TARGET,
            name,
            "the authority cannot certify this name, so it has a local certificate that clients do not trust: \
             `dgate certificate show {name}` prints the certificate to trust"
        );
    }
    acme.refresh();
}

impl Leader {
    fn new(acme: &Arc<Acme>) -> Self {
        Self {
            authority: Arc::new(Authority::new(acme.clone())),
            tasks: JoinSet::new(),
            running_jobs: HashMap::new(),
            next_checks: HashMap::new(),
            logged_missing_hooks: HashSet::new(),
            last_scan: None,
            last_tick: dgate_control::clock::now(),
        }
    }

    fn tick(&mut self) {
        let acme = self.authority.acme.clone();
        let now = dgate_control::clock::now();
        let step = now - std::mem::replace(&mut self.last_tick, now);
        if step.is_negative() {
            // The clock has been corrected, so the planned times are too late.
            self.next_checks.values_mut().for_each(|at| *at += step);
            self.last_scan = None;
        }
        while let Some(ended) = self.tasks.try_join_next_with_id() {
            let (id, delay) = ended.unwrap_or_else(|error| (error.id(), CHECK_INTERVAL));
            let names = self.running_jobs.extract_if(|_, (_, task)| task.id() == id);
            self.next_checks
                .extend(names.map(|(name, _)| (name, now + delay)));
            self.last_scan = None;
        }
        let view = acme.view.load_full();
        let version = acme.records.version();
        if let Some(scan) = &self.last_scan
            && Arc::ptr_eq(&scan.view, &view)
            && scan.records_version == version
            && now < scan.next_due
        {
            return;
        }
        let next_due = self.scan(&acme, &view, now);
        self.last_scan = Some(Scan {
            view,
            records_version: version,
            next_due,
        });
    }

    /// Starts all due jobs and returns the time of the next scan.
    fn scan(&mut self, acme: &Acme, view: &CertificateView, now: OffsetDateTime) -> OffsetDateTime {
        self.next_checks.retain(|name, _| view.has_name(name));
        self.logged_missing_hooks.retain(|name| view.has_name(name));
        let mut next = now + MIN_CHECK_INTERVAL;
        let mut due = Vec::new();
        for (name, managed_name) in view
            .managed_names()
            .filter(|(name, _)| !self.running_jobs.contains_key(*name))
        {
            let plan = acme.plan(name, managed_name);
            let Some(at) = plan.due else {
                if self.logged_missing_hooks.insert(name.clone()) {
                    let namespace = &*managed_name.owner.namespace;
                    tracing::error!(target: LOG_TARGET, namespace, name, error = hook::MISSING_HOOK_MESSAGE, "cannot get a certificate");
                }
                continue;
            };
            let can_check = !managed_name.local && plan.renew_at.is_some();
            let check_at = can_check.then(|| self.next_checks.get(name).copied().unwrap_or(now));
            if at <= now {
                let kind = if managed_name.is_on_demand() {
                    JobKind::OnDemand
                } else if hook::is_required_for(name) && !managed_name.local {
                    JobKind::Wildcard
                } else {
                    JobKind::Order
                };
                due.push(DueJob {
                    kind,
                    name,
                    managed_name,
                    has_failed: plan.failed.is_some(),
                });
            } else if check_at.is_some_and(|at| at <= now) {
                due.push(DueJob {
                    kind: JobKind::RenewalCheck,
                    name,
                    managed_name,
                    has_failed: false,
                });
            } else {
                next = next.min(at).min(check_at.unwrap_or(at));
            }
        }
        // Names that have failed before come last, so that they do not delay the others.
        due.sort_by_key(|item| item.has_failed);
        for item in due {
            self.start_job(item.kind, item.name, item.managed_name);
        }
        next
    }

    /// Starts a job unless the concurrency limit for its kind is reached.
    fn start_job(&mut self, kind: JobKind, name: &str, managed_name: &ManagedName) {
        let limit = match kind {
            JobKind::Order | JobKind::Wildcard => MAX_ORDERS,
            JobKind::OnDemand => MAX_ORDERS_ON_DEMAND,
            JobKind::RenewalCheck => MAX_RENEWAL_CHECKS,
        };
        let running = self
            .running_jobs
            .values()
            .filter(|(other, _)| *other == kind);
        if running.count() >= limit {
            return;
        }
        let authority = self.authority.clone();
        let task_name = name.to_owned();
        let managed_name = managed_name.clone();
        let task = self.tasks.spawn(async move {
            let delay = match kind {
                JobKind::RenewalCheck => {
                    attempt::check_renewal(&authority, &task_name, &managed_name).await
                }
                JobKind::Order | JobKind::OnDemand | JobKind::Wildcard => {
                    attempt::get_certificate(&authority, &task_name, &managed_name).await
                }
            };
            authority.acme.records.changed.notify_one();
            delay
        });
        self.running_jobs.insert(name.to_owned(), (kind, task));
    }
}
