//! The native function behind `dgate/usage`. It reads the quota usage of a consumer in the module's
//! namespace, provided that `permissions.usage` lists the consumer's source.

use crate::engine::operation::Outcome;
use crate::engine::store::StoreError;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use dgate_core::exchange::Identity;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Promise, Result};
use serde_json::json;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("quotas", Func::from(quotas))
}

fn quotas(
    ctx: Ctx<'_>,
    Text(source): Text,
    Text(name): Text,
    Text(metadata): Text,
    Text(groups): Text,
) -> Result<Promise<'_>> {
    let vm = vm(&ctx)?;
    let call = vm.call(&ctx, "dgate/usage")?;
    let module = call.module.clone();
    let store = call.gateway.state(&module).into_owned();
    let work = async move {
        if !module.permissions.usage.contains(&source) {
            let message = format!(
                "source `{source}` is not in permissions.usage of module `{}`",
                module.name
            );
            return StoreError::new("forbidden", message).into();
        }
        let mut consumer = Identity::default();
        consumer.name = name;
        consumer.source = source.as_str().into();
        consumer.metadata = match serde_json::from_str(&metadata) {
            Ok(metadata) => metadata,
            Err(error) => return StoreError::new("invalid", format!("metadata: {error}")).into(),
        };
        consumer.groups = match serde_json::from_str(&groups) {
            Ok(groups) => groups,
            Err(error) => return StoreError::new("invalid", format!("groups: {error}")).into(),
        };
        match store.quotas(&module.namespace, consumer).await {
            Ok(quotas) => Outcome::Json(json!(quotas).to_string().into()),
            Err(error) => error.into(),
        }
    };
    let (operation, promise) = vm.start(&ctx, &call, work)?;
    vm.capture_call_site(&ctx, operation)?;
    Ok(promise)
}
