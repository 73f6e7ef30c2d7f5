//! Native functions for `node:module` (`module.ts`) that list and resolve the built-in Node.js
//! modules.

use crate::builtins::node_modules;
use crate::engine::text::Text;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Result};

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("names", Func::from(names))?;
    native.set("internalName", Func::from(internal_name))
}

fn names() -> Vec<&'static str> {
    node_modules().collect()
}

fn internal_name(Text(name): Text) -> Option<&'static str> {
    crate::builtins::internal_node_name(&name)
}
