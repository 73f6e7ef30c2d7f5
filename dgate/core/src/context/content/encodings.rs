//! Lets a cache store the compressed variants of a response body, which the `compress` plugin
//! produces in an outer layer.

use crate::exchange::Exchange;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A cached response body and its compressed variants.
pub struct Encodings {
    uncompressed: Bytes,
    variants: [OnceCell<Bytes>; Self::FORMS],
    on_variant_added: Box<dyn Fn() + Send + Sync>,
}

/// Whether the innermost compression layer is enabled.
#[derive(Clone)]
struct CompressionEnabled(bool);

impl Encodings {
    /// The maximum number of compressed variants per body.
    pub const FORMS: usize = 3;

    /// Wraps an uncompressed body. `on_variant_added` is called each time a compressed variant is
    /// added.
    pub fn new(uncompressed: Bytes, on_variant_added: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            uncompressed,
            variants: Default::default(),
            on_variant_added: Box::new(on_variant_added),
        }
    }

    /// Tells inner layers whether an outer layer will compress the response.
    pub fn announce(ctx: &Exchange, compresses: bool) {
        ctx.locals().insert(CompressionEnabled(compresses));
    }

    /// Returns whether an outer layer will compress the response, in which case a cache needs to
    /// store only the uncompressed body.
    pub fn is_announced(ctx: &Exchange) -> bool {
        ctx.locals()
            .get::<CompressionEnabled>()
            .is_some_and(|announced| announced.0)
    }

    /// Makes the cached body and its compressed variants available to outer layers.
    pub fn offer(self: Arc<Self>, ctx: &Exchange) {
        ctx.request_locals().insert(self);
    }

    /// Takes the compressed variants that a cache offered for this exchange. Returns `None` if
    /// there are none, or if `body` is no longer the cached body.
    pub fn of(ctx: &Exchange, body: &Bytes) -> Option<Arc<Self>> {
        let offered = ctx.request_locals().remove::<Arc<Self>>()?;
        std::ptr::eq(&*offered.uncompressed, &**body).then_some(offered)
    }

    /// Returns the compressed variant at index `form` (less than [`Self::FORMS`]), creating it with
    /// `make` if necessary. Concurrent callers wait for a single `make` to finish.
    ///
    /// # Errors
    /// Returns the error if `make` fails.
    pub async fn get_or_make<E>(
        &self,
        form: usize,
        make: impl Future<Output = Result<Bytes, E>>,
    ) -> Result<Bytes, E> {
        let Some(cell) = self.variants.get(form) else {
            return make.await;
        };
        let mut is_new = false;
        let variant = cell.get_or_try_init(|| {
            is_new = true;
            make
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
