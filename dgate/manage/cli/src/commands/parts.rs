//! Applies a bundle in several requests ("parts") when its documents are too large for one change.
//! The resources are sent first as one change, followed by the documents in batches. Every part is
//! idempotent, so both a part and the whole command can be retried.
//!
//! A backup is restored in the opposite order:
//!
//! 1. Records: the internal documents of plugins and ACME, such as certificates.
//! 2. Containers: the namespaces and collections that hold documents.
//! 3. The remaining documents.
//! 4. All resources.
//!
//! If the resources came first, the gateway would order new certificates for its domains, and
//! routes would start serving without their data, such as a list of blocked users.
//!
//! Documents from files are validated by a dry run before the first write. Documents from a backup
//! need one only if they could overwrite newer documents unasked.
//!
//! With `--owner`, each request is marked as partial. Otherwise, the gateway would treat it as the
//! owner's complete set of resources.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use super::bundle::MergedBundle;
use super::failure::{Failure, Problem};
use super::http::Api;
use super::output::note;
use super::received::parse;
use super::write_response::warn;
use super::{progress, restore, table};
use dgate_api::endpoints::APPLY;
use dgate_api::messages::{Applied, ApplyQuery, Change, ChangeWarning, NewerDocuments, Part};
use dgate_model::config::joined::PackedDocument;
use dgate_model::config::{Diagnostic, Span};
use dgate_model::resource::{Identity, RestoreStage};

/// Maximum batch size in bytes, unless a single document is larger. Batches are kept small because
/// they block other writes and cluster heartbeats.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Maximum number of documents in a batch.
const MAX_BATCH_DOCUMENTS: usize = 1000;

/// Maximum number of documents that are sent as one change. The gateway needs about 6 KiB of memory
/// for each.
const MAX_UNSPLIT_DOCUMENTS: usize = 20_000;

/// Maximum number of changed documents that the result lists.
const MAX_LISTED: usize = 100;

/// How long to keep retrying a part while the gateway is unavailable.
const RETRY_PERIOD: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The hint for a bundle that the gateway has rejected.
pub(super) fn hint(problem: &Problem, merged: &MergedBundle, query: &ApplyQuery) -> &'static str {
    if problem.has_code("revision_mismatch") {
        "nothing was changed; review `dgate diff` again, and pass its revision to --expect"
    } else if merged.is_restore() && !query.prune && problem.is_resource_conflict() {
        "nothing was changed; delete the resource that conflicts with the backup, or add --prune, which deletes every resource that the \
         backup lacks in its namespaces; --prune --dry-run lists them"
    } else {
        "nothing was changed; `dgate diff -f FILE` shows what a file would change"
    }
}

/// Serializes the complete bundle as a single request body.
pub(super) fn unsplit_body(merged: &MergedBundle, query: &ApplyQuery) -> String {
    let lists = merged.json.as_object().into_iter().flatten();
    let identity = restore::identity_to_send(merged, query);
    let documents = merged.documents().iter().map(PackedDocument::json);
    build_body(identity, lists, documents)
}

/// Builds a request body from resource lists and already serialized documents.
fn build_body<'a>(
    identity: Option<&Identity>,
    lists: impl IntoIterator<Item = (&'a String, &'a Value)>,
    documents: impl Iterator<Item = &'a str> + Clone,
) -> String {
    let mut body = String::from("{");
    if let Some(identity) = identity {
        let identity = serde_json::to_string(identity).expect("all map keys are strings");
        body += &format!("{}:{identity},", json!(Identity::FIELD));
    }
    for (kind, items) in lists {
        body += &format!("{}:{items},", json!(kind));
    }
    // Reserve up front, because growing the string could double its memory use. The extra 16 bytes
    // cover `"documents":[]}`.
    let size: usize = documents.clone().map(|json| json.len() + 1).sum();
    body.reserve_exact(size + 16);
    body += r#""documents":["#;
    for (at, json) in documents.enumerate() {
        body += if at == 0 { "" } else { "," };
        body += json;
    }
    body + "]}"
}

/// Whether the bundle contains documents that can be sent separately without changing its meaning.
pub(super) fn can_split(merged: &MergedBundle, query: &ApplyQuery) -> bool {
    !merged.documents().is_empty() && !query.reload
}

/// Whether a bundle is sent in parts without trying one change first.
pub(super) fn must_split(merged: &MergedBundle, query: &ApplyQuery) -> bool {
    let exceeds_document_limit = merged.documents().len() > MAX_UNSPLIT_DOCUMENTS;
    !merged.streamed_documents.is_empty() || exceeds_document_limit && can_split(merged, query)
}

/// Sends a bundle in parts. The result has the shape of a single apply response, plus an `unlisted`
/// count of the changed documents omitted from `changes`.
pub(super) fn send(
    api: &Api,
    operation: &str,
    merged: &MergedBundle,
    query: &ApplyQuery,
) -> Result<Value, Failure> {
    let mut sender = PartSender::new(api, operation, merged, query)?;
    if query.dry_run {
        return sender.send_resources_then_documents(true);
    }
    if merged.is_restore() {
        return sender.restore().map_err(|failure| match sender.applied_count {
            None => failure,
            Some(count) => failure.with_second_hint(&format!(
                "{count} documents are applied, and the routes change in the last step: run the same command again to \
                 complete it"
            )),
        });
    }
    sender.send_resources_then_documents(true)?;
    note(
        "the files are too large for one change: applying the resources first, then the documents in batches",
    );
    sender.send_resources_then_documents(false).map_err(|failure| match sender.applied_count {
        None => failure,
        Some(count) => failure.with_second_hint(&format!(
            "the resources and {count} documents are applied, the other documents are not: run the same command again \
             to complete it"
        )),
    })
}

/// Formats the summary line for changes omitted from a result.
pub(super) fn unlisted(response: &Value) -> String {
    match response["unlisted"].as_u64() {
        None | Some(0) => String::new(),
        Some(count) => format!("… and {count} more documents\n"),
    }
}

/// A document to send.
struct UnsentDocument {
    json: String,
    /// The index in the merged bundle, or `None` for a document from a streamed backup.
    index: Option<usize>,
}

/// Sends the requests for one bundle, and tracks how much has been applied.
struct PartSender<'a> {
    api: &'a Api,
    operation: &'a str,
    merged: &'a MergedBundle,
    query: &'a ApplyQuery,
    /// Indices of the documents sent together with the resources: the first document of each
    /// collection that the bundle does not declare. This lets `prune` see the same namespaces and
    /// collections as in the complete bundle.
    inline_documents: Vec<usize>,
    /// The size of a batch. It shrinks if `admin.max_body` is lower.
    batch_bytes: usize,
    /// The number of documents applied so far. `None` until writing begins.
    applied_count: Option<usize>,
    /// The `--expect` precondition for the resources.
    unchanged_since: Option<u64>,
}

/// The kind of content in one request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PartKind {
    /// The namespaces and collections of a backup.
    Containers,
    Documents,
    Resources,
}

/// The progress of one pass over all parts.
struct Pass {
    dry_run: bool,
    /// In a dry run, the unwritten namespaces and collections that each batch depends on.
    pending_containers: Map<String, Value>,
    /// The first part's response, extended with the changes from later parts. It is kept as raw
    /// JSON, so that `-o json` includes fields added by newer gateways.
    result: Value,
    /// The number of changed documents.
    changed_count: usize,
    /// The number of documents that the gateway has accepted.
    sent_count: usize,
    /// The documents that were changed after the backup, by collection.
    newer_documents: BTreeMap<String, NewerDocuments>,
}

impl<'a> PartSender<'a> {
    fn new(
        api: &'a Api,
        operation: &'a str,
        merged: &'a MergedBundle,
        query: &'a ApplyQuery,
    ) -> Result<Self, Failure> {
        let collections = table::array_items(&merged.json["collections"]).iter();
        let mut known: HashSet<_> = collections.map(|item| key_path(item, &["name"])).collect();
        let mut inline_documents = Vec::new();
        let mut first_indices = HashMap::new();
        for (at, document) in merged.documents().iter().enumerate() {
            let is_sent_first = merged.is_restore() && restore::is_record(document.json());
            let document = &serde_json::from_str(document.json()).unwrap_or(Value::Null);
            if !is_sent_first && known.insert(key_path(document, &["collection"])) {
                inline_documents.push(at);
            }
            // Detect duplicates here, because the gateway would miss two copies in different
            // batches.
            let key = key_path(document, &["collection", "id"]);
            if document["id"].is_string()
                && let Some(before) = first_indices.insert(key.clone(), at)
            {
                let detail = format!(
                    "document `{key}` appears twice in the bundle, first at /documents/{before}"
                );
                let error = Diagnostic::new(format!("/documents/{at}"), Span::NONE, detail);
                return Err(Failure::invalid(
                    operation,
                    vec![merged.format_error(&error)],
                ));
            }
        }
        Ok(Self {
            api,
            operation,
            merged,
            query,
            inline_documents,
            batch_bytes: MAX_BATCH_BYTES,
            applied_count: None,
            unchanged_since: query.unchanged_since,
        })
    }

    fn send_resources_then_documents(&mut self, dry_run: bool) -> Result<Value, Failure> {
        let mut pass = Pass::new(dry_run, self.send_resources(dry_run)?);
        pass.sent_count = self.inline_documents.len();
        if dry_run {
            pass.pending_containers = containers_of_dry_run(self.merged, &parse(&pass.result)?);
        } else {
            self.applied_count = Some(pass.sent_count);
        }
        let has_sent_marks = self.sends_marks_with_resources();
        let documents = self.documents(|json| !has_sent_marks || !restore::is_sensitive_mark(json));
        let result = documents.and_then(|documents| self.send_in_batches(&mut pass, documents));
        // Print the resources' warnings despite the failure. The resources are already applied, so
        // a retry would find them unchanged and report nothing.
        if result.is_err() && !dry_run {
            warn(&pass.result);
        }
        result?;
        Ok(pass.finish())
    }

    fn restore(&mut self) -> Result<Value, Failure> {
        let mut pass = Pass::new(false, json!({"changes": []}));
        if self.documents(|_| true)?.next().is_some() {
            // Dry-run the resources first, so that no documents are written if the resources are
            // invalid.
            let dry_run_result: Applied = parse(&self.send_resources(true)?)?;
            self.check_for_newer_documents(&dry_run_result)?;
            self.applied_count = Some(0);
            // Send the records before the containers. Afterwards, a new gateway would consider its
            // own local root CA newer than the backup's.
            self.send_in_batches(&mut pass, self.documents(restore::is_record)?)?;
            let mut documents = self.documents(|json| !restore::is_record(json))?.peekable();
            if documents.peek().is_some() {
                pass.add_resources(self.send_containers(&dry_run_result)?);
                self.send_in_batches(&mut pass, documents)?;
            }
        }
        progress::report(&self.merged.progress_text(self.api.base_url()));
        pass.add_resources(self.send_resources(false)?);
        Ok(pass.finish())
    }

    /// Dry-runs a backup's documents, so that the gateway refuses the restore before the first
    /// batch is written. `dry_run_result` is the dry-run result for the backup's resources.
    fn check_for_newer_documents(&mut self, dry_run_result: &Applied) -> Result<(), Failure> {
        let changes = dry_run_result.changes.iter();
        let created = changes.filter(|change| change.kind == "collection" && change.op == "create");
        let are_all_new =
            created.count() == table::array_items(&self.merged.json["collections"]).len();
        if are_all_new || self.query.newer.is_some() {
            return Ok(());
        }
        let mut pass = Pass::new(true, json!({"changes": []}));
        pass.pending_containers = containers_of_dry_run(self.merged, dry_run_result);
        let documents = self.documents(|json| !restore::is_record(json))?;
        self.send_in_batches(&mut pass, documents)
    }

    /// Creates the namespaces and collections for a backup's documents. `dry_run_result` is the
    /// dry-run result for its resources.
    fn send_containers(&mut self, dry_run_result: &Applied) -> Result<Value, Failure> {
        let mut containers = containers_of_dry_run(self.merged, dry_run_result);
        // Include unchanged collections too, so that this request makes a new gateway adopt the
        // backup's secret key. Once it stores documents, a gateway counts as in use and keeps its
        // own key.
        containers["collections"] = self.merged.json["collections"].clone();
        let response = self.post(&containers, &[], false, PartKind::Containers)?;
        let response = response.map_err(|problem| self.to_failure(*problem, &[]))?;
        // The dry run has already checked the precondition, so advance it past this command's own
        // change.
        let applied: Applied = parse(&response)?;
        if !applied.changes.is_empty() && applied.revision == dry_run_result.revision + 1 {
            self.unchanged_since = self.unchanged_since.and(Some(applied.revision));
        }
        Ok(response)
    }

    /// Sends the part with the resources, and returns the response.
    fn send_resources(&self, dry_run: bool) -> Result<Value, Failure> {
        let none = Map::new();
        let resources = self.merged.json.as_object().unwrap_or(&none);
        let mut inline_documents: Vec<_> = self
            .inline_documents
            .iter()
            .map(|at| UnsentDocument::at(self.merged, *at))
            .collect();
        if self.sends_marks_with_resources() {
            for mark in self.documents(restore::is_sensitive_mark)? {
                inline_documents.push(mark?);
            }
        }
        let result = self.post(resources, &inline_documents, dry_run, PartKind::Resources)?;
        result.map_err(|problem| self.to_failure(*problem, &inline_documents))
    }

    /// A dry run stores no records, so the gateway needs a backup's marks in the same request to
    /// hide sensitive settings in its response.
    fn sends_marks_with_resources(&self) -> bool {
        self.query.dry_run && self.merged.is_restore()
    }

    /// Iterates over the documents accepted by `predicate`, excluding any that are sent with the
    /// resources.
    fn documents<F: Fn(&str) -> bool>(
        &self,
        predicate: F,
    ) -> Result<impl Iterator<Item = Result<UnsentDocument, Failure>> + use<'a, F>, Failure> {
        let merged = self.merged;
        let operation = self.operation;
        let read_failure =
            move |error: io::Error| Failure::new(operation, error, "check the backup file");
        let backups = merged.streamed_documents.iter().map(|backup| backup.read());
        let backups: Vec<_> = backups.collect::<Result<_, _>>().map_err(read_failure)?;
        let streamed = backups.into_iter().flatten().map(move |line| {
            let json = line.map_err(read_failure)?;
            Ok(UnsentDocument { json, index: None })
        });
        let inline_documents = self.inline_documents.clone();
        let rest = (0..merged.documents().len())
            .filter(move |at| inline_documents.binary_search(at).is_err())
            .map(move |at| Ok(UnsentDocument::at(merged, at)));
        Ok(streamed.chain(rest).filter(move |item| match item {
            Ok(item) => predicate(&item.json),
            Err(_) => true,
        }))
    }

    fn send_in_batches(
        &mut self,
        pass: &mut Pass,
        items: impl Iterator<Item = Result<UnsentDocument, Failure>>,
    ) -> Result<(), Failure> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for item in items {
            let item = item?;
            if batch.len() == MAX_BATCH_DOCUMENTS || bytes + item.json.len() > self.batch_bytes {
                self.send_batch(pass, &std::mem::take(&mut batch))?;
                bytes = 0;
            }
            bytes += item.json.len();
            batch.push(item);
        }
        self.send_batch(pass, &batch)
    }

    fn send_batch(&mut self, pass: &mut Pass, items: &[UnsentDocument]) -> Result<(), Failure> {
        if items.is_empty() {
            return Ok(());
        }
        let response = match self.post(
            &pass.pending_containers,
            items,
            pass.dry_run,
            PartKind::Documents,
        )? {
            Ok(response) => response,
            Err(problem) if problem.is_too_large() && items.len() > 1 => {
                self.batch_bytes = items.iter().map(|item| item.json.len()).sum::<usize>() / 2;
                let (left, right) = items.split_at(items.len() / 2);
                self.send_batch(pass, left)?;
                return self.send_batch(pass, right);
            }
            Err(problem) => return Err(self.to_failure(*problem, items)),
        };
        if let Some(applied_count) = &mut self.applied_count {
            *applied_count += items.len();
        }
        pass.add_response(&response, items)?;
        self.report_progress(pass);
        Ok(())
    }

    fn report_progress(
        &self,
        Pass {
            sent_count,
            dry_run,
            ..
        }: &Pass,
    ) {
        let verb = if *dry_run { "checked" } else { "applied" };
        let streamed_documents: Option<usize> = self
            .merged
            .streamed_documents
            .iter()
            .map(|all| all.count())
            .sum();
        progress::report(
            &match streamed_documents.map(|n| n + self.merged.documents().len()) {
                Some(all) => {
                    let bar = progress::bar(100.0 * *sent_count as f64 / all as f64);
                    format!("{bar} {sent_count} of {all} documents {verb}")
                }
                None => format!("{sent_count} documents {verb}"),
            },
        );
    }

    /// Sends one part. If it is from a backup and cannot be split, it may exceed `admin.max_body`.
    fn post(
        &self,
        resources: &Map<String, Value>,
        items: &[UnsentDocument],
        dry_run: bool,
        part_kind: PartKind,
    ) -> Result<Result<Value, Box<Problem>>, Failure> {
        let (part, stage) = match part_kind {
            PartKind::Containers => (Part::Documents, Some(RestoreStage::Containers)),
            PartKind::Documents => (Part::Documents, None),
            PartKind::Resources => (Part::Resources, Some(RestoreStage::Resources)),
        };
        let mut query = ApplyQuery {
            dry_run,
            prune: self.query.prune && part_kind == PartKind::Resources,
            // Documents have no revisions.
            unchanged_since: self
                .unchanged_since
                .filter(|_| part_kind != PartKind::Documents),
            part: self.query.owner.is_some().then_some(part),
            ..self.query.clone()
        };
        let documents = items.iter().map(|item| item.json.as_str());
        let identity = restore::identity_to_send(self.merged, self.query);
        let identity =
            identity.map(|all| restore::identity_of_part(all, stage, resources, documents.clone()));
        let body = build_body(identity.as_ref(), resources, documents);
        let has_responded = part_kind != PartKind::Resources || self.applied_count.is_some();
        let result = self.send_with_retries(&query, &body, has_responded)?;
        let is_too_large = result.as_ref().is_err_and(|problem| problem.is_too_large());
        let can_split = part_kind == PartKind::Documents && items.len() > 1;
        if !is_too_large || can_split || !self.merged.is_restore() {
            return Ok(result);
        }
        query.oversized = true;
        self.send_with_retries(&query, &body, true)
    }

    /// Repeats a request while the gateway is unavailable.
    fn send_with_retries(
        &self,
        query: &ApplyQuery,
        body: &str,
        has_responded: bool,
    ) -> Result<Result<Value, Box<Problem>>, Failure> {
        let line = APPLY.line_with_query(query);
        let mut first_failure = None;
        loop {
            let result = self
                .api
                .call_text(&line, Some(body.to_owned()), None)
                .map(|response| response.json());
            let should_retry = match &result {
                Ok(Ok(_)) => false,
                Ok(Err(problem)) => problem.is_temporary(),
                // If the gateway has responded before, it may be restarting. Otherwise, the address
                // may be wrong.
                Err(_) => has_responded,
            };
            if !should_retry
                || first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_PERIOD
            {
                return result;
            }
            progress::report(&format!("{} is unavailable, retrying", self.api.base_url()));
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Converts a part's error response, mapping document errors back to their file positions.
    fn to_failure(&self, problem: Problem, items: &[UnsentDocument]) -> Failure {
        let hint = match self.applied_count {
            None => hint(&problem, self.merged, self.query),
            Some(_) => "the gateway rejected one of the batches",
        };
        problem.into_failure(self.operation, hint, |error| {
            let Some(rest) = error.pointer.strip_prefix("/documents/") else {
                return self.merged.format_error(error);
            };
            let (index, field_pointer) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            match index.parse().ok().and_then(|index: usize| items.get(index)) {
                Some(UnsentDocument {
                    index: Some(at), ..
                }) => self.merged.format_error(&Diagnostic {
                    pointer: format!("/documents/{at}{field_pointer}"),
                    ..error.clone()
                }),
                Some(item) => format!("document `{}`: {}", item.key(), error.detail),
                None => error.to_string(),
            }
        })
    }
}

impl UnsentDocument {
    fn at(merged: &MergedBundle, index: usize) -> Self {
        Self {
            json: merged.documents()[index].json().to_owned(),
            index: Some(index),
        }
    }

    /// Returns the document's key.
    fn key(&self) -> String {
        let document = serde_json::from_str(&self.json).unwrap_or_default();
        key_path(&document, &["collection", "id"])
    }
}

impl Pass {
    fn new(dry_run: bool, mut result: Value) -> Self {
        let warnings = result
            .as_object_mut()
            .and_then(|all| all.remove("warnings"));
        let mut pass = Self {
            dry_run,
            pending_containers: Map::new(),
            result,
            changed_count: 0,
            sent_count: 0,
            newer_documents: BTreeMap::new(),
        };
        pass.add_warnings(table::array_items(&warnings.unwrap_or_default()).iter());
        pass
    }

    fn finish(mut self) -> Value {
        let mut warnings = table::array_items(&self.result["warnings"]).to_vec();
        for (collection, newer) in self.newer_documents {
            warnings.push(json!(newer.warning(collection)));
        }
        if !warnings.is_empty() {
            self.result["warnings"] = warnings.into();
        }
        self.result["unlisted"] = self.changed_count.saturating_sub(MAX_LISTED).into();
        self.result
    }

    /// Merges the response to a resource change. A namespace created by an earlier part is listed
    /// only once.
    fn add_resources(&mut self, mut response: Value) {
        self.result["revision"] = response["revision"].take();
        self.add_warnings(table::array_items(&response["warnings"]).iter());
        if let Some(changes) = self.result["changes"].as_array_mut()
            && let Value::Array(mut added) = response["changes"].take()
        {
            let namespaces = changes
                .iter()
                .filter(|change| change["kind"] == "namespace");
            let listed: HashSet<_> = namespaces.map(|change| &change["key"]).collect();
            added
                .retain(|change| change["kind"] != "namespace" || !listed.contains(&change["key"]));
            changes.append(&mut added);
        }
    }

    /// Adds warnings, skipping any that earlier parts already reported. Counts of newer documents
    /// are summed instead.
    fn add_warnings<'a>(&mut self, warnings: impl Iterator<Item = &'a Value>) {
        let known = table::array_items(&self.result["warnings"]);
        let mut added = Vec::new();
        for warning in warnings {
            let parsed: ChangeWarning = parse(warning).unwrap_or_default();
            if let Some(newer) = parsed.newer_documents {
                self.newer_documents
                    .entry(parsed.key)
                    .and_modify(|total| {
                        total.count += newer.count;
                        total.deleted += newer.deleted;
                    })
                    .or_insert(newer);
            } else if !known.contains(warning) {
                added.push(warning.clone());
            }
        }
        if !added.is_empty() {
            self.result["warnings"] = [known, &added].concat().into();
        }
    }

    /// Adds the response to a batch to the result.
    fn add_response(&mut self, response: &Value, items: &[UnsentDocument]) -> Result<(), Failure> {
        self.result["revision"] = response["revision"].clone();
        self.sent_count += items.len();
        let warnings = table::array_items(&response["warnings"]).iter();
        self.add_warnings(warnings.filter(|warning| {
            warning["kind"] == "backup" || warning["newer_documents"].is_object()
        }));
        for json in table::array_items(&response["changes"]) {
            let change: Change = parse(json)?;
            if change.kind != "document" {
                continue;
            }
            self.changed_count += 1;
            if self.changed_count <= MAX_LISTED
                && let Some(changes) = self.result["changes"].as_array_mut()
            {
                changes.push(json.clone());
            }
        }
        Ok(())
    }
}

/// The namespaces that a dry run would create, and the collections that it would create or change.
fn containers_of_dry_run(merged: &MergedBundle, applied: &Applied) -> Map<String, Value> {
    let mut namespaces = Vec::new();
    let mut changed_collections = HashSet::new();
    for change in &applied.changes {
        // Send only the name, because a namespace's other fields may refer to resources that do not
        // exist yet.
        if change.kind == "namespace" && change.op == "create" {
            namespaces.push(json!({"name": change.key}));
        } else if change.kind == "collection" {
            changed_collections.insert(change.key.as_str());
        }
    }
    let collections = table::array_items(&merged.json["collections"]).iter();
    let collections =
        collections.filter(|item| changed_collections.contains(key_path(item, &["name"]).as_str()));
    Map::from_iter([
        ("namespaces".to_owned(), namespaces.into()),
        ("collections".to_owned(), collections.cloned().collect()),
    ])
}

/// Joins an item's namespace and `fields` into a key, in the format that changes use.
fn key_path(item: &Value, fields: &[&str]) -> String {
    let mut names = vec![item["namespace"].as_str().unwrap_or("default")];
    names.extend(
        fields
            .iter()
            .map(|field| item[*field].as_str().unwrap_or_default()),
    );
    names.join("/")
}
