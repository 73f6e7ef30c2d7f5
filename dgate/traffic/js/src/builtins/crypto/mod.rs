//! Native cryptography functions, based on aws-lc-rs. They back the global `crypto` (`crypto.js`,
//! the module `dgate:webcrypto`), `dgate/crypto` (`dgate_crypto.js`) and `node:crypto` (`node.ts`
//! and the other TypeScript files).
//!
//! `crypto.js` implements the W3C interface: names, parameters, usages and formats. The functions
//! here take a parsed key and bytes, and run one operation per call. Key material never becomes a
//! JavaScript value, except by an export.
//!
//! Operations are synchronous from the engine's point of view, and most take microseconds.
//! Operations that `cost.rs` expects to be slow are moved off the worker thread. They cannot be
//! interrupted, so their size is limited: imported RSA keys to 8192 bits, generated RSA keys to
//! 4096 bits, PBKDF2 and HKDF in `secret.rs`, scrypt in `scrypt.ts`, and password hashes in
//! `password.rs`. No operation starts once the invocation has exceeded its CPU limit.

mod aes;
mod algorithm;
#[cfg(test)]
pub(crate) mod cases;
mod cipher;
mod cost;
mod curves;
mod der;
mod hasher;
mod jwk;
mod key;
mod modes;
mod password;
mod rsa;
mod scrypt;
mod secret;
#[cfg(test)]
mod tests;
mod text;
mod x25519;

use self::aes::Parameters;
use self::algorithm::{CryptoError, Hash};
use self::hasher::Hasher;
use self::jwk::Jwk;
use self::key::{Algorithm, CryptoKey, Data};
use self::scrypt::ScryptCost;
use super::builtin::Builtin;
use crate::engine::json::time_limit_error;
use crate::engine::long_calls::{self, estimate_for_bytes};
use crate::engine::raw::{self, MemoryCharge};
use crate::engine::text::Text;
use crate::engine::vm::vm;
use aws_lc_rs::{constant_time, digest};
use rquickjs::class::Trace;
use rquickjs::{
    Array, ArrayBuffer, Class, Ctx, Exception, FromJs, Function, IntoJs, JsLifetime, Object,
    Result, TypedArray, Value,
};
use std::sync::Arc;
use std::time::Duration;

#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    module!("dgate:webcrypto", "crypto/crypto.js").optional().natives(&[install_basic, install_subtle]).hints(&["crypto", "CryptoKey", "subtle"]),
    module!("dgate/crypto", "crypto/dgate_crypto.js").optional().natives(&[install_basic, install_bcrypt]).public(),
    part!("crypto/node").node("crypto"),
    part!("crypto/native").natives(&[install_basic, install_subtle, install_node]),
    part!("crypto/argon2"),
    part!("crypto/cipher"),
    part!("crypto/hash"),
    part!("crypto/keys"),
    part!("crypto/pem"),
    part!("crypto/scrypt"),
    part!("crypto/sign"),
];

/// Maximum number of bytes per call of `randomBytes`.
const MAX_RANDOM_BYTES: usize = 16 * 64 * 1024;

/// The estimated memory that a key, hash or cipher uses outside the engine, excluding its secret.
const OBJECT_OVERHEAD_BYTES: usize = 1024;

/// An opaque handle to a parsed key. `crypto.js` never exposes it to user modules.
#[derive(Trace, JsLifetime)]
#[rquickjs::class(rename = "KeyMaterial")]
pub(crate) struct KeyMaterial {
    #[qjs(skip_trace)]
    key: Arc<CryptoKey>,
    #[qjs(skip_trace)]
    _charge: Option<MemoryCharge>,
}

/// The bytes of a buffer or view, copied out of the engine.
struct Bytes(Vec<u8>);

impl<'js> FromJs<'js> for Bytes {
    fn from_js(ctx: &Ctx<'js>, value: Value<'js>) -> Result<Self> {
        check_cpu_limit(ctx)?;
        raw::copy_bytes(&value).map(Self).ok_or_else(|| {
            Exception::throw_type(ctx, "an ArrayBuffer or a view of one is expected")
        })
    }
}

macro_rules! set {
    ($ctx:ident, $native:ident; $($name:literal: $function:expr,)*) => {
        $($native.set($name, Function::new($ctx.clone(), $function)?.with_name($name)?)?;)*
    };
}

/// Installs the functions that need no key object.
fn install_basic<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    set! { ctx, native;
        "createHash": Hasher::plain,
        "createHmac": Hasher::keyed,
        "randomBytes": random_bytes,
        "randomUUID": random_uuid,
        "randomBelow": random_below,
        "timingSafeEqual": timing_safe_equal,
    }
    Ok(())
}

fn install_bcrypt<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    set! { ctx, native;
        "bcryptHash": password::bcrypt_hash,
        "bcryptVerify": password::bcrypt_verify,
    }
    Ok(())
}

/// Installs the operations of `crypto.subtle`.
fn install_subtle<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    set! { ctx, native;
        "digest": hash,
        "importKey": import_key,
        "exportKey": export_key,
        "generateKey": generate_key,
        "describe": describe,
        "sign": sign,
        "verify": verify,
        "encrypt": encrypt,
        "decrypt": decrypt,
        "agree": agree,
        "hkdf": hkdf,
        "pbkdf2": pbkdf2,
    }
    Ok(())
}

/// Installs the functions that are specific to `node:crypto`.
fn install_node<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    set! { ctx, native;
        "argon2": password::argon2,
        "scrypt": scrypt,
        "startHash": Hasher::for_node,
        "startCipher": cipher::start,
        "authenticate": cipher::authenticate,
        "updateCipher": cipher::update,
        "finishCipher": cipher::finish,
    }
    Ok(())
}

/// Throws if the CPU limit is exceeded. The engine itself only checks every few thousand calls, and
/// a single operation can take seconds.
fn check_cpu_limit(ctx: &Ctx<'_>) -> Result<()> {
    if vm(ctx).is_ok_and(|vm| vm.clock.is_cpu_budget_exhausted()) {
        Err(time_limit_error(ctx))
    } else {
        Ok(())
    }
}

/// Runs an operation, on another thread if it is expected to be slow, and throws any error as a
/// `DOMException`.
fn run_operation<T: Send + 'static>(
    ctx: &Ctx<'_>,
    estimate: Duration,
    operation: impl FnOnce() -> std::result::Result<T, CryptoError> + Send + 'static,
) -> Result<T> {
    long_calls::run(ctx, estimate, operation)?.map_err(|error| error.throw(ctx))
}

/// Charges an object that holds `size` bytes of secret data against the memory limit. Returns
/// `None` in an engine without limits.
fn charge(ctx: &Ctx<'_>, size: usize) -> Result<Option<MemoryCharge>> {
    let vm = vm(ctx).ok();
    vm.map(|vm| vm.charge(ctx, OBJECT_OVERHEAD_BYTES + size))
        .transpose()
}

fn fill_random(ctx: &Ctx<'_>, bytes: &mut [u8]) -> Result<()> {
    getrandom::fill(bytes)
        .map_err(|_| CryptoError::Operation("the random number generator failed").throw(ctx))
}

fn random_bytes<'js>(ctx: Ctx<'js>, count: Value<'js>) -> Result<TypedArray<'js, u8>> {
    let Some(count) = count.as_number() else {
        return Err(Exception::throw_type(&ctx, "a number of bytes is expected"));
    };
    if count.fract() != 0.0 || !(0.0..=MAX_RANDOM_BYTES as f64).contains(&count) {
        let message = format!("a number of bytes between 0 and {MAX_RANDOM_BYTES} is expected");
        return Err(Exception::throw_range(&ctx, &message));
    }
    check_cpu_limit(&ctx)?;
    let mut bytes = vec![0; count as usize];
    fill_random(&ctx, &mut bytes)?;
    raw::bytes_array(&ctx, &bytes)
}

/// Generates a version 4 UUID (RFC 9562).
fn random_uuid(ctx: Ctx<'_>) -> Result<String> {
    let mut bytes = [0; 16];
    fill_random(&ctx, &mut bytes)?;
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let mut uuid = text::hex(&bytes);
    for at in [20, 16, 12, 8] {
        uuid.insert(at, '-');
    }
    Ok(uuid)
}

/// Returns a uniformly distributed integer in `0..limit`. `limit` is capped at 2⁴⁸.
fn random_below(ctx: Ctx<'_>, limit: f64) -> Result<f64> {
    let limit = (limit as u64).clamp(1, 1 << 48);
    let unbiased_limit = u64::MAX - u64::MAX % limit;
    loop {
        let mut bytes = [0; 8];
        fill_random(&ctx, &mut bytes)?;
        let number = u64::from_ne_bytes(bytes);
        if number < unbiased_limit {
            return Ok((number % limit) as f64);
        }
    }
}

fn timing_safe_equal(ctx: Ctx<'_>, a: Bytes, b: Bytes) -> Result<bool> {
    if a.0.len() != b.0.len() {
        return Err(Exception::throw_range(
            &ctx,
            "the inputs must have the same length",
        ));
    }
    long_calls::run(&ctx, estimate_for_bytes(a.0.len()), move || {
        constant_time::verify_slices_are_equal(&a.0, &b.0).is_ok()
    })
}

fn hash<'js>(ctx: Ctx<'js>, hash: u32, data: Bytes) -> Result<ArrayBuffer<'js>> {
    let hash = Hash::from_index(hash).map_err(|error| error.throw(&ctx))?;
    let estimate = estimate_for_bytes(data.0.len());
    let sum = long_calls::run(&ctx, estimate, move || {
        digest::digest(hash.digest(), &data.0)
    })?;
    raw::buffer(&ctx, sum.as_ref())
}

fn import_key<'js>(
    ctx: Ctx<'js>,
    Text(algorithm): Text,
    parameter: u32,
    Text(format): Text,
    data: Value<'js>,
) -> Result<Class<'js, KeyMaterial>> {
    check_cpu_limit(&ctx)?;
    let data = if format == "jwk" {
        Data::Jwk(read_jwk(&ctx, data)?)
    } else {
        match (&*format, Bytes::from_js(&ctx, data)?.0) {
            ("raw", bytes) => Data::Raw(bytes),
            ("spki", bytes) => Data::Spki(bytes),
            ("pkcs8", bytes) => Data::Pkcs8(bytes),
            _ => return Err(Exception::throw_type(&ctx, "unknown key format")),
        }
    };
    let key = Algorithm::new(&algorithm, parameter)
        .and_then(|algorithm| CryptoKey::import(algorithm, data));
    material(&ctx, key.map_err(|error| error.throw(&ctx))?)
}

/// Returns an `ArrayBuffer` or the members of a JWK. `null` if the key does not support the format.
fn export_key<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    Text(format): Text,
) -> Result<Value<'js>> {
    let key = key.try_borrow()?;
    if format != "jwk" {
        return match key.key.export(&format).map_err(|error| error.throw(&ctx))? {
            Some(bytes) => raw::buffer(&ctx, &bytes)?.into_js(&ctx),
            None => Ok(Value::new_null(ctx)),
        };
    }
    let jwk = key.key.jwk().map_err(|error| error.throw(&ctx))?;
    let object = Object::new(ctx)?;
    for (name, text) in jwk.members() {
        object.set(name, text)?;
    }
    Ok(object.into_value())
}

/// Creates a secret key, or a public and a private key.
fn generate_key<'js>(
    ctx: Ctx<'js>,
    Text(algorithm): Text,
    parameter: u32,
    bits: u32,
) -> Result<Vec<Class<'js, KeyMaterial>>> {
    check_cpu_limit(&ctx)?;
    let algorithm = Algorithm::new(&algorithm, parameter).map_err(|error| error.throw(&ctx))?;
    let estimate = cost::estimate_key_generation(algorithm);
    let (first, second) =
        run_operation(&ctx, estimate, move || CryptoKey::generate(algorithm, bits))?;
    let keys = std::iter::once(first).chain(second);
    keys.map(|key| material(&ctx, key)).collect()
}

/// Returns the type of a key, its size in bits and its public exponent.
fn describe<'js>(ctx: Ctx<'js>, key: Class<'js, KeyMaterial>) -> Result<Array<'js>> {
    let key = key.try_borrow()?;
    let parts = Array::new(ctx.clone())?;
    parts.set(0, key.key.kind())?;
    parts.set(1, key.key.bits() as u32)?;
    if !key.key.exponent().is_empty() {
        parts.set(2, raw::bytes_array(&ctx, key.key.exponent())?)?;
    }
    Ok(parts)
}

fn sign<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    data: Bytes,
    option: u32,
) -> Result<ArrayBuffer<'js>> {
    let key = key.try_borrow()?.key.clone();
    let estimate = cost::estimate_operation(&key, data.0.len());
    let signature = run_operation(&ctx, estimate, move || key.sign(&data.0, option))?;
    raw::buffer(&ctx, &signature)
}

fn verify<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    signature: Bytes,
    data: Bytes,
    option: u32,
) -> Result<bool> {
    let key = key.try_borrow()?.key.clone();
    let estimate = cost::estimate_operation(&key, data.0.len());
    run_operation(&ctx, estimate, move || {
        key.verify(&signature.0, &data.0, option)
    })
}

/// See [`Parameters`] for `iv`, `extra` and `bits`.
fn encrypt<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    text: Bytes,
    Bytes(iv): Bytes,
    Bytes(extra): Bytes,
    bits: u32,
) -> Result<ArrayBuffer<'js>> {
    let key = key.try_borrow()?.key.clone();
    let estimate = cost::estimate_operation(&key, text.0.len() + iv.len() + extra.len());
    let text = run_operation(&ctx, estimate, move || {
        let parameters = Parameters {
            iv: &iv,
            extra: &extra,
            bits,
        };
        key.encrypt(parameters, text.0)
    })?;
    raw::buffer(&ctx, &text)
}

/// See [`Parameters`] for `iv`, `extra` and `bits`.
fn decrypt<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    text: Bytes,
    Bytes(iv): Bytes,
    Bytes(extra): Bytes,
    bits: u32,
) -> Result<ArrayBuffer<'js>> {
    let key = key.try_borrow()?.key.clone();
    let estimate = cost::estimate_operation(&key, text.0.len() + iv.len() + extra.len());
    let text = run_operation(&ctx, estimate, move || {
        let parameters = Parameters {
            iv: &iv,
            extra: &extra,
            bits,
        };
        key.decrypt(parameters, text.0)
    })?;
    raw::buffer(&ctx, &text)
}

fn agree<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    peer: Class<'js, KeyMaterial>,
) -> Result<ArrayBuffer<'js>> {
    check_cpu_limit(&ctx)?;
    let shared = key.try_borrow()?.key.agree(&peer.try_borrow()?.key);
    raw::buffer(&ctx, shared.map_err(|error| error.throw(&ctx))?.bytes())
}

fn hkdf<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    hash: u32,
    salt: Bytes,
    info: Bytes,
    len: u32,
) -> Result<ArrayBuffer<'js>> {
    let key = key.try_borrow()?.key.clone();
    let hash = Hash::from_index(hash).map_err(|error| error.throw(&ctx))?;
    let estimate = cost::estimate_derivation(hash, len, 1, info.0.len());
    let estimate = estimate + cost::estimate_operation(&key, salt.0.len());
    let derived = run_operation(&ctx, estimate, move || {
        secret::hkdf(
            derivation_secret(&key)?,
            hash,
            &salt.0,
            &info.0,
            len as usize,
        )
    })?;
    raw::buffer(&ctx, derived.bytes())
}

fn pbkdf2<'js>(
    ctx: Ctx<'js>,
    key: Class<'js, KeyMaterial>,
    hash: u32,
    salt: Bytes,
    iterations: u32,
    len: u32,
) -> Result<ArrayBuffer<'js>> {
    let key = key.try_borrow()?.key.clone();
    let hash = Hash::from_index(hash).map_err(|error| error.throw(&ctx))?;
    let estimate = cost::estimate_derivation(hash, len, iterations, salt.0.len());
    let derived = run_operation(&ctx, estimate, move || {
        secret::pbkdf2(
            derivation_secret(&key)?,
            hash,
            &salt.0,
            iterations,
            len as usize,
        )
    })?;
    raw::buffer(&ctx, derived.bytes())
}

/// Derives a key with scrypt. The working memory counts towards the memory limit during the call.
fn scrypt(
    ctx: Ctx<'_>,
    Bytes(password): Bytes,
    Bytes(salt): Bytes,
    blocks: u32,
    block_size: u32,
    parallelization: u32,
    len: u32,
) -> Result<ArrayBuffer<'_>> {
    let password = secret::Secret::new(password);
    let cost = ScryptCost {
        blocks,
        block_size,
        parallelization,
    };
    let mixed = cost.mixed_bytes() as usize;
    if secret::exceeds_rehash_limit(Hash::Sha256, mixed, salt.len())
        || secret::exceeds_rehash_limit(Hash::Sha256, len as usize, mixed)
    {
        let message =
            "scrypt would hash more than 256 MiB: use a shorter salt or key, or a lower r or p";
        return Err(Exception::throw_range(&ctx, message));
    }
    let working_memory = charge(&ctx, cost.memory())?;
    let estimate =
        cost::estimate_scrypt(cost, salt.len(), len) + estimate_for_bytes(password.bytes().len());
    let derived = long_calls::run(&ctx, estimate, move || {
        self::scrypt::derive(password.bytes(), &salt, cost, len as usize).map(secret::Secret::new)
    })?;
    drop(working_memory);
    let Some(derived) = derived else {
        return Err(Exception::throw_range(&ctx, "Invalid scrypt params"));
    };
    raw::buffer(&ctx, derived.bytes())
}

fn derivation_secret(key: &CryptoKey) -> std::result::Result<&secret::Secret, CryptoError> {
    match key {
        CryptoKey::Base(secret) => Ok(secret),
        _ => Err(CryptoError::Operation("this key cannot derive bits")),
    }
}

fn material<'js>(ctx: &Ctx<'js>, key: CryptoKey) -> Result<Class<'js, KeyMaterial>> {
    // An RSA key stores its integers in several representations, plus values that are computed on
    // first use.
    let copies = match key {
        CryptoKey::RsaPublic(_) => 12,
        CryptoKey::RsaPrivate(_) => 48,
        _ => 1,
    };
    let _charge = charge(ctx, copies * (key.bits() / 8))?;
    let key = Arc::new(key);
    Class::instance(ctx.clone(), KeyMaterial { key, _charge })
}

fn read_jwk<'js>(ctx: &Ctx<'js>, data: Value<'js>) -> Result<Jwk> {
    let Some(object) = data.as_object() else {
        return Err(Exception::throw_type(ctx, "a JSON Web Key is expected"));
    };
    let mut jwk = Jwk::new("");
    for name in Jwk::MEMBERS {
        let member: Value<'js> = object.get(name)?;
        if !member.is_undefined() {
            jwk.push(name, text::string(ctx, &member)?);
        }
    }
    if !object.get::<_, Value<'js>>("oth")?.is_undefined() {
        jwk.push("oth", String::new());
    }
    Ok(jwk)
}
