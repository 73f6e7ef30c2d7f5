//! `BroadcastChannel`. `channel.ts` is the class, and [`Handle`] connects it to the engine's
//! channels in `engine/vm/broadcasts.rs`.

use super::builtin::Builtin;
use super::web::clone;
use crate::engine::operation::throw_dom;
use crate::engine::raw;
use crate::engine::vm::broadcasts::Port;
use crate::engine::vm::vm;
use dgate_model::broadcast::MAX_MESSAGE_BYTES;
use rquickjs::class::Trace;
use rquickjs::function::Func;
use rquickjs::{
    Class, Ctx, Exception, Function, JsLifetime, Object, Result, String as JsString, Value,
};
use std::sync::Arc;

/// The longest name of a channel, in bytes.
const MAX_NAME_BYTES: usize = 1024;

pub(super) const MODULES: &[Builtin] = &[part!("broadcast/channel")
    .natives(&[install])
    .globals(&["BroadcastChannel"])];

fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    // The prototype must exist before the first instance.
    Class::<Handle>::define(&Object::new(ctx.clone())?)?;
    native.set("open", Func::from(open))
}

fn open<'js>(ctx: Ctx<'js>, name: JsString<'js>) -> Result<Handle> {
    let name = channel_name(&ctx, &name)?;
    vm(&ctx)?.open_channel(&ctx, &name).map(Handle::from)
}

/// Returns the bytes of a name, including any lone surrogates.
pub(crate) fn channel_name<'js>(ctx: &Ctx<'js>, name: &JsString<'js>) -> Result<Vec<u8>> {
    let bytes = raw::with_bytes(name, <[u8]>::to_vec)?;
    if bytes.len() > MAX_NAME_BYTES {
        let message = format!(
            "BroadcastChannel: the name has {} bytes, but the limit is {MAX_NAME_BYTES}: use a hash of it",
            bytes.len()
        );
        return Err(Exception::throw_range(ctx, &message));
    }
    Ok(bytes)
}

/// Converts a message for `channel.ts`. All listeners share a string, and each decodes its own copy
/// of any other value from the bytes.
pub(crate) fn decode<'js>(ctx: &Ctx<'js>, bytes: &[u8]) -> Result<Value<'js>> {
    match clone::decode_string(ctx, bytes)? {
        Some(string) => Ok(string),
        None => Ok(raw::bytes_array(ctx, bytes)?.into_value()),
    }
}

/// The native part of a `BroadcastChannel`.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct Handle {
    #[qjs(skip_trace)]
    port: Arc<Port>,
}

impl From<Arc<Port>> for Handle {
    fn from(port: Arc<Port>) -> Self {
        Self { port }
    }
}

#[rquickjs::methods]
impl Handle {
    /// `describe` is the function of `clone.ts`.
    pub fn post<'js>(
        &self,
        ctx: Ctx<'js>,
        value: Value<'js>,
        describe: Function<'js>,
    ) -> Result<()> {
        let vm = vm(&ctx)?;
        // A request that has just ended can still post, for example that its client has left.
        let current = vm.current.borrow().clone();
        let call = current.map_or_else(|| vm.call(&ctx, "postMessage"), Ok)?;
        let allowed = call.check_side_effect("postMessage");
        allowed.map_err(|message| Exception::throw_type(&ctx, &message))?;
        let Some(bytes) = clone::encode(&ctx, &value, MAX_MESSAGE_BYTES, &describe)? else {
            let message = "BroadcastChannel: the message is larger than 1 MiB: store the data, and post its ID";
            return Err(throw_dom(&ctx, "QuotaExceededError", message));
        };
        self.port.post(bytes.into());
        Ok(())
    }

    /// Passes each message to `deliver` from now on. Without a function, the channel is collectable.
    pub fn listen<'js>(&self, ctx: Ctx<'js>, deliver: Option<Function<'js>>) -> Result<()> {
        let vm = vm(&ctx)?;
        match deliver {
            Some(deliver) => vm.listen(&self.port, deliver),
            None => vm.stop_listening(&self.port),
        }
        Ok(())
    }
}
