//! Cluster-wide cache purging. Each purge is replicated as a plugin record, which every node
//! applies to all of its cache instances.

use crate::selection::Selection;
use crate::store::Store;
use bytes::Bytes;
use dgate_core::exchange::random_id;
use dgate_core::plugin::{RecordEvent, Records, Subscription};
use dgate_core::{BoxError, Error, ErrorKind, Setup};
use http::{Method, Request, header};
use parking_lot::Mutex;
use serde::Deserialize;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long a purge record is retained. A node that catches up later clears its entire cache.
const RECORD_TTL: Duration = Duration::from_secs(3600);
/// Maximum number of queued purges from other nodes. Overflow clears the entire cache.
const MAX_QUEUED_PURGES: usize = 4096;

/// The registry of this node's cache instances. It is never locked on the request path.
pub(crate) struct Caches {
    stores: Arc<Stores>,
    records: Records,
    /// The ID prefix of purges that originate on this node, which are applied immediately.
    id_prefix: String,
    _subscription: Subscription,
}

#[derive(Default)]
struct Stores(Mutex<Vec<Weak<Store>>>);

impl Stores {
    fn alive(&self) -> Vec<Arc<Store>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }

    fn purge(&self, selection: &Selection) -> usize {
        self.alive()
            .iter()
            .map(|store| store.purge(selection))
            .sum()
    }

    fn count(&self, selection: &Selection) -> usize {
        self.alive()
            .iter()
            .map(|store| store.count(selection))
            .sum()
    }
}

fn unique_id() -> String {
    random_id().to_str().unwrap_or_default().to_owned()
}

impl Caches {
    /// Adds the store of an instance, and serves `POST /purge` and its dry run `POST /count` of the
    /// plugin's Admin API.
    pub(crate) fn register(store: &Arc<Store>, setup: &Setup) -> Result<Arc<Self>, BoxError> {
        let caches = setup.shared(|| Self::new(setup.records()))?;
        let mut stores = caches.stores.0.lock();
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(store));
        drop(stores);
        let for_admin = caches.clone();
        setup.admin(move |req| for_admin.clone().serve(req));
        Ok(caches)
    }

    fn new(records: Records) -> Result<Self, BoxError> {
        let stores = Arc::<Stores>::default();
        let id_prefix = unique_id();
        let thread_stores = stores.clone();
        let local_prefix = id_prefix.clone();
        // The event callback blocks configuration changes, so a separate thread scans the stores.
        // The thread exits when the subscription is dropped.
        let (sender, selections) = sync_channel(MAX_QUEUED_PURGES);
        let has_overflowed = Arc::new(AtomicBool::new(false));
        let has_seen_first_event = AtomicBool::new(false);
        let thread_has_overflowed = has_overflowed.clone();
        std::thread::Builder::new()
            .name("dgate-purge".to_owned())
            .spawn(move || {
                for selection in selections {
                    if thread_has_overflowed.swap(false, SeqCst) {
                        thread_stores.purge(&Selection::default());
                    } else {
                        thread_stores.purge(&selection);
                    }
                }
            })?;
        let subscription = records.watch(move |event| {
            // The first event contains purges from before the subscription.
            if !has_seen_first_event.swap(true, SeqCst) {
                return;
            }
            let selection = match event {
                RecordEvent::Put(record) if record.id.starts_with(&local_prefix) => return,
                RecordEvent::Put(record) => {
                    Selection::deserialize(&record.data).unwrap_or_default()
                }
                // This node may have missed a purge.
                _ => Selection::default(),
            };
            if sender.try_send(selection).is_err() {
                has_overflowed.store(true, SeqCst);
            }
        })?;
        Ok(Self {
            stores,
            records,
            id_prefix,
            _subscription: subscription,
        })
    }

    async fn serve(
        self: Arc<Self>,
        req: Request<Bytes>,
    ) -> Result<([(header::HeaderName, &'static str); 1], String), BoxError> {
        let dry_run = match (req.method(), req.uri().path()) {
            (&Method::POST, "/purge") => false,
            (&Method::POST, "/count") => true,
            _ => return Err(Error::new(ErrorKind::NoRoute).into()),
        };
        let selection: Selection = serde_json::from_slice(req.body())?;
        selection.check()?;
        // Purge this node first, so that it is purged even without a quorum.
        let stores = self.stores.clone();
        let local_selection = selection.clone();
        let work = if dry_run {
            Stores::count
        } else {
            Stores::purge
        };
        let purged = tokio::task::spawn_blocking(move || work(&stores, &local_selection)).await?;
        if !dry_run {
            let id = format!("{}-{}", self.id_prefix, unique_id());
            self.records.put(&id, selection, Some(RECORD_TTL)).await?;
        }
        Ok((
            [(header::CONTENT_TYPE, "application/json")],
            serde_json::json!({ "purged": purged }).to_string(),
        ))
    }
}
