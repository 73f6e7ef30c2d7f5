//! Reports the process state to the service manager (`sd_notify(3)`), for units with `Type=notify`.
//!
//! This module sends the datagrams itself, because the `sd-notify` crate does not support abstract
//! sockets.

use sd_notify::NotifyState;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

const LOG_TARGET: &str = "dgate::start::notify";

/// How long a send may block if the service manager is not reading.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends one message. Has no effect without a service manager.
pub(super) fn send_state(states: &[NotifyState<'_>]) {
    if let Err(error) = send(states) {
        tracing::warn!(target: LOG_TARGET, %error, "cannot notify the service manager");
    }
}

/// Reports `Reloading` while `reload` runs, and then `Ready`, even if the new configuration was
/// rejected.
pub(super) fn while_reloading<T>(reload: impl FnOnce() -> T) -> T {
    let mut states = vec![NotifyState::Reloading];
    states.extend(NotifyState::monotonic_usec_now().ok());
    send_state(&states);
    let result = reload();
    send_state(&[NotifyState::Ready]);
    result
}

fn send(states: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
        return Ok(());
    };
    let address = match name.as_bytes() {
        [b'@', name @ ..] => abstract_address(name)?,
        _ => SocketAddr::from_pathname(&name)?,
    };
    let lines: Vec<_> = states.iter().map(|state| format!("{state}\n")).collect();
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(lines.concat().as_bytes(), &address)?;
    Ok(())
}

/// Returns a socket address in Linux's abstract namespace.
#[cfg(target_os = "linux")]
pub(super) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    SocketAddr::from_abstract_name(name)
}

/// Always fails, because abstract sockets are specific to Linux.
#[cfg(not(target_os = "linux"))]
pub(super) fn abstract_address(_: &[u8]) -> io::Result<SocketAddr> {
    let why = "only Linux has abstract sockets";
    Err(io::Error::new(io::ErrorKind::Unsupported, why))
}
