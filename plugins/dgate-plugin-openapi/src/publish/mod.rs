//! Publishes the OpenAPI document as the gateway's contract: with the gateway as its server, and
//! with the authentication and the errors of the routes that serve its operations.
//!
//! Routes change independently of the plugin, and the document may have a route of its own. Each
//! request therefore looks up the operations' routes, and the text is written again if they differ.

mod responses;
mod security;
mod tree;

use crate::api::{Api, Operation};
use crate::document::join;
use crate::servers::Mount;
use bytes::Bytes;
use dgate_core::plugin::{RouteContract, RouteLookup};
use dgate_core::{Body, Error, ErrorKind, Exchange, Request, Response};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use responses::ErrorResponses;
use security::SecuritySchemes;
use serde_json::Value;
use std::collections::{HashSet, VecDeque};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::Semaphore;
use tree::{Node, escape};

/// Different hosts, and the two versions in a rollout, can have different routes.
const MAX_CACHED_VERSIONS: usize = 4;

/// Everything that the published document is derived from, except the routes.
pub(crate) struct Source {
    pub(crate) json: String,
    pub(crate) api: Arc<Api>,
    pub(crate) mounts: Vec<Mount>,
    /// The plugin's own error statuses, for use outside a gateway.
    pub(crate) rejections: Vec<StatusCode>,
    pub(crate) is_mock: bool,
}

pub(crate) struct Publication {
    pub(crate) path: String,
    source: Source,
    /// The newest version comes first.
    versions: Mutex<VecDeque<Arc<PublishedDocument>>>,
    /// Lets requests for the document occupy only one thread.
    thread: Arc<Semaphore>,
}

/// The document for one configuration of the routes.
pub(crate) struct PublishedDocument {
    /// The contract of each operation's route.
    contracts: Vec<RouteContract>,
    /// The JSON text, in pieces between which the gateway's address belongs.
    pieces: Vec<Bytes>,
}

impl Publication {
    pub(crate) fn new(path: String, source: Source) -> Self {
        Self {
            path,
            source,
            versions: Mutex::default(),
            thread: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns the document for a request with these headers.
    pub(crate) async fn document(
        self: Arc<Self>,
        ctx: &Exchange,
        headers: HeaderMap,
    ) -> Result<Arc<PublishedDocument>, Error> {
        let ctx = ctx.clone();
        let permit = self.thread.clone().acquire_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let mut req = Request::new(Body::empty());
            *req.headers_mut() = headers;
            self.version_for(self.contracts(&ctx, &req))
        });
        task.await
            .map_err(|error| Error::new(ErrorKind::Internal).with_cause(error))?
            .map_err(|error| Error::new(ErrorKind::Internal).with_cause(error))
    }

    /// Finds the route of each operation. Where there is none, the document's own route stands in.
    fn contracts(&self, ctx: &Exchange, req: &Request) -> Vec<RouteContract> {
        let routes = ctx.vars().get::<RouteLookup>().cloned();
        let find = |method: &Method, path: &str| routes.as_ref()?.find(ctx, req, method, path);
        let fallback = find(&Method::GET, &self.path).unwrap_or_else(|| {
            let mut contract = RouteContract::default();
            contract.error_statuses.extend(&self.source.rejections);
            contract
        });
        let mut contracts = Vec::new();
        for operation in &self.source.api.operations {
            let prefix = self.source.prefix(operation.server);
            let path = format!("{prefix}{}", operation.template.example());
            contracts.push(find(&operation.method, &path).unwrap_or_else(|| fallback.clone()));
        }
        contracts
    }

    fn version_for(
        &self,
        contracts: Vec<RouteContract>,
    ) -> serde_json::Result<Arc<PublishedDocument>> {
        let mut versions = self.versions.lock();
        if let Some(known) = versions.iter().find(|known| known.contracts == contracts) {
            return Ok(known.clone());
        }
        let pieces = self.source.write(&contracts)?;
        let document = Arc::new(PublishedDocument { contracts, pieces });
        versions.push_front(document.clone());
        versions.truncate(MAX_CACHED_VERSIONS);
        Ok(document)
    }
}

impl Source {
    /// The path at which clients reach a server's operations.
    fn prefix(&self, server: Option<usize>) -> &str {
        let find = |server| self.mounts.iter().find(|mount| mount.server == server);
        let mount = find(server).or_else(|| find(None));
        mount.map_or("", |mount| &mount.prefix)
    }

    fn write(&self, contracts: &[RouteContract]) -> serde_json::Result<Vec<Bytes>> {
        let mut root = Node::Source(serde_json::from_str(&self.json)?);
        // Several paths can refer to one Operation Object.
        let mut pointers = HashSet::new();
        let operations: Vec<_> = std::iter::zip(&self.api.operations, contracts)
            .filter(|(operation, _)| pointers.insert(&operation.pointer))
            .collect();
        self.replace_servers(&mut root);
        declare_security(&mut root, &operations);
        // The responses of a mock are the list from which `Prefer` selects.
        let mut responses = ErrorResponses::new(!self.is_mock);
        for (operation, contract) in operations {
            responses.declare(&mut root, &operation.pointer, &contract.error_statuses);
        }
        Ok(root.to_pieces())
    }

    fn replace_servers(&self, root: &mut Node<'_>) {
        let servers = |prefix: &str| {
            let server = Node::with_field("url", Node::GatewayUrl(prefix.to_owned()));
            Node::Array(vec![server])
        };
        remove_servers(root, Level::Root);
        let base_path = self.prefix(None);
        set_field(root, "", "servers", servers(base_path));
        for operation in &self.api.operations {
            let prefix = self.prefix(operation.server);
            if prefix != base_path {
                set_field(root, &operation.pointer, "servers", servers(prefix));
            }
        }
    }
}

/// Declares the authentication once for the document if all operations share it, and otherwise for
/// each operation.
fn declare_security(root: &mut Node<'_>, operations: &[(&Operation, &RouteContract)]) {
    let mut schemes = SecuritySchemes::from_document(root);
    let inherited = root.value_at("/security");
    let mut all_logins = operations.iter().map(|(_, contract)| &contract.logins);
    let first = all_logins.next();
    let shared_logins = first.filter(|first| all_logins.all(|logins| logins == *first));
    let mut lists = Vec::new();
    if let Some(logins) = shared_logins {
        lists.push(("", None, logins));
    }
    for (operation, contract) in operations {
        let own = root.value_at(&join(&operation.pointer, "security"));
        if own.is_array() {
            lists.push((&operation.pointer, Some(own), &contract.logins));
        } else if shared_logins.is_none() {
            lists.push((&operation.pointer, None, &contract.logins));
        }
    }
    for (pointer, own, logins) in lists {
        if logins.is_empty() {
            continue;
        }
        let combined = schemes.combine(own.as_ref().unwrap_or(&inherited), logins);
        if !combined.is_empty() {
            set_field(root, pointer, "security", Value::from(combined).into());
        }
    }
    schemes.define(root);
}

fn set_field<'a>(root: &mut Node<'a>, pointer: &str, name: &str, value: Node<'a>) {
    if let Some(fields) = root.at(pointer).and_then(Node::fields) {
        fields.insert(name.to_owned(), value);
    }
}

/// The objects that can lead to a `servers` list. Elsewhere, `servers` may be an ordinary property
/// name.
#[derive(Clone, Copy)]
enum Level {
    Root,
    Components,
    Paths,
    PathItem,
    Operations,
    Operation,
}

fn remove_servers(node: &mut Node<'_>, level: Level) {
    let Some(fields) = node.fields() else {
        return;
    };
    if matches!(level, Level::Root | Level::PathItem | Level::Operation) {
        fields.shift_remove("servers");
    }
    for (name, child) in fields {
        let child_level = match (level, name.as_str()) {
            (Level::Root, "components") => Level::Components,
            (Level::Root, "paths") | (Level::Components, "pathItems") => Level::Paths,
            (Level::Paths, _) => Level::PathItem,
            (Level::PathItem, "additionalOperations") => Level::Operations,
            (Level::PathItem | Level::Operations, _) => Level::Operation,
            _ => continue,
        };
        remove_servers(child, child_level);
    }
}

impl PublishedDocument {
    pub(crate) fn respond(&self, ctx: &Exchange) -> Response {
        let address = Bytes::from(escape(&gateway_address(ctx)));
        let mut chunks = VecDeque::new();
        for piece in &self.pieces {
            if !chunks.is_empty() {
                // An empty URL would refer to the document itself.
                let is_empty_url = address.is_empty() && piece.starts_with(b"\"");
                let root = Bytes::from_static(b"/");
                chunks.push_back(if is_empty_url { root } else { address.clone() });
            }
            chunks.push_back(piece.clone());
        }
        let length = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        let mut response = Response::new(Body::new(Chunks { chunks, length }));
        let media_type = HeaderValue::from_static("application/json");
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, media_type);
        response
    }
}

/// The URL that the client has used, up to the routes' paths. It is empty outside a gateway.
fn gateway_address(ctx: &Exchange) -> String {
    let Some(address) = &ctx.client().address else {
        return String::new();
    };
    let scheme = if address.https { "https" } else { "http" };
    let host = String::from_utf8_lossy(address.host.as_bytes());
    let prefix = address.prefix.as_deref().unwrap_or_default();
    format!("{scheme}://{host}{}", prefix.trim_end_matches('/'))
}

/// A body in parts, so that responses share the large ones.
struct Chunks {
    chunks: VecDeque<Bytes>,
    /// The number of bytes in `chunks`.
    length: u64,
}

impl http_body::Body for Chunks {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = self.chunks.pop_front();
        self.length -= chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.chunks.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.length)
    }
}
