//! Fetches the key set of an issuer: for the first token, when the set is old, and when a token has an unknown key id.
//! Clients choose the key ids in tokens, so there is one fetch at a time, with a minimum interval.

use super::algorithm::Algorithm;
use super::key::Key;
use super::rejection::{Refused, Rejected};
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

/// Maximum duration of a fetch, and of the time that a request waits for it.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time for which an issuer counts as unavailable after a failed fetch. It is longer than the next fetch.
const MIN_UNAVAILABLE_TIME: Duration = Duration::from_secs(10);
/// A set of a hundred RSA keys has 100 KiB.
const MAX_SIZE: usize = 512 * 1024;

/// Determines when a key set is fetched again.
#[derive(Clone, Copy, Debug)]
pub struct Refresh {
    /// The age at which the key set is refreshed in the background. At twice this age, requests
    /// wait for the refresh.
    pub age: Duration,
    /// The minimum interval between key set fetches, even when tokens have unknown key IDs.
    ///
    /// Use zero for tokens received directly from the issuer. A failed fetch for an unknown key
    /// then reports the issuer as unavailable.
    pub apart: Duration,
}

/// How long a failed fetch is reported. Only requests start fetches, so no later one may clear it.
const OUTAGE_REPORT_TIME: Duration = Duration::from_secs(300);

/// The key set at a URL. Dropping it cancels a running fetch.
pub(super) struct RemoteKeySet(Arc<Shared>);

struct Shared {
    client: Fetcher,
    url: Uri,
    headers: HeaderMap,
    /// The URL for the log, without the query, which may contain a secret.
    name: String,
    /// The namespace for the log.
    namespace: OnceLock<String>,
    outage: OnceLock<ConditionFlag>,
    algorithms: Vec<Algorithm>,
    refresh: Refresh,
    cached: ArcSwapOption<CachedSet>,
    last_fetch: Mutex<LastFetch>,
    /// Notifies waiting requests of the end of a fetch.
    ended: watch::Sender<()>,
}

#[derive(Clone)]
struct CachedSet {
    keys: Arc<KeySet>,
    /// The text of the set. If it is unchanged, the keys stay the same objects, and the verified signatures stay cached.
    text: Bytes,
    /// The time of the fetch.
    fetched_at: Instant,
    /// The time of the last failed fetch after that.
    failed_at: Option<Instant>,
}

#[derive(Default)]
struct LastFetch {
    began: Option<Instant>,
    task: Option<AbortHandle>,
    /// Why the last fetch that has ended has failed.
    error: Option<String>,
}

impl LastFetch {
    fn is_running(&self) -> bool {
        self.task.as_ref().is_some_and(|task| !task.is_finished())
    }

    fn may_begin(&self, refresh: Refresh) -> bool {
        self.began.is_none_or(|at| at.elapsed() >= refresh.apart)
    }
}

impl RemoteKeySet {
    /// The key set at a URL, which is not fetched yet.
    ///
    /// # Errors
    /// The URL is invalid.
    pub(super) fn new(
        url: &str,
        headers: HeaderMap,
        algorithms: Vec<Algorithm>,
        refresh: Refresh,
    ) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|_| "invalid URL".to_owned())?;
        let url = HttpUrl::try_from(&uri).map_err(|error| error.to_string())?;
        let client = Fetcher::new(TlsConfig::default(), TIMEOUT, MAX_SIZE);
        Ok(Self(Arc::new(Shared {
            client: client.map_err(|error| error.to_string())?,
            url: uri.clone(),
            headers,
            name: format!("{}{}", url.origin(), uri.path()),
            namespace: OnceLock::new(),
            outage: OnceLock::new(),
            algorithms,
            refresh,
            cached: ArcSwapOption::empty(),
            last_fetch: Mutex::default(),
            ended: watch::Sender::new(()),
        })))
    }

    pub(super) fn set_outage_flag(&self, flag: ConditionFlag) {
        self.0.outage.get_or_init(|| flag);
    }

    pub(super) fn set_namespace(&self, namespace: &str) {
        self.0.namespace.get_or_init(|| namespace.to_owned());
    }

    /// Finds the key for a token with this key id and algorithm. Returns `None` if the set has to be fetched first.
    pub(super) fn cached_key(
        &self,
        kid: Option<&str>,
        algorithm: Algorithm,
    ) -> Result<Option<Arc<Key>>, Refused> {
        let shared = &self.0;
        if !shared.algorithms.contains(&algorithm) {
            return Err(Rejected::Algorithm.into());
        }
        let cached = shared.cached.load();
        let Some(cached) = &*cached else {
            return Ok(None);
        };
        let age = cached.fetched_at.elapsed();
        if age >= shared.refresh.age {
            shared.refresh();
        }
        // A key that the issuer has removed is rejected after twice the refresh time, even with few requests. While the
        // issuer is unavailable, requests do not wait for it.
        let is_unavailable = cached
            .failed_at
            .is_some_and(|at| at.elapsed() < shared.refresh.age.max(MIN_UNAVAILABLE_TIME));
        Ok(match cached.keys.find(kid, algorithm) {
            Some(key) if age < 2 * shared.refresh.age || is_unavailable => Some(key.clone()),
            _ => None,
        })
    }

    /// Why there are no usable keys.
    pub(super) fn failure(&self) -> String {
        let error = self.0.last_fetch.lock().error.clone();
        error.unwrap_or_else(|| format!("no response within {TIMEOUT:?}"))
    }

    /// Whether a fetch is running or can start now.
    pub(super) fn may_fetch(&self) -> bool {
        let last_fetch = self.0.last_fetch.lock();
        last_fetch.is_running() || last_fetch.may_begin(self.0.refresh)
    }

    /// Fetches the set again, unless the last fetch was too recent, and finds the key.
    pub(super) async fn fetch_key(
        &self,
        kid: Option<&str>,
        algorithm: Algorithm,
    ) -> Result<Arc<Key>, Refused> {
        let shared = &self.0;
        let requested_at = Instant::now();
        if let Some(mut ended) = shared.fetch() {
            // After a timeout, the present set is used.
            let _ = tokio::time::timeout(TIMEOUT, ended.changed()).await;
        }
        // While the issuer is unavailable, the old keys stay in use.
        let cached = shared.cached.load();
        let cached = cached.as_ref().ok_or(Refused::Unavailable)?;
        match cached.keys.find(kid, algorithm) {
            Some(key) => Ok(key.clone()),
            None if shared.refresh.apart.is_zero() && cached.fetched_at < requested_at => {
                Err(Refused::Unavailable)
            }
            None => Err(Rejected::Key.into()),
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

impl Shared {
    fn report_outage(&self, error: Option<&String>) {
        let Some(flag) = self.outage.get() else {
            return;
        };
        let Some(error) = error else {
            return flag.clear();
        };
        let condition = Condition::warning("jwks_unavailable", "a JWT key set cannot be fetched");
        flag.raise_for(
            OUTAGE_REPORT_TIME,
            condition.with_detail(format!("{}: {error}", self.name)),
        );
    }

    /// Starts a fetch in the background. If another request holds the lock, that request starts it.
    fn refresh(self: &Arc<Self>) {
        if let Some(mut last_fetch) = self.last_fetch.try_lock() {
            drop(self.begin(&mut last_fetch));
        }
    }

    /// Starts a fetch unless one is running. Returns `None` if the last one was too recent.
    fn fetch(self: &Arc<Self>) -> Option<watch::Receiver<()>> {
        self.begin(&mut self.last_fetch.lock())
    }

    /// A fetch is a separate task, because the request that started it may be cancelled while others wait.
    fn begin(self: &Arc<Self>, last_fetch: &mut LastFetch) -> Option<watch::Receiver<()>> {
        if last_fetch.is_running() {
            return Some(self.ended.subscribe());
        }
        if !last_fetch.may_begin(self.refresh) {
            return None;
        }
        let receiver = self.ended.subscribe();
        last_fetch.began = Some(Instant::now());
        let shared = self.clone();
        let task = tokio::spawn(async move {
            let namespace = shared.namespace.get().map(String::as_str);
            let jwks_uri = &*shared.name;
            let downloaded = shared.download().await;
            shared.last_fetch.lock().error = downloaded.as_ref().err().cloned();
            shared.report_outage(downloaded.as_ref().err());
            match downloaded {
                Ok((text, keys)) => {
                    match keys.len() {
                        0 => tracing::warn!(
                            namespace,
                            jwks_uri,
                            "a key set has no key for signatures by the accepted algorithms"
                        ),
                        keys => tracing::debug!(namespace, jwks_uri, keys, "fetched a key set"),
                    }
                    let cached = CachedSet {
                        keys,
                        text,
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
            // Under the lock, because requests that saw the task wait for this notification.
            let mut last_fetch = shared.last_fetch.lock();
            last_fetch.task = None;
            shared.ended.send_replace(());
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
        let answer = self.client.send(request).await;
        let (head, body) = answer.map_err(|error| error.to_string())?.into_parts();
        if head.status != StatusCode::OK {
            return Err(format!("status {}", head.status));
        }
        let body = decompressed(&head.headers, body)?;
        let keys = match &*self.cached.load() {
            Some(cached) if cached.text == body => cached.keys.clone(),
            _ => Arc::new(KeySet::parse(&body, &self.algorithms)?),
        };
        Ok((body, keys))
    }
}

/// Decompresses a key set. Object stores send a file as it was uploaded, whatever the request accepts.
fn decompressed(headers: &HeaderMap, body: Bytes) -> Result<Bytes, String> {
    let Some(coding) = headers.get(header::CONTENT_ENCODING) else {
        return Ok(body);
    };
    let decoder: &mut dyn Read = match &*coding.as_bytes().to_ascii_lowercase() {
        b"" | b"identity" => return Ok(body.clone()),
        b"gzip" | b"x-gzip" => &mut MultiGzDecoder::new(&*body),
        b"deflate" => &mut ZlibDecoder::new(&*body),
        _ => return Err(format!("unsupported Content-Encoding {coding:?}")),
    };
    let mut text = Vec::new();
    match decoder.take(MAX_SIZE as u64 + 1).read_to_end(&mut text) {
        Ok(..=MAX_SIZE) => Ok(text.into()),
        Ok(_) => Err(format!("it is larger than {} KiB", MAX_SIZE / 1024)),
        Err(error) => Err(format!("it cannot be decompressed: {error}")),
    }
}
