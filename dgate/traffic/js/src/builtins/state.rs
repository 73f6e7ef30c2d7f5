//! Native functions and access control for `dgate/state`. A module can read and write the
//! collections in its own namespace, and read public collections in other namespaces.

use super::state_request::{StateRequest, to_outcome};
use crate::engine::call::Call;
use crate::engine::store::{DocumentPath, DocumentStore, StoreError};
use crate::engine::text::Text;
use crate::engine::vm::vm;
use futures_util::FutureExt;
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, Object, Promise, Result};
use std::borrow::Cow;
use std::sync::Arc;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("stateRequest", Func::from(start_request))?;
    native.set("stateIsPersistent", Func::from(is_persistent))
}

/// Installs `document`, the synchronous read that DGate 2 modules expect.
pub(super) fn install_document<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("document", Func::from(read_sync))
}

/// A collection that the module may access.
struct CollectionAccess {
    namespace: String,
    collection: String,
    /// The collection belongs to another namespace. It can be read if it is public.
    is_cross_namespace: bool,
}

impl CollectionAccess {
    /// Like [`Self::resolve`], for sending to a queue, which its binding also allows.
    fn resolve_queue(call: &Call, name: &str) -> std::result::Result<Self, StoreError> {
        if !call.module.env.has_queue(name) {
            return Self::resolve(call, name)?.writable();
        }
        Ok(Self {
            namespace: call.module.namespace.to_string(),
            collection: name.to_owned(),
            is_cross_namespace: false,
        })
    }

    fn resolve(call: &Call, name: &str) -> std::result::Result<Self, StoreError> {
        let permissions = &call.module.permissions.state;
        if let Some(names) = permissions
            && !names.iter().any(|n| n == name)
            && !call.module.env.has_collection(name)
        {
            let message = format!("collection `{name}` is not in permissions.state of the module");
            return Err(StoreError::new("forbidden", message));
        }
        let own_namespace = &*call.module.namespace;
        let (namespace, collection) = name.split_once('/').unwrap_or((own_namespace, name));
        Ok(Self {
            namespace: namespace.to_owned(),
            collection: collection.to_owned(),
            is_cross_namespace: namespace != own_namespace,
        })
    }

    fn store<'a>(&self, call: &'a Call) -> Cow<'a, Arc<dyn DocumentStore>> {
        let exchange = call.exchange();
        call.gateway
            .collection(&call.module, &exchange, &self.namespace, &self.collection)
    }

    fn writable(self) -> std::result::Result<Self, StoreError> {
        if self.is_cross_namespace {
            return Err(StoreError::new(
                "forbidden",
                "collections of other namespaces are read-only",
            ));
        }
        Ok(self)
    }

    async fn readable(self, call: &Call) -> std::result::Result<Self, StoreError> {
        let state = call.gateway.state(&call.module);
        if self.is_cross_namespace && !state.is_public(&self.namespace, &self.collection).await {
            let message = format!(
                "public collection `{}/{}` does not exist",
                self.namespace, self.collection
            );
            return Err(StoreError::new("forbidden", message));
        }
        Ok(self)
    }
}

fn start_request<'js>(
    ctx: Ctx<'js>,
    Text(name): Text,
    request: Object<'js>,
) -> Result<Promise<'js>> {
    let vm = vm(&ctx)?;
    let owner = vm.call(&ctx, "dgate/state")?;
    let mut request = StateRequest::parse(&request)?;
    // Check this outside the future, which is never polled if the hook returns without awaiting it.
    let allowed = if request.is_write() {
        owner.check_side_effect("changing documents")
    } else {
        Ok(())
    };
    let call = owner.clone();
    let host_environment = call.module.services.host_environment.as_ref();
    let token = host_environment.and_then(|environment| environment.store_request_token());
    let work = async move {
        let _token = token;
        allowed.map_err(|message| StoreError::new("forbidden", message))?;
        let access = if request.is_for_producer() {
            CollectionAccess::resolve_queue(&call, &name)?
        } else {
            CollectionAccess::resolve(&call, &name)?
        };
        for queue in request.queues_mut() {
            *queue = CollectionAccess::resolve_queue(&call, queue)?.collection;
        }
        if request.needs_catch_up() {
            call.gateway.state(&call.module).catch_up().await?;
        }
        let access = if request.is_write() {
            access.writable()?
        } else {
            access.readable(&call).await?
        };
        let store = access.store(&call);
        request
            .execute(&**store, &access.namespace, &access.collection)
            .await
    };
    let (operation, promise) = vm.start(&ctx, &owner, work.map(to_outcome))?;
    vm.capture_call_site(&ctx, operation)?;
    Ok(promise)
}

fn is_persistent(ctx: Ctx<'_>) -> Result<bool> {
    let call = vm(&ctx)?.call(&ctx, "isPersistent")?;
    Ok(call.gateway.state(&call.module).is_persistent())
}

/// Reads a document's JSON synchronously. This works because the gateway's stores complete reads
/// immediately.
fn read_sync(ctx: Ctx<'_>, Text(name): Text, Text(id): Text) -> Result<Option<String>> {
    let call = vm(&ctx)?.call(&ctx, "getDocument")?;
    let read = async {
        let access = CollectionAccess::resolve(&call, &name)?
            .readable(&call)
            .await?;
        let state = access.store(&call);
        let path = DocumentPath::new(&access.namespace, &access.collection, &id);
        state.read(path).await
    };
    let message = match read.now_or_never() {
        Some(Ok(found)) => return Ok(found.map(|document| document.data)),
        // DGate 2 did not require collections to be declared, so a missing collection is not an
        // error.
        Some(Err(error)) if error.code == "not_found" => return Ok(None),
        Some(Err(error)) => error.message,
        None => "the store does not support synchronous reads: use `dgate/state`".to_owned(),
    };
    Err(Exception::throw_message(&ctx, &message))
}
