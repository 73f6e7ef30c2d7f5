//! Filters the history of changes for one request, by the caller's role and by the query. The list
//! of revisions, a single revision and the stream of revisions all use it.

use crate::auth::Caller;
use crate::call::ApiResult;
use crate::problem::ApiError;
use dgate_api::messages::RevisionsQuery;
use dgate_control::{Control, Ledger, LedgerError, PAGE_BYTES, Revision};
use dgate_ledger::RevisionPage;
use dgate_model::resource::{Key, Kind, masks};
use serde_json::Value as Json;
use std::sync::Arc;

pub(super) struct RevisionView {
    caller: Caller,
    control: Arc<Control>,
    namespace: Option<String>,
    kind: Option<Kind>,
    key: Option<Key>,
}

impl RevisionView {
    /// Creates a view of everything that the caller may read.
    pub(super) fn unfiltered(caller: Caller, control: &Arc<Control>) -> Self {
        Self {
            caller,
            control: control.clone(),
            namespace: None,
            kind: None,
            key: None,
        }
    }

    /// Creates a view with the query's filters.
    ///
    /// # Errors
    /// A filter is invalid, or names a resource that the caller may not see.
    pub(super) fn filtered(
        caller: Caller,
        control: &Arc<Control>,
        query: &RevisionsQuery,
    ) -> ApiResult<Self> {
        let kind = query.kind.as_deref().map(parse_kind).transpose()?;
        let key = query.key.as_deref().map(|text| parse_key(kind, text));
        let key = key.transpose()?;
        if let Some(key) = &key {
            caller.require_visible(key)?;
        }
        Ok(Self {
            caller,
            control: control.clone(),
            namespace: query.namespace.clone(),
            kind,
            key,
        })
    }

    /// Whether any of the revision's changes match the view.
    pub(super) fn matches(&self, revision: &Revision) -> bool {
        revision.changes.iter().any(|c| self.matches_key(&c.key))
    }

    fn matches_key(&self, key: &Key) -> bool {
        self.caller.can_read(key)
            && self
                .namespace
                .as_ref()
                .is_none_or(|expected| *expected == key.namespace)
            && self.kind.is_none_or(|expected| expected == key.kind)
            && self.key.as_ref().is_none_or(|expected| expected == key)
    }

    /// Up to `limit` revisions before `before`.
    pub(super) fn page(
        &self,
        ledger: &Ledger,
        before: u64,
        limit: usize,
    ) -> Result<RevisionPage, LedgerError> {
        let has_filter = self.namespace.is_some() || self.kind.is_some();
        if !has_filter && self.caller.can_read_all_namespaces() {
            return ledger.revision_page(before, limit);
        }
        let (found, mut has_more) =
            ledger.revisions_where(Some(before), limit, &|r| self.matches(r))?;
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        for revision in found {
            if bytes > PAGE_BYTES {
                has_more = true;
                break;
            }
            last = Some(revision.id);
            let item = self.list_item(ledger, revision)?.to_string();
            bytes += item.len();
            items.push(item);
        }
        let next = last.filter(|_| has_more);
        Ok(RevisionPage { items, next })
    }

    /// Serializes a revision for a list or stream. When filtering by a single resource, includes
    /// its `before` and `after` values.
    pub(super) fn list_item(
        &self,
        ledger: &Ledger,
        revision: Revision,
    ) -> Result<Json, LedgerError> {
        match self.key {
            Some(_) => self.detailed_json(ledger, revision),
            None => Ok(self.redacted_json(revision, Revision::to_json)),
        }
    }

    /// Serializes a revision with each resource's `before` and `after` values.
    pub(super) fn detailed_json(
        &self,
        ledger: &Ledger,
        revision: Revision,
    ) -> Result<Json, LedgerError> {
        let changes = ledger.changes_where(&revision, &|key| self.matches_key(key))?;
        let mut json = self.redacted_json(revision, |revision| revision.with_changes(&changes));
        let schemas = self.control.plugin_schemas().for_history();
        for change in json["changes"].as_array_mut().into_iter().flatten() {
            masks::hide(&mut change["before"], &schemas);
            masks::hide(&mut change["after"], &schemas);
        }
        Ok(json)
    }

    fn redacted_json(
        &self,
        mut revision: Revision,
        to_json: impl FnOnce(&Revision) -> Json,
    ) -> Json {
        revision.changes.retain(|c| self.caller.can_read(&c.key));
        if revision.changes.len() < revision.change_count {
            // The message may describe changes that the caller cannot read.
            revision.message.clear();
            revision.change_count = revision.changes.len();
        }
        revision.changes.retain(|c| self.matches_key(&c.key));
        let mut json = to_json(&revision);
        // The hash would let the caller confirm guesses about other namespaces' resources.
        if !self.caller.can_read_all_namespaces()
            && let Some(fields) = json.as_object_mut()
        {
            fields.remove("state_hash");
        }
        json
    }
}

fn parse_kind(text: &str) -> ApiResult<Kind> {
    let with_history = Kind::EVERY
        .into_iter()
        .filter(|kind| *kind != Kind::Document);
    let known: Vec<_> = with_history.map(Kind::singular).collect();
    let known = known.join(", ");
    match Kind::parse(text) {
        Some(Kind::Document) => Err(invalid(format!(
            "kind: documents have no revisions: use one of {known}"
        ))),
        Some(kind) => Ok(kind),
        None => Err(invalid(format!(
            "kind: unknown kind `{text}`: use one of {known}"
        ))),
    }
}

fn parse_key(kind: Option<Kind>, text: &str) -> ApiResult<Key> {
    let names: Vec<_> = text.split('/').collect();
    let has_no_empty_segment = !names.contains(&"");
    match (kind, names.as_slice()) {
        (None, _) => Err(invalid(
            "`key` needs `kind`, as in kind=route&key=shop/orders",
        )),
        (Some(Kind::Namespace), [name]) if has_no_empty_segment => Ok(Key::namespace(name)),
        (Some(Kind::Namespace), _) => Err(invalid("key: the key of a namespace is its name")),
        (Some(kind), [namespace, name]) if has_no_empty_segment => {
            Ok(Key::new(kind, *namespace, *name))
        }
        (Some(kind), _) => Err(invalid(format!(
            "key: the key of a {kind} is NAMESPACE/NAME"
        ))),
    }
}

pub(super) fn invalid(detail: impl std::fmt::Display) -> ApiError {
    ApiError::malformed(format!("the query: {detail}"))
}
