//! The objects returned by `createHash` and `createHmac` in `dgate/crypto` and `node:crypto`.

use super::algorithm::Hash;
use super::text::{self, Encoding};
use super::{charge, check_cpu_limit};
use crate::engine::long_calls::{self, estimate_for_bytes};
use crate::engine::raw::{self, MemoryCharge};
use aws_lc_rs::{digest, hmac};
use md5::{Digest, Md5};
use rquickjs::class::Trace;
use rquickjs::function::{Opt, This};
use rquickjs::{Class, Ctx, Exception, IntoJs, JsLifetime, Result, Value};

/// An incremental hash or HMAC computation.
#[derive(Trace, JsLifetime)]
#[rquickjs::class(rename = "Hash")]
pub(crate) struct Hasher {
    #[qjs(skip_trace)]
    state: Option<HashState>,
    #[qjs(skip_trace)]
    _charge: Option<MemoryCharge>,
}

#[derive(Clone)]
enum HashState {
    Plain(digest::Context),
    Keyed(Box<hmac::Context>),
    /// MD5, which aws-lc-rs does not offer. An HMAC also has an outer hash.
    Md5(Box<(Md5, Option<Md5>)>),
}

impl HashState {
    /// Creates the state for `node:crypto`, which supports more algorithms than `dgate/crypto`.
    fn for_node(name: &str, key: Option<&[u8]>) -> Option<Self> {
        let hash = Hash::from_name(name);
        let (plain, keyed) = match name {
            "md5" => return Some(Self::md5(key)),
            "sha224" => (&digest::SHA224, Some(hmac::HMAC_SHA224)),
            "sha512-256" => (&digest::SHA512_256, None),
            "sha3-256" => (&digest::SHA3_256, None),
            "sha3-384" => (&digest::SHA3_384, None),
            "sha3-512" => (&digest::SHA3_512, None),
            _ => (hash?.digest(), Some(hash?.hmac())),
        };
        Some(match key {
            Some(key) => Self::keyed(keyed?, key),
            None => Self::Plain(digest::Context::new(plain)),
        })
    }

    fn keyed(algorithm: hmac::Algorithm, key: &[u8]) -> Self {
        let key = hmac::Key::new(algorithm, key);
        Self::Keyed(Box::new(hmac::Context::with_key(&key)))
    }

    /// Creates the state for MD5, or for HMAC-MD5 (RFC 2104) if a key is given.
    fn md5(key: Option<&[u8]>) -> Self {
        let Some(key) = key else {
            return Self::Md5(Box::new((Md5::new(), None)));
        };
        let mut block = [0u8; 64];
        match block.get_mut(..key.len()) {
            Some(start) => start.copy_from_slice(key),
            None => block[..16].copy_from_slice(&Md5::digest(key)),
        }
        let padded = |pad: u8| Md5::new_with_prefix(block.map(|byte| byte ^ pad));
        Self::Md5(Box::new((padded(0x36), Some(padded(0x5c)))))
    }

    fn updated(mut self, data: &[u8]) -> Self {
        match &mut self {
            Self::Plain(context) => context.update(data),
            Self::Keyed(context) => context.update(data),
            Self::Md5(hashes) => hashes.0.update(data),
        }
        self
    }
}

impl Hasher {
    fn create(ctx: Ctx<'_>, state: HashState) -> Result<Class<'_, Self>> {
        let hasher = Self {
            state: Some(state),
            _charge: charge(&ctx, 0)?,
        };
        Class::instance(ctx, hasher)
    }

    /// Starts a `node:crypto` hash, or an HMAC if a key is given. Returns `None` if the algorithm
    /// is unknown.
    pub(super) fn for_node<'js>(
        ctx: Ctx<'js>,
        name: Value<'js>,
        key: Opt<Value<'js>>,
    ) -> Result<Option<Class<'js, Self>>> {
        let name = text::string(&ctx, &name)?;
        let key = key.0.map(|key| input_bytes(&ctx, &key, None)).transpose()?;
        let estimate = estimate_for_bytes(key.as_ref().map_or(0, Vec::len));
        let state = long_calls::run(&ctx, estimate, move || {
            HashState::for_node(&name, key.as_deref())
        })?;
        state.map(|state| Self::create(ctx, state)).transpose()
    }

    /// Implements `createHash` for `dgate/crypto`. Throws if the algorithm is unknown.
    pub(super) fn plain<'js>(ctx: Ctx<'js>, name: Value<'js>) -> Result<Class<'js, Self>> {
        let hash = parse_hash(&ctx, &name)?;
        let state = HashState::Plain(digest::Context::new(hash.digest()));
        Self::create(ctx, state)
    }

    /// Implements `createHmac` for `dgate/crypto`. Throws if the algorithm is unknown.
    pub(super) fn keyed<'js>(
        ctx: Ctx<'js>,
        name: Value<'js>,
        key: Value<'js>,
    ) -> Result<Class<'js, Self>> {
        let hash = parse_hash(&ctx, &name)?;
        let key = input_bytes(&ctx, &key, None)?;
        let estimate = estimate_for_bytes(key.len());
        let state = long_calls::run(&ctx, estimate, move || HashState::keyed(hash.hmac(), &key))?;
        Self::create(ctx, state)
    }
}

#[rquickjs::methods]
impl Hasher {
    /// Hashes bytes or a string. Strings are encoded as UTF-8 unless an encoding is given.
    pub(crate) fn update<'js>(
        this: This<Class<'js, Self>>,
        ctx: Ctx<'js>,
        data: Value<'js>,
        encoding: Opt<Value<'js>>,
    ) -> Result<Class<'js, Self>> {
        // Read the input before borrowing `this`, because reading a view can run JavaScript that
        // calls this object.
        let data = input_bytes(&ctx, &data, encoding.0.as_ref())?;
        let mut hasher = this.0.try_borrow_mut()?;
        let state = hasher.state.take().ok_or_else(|| already_finished(&ctx))?;
        let state = long_calls::run(&ctx, estimate_for_bytes(data.len()), move || {
            state.updated(&data)
        })?;
        hasher.state = Some(state);
        drop(hasher);
        Ok(this.0)
    }

    /// Finalizes the hash. Returns a string if an encoding is given, and a `Uint8Array` otherwise.
    pub(crate) fn digest<'js>(
        &mut self,
        ctx: Ctx<'js>,
        encoding: Opt<Value<'js>>,
    ) -> Result<Value<'js>> {
        let encoding = self::parse_encoding(&ctx, encoding.0.as_ref())?;
        match self.state.take().ok_or_else(|| already_finished(&ctx))? {
            HashState::Plain(context) => digest_to_js(&ctx, context.finish().as_ref(), encoding),
            HashState::Keyed(context) => digest_to_js(&ctx, context.sign().as_ref(), encoding),
            HashState::Md5(hashes) => {
                let (inner, outer) = *hashes;
                let mut digest = inner.finalize();
                if let Some(outer) = outer {
                    digest = outer.chain_update(digest).finalize();
                }
                digest_to_js(&ctx, &digest, encoding)
            }
        }
    }

    /// Clones the hash in its current state.
    pub(crate) fn copy<'js>(&self, ctx: Ctx<'js>) -> Result<Class<'js, Self>> {
        let state = self.state.clone().ok_or_else(|| already_finished(&ctx))?;
        Self::create(ctx, state)
    }
}

fn already_finished(ctx: &Ctx<'_>) -> rquickjs::Error {
    Exception::throw_message(ctx, "digest was already called")
}

fn parse_hash<'js>(ctx: &Ctx<'js>, name: &Value<'js>) -> Result<Hash> {
    let name = text::string(ctx, name)?;
    Hash::from_name(&name).ok_or_else(|| {
        let message = format!("unknown hash {name:.40}: use sha1, sha256, sha384 or sha512");
        Exception::throw_type(ctx, &message)
    })
}

fn parse_encoding<'js>(ctx: &Ctx<'js>, name: Option<&Value<'js>>) -> Result<Option<Encoding>> {
    let Some(name) = name.filter(|name| !name.is_undefined() && !name.is_null()) else {
        return Ok(None);
    };
    let name = text::string(ctx, name)?;
    let encoding = Encoding::from_name(&name).ok_or_else(|| {
        let known = "use hex, base64, base64url, utf8 or latin1";
        Exception::throw_type(ctx, &format!("unknown encoding {name:.40}: {known}"))
    });
    encoding.map(Some)
}

fn input_bytes<'js>(
    ctx: &Ctx<'js>,
    data: &Value<'js>,
    encoding: Option<&Value<'js>>,
) -> Result<Vec<u8>> {
    check_cpu_limit(ctx)?;
    if data.is_string() {
        let encoding = self::parse_encoding(ctx, encoding)?.unwrap_or(Encoding::Utf8);
        let text = text::string(ctx, data)?;
        let bytes = long_calls::run(ctx, estimate_for_bytes(text.len()), move || {
            encoding.decode(text)
        })?;
        return bytes.ok_or_else(|| {
            Exception::throw_type(ctx, "the string is not valid in the given encoding")
        });
    }
    raw::copy_bytes(data).ok_or_else(|| {
        Exception::throw_type(ctx, "a string, an ArrayBuffer or a view of one is expected")
    })
}

fn digest_to_js<'js>(
    ctx: &Ctx<'js>,
    digest: &[u8],
    encoding: Option<Encoding>,
) -> Result<Value<'js>> {
    match encoding {
        Some(encoding) => encoding.encode(digest).into_js(ctx),
        None => raw::bytes_array(ctx, digest)?.into_js(ctx),
    }
}
