//! The objects in `ctx` that describe the client, the route and the consumer.

use super::cf::{self, format_ip};
use super::json::from_json;
use super::object_builder::ObjectBuilder;
use crate::engine::call::Call;
use dgate_core::exchange::WeakExchange;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::pipeline::service_of_call;
use rquickjs::function::This;
use rquickjs::object::{Accessor, Property};
use rquickjs::{Array, Ctx, IntoJs, Null, Object, Result, Value};

/// `ctx.id`
pub(super) fn id<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Value<'js>> {
    call.exchange().id().into_js(ctx)
}

/// `ctx.params`
pub(super) fn params<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Value<'js>> {
    call.record_path_read();
    let mut object = ObjectBuilder::new(ctx)?;
    for (name, value) in call.exchange().unchecked_params() {
        object.set(name.as_str(), value.as_str())?;
    }
    object.finish()
}

/// `ctx.client`
pub(super) fn client<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Value<'js>> {
    call.set_depends_on_client();
    let exchange = call.exchange();
    let client = exchange.client();
    let mut object = ObjectBuilder::new(ctx)?;
    match client.ip {
        Some(ip) => object.set("ip", format_ip(ip))?,
        None => object.set("ip", Null)?,
    }
    object.set("port", client.peer.map_or(0, |peer| peer.port()))?;
    if let Some(tls) = tls(ctx, call)? {
        object.set("tls", tls)?;
    }
    let object = object.finish()?;
    if call.module.mentions_cf {
        define_cf(&object.get()?, exchange.downgrade())?;
    }
    Ok(object)
}

/// `ctx.client.tls`, for requests over TLS.
fn tls<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Option<Value<'js>>> {
    let exchange = call.exchange();
    let Some(tls) = &exchange.client().tls else {
        return Ok(None);
    };
    let mut object = ObjectBuilder::new(ctx)?;
    object.set("version", tls.version)?;
    if let Some(sni) = &tls.sni {
        object.set("sni", sni.as_ref() as &str)?;
    }
    if let Some(cert) = &tls.cert {
        let mut certificate = ObjectBuilder::new(ctx)?;
        certificate.set("subject", cert.subject.as_ref() as &str)?;
        certificate.set("sha256", cert.sha256.as_ref() as &str)?;
        object.set("cert", certificate.finish()?)?;
    }
    object.finish().map(Some)
}

/// Defines `ctx.client.cf` as a getter, so that only a module that reads it pays for the lookup.
fn define_cf<'js>(client: &Object<'js>, exchange: WeakExchange) -> Result<()> {
    let get = move |ctx: Ctx<'js>| {
        exchange
            .upgrade()
            .map(|exchange| cf::object(&ctx, &exchange))
            .transpose()
    };
    let set = |this: This<Object<'js>>, value: Value<'js>| {
        let property = Property::from(value).writable().enumerable().configurable();
        this.0.prop("cf", property)
    };
    client.prop("cf", Accessor::new(get, set).configurable())
}

/// `ctx.namespace`
pub(super) fn namespace<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Value<'js>> {
    let mut object = ObjectBuilder::new(ctx)?;
    match call.exchange().route() {
        Some(route) => {
            object.set("name", &*route.namespace)?;
            object.set("tags", &route.namespace_tags[..])?;
        }
        None => {
            object.set("name", &*call.module.namespace)?;
            object.set("tags", Array::new(ctx.clone())?)?;
        }
    }
    object.finish()
}

/// `ctx.route`
pub(super) fn route<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Value<'js>> {
    let mut object = ObjectBuilder::new(ctx)?;
    if let Some(route) = call.exchange().route() {
        object.set("name", &*route.name)?;
        object.set("tags", &route.tags[..])?;
        object.set("paths", &route.paths[..])?;
    }
    object.finish()
}

/// `ctx.service`
pub(super) fn service<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Option<Value<'js>>> {
    let exchange = call.exchange();
    let Some(route) = exchange.route() else {
        return Ok(None);
    };
    let chosen = service_of_call(&exchange);
    let (name, tags, urls, backups) = match (&chosen, &route.service) {
        (Some(chosen), _) => {
            let details = &chosen.service_details;
            (&chosen.name, &details.tags, &details.urls, &details.backups)
        }
        (None, Some(name)) => (
            name,
            &route.service_tags,
            &route.service_urls,
            &route.service_backups,
        ),
        (None, None) => return Ok(None),
    };
    let mut object = ObjectBuilder::new(ctx)?;
    object.set("name", &**name)?;
    object.set("tags", &tags[..])?;
    if backups.is_empty() {
        object.set("urls", &urls[..])?;
    } else {
        // A module that balances over `urls` must not send traffic to a backup.
        let primaries = urls.iter().filter(|url| !backups.contains(url));
        let primaries: Vec<_> = primaries.cloned().collect();
        object.set("urls", &primaries[..])?;
        object.set("backups", &backups[..])?;
    }
    object.finish().map(Some)
}

/// `ctx.module`
pub(super) fn module<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Value<'js>> {
    let mut object = ObjectBuilder::new(ctx)?;
    object.set("name", &*call.module.name)?;
    object.set("revision", call.module.revision as f64)?;
    object.finish()
}

/// `ctx.consumer`
pub(super) fn consumer<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Option<Value<'js>>> {
    call.record_consumer_read();
    let exchange = call.exchange();
    let Some(identity) = exchange.identity() else {
        return Ok(None);
    };
    let metadata = serde_json::to_vec(&identity.metadata).unwrap_or_default();
    let mut object = ObjectBuilder::new(ctx)?;
    object.set("name", identity.name.as_str())?;
    object.set("groups", &identity.groups[..])?;
    object.set("metadata", from_json(ctx, &metadata)?)?;
    object.finish().map(Some)
}
