//! Fetches and caches an issuer's key set (JWKS). The set is fetched on first use, when it is
//! stale, and when a token has an unknown key ID. Clients control key IDs, so fetches are
//! serialized and rate limited.

use super::algorithm::Algorithm;
use super::key::Key;
use super::rejection::{InvalidToken, VerifyError};
use super::set::KeySet;
use crate::condition::{Condition, ConditionFlag};
use crate::plugin::HttpUrl;
use crate::upstream::{Fetcher, TlsConfig};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use http::{HeaderMap, Request, StatusCode, Uri, header};
use parking_lot::Mutex;
use std::io::Read;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// The timeout for a fetch, and for a request that waits for one.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time that an issuer is considered unavailable after a failed fetch. It is long
/// enough to cover the next fetch.
const MIN_UNAVAILABLE_TIME: Duration = Duration::from_secs(10);
/// The maximum key set size. A set of 100 RSA keys takes about 100 KiB.
const MAX_SIZE: usize = 512 * 1024;

/// Determines when a key set is fetched again.
#[derive(Clone, Copy, Debug)]
pub struct RefreshPolicy {
    /// The age at which the key set is refreshed in the background. At twice this age, requests
    /// wait for the refresh.
    pub age: Duration,
    /// The minimum interval between key set fetches, even when tokens have unknown key IDs.
    ///
    /// Use zero for tokens received directly from the issuer. A failed fetch for an unknown key
    /// then reports the issuer as unavailable.
    pub min_interval: Duration,
}

/// How long a failed fetch is reported. The report must expire by itself, because fetches are
/// triggered only by requests and another may never happen.
const OUTAGE_REPORT_TIME: Duration = Duration::from_secs(300);

const NO_USABLE_KEY: &str = "a key set has no signing key for the accepted algorithms";

/// The key set at a URL. Dropping it cancels a running fetch.
pub(super) struct RemoteKeySet(Arc<KeySetState>);

struct KeySetState {
    client: Fetcher,
    url: Uri,
    headers: HeaderMap,
    /// The URL for the log, without the query, which may contain a secret.
    log_url: String,
    /// The namespace for the log.
    namespace: OnceLock<String>,
    outage: OnceLock<ConditionFlag>,
    algorithms: Vec<Algorithm>,
    refresh: RefreshPolicy,
    cached: ArcSwapOption<CachedSet>,
    last_fetch: Mutex<LastFetch>,
    /// Notifies waiting requests when a fetch completes.
    fetch_completed: watch::Sender<()>,
}

#[derive(Clone)]
struct CachedSet {
    keys: Arc<KeySet>,
    /// The raw JWKS document. If a refresh returns the same bytes, the keys are reused so that
    /// cached signatures remain valid.
    document: Bytes,
    fetched_at: Instant,
    /// When a refresh last failed, if any has failed since `fetched_at`.
    failed_at: Option<Instant>,
}

#[derive(Default)]
struct LastFetch {
    started_at: Option<Instant>,
    task: Option<AbortHandle>,
    /// The error from the most recently completed fetch.
    error: Option<String>,
}

impl LastFetch {
    fn is_running(&self) -> bool {
        self.task.as_ref().is_some_and(|task| !task.is_finished())
    }

    fn may_start(&self, refresh: RefreshPolicy) -> bool {
        self.started_at
            .is_none_or(|at| at.elapsed() >= refresh.min_interval)
    }
}

impl RemoteKeySet {
    /// Creates a key set that is fetched from `url` on first use.
    ///
    /// # Errors
    /// The URL is invalid.
    pub(super) fn new(
        url: &str,
        headers: HeaderMap,
        algorithms: Vec<Algorithm>,
        refresh: RefreshPolicy,
    ) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|_| "invalid URL".to_owned())?;
        let url = HttpUrl::try_from(&uri).map_err(|error| error.to_string())?;
        let client = Fetcher::new(TlsConfig::default(), TIMEOUT, MAX_SIZE);
        Ok(Self(Arc::new(KeySetState {
            client: client.map_err(|error| error.to_string())?,
            url: uri.clone(),
            headers,
            log_url: format!("{}{}", url.origin(), uri.path()),
            namespace: OnceLock::new(),
            outage: OnceLock::new(),
            algorithms,
            refresh,
            cached: ArcSwapOption::empty(),
            last_fetch: Mutex::default(),
            fetch_completed: watch::Sender::new(()),
        })))
    }

    pub(super) fn set_outage_flag(&self, flag: ConditionFlag) {
        self.0.outage.get_or_init(|| flag);
    }

    pub(super) fn set_namespace(&self, namespace: &str) {
        self.0.namespace.get_or_init(|| namespace.to_owned());
    }

    /// Finds the key for a token with this key id and algorithm. Returns `None` if the set has to
    /// be fetched first.
    pub(super) fn cached_key(
        &self,
        kid: Option<&str>,
        algorithm: Algorithm,
    ) -> Result<Option<Arc<Key>>, VerifyError> {
        let shared = &self.0;
        if !shared.algorithms.contains(&algorithm) {
            return Err(InvalidToken::Algorithm.into());
        }
        let cached = shared.cached.load();
        let Some(cached) = &*cached else {
            return Ok(None);
        };
        let age = cached.fetched_at.elapsed();
        if age >= shared.refresh.age {
            shared.refresh();
        }
        // Even with little traffic, a withdrawn key stops working after twice the refresh age. The
        // exception is an issuer outage, during which requests use the cached keys without waiting.
        let is_unavailable = cached
            .failed_at
            .is_some_and(|at| at.elapsed() < shared.refresh.age.max(MIN_UNAVAILABLE_TIME));
        Ok(match cached.keys.find(kid, algorithm) {
            Some(key) if age < 2 * shared.refresh.age || is_unavailable => Some(key.clone()),
            _ => None,
        })
    }

    /// Describes why the key set could not be fetched.
    pub(super) fn failure(&self) -> String {
        let error = self.0.last_fetch.lock().error.clone();
        error.unwrap_or_else(|| format!("no response within {TIMEOUT:?}"))
    }

    /// Whether a fetch is running or can start now.
    pub(super) fn may_fetch(&self) -> bool {
        let last_fetch = self.0.last_fetch.lock();
        last_fetch.is_running() || last_fetch.may_start(self.0.refresh)
    }

    /// Fetches the set again, unless the last fetch was too recent, and finds the key.
    pub(super) async fn fetch_key(
        &self,
        kid: Option<&str>,
        algorithm: Algorithm,
    ) -> Result<Arc<Key>, VerifyError> {
        let shared = &self.0;
        let requested_at = Instant::now();
        if let Some(mut fetch_completed) = shared.fetch() {
            // On timeout, fall back to the cached set.
            let _ = tokio::time::timeout(TIMEOUT, fetch_completed.changed()).await;
        }
        // While the issuer is unavailable, the old keys stay in use.
        let cached = shared.cached.load();
        let cached = cached.as_ref().ok_or(VerifyError::Unavailable)?;
        match cached.keys.find(kid, algorithm) {
            Some(key) => Ok(key.clone()),
            None if shared.refresh.min_interval.is_zero() && cached.fetched_at < requested_at => {
                Err(VerifyError::Unavailable)
            }
            None => Err(InvalidToken::Key.into()),
        }
    }
}

impl Drop for RemoteKeySet {
    fn drop(&mut self) {
        if let Some(task) = self.0.last_fetch.lock().task.take() {
            task.abort();
        }
    }
}

impl KeySetState {
    fn report_outage(&self, error: Option<&str>) {
        let Some(flag) = self.outage.get() else {
            return;
        };
        let Some(error) = error else {
            return flag.clear();
        };
        let condition = Condition::warning("jwks_unavailable", "a JWT key set cannot be fetched");
        flag.raise_for(
            OUTAGE_REPORT_TIME,
            condition.with_detail(format!("{}: {error}", self.log_url)),
        );
    }

    /// Starts a fetch in the background. If another request holds the lock, that request starts it.
    fn refresh(self: &Arc<Self>) {
        if let Some(mut last_fetch) = self.last_fetch.try_lock() {
            drop(self.start_fetch(&mut last_fetch));
        }
    }

    /// Starts a fetch unless one is running. Returns `None` if the last one was too recent.
    fn fetch(self: &Arc<Self>) -> Option<watch::Receiver<()>> {
        self.start_fetch(&mut self.last_fetch.lock())
    }

    /// Spawns the fetch as a separate task, because the request that started it may be cancelled
    /// while others wait.
    fn start_fetch(self: &Arc<Self>, last_fetch: &mut LastFetch) -> Option<watch::Receiver<()>> {
        if last_fetch.is_running() {
            return Some(self.fetch_completed.subscribe());
        }
        if !last_fetch.may_start(self.refresh) {
            return None;
        }
        let receiver = self.fetch_completed.subscribe();
        last_fetch.started_at = Some(Instant::now());
        let shared = self.clone();
        let task = tokio::spawn(async move {
            let namespace = shared.namespace.get().map(String::as_str);
            let jwks_uri = &*shared.log_url;
            let downloaded = shared.download().await;
            shared.last_fetch.lock().error = downloaded.as_ref().err().cloned();
            shared.report_outage(match &downloaded {
                Ok((_, keys)) if keys.len() == 0 => Some(NO_USABLE_KEY),
                Ok(_) => None,
                Err(error) => Some(error),
            });
            match downloaded {
                Ok((document, keys)) => {
                    match keys.len() {
                        0 => tracing::warn!(namespace, jwks_uri, "{NO_USABLE_KEY}"),
                        keys => tracing::debug!(namespace, jwks_uri, keys, "fetched a key set"),
                    }
                    let cached = CachedSet {
                        keys,
                        document,
                        fetched_at: Instant::now(),
                        failed_at: None,
                    };
                    shared.cached.store(Some(Arc::new(cached)));
                }
                Err(error) => {
                    tracing::warn!(namespace, jwks_uri, error, "a key set cannot be fetched");
                    let old = shared.cached.load_full();
                    if let Some(mut cached) = old.map(Arc::unwrap_or_clone) {
                        cached.failed_at = Some(Instant::now());
                        shared.cached.store(Some(Arc::new(cached)));
                    }
                }
            }
            // Notify while holding the lock, so that no request that saw the running task misses
            // the notification.
            let mut last_fetch = shared.last_fetch.lock();
            last_fetch.task = None;
            shared.fetch_completed.send_replace(());
        });
        last_fetch.task = Some(task.abort_handle());
        Some(receiver)
    }

    async fn download(&self) -> Result<(Bytes, Arc<KeySet>), String> {
        let mut request = Request::get(self.url.clone())
            .header(header::ACCEPT, "application/jwk-set+json, application/json")
            .body(Bytes::new())
            .map_err(|error| error.to_string())?;
        request.headers_mut().extend(self.headers.clone());
        let response = self.client.send(request).await;
        let (head, body) = response.map_err(|error| error.to_string())?.into_parts();
        if head.status != StatusCode::OK {
            return Err(format!("status {}", head.status));
        }
        let body = decompress(&head.headers, body)?;
        let keys = match &*self.cached.load() {
            Some(cached) if cached.document == body => cached.keys.clone(),
            _ => Arc::new(KeySet::parse(&body, &self.algorithms)?),
        };
        Ok((body, keys))
    }
}

/// Decompresses a key set. Object stores serve files as uploaded, regardless of `Accept-Encoding`.
fn decompress(headers: &HeaderMap, body: Bytes) -> Result<Bytes, String> {
    let Some(coding) = headers.get(header::CONTENT_ENCODING) else {
        return Ok(body);
    };
    let decoder: &mut dyn Read = match &*coding.as_bytes().to_ascii_lowercase() {
        b"" | b"identity" => return Ok(body.clone()),
        b"gzip" | b"x-gzip" => &mut MultiGzDecoder::new(&*body),
        b"deflate" => &mut ZlibDecoder::new(&*body),
        _ => return Err(format!("unsupported Content-Encoding {coding:?}")),
    };
    let mut document = Vec::new();
    match decoder.take(MAX_SIZE as u64 + 1).read_to_end(&mut document) {
        Ok(..=MAX_SIZE) => Ok(document.into()),
        Ok(_) => Err(format!(
            "the response is larger than {} KiB",
            MAX_SIZE / 1024
        )),
        Err(error) => Err(format!("the response cannot be decompressed: {error}")),
    }
}
