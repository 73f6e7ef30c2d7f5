//! Creates the small plain objects that hooks receive in each request.

use crate::engine::raw::light::{OwnedAtom, OwnedJsValue};
use crate::engine::shapes::KeyList;
use crate::engine::vm::vm;
use rquickjs::{Ctx, IntoJs, Result, Value};

/// Builds a plain object and caches its [shape](crate::engine::shapes) (hidden class), which makes
/// creating the same object faster in later requests.
pub(super) struct ObjectBuilder<'c, 'js> {
    ctx: &'c Ctx<'js>,
    object: OwnedJsValue<'c, 'js>,
    keys: KeyList,
}

impl<'c, 'js> ObjectBuilder<'c, 'js> {
    pub(super) fn new(ctx: &'c Ctx<'js>) -> Result<Self> {
        Ok(Self {
            ctx,
            object: OwnedJsValue::object(ctx)?,
            keys: KeyList::default(),
        })
    }

    pub(super) fn set(&mut self, key: &str, value: impl IntoJs<'js>) -> Result<()> {
        let value = value.into_js(self.ctx)?;
        let key = OwnedAtom::new(self.ctx, key)?;
        self.keys.push(key.borrowed());
        self.object
            .define(key.borrowed(), OwnedJsValue::from_value(&value))
    }

    pub(super) fn finish(self) -> Result<Value<'js>> {
        let vm = vm(self.ctx)?;
        vm.parser.shapes.count(self.ctx, self.keys, &self.object)?;
        Ok(self.object.into_value())
    }
}
