//! The native object behind `createCipheriv` and `createDecipheriv` in `node:crypto` (see
//! `cipher.ts`).

use super::algorithm::CryptoError;
use super::key::CryptoKey;
use super::modes::Cipher;
use super::{Bytes, KeyMaterial, charge, run_operation};
use crate::engine::long_calls::{self, estimate_for_bytes};
use crate::engine::raw::{self, MemoryCharge};
use rquickjs::class::Trace;
use rquickjs::{ArrayBuffer, Class, Ctx, JsLifetime, Result};

const ALREADY_FINISHED: CryptoError = CryptoError::Operation("final was already called");

/// A streaming encryption or decryption in progress.
#[derive(Trace, JsLifetime)]
#[rquickjs::class(rename = "Cipher")]
pub(crate) struct CipherHandle {
    #[qjs(skip_trace)]
    cipher: Option<Cipher>,
    #[qjs(skip_trace)]
    _charge: Option<MemoryCharge>,
}

/// Starts a streaming encryption or decryption.
///
/// # Errors
/// Fails if the key is not an AES key, or if `iv` is invalid for its mode.
pub(super) fn start<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    encrypt: bool,
    iv: Bytes,
) -> Result<Class<'js, CipherHandle>> {
    let key = key.try_borrow()?.key.clone();
    let cipher = run_operation(&ctx, estimate_for_bytes(iv.0.len()), move || match &*key {
        CryptoKey::Aes(key) => key.start(encrypt, &iv.0, 128),
        _ => Err(CryptoError::Operation("this key cannot encrypt")),
    })?;
    let handle = CipherHandle {
        cipher: Some(cipher),
        _charge: charge(&ctx, 0)?,
    };
    Class::instance(ctx, handle)
}

/// Runs `step` on the cipher, using the input size `bytes` to estimate its duration. The cipher
/// remains usable if the step fails.
fn run_step<'js, T: Send + 'static>(
    ctx: &Ctx<'js>,
    handle: &Class<'js, CipherHandle>,
    bytes: usize,
    step: impl FnOnce(&mut Cipher) -> std::result::Result<T, CryptoError> + Send + 'static,
) -> Result<T> {
    let mut handle = handle.try_borrow_mut()?;
    let cipher = handle.cipher.take();
    let mut cipher = cipher.ok_or_else(|| ALREADY_FINISHED.throw(ctx))?;
    let (result, cipher) = long_calls::run(ctx, estimate_for_bytes(bytes), move || {
        (step(&mut cipher), cipher)
    })?;
    handle.cipher = Some(cipher);
    result.map_err(|error| error.throw(ctx))
}

/// See [`Cipher::authenticate`].
pub(super) fn authenticate<'js>(
    ctx: Ctx<'js>,
    handle: Class<'js, CipherHandle>,
    data: Bytes,
) -> Result<()> {
    run_step(&ctx, &handle, data.0.len(), move |cipher| {
        cipher.authenticate(&data.0)
    })
}

/// See [`Cipher::update`].
pub(super) fn update<'js>(
    ctx: Ctx<'js>,
    handle: Class<'js, CipherHandle>,
    data: Bytes,
    padded: bool,
) -> Result<ArrayBuffer<'js>> {
    let data = run_step(&ctx, &handle, data.0.len(), move |cipher| {
        cipher.update(data.0, padded)
    })?;
    raw::buffer(&ctx, &data)
}

/// See [`Cipher::finish`].
pub(super) fn finish<'js>(
    ctx: Ctx<'js>,
    handle: Class<'js, CipherHandle>,
    padded: bool,
    tag: Bytes,
) -> Result<ArrayBuffer<'js>> {
    let cipher = handle
        .try_borrow_mut()?
        .cipher
        .take()
        .ok_or(ALREADY_FINISHED);
    let data = cipher.and_then(|cipher| cipher.finish(padded, &tag.0));
    raw::buffer(&ctx, &data.map_err(|error| error.throw(&ctx))?)
}
