//! Upgrades a module's TCP socket to TLS, using the settings that `tls_options.ts` builds.

use super::connection::Connection;
use super::errors::{self, certificate_code, node_error};
use crate::engine::operation::{IntoObject, Outcome};
use crate::engine::raw;
use dgate_core::internal::upstream::{CertificateFault, Dialer, SocketTls};
use dgate_core::upstream::TlsConfig;
use rquickjs::{Ctx, Object, Result, Value};
use serde::Deserialize;

/// Mirrors `TlsSettings` in `native.ts`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Settings {
    name: String,
    ca: Option<String>,
    cert: Option<String>,
    key: Option<String>,
    requires_tls13: bool,
    verifies_hostname: bool,
    allows_invalid_certificate: bool,
    protocols: Vec<String>,
}

impl From<Settings> for SocketTls {
    fn from(settings: Settings) -> Self {
        let mut config = TlsConfig::default();
        config.server_name = Some(settings.name);
        config.ca_cert = settings.ca;
        config.client_cert = settings.cert;
        config.client_key = settings.key;
        config.skip_verify = settings.allows_invalid_certificate;
        if settings.requires_tls13 {
            config.min_version = "1.3".to_owned();
        }
        let protocols = settings.protocols.into_iter().map(String::into_bytes);
        Self {
            config,
            checks_name: settings.verifies_hostname,
            protocols: protocols.collect(),
        }
    }
}

/// Flushes pending plaintext, then performs the TLS handshake.
pub(super) async fn start_tls(
    dialer: &Dialer,
    connection: &Connection,
    settings: Settings,
) -> Outcome {
    let Some(tcp) = connection.take_plain().await else {
        return Outcome::Undefined;
    };
    let name = settings.name.clone();
    let secured = match dialer.secure(tcp, settings.into()).await {
        Ok(secured) => secured,
        Err(error) => return Outcome::Fail(errors::from_dial(error, &name, &name)),
    };
    connection.set_secure(secured.stream);
    Outcome::Object(Box::new(Handshake {
        chain: secured.chain,
        fault: secured.fault,
        version: if secured.is_tls13 {
            "TLSv1.3"
        } else {
            "TLSv1.2"
        },
        protocol: secured.protocol,
    }))
}

/// The result of a TLS handshake. Mirrors `Handshake` in `native.ts`.
struct Handshake {
    chain: Vec<Vec<u8>>,
    fault: Option<CertificateFault>,
    version: &'static str,
    protocol: Option<Vec<u8>>,
}

impl IntoObject for Handshake {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        let object = Object::new(ctx.clone())?;
        let chain = self.chain.iter().map(|der| raw::buffer(ctx, der));
        object.set("chain", chain.collect::<Result<Vec<_>>>()?)?;
        object.set("version", self.version)?;
        if let Some(fault) = self.fault {
            let error = node_error(certificate_code(fault.code), fault.message);
            object.set("fault", error.value(ctx)?)?;
        }
        if let Some(protocol) = self.protocol {
            object.set("protocol", &*String::from_utf8_lossy(&protocol))?;
        }
        Ok(object.into_value())
    }
}
