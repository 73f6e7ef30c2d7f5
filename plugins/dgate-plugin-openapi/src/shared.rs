//! Resources shared by all `openapi` instances on a node: compiled documents, and the concurrency
//! limit for validating large bodies.

use crate::api::Api;
use dgate_core::{Error, ErrorKind};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

/// Limits concurrent validations, because parsed JSON uses many times the memory of its source.
const MAX_PARALLEL_CHECKS: usize = 4;

pub(crate) struct NodeResources {
    /// The compiled documents that are in use, by digest. Requests never take this lock.
    apis: Mutex<HashMap<Vec<u8>, Weak<Api>>>,
    threads: Arc<Semaphore>,
}

impl NodeResources {
    pub(crate) fn new() -> Self {
        Self {
            apis: Mutex::default(),
            threads: Arc::new(Semaphore::new(MAX_PARALLEL_CHECKS)),
        }
    }

    /// Compiles a document, unless another instance already uses it.
    pub(crate) fn api(&self, json: &str, with_mocks: bool) -> Result<Arc<Api>, String> {
        let mut key = Sha256::digest(json).to_vec();
        key.push(with_mocks.into());
        let mut apis = self.apis.lock();
        apis.retain(|_, api| api.strong_count() > 0);
        if let Some(api) = apis.get(&key).and_then(Weak::upgrade) {
            return Ok(api);
        }
        let api = Arc::new(Api::compile(json, with_mocks)?);
        apis.insert(key, Arc::downgrade(&api));
        Ok(api)
    }

    /// Runs the check of a large body without blocking a worker.
    pub(crate) async fn offload(
        &self,
        check: impl FnOnce() -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let permit = self.threads.clone().acquire_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            check()
        });
        task.await
            .map_err(|error| Error::new(ErrorKind::Internal).with_cause(error))?
    }
}
