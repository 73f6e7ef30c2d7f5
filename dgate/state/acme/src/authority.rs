//! Manages the account at the certificate authority (CA) and fetches renewal information (ARI, RFC
//! 9773).

use super::Acme;
use super::failure::Failure;
use super::records::{self, Certificate};
use super::registration::{self, Registration};
use super::transport::Transport;
use data_encoding::HEXLOWER;
use instant_acme::{Account, CertificateIdentifier, Error};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::sync::Mutex;
use tokio::time::Instant;

const LOG_TARGET: &str = "dgate::acme::authority";

/// How long the account and the CA's directory are cached.
const ACCOUNT_TTL: Duration = Duration::from_secs(600);
/// How long a connection failure is cached and shared with other orders.
const FAILURE_TTL: Duration = Duration::from_secs(2);

/// A client for the configured CA.
pub(super) struct Authority {
    pub(super) acme: Arc<Acme>,
    /// The lock prevents concurrent orders from registering multiple accounts.
    cached_account: Mutex<Option<(Instant, Result<Account, Failure>)>>,
}

/// The CA's renewal suggestion for a certificate.
pub(super) struct Suggestion {
    pub(super) renew_at: OffsetDateTime,
    /// The delay until the next ARI check.
    pub(super) delay: Duration,
    /// The URL of a page that explains the suggestion.
    pub(super) explanation: Option<String>,
}

impl Authority {
    pub(super) fn new(acme: Arc<Acme>) -> Self {
        Self {
            acme,
            cached_account: Mutex::default(),
        }
    }

    /// Returns the stored account, registering one if necessary.
    pub(super) async fn account(&self) -> Result<Account, Failure> {
        let mut cached_account = self.cached_account.lock().await;
        match &*cached_account {
            Some((since, Ok(account))) if since.elapsed() < ACCOUNT_TTL => {
                return Ok(account.clone());
            }
            Some((since, Err(failure))) if since.elapsed() < FAILURE_TTL => {
                return Err(failure.clone());
            }
            _ => {}
        }
        let result = self.connect().await;
        *cached_account = Some((Instant::now(), result.clone()));
        result
    }

    /// Replaces an account that the CA no longer accepts, unless another order already replaced it.
    pub(super) async fn replace(&self, lost: &Account) -> Result<Account, Failure> {
        let mut cached_account = self.cached_account.lock().await;
        if let Some((_, Ok(account))) = &*cached_account
            && account.key_thumbprint() != lost.key_thumbprint()
        {
            return Ok(account.clone());
        }
        tracing::warn!(
            target: LOG_TARGET,
            account = lost.id(),
            "the authority no longer accepts the account: registering a new one"
        );
        let account = self.register(lost.key_thumbprint()).await?;
        *cached_account = Some((Instant::now(), Ok(account.clone())));
        Ok(account)
    }

    /// Returns the record ID of the configured account. Each combination of CA and external account
    /// binding has a separate account.
    fn id(&self) -> String {
        let eab = self.acme.settings.config.eab.as_ref();
        self.id_for(eab.map_or("", |eab| &eab.kid))
    }

    fn id_for(&self, kid: &str) -> String {
        let url = self.acme.settings.config.url();
        HEXLOWER.encode(&Sha256::digest(format!("{url} {kid}"))[..16])
    }

    /// Returns the ID of the most recently used account at this CA. Among records without a
    /// `sequence`, the account without an external binding is preferred.
    fn last_used_id(&self) -> Option<String> {
        let accounts = &self.acme.records.accounts;
        let unbound = self.id_for("");
        let mut candidates = Vec::new();
        for id in accounts.ids() {
            if let Some(account) = accounts.get(&id)
                && account.credentials["directory"] == self.acme.settings.config.url()
            {
                candidates.push((account.sequence, id == unbound, id));
            }
        }
        candidates.into_iter().max().map(|(.., id)| id)
    }

    fn builder(&self) -> instant_acme::AccountBuilder {
        Account::builder_with_http(Box::new(Transport(self.acme.settings.client.clone())))
    }

    fn contact(&self) -> Option<String> {
        self.acme
            .settings
            .config
            .email
            .as_ref()
            .map(|email| format!("mailto:{email}"))
    }

    async fn connect(&self) -> Result<Account, Failure> {
        // A binding is needed only to register (RFC 8555 §7.3.4), so an account outlives its `eab`.
        let last_used = self.last_used_id();
        let id = match &last_used {
            Some(id) if self.acme.settings.config.eab.is_none() => id.clone(),
            _ => self.id(),
        };
        let Some(stored) = self.acme.records.accounts.get(&id) else {
            return self.register("").await;
        };
        let Ok(credentials) = serde_json::from_value(stored.credentials.clone()) else {
            return self.register("").await;
        };
        let account = self.builder().from_credentials(credentials).await?;
        let mut email = &stored.email;
        if stored.email != self.acme.settings.config.email {
            // A failed contact update only affects notification emails, so it must not block
            // orders.
            match account
                .update_contacts(self.contact().as_deref().as_slice())
                .await
            {
                Ok(()) => email = &self.acme.settings.config.email,
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, error = %Failure::from(error), "cannot change the e-mail address of the account")
                }
            }
        }
        if *email != stored.email || last_used.is_some_and(|last| last != id) {
            self.store(&id, email.clone(), stored.credentials.clone())
                .await?;
        }
        Ok(account)
    }

    /// Registers an account. The key is stored first so that a retry can find the account if the
    /// response is lost. `predecessor` identifies the account being replaced.
    async fn register(&self, predecessor: &str) -> Result<Account, Failure> {
        let settings = &self.acme.settings;
        let accounts = &self.acme.records.accounts;
        let key_id = format!("{} key after {predecessor}.", self.id());
        let stored = accounts.get(&key_id);
        let stored_key = stored
            .as_ref()
            .and_then(|stored| stored.credentials.as_str());
        let key = match stored_key {
            Some(key) => key.to_owned(),
            None => registration::new_key()?,
        };
        let registration = Registration::begin(settings, &key).await?;
        let existing = if stored_key.is_some() {
            registration.find().await?
        } else {
            let record = records::Account {
                email: None,
                credentials: json!(key),
                sequence: 0,
            };
            let write_result = accounts.put(&key_id, &record, None).await;
            write_result.map_err(Failure::from_storage_error)?;
            None
        };
        let url = match existing {
            Some(url) => url,
            None => registration.create(self.contact()).await?,
        };
        let credentials = json!({"id": url, "key_pkcs8": key, "directory": settings.config.url()});
        let email = settings.config.email.clone();
        self.store(&self.id(), email, credentials.clone()).await?;
        // A leftover key record is harmless because it is never read again.
        let _ = accounts.delete(&key_id).await;
        let credentials = serde_json::from_value(credentials).map_err(Error::Json)?;
        let account = self.builder().from_credentials(credentials).await?;
        tracing::info!(
            target: LOG_TARGET,
            account = account.id(),
            "registered at the certificate authority, and accepted its terms"
        );
        Ok(account)
    }

    /// Stores an account and marks it as the most recently used.
    async fn store(
        &self,
        id: &str,
        email: Option<String>,
        credentials: serde_json::Value,
    ) -> Result<(), Failure> {
        let accounts = &self.acme.records.accounts;
        let last_used = self.last_used_id().and_then(|id| accounts.get(&id));
        let sequence = last_used.map_or(0, |last| last.sequence).saturating_add(1);
        let account = records::Account {
            email,
            credentials,
            sequence,
        };
        accounts
            .put(id, &account, None)
            .await
            .map_err(Failure::from_storage_error)
    }

    /// Fetches the suggested renewal time. Returns `None` if the CA provides none.
    pub(super) async fn suggested_renewal(
        &self,
        certificate: &Certificate,
    ) -> Result<Option<Suggestion>, Failure> {
        let Some(id) = identifier(certificate) else {
            return Ok(None);
        };
        let (info, delay) = match self.account().await?.renewal_info(&id).await {
            Err(Error::Unsupported(_)) => return Ok(None),
            result => result?,
        };
        // Clients should pick a random time in the window. Hashing the serial number keeps the
        // choice stable across checks.
        let share = f64::from(Sha256::digest(&*id.serial)[0]) / 256.0;
        let start = info.suggested_window.start;
        let end = info.suggested_window.end;
        if start >= end {
            return Ok(None);
        }
        Ok(Some(Suggestion {
            renew_at: start + (end - start) * share,
            delay,
            explanation: info.explanation_url,
        }))
    }
}

/// Returns a certificate's ARI identifier.
pub(super) fn identifier(certificate: &Certificate) -> Option<CertificateIdentifier<'static>> {
    let chain = dgate_core::pem::certificates(certificate.chain.as_bytes()).ok()?;
    CertificateIdentifier::try_from(chain.first()?)
        .ok()
        .map(CertificateIdentifier::into_owned)
}
