//! Reads a JavaScript value as a sequence of [`Token`]s. Each getter runs once.

use super::{Container, Token};
use crate::engine::invoke::Invoke;
use crate::engine::json::{StepCounter, time_limit_error};
use crate::engine::raw::copy_bytes;
use crate::engine::raw::light::{AtomRef, Kind, OwnKeys, OwnedJsValue};
use crate::engine::vm::vm;
use ahash::AHashMap;
use rquickjs::{Ctx, Function, Object, Result, Value};

/// Passes the tokens of `value` to `emit`.
pub(super) fn walk<'c, 'js>(
    ctx: &'c Ctx<'js>,
    value: &Value<'js>,
    describe: &Function<'js>,
    emit: impl FnMut(Token<'_, 'c, 'js>) -> Result<()>,
) -> Result<()> {
    let vm = vm(ctx)?;
    let steps = StepCounter::new(&vm.clock);
    let mut walker = Walker {
        ctx,
        object_prototype: vm.glue()?.object_prototype.clone(),
        describe,
        emit,
        visited: AHashMap::new(),
    };
    let mut open = Vec::from_iter(walker.visit(OwnedJsValue::shared(ctx, value))?);
    while let Some(cursor) = open.last_mut() {
        if !steps.step_within_time() {
            return Err(time_limit_error(ctx));
        }
        if cursor.next == cursor.count {
            open.pop();
            (walker.emit)(Token::End)?;
        } else if let Some(member) = walker.next_member(cursor)? {
            open.extend(walker.visit(member)?);
        }
    }
    Ok(())
}

/// A position in a container.
struct Cursor<'c, 'js> {
    container: OwnedJsValue<'c, 'js>,
    /// `None` for the items of an array.
    keys: Option<OwnKeys<'c, 'js>>,
    next: u32,
    count: u32,
}

impl<'c, 'js> Cursor<'c, 'js> {
    fn items(container: OwnedJsValue<'c, 'js>) -> Result<Self> {
        Ok(Self {
            count: container.length()?,
            container,
            keys: None,
            next: 0,
        })
    }

    fn properties(container: OwnedJsValue<'c, 'js>, keys: OwnKeys<'c, 'js>) -> Self {
        Self {
            container,
            count: keys.count(),
            keys: Some(keys),
            next: 0,
        }
    }
}

struct Walker<'d, 'c, 'js, E> {
    ctx: &'c Ctx<'js>,
    /// `Object.prototype`
    object_prototype: Object<'js>,
    describe: &'d Function<'js>,
    emit: E,
    /// Each object's number by its address. The reference keeps that address from being reused.
    visited: AHashMap<usize, (u32, OwnedJsValue<'c, 'js>)>,
}

impl<'c, 'js, E: FnMut(Token<'_, 'c, 'js>) -> Result<()>> Walker<'_, 'c, 'js, E> {
    /// Advances the cursor, and emits the member's key. Returns `None` if a getter has deleted the
    /// member.
    fn next_member(
        &mut self,
        cursor: &mut Cursor<'c, 'js>,
    ) -> Result<Option<OwnedJsValue<'c, 'js>>> {
        let index = cursor.next;
        cursor.next += 1;
        let Some(key) = cursor.keys.as_ref().and_then(|keys| keys.get(index)) else {
            return cursor.container.item(index).map(Some);
        };
        let value = cursor.container.get(key)?;
        if matches!(value.kind(), Kind::Other) && !self.has_property(&cursor.container, key)? {
            return Ok(None);
        }
        (self.emit)(Token::Key(key))?;
        Ok(Some(value))
    }

    fn has_property(&self, object: &OwnedJsValue<'c, 'js>, key: AtomRef<'_, 'js>) -> Result<bool> {
        Object::from_value(object.to_value())?.contains_key(key.to_string(self.ctx)?.into_value())
    }

    /// Emits a value's first token. Returns a cursor if its contents must follow.
    fn visit(&mut self, value: OwnedJsValue<'c, 'js>) -> Result<Option<Cursor<'c, 'js>>> {
        match value.kind() {
            Kind::Object => self.visit_object(value),
            // This throws, because a symbol cannot be cloned.
            Kind::Other if value.to_value().is_symbol() => self.visit_instance(value),
            _ => (self.emit)(Token::Primitive(value)).map(|()| None),
        }
    }

    fn visit_object(&mut self, object: OwnedJsValue<'c, 'js>) -> Result<Option<Cursor<'c, 'js>>> {
        let next_number = self.visited.len() as u32;
        let entry = self.visited.entry(object.address());
        let &mut (number, _) = entry.or_insert_with(|| (next_number, object.clone()));
        if number != next_number {
            return (self.emit)(Token::Reference(number)).map(|()| None);
        }
        if object.is_array() {
            self.visit_array(object)
        } else if object.is_ordinary_object() && object.has_prototype(&self.object_prototype)? {
            self.visit_properties(object)
        } else {
            self.visit_instance(object)
        }
    }

    fn visit_properties(
        &mut self,
        object: OwnedJsValue<'c, 'js>,
    ) -> Result<Option<Cursor<'c, 'js>>> {
        (self.emit)(Token::Begin(Container::Object))?;
        let keys = object.keys()?;
        Ok(Some(Cursor::properties(object, keys)))
    }

    fn visit_array(&mut self, array: OwnedJsValue<'c, 'js>) -> Result<Option<Cursor<'c, 'js>>> {
        let length = array.length()?;
        let keys = array.keys()?;
        if self.are_all_indexes(&keys, length)? {
            (self.emit)(Token::Begin(Container::Array))?;
            return Cursor::items(array).map(Some);
        }
        (self.emit)(Token::Begin(Container::SparseArray { length }))?;
        Ok(Some(Cursor::properties(array, keys)))
    }

    /// Whether an array has exactly the keys below `length`. Indexes come first and in ascending
    /// order, so the last key decides.
    fn are_all_indexes(&self, keys: &OwnKeys<'c, 'js>, length: u32) -> Result<bool> {
        if keys.count() != length {
            return Ok(false);
        }
        let last_index = length.saturating_sub(1);
        let Some(last_key) = keys.get(last_index) else {
            return Ok(true);
        };
        let is_last_index = |key: &[u8]| key == itoa::Buffer::new().format(last_index).as_bytes();
        last_key.to_string(self.ctx)?.with_bytes(is_last_index)
    }

    fn visit_instance(&mut self, object: OwnedJsValue<'c, 'js>) -> Result<Option<Cursor<'c, 'js>>> {
        let description: Value = self.describe.invoke((object.to_value(),))?;
        if description.is_undefined() {
            return self.visit_properties(object);
        }
        if !description.is_array() {
            let bytes = copy_bytes(&description).unwrap_or_default();
            return (self.emit)(Token::Bytes(&bytes)).map(|()| None);
        }
        (self.emit)(Token::Begin(Container::Instance))?;
        Cursor::items(OwnedJsValue::shared(self.ctx, &description)).map(Some)
    }
}
