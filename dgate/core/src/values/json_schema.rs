//! Checks values against user-supplied JSON Schemas.
//!
//! ```
//! use dgate_core::json_schema::{CompiledSchema, Instance, SchemaOptions};
//! # fn main() -> Result<(), dgate_core::BoxError> {
//! let schema = serde_json::json!({"properties": {"count": {"minimum": 1}}});
//! let schema = CompiledSchema::new(&schema, SchemaOptions::default())?;
//! let errors = schema.errors(&Instance::parse(br#"{"count": 0}"#)?);
//! assert_eq!(errors[0].pointer, "/count");
//! assert_eq!(errors[0].message, "value is less than the minimum of 1");
//! # Ok(()) }
//! ```

pub use dgate_schema::{
    CompiledSchema, GuardedValidator, Instance, InvalidJson, InvalidSchema, SchemaError,
    SchemaErrorKind, SchemaOptions, are_items_unique, compile, recursion_problem,
    unchecked_formats,
};

use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::task::JoinError;

/// The total size of the bodies that are checked concurrently.
const MAX_CONCURRENT_BYTES: u32 = 32 << 20;
const MAX_THREADS: u32 = 4;

/// Checks large bodies on other threads, so that they do not block a worker. A check needs several
/// times the memory of its body, so at most four bodies with a total of 32 MiB are checked
/// concurrently. A larger body is checked alone. Clones share the limit.
#[derive(Clone, Debug)]
pub struct CheckQueue {
    bytes: Arc<Semaphore>,
}

impl CheckQueue {
    /// Up to this size, checking a body takes about as long as passing it to another thread.
    pub const MAX_INLINE_BYTES: usize = 16 << 10;

    /// Waits until there is room for a body of this size, and then runs its check.
    ///
    /// # Errors
    /// Fails if the check panics, or if the runtime shuts down.
    pub async fn run<T: Send + 'static>(
        &self,
        body_bytes: usize,
        check: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let share = u32::try_from(body_bytes).unwrap_or(u32::MAX);
        let share = share.clamp(MAX_CONCURRENT_BYTES / MAX_THREADS, MAX_CONCURRENT_BYTES);
        let permit = self.bytes.clone().acquire_many_owned(share).await;
        let task = tokio::task::spawn_blocking(move || {
            // The check continues if the request is cancelled, so the thread holds the permit.
            let _permit = permit;
            check()
        });
        task.await
    }
}

impl Default for CheckQueue {
    fn default() -> Self {
        Self {
            bytes: Arc::new(Semaphore::new(MAX_CONCURRENT_BYTES as usize)),
        }
    }
}
