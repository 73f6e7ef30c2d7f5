//! Converts `dgate/webhook-relay` between its two forms.
//!
//! | Form | Module | Collections | Source |
//! | --- | --- | --- | --- |
//! | today | `consumes` | the queue, and the duplicate markers | `webhook-relay.ts` |
//! | *scheduled*, from release 4.0 | `schedule` | no queue, and two more for dead letters and replay requests | `webhook-relay-4.0.ts` |
//!
//! Both forms work. Only the migration in `dgate-control` changes the form of a namespace, and all
//! other input is converted to the form that its namespace has.

use crate::input::Node;
use crate::resource::queue::Delivery;
use crate::resource::{Collection, Key, Kind, Module, Spec, State};
use crate::shipped::{self, RELAY, SCHEDULED_RELAY, ShippedPlugin};
use serde_json::{Map, Value as Json, json};
use time::{Duration, OffsetDateTime};

pub const QUEUE: &str = "webhook-relay-queue";
pub const DEAD_LETTERS: &str = shipped::RELAY_DEAD_LETTERS;
pub const STATE: &str = "webhook-relay-state";

/// The collections that only the scheduled form has.
pub const RETIRED: [&str; 2] = [DEAD_LETTERS, "webhook-relay-replay"];

/// The documents in [`STATE`] that only the scheduled form has.
pub const COUNTERS: [&str; 2] = ["backlog", "dead"];

/// An event that is due later than this was stored by a gateway whose clock was ahead.
const MAX_RETRY_DELAY: Duration = Duration::HOUR;

/// The default of both `MAX_BACKLOG` and `MAX_DEAD_LETTERS`.
const DEFAULT_CAPACITY: u64 = 10_000;

/// Returns the module if the resource is the shipped relay. A copy of its template is not.
pub fn module_in(spec: &Spec) -> Option<&Module> {
    match spec {
        Spec::Module(module) if module.package.as_deref() == Some(RELAY) => Some(module),
        _ => None,
    }
}

/// Returns the relays of a namespace. More than one cannot share a queue.
pub fn stored_in<'a>(state: &'a State, namespace: &'a str) -> impl Iterator<Item = &'a Module> {
    let modules = state.of_kind_in_namespace(Kind::Module, namespace);
    modules.filter_map(|(_, stored)| module_in(&stored.spec))
}

pub fn collection_key(namespace: &str, name: &str) -> Key {
    Key::new(Kind::Collection, namespace, name)
}

/// Returns the [`RETIRED`] collections as the scheduled form declares them.
pub fn retired_collections(namespace: &str) -> Vec<Spec> {
    let mut collections = SCHEDULED_RELAY.collections();
    collections.retain(is_named_as_retired);
    let specs = collections.into_iter().filter_map(|mut collection| {
        collection["namespace"] = namespace.into();
        Spec::stored(Kind::Collection, &Node::from_json(&collection)).ok()
    });
    specs.collect()
}

fn is_named_as_retired(collection: &Json) -> bool {
    RETIRED.iter().any(|name| collection["name"] == *name)
}

/// Whether a relay that is written to a namespace must have the scheduled form, because a member
/// may run release 4.0, or because the stored events still need the migration.
fn needs_schedule(state: &State, namespace: &str) -> bool {
    if !state.has_entry_positions() {
        return true;
    }
    if let Some(stored) = stored_in(state, namespace).next() {
        return stored.is_scheduled_relay();
    }
    let queue = collection_key(namespace, QUEUE);
    let dead_letters = collection_key(namespace, DEAD_LETTERS);
    state.get(&dead_letters).is_some()
        || state.get(&queue).is_some() && state.queue(&queue).is_none()
}

/// Gives a relay the form that its namespace has. Other resources stay unchanged.
pub fn conform_module(spec: &mut Spec, state: &State) {
    let Some(module) = module_in(spec) else {
        return;
    };
    if !needs_schedule(state, &module.namespace) {
        return to_consumer(spec);
    }
    let declared = declared_fields();
    let scheduled = SCHEDULED_RELAY.module();
    edit(spec, |module| {
        // A `consumes` that a user has written stays, and is rejected if it cannot work yet.
        if module.get("consumes") != declared.get("consumes") {
            return;
        }
        module.remove("consumes");
        for field in ["schedule", "overlap"] {
            module.entry(field).or_insert(scheduled[field].clone());
        }
        if let Some(permissions) = module.get_mut("permissions")
            && permissions["state"] == declared["permissions"]["state"]
        {
            permissions["state"] = scheduled["permissions"]["state"].clone();
        }
    });
}

/// Gives a relay today's form, in which `max_retries` replaces `MAX_ATTEMPTS`.
pub fn to_consumer(spec: &mut Spec) {
    let was_scheduled = module_in(spec).is_some_and(Module::is_scheduled_relay);
    edit(spec, |module| {
        module.remove("schedule");
        module.remove("overlap");
        if was_scheduled {
            module.insert("consumes".to_owned(), declared_fields()["consumes"].take());
        }
        let permissions = module.get_mut("permissions");
        if let Some(Json::Array(names)) = permissions.and_then(|all| all.get_mut("state")) {
            names.retain(|name| !RETIRED.iter().any(|retired| name == retired));
        }
        let attempts = module.get("env").and_then(|env| count(env, "MAX_ATTEMPTS"));
        if let Some(attempts) = attempts.and_then(|attempts| u32::try_from(attempts).ok())
            && let Some(consumed) = module.get_mut("consumes").and_then(|all| all.get_mut(0))
        {
            consumed["max_retries"] = (attempts - 1).into();
            if let Some(Json::Object(env)) = module.get_mut("env") {
                env.remove("MAX_ATTEMPTS");
            }
        }
    });
}

/// Gives the collection [`QUEUE`] the form of its `relay`. Other resources stay unchanged.
pub fn conform_queue(spec: &mut Spec, relay: &Module, state: &State, lacks_storage: bool) {
    let key = spec.key();
    if key != collection_key(&relay.namespace, QUEUE) {
        return;
    }
    // A migration of many events marks the queue before it changes the module.
    if !relay.is_scheduled_relay() || state.queue(&key).is_some() {
        return to_queue(spec, relay, lacks_storage);
    }
    edit(spec, |collection| {
        if !collection.contains_key("max_messages") && !collection.contains_key("durable") {
            collection.remove("queue");
        }
    });
}

/// Makes a collection the queue of `relay`, with room for the events that its `env` allows.
pub fn to_queue(spec: &mut Spec, relay: &Module, lacks_storage: bool) {
    let env = json!(relay.env);
    let limits = ["MAX_BACKLOG", "MAX_DEAD_LETTERS"];
    let [backlog, dead_letters] = limits.map(|name| count(&env, name).unwrap_or(DEFAULT_CAPACITY));
    let capacity = backlog.saturating_add(dead_letters);
    edit(spec, |collection| {
        collection.insert("queue".to_owned(), true.into());
        collection.remove("on_restore");
        if lacks_storage {
            collection.entry("durable").or_insert(false.into());
        }
        if capacity > Collection::DEFAULT_MAX_MESSAGES {
            collection.entry("max_messages").or_insert(capacity.into());
        }
    });
}

/// Gives a resource the form of the stored relay, so that it can be compared with its stored version.
pub fn conform_to_stored(spec: &mut Spec, state: &State) {
    conform_module(spec, state);
    let key = spec.key();
    if key.kind == Kind::Collection
        && key.name == QUEUE
        && let Some(relay) = stored_in(state, &key.namespace).next()
    {
        let lacks_storage = state
            .queue(&key)
            .is_some_and(|queue| !queue.needs_storage());
        conform_queue(spec, relay, state, lacks_storage);
    }
}

/// Whether a key names a collection that the relay of its namespace no longer needs.
pub fn is_retired(key: &Key, state: &State) -> bool {
    key.kind == Kind::Collection
        && RETIRED.contains(&&*key.name)
        && stored_in(state, &key.namespace).any(|relay| !relay.is_scheduled_relay())
}

/// What an event of the scheduled form becomes in the queue.
pub struct Message {
    pub id: String,
    pub delivery: Delivery,
}

impl Message {
    /// Returns `None` if the document needs no conversion, like an event before its first attempt.
    pub fn from_event(
        collection: &str,
        id: &str,
        event: &Json,
        now: OffsetDateTime,
    ) -> Option<Self> {
        let attempts = event["attempts"].as_u64().unwrap_or(0);
        let error = event["lastError"].as_str();
        let mut delivery = Delivery {
            attempts: u32::try_from(attempts).unwrap_or(u32::MAX),
            error: error.map(|error| error.chars().take(Delivery::MAX_ERROR).collect()),
            ..Delivery::default()
        };
        if collection == DEAD_LETTERS {
            delivery.dead = true;
            // The time distinguishes the dead letters that have had one ID. A scheduled relay that
            // is still running skips an ID that does not start with a number.
            let received_at = event["receivedAt"].as_u64().unwrap_or(0);
            let id = format!("dead-{received_at}-{id}");
            return Some(Self { id, delivery });
        }
        if collection != QUEUE || attempts == 0 {
            return None;
        }
        // The ID starts with the due time, as a Unix timestamp in milliseconds.
        let (millis, _) = id.split_once('-')?;
        let due =
            OffsetDateTime::UNIX_EPOCH.checked_add(Duration::milliseconds(millis.parse().ok()?));
        delivery.due = due.filter(|due| *due - now <= MAX_RETRY_DELAY);
        let id = id.to_owned();
        Some(Self { id, delivery })
    }
}

/// The module of today's manifest.
fn declared_fields() -> Json {
    shipped::find(RELAY).map_or(Json::Null, ShippedPlugin::module)
}

/// Reads a positive integer from a module's `env`.
fn count(env: &Json, name: &str) -> Option<u64> {
    let number = match &env[name] {
        Json::String(text) => text.trim().parse().ok(),
        other => other["json"].as_u64(),
    };
    number.filter(|number| *number > 0)
}

/// Edits a resource as JSON, which preserves the notation of its other fields.
fn edit(spec: &mut Spec, change: impl FnOnce(&mut Map<String, Json>)) {
    let mut json = spec.to_replicated_json();
    if let Json::Object(fields) = &mut json {
        change(fields);
    }
    if let Ok(edited) = Spec::stored(spec.key().kind, &Node::from_json(&json)) {
        *spec = edited;
    }
}
