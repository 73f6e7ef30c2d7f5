//! Plugin factories for `Builder::plugin_with`: your application's constructors, which may be
//! asynchronous.
//!
//! Configurations are compiled synchronously, sometimes outside a runtime, so factories run on a
//! dedicated runtime. It never shuts down, so tasks and connection pools outlive the factory call
//! that created them.

use crate::body::BoxError;
use crate::error::catch_panic;
use crate::plugin::{Plugin, Setup};
use std::marker::PhantomData;
use std::sync::LazyLock;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;
use tokio::runtime::{Builder, Handle};

/// The timeout for an asynchronous factory, which blocks other configuration changes while it runs.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A function that creates the plugin `P`. Implemented automatically, and `M` is inferred.
#[diagnostic::on_unimplemented(
    message = "this function does not create the plugin `{P}`",
    note = "write `|config, setup| Ok(plugin)` or `|config, setup| async move {{ Ok(plugin) }}`; errors are `BoxError`"
)]
pub trait Factory<P: Plugin, M: Mode>:
    Fn(P::Config, &Setup) -> M::Output + Send + Sync + 'static
{
    /// Calls the function and waits for its result.
    #[doc(hidden)]
    fn create_plugin(&self, config: P::Config, setup: &Setup) -> Result<P, BoxError>;
}

/// Distinguishes a synchronous [`Factory`] ([`Immediate`]) from an asynchronous one ([`Awaited`]).
pub trait Mode {
    /// The factory function's return type.
    type Output;
}

/// A marker for factory functions that return the plugin synchronously.
pub struct Immediate<P>(PhantomData<P>);

/// A marker for factory functions that return a future.
pub struct Awaited<F>(PhantomData<F>);

impl<P> Mode for Immediate<P> {
    type Output = Result<P, BoxError>;
}

impl<F> Mode for Awaited<F> {
    type Output = F;
}

impl<P: Plugin, F> Factory<P, Immediate<P>> for F
where
    F: Fn(P::Config, &Setup) -> Result<P, BoxError> + Send + Sync + 'static,
{
    fn create_plugin(&self, config: P::Config, setup: &Setup) -> Result<P, BoxError> {
        let _runtime_guard = runtime()?.enter();
        catch_panic(|| self(config, setup))?
    }
}

impl<P: Plugin, F, Fut> Factory<P, Awaited<Fut>> for F
where
    F: Fn(P::Config, &Setup) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<P, BoxError>> + Send + 'static,
{
    fn create_plugin(&self, config: P::Config, setup: &Setup) -> Result<P, BoxError> {
        let _runtime_guard = runtime()?.enter();
        let (done, result) = channel();
        let creating = catch_panic(|| self(config, setup))?;
        let task = tokio::spawn(async move {
            let created = creating.await;
            // The receiver is gone if the factory timed out.
            let _ = done.send(created);
        });
        result.recv_timeout(TIMEOUT).unwrap_or_else(|error| {
            task.abort();
            Err(match error {
                RecvTimeoutError::Timeout => format!("not created within {TIMEOUT:?}").into(),
                RecvTimeoutError::Disconnected => "the plugin's factory function panicked".into(),
            })
        })
    }
}

fn runtime() -> Result<&'static Handle, BoxError> {
    static RUNTIME: LazyLock<std::io::Result<Handle>> = LazyLock::new(|| {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let thread = std::thread::Builder::new().name("dgate-plugin-list".to_owned());
        thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(handle)
    });
    RUNTIME
        .as_ref()
        .map_err(|error| format!("cannot start a runtime: {error}").into())
}
