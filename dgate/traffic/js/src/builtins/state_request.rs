//! Parses and executes the methods of a collection. `dgate/state`, KV bindings and `dgate/test`
//! share this code, so an option means the same in all of them.

use crate::engine::operation::{IntoObject, OperationError, Outcome};
use crate::engine::store::{
    DocumentPath, DocumentStore, DocumentWrite, NewMessage, Precondition, Query, StateFailure,
    StateRecord, StoreError, check_id, read_delay, read_increment,
};
use crate::engine::text::{JsonText, Text};
use dgate_model::resource::Increment;
use dgate_model::resource::queue::{MAX_BATCH_BYTES, MAX_BATCH_MESSAGES};
use rquickjs::{Coerced, Ctx, Exception, FromJs, Object, Result, Value};
use serde_json::{Value as Json, json};
use std::time::Duration;

const DEFAULT_PAGE_SIZE: usize = 100;
const MAX_PAGE_SIZE: usize = 1000;
const MAX_DOCUMENT_BYTES: usize = 1024 * 1024;
const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;

/// One call of a collection's method.
pub(crate) struct StateRequest {
    action: Action,
    id: String,
    /// The messages that commit together with the action.
    messages: Vec<NewMessage>,
    is_consistent: bool,
    returns_revision: bool,
}

enum Action {
    Get,
    Put {
        data: String,
        condition: Precondition,
        ttl: Option<Duration>,
    },
    Increment(Increment),
    Delete(Precondition),
    List(Query),
    /// Lists only keys, because the values could exhaust the engine's memory.
    Keys(Query),
    Send,
    Metrics,
}

impl StateRequest {
    /// Reads `{method, id, json, options, send}`, where `json` is the document or the increment.
    pub(crate) fn parse(request: &Object<'_>) -> Result<Self> {
        let ctx = request.ctx();
        let method: String = request.get("method")?;
        let mut options = OptionReader {
            object: request.get::<_, Value>("options")?.into_object(),
            known_names: Vec::new(),
        };
        let action = match &*method {
            "get" => Action::Get,
            "put" => Action::Put {
                data: request.get::<_, JsonText>("json")?.0,
                condition: options.precondition()?,
                ttl: super::cache::duration(ctx, options.get("ttl")?)?,
            },
            // The Admin API shares these options.
            "increment" => {
                let JsonText(json) = request.get("json")?;
                let increment = read_increment(&serde_json::from_str(&json).unwrap_or_default());
                Action::Increment(increment.map_err(|error| throw(ctx, error.into()))?)
            }
            "delete" => Action::Delete(options.precondition()?),
            "list" => Action::List(options.query()?),
            "keys" => Action::Keys(options.query()?),
            "send" => Action::Send,
            "metrics" => Action::Metrics,
            _ => return Err(Exception::throw_type(ctx, "unknown collection method")),
        };
        let send: Option<Vec<Object<'_>>> = request.get("send")?;
        if request.contains_key("send")? {
            options.known_names.push("send");
        }
        let id: Option<Text> = request.get("id")?;
        let parsed = Self {
            id: id.map(|id| id.0).unwrap_or_default(),
            messages: read_messages(ctx, &send.unwrap_or_default())?,
            is_consistent: options.flag("consistent")?,
            returns_revision: !matches!(action, Action::Delete(_)) && options.flag("revision")?,
            action,
        };
        options.reject_unknown(&method)?;
        Ok(parsed)
    }

    pub(crate) fn is_write(&self) -> bool {
        !matches!(
            self.action,
            Action::Get | Action::List(_) | Action::Keys(_) | Action::Metrics
        )
    }

    /// Whether a queue's binding is enough to allow this request.
    pub(crate) fn is_for_producer(&self) -> bool {
        matches!(self.action, Action::Send | Action::Metrics)
    }

    /// The queues that get messages.
    pub(crate) fn queues_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.messages.iter_mut().map(|message| &mut message.queue)
    }

    /// Returns whether this is a consistent read, for which the node must first catch up with the
    /// cluster. Writes are always consistent.
    pub(crate) fn needs_catch_up(&self) -> bool {
        self.is_consistent && !self.is_write()
    }

    /// Executes the request. The caller has checked the permissions.
    pub(crate) async fn execute(
        self,
        store: &dyn DocumentStore,
        namespace: &str,
        collection: &str,
    ) -> std::result::Result<Json, StateFailure> {
        let path = DocumentPath::new(namespace, collection, &self.id);
        let returns_revision = self.returns_revision;
        let to_json = |record| document_json(record, returns_revision);
        Ok(match self.action {
            Action::Get => store.read(path).await?.map_or(Json::Null, to_json),
            Action::Put {
                data,
                condition,
                ttl,
            } => {
                check_size(&data)?;
                check_id(path.id)?;
                if self.messages.is_empty() {
                    return Ok(to_json(store.write(path, data, condition, ttl).await?));
                }
                let data = Some(data);
                let write = DocumentWrite {
                    path,
                    data,
                    condition,
                    ttl,
                };
                let written = store.send(namespace, self.messages, Some(write)).await?;
                written.map_or(Json::Null, to_json)
            }
            Action::Increment(increment) => {
                check_id(path.id)?;
                store.add(path, &increment).await?.into()
            }
            Action::Delete(condition) if self.messages.is_empty() => {
                store.remove(path, condition).await?;
                Json::Null
            }
            Action::Delete(condition) => {
                let write = DocumentWrite {
                    path,
                    data: None,
                    condition,
                    ttl: None,
                };
                store.send(namespace, self.messages, Some(write)).await?;
                Json::Null
            }
            Action::Send => {
                store.send(namespace, self.messages, None).await?;
                // The messages are stored, so the call must not fail any more.
                json!(
                    store
                        .queue_metrics(namespace, collection)
                        .await
                        .unwrap_or_default()
                )
            }
            Action::Metrics => json!(store.queue_metrics(namespace, collection).await?),
            Action::List(query) => {
                let page = store.page(namespace, collection, query).await?;
                let items: Vec<_> = page.items.into_iter().map(to_json).collect();
                json!({"items": items, "next": page.next})
            }
            Action::Keys(query) => {
                let page = store.page(namespace, collection, query).await?;
                let items: Vec<_> = page.items.iter().map(key_json).collect();
                json!({"items": items, "next": page.next})
            }
        })
    }
}

fn check_size(data: &str) -> std::result::Result<(), StoreError> {
    let size = data.len();
    if size > MAX_DOCUMENT_BYTES {
        let message = format!("data has {size} bytes, more than {MAX_DOCUMENT_BYTES}");
        return Err(StoreError::new("too_large", message));
    }
    Ok(())
}

/// Reads the messages that `queues/producer.ts` has encoded.
fn read_messages<'js>(ctx: &Ctx<'js>, encoded: &[Object<'js>]) -> Result<Vec<NewMessage>> {
    let fail = |error: StoreError| throw(ctx, error.into());
    let mut messages = Vec::new();
    let mut bytes = 0;
    for message in encoded {
        let JsonText(data) = message.get("json")?;
        check_size(&data).map_err(fail)?;
        bytes += data.len();
        if bytes > MAX_BATCH_BYTES || messages.len() == MAX_BATCH_MESSAGES {
            let mebibytes = MAX_BATCH_BYTES >> 20;
            let message = format!(
                "one call sends at most {MAX_BATCH_MESSAGES} messages and {mebibytes} MiB: split it"
            );
            return Err(fail(StoreError::new("too_large", message)));
        }
        let Text(queue) = message.get("queue")?;
        let seconds = message.get::<_, Value<'js>>("delaySeconds")?.as_number();
        let delay = read_delay(seconds).map_err(fail)?;
        messages.push(NewMessage { queue, data, delay });
    }
    Ok(messages)
}

fn document_json(record: StateRecord, with_revision: bool) -> Json {
    let mut json = json!({"id": record.id, "version": record.version});
    json["data"] = record.data.into();
    if with_revision {
        json["revision"] = record.revision.into();
    }
    json
}

/// A key with its KV metadata. `workers/kv.ts` describes the format.
fn key_json(record: &StateRecord) -> Json {
    #[derive(serde::Deserialize)]
    struct KvEnvelope {
        #[serde(rename = "$kv")]
        about: serde_json::Map<String, Json>,
    }
    let envelope = if record.data.starts_with('{') {
        serde_json::from_str::<KvEnvelope>(&record.data).ok()
    } else {
        None
    };
    json!({"name": record.id, "about": envelope.map(|envelope| envelope.about)})
}

/// Reads options and remembers their names, so that no other option is dropped silently.
struct OptionReader<'js> {
    object: Option<Object<'js>>,
    known_names: Vec<&'static str>,
}

impl<'js> OptionReader<'js> {
    fn get<T: FromJs<'js>>(&mut self, name: &'static str) -> Result<Option<T>> {
        let Some(object) = &self.object else {
            return Ok(None);
        };
        self.known_names.push(name);
        object.get(name)
    }

    fn flag(&mut self, name: &'static str) -> Result<bool> {
        Ok(self.get::<Coerced<bool>>(name)?.is_some_and(|flag| flag.0))
    }

    fn query(&mut self) -> Result<Query> {
        let limit = self.get::<f64>("limit")?;
        let limit = limit.map_or(DEFAULT_PAGE_SIZE, |limit| limit as usize);
        let prefix = self.get::<Text>("prefix")?;
        Ok(Query {
            prefix: prefix.map(|prefix| prefix.0).unwrap_or_default(),
            limit: limit.clamp(1, MAX_PAGE_SIZE),
            cursor: self.get::<Text>("cursor")?.map(|cursor| cursor.0),
        })
    }

    fn precondition(&mut self) -> Result<Precondition> {
        Ok(Precondition {
            version: self.integer("if_version")?.or(self.integer("ifVersion")?),
            revision: self
                .revision("if_revision")?
                .or(self.revision("ifRevision")?),
        })
    }

    /// Reads a revision precondition. Rejects an explicit `undefined`, which results from reading
    /// the document without `revision: true`.
    fn revision(&mut self, name: &'static str) -> Result<Option<u64>> {
        let revision = self.integer(name)?;
        if revision.is_none()
            && let Some(object) = &self.object
            && object.contains_key(name)?
        {
            let message =
                format!("{name} has no value: read the document with `{{ revision: true }}`");
            return Err(throw_invalid(object.ctx(), message));
        }
        Ok(revision)
    }

    /// Accepts only integers, because a rounded number could match by accident.
    fn integer(&mut self, name: &'static str) -> Result<Option<u64>> {
        let Some(value) = self.get::<Value<'js>>(name)? else {
            return Ok(None);
        };
        let Some(number) = value.as_number() else {
            let message = format!("{name} must be a number: convert it with `Number()`");
            return Err(throw_invalid(value.ctx(), message));
        };
        if number.trunc() == number && (0.0..=MAX_SAFE_INTEGER).contains(&number) {
            return Ok(Some(number as u64));
        }
        let message = format!(
            "{name} is {number}: expected a positive integer, or 0 if the document must not exist"
        );
        Err(throw_invalid(value.ctx(), message))
    }

    /// An ignored option could be a misspelt condition, without which a write overwrites a document.
    fn reject_unknown(&self, method: &str) -> Result<()> {
        let Some(object) = &self.object else {
            return Ok(());
        };
        for name in object.keys::<String>() {
            let name = name?;
            if !self.known_names.contains(&name.as_str()) {
                let expected = self.known_names.join(", ");
                let message = format!(
                    "collection.{method}: unknown option `{name:.64}`: expected one of {expected}"
                );
                return Err(throw_invalid(object.ctx(), message));
            }
        }
        Ok(())
    }
}

/// Converts the result of [`StateRequest::execute`].
pub(crate) fn to_outcome(result: std::result::Result<Json, StateFailure>) -> Outcome {
    match result {
        Ok(json) => Outcome::Json(json.to_string().into()),
        Err(failure) => Outcome::Object(Box::new(failure)),
    }
}

impl IntoObject for StateFailure {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        Err(throw(ctx, *self))
    }
}

fn throw_invalid(ctx: &Ctx<'_>, message: String) -> rquickjs::Error {
    throw(ctx, StoreError::new("invalid", message).into())
}

fn throw(ctx: &Ctx<'_>, failure: StateFailure) -> rquickjs::Error {
    match state_error(ctx, failure) {
        Ok(error) => ctx.throw(error),
        Err(error) => error,
    }
}

/// Creates the `StateError` declared in `dgate.d.ts`.
fn state_error<'js>(ctx: &Ctx<'js>, failure: StateFailure) -> Result<Value<'js>> {
    let error = OperationError {
        class: "Error",
        message: failure.error.message,
        code: Some(failure.error.code),
    };
    let error = Object::from_value(error.value(ctx)?)?;
    let outcome = if failure.is_outcome_unknown {
        "unknown"
    } else {
        "not_applied"
    };
    error.set("outcome", outcome)?;
    Ok(error.into_value())
}
