//! Persistent ACME state: accounts, certificates, challenges and failed orders.
//!
//! Each table is a collection of [records](dgate_model::resource::PLUGIN_RECORDS) in the ledger
//! (the gateway's replicated database), and is cached in memory. The ledger encrypts collections
//! whose names end with `.sealed`.

use dgate_control::{Ledger, PluginRecords};
use dgate_core::BoxError;
use dgate_core::internal::plugin::{RecordStore, RecordWatcher};
use dgate_core::plugin::{Record, RecordEvent};
use dgate_model::tls::{CertificateInfo, ServerCertificate};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;
use time::OffsetDateTime;
use time::serde::rfc3339;
use tokio::sync::Notify;

/// The `directory` of a certificate that the gateway has signed.
pub(super) const LOCAL: &str = "local";

pub(super) const CERTIFICATES: &str = "acme.certificates.sealed";
pub(super) const ACCOUNTS: &str = "acme.accounts.sealed";

/// All ACME tables. Records are keyed by host name, except for accounts, certificates retained from
/// a previously configured CA, and the local root certificate.
pub(super) struct Records {
    pub(super) accounts: Table<Account>,
    pub(super) certificates: Table<Certificate>,
    pub(super) challenges: Table<Challenge>,
    pub(super) demands: Table<Demand>,
    pub(super) failures: Table<FailedOrder>,
    pub(super) renewals: Table<Renewal>,
    /// Notified after each change.
    pub(super) changed: Arc<Notify>,
}

/// An account at a certificate authority (CA).
#[derive(Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) email: Option<String>,
    /// The account URL and private key, in instant-acme's format.
    pub(super) credentials: serde_json::Value,
    /// Orders the accounts at one CA. The most recently used account has the highest number.
    #[serde(default)]
    pub(super) sequence: u64,
}

/// A certificate with its key.
#[derive(Serialize, Deserialize)]
pub(super) struct Certificate {
    /// The certificate chain as PEM.
    pub(super) chain: String,
    pub(super) key: String,
    /// The CA's directory URL, or [`LOCAL`].
    pub(super) directory: String,
    #[serde(with = "rfc3339")]
    pub(super) obtained: OffsetDateTime,
    /// The challenge type that validated the name, such as `DNS-01`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) proven_by: Option<String>,
    /// Whether this certificate resulted from an early renewal that the CA suggested.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_suggested: bool,
    #[serde(skip)]
    cert_info: OnceLock<Option<CertificateInfo>>,
    /// Initialized on the first handshake, so that thousands of certificates do not delay startup.
    #[serde(skip)]
    served: OnceLock<Option<ServerCertificate>>,
}

/// A challenge that the authority is about to check.
#[derive(Serialize, Deserialize)]
pub(super) struct Challenge {
    pub(super) key_authorization: String,
    #[serde(skip)]
    pub(super) tls: OnceLock<Option<Arc<rustls::ServerConfig>>>,
}

/// A name that was allowed to get a certificate on demand.
#[derive(Serialize, Deserialize)]
pub(super) struct Demand {
    /// The time of the first handshake for the name.
    #[serde(with = "rfc3339")]
    pub(super) since: OffsetDateTime,
}

impl Demand {
    /// Returns when the record expires, which stops retries of failing orders until the next
    /// handshake.
    pub(super) fn expiry(certificate: Option<&Certificate>) -> OffsetDateTime {
        let now = dgate_control::clock::now();
        let cert_info = certificate.and_then(Certificate::cert_info);
        let end = cert_info.map_or(now, |cert_info| cert_info.not_after.max(now));
        end.saturating_add(time::Duration::hours(3))
    }
}

/// The last failed attempt to get a certificate. The field names are part of the storage format.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct FailedOrder {
    pub(super) error: String,
    #[serde(with = "rfc3339")]
    pub(super) next_try: OffsetDateTime,
    /// Until this time, retries use only DNS-01, which an outage interrupted after the other
    /// challenges had failed.
    #[serde(
        default,
        with = "rfc3339::option",
        skip_serializing_if = "Option::is_none"
    )]
    pub(super) only_dns_until: Option<OffsetDateTime>,
    /// The CA's directory URL and its `Retry-After` as a Unix timestamp.
    pub(super) asked: Option<(String, i64)>,
    /// The Unix timestamps of the last two attempts that failed validation, oldest first.
    pub(super) unproven: [i64; 2],
    /// Whether an operator requested the renewal.
    pub(super) requested: bool,
    /// The number of consecutive rejections.
    pub(super) refusals: u32,
    /// The number of attempts without a response since the last rejection.
    pub(super) outages: u32,
    /// The certificate's serial number at the time of the failure. The record is ignored once the
    /// certificate changes.
    pub(super) serial: Option<String>,
    /// [`ManagedName::settings_digest`](super::names::ManagedName::settings_digest) at that time.
    pub(super) inputs: String,
}

/// A renewal at another time than the default.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Renewal {
    /// An operator requested an immediate renewal.
    Requested,
    /// The authority has suggested this time for a certificate.
    Suggested {
        serial: String,
        #[serde(with = "rfc3339")]
        at: OffsetDateTime,
    },
}

impl Records {
    pub(super) fn open(ledger: &Arc<Ledger>) -> Result<Self, BoxError> {
        let changed = Arc::new(Notify::new());
        Ok(Self {
            accounts: Table::open(ACCOUNTS, ledger, &changed)?,
            certificates: Table::open(CERTIFICATES, ledger, &changed)?,
            challenges: Table::open("acme.challenges", ledger, &changed)?,
            demands: Table::open("acme.demands", ledger, &changed)?,
            failures: Table::open("acme.failures", ledger, &changed)?,
            renewals: Table::open("acme.renewals", ledger, &changed)?,
            changed,
        })
    }

    /// Returns a counter that increases with every change that can affect the renewal schedule.
    pub(super) fn version(&self) -> u64 {
        self.certificates.version() + self.failures.version() + self.renewals.version()
    }
}

impl Certificate {
    pub(super) fn new(chain: String, key: String, directory: &str) -> Self {
        Self {
            chain,
            key,
            directory: directory.to_owned(),
            obtained: dgate_control::clock::now(),
            proven_by: None,
            was_suggested: false,
            cert_info: OnceLock::new(),
            served: OnceLock::new(),
        }
    }

    pub(super) fn is_local(&self) -> bool {
        self.directory == LOCAL
    }

    /// Returns whether the certificate is within its validity period.
    pub(super) fn is_current(&self) -> bool {
        self.cert_info().is_some_and(CertificateInfo::is_current)
    }

    /// Returns the leaf certificate's metadata, or `None` if the chain is invalid.
    pub(super) fn cert_info(&self) -> Option<&CertificateInfo> {
        let read = || {
            let chain = dgate_core::pem::certificates(self.chain.as_bytes()).ok()?;
            CertificateInfo::from_der(chain.first()?)
        };
        self.cert_info.get_or_init(read).as_ref()
    }

    /// Returns the certificate prepared for TLS handshakes, or `None` if the chain or key is
    /// invalid.
    pub(super) fn served(&self) -> Option<&ServerCertificate> {
        self.served
            .get_or_init(|| {
                ServerCertificate::from_pem(self.chain.as_bytes(), self.key.as_bytes()).ok()
            })
            .as_ref()
    }
}

/// The records of one collection.
pub(super) struct Table<T> {
    collection: &'static str,
    ledger: Arc<Ledger>,
    cache: Arc<RecordCache<T>>,
    _watcher: Arc<RecordWatcher>,
}

/// The in-memory copy of a collection, updated by the ledger's change events.
struct RecordCache<T> {
    by_id: RwLock<HashMap<String, CachedRecord<T>>>,
    /// The previous values, which `get` returns while a [`PendingWrite`] exists.
    previous_values: RwLock<HashMap<String, Option<Arc<T>>>>,
    version: AtomicU64,
}

/// A guard that hides changes to a record until it is dropped.
struct PendingWrite<'a, T> {
    cache: &'a RecordCache<T>,
    id: &'a str,
}

impl<T> Drop for PendingWrite<'_, T> {
    fn drop(&mut self) {
        self.cache.previous_values.write().remove(self.id);
        self.cache.version.fetch_add(1, SeqCst);
    }
}

struct CachedRecord<T> {
    value: Arc<T>,
    expires_at: Option<SystemTime>,
}

impl<T> CachedRecord<T> {
    fn unexpired(&self) -> Option<Arc<T>> {
        let is_valid = self
            .expires_at
            .is_none_or(|at| at > dgate_core::clock::now());
        is_valid.then(|| self.value.clone())
    }
}

impl<T: DeserializeOwned> RecordCache<T> {
    fn new() -> Self {
        Self {
            by_id: RwLock::default(),
            previous_values: RwLock::default(),
            version: AtomicU64::new(0),
        }
    }

    fn get(&self, id: &str) -> Option<Arc<T>> {
        // Keep the lock so that no write can begin between the two reads.
        let previous_values = self.previous_values.read();
        match previous_values.get(id) {
            Some(previous) => previous.clone(),
            None => self.by_id.read().get(id)?.unexpired(),
        }
    }

    /// Makes `get` return the record's current value until the returned guard is dropped.
    fn begin_write<'a>(&'a self, id: &'a str) -> PendingWrite<'a, T> {
        let previous = self.get(id);
        self.previous_values.write().insert(id.to_owned(), previous);
        PendingWrite { cache: self, id }
    }

    fn apply(&self, event: &RecordEvent) {
        // An unreadable record counts as missing, so it is replaced.
        let row = |record: &Record| {
            let value = Arc::new(T::deserialize(&record.data).ok()?);
            let expires_at = record.expires_at;
            Some((record.id.clone(), CachedRecord { value, expires_at }))
        };
        let mut by_id = self.by_id.write();
        match event {
            RecordEvent::All(records) => *by_id = records.iter().filter_map(row).collect(),
            RecordEvent::Put(record) => {
                by_id.remove(&record.id);
                // Expiration emits no event, so prune just before the map grows, which amortizes
                // the cost.
                if by_id.len() == by_id.capacity() {
                    by_id.retain(|_, row| row.unexpired().is_some());
                }
                by_id.extend(row(record));
            }
            RecordEvent::Deleted(id) => drop(by_id.remove(id)),
            _ => {}
        }
        self.version.fetch_add(1, SeqCst);
    }
}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Table<T> {
    fn open(
        collection: &'static str,
        ledger: &Arc<Ledger>,
        changed: &Arc<Notify>,
    ) -> Result<Self, BoxError> {
        let cache = Arc::new(RecordCache::new());
        let watched_cache = cache.clone();
        let changed = changed.clone();
        let watcher: Arc<RecordWatcher> = Arc::new(move |event| {
            watched_cache.apply(event);
            changed.notify_one();
        });
        ledger.watch_plugin_records(collection, Arc::downgrade(&watcher))?;
        Ok(Self {
            collection,
            ledger: ledger.clone(),
            cache,
            _watcher: watcher,
        })
    }

    /// The number of changes on this node.
    pub(super) fn version(&self) -> u64 {
        self.cache.version.load(SeqCst)
    }

    pub(super) fn get(&self, id: &str) -> Option<Arc<T>> {
        self.cache.get(id)
    }

    pub(super) fn find(&self, predicate: impl Fn(&T) -> bool) -> Option<Arc<T>> {
        let by_id = self.cache.by_id.read();
        by_id
            .values()
            .filter(|row| predicate(&row.value))
            .find_map(CachedRecord::unexpired)
    }

    pub(super) fn count(&self, predicate: impl Fn(&T) -> bool) -> usize {
        let by_id = self.cache.by_id.read();
        by_id.values().filter(|row| predicate(&row.value)).count()
    }

    /// Returns all IDs, including expired records that [`Self::sweep`] has not removed yet.
    pub(super) fn ids(&self) -> Vec<String> {
        self.cache.by_id.read().keys().cloned().collect()
    }

    /// Removes expired records from memory, and increments the version if there were any.
    pub(super) fn sweep(&self) {
        let mut by_id = self.cache.by_id.write();
        let before = by_id.len();
        by_id.retain(|_, row| row.unexpired().is_some());
        if by_id.len() < before {
            self.cache.version.fetch_add(1, SeqCst);
        }
    }

    /// Writes a record and waits until it is durable and applied on this node.
    pub(super) async fn put(
        &self,
        id: &str,
        value: &T,
        expires_at: Option<OffsetDateTime>,
    ) -> Result<(), BoxError> {
        let record = Record::new(id, serde_json::to_value(value)?, expires_at.map(Into::into));
        let store = PluginRecords(self.ledger.clone());
        let collection = self.collection;
        dgate_model::blocking::spawn_blocking(move || store.put(collection, record)).await?
    }

    /// Like [`Self::put`], but [`Self::get`] returns the previous value until the write completes.
    /// This is needed because the ledger notifies watchers before a record is durable. Only one
    /// such write per ID may be in progress.
    pub(super) async fn put_hidden_until_durable(
        &self,
        id: &str,
        value: &T,
        expires_at: Option<OffsetDateTime>,
    ) -> Result<(), BoxError> {
        let _pending_write = self.cache.begin_write(id);
        self.put(id, value, expires_at).await
    }

    pub(super) async fn delete(&self, id: &str) -> Result<(), BoxError> {
        if self.get(id).is_none() {
            return Ok(());
        }
        let store = PluginRecords(self.ledger.clone());
        let collection = self.collection;
        let id = id.to_owned();
        dgate_model::blocking::spawn_blocking(move || store.delete(collection, &id)).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_write_is_hidden_until_its_guard_is_dropped() {
        let cache = RecordCache::<u8>::new();
        for (previous, new) in [(None, 1_u8), (Some(1), 2)] {
            let guard = cache.begin_write("a");
            cache.apply(&RecordEvent::Put(Record::new(
                "a",
                serde_json::json!(new),
                None,
            )));
            assert_eq!(cache.get("a").as_deref().copied(), previous);
            let version = cache.version.load(SeqCst);
            drop(guard);
            assert_eq!(cache.get("a").as_deref().copied(), Some(new));
            assert!(cache.version.load(SeqCst) > version);
        }
    }
}
