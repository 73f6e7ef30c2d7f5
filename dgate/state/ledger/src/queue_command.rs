//! The commands that add messages to queues, and that record the outcomes of a batch.

use serde::{Deserialize, Serialize};

/// What an entry does with the queues of one namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueCommand {
    /// Adds messages, together with the entry's operations. The entry's preconditions apply only to
    /// the operations.
    Send {
        namespace: String,
        messages: Vec<SentMessage>,
    },
    /// Finishes an attempt for each message, unless the message has changed since it was read.
    Settle {
        namespace: String,
        queue: String,
        attempts: Vec<Attempt>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SentMessage {
    pub queue: String,
    pub id: String,
    /// The body as JSON. It stays a string, so that an entry can be read however deep the body is.
    pub data: String,
    pub delay_ms: u64,
}

/// One delivery of a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attempt {
    pub id: String,
    /// The changeset that had last written the message when it was read.
    pub revision: u64,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Acknowledged,
    Retried {
        error: String,
        delay_ms: u64,
    },
    /// The last retry has failed.
    Exhausted {
        error: String,
        dead_letter_queue: Option<String>,
    },
}
