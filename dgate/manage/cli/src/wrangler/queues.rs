//! Translates wrangler's `queues`: producers become bindings, and consumers become the module's
//! `consumes`. Omitted settings get Cloudflare's defaults where DGate's differ.

use super::names;
use dgate_model::resource::queue::MAX_BATCH_MESSAGES;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value as Json, json};

const DEFAULT_BATCH_TIMEOUT_SECONDS: f64 = 5.0;
const DEFAULT_RETRIES: u32 = 3;

/// The largest value of a consumer's `max_concurrency`. Cloudflare allows more.
const MAX_CONCURRENCY: u32 = 64;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Queues {
    producers: Vec<Producer>,
    consumers: Vec<Consumer>,
}

#[derive(Deserialize, JsonSchema)]
struct Producer {
    binding: String,
    queue: String,
    /// In seconds.
    delivery_delay: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
struct Consumer {
    queue: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    #[schemars(range(min = 1, max = MAX_BATCH_MESSAGES))]
    max_batch_size: Option<u32>,
    /// In seconds.
    #[schemars(range(min = 0, max = 60))]
    max_batch_timeout: Option<f64>,
    max_retries: Option<u32>,
    /// In seconds.
    retry_delay: Option<u32>,
    #[schemars(range(min = 1))]
    max_concurrency: Option<u32>,
    dead_letter_queue: Option<String>,
}

impl Queues {
    /// Returns each producer's name in `env`, with its binding.
    pub(super) fn bindings(&self) -> impl Iterator<Item = (String, Json)> {
        self.producers.iter().map(|producer| {
            let mut binding = json!({"queue": names::queue(&producer.queue)});
            if let Some(seconds) = producer.delivery_delay {
                binding["delay"] = format!("{seconds}s").into();
            }
            (producer.binding.clone(), binding)
        })
    }

    /// Returns the collection of each queue that the file mentions, including dead-letter queues.
    pub(super) fn collection_names(&self) -> impl Iterator<Item = String> {
        let produced = self.producers.iter().map(|producer| &producer.queue);
        let consumed = self.consumers.iter().flat_map(|consumer| {
            std::iter::once(&consumer.queue).chain(&consumer.dead_letter_queue)
        });
        produced.chain(consumed).map(|name| names::queue(name))
    }

    /// Returns the position of the first consumer that is not a Worker.
    pub(super) fn pull_consumer(&self) -> Option<usize> {
        let mut kinds = self.consumers.iter().map(|consumer| &consumer.kind);
        kinds.position(|kind| kind.as_ref().is_some_and(|kind| kind != "worker"))
    }

    /// Returns the module's `consumes`.
    pub(super) fn consumes(&self) -> Vec<Json> {
        self.consumers.iter().map(Consumer::to_entry).collect()
    }
}

impl Consumer {
    fn to_entry(&self) -> Json {
        let timeout = self
            .max_batch_timeout
            .unwrap_or(DEFAULT_BATCH_TIMEOUT_SECONDS);
        let mut entry = json!({
            "queue": names::queue(&self.queue),
            "max_batch_timeout": format!("{timeout}s"),
            "max_retries": self.max_retries.unwrap_or(DEFAULT_RETRIES),
            "retry_delay": format!("{}s", self.retry_delay.unwrap_or(0)),
        });
        if let Some(size) = self.max_batch_size {
            entry["max_batch_size"] = size.into();
        }
        if let Some(batches) = self.max_concurrency {
            entry["max_concurrency"] = batches.min(MAX_CONCURRENCY).into();
        }
        if let Some(name) = &self.dead_letter_queue {
            entry["dead_letter_queue"] = names::queue(name).into();
        }
        entry
    }
}
