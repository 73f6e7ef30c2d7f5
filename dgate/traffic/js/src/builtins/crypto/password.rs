//! The password hashes Argon2 (RFC 9106) and bcrypt. A call cannot be interrupted, so its work has a
//! limit.

use super::secret::Secret;
use super::{Bytes, charge, check_cpu_limit, fill_random};
use crate::engine::long_calls::{self, estimate_for_bytes};
use crate::engine::raw;
use crate::engine::text::Text;
use argon2::{Algorithm, Argon2, AssociatedData, ParamsBuilder, Version};
use rquickjs::{ArrayBuffer, Ctx, Error, Exception, Object, Result};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The maximum of Argon2's `memory` times `passes`, in KiB.
const MAX_ARGON2_WORK: u64 = 1 << 21;

/// Each step doubles the time, and the last takes about two seconds.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=15;

/// bcrypt ignores the bytes after these.
const MAX_BCRYPT_PASSWORD: usize = 72;

/// One of bcrypt's 2^cost rounds, on a fast machine.
const BCRYPT_ROUND: Duration = Duration::from_micros(45);

/// Derives a key. `parameters` has the fields of `crypto.argon2`, which `argon2.ts` has checked.
pub(super) fn argon2<'js>(
    ctx: Ctx<'js>,
    Text(algorithm): Text,
    parameters: Object<'js>,
) -> Result<ArrayBuffer<'js>> {
    let invalid = |error: argon2::Error| Exception::throw_range(&ctx, &format!("argon2: {error}"));
    let bytes = |name| parameters.get(name).map(|Bytes(bytes)| Secret::new(bytes));
    let message = bytes("message")?;
    let nonce = bytes("nonce")?;
    let secret = bytes("secret")?;
    let data = AssociatedData::new(bytes("associatedData")?.bytes()).map_err(invalid)?;
    let memory_kib: u32 = parameters.get("memory")?;
    let passes: u32 = parameters.get("passes")?;
    let length: usize = parameters.get("tagLength")?;
    let work_kib = u64::from(memory_kib) * u64::from(passes);
    if work_kib > MAX_ARGON2_WORK {
        let message = format!("argon2: `memory` times `passes` must be at most {MAX_ARGON2_WORK}");
        return Err(Exception::throw_range(&ctx, &message));
    }
    let algorithm = Algorithm::new(&algorithm).map_err(invalid)?;
    let costs = ParamsBuilder::new()
        .m_cost(memory_kib)
        .t_cost(passes)
        .p_cost(parameters.get("parallelism")?)
        .data(data)
        .build();
    let costs = costs.map_err(invalid)?;
    let _working_memory = charge(&ctx, memory_kib as usize * 1024 + length)?;
    let estimate = estimate_for_bytes(work_kib as usize * 512 + length + message.bytes().len());
    let derived = long_calls::run(&ctx, estimate, move || {
        let hasher = Argon2::new_with_secret(secret.bytes(), algorithm, Version::V0x13, costs)?;
        let mut key = vec![0; length];
        hasher.hash_password_into(message.bytes(), nonce.bytes(), &mut key)?;
        Ok(Secret::new(key))
    })?;
    raw::buffer(&ctx, derived.map_err(invalid)?.bytes())
}

pub(super) fn bcrypt_hash(ctx: Ctx<'_>, Text(password): Text, cost: u32) -> Result<String> {
    let estimate = estimate_bcrypt(&ctx, cost)?;
    if password.len() > MAX_BCRYPT_PASSWORD {
        let message = "bcrypt ignores all but the first 72 bytes of a password: reject a longer one, or use argon2 of node:crypto";
        return Err(Exception::throw_range(&ctx, message));
    }
    let mut salt = [0; 16];
    fill_random(&ctx, &mut salt)?;
    let password = Secret::new(password.into_bytes());
    let hashed = long_calls::run(&ctx, estimate, move || {
        bcrypt::hash_with_salt(password.bytes(), cost, salt)
    })?;
    let parts = hashed.map_err(|_| invalid_hash(&ctx))?;
    Ok(parts.format_for_version(bcrypt::Version::TwoB))
}

/// A longer password is truncated, as it was by the program that made the hash.
pub(super) fn bcrypt_verify(ctx: Ctx<'_>, Text(password): Text, Text(hash): Text) -> Result<bool> {
    let parts: bcrypt::HashParts = hash.parse().map_err(|_| invalid_hash(&ctx))?;
    let estimate = estimate_bcrypt(&ctx, parts.get_cost())?;
    let password = Secret::new(password.into_bytes());
    let verified = long_calls::run(&ctx, estimate, move || {
        bcrypt::verify(password.bytes(), &hash)
    })?;
    verified.map_err(|_| invalid_hash(&ctx))
}

fn estimate_bcrypt(ctx: &Ctx<'_>, cost: u32) -> Result<Duration> {
    check_cpu_limit(ctx)?;
    if !BCRYPT_COSTS.contains(&cost) {
        let message = format!("the cost of bcrypt must be from 4 to 15, but is {cost}");
        return Err(Exception::throw_range(ctx, &message));
    }
    Ok(BCRYPT_ROUND * (1 << cost))
}

fn invalid_hash(ctx: &Ctx<'_>) -> Error {
    let message = "not a bcrypt hash: expected 60 characters that start like `$2b$10$`";
    Exception::throw_type(ctx, message)
}
