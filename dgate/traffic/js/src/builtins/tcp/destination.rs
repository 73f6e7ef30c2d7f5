//! Resolves and connects to a socket's destination, enforcing the same network permissions as
//! `fetch`.

use super::connection::Connection;
use super::errors::{self, DENIED, node_error};
use crate::engine::call::Call;
use crate::engine::host_environment::SocketRule;
use crate::engine::module_info::{permission_for, restrict};
use crate::engine::operation::{OperationError, Outcome};
use crate::engine::resources::EngineResources;
use dgate_core::Target;
use dgate_core::internal::upstream::DialError;
use serde_json::json;
use std::net::IpAddr;

/// A module with this many open sockets on one node triggers a warning. PostgreSQL allows 100
/// connections by default.
const SOCKET_WARNING_THRESHOLD: usize = 80;

/// The target of a connection or DNS lookup.
pub(super) struct Destination {
    /// A host name, or an IP address without brackets.
    pub(super) host: String,
    /// `None` for a lookup.
    pub(super) port: Option<u16>,
    /// The IP version: 4, 6, or 0 for both.
    pub(super) family: u8,
}

impl Destination {
    /// Connects a socket, and returns its local and remote addresses.
    pub(super) async fn connect(
        &self,
        call: &Call,
        resources: &EngineResources,
        connection: &Connection,
    ) -> Result<Outcome, OperationError> {
        // Deny all connections in shadow requests, because the gateway cannot distinguish database
        // reads from writes.
        if let Err(message) = call.check_side_effect("a TCP connection") {
            resources.discard_shadow_requests();
            return Err(node_error(DENIED, message));
        }
        let module = &call.module;
        let Some(permit) = module.count_socket() else {
            let message = format!(
                "module `{}` has reached its limit of {} sockets and WebSockets: close some, or raise `limits.memory`",
                module.name,
                module.limits.max_sockets()
            );
            return Err(log_and_reject(call, "EMFILE", message));
        };
        connection.set_module_guards(permit, module.metrics.count_socket());
        if module.metrics.open_sockets() >= SOCKET_WARNING_THRESHOLD {
            let message = format!(
                "the module has {SOCKET_WARNING_THRESHOLD} or more open sockets, because each worker has its own pool: lower the pool size, or use a pooler such as PgBouncer"
            );
            module.warn_once(&call.exchange(), &message);
        }
        let addresses = self.resolve(call).await?;
        let port = self.port.unwrap_or_default();
        let connected = module.services.dialer.connect(addresses, port).await;
        let tcp = connected.map_err(|error| self.dial_error(error))?;
        let failed = |error: std::io::Error| self.dial_error(error.into());
        let remote = tcp.as_ref().peer_addr().map_err(failed)?;
        let local = tcp.as_ref().local_addr().map_err(failed)?;
        connection.set_connected(tcp);
        let addresses = json!({
            "remoteAddress": remote.ip(),
            "remotePort": remote.port(),
            "localAddress": local.ip(),
            "localPort": local.port(),
        });
        Ok(Outcome::Json(addresses.to_string().into()))
    }

    /// Resolves the host to the IP addresses that the module may use. The result is never empty.
    pub(super) async fn resolve(&self, call: &Call) -> Result<Vec<IpAddr>, OperationError> {
        let target = self.permitted_target(call)?;
        let mut addresses = match call.module.services.dialer.resolve(&target).await {
            Ok(addresses) => addresses,
            Err(DialError::Forbidden(reason)) => return Err(self.not_permitted(call, &reason)),
            Err(error) => return Err(self.dial_error(error)),
        };
        // As in Node, `family` is ignored if the host is an IP literal.
        if self.family != 0 && self.host.parse::<IpAddr>().is_err() {
            addresses.retain(|address| address.is_ipv4() == (self.family == 4));
        }
        if addresses.is_empty() {
            return Err(errors::not_found(&self.host));
        }
        Ok(addresses)
    }

    /// Checks that the module may read the host's SRV and TXT records. These lookups yield no IP
    /// address that could be checked for being public, so `permissions.net` must list the host
    /// explicitly.
    pub(super) fn check_listed(&self, call: &Call) -> Result<(), OperationError> {
        self.permitted_target(call)?;
        let mut entries = call.module.permissions.net.iter().flatten();
        if entries.any(|entry| !entry.is_only_public() && entry.allows_host(&self.host)) {
            return Ok(());
        }
        Err(self.not_permitted(call, "permission to read its DNS records is required"))
    }

    fn permitted_target(&self, call: &Call) -> Result<Target, OperationError> {
        let module = &call.module;
        let Some(target) = Target::root(false, &permission_for(&self.host, None), None) else {
            return Err(errors::not_found(&self.host));
        };
        let permissions = module.permissions.net.as_deref();
        let environment = module.services.host_environment.as_ref();
        let rule = environment.map(|environment| environment.socket(&self.host, self.port));
        let target = match rule.unwrap_or(SocketRule::Permissions) {
            SocketRule::Permissions => restrict(permissions, target, self.port),
            SocketRule::Permitted(entries) => restrict(Some(&entries), target, self.port)
                .and_then(|target| restrict(permissions.or(Some(&entries)), target, self.port)),
            SocketRule::Denied(reason) => {
                let message = format!("cannot reach {}: {reason}", self.address());
                return Err(log_and_reject(call, DENIED, message));
            }
        };
        target.ok_or_else(|| self.not_permitted(call, "it needs a permission"))
    }

    fn not_permitted(&self, call: &Call, reason: &str) -> OperationError {
        let address = self.address();
        let module = &call.module.name;
        // Setting `permissions.net` overrides the default, which allows all public hosts, so
        // suggest `*` as well.
        let keep_public = match call.module.permissions.net {
            Some(_) => "",
            None => "list `*` to keep access to public hosts, and ",
        };
        let message = format!(
            "cannot reach {address}: {reason}: {keep_public}add `{address}` to `permissions.net` of module `{module}`"
        );
        log_and_reject(call, DENIED, message)
    }

    fn address(&self) -> String {
        permission_for(&self.host, self.port)
    }

    fn dial_error(&self, error: DialError) -> OperationError {
        errors::from_dial(error, &self.host, &self.address())
    }
}

/// Creates an error and also logs it, because database drivers often replace it with their own
/// error.
fn log_and_reject(call: &Call, code: &'static str, message: String) -> OperationError {
    call.module.log_uncaught(&call.exchange(), "warn", &message);
    node_error(code, message)
}
