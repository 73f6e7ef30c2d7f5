//! Handles to the JavaScript functions and prototypes that Rust uses. Each engine looks them up
//! once, before any user module runs.

use rquickjs::function::Constructor;
use rquickjs::{Function, JsLifetime, Object, Result};

/// Functions of `dgate:runtime` that Rust calls.
#[derive(JsLifetime)]
pub(crate) struct Glue<'js> {
    /// `load(name)`: the exports of an optional built-in module.
    pub(crate) load: Function<'js>,
    /// `watch(promise, id)`: reports the promise's result to the invocation `id`.
    pub(crate) watch: Function<'js>,
    /// `resolve(value)`: converts a thenable to a promise.
    pub(crate) resolve: Function<'js>,
    /// `withConfig(prototype, json)`: a derived prototype with a deeply frozen `config`.
    pub(crate) with_config: Function<'js>,
    /// `watchMembers(exports, name)`: reports the reads of missing members of a Node module.
    pub(crate) watch_members: Function<'js>,
    /// `url(href, params)`: a `URL`. `params` is optional, and becomes its `searchParams`.
    pub(crate) url: Function<'js>,
    /// `params(query)`: a `URLSearchParams` for a query without its question mark.
    pub(crate) params: Function<'js>,
    /// `stream(source)`: a `ReadableStream` over a native body.
    pub(crate) stream: Function<'js>,
    /// `source(stream)`: the native body that backs an unread stream.
    pub(crate) source: Function<'js>,
    /// `disturbed(stream)`: whether the stream was read or cancelled.
    pub(crate) disturbed: Function<'js>,
    /// `unusable(stream)`: whether the stream is disturbed or locked.
    pub(crate) unusable: Function<'js>,
    /// `read(stream, how, limit)`: reads the whole stream and returns a promise.
    pub(crate) read: Function<'js>,
    /// `pump(stream, sink)`: sends a stream to a native sink.
    pub(crate) pump: Function<'js>,
    /// `abortOnSignal(signal, operation, promise)`: the signal aborts the operation.
    pub(crate) abort_on_signal: Function<'js>,
    /// `until(promise, id, isStream)`: reports the end of background work.
    pub(crate) until: Function<'js>,
    /// `discard(result, id)`: cancels the stream in a hook's result, and reports the end like
    /// `until`.
    pub(crate) discard: Function<'js>,
    /// `abortable(signal, operation, promise)`: the signal aborts a `fetch` and the reading of its
    /// response.
    pub(crate) abortable: Function<'js>,
    /// `signal(hasLeft, changed)`: creates `request.signal`.
    pub(crate) signal: Function<'js>,
    pub(crate) search_params: Constructor<'js>,
    pub(crate) readable: Constructor<'js>,
    pub(crate) abort_signal: Constructor<'js>,
    /// `Object.prototype`
    pub(crate) object_prototype: Object<'js>,
    /// One empty object per frequently used class, because QuickJS frees a shape (hidden class)
    /// with its last object.
    _shapes: Vec<Object<'js>>,
    /// This and the following fields are the prototypes of the native classes.
    pub(crate) context: Object<'js>,
    pub(crate) request: Object<'js>,
    pub(crate) response: Object<'js>,
    pub(crate) headers: Object<'js>,
}

impl<'js> Glue<'js> {
    /// Reads the exports of `dgate:runtime`, and the prototypes of the native classes by their
    /// names.
    pub(crate) fn read_from(exports: &Object<'js>, prototypes: &Object<'js>) -> Result<Self> {
        let globals = exports.ctx().globals();
        let promise: Object = globals.get::<_, Object>("Promise")?.get("prototype")?;
        let mut shapes = vec![Object::new_proto(exports.ctx().clone(), Some(&promise))?];
        for class in ["Context", "Headers", "Request", "Response"] {
            let prototype: Object<'js> = prototypes.get(class)?;
            shapes.push(Object::new_proto(exports.ctx().clone(), Some(&prototype))?);
        }
        Ok(Self {
            _shapes: shapes,
            load: exports.get("load")?,
            watch: exports.get("watch")?,
            resolve: exports.get("resolve")?,
            with_config: exports.get("withConfig")?,
            watch_members: exports.get("watchMembers")?,
            url: exports.get("url")?,
            params: exports.get("params")?,
            stream: exports.get("stream")?,
            source: exports.get("source")?,
            disturbed: exports.get("disturbed")?,
            unusable: exports.get("unusable")?,
            read: exports.get("read")?,
            pump: exports.get("pump")?,
            abort_on_signal: exports.get("abortOnSignal")?,
            until: exports.get("until")?,
            discard: exports.get("discard")?,
            abortable: exports.get("abortable")?,
            signal: exports.get("signal")?,
            search_params: globals.get("URLSearchParams")?,
            readable: globals.get("ReadableStream")?,
            abort_signal: globals.get("AbortSignal")?,
            object_prototype: globals.get::<_, Object>("Object")?.get("prototype")?,
            context: prototypes.get("Context")?,
            request: prototypes.get("Request")?,
            response: prototypes.get("Response")?,
            headers: prototypes.get("Headers")?,
        })
    }
}
