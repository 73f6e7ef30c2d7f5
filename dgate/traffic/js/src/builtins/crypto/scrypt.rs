//! Key derivation with scrypt (RFC 7914), and its memory requirements.

/// The parameters N, r and p.
#[derive(Clone, Copy)]
pub(super) struct ScryptCost {
    pub(super) blocks: u32,
    pub(super) block_size: u32,
    pub(super) parallelization: u32,
}

impl ScryptCost {
    /// Returns the number of bytes that one derivation allocates.
    pub(super) fn memory(self) -> usize {
        let blocks = u128::from(self.blocks) + u128::from(self.parallelization) + 1;
        usize::try_from(128 * u128::from(self.block_size) * blocks).unwrap_or(usize::MAX)
    }

    /// Returns the output size of the first PBKDF2 pass, which is also the salt size of the second.
    pub(super) fn mixed_bytes(self) -> u32 {
        let blocks = self.block_size.saturating_mul(self.parallelization);
        blocks.saturating_mul(128)
    }
}

/// Derives a key. `None` if the cost or the length is invalid.
pub(super) fn derive(
    password: &[u8],
    salt: &[u8],
    cost: ScryptCost,
    length: usize,
) -> Option<Vec<u8>> {
    let log_n = u8::try_from(cost.blocks.checked_ilog2()?).ok()?;
    let params = scrypt::Params::new(log_n, cost.block_size, cost.parallelization).ok()?;
    let mut key = vec![0; length];
    scrypt::scrypt(password, salt, &params, &mut key).ok()?;
    Some(key)
}
