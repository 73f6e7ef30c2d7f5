//! Starts, reconfigures and stops ACME certificate management for a running gateway.

use dgate_acme::{Acme, Running, Settings};
use dgate_gateway::Gateway;
use dgate_model::StartError;

/// The running ACME client, if enabled. Dropping it cancels all pending orders.
#[derive(Default)]
pub(super) struct AutoCertificates(Option<Running>);

impl AutoCertificates {
    /// Applies new settings. If they are unchanged, pending orders continue undisturbed.
    pub(super) async fn configure(
        &mut self,
        gateway: &Gateway,
        settings: Option<Settings>,
    ) -> Result<(), StartError> {
        self.0 = match (settings, &self.0) {
            (Some(new), Some(old)) if new.matches_running(&old.acme) => return Ok(()),
            (Some(new), _) => {
                let started = Acme::start(gateway.control().clone(), new).await;
                Some(started.map_err(|error| StartError::Storage(error.to_string()))?)
            }
            (None, _) => None,
        };
        gateway.set_acme(self.0.as_ref().map(|running| running.acme.clone()));
        Ok(())
    }
}
