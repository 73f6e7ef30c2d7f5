//! Resources shared by all `openapi` instances on a node: compiled documents, and the concurrency
//! limit for validating large bodies.

use crate::api::Api;
use crate::config::FormatChecks;
use dgate_core::json_schema::CheckQueue;
use dgate_core::{Error, ErrorKind};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::{Arc, Weak};

pub(crate) struct NodeResources {
    /// The compiled documents that are in use, by digest. Requests never take this lock.
    apis: Mutex<HashMap<Vec<u8>, Weak<Api>>>,
    queue: CheckQueue,
}

impl NodeResources {
    pub(crate) fn new() -> Self {
        Self {
            apis: Mutex::default(),
            queue: CheckQueue::default(),
        }
    }

    /// Compiles a document, unless another instance already uses it.
    pub(crate) fn api(
        &self,
        json: &str,
        with_mocks: bool,
        formats: FormatChecks,
    ) -> Result<Arc<Api>, String> {
        let mut key = Sha256::digest(json).to_vec();
        key.extend([with_mocks.into(), formats as u8]);
        let mut apis = self.apis.lock();
        apis.retain(|_, api| api.strong_count() > 0);
        if let Some(api) = apis.get(&key).and_then(Weak::upgrade) {
            return Ok(api);
        }
        let api = Arc::new(Api::compile(json, with_mocks, formats)?);
        apis.insert(key, Arc::downgrade(&api));
        Ok(api)
    }

    /// Runs the check of a large body without blocking a worker.
    pub(crate) async fn offload(
        &self,
        body_bytes: usize,
        check: impl FnOnce() -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        self.queue
            .run(body_bytes, check)
            .await
            .map_err(|error| Error::new(ErrorKind::Internal).with_cause(error))?
    }
}
