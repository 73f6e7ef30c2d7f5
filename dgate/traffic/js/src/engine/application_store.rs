//! Implements the internal `DocumentStore` trait on top of a [`StateStore`] supplied by an
//! embedding application. Such a store does not track revisions, so `if_revision` is rejected.

use super::store::{
    DocumentPath, DocumentStore, Page, Precondition, Query, RecordPage, StateFailure, StateRecord,
    StateStore, StoreError,
};
use async_trait::async_trait;
use dgate_model::resource::Increment;
use std::sync::Arc;
use std::time::Duration;

pub(crate) fn adapt(store: Arc<dyn StateStore>) -> Arc<dyn DocumentStore> {
    match store.clone().into_document_store() {
        Some(built_in) => built_in,
        None => Arc::new(ApplicationStore(store)),
    }
}

struct ApplicationStore(Arc<dyn StateStore>);

fn reject_revision(condition: Precondition) -> Result<(), StoreError> {
    if condition.revision.is_some() {
        let message = "this application's store does not support `if_revision`: use `if_version`";
        return Err(StoreError::new("invalid", message));
    }
    Ok(())
}

/// Converts a write error. After `unavailable`, the outcome is unknown, because the store may have
/// applied the write before it failed.
fn write_failure(error: StoreError) -> StateFailure {
    StateFailure {
        is_outcome_unknown: error.code == "unavailable",
        error,
    }
}

#[async_trait]
impl DocumentStore for ApplicationStore {
    async fn read(&self, path: DocumentPath<'_>) -> Result<Option<StateRecord>, StoreError> {
        let found = self.0.get(path.namespace, path.collection, path.id).await?;
        Ok(found.map(StateRecord::from))
    }

    async fn write(
        &self,
        path: DocumentPath<'_>,
        data: String,
        condition: Precondition,
        ttl: Option<Duration>,
    ) -> Result<StateRecord, StateFailure> {
        reject_revision(condition)?;
        let put = self.0.put(
            path.namespace,
            path.collection,
            path.id,
            data,
            condition.version,
            ttl,
        );
        put.await.map(StateRecord::from).map_err(write_failure)
    }

    async fn add(
        &self,
        path: DocumentPath<'_>,
        increment: &Increment,
    ) -> Result<i64, StateFailure> {
        let added = self
            .0
            .increment(path.namespace, path.collection, path.id, increment);
        added.await.map_err(write_failure)
    }

    async fn remove(
        &self,
        path: DocumentPath<'_>,
        condition: Precondition,
    ) -> Result<(), StateFailure> {
        reject_revision(condition)?;
        let DocumentPath {
            namespace,
            collection,
            id,
        } = path;
        let deleted = match condition.version {
            Some(version) => self.0.delete_if_version(namespace, collection, id, version),
            None => self.0.delete(namespace, collection, id),
        };
        deleted.await.map_err(write_failure)
    }

    async fn page(
        &self,
        namespace: &str,
        collection: &str,
        query: Query,
    ) -> Result<RecordPage, StoreError> {
        let Page { items, next } = self.0.list(namespace, collection, query).await?;
        let items = items.into_iter().map(StateRecord::from).collect();
        Ok(RecordPage { items, next })
    }

    async fn is_public(&self, namespace: &str, collection: &str) -> bool {
        self.0.is_public(namespace, collection).await
    }

    async fn catch_up(&self) -> Result<(), StoreError> {
        self.0.catch_up().await
    }

    fn is_persistent(&self) -> bool {
        true
    }
}
