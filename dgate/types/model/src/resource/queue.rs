//! The settings of queues, which are collections whose documents are messages: a module's `consumes`
//! and bindings, and a message's `delivery`.

use super::is_default;
use super::timestamp::optional_time;
use crate::input::{NAME, TIME_FORMAT};
use dgate_core::units::Duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

/// The most messages in a batch, and in one send.
pub const MAX_BATCH_MESSAGES: usize = 100;

/// The most bytes of data in a batch, and in one send.
pub const MAX_BATCH_BYTES: usize = 4 << 20;

/// The longest delay of a message or a retry.
pub const MAX_DELAY: Duration = Duration::from_secs(366 * 24 * 3600);

const MAX_BATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Without `retry_delay`, the delay doubles from the first value to the second.
const FIRST_RETRY_DELAY: std::time::Duration = std::time::Duration::from_secs(1);
const LAST_RETRY_DELAY: std::time::Duration = std::time::Duration::from_secs(3600);

/// A queue whose messages a module's `queue` handler receives.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsumedQueue {
    /// A collection with `queue: true` in the same namespace. A queue has at most one consumer.
    #[schemars(regex(pattern = NAME))]
    pub queue: String,
    /// The maximum number of messages in a batch, which also holds at most 4MiB. Default 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100))]
    pub max_batch_size: Option<u32>,
    /// How long a message waits for its batch to fill, at most `60s`. Default `0s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_batch_timeout: Option<Duration>,
    /// How often a failed message is delivered again. Default 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_retries: Option<u32>,
    /// The delay before each retry. By default, the delay doubles from `1s` to `1h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_delay: Option<Duration>,
    /// The maximum number of batches that run concurrently. Default 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub max_concurrency: Option<u32>,
    /// The queue that receives a message after its last retry. By default, the message stays in its
    /// queue as a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = NAME))]
    pub dead_letter_queue: Option<String>,
}

impl ConsumedQueue {
    pub fn max_batch_size(&self) -> usize {
        self.max_batch_size.unwrap_or(10) as usize
    }

    pub fn max_batch_timeout(&self) -> std::time::Duration {
        self.max_batch_timeout
            .map(Duration::get)
            .unwrap_or_default()
    }

    pub fn max_retries(&self) -> u32 {
        self.max_retries.unwrap_or(10)
    }

    pub fn max_concurrency(&self) -> usize {
        self.max_concurrency.unwrap_or(8) as usize
    }

    /// Returns the delay after a failed attempt, which `earlier_attempts` have preceded.
    pub fn retry_delay(&self, earlier_attempts: u32) -> std::time::Duration {
        let doubled = FIRST_RETRY_DELAY.saturating_mul(2_u32.saturating_pow(earlier_attempts));
        self.retry_delay
            .map_or(doubled.min(LAST_RETRY_DELAY), Duration::get)
    }

    /// Returns the queues that must exist, each with the name of its field.
    pub fn queues(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let dead_letters = self.dead_letter_queue.as_deref();
        let dead_letters = dead_letters.map(|name| ("dead_letter_queue", name));
        [("queue", &*self.queue)].into_iter().chain(dead_letters)
    }

    /// Returns the fields whose values are too long, each with a message.
    pub(super) fn problems(&self) -> impl Iterator<Item = (&'static str, String)> {
        let durations = [
            (
                "max_batch_timeout",
                self.max_batch_timeout,
                MAX_BATCH_TIMEOUT,
            ),
            ("retry_delay", self.retry_delay, MAX_DELAY),
        ];
        durations
            .into_iter()
            .filter_map(|(field, value, longest)| Some((field, too_long(value?, longest)?)))
    }
}

/// A value of `env` that sends messages to a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueueBinding {
    pub queue: String,
    /// The delay of the messages that are sent without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<Duration>,
}

impl QueueBinding {
    /// Returns a message if the delay is too long.
    pub fn delay_problem(&self) -> Option<String> {
        too_long(self.delay?, MAX_DELAY)
    }
}

fn too_long(value: Duration, longest: Duration) -> Option<String> {
    (value > longest).then(|| format!("must be at most {longest}, found {value}"))
}

/// The delivery state of a message in a queue.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Delivery {
    /// When the next attempt may start. By default, immediately.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        serialize_with = "time::serde::rfc3339::option::serialize",
        deserialize_with = "optional_time"
    )]
    #[schemars(with = "Option<String>", extend("format" = TIME_FORMAT))]
    pub due: Option<OffsetDateTime>,
    /// The number of finished attempts.
    #[serde(default)]
    pub attempts: u32,
    /// Why the last attempt has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1000))]
    pub error: Option<String>,
    /// Whether the message is a dead letter, which is not delivered and does not expire.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dead: bool,
}

impl Delivery {
    /// The maximum length of `error` in characters.
    pub const MAX_ERROR: usize = 1000;
}

/// Whether a message waits for a consumer, for its time, or for an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MessageState {
    /// The message is due, or is being delivered.
    Ready,
    /// The message is due later.
    Delayed,
    /// The message has failed its last retry.
    Dead,
}

impl MessageState {
    pub fn from_delivery(delivery: Option<&Delivery>, now: OffsetDateTime) -> Self {
        match delivery {
            Some(Delivery { dead: true, .. }) => Self::Dead,
            Some(Delivery { due: Some(due), .. }) if *due > now => Self::Delayed,
            _ => Self::Ready,
        }
    }
}
