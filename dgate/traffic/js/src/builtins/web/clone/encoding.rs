//! Encodes [`Token`]s as bytes, for values that leave their engine. Stored messages contain these
//! bytes, so the format is stable: [`VERSION`], followed by each token as a [`Wire`] in postcard's
//! encoding. QuickJS's own format is neither stable nor safe to read.

use super::builder::{Builder, malformed};
use super::{Container, Token};
use crate::engine::raw::light::{Kind, OwnedAtom, OwnedJsValue};
use crate::engine::text::coerced;
use rquickjs::{Ctx, Error, Result, Value};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

/// The order of the variants is part of the format. Strings are UTF-8, except for lone surrogates.
#[derive(Serialize, Deserialize)]
enum Wire<'a> {
    Undefined,
    Null,
    Bool(bool),
    Int(i32),
    Float(f64),
    String(&'a [u8]),
    /// In decimal.
    BigInt(&'a str),
    Reference(u32),
    Bytes(&'a [u8]),
    Object,
    Array,
    SparseArray(u32),
    Instance,
    Key(&'a [u8]),
    End,
}

pub(super) struct Encoder {
    pub(super) bytes: Vec<u8>,
}

impl Encoder {
    pub(super) fn new() -> Self {
        Self {
            bytes: vec![VERSION],
        }
    }

    pub(super) fn push<'js>(&mut self, ctx: &Ctx<'js>, token: Token<'_, '_, 'js>) -> Result<()> {
        let wire = match token {
            Token::Primitive(value) => match value.kind() {
                Kind::Null => Wire::Null,
                Kind::Bool(bool) => Wire::Bool(bool),
                Kind::Int(int) => Wire::Int(int),
                Kind::Float(float) => Wire::Float(float),
                Kind::String => return value.with_bytes(|text| self.write(&Wire::String(text)))?,
                Kind::BigInt => {
                    return self.write(&Wire::BigInt(&coerced(ctx, &value.to_value())?));
                }
                Kind::Object | Kind::Other => Wire::Undefined,
            },
            Token::Reference(number) => Wire::Reference(number),
            Token::Bytes(bytes) => Wire::Bytes(bytes),
            Token::Begin(Container::Object) => Wire::Object,
            Token::Begin(Container::Array) => Wire::Array,
            Token::Begin(Container::SparseArray { length }) => Wire::SparseArray(length),
            Token::Begin(Container::Instance) => Wire::Instance,
            Token::Key(key) => {
                return key
                    .to_string(ctx)?
                    .with_bytes(|text| self.write(&Wire::Key(text)))?;
            }
            Token::End => Wire::End,
        };
        self.write(&wire)
    }

    fn write(&mut self, wire: &Wire<'_>) -> Result<()> {
        postcard::to_extend(wire, &mut self.bytes).map_err(|_| Error::Allocation)
    }
}

/// Decodes a value if it is a string, which needs no [`Builder`].
pub(in crate::builtins) fn decode_string<'js>(
    ctx: &Ctx<'js>,
    bytes: &[u8],
) -> Result<Option<Value<'js>>> {
    match bytes
        .strip_prefix(&[VERSION])
        .map(postcard::take_from_bytes)
    {
        Some(Ok((Wire::String(text), []))) => Ok(Some(
            OwnedJsValue::string_from_bytes(ctx, text)?.into_value(),
        )),
        _ => Ok(None),
    }
}

/// Passes the tokens of `bytes` to `builder`. Any bytes are safe to decode.
pub(super) fn decode<'c, 'js>(
    ctx: &'c Ctx<'js>,
    bytes: &[u8],
    builder: &mut Builder<'c, 'js>,
) -> Result<()> {
    let mut rest = bytes
        .strip_prefix(&[VERSION])
        .ok_or_else(|| malformed(ctx))?;
    while !rest.is_empty() {
        let wire;
        (wire, rest) = postcard::take_from_bytes(rest).map_err(|_| malformed(ctx))?;
        let key;
        let token = match wire {
            Wire::Undefined => Token::Primitive(OwnedJsValue::shared(
                ctx,
                &Value::new_undefined(ctx.clone()),
            )),
            Wire::Null => Token::Primitive(OwnedJsValue::null(ctx)),
            Wire::Bool(bool) => Token::Primitive(OwnedJsValue::bool(ctx, bool)),
            Wire::Int(int) => Token::Primitive(OwnedJsValue::number(ctx, int.into())),
            Wire::Float(float) => Token::Primitive(OwnedJsValue::shared(
                ctx,
                &Value::new_float(ctx.clone(), float),
            )),
            Wire::String(text) => Token::Primitive(OwnedJsValue::string_from_bytes(ctx, text)?),
            Wire::BigInt(digits) => Token::Primitive(builder.big_int(digits)?),
            Wire::Reference(number) => Token::Reference(number),
            Wire::Bytes(bytes) => Token::Bytes(bytes),
            Wire::Object => Token::Begin(Container::Object),
            Wire::Array => Token::Begin(Container::Array),
            Wire::SparseArray(length) => Token::Begin(Container::SparseArray { length }),
            Wire::Instance => Token::Begin(Container::Instance),
            Wire::Key(text) => {
                key = OwnedAtom::from_bytes(ctx, text)?;
                Token::Key(key.borrowed())
            }
            Wire::End => Token::End,
        };
        builder.push(token)?;
    }
    Ok(())
}
