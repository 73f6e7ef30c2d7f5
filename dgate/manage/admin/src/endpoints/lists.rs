//! `GET /api/v1/{kind}`: paginated lists of resources and documents.

use super::backlog;
use super::resources::{kind, not_found_error};
use crate::Shared;
use crate::auth::caller;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call, raw_page};
use crate::problem::ApiError;
use dgate_api::messages::{ListQuery, page_size};
use dgate_control::{DocumentPage, DocumentQuery, Ledger, LedgerError, PAGE_BYTES};
use dgate_model::resource::PLUGIN_RECORDS;
use dgate_model::resource::{Key, Kind, State, masks};
use std::collections::BTreeSet;

pub(super) async fn list(call: Call<ListQuery>) -> ApiResult {
    let kind = kind(call.parameter("kind"))?;
    let Call { shared, query, .. } = call;
    let state = shared.gateway.control().state();
    let limit = page_size(query.limit);
    let invalid_cursor =
        || ApiError::malformed("invalid cursor: use the `next` value from the previous page");
    let after = match query.cursor.as_deref() {
        None => None,
        Some(path) => Some(match (kind, path.split_once('/')) {
            (Kind::Namespace, None) => Key::namespace(path),
            (Kind::Document, Some((_, rest))) if !rest.contains('/') => {
                return Err(invalid_cursor());
            }
            (Kind::Namespace, _) | (_, None) => return Err(invalid_cursor()),
            (_, Some((namespace, name))) => Key::new(kind, namespace, name),
        }),
    };
    if query.state.is_some() && query.collection.is_none() {
        let detail =
            "the `state` parameter filters the messages of a queue, and requires `collection`";
        return Err(ApiError::malformed(detail));
    }
    if kind == Kind::Document {
        return list_documents(&shared, query, after, limit).await;
    }
    if query.collection.is_some() {
        let detail = "collection is only valid for documents";
        return Err(ApiError::malformed(detail));
    }
    let namespaces = namespaces(query.namespace.clone());
    let schemas = shared.gateway.control().plugin_schemas();
    let page = move || -> ApiResult {
        let found = state
            .of_kind(kind)
            .filter(|(key, _)| is_in_namespaces(key, namespaces.as_ref()))
            .filter(|(_, stored)| owner_filter(&query).is_none_or(|owner| stored.owner() == owner))
            .filter(|(_, stored)| {
                query
                    .tag
                    .as_ref()
                    .is_none_or(|t| stored.spec.tags().contains(t))
            })
            .filter(|(key, _)| after.as_ref().is_none_or(|after| *key > after));
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        for (key, stored) in found {
            if items.len() == limit || bytes > PAGE_BYTES {
                return Ok(raw_page(&items, last.map(Key::path), state.revision()));
            }
            let mut item = masks::hidden(stored.to_json(), &schemas);
            if state.queue(key).is_some() {
                item["backlog"] = backlog::read(shared.gateway.control().ledger(), key)?;
            }
            let item = item.to_string();
            bytes += item.len();
            last = Some(key);
            items.push(item);
        }
        Ok(raw_page(&items, None, state.revision()))
    };
    run_blocking(page).await
}

/// Returns the query's owner filter. `Some(None)` selects resources without an owner.
fn owner_filter(query: &ListQuery) -> Option<Option<&str>> {
    let name = query.owner.as_deref()?;
    Some((name != "none").then_some(name))
}

/// Returns the namespaces to list: the requested namespace, or every namespace that the caller can
/// read. `None` means all namespaces.
pub(super) fn namespaces(requested: Option<String>) -> Option<BTreeSet<String>> {
    let caller = caller();
    match requested {
        Some(name) if caller.can_read_namespace(&name) => Some(BTreeSet::from([name])),
        Some(_) => Some(BTreeSet::new()),
        None => caller.visible_namespaces(),
    }
}

/// Whether a resource is in one of the selected namespaces.
pub(super) fn is_in_namespaces(key: &Key, namespaces: Option<&BTreeSet<String>>) -> bool {
    namespaces.is_none_or(|all| all.contains(&key.namespace))
}

/// Reads a page of documents from the selected namespaces. Other namespaces are never scanned, so
/// the cursor cannot leak their names.
pub(super) fn documents_in(
    ledger: &Ledger,
    namespaces: Option<&BTreeSet<String>>,
    query: &DocumentQuery<'_>,
) -> Result<DocumentPage, LedgerError> {
    let Some(namespaces) = namespaces else {
        return ledger.documents(query);
    };
    let first = query.after.as_ref().map_or("", |after| &after.namespace);
    let mut page = DocumentPage::default();
    for namespace in namespaces.iter().filter(|name| name.as_str() >= first) {
        let bytes: usize = page.items.iter().map(|stored| stored.data.len()).sum();
        let is_full = page.items.len() == query.limit || bytes > PAGE_BYTES;
        let mut more = ledger.documents(&DocumentQuery {
            namespace: Some(namespace),
            // Once the page is full, one item is enough to detect a next page.
            limit: if is_full {
                1
            } else {
                query.limit - page.items.len()
            },
            ..query.clone()
        })?;
        if !is_full {
            page.items.append(&mut more.items);
        }
        if more.next.is_some() || !more.items.is_empty() {
            page.next = page.items.last().map(|last| last.key.clone());
            break;
        }
    }
    Ok(page)
}

/// Rejects a `state` filter unless its collection is a queue.
fn check_state_filter(query: &ListQuery, state: &State) -> ApiResult<()> {
    let (Some(_), Some(namespace), Some(name)) = (query.state, &query.namespace, &query.collection)
    else {
        return Ok(());
    };
    let key = Key::new(Kind::Collection, namespace, name);
    // Another team's collection looks the same as a missing one.
    if !caller().can_read_namespace(namespace) || state.get(&key).is_none() {
        return Err(not_found_error(&key));
    }
    if state.queue(&key).is_none() {
        return Err(ApiError::malformed(format!(
            "{key} is not a queue, so its documents have no state: remove the `state` filter"
        )));
    }
    Ok(())
}

/// A page of documents.
async fn list_documents(
    shared: &Shared,
    query: ListQuery,
    after: Option<Key>,
    limit: usize,
) -> ApiResult {
    if query.collection.is_some() && query.namespace.is_none() {
        let detail = "the `collection` parameter requires `namespace`";
        return Err(ApiError::malformed(detail));
    }
    let control = shared.gateway.control().clone();
    check_state_filter(&query, &control.state())?;
    let revision = control.state().revision();
    let namespaces = namespaces(query.namespace.clone());
    let page = move || -> ApiResult {
        let found = match query.tag {
            // Documents have no tags.
            Some(_) => DocumentPage::default(),
            None => documents_in(
                control.ledger(),
                namespaces.as_ref(),
                &DocumentQuery {
                    owner: owner_filter(&query),
                    collection: query.collection.as_deref(),
                    state: query.state,
                    after,
                    limit,
                    // Plugin records are listed only if their namespace is requested explicitly.
                    except: query.namespace.is_none().then_some(PLUGIN_RECORDS),
                    ..DocumentQuery::default()
                },
            )?,
        };
        let items = found.items.iter();
        let items: Vec<_> = items.map(|stored| stored.to_json().to_string()).collect();
        Ok(raw_page(&items, found.next.map(|key| key.path()), revision))
    };
    run_blocking(page).await
}
