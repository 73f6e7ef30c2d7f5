//! Lists, adds and removes a consumer's individual credentials, without requiring the caller to
//! resend the other credentials.

use super::resources::precondition_options;
use super::warning_headers::warning_headers;
use crate::blocking::{catch_up_if_consistent, commit, run_blocking};
use crate::call::{ApiResult, Call, dry_run_response, json_response};
use crate::problem::ApiError;
use axum::response::IntoResponse;
use dgate_api::messages::{CREDENTIAL_TYPES, CredentialQuery, Page, StoredCredential, WriteQuery};
use dgate_control::{Applied, ChangeSet, Control, Options, Rejection};
use dgate_core::consumer::{Credential, CredentialId};
use dgate_core::password;
use dgate_model::resource::{Consumer, Key, Kind, Spec, State, rfc3339};
use http::StatusCode;

/// Maximum number of attempts if other writers change the same consumer. Each failed attempt means
/// that another writer succeeded.
const MAX_ATTEMPTS: usize = 1000;

fn consumer_key<Q>(call: &Call<Q>) -> Key {
    let namespace = call.parameter("namespace");
    let name = call.parameter("name");
    Key::new(Kind::Consumer, namespace, name)
}

pub(super) async fn list(call: Call) -> ApiResult<Page<StoredCredential>> {
    let control = call.control();
    let state = control.state();
    Ok(Page {
        items: stored_credentials(&control, &state, &consumer_key(&call))?,
        next: None,
        revision: state.revision(),
    })
}

pub(super) async fn add(call: Call<WriteQuery>) -> ApiResult {
    let requested = Consumer::read_new_credential(&call.body_tree()?).map_err(ApiError::invalid)?;
    let now = dgate_control::clock::now();
    if requested.expires_at.is_some_and(|at| at <= now) {
        let detail = "expires_at is in the past";
        return Err(ApiError::invalid_at("/expires_at", detail));
    }
    let (credential, generated_key) = match requested.credential {
        Some(credential) => (credential, None),
        None => {
            let key = random_key()?;
            (Credential::Key(key.clone()), Some(key))
        }
    };
    // Hash once, outside the retry loop, because hashing is slow.
    let credential = run_blocking(move || hash_password(credential)).await?;
    let WriteQuery { dry_run, message } = &call.query;
    let applied = change(&call, *dry_run, message.as_deref(), |consumer, _| {
        consumer.add_credential(credential.clone(), requested.expires_at);
        Ok(Edit {
            default_message: format!("add {}", describe(&credential)),
            options: Options::default(),
        })
    })
    .await?;
    // A dry run omits the generated key, because the key is not stored.
    if *dry_run {
        return Ok(dry_run_response(&applied));
    }
    let key = consumer_key(&call);
    let id = credential.id();
    let mut all = stored_credentials(&call.control(), &applied.state, &key)?.into_iter();
    let added = all.find(|item| item.id == id.text && item.r#type == id.kind);
    let mut item = added.ok_or_else(|| {
        ApiError::not_found(format!(
            "another request has removed the credential of {key}"
        ))
    })?;
    item.key = generated_key;
    let mut body = serde_json::json!(item);
    applied.add_warnings(&mut body);
    Ok((StatusCode::CREATED, json_response(&body)).into_response())
}

pub(super) async fn remove(call: Call<CredentialQuery>) -> ApiResult {
    let id = call.parameter("id").to_owned();
    let kind = call.query.r#type.clone();
    if kind
        .as_deref()
        .is_some_and(|kind| !CREDENTIAL_TYPES.contains(&kind))
    {
        let detail = format!(
            "invalid query parameter `type`: expected one of {}",
            CREDENTIAL_TYPES.join(", ")
        );
        return Err(ApiError::malformed(detail));
    }
    let dry_run = call.query.dry_run;
    let message = call.query.message.as_deref();
    let applied = change(&call, dry_run, message, |consumer, state| {
        let credential = find_credential(consumer, &id, kind.as_deref())?;
        consumer.remove_credential(&credential.id());
        let options = Options {
            revoked: vec![consumer.revocation(&credential, &|text| state.digest(text))],
            ..Options::default()
        };
        Ok(Edit {
            default_message: format!("revoke {}", describe(&credential)),
            options,
        })
    })
    .await?;
    Ok(if dry_run {
        dry_run_response(&applied)
    } else {
        (StatusCode::NO_CONTENT, warning_headers(&applied.warnings)).into_response()
    })
}

/// Finds the credential with an id.
fn find_credential(
    consumer: &Consumer,
    id: &str,
    kind: Option<&str>,
) -> Result<Credential, ApiError> {
    let matches_id = |candidate: &CredentialId| {
        candidate.text == id && kind.is_none_or(|kind| kind == candidate.kind)
    };
    let all = consumer.credentials.iter().flatten();
    let mut found = all.filter(|credential| matches_id(&credential.id()));
    let Some(first) = found.next() else {
        let Consumer {
            namespace, name, ..
        } = consumer;
        let detail = format!("consumer `{namespace}/{name}` has no credential `{id}`");
        return Err(ApiError::not_found(detail));
    };
    match found.next() {
        None => Ok(first.clone()),
        Some(second) => {
            let first = first.id().kind;
            let second = second.id().kind;
            let detail = format!(
                "`{id}` names a credential of type {first} and one of type {second}: choose one with ?type={first} or ?type={second}"
            );
            Err(ApiError::conflict("conflict", detail))
        }
    }
}

/// Names a credential in the history. Only an API key's ID is included, because other IDs are part
/// of the credential, such as a user name.
fn describe(credential: &Credential) -> String {
    let id = credential.id();
    if matches!(credential, Credential::Key(_)) {
        return format!("API key {}", id.text);
    }
    format!("{} credential", id.kind)
}

/// How to commit a change of a consumer's credentials.
struct Edit {
    /// Describes the change if the request has no message, because diffs omit credentials.
    default_message: String,
    options: Options,
}

/// Updates a consumer with optimistic concurrency control: after a conflict, `edit` runs again, so
/// no update is lost. The request's preconditions apply to the consumer.
async fn change<Q>(
    call: &Call<Q>,
    dry_run: bool,
    message: Option<&str>,
    edit: impl Fn(&mut Consumer, &State) -> Result<Edit, ApiError>,
) -> Result<Applied, ApiError> {
    let key = consumer_key(call);
    let message = call.message(message)?;
    let preconditions = precondition_options(&call.shared, &key, &call.head.headers)?;
    // A lagging node would edit an older version than `If-Match` specifies.
    catch_up_if_consistent(&call.shared, preconditions.if_match.is_some()).await?;
    let may_retry = preconditions.if_match.is_none() && !preconditions.if_none_match;
    let mut attempts = 1;
    loop {
        let state = call.control().committed();
        let Some((stored, Spec::Consumer(consumer))) = state.get(&key).map(|s| (s, &s.spec)) else {
            return Err(Rejection::NotFound(key).into());
        };
        let mut consumer = consumer.clone();
        let edited = edit(&mut consumer, &state)?;
        let options = Options {
            dry_run,
            if_match: preconditions.if_match.or(Some(stored.revision)),
            if_none_match: preconditions.if_none_match,
            ..edited.options
        };
        let message = if message.is_empty() {
            edited.default_message
        } else {
            message.clone()
        };
        let change = ChangeSet {
            message,
            ..ChangeSet::put(Spec::Consumer(consumer))
        };
        match commit(&call.shared, change, options).await {
            Err(error) if may_retry && error.is_precondition() && attempts < MAX_ATTEMPTS => {
                attempts += 1
            }
            result => return result.map_err(|error| error.with_pointers(strip_credential_prefix)),
        }
    }
}

/// Strips `/credentials/N` from a JSON pointer, because the request body contains only that entry.
fn strip_credential_prefix(pointer: &str) -> &str {
    let rest = pointer.strip_prefix("/credentials/");
    rest.map_or(pointer, |rest| {
        rest.trim_start_matches(|c: char| c.is_ascii_digit())
    })
}

/// The credentials of a consumer, without their secrets.
fn stored_credentials(
    control: &Control,
    state: &State,
    key: &Key,
) -> Result<Vec<StoredCredential>, ApiError> {
    let Some((stored, Spec::Consumer(consumer))) = state.get(key).map(|s| (s, &s.spec)) else {
        return Err(Rejection::NotFound(key.clone()).into());
    };
    let snapshot = control.snapshot().load();
    let consumers = snapshot.consumers(&key.namespace);
    let items = consumer.entries().map(|entry| {
        let id = entry.credential.id();
        let last_used = consumers.and_then(|all| all.last_used_by(&key.name, &entry.credential));
        StoredCredential {
            id: id.text,
            r#type: id.kind.to_owned(),
            created_at: rfc3339(entry.times.created_at.unwrap_or(stored.created_at)),
            expires_at: entry.times.expires_at.map(rfc3339),
            last_used_at: last_used.map(|at| rfc3339(at.into())),
            key: None,
            warnings: Vec::new(),
        }
    });
    Ok(items.collect())
}

/// Generates a key of 32 bytes in hex.
fn random_key() -> Result<String, ApiError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|_| crypto_error())?;
    Ok(data_encoding::HEXLOWER.encode(&bytes))
}

/// Replaces the password of a credential with its hash.
fn hash_password(mut credential: Credential) -> Result<Credential, ApiError> {
    if let Credential::Basic(basic) = &mut credential
        && let Some(password) = basic.password.take()
    {
        let hash = password::hash(&password).ok_or_else(crypto_error)?;
        basic.password_hash = Some(hash);
    }
    Ok(credential)
}

fn crypto_error() -> ApiError {
    ApiError::internal("the system cannot provide random numbers or enough memory")
}
