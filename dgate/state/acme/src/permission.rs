//! Checks with the `on_demand` collection or module whether a name is allowed to get a certificate.

use super::Acme;
use dgate_model::blocking::spawn_blocking;
use dgate_model::resource::{Key, Kind};
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for one permission check.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Acme {
    /// Returns whether `source` allows `name`, or an error if `source` cannot be queried.
    pub(super) async fn is_allowed(&self, source: &Key, name: &str) -> Result<bool, String> {
        let decision = async {
            if self.control.state().get(source).is_none() {
                return Err(
                    "it does not exist: create it, or correct `proxy.tls.acme.on_demand`"
                        .to_owned(),
                );
            }
            if source.kind == Kind::Module {
                self.call_module(source, name).await
            } else {
                self.has_document(source, name).await
            }
        };
        let decision = timeout(TIMEOUT, decision).await;
        let decision =
            decision.unwrap_or_else(|_| Err(format!("it did not respond within {TIMEOUT:?}")));
        decision
            .map_err(|reason| format!("cannot ask {source} whether the name is allowed: {reason}"))
    }

    async fn has_document(&self, collection: &Key, id: &str) -> Result<bool, String> {
        let key = Key::document(&collection.namespace, &collection.name, id);
        let ledger = self.control.ledger().clone();
        let read = spawn_blocking(move || ledger.document(&key)).await;
        let document = read.map_err(|error| error.to_string())?;
        Ok(document.map_err(|error| error.to_string())?.is_some())
    }

    #[cfg(feature = "js")]
    async fn call_module(&self, key: &Key, name: &str) -> Result<bool, String> {
        let module = self.control.snapshot().load().module(key);
        let module = module.ok_or("it is not compiled")?;
        let is_allowed = module
            .call_predicate("allowCertificate", name.to_owned())
            .await;
        is_allowed.map_err(|error| error.to_string())
    }

    #[cfg(not(feature = "js"))]
    async fn call_module(&self, _: &Key, _: &str) -> Result<bool, String> {
        Err("this build has no module runtime: build with feature `js`".to_owned())
    }
}
