//! The `Headers` class (WHATWG Fetch §5.1). Names are lowercase and values are byte strings. A
//! value containing a character above U+00FF is sent as UTF-8, as in Cloudflare Workers.

use super::class::{FastThis, RequireNew, downcast, instance};
use super::coding::has_original_encoding;
use super::dropped_headers::may_be_dropped;
use super::framing::is_framing;
use super::prototype::Prototype;
use super::shared_headers::{CowHeaderMap, Framing, SharedHeaders};
use crate::engine::grpc_trailers::BodyTrailers;
use crate::engine::invoke::Invoke;
use crate::engine::message_memory::MessageMemory;
use crate::engine::raw::light::{FirstItems, OwnedJsValue};
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::raw::{self, with_bytes};
use crate::engine::text::coerced;
use crate::engine::vm::vm;
use http::header::{CONTENT_ENCODING, COOKIE, HeaderMap, HeaderName, HeaderValue, SET_COOKIE};
use rquickjs::class::Trace;
use rquickjs::function::Opt;
use rquickjs::{
    Class, Ctx, Exception, Filter, Function, JsLifetime, Null, Object, Result, String as JsString,
    Value,
};
use std::borrow::Cow;
use std::sync::Arc;

/// The estimated memory of a `Headers` object without its entries, and of each entry without its
/// name and value.
const OBJECT_BYTES: usize = 256;
const ENTRY_BYTES: usize = 128;

/// The estimated memory of a `Request` or `Response` without its headers, including a small body.
pub(super) const MESSAGE_BYTES: usize = 1024;

/// The values of received headers refer to their connection's read buffer, and keep it allocated.
pub(super) const READ_BUFFER_BYTES: usize = 8 * 1024;

/// How much a `Headers` object may grow, at least, before it is measured again.
const MIN_GROWTH_BYTES: usize = 1024;

/// Estimates the memory of a map's entries.
#[inline]
pub(super) fn map_size(map: &HeaderMap) -> usize {
    map.iter()
        .map(|(name, value)| entry_size(name, value))
        .sum()
}

#[inline]
fn entry_size(name: &HeaderName, value: &HeaderValue) -> usize {
    ENTRY_BYTES + name.as_str().len() + value.len()
}

/// The global class `Headers`.
#[derive(Default, Trace, JsLifetime)]
#[rquickjs::class]
pub struct Headers {
    #[qjs(skip_trace)]
    map: CowHeaderMap,
    /// A snapshot of the framing headers, taken before JavaScript first changes one.
    #[qjs(skip_trace)]
    framing: Option<Framing>,
    /// A snapshot of all headers, taken before JavaScript first sets a header that the gateway may
    /// drop.
    #[qjs(skip_trace)]
    original: Option<Box<HeaderMap>>,
    /// Incremented on every change, so that iterators can detect modification.
    #[qjs(skip_trace)]
    version: u32,
    /// The trailers of the gRPC response that these headers were taken from.
    #[qjs(skip_trace)]
    pub(super) trailers: Option<Arc<BodyTrailers>>,
    /// The trailers that receive each change, if this object is a `response.trailers`.
    #[qjs(skip_trace)]
    pub(super) edited_trailers: Option<Arc<BodyTrailers>>,
    /// The memory of these headers and their message.
    #[qjs(skip_trace)]
    memory: Option<MessageMemory>,
    /// The memory of the entries that were added later.
    #[qjs(skip_trace)]
    growth: Option<MessageMemory>,
    /// The bytes that were assigned since the map was last measured.
    #[qjs(skip_trace)]
    unmeasured: usize,
}

/// Returns the trailers that belong to `init`, if it is the `Headers` of a gRPC response.
pub(super) fn trailers_of(init: &Value<'_>) -> Option<Arc<BodyTrailers>> {
    let headers = downcast::<Headers>(raw::object(init)?)?;
    headers.try_borrow().ok()?.trailers.clone()
}

impl Headers {
    /// Records that the header `name` is about to change, and returns the mutable map.
    fn prepare_change(&mut self, name: &HeaderName) -> &mut HeaderMap {
        self.version = self.version.wrapping_add(1);
        if self.framing.is_none() && is_framing(name) {
            self.framing = Some(framing(&self.map));
        }
        self.map.make_mut()
    }

    /// Like `prepare_change`, but first takes a snapshot if the gateway may drop the new value.
    fn prepare_assignment(&mut self, ctx: &Ctx<'_>, name: &HeaderName) -> Result<&mut HeaderMap> {
        if self.original.is_none() && may_be_dropped(&*vm(ctx)?, name) {
            self.original = Some(Box::new(HeaderMap::clone(&self.map)));
        }
        Ok(self.prepare_change(name))
    }

    /// Accounts for an assignment of `size` bytes. It may have replaced a value, so the map is
    /// measured again, but rarely enough that the total cost stays linear.
    #[inline]
    fn charge_assignment(&mut self, ctx: &Ctx<'_>, size: usize) -> Result<()> {
        self.unmeasured += size;
        if self.unmeasured < MIN_GROWTH_BYTES.max(self.map.len() * ENTRY_BYTES / 4) {
            return Ok(());
        }
        self.unmeasured = 0;
        drop(self.growth.take());
        let initial = self.memory.as_ref().map_or(0, MessageMemory::size);
        let added = map_size(&self.map).saturating_sub(initial);
        if added > 0 {
            self.growth = Some(vm(ctx)?.charge_message(ctx, added)?);
        }
        Ok(())
    }

    /// Returns a copy of `name` if its change must be passed to [`Self::update_trailers`].
    fn trailer_name(&self, name: &HeaderName) -> Option<HeaderName> {
        self.edited_trailers.is_some().then(|| name.clone())
    }

    /// Copies the values of one name to the trailers that the response ends with.
    fn update_trailers(&self, ctx: &Ctx<'_>, name: Option<HeaderName>) -> Result<()> {
        let (Some(trailers), Some(name)) = (&self.edited_trailers, name) else {
            return Ok(());
        };
        let mut fallback = None;
        if let Some(call) = &*vm(ctx)?.current.borrow() {
            fallback = call.grpc_trailers.get().cloned();
        }
        let mut is_full = false;
        trailers.edit(fallback.as_deref(), |map| {
            map.remove(&name);
            for value in self.map.get_all(&name) {
                is_full |= map.try_append(name.clone(), value.clone()).is_err();
            }
        });
        if is_full {
            return Err(Exception::throw_range(ctx, "too many headers"));
        }
        Ok(())
    }

    /// Adds the methods below to the prototype.
    pub(super) fn define_natives(ctx: &Ctx<'_>) -> Result<()> {
        let prototype = Prototype::new::<Self>(ctx)?;
        prototype.method("append", 2, Self::append)?;
        prototype.method("set", 2, Self::set)?;
        prototype.method("delete", 1, Self::delete)?;
        prototype.method("get", 1, Self::get)?;
        prototype.method("has", 1, Self::has)
    }

    // Arguments are converted before the object is borrowed, because their `toString` may use it.

    /// `append(name, value)`: adds a value.
    fn append<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let [name, value] = call.arguments()?;
        let this = call.this::<Self>()?;
        let name = header_name(call.ctx(), &name)?;
        let value = header_value(call.ctx(), &value)?;
        let mut this = this.try_borrow_mut()?;
        let trailer = this.trailer_name(&name);
        let size = entry_size(&name, &value);
        append(
            call.ctx(),
            this.prepare_assignment(call.ctx(), &name)?,
            name,
            value,
        )?;
        this.charge_assignment(call.ctx(), size)?;
        this.update_trailers(call.ctx(), trailer)?;
        Ok(NativeReturn::UNDEFINED)
    }

    /// `set(name, value)`: replaces all values of a name.
    fn set<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let [name, value] = call.arguments()?;
        let this = call.this::<Self>()?;
        let name = header_name(call.ctx(), &name)?;
        let value = header_value(call.ctx(), &value)?;
        let mut this = this.try_borrow_mut()?;
        let trailer = this.trailer_name(&name);
        let size = entry_size(&name, &value);
        let map = this.prepare_assignment(call.ctx(), &name)?;
        if map.try_insert(name, value).is_err() {
            return Err(Exception::throw_range(call.ctx(), "too many headers"));
        }
        this.charge_assignment(call.ctx(), size)?;
        this.update_trailers(call.ctx(), trailer)?;
        Ok(NativeReturn::UNDEFINED)
    }

    /// `delete(name)`: removes all values of a name.
    fn delete<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let [name] = call.arguments()?;
        let this = call.this::<Self>()?;
        let name = header_name(call.ctx(), &name)?;
        let mut this = this.try_borrow_mut()?;
        this.prepare_change(&name).remove(&name);
        this.update_trailers(call.ctx(), Some(name))?;
        Ok(NativeReturn::UNDEFINED)
    }

    /// `get(name)`: the joined values of a name, or null.
    fn get<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let [name] = call.arguments()?;
        let this = call.this::<Self>()?;
        let name = header_name(call.ctx(), &name)?;
        record_header_read(call.ctx(), &name)?;
        match join_values(&this.try_borrow()?.map, &name) {
            Some(text) => NativeReturn::new(call.ctx(), &*text),
            None => NativeReturn::new(call.ctx(), Null),
        }
    }

    /// `has(name)`: whether the name has a value.
    fn has<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let [name] = call.arguments()?;
        let this = call.this::<Self>()?;
        let name = header_name(call.ctx(), &name)?;
        record_header_read(call.ctx(), &name)?;
        NativeReturn::new(call.ctx(), this.try_borrow()?.map.contains_key(name))
    }
}

/// Creates a `Headers` object.
pub(crate) fn headers_object<'js>(ctx: &Ctx<'js>, map: HeaderMap) -> Result<Class<'js, Headers>> {
    let mut cell = HeadersCell::new(map);
    cell.charge(ctx, 0)?;
    cell.object(ctx).cloned()
}

/// Overwrites a map that is usually empty after `mem::take`. Such a map owns no memory, so this
/// skips its destructor, which would dominate the cost.
#[inline]
pub(crate) fn replace_map(target: &mut HeaderMap, map: HeaderMap) {
    if target.capacity() == 0 {
        std::mem::forget(std::mem::replace(target, map));
    } else {
        *target = map;
    }
}

#[rquickjs::methods]
impl Headers {
    /// `new Headers(init)`
    #[qjs(constructor)]
    pub(crate) fn new<'js>(ctx: Ctx<'js>, _: RequireNew, init: Opt<Value<'js>>) -> Result<Self> {
        let init = init.0.filter(|init| !init.is_undefined());
        let trailers = init.as_ref().and_then(trailers_of);
        let map = init.map(|init| to_header_map(&ctx, &init)).transpose()?;
        let map = map.unwrap_or_default();
        let memory = vm(&ctx)?.charge_message(&ctx, OBJECT_BYTES + map_size(&map))?;
        Ok(Self {
            map: CowHeaderMap::Owned(map),
            trailers,
            memory: Some(memory),
            ..Self::default()
        })
    }

    /// The values of `Set-Cookie` as a list.
    #[qjs(rename = "getSetCookie")]
    pub fn get_set_cookie(&self) -> Vec<String> {
        self.map.get_all(SET_COOKIE).iter().map(decode).collect()
    }

    /// The legacy Cloudflare Workers equivalent of `getSetCookie`.
    #[qjs(rename = "getAll")]
    pub fn get_all<'js>(
        this: FastThis<'js, Self>,
        ctx: Ctx<'js>,
        name: Value<'js>,
    ) -> Result<Vec<String>> {
        if header_name(&ctx, &name)? != SET_COOKIE {
            return Err(Exception::throw_type(
                &ctx,
                "getAll is only for Set-Cookie: use `get` for other headers",
            ));
        }
        Ok(this.0.try_borrow()?.get_set_cookie())
    }
}

/// Installs the native functions behind the `Headers` iterators, which are written in JavaScript.
pub(crate) fn install<'js>(ctx: &Ctx<'js>, natives: &Object<'js>) -> Result<()> {
    natives.set("list", native::function(ctx, 1, list)?)?;
    natives.set("version", native::function(ctx, 1, version)?)
}

/// Downcasts the argument of [`version`] and [`list`].
fn as_headers<'a, 'js>(value: &'a Value<'js>) -> Result<&'a Class<'js, Headers>> {
    let headers = raw::object(value).and_then(Object::as_class);
    headers.ok_or_else(|| rquickjs::Error::new_from_js(value.type_name(), "Headers"))
}

/// Returns the modification counter of a `Headers` object.
fn version<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let [headers] = call.arguments()?;
    NativeReturn::new(call.ctx(), as_headers(&headers)?.try_borrow()?.version)
}

/// Returns sorted `[name, value]` pairs, with a separate pair for each `Set-Cookie`.
fn list<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let ctx = call.ctx();
    let [headers] = call.arguments()?;
    let headers = as_headers(&headers)?.try_borrow()?;
    mark_client_specific(ctx)?;
    let mut names: Vec<&HeaderName> = headers.map.keys().collect();
    if has_original_encoding(&headers.map) {
        names.retain(|name| **name != CONTENT_ENCODING);
    }
    names.sort_unstable_by_key(|name| name.as_str());
    let mut entries = FirstItems::with_capacity(names.len());
    for name in names {
        let entry = |value: &str| {
            let mut pair = FirstItems::new();
            pair.push(OwnedJsValue::string(ctx, name.as_str())?);
            pair.push(OwnedJsValue::string(ctx, value)?);
            OwnedJsValue::array(ctx, pair)
        };
        if name == SET_COOKIE {
            for value in headers.map.get_all(name) {
                entries.push(entry(&decode(value))?);
            }
        } else if let Some(value) = join_values(&headers.map, name) {
            entries.push(entry(&value)?);
        }
    }
    NativeReturn::new(ctx, OwnedJsValue::array(ctx, entries)?.into_value())
}

/// Returns a header's values without joining them.
pub(crate) fn values<'js>(
    ctx: Ctx<'js>,
    headers: Class<'js, Headers>,
    name: Value<'js>,
) -> Result<Vec<String>> {
    let name = header_name(&ctx, &name)?;
    record_header_read(&ctx, &name)?;
    let headers = headers.try_borrow()?;
    Ok(headers.map.get_all(name).iter().map(decode).collect())
}

/// Marks the response as client-specific, because the handler may grant access based on data that
/// no cache key covers, such as the IP address.
pub(super) fn mark_client_specific(ctx: &Ctx<'_>) -> Result<()> {
    if let Some(call) = &*vm(ctx)?.current.borrow() {
        call.set_depends_on_client();
    }
    Ok(())
}

/// Whether a request header carries the client's IP address.
pub(crate) fn is_address_header(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "cf-connecting-ip" | "forwarded" | "true-client-ip" | "x-forwarded-for" | "x-real-ip"
    )
}

/// Reports a header read to the cache, because the handler may grant access based on that header.
fn record_header_read(ctx: &Ctx<'_>, name: &HeaderName) -> Result<()> {
    if is_address_header(name) {
        return mark_client_specific(ctx);
    }
    if let Some(call) = &*vm(ctx)?.current.borrow() {
        call.add_read_header(name);
    }
    Ok(())
}

/// All values of a header as one string.
fn join_values<'a>(map: &'a HeaderMap, name: &HeaderName) -> Option<Cow<'a, str>> {
    let mut values = map.get_all(name).iter();
    let first = values.next()?;
    let Some(second) = values.next() else {
        return Some(match first.to_str() {
            Ok(text) => Cow::Borrowed(text),
            Err(_) => Cow::Owned(decode(first)),
        });
    };
    // A comma would become part of the preceding cookie's value (RFC 6265 §4.2.1).
    let separator = if name == COOKIE { "; " } else { ", " };
    let mut combined = decode(first);
    for value in std::iter::once(second).chain(values) {
        combined.push_str(separator);
        combined.push_str(&decode(value));
    }
    Some(Cow::Owned(combined))
}

/// Converts a header value to a string with one character per byte. A value from [`utf8_value`] is
/// decoded as UTF-8 instead.
fn decode(value: &HeaderValue) -> String {
    if let Ok(text) = value.to_str() {
        return text.to_owned();
    }
    if value.is_sensitive()
        && let Ok(text) = std::str::from_utf8(value.as_bytes())
        && needs_utf8(text)
    {
        return text.to_owned();
    }
    value.as_bytes().iter().map(|b| char::from(*b)).collect()
}

/// Whether the string contains characters outside Latin-1.
fn needs_utf8(text: &str) -> bool {
    text.chars().any(|c| c > '\u{ff}')
}

/// Encodes a non-Latin-1 string as UTF-8, and flags the value so that modules read back the same
/// string. The only available flag is `is_sensitive`, which affects nothing but HTTP/2 and HTTP/3
/// header compression.
fn utf8_value(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_bytes(text.as_bytes()).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn append(ctx: &Ctx<'_>, map: &mut HeaderMap, name: HeaderName, value: HeaderValue) -> Result<()> {
    match map.try_append(name, value) {
        Ok(_) => Ok(()),
        Err(_) => Err(Exception::throw_range(ctx, "too many headers")),
    }
}

#[inline]
fn header_name<'js>(ctx: &Ctx<'js>, name: &Value<'js>) -> Result<HeaderName> {
    match vm(ctx)?.header_strings.name(name) {
        Some(cached) => Ok(cached),
        None => convert_name(ctx, name),
    }
}

fn convert_name<'js>(ctx: &Ctx<'js>, name: &Value<'js>) -> Result<HeaderName> {
    if let Some(string) = name.as_string()
        && let Ok(name) = with_bytes(string, HeaderName::from_bytes)?
    {
        vm(ctx)?.header_strings.offer_name(string, &name);
        return Ok(name);
    }
    let name = coerced(ctx, name)?;
    HeaderName::from_bytes(name.as_bytes()).map_err(|_| {
        Exception::throw_type(
            ctx,
            &format!("invalid header name {name:?} (RFC 9110 §5.1)"),
        )
    })
}

#[inline]
fn header_value<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<HeaderValue> {
    match vm(ctx)?.header_strings.value(value) {
        Some(cached) => Ok(cached),
        None => convert_value(ctx, value),
    }
}

/// Converts a value to a header value, trimming whitespace and rejecting control characters such as
/// CR, LF and NUL.
fn convert_value<'js>(ctx: &Ctx<'js>, value: &Value<'js>) -> Result<HeaderValue> {
    let fast_path = |bytes: &[u8]| {
        let is_trimmed_ascii = bytes.is_ascii() && bytes.trim_ascii().len() == bytes.len();
        is_trimmed_ascii.then(|| HeaderValue::from_bytes(bytes).ok())?
    };
    if let Some(string) = value.as_string()
        && let Some(value) = with_bytes(string, fast_path)?
    {
        vm(ctx)?.header_strings.offer_value(string, &value);
        return Ok(value);
    }
    let text = coerced(ctx, value)?;
    let trimmed = text.trim_matches([' ', '\t', '\r', '\n']);
    let converted = if needs_utf8(trimmed) {
        utf8_value(trimmed)
    } else {
        let bytes: Vec<u8> = trimmed.chars().map(|c| c as u8).collect();
        HeaderValue::from_bytes(&bytes).ok()
    };
    converted.ok_or_else(|| {
        let message = "a header value must not contain line breaks, NUL or other control characters (RFC 9110 §5.5)";
        Exception::throw_type(ctx, message)
    })
}

/// Converts any argument that `new Headers()` accepts.
pub(super) fn to_header_map<'js>(ctx: &Ctx<'js>, init: &Value<'js>) -> Result<HeaderMap> {
    let mut map = HeaderMap::new();
    let Some(object) = raw::object(init) else {
        return Err(Exception::throw_type(
            ctx,
            "headers must be Headers, a list of [name, value] or an object",
        ));
    };
    if let Some(other) = downcast::<Headers>(object) {
        return Ok(HeaderMap::clone(&other.borrow().map));
    }
    let mut add = |name: &Value<'js>, value: &Value<'js>| {
        let name = header_name(ctx, name)?;
        let value = header_value(ctx, value)?;
        append(ctx, &mut map, name, value)
    };
    let iterator: Value = object.get(rquickjs::atom::PredefinedAtom::SymbolIterator)?;
    if iterator.is_function() {
        let from: Function = ctx.globals().get::<_, Object>("Array")?.get("from")?;
        let pairs: Vec<Value> = from.invoke((object.clone(),))?;
        for pair in pairs {
            let pair: Vec<Value> = if pair.is_object() {
                from.invoke((pair,))?
            } else {
                Vec::new()
            };
            let [name, value] = pair.as_slice() else {
                return Err(Exception::throw_type(
                    ctx,
                    "each header must be a pair [name, value]",
                ));
            };
            add(name, value)?;
        }
        return Ok(map);
    }
    for property in object.own_props::<JsString, Value>(Filter::new().string().enum_only()) {
        let (name, value) = property?;
        add(&name, &value)?;
    }
    Ok(map)
}

fn framing(map: &HeaderMap) -> Framing {
    let fields = map.iter().filter(|(name, _)| is_framing(name));
    fields.map(|(n, v)| (n.clone(), v.clone())).collect()
}

/// Request or response headers, which stay a plain map until JavaScript accesses them.
#[derive(Trace, JsLifetime)]
pub(super) enum HeadersCell<'js> {
    Map(
        #[qjs(skip_trace)] CowHeaderMap,
        #[qjs(skip_trace)] Option<MessageMemory>,
    ),
    Object(Class<'js, Headers>),
}

impl<'js> HeadersCell<'js> {
    #[inline]
    pub(super) fn new(map: HeaderMap) -> Self {
        Self::Map(CowHeaderMap::Owned(map), None)
    }

    /// Charges the headers, and `message_size` bytes for the rest of their message, to the memory
    /// limit. Call this before JavaScript gets the message.
    #[inline]
    pub(super) fn charge(&mut self, ctx: &Ctx<'js>, message_size: usize) -> Result<()> {
        let size = message_size + OBJECT_BYTES + self.with(map_size);
        self.set_memory(Some(vm(ctx)?.charge_message(ctx, size)?));
        Ok(())
    }

    /// Like [`Self::charge`], for a message that has already been measured.
    #[inline]
    pub(super) fn set_memory(&mut self, memory: Option<MessageMemory>) {
        match self {
            Self::Map(_, current) => *current = memory,
            Self::Object(object) => object.borrow_mut().memory = memory,
        }
    }

    /// Returns the `Headers` object, creating it on first access.
    #[inline]
    pub(super) fn object(&mut self, ctx: &Ctx<'js>) -> Result<&Class<'js, Headers>> {
        if let Self::Map(map, memory) = self {
            let headers = Headers {
                memory: memory.take(),
                ..Headers::default()
            };
            let object = instance(&*vm(ctx)?, |glue| &glue.headers, headers)?;
            std::mem::swap(map, &mut object.borrow_mut().map);
            *self = Self::Object(object);
        }
        match self {
            Self::Object(object) => Ok(object),
            Self::Map(..) => Err(rquickjs::Error::Unknown),
        }
    }

    /// Takes the map of a message that JavaScript cannot access.
    pub(super) fn take(&mut self) -> HeaderMap {
        self.with_mut(|map| std::mem::take(map.make_mut()))
    }

    /// Shares the map with the gateway, which is about to send the message.
    #[inline]
    pub(super) fn share(&mut self) -> Arc<HeaderMap> {
        self.with_mut(CowHeaderMap::share)
    }

    /// Like [`Self::share`], for a message whose body is unchanged.
    #[inline]
    pub(super) fn share_with_framing(&mut self, has_original_encoding: bool) -> SharedHeaders {
        let (map, framing) = match self {
            Self::Map(map, _) => (map.share(), None),
            Self::Object(object) => {
                let mut object = object.borrow_mut();
                (object.map.share(), object.framing.take())
            }
        };
        SharedHeaders {
            map,
            framing,
            has_original_encoding,
            has_wrong_length: false,
        }
    }

    /// Calls `compare` with the original and current headers, if JavaScript set a header that the
    /// gateway may drop.
    #[inline]
    pub(super) fn compare_with_snapshot(&self, compare: impl FnOnce(&HeaderMap, &HeaderMap)) {
        if let Self::Object(object) = self {
            let headers = object.borrow();
            if let Some(original) = &headers.original {
                compare(original, &headers.map);
            }
        }
    }

    /// Calls `read` with the headers as they were before JavaScript set one that the gateway may
    /// drop.
    pub(super) fn with_original(&self, read: impl FnOnce(&HeaderMap)) {
        if let Self::Object(object) = self
            && let Some(original) = &object.borrow().original
        {
            return read(original);
        }
        self.with(read);
    }

    pub(super) fn with<R>(&self, read: impl FnOnce(&HeaderMap) -> R) -> R {
        match self {
            Self::Map(map, _) => read(map),
            Self::Object(object) => read(&object.borrow().map),
        }
    }

    #[inline]
    fn with_mut<R>(&mut self, change: impl FnOnce(&mut CowHeaderMap) -> R) -> R {
        match self {
            Self::Map(map, _) => change(map),
            Self::Object(object) => change(&mut object.borrow_mut().map),
        }
    }

    /// Sets a header unless it exists.
    pub(super) fn set_if_absent(&mut self, name: HeaderName, value: HeaderValue) {
        self.with_mut(|map| {
            map.make_mut().entry(name).or_insert(value);
        });
    }
}
