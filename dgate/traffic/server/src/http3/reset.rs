//! Stateless resets (RFC 9000 §10.3): after a crash, the next process tells clients that their
//! connections are gone.
//!
//! This requires two keys to survive the restart: one authenticates connection IDs, and the other
//! derives their reset tokens.
//!
//! An endpoint reveals the token for an unknown connection ID to any sender, so concurrently
//! running endpoints must never share keys (§21.11). Cluster nodes and restored backups do share
//! their secrets, so the keys are also derived from the kernel's boot ID, the host name and the
//! listen address.

use crate::tls::ResetSecret;
use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};
use aws_lc_rs::{constant_time, rand};
use dgate_core::BoxError;
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};
use quinn_proto::InvalidCid;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const LOG_TARGET: &str = "dgate::server::http3::reset";

/// The boot ID distinguishes machines, including clones of one image. The host name distinguishes
/// containers on one machine.
const HOST_FILES: [&str; 2] = [
    "/proc/sys/kernel/random/boot_id",
    "/proc/sys/kernel/hostname",
];
/// The length of a connection ID's random part. With quinn's default of 3 bytes, an ID could recur
/// after its token was revealed.
const NONCE_BYTES: usize = 8;
/// The length of the HMAC tag that identifies a connection ID as issued by this endpoint.
const TAG_BYTES: usize = 4;

/// Returns the configuration for the endpoint at `address`. The keys are random if there is no
/// secret or the host cannot be identified.
pub(super) fn endpoint_config(
    secret: Option<&ResetSecret>,
    address: SocketAddr,
) -> Result<EndpointConfig, BoxError> {
    let root = match (secret, host_identity()) {
        (Some(secret), Some(host)) => {
            let secret = Key::new(HMAC_SHA256, secret);
            derive(&secret, &format!("{host}{address}"))
        }
        _ => {
            tracing::debug!(target: LOG_TARGET, %address, "the keys for stateless resets will not survive a restart");
            Key::generate(HMAC_SHA256, &rand::SystemRandom::new())?
        }
    };
    let ids = ConnectionIds(derive(&root, "connection ids"));
    let mut config = EndpointConfig::new(Arc::new(derive(&root, "reset tokens")));
    config.cid_generator(move || Box::new(ids.clone()));
    // quinn's default of 50 resets per second would leave most clients waiting. Removing the limit
    // is safe, because only a packet with a valid connection ID triggers a reset, and the reset is
    // smaller than that packet.
    config.min_reset_interval(Duration::ZERO);
    Ok(config)
}

/// Returns the concatenated contents of [`HOST_FILES`], which exist only on Linux.
fn host_identity() -> Option<String> {
    HOST_FILES
        .into_iter()
        .map(|path| std::fs::read_to_string(path).ok())
        .collect()
}

fn derive(key: &Key, purpose: &str) -> Key {
    Key::new(HMAC_SHA256, hmac::sign(key, purpose.as_bytes()).as_ref())
}

/// Generates and validates an endpoint's connection IDs.
#[derive(Clone)]
struct ConnectionIds(Key);

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; NONCE_BYTES + TAG_BYTES];
        let (nonce, tag) = id.split_at_mut(NONCE_BYTES);
        rand::fill(nonce).expect("aws-lc ends the process rather than return an error");
        tag.copy_from_slice(&hmac::sign(&self.0, nonce).as_ref()[..TAG_BYTES]);
        ConnectionId::new(&id)
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        let (nonce, tag) = id.split_at_checked(NONCE_BYTES).ok_or(InvalidCid)?;
        let expected = hmac::sign(&self.0, nonce);
        constant_time::verify_slices_are_equal(tag, &expected.as_ref()[..TAG_BYTES])
            .map_err(|_| InvalidCid)
    }

    fn cid_len(&self) -> usize {
        NONCE_BYTES + TAG_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
