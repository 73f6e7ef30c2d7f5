//! The native function behind `dgate/secrets`. It reads a secret from the module's namespace,
//! provided that `permissions.secrets` lists it.

use crate::engine::operation::Outcome;
use crate::engine::store::StoreError;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Promise, Result};

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("secretGet", Func::from(get))
}

fn get(ctx: Ctx<'_>, Text(name): Text) -> Result<Promise<'_>> {
    let vm = vm(&ctx)?;
    let call = vm.call(&ctx, "dgate/secrets")?;
    let module = call.module.clone();
    let secrets = call.gateway.secrets(&module);
    let work = async move {
        let allowed = module.permissions.secrets.as_deref().unwrap_or_default();
        let Some(index) = allowed.iter().position(|allowed| *allowed == name) else {
            let message = format!(
                "secret `{name}` is not in permissions.secrets of module `{}`",
                module.name
            );
            return StoreError::new("forbidden", message).into();
        };
        let value = match &module.secret_values {
            Some(values) => Ok(values.get(index).cloned().flatten()),
            None => secrets.get(&module.namespace, &name).await,
        };
        match value {
            Ok(Some(value)) => {
                module
                    .read_secrets
                    .register(&module.env.namespace, &name, &value);
                Outcome::Text(value)
            }
            Ok(None) => {
                StoreError::new("not_found", format!("secret `{name}` does not exist")).into()
            }
            Err(error) => error.into(),
        }
    };
    let (operation, promise) = vm.start(&ctx, &call, work)?;
    vm.capture_call_site(&ctx, operation)?;
    Ok(promise)
}
