//! Lets a cache store compressed variants (such as gzip or Brotli) of a response body, so that a
//! cache hit need not be compressed again.
//!
//! The `compress` plugin runs in a layer outside the cache, and the two communicate through the
//! request's `Exchange`:
//!
//! 1. Before forwarding the request, `compress` calls `Encodings::set_compression_enabled` to record that
//!    compression is enabled.
//! 2. The cache checks that flag with `is_compression_enabled`, and attaches its entry's `Encodings` to the
//!    exchange with `attach`.
//! 3. `compress` takes them with `of`, and calls `get_or_compress` to reuse or create the variant that
//!    the client accepts.

use crate::exchange::Exchange;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A cached response body and its compressed variants.
pub struct Encodings {
    uncompressed: Bytes,
    variants: [OnceCell<Bytes>; Self::MAX_VARIANTS],
    on_variant_added: Box<dyn Fn() + Send + Sync>,
}

/// Whether the innermost compression layer is enabled.
#[derive(Clone)]
struct CompressionEnabled(bool);

impl Encodings {
    /// The maximum number of compressed variants per body.
    pub const MAX_VARIANTS: usize = 3;

    /// Wraps an uncompressed body. `on_variant_added` is called each time a compressed variant is
    /// added.
    pub fn new(uncompressed: Bytes, on_variant_added: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            uncompressed,
            variants: Default::default(),
            on_variant_added: Box::new(on_variant_added),
        }
    }

    /// Records in the exchange whether response compression is enabled, for an inner cache to read.
    pub fn set_compression_enabled(ctx: &Exchange, is_enabled: bool) {
        ctx.locals().insert(CompressionEnabled(is_enabled));
    }

    /// Returns whether an outer layer will compress the response, in which case a cache needs to
    /// store only the uncompressed body.
    pub fn is_compression_enabled(ctx: &Exchange) -> bool {
        ctx.locals()
            .get::<CompressionEnabled>()
            .is_some_and(|enabled| enabled.0)
    }

    /// Attaches the cached body and its compressed variants to the exchange, for the compression
    /// layer to take.
    pub fn attach(self: Arc<Self>, ctx: &Exchange) {
        ctx.request_locals().insert(self);
    }

    /// Takes the compressed variants that a cache offered for this exchange. Returns `None` if
    /// there are none, or if `body` is no longer the cached body.
    pub fn of(ctx: &Exchange, body: &Bytes) -> Option<Arc<Self>> {
        let attached = ctx.request_locals().remove::<Arc<Self>>()?;
        std::ptr::eq(&*attached.uncompressed, &**body).then_some(attached)
    }

    /// Returns the compressed variant at `index`, running `compress` to create it if necessary. The
    /// caller assigns each compression algorithm an index below [`Self::MAX_VARIANTS`]. Concurrent callers
    /// share one compression.
    ///
    /// # Errors
    /// Returns the error if `compress` fails.
    pub async fn get_or_compress<E>(
        &self,
        index: usize,
        compress: impl Future<Output = Result<Bytes, E>>,
    ) -> Result<Bytes, E> {
        let Some(cell) = self.variants.get(index) else {
            return compress.await;
        };
        let mut is_new = false;
        let variant = cell.get_or_try_init(|| {
            is_new = true;
            compress
        });
        let bytes = variant.await?.clone();
        if is_new {
            (self.on_variant_added)();
        }
        Ok(bytes)
    }

    /// Returns the size in bytes of each compressed variant created so far.
    pub fn sizes(&self) -> impl Iterator<Item = usize> {
        self.variants
            .iter()
            .filter_map(OnceCell::get)
            .map(Bytes::len)
    }
}

impl std::fmt::Debug for Encodings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.sizes()).finish()
    }
}
