//! Exports the namespaces that the caller can see, as a bundle without sensitive fields.
//! [`ExportReader`] reads the documents in pages, so that a large response needs little memory.

use super::lists::{documents_in, is_in_namespaces, namespaces};
use crate::blocking::run_blocking;
use crate::bundle_json::{document_json, resources_json};
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use axum::body::Body;
use axum::response::IntoResponse;
use dgate_api::messages::{ExportFormat, ExportQuery, MAX_LIMIT};
use dgate_control::{Control, DocumentQuery, LedgerError, PAGE_BYTES, StoredDocument};
use dgate_core::BoxError;
use dgate_model::config::{export_mark, to_yaml};
use dgate_model::resource::{self, Key, Kind, Spec, Stored, masks};
use dgate_model::shipped::has_working_data;
use futures_util::stream;
use http::header;
use serde_json::{Value, json};
use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::iter::once;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::admin::endpoints::export";

pub(super) async fn export(call: Call<ExportQuery>) -> ApiResult {
    let control = call.control();
    let query = call.query;
    let format = query.format.unwrap_or(ExportFormat::Json);
    let namespaces = namespaces(query.namespace.clone());
    let read = move || -> Result<Body, ApiError> {
        if let Some(name) = &query.namespace
            && control.state().get(&Key::namespace(name)).is_none()
        {
            let detail = format!("namespace `{name}` does not exist");
            return Err(ApiError::not_found(detail));
        }
        let mut reader = ExportReader::new(control, namespaces, &query);
        let is_small = reader.fits_in(PAGE_BYTES)?;
        if !is_small {
            // The export marker stops `${…}` from being expanded when the bundle is applied. Always
            // add it when streaming, because a later document may contain such text.
            export_mark::add(&mut reader.resources);
        }
        Ok(match (format, is_small) {
            (ExportFormat::Json, true) => reader.into_bundle()?.to_string().into(),
            (ExportFormat::Yaml, true) => to_yaml(&reader.into_bundle()?).into(),
            (ExportFormat::Json, false) => streamed(reader.into_json_chunks()),
            (ExportFormat::Yaml, false) => streamed(reader.into_yaml_chunks()),
        })
    };
    let body = run_blocking(read).await?;
    let media = match format {
        ExportFormat::Json => "application/json",
        // RFC 9512.
        ExportFormat::Yaml => "application/yaml",
    };
    Ok(([(header::CONTENT_TYPE, media)], body).into_response())
}

/// Creates a streaming body that produces each chunk on demand on a blocking thread. An error
/// aborts the response, so the client can detect the truncation.
pub(super) fn streamed<T: Into<Vec<u8>> + Send + 'static, E: Error + Send + Sync + 'static>(
    chunks: impl Iterator<Item = Result<T, E>> + Send + 'static,
) -> Body {
    Body::from_stream(stream::try_unfold(chunks, |mut chunks| async move {
        let (chunk, chunks) =
            dgate_model::blocking::spawn_blocking(move || (chunks.next(), chunks)).await?;
        let chunk = chunk
            .transpose()
            .inspect_err(|error| tracing::error!(target: LOG_TARGET, %error, "an export or a backup was aborted"))?;
        Ok::<_, BoxError>(chunk.map(|chunk| (Into::<Vec<u8>>::into(chunk), chunks)))
    }))
}

/// Omits a consumer's `disabled: false`, because applying that would end a later suspension.
fn exported_json(stored: &Stored) -> Value {
    let spec = &stored.spec;
    let mut json = spec.to_json_with_files();
    if let Some(updated_at) = stored.exported_version() {
        json["updated_at"] = updated_at.into();
    }
    if matches!(spec, Spec::Consumer(consumer) if !consumer.disabled)
        && let Some(fields) = json.as_object_mut()
    {
        fields.retain(|name, _| name != "disabled");
    }
    json
}

/// The resources and documents to export. Iterating yields the documents in non-empty pages.
struct ExportReader {
    /// The bundle without documents.
    resources: Value,
    control: Arc<Control>,
    state: Arc<resource::State>,
    namespaces: Option<BTreeSet<String>>,
    /// The pages that were read in advance.
    prefetched: VecDeque<Vec<StoredDocument>>,
    after: Option<Key>,
    ended: bool,
}

impl ExportReader {
    fn new(
        control: Arc<Control>,
        namespaces: Option<BTreeSet<String>>,
        query: &ExportQuery,
    ) -> Self {
        let state = control.state();
        let schemas = control.plugin_schemas();
        let visible = state
            .all()
            .filter(|(key, _)| is_in_namespaces(key, namespaces.as_ref()));
        Self {
            resources: resources_json(visible, |stored: &Stored| {
                masks::hidden(exported_json(stored), &schemas)
            })
            .into(),
            control,
            state,
            namespaces,
            prefetched: VecDeque::new(),
            after: None,
            ended: query.without_documents,
        }
    }

    /// Prefetches pages to determine whether the documents' JSON fits in `limit` bytes.
    fn fits_in(&mut self, limit: usize) -> Result<bool, LedgerError> {
        let mut size = 0;
        while size <= limit
            && let Some(page) = self.read_page()?
        {
            size += page.iter().map(|d| document_json(d).len()).sum::<usize>();
            self.prefetched.push_back(page);
        }
        Ok(size <= limit)
    }

    fn read_page(&mut self) -> Result<Option<Vec<StoredDocument>>, LedgerError> {
        while !self.ended {
            let mut page = documents_in(
                self.control.ledger(),
                self.namespaces.as_ref(),
                &DocumentQuery {
                    after: self.after.clone(),
                    limit: MAX_LIMIT,
                    ..DocumentQuery::default()
                },
            )?;
            self.ended = page.next.is_none();
            self.after = page.next;
            // Skip plugin records, working data, messages, and documents in collections created after
            // the state was read.
            page.items.retain(|document| {
                let key = &document.key;
                let collection = Key::new(Kind::Collection, &*key.namespace, key.place().0);
                let is_working_data =
                    document.expires_at.is_some() && has_working_data(&collection.name);
                let is_message = self.state.queue(&collection).is_some();
                !is_working_data && !is_message && self.state.get(&collection).is_some()
            });
            if !page.items.is_empty() {
                return Ok(Some(page.items));
            }
        }
        Ok(None)
    }

    /// Builds the entire bundle in memory.
    fn into_bundle(mut self) -> Result<Value, LedgerError> {
        let mut bundle = self.resources.take();
        let mut documents = Vec::new();
        for page in self {
            documents.extend(page?.iter().map(document_value));
        }
        if !documents.is_empty() {
            bundle[Kind::Document.plural()] = documents.into();
        }
        export_mark::add_if_needed(&mut bundle);
        Ok(bundle)
    }

    /// Serializes the bundle as JSON chunks.
    fn into_json_chunks(mut self) -> impl Iterator<Item = Result<String, LedgerError>> + Send {
        let mut head = self.resources.take().to_string();
        let mut pages = self.peekable();
        let has_documents = pages.peek().is_some();
        if has_documents {
            head.pop();
            head += if head == "{" { "" } else { "," };
            head += r#""documents":["#;
        }
        let pages = pages.enumerate().map(|(at, page)| {
            let items: Vec<_> = page?.iter().map(document_json).collect();
            Ok(if at == 0 { "" } else { "," }.to_owned() + &items.join(","))
        });
        once(Ok(head))
            .chain(pages)
            .chain(has_documents.then(|| Ok("]}".to_owned())))
    }

    /// Serializes the bundle as YAML chunks. The export must contain at least one document.
    fn into_yaml_chunks(self) -> impl Iterator<Item = Result<String, LedgerError>> + Send {
        const LIST: &str = "documents:\n";
        let head = to_yaml(&self.resources) + LIST;
        once(Ok(head)).chain(self.map(|page| {
            let items = page?.into_iter().map(|document| {
                let text = to_yaml(&json!({"documents": [document_value(&document)]}));
                text.strip_prefix(LIST).unwrap_or(&text).to_owned()
            });
            Ok(items.collect())
        }))
    }
}

impl Iterator for ExportReader {
    type Item = Result<Vec<StoredDocument>, LedgerError>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.prefetched.pop_front() {
            Some(page) => Some(Ok(page)),
            None => self.read_page().transpose(),
        }
    }
}

fn document_value(stored: &StoredDocument) -> Value {
    Spec::Document(Box::new(stored.document())).to_json()
}
