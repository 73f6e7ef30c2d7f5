//! Exposes TCP sockets and DNS lookups to JavaScript.

use super::connection::{Connection, ReadOutcome};
use super::destination::Destination;
use super::{certificate, errors, handshake};
use crate::engine::call::Call;
use crate::engine::operation::Outcome;
use crate::engine::raw;
use crate::engine::text::{Text, text};
use crate::engine::vm::vm;
use rquickjs::class::Trace;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, Exception, JsLifetime, Object, Promise, Result, Value};
use std::sync::Arc;

pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    // The prototype must exist before the first instance.
    Class::<TcpHandle>::define(&Object::new(ctx.clone())?)?;
    native.set("socket", Func::from(socket))?;
    native.set("lookup", Func::from(lookup))?;
    native.set("records", Func::from(records))?;
    native.set("describeCertificate", Func::from(describe_certificate))
}

/// Creates an unconnected socket and registers it with the engine.
fn socket(ctx: Ctx<'_>) -> Result<TcpHandle> {
    let connection = Connection::new();
    let registration = vm(&ctx)?.add_socket(&ctx, connection.for_engine())?;
    connection.set_registration(registration);
    Ok(TcpHandle { connection })
}

/// Resolves a host name to its IP addresses.
fn lookup(ctx: Ctx<'_>, Text(host): Text, family: u8) -> Result<Promise<'_>> {
    let destination = Destination {
        host,
        port: None,
        family,
    };
    vm(&ctx)?.start_socket_operation(&ctx, None, move |call: Arc<Call>| async move {
        match destination.resolve(&call).await {
            Ok(addresses) => Outcome::Json(serde_json::json!(addresses).to_string().into()),
            Err(error) => Outcome::Fail(error),
        }
    })
}

/// Looks up DNS records. `kind` is `SRV` or `TXT`.
fn records(ctx: Ctx<'_>, Text(name): Text, Text(kind): Text) -> Result<Promise<'_>> {
    let name = name.trim_end_matches('.');
    // The permission for `db.example.com` includes `_mongodb._tcp.db.example.com`.
    let labels = name.split('.').skip_while(|label| label.starts_with('_'));
    let destination = Destination {
        host: labels.collect::<Vec<_>>().join("."),
        port: None,
        family: 0,
    };
    let full_name = format!("{name}.");
    vm(&ctx)?.start_socket_operation(&ctx, None, move |call: Arc<Call>| async move {
        if let Err(error) = destination.check_listed(&call) {
            return Outcome::Fail(error);
        }
        let dialer = &call.module.services.dialer;
        let found = if kind == "SRV" {
            dialer.srv(&full_name).await
        } else {
            dialer.txt(&full_name).await
        };
        match found {
            Ok(records) => Outcome::Json(serde_json::json!(records).to_string().into()),
            Err(error) => {
                let message = format!("cannot resolve the {kind} records of {full_name}: {error}");
                Outcome::Fail(errors::node_error("ESERVFAIL", message))
            }
        }
    })
}

fn describe_certificate(der: Value<'_>) -> String {
    certificate::describe(&raw::copy_bytes(&der).unwrap_or_default()).to_string()
}

/// The native part of a socket. `Handle` in `native.ts` describes its methods.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct TcpHandle {
    #[qjs(skip_trace)]
    connection: Connection,
}

impl TcpHandle {
    /// Starts an asynchronous operation that belongs to this socket.
    fn start<'js, F>(
        &self,
        ctx: &Ctx<'js>,
        work: impl FnOnce(Connection, Arc<Call>) -> F + Send + 'static,
    ) -> Result<Promise<'js>>
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let connection = self.connection.clone();
        let registration = connection.registration();
        vm(ctx)?.start_socket_operation(ctx, registration.as_deref(), move |call| {
            work(connection, call)
        })
    }
}

#[rquickjs::methods(rename_all = "camelCase")]
impl TcpHandle {
    pub(crate) fn connect<'js>(
        &self,
        ctx: Ctx<'js>,
        host: Text,
        port: u16,
        family: u8,
    ) -> Result<Promise<'js>> {
        let destination = Destination {
            host: host.0,
            port: Some(port),
            family,
        };
        let resources = vm(&ctx)?.resources.clone();
        self.start(&ctx, |connection, call| async move {
            let connecting = destination.connect(&call, &resources, &connection);
            match connection.run_until_closed(connecting).await {
                Some(result) => result.unwrap_or_else(Outcome::Fail),
                None => Outcome::Undefined,
            }
        })
    }

    pub(crate) fn run_write_loop<'js>(&self, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        let driver = self.connection.drive();
        self.start(&ctx, |_, _| async move {
            match driver.await {
                Ok(()) => Outcome::Undefined,
                Err(error) => Outcome::Fail(errors::from_io("write", &error)),
            }
        })
    }

    pub(crate) fn read<'js>(&self, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        self.start(&ctx, |connection, _| async move {
            match connection.read().await {
                Ok(ReadOutcome::Bytes(bytes)) => Outcome::Buffer(bytes),
                Ok(ReadOutcome::End) => Outcome::Null,
                Ok(ReadOutcome::Cancelled) => Outcome::Undefined,
                Err(error) => Outcome::Fail(errors::from_io("read", &error)),
            }
        })
    }

    pub(crate) fn write<'js>(&self, ctx: Ctx<'js>, chunk: Value<'js>) -> Result<bool> {
        let bytes = match chunk.as_string() {
            Some(string) => text(string)?.into_bytes(),
            None => raw::copy_bytes(&chunk).ok_or_else(|| {
                Exception::throw_type(&ctx, "the buffer that is written to a socket is detached")
            })?,
        };
        let vm = vm(&ctx)?;
        self.connection.write(bytes, |size| vm.charge(&ctx, size))?;
        Ok(self.connection.is_drained())
    }

    pub(crate) fn end(&self) -> bool {
        self.connection.end();
        self.connection.is_drained()
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.connection.is_drained()
    }

    pub(crate) fn bytes_written(&self) -> f64 {
        self.connection.bytes_written() as f64
    }

    pub(crate) fn bytes_transferred(&self) -> f64 {
        self.connection.bytes_transferred() as f64
    }

    pub(crate) fn drained<'js>(&self, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        self.start(&ctx, |connection, _| async move {
            Outcome::Bool(connection.drained().await)
        })
    }

    pub(crate) fn start_tls<'js>(&self, ctx: Ctx<'js>, settings: Text) -> Result<Promise<'js>> {
        let settings = serde_json::from_str(&settings.0);
        let settings = settings
            .map_err(|_| Exception::throw_type(&ctx, "an option for TLS is not valid text"))?;
        self.connection.begin_upgrade();
        self.start(&ctx, |connection, call| {
            let services = call.module.services.clone();
            async move {
                let upgrade = handshake::start_tls(&services.dialer, &connection, settings);
                let outcome = connection.run_until_closed(upgrade).await;
                outcome.unwrap_or(Outcome::Undefined)
            }
        })
    }

    pub(crate) fn accept_certificate(&self) {
        self.connection.accept_certificate();
    }

    pub(crate) fn close(&self) {
        self.connection.close();
    }
}
