//! The read-only `backlog` field, which reads add to a queue's collection. It is not stored, so it
//! affects no ETag, diff or export.

use dgate_control::{Ledger, LedgerError, clock};
use dgate_model::resource::Key;
use serde_json::{Value, json};

/// Returns the field's value. Blocks while the queue is read for the first time.
pub(super) fn read(ledger: &Ledger, queue: &Key) -> Result<Value, LedgerError> {
    let now = clock::now();
    let backlog = ledger.backlog(queue, now)?;
    Ok(json!({
        "ready": backlog.ready,
        "delayed": backlog.delayed,
        "dead": backlog.dead,
        "age_seconds": backlog.age(now).as_secs_f64(),
    }))
}
