//! The entry point of `dgate-controller kubernetes`, which serves Ingress and Gateway API objects.
//!
//! ```text
//! watch ─▶ store ─▶ translate ─▶ freshness ─▶ apply ─▶ status ─▶ report
//! ```
//!
//! `translate` and `status` are pure functions, driven by the loop in `controller`.

mod arguments;
mod check;
mod client;
mod controller;
mod definitions;
mod features;
mod fetcher;
mod fill_secret;
mod filter_checks;
mod freshness;
mod gateway_services;
mod lease;
mod nginx_config_map;
mod objects;
mod report;
mod settings;
mod state;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod throttle;
mod translate;
mod warnings;
mod watch;

pub(crate) use arguments::Arguments;
pub(crate) use fill_secret::FillSecret;

use crate::apply::{Admin, Applier};
use crate::probes::Probes;
use crate::process::{hostname, print, stop_signal};
use controller::Controller;
use filter_checks::FilterChecks;
use gateway_services::ServiceWriter;
use kube::Client;
use lease::Lease;
use objects::ObjectKind;
use report::Reporter;
use settings::{Settings, listeners_by_port};
use state::State;
use std::time::Duration;

use tokio::sync::mpsc::{self, Receiver};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use translate::verdict::ObjectStatus;
use watch::{Update, Watch};

/// The owner name recorded on this controller's gateway resources.
const OWNER: &str = "kubernetes";

const QUEUED_UPDATES: usize = 1024;

/// How long `--once` waits for a watch that is behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn run(arguments: Arguments) -> Result<(), String> {
    let settings = arguments.settings()?;
    if !arguments.check.is_empty() {
        return check::run(&arguments.check, arguments.dgate.as_deref(), settings).await;
    }
    let applier = Applier::new(Admin::new(&arguments.options.connection, OWNER)?);
    let client = client::connect(arguments.kubeconfig.as_deref()).await?;
    let retrying_client = client::with_retries(client.clone());
    // A single run has no main loop to retry failed requests.
    let client = if arguments.options.runs_once() {
        retrying_client.clone()
    } else {
        client
    };
    let scopes = arguments.scopes();
    let mut state = State::new(&scopes, &settings, applier, client.clone());
    if !arguments.options.print {
        state.filter_checks = Some(FilterChecks::new(state.applier.admin.clone()));
    }
    let (sender, updates) = mpsc::channel(QUEUED_UPDATES);
    let mut watches = JoinSet::new();
    for scope in scopes {
        watches.spawn(Watch::new(retrying_client.clone(), scope, sender.clone()).run());
    }
    if arguments.options.runs_once() {
        return run_once(&arguments, client, state, updates, settings).await;
    }
    tokio::select! {
        result = run_until_stopped(&arguments, client, state, updates, settings) => result,
        // Continuing without a watch would serve stale routes indefinitely.
        _ = watches.join_next() => Err("a watch has ended unexpectedly".to_owned()),
    }
}

async fn run_once(
    arguments: &Arguments,
    client: Client,
    mut state: State,
    mut updates: Receiver<Update>,
    mut settings: Settings,
) -> Result<(), String> {
    let is_print_mode = arguments.options.print;
    if !is_print_mode {
        let gateway_status = state.applier.admin.gateway_status().await?;
        settings.listeners = Some(listeners_by_port(&gateway_status.listeners));
    }
    while !state.is_listed() {
        receive_once(&mut state, &mut updates).await?;
    }
    state.use_settings(settings);
    state.translate(Duration::MAX).await;
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while !state.is_translated {
        if let Some(cause) = state.freshness.failure.cause() {
            return Err(cause);
        }
        timeout_at(deadline, receive_once(&mut state, &mut updates))
            .await
            .map_err(|_| "nothing is applied, because objects have changed since they were listed: run the command again")??;
        state.translate(Duration::MAX).await;
    }
    let read_failure = state.fetcher.failure();
    if is_print_mode {
        print(&state.applier.to_yaml())?;
    } else {
        state
            .applier
            .apply()
            .await
            .map_err(|error| error.to_string())?;
    }
    let failing = summarize(&state);
    if let Some(cause) = read_failure {
        return Err(cause);
    }
    let mut errors = Vec::new();
    if is_print_mode && arguments.ingress_nginx {
        let key = arguments.nginx_configmap.as_ref();
        let result = nginx_config_map::check(client, key, &arguments.nginx_moved).await;
        errors.extend(result.err());
    }
    if is_print_mode && !failing.is_empty() {
        errors.push(format!(
            "these objects would refuse requests, for the reasons above: {}",
            failing.join(", ")
        ));
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(errors.join("; "))
}

async fn receive_once(state: &mut State, updates: &mut Receiver<Update>) -> Result<(), String> {
    match updates.recv().await.ok_or("the watches have ended")? {
        // A single run needs the list of each kind, but no lasting watch.
        Update::Failed(scope, _) | Update::Interrupted(scope) if state.has_list(&scope) => Ok(()),
        update => state.receive(update),
    }
}

/// Logs all warnings and a summary. Returns the objects with a fail-closed route or a dropped rule.
fn summarize(state: &State) -> Vec<String> {
    let mut served = 0;
    let mut warned = 0;
    let mut closed = 0;
    let mut failing = Vec::new();
    for (key, translation) in state.translator.translations() {
        let messages = warnings::for_object(&state.translator, &state.applier, key);
        messages
            .iter()
            .for_each(|message| warnings::log(key, message));
        served += usize::from(translation.keys().next().is_some());
        warned += usize::from(!messages.is_empty());
        closed += usize::from(translation.has_fail_closed_route);
        if translation.has_fail_closed_route || translation.has_dropped_rule {
            failing.push(key.to_string());
        }
        if key.kind == ObjectKind::Ingress && matches!(translation.status, ObjectStatus::Unmanaged)
        {
            tracing::info!(
                "{key} is not served, because its class does not belong to this controller"
            );
        }
    }
    tracing::info!(
        "objects that are served: {served}; with warnings: {warned}; with a route that answers 500: {closed}"
    );
    if served == 0 {
        tracing::warn!("check the classes, and add --ingress-nginx to serve ingress-nginx classes");
    }
    failing
}

async fn run_until_stopped(
    arguments: &Arguments,
    client: Client,
    state: State,
    updates: Receiver<Update>,
    settings: Settings,
) -> Result<(), String> {
    let probes = Probes::start(arguments.options.health).await?;
    let health = probes.health.clone();
    let (mut lease, candidate) = Lease::new(client.clone(), arguments.lease.clone(), identity());
    let services = ServiceWriter::new(client.clone());
    let admin = state.applier.admin.clone();
    let reporter = Reporter::new(client);
    let mut controller = Controller::new(state, reporter, settings, services, health, candidate);

    tokio::select! {
        () = controller.run(updates) => {}
        // Only the holder of the Lease writes to Kubernetes.
        () = lease.run(), if !arguments.no_status => {}
        () = probes.health.run_reporter(&admin) => {}
        result = stop_signal() => result?,
    }
    drop(controller);
    lease.release().await;
    Ok(())
}

/// The name of this controller in the Lease.
fn identity() -> String {
    std::env::var("POD_NAME").unwrap_or_else(|_| hostname())
}
