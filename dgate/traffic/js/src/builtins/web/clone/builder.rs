//! Creates a JavaScript value from a sequence of [`Token`]s.

use super::{Container, Token};
use crate::engine::invoke::Invoke;
use crate::engine::raw::buffer;
use crate::engine::raw::data::DataRef;
use crate::engine::raw::light::{FirstItems, OwnedAtom, OwnedJsValue};
use crate::engine::shapes::KeyList;
use crate::engine::vm::{Vm, vm};
use rquickjs::atom::PredefinedAtom;
use rquickjs::{Array, Ctx, Error, Exception, Function, Result, Value};

pub(super) struct Builder<'c, 'js> {
    ctx: &'c Ctx<'js>,
    vm: DataRef<'c, Vm<'js>>,
    create: Function<'js>,
    fill: Function<'js>,
    /// All objects by their number. An instance is `null` until it has been created.
    objects: Vec<OwnedJsValue<'c, 'js>>,
    /// The containers whose `End` is still to come, from the outermost one.
    open: Vec<OpenContainer<'js>>,
    result: Option<Value<'js>>,
}

struct OpenContainer<'js> {
    number: usize,
    expects: Expected<'js>,
    keys: KeyList,
}

/// The meaning of the next token in a container.
enum Expected<'js> {
    Key,
    Property(OwnedAtom<'js>),
    Item(u32),
    /// The arguments that create an instance.
    Arguments,
    /// The values within an instance, which may refer to it.
    Contents,
}

impl<'c, 'js> Builder<'c, 'js> {
    pub(super) fn new(
        ctx: &'c Ctx<'js>,
        create: Function<'js>,
        fill: Function<'js>,
    ) -> Result<Self> {
        Ok(Self {
            ctx,
            vm: vm(ctx)?,
            create,
            fill,
            objects: Vec::new(),
            open: Vec::new(),
            result: None,
        })
    }

    #[inline]
    pub(super) fn push(&mut self, token: Token<'_, 'c, 'js>) -> Result<()> {
        let ctx = self.ctx;
        match token {
            Token::Primitive(value) => self.add(value),
            Token::Reference(number) => {
                let object = self.objects.get(number as usize);
                self.add(object.ok_or_else(|| malformed(ctx))?.clone())
            }
            Token::Bytes(bytes) => {
                let buffer = OwnedJsValue::shared(ctx, buffer(ctx, bytes)?.as_value());
                self.objects.push(buffer.clone());
                self.add(buffer)
            }
            Token::Begin(container) => self.begin(container),
            Token::Key(key) => {
                let container = self.open.last_mut().ok_or_else(|| malformed(ctx))?;
                container.keys.push(key);
                container.expects = Expected::Property(key.to_owned(ctx));
                Ok(())
            }
            Token::End => {
                let container = self.open.pop().ok_or_else(|| malformed(ctx))?;
                let object = self.objects[container.number].clone();
                self.vm.parser.shapes.count(ctx, container.keys, &object)?;
                self.add(object)
            }
        }
    }

    pub(super) fn big_int(&self, digits: &str) -> Result<OwnedJsValue<'c, 'js>> {
        let number: Value = self.create.invoke((vec!["BigInt", digits],))?;
        Ok(OwnedJsValue::shared(self.ctx, &number))
    }

    pub(super) fn finish(self) -> Result<Value<'js>> {
        self.result.ok_or_else(|| malformed(self.ctx))
    }

    fn begin(&mut self, container: Container) -> Result<()> {
        let ctx = self.ctx;
        let (object, expects) = match container {
            Container::Object => (OwnedJsValue::object(ctx)?, Expected::Key),
            Container::Array => (
                OwnedJsValue::array(ctx, FirstItems::new())?,
                Expected::Item(0),
            ),
            Container::SparseArray { length } => {
                let array = Array::new(ctx.clone())?.into_object();
                array.set(PredefinedAtom::Length, length)?;
                (OwnedJsValue::shared(ctx, &array), Expected::Key)
            }
            Container::Instance => (OwnedJsValue::null(ctx), Expected::Arguments),
        };
        self.open.push(OpenContainer {
            number: self.objects.len(),
            expects,
            keys: KeyList::default(),
        });
        self.objects.push(object);
        Ok(())
    }

    /// Adds a complete value to the innermost container.
    fn add(&mut self, value: OwnedJsValue<'c, 'js>) -> Result<()> {
        let Some(container) = self.open.last_mut() else {
            self.result = Some(value.into_value());
            return Ok(());
        };
        let object = &mut self.objects[container.number];
        container.expects = match &container.expects {
            Expected::Key => return Err(malformed(self.ctx)),
            Expected::Property(key) => {
                object.define(key.borrowed(), value)?;
                Expected::Key
            }
            Expected::Item(index) => {
                object.define_item(*index, value)?;
                Expected::Item(index + 1)
            }
            Expected::Arguments => {
                let instance: Value = self.create.invoke((value.into_value(),))?;
                *object = OwnedJsValue::shared(self.ctx, &instance);
                Expected::Contents
            }
            Expected::Contents => {
                let _: Value = self.fill.invoke((object.to_value(), value.into_value()))?;
                Expected::Contents
            }
        };
        Ok(())
    }
}

pub(super) fn malformed(ctx: &Ctx<'_>) -> Error {
    Exception::throw_type(ctx, "the serialized value is malformed")
}
