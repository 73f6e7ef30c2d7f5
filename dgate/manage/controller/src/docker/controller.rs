//! The loop of `dgate-controller docker`: read all containers after each event, translate them,
//! apply the result, and report the problems.
//!
//! Events only trigger a refresh. Their payload is not used, because Podman's health check events
//! carry the previous state.

use super::application::{Settings, Translation};
use super::container::Container;
use super::engine::Engine;
use super::traefik::TraefikSetup;
use super::translate::{needs_details, translate};
use crate::apply::{Applier, ApplyError};
use crate::health::{Health, SyncReport};
use crate::process::FailureLog;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How often the controller checks for gateway restarts and file changes, and retries failed
/// operations.
const TICK: Duration = Duration::from_secs(1);

/// The minimum interval between container listings, which coalesces a burst of events into few
/// revisions.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(100);

/// How often the controller reads the containers and the gateway's settings without an event.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Controller<'e> {
    engine: &'e Engine,
    pub(super) applier: Applier,
    settings: Settings,
    traefik: TraefikSetup,
    /// `None` before the first list. An empty translation would delete all routes.
    containers: Option<Vec<Container>>,
    translation: Translation,
    /// When the gateway's settings were last fetched. Reset after an error, because the gateway may
    /// have restarted.
    settings_fetched_at: Option<Instant>,
    logged: BTreeSet<String>,
}

impl<'e> Controller<'e> {
    pub(super) fn new(
        engine: &'e Engine,
        applier: Applier,
        settings: Settings,
        traefik: TraefikSetup,
    ) -> Self {
        Self {
            engine,
            applier,
            settings,
            traefik,
            containers: None,
            translation: Translation::default(),
            settings_fetched_at: None,
            logged: BTreeSet::new(),
        }
    }

    /// Runs the reconciliation loop forever.
    pub(super) async fn run(&mut self, changed: &Notify, health: &Health) {
        let mut engine_log = FailureLog::default();
        let mut gateway_log = FailureLog::default();
        let mut needs_list = true;
        let mut had_event = false;
        loop {
            let is_due = self
                .settings_fetched_at
                .is_some_and(|at| at.elapsed() >= REFRESH_INTERVAL);
            if is_due {
                self.settings_fetched_at = None;
            }
            if needs_list || is_due {
                let result = self.read_containers().await;
                // A container's state can change just after its event, so list the containers once
                // more.
                let mut containers = self.containers.iter().flatten();
                needs_list = result.is_err()
                    || had_event
                    || containers.any(|container| container.failure.is_some());
                engine_log.record(result);
            }
            if let Some(containers) = &self.containers {
                if self.traefik.files.refresh(containers) {
                    self.translate();
                }
                let result = self.apply().await;
                health.set_ready(result.is_ok());
                gateway_log.record(result.map_err(|error| error.to_string()));
            }
            health.record(SyncReport {
                source_failure: engine_log.cause(),
                sync_failure: gateway_log.cause(),
                problems: self.logged.iter().cloned().collect(),
                warnings: self.logged.len(),
                applied: self.applier.stats(),
                kubernetes: None,
            });
            tokio::time::sleep(DEBOUNCE_DELAY).await;
            had_event = tokio::time::timeout(TICK, changed.notified()).await.is_ok();
            needs_list |= had_event;
        }
    }

    pub(super) async fn read_containers(&mut self) -> Result<(), String> {
        let earlier = self.containers.as_deref().unwrap_or_default();
        let containers = self
            .engine
            .containers(earlier, |container: &Container| {
                needs_details(container, &self.settings)
            })
            .await?;
        self.traefik.files.refresh(&containers);
        self.containers = Some(containers);
        self.translate();
        Ok(())
    }

    fn translate(&mut self) {
        self.translation = translate(
            self.containers.as_deref().unwrap_or_default(),
            &self.settings,
            &self.traefik,
        );
        self.applier.set_desired(self.translation.resources());
    }

    /// Fetches the gateway's listeners and whether automatic certificates are enabled.
    pub(super) async fn fetch_gateway_settings(&mut self) -> Result<(), String> {
        let gateway_status = self.applier.admin.gateway_status().await?;
        self.settings.has_automatic_certificates = gateway_status.automatic_certificates;
        self.traefik
            .entry_points
            .set_listeners(&gateway_status.listeners);
        self.translate();
        Ok(())
    }

    pub(super) async fn apply(&mut self) -> Result<(), ApplyError> {
        let settings_fetched_at = match self.settings_fetched_at.take() {
            Some(at) => at,
            None => self
                .fetch_gateway_settings()
                .await
                .map(|()| Instant::now())?,
        };
        self.applier.check().await?;
        self.applier.apply().await?;
        self.settings_fetched_at = Some(settings_fetched_at);
        self.applier.take_status_changes();
        self.log_problems();
        Ok(())
    }

    pub(super) fn log_problems(&mut self) {
        let problems = self.translation.all_problems(&self.applier);
        for problem in problems.difference(&self.logged) {
            tracing::warn!("{problem}");
        }
        self.logged = problems;
    }

    /// Publishes the problems in `dgate status` without setting a heartbeat deadline.
    pub(super) async fn report_once(&self) {
        let problems = self.logged.iter().cloned().collect();
        // A team's API key cannot report problems, so a failure is only logged.
        if let Err(cause) = self.applier.admin.report(problems, None).await {
            tracing::warn!("{cause}");
        }
    }
}

/// Streams the engine's events forever, reconnecting when the stream ends.
pub(super) async fn follow_events(engine: &Engine, changed: &Notify) {
    let mut log = FailureLog::default();
    loop {
        log.record(engine.follow_events(changed).await);
        tokio::time::sleep(TICK).await;
    }
}
