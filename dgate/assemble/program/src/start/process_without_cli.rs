//! Replaces `process.rs` and `serving.rs` in a build without the `cli` feature. It adds nothing to the
//! startup, because `overrides.rs` rejects the settings that need the feature.

#![expect(
    clippy::unused_self,
    clippy::unnecessary_wraps,
    reason = "the signatures are those of the files that this one replaces"
)]

use super::Builder;
use super::optional_parts::OptionalParts;
use super::overrides::Overrides;
use super::running::{Caller, Ended};
use super::servers::{Listeners, Startup};
use super::signals::Signals;
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::{Config, Loaded};
use std::time::Duration;
use tokio::runtime::Runtime;

pub(super) struct Process;

impl Process {
    pub(super) fn new(_: &Builder, _: &Runtime) -> Self {
        Self
    }

    pub(super) fn add_defaults(
        &mut self,
        _: &mut Builder,
        _: &Overrides,
    ) -> Result<(), StartError> {
        Ok(())
    }

    pub(super) fn set_up(&mut self, _: &Config) -> Result<(), StartError> {
        Ok(())
    }

    pub(super) fn adjust(&mut self, _: &mut Loaded) -> Result<(), StartError> {
        Ok(())
    }

    pub(super) fn end(self, _: &Ended) {}
}

pub(super) struct StartPlan;

impl StartPlan {
    pub(super) fn new(_: &mut Process, _: &Loaded, _: &mut Startup) -> Result<Self, StartError> {
        Ok(Self)
    }

    pub(super) async fn build(&self, builder: Builder) -> Result<Gateway, StartError> {
        builder.in_thread(Builder::build_now).await
    }

    /// Serves until a signal arrives or the caller drops its future, and shuts down.
    pub(super) async fn serve(
        self,
        gateway: Gateway,
        mut startup: Startup,
        signals: &mut Signals,
        caller: Caller,
    ) -> Ended {
        let bound = Listeners::new(&gateway, &mut startup)?.bind(&gateway, &mut startup)?;
        let parts = OptionalParts {
            #[cfg(feature = "admin")]
            status: Some(dgate_admin::Status::new(&bound.server).into()),
            ..OptionalParts::default()
        };
        let servers = bound.release(gateway, parts).await?;
        servers.report(&startup, caller.started);
        let configured_delay = startup.config.proxy.drain_delay.map(Into::into);
        let drain_delay = tokio::select! {
            _ = signals.term.recv() => configured_delay,
            _ = signals.int.recv() => configured_delay,
            _ = caller.future_dropped => Some(Duration::ZERO),
        };
        Ok(servers.shut_down(drain_delay, signals).await)
    }
}
