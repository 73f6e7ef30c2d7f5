//! Resolves keys such as `app/app` to the resources that `dgate serve --domain` created in the
//! `default` namespace. Only 3.1.0 gateways need this, because later releases resolve the
//! [alias](dgate_model::site) themselves.
//!
//! Those resources (a domain, a route and a service) are called the site.

use dgate_model::resource::Kind;
use dgate_model::site::{KINDS, NAME, TAG};
use http::StatusCode;

use super::failure::Failure;
use super::http::Connection;
use super::target::Target;

/// Parses a key and resolves the alias. The gateway is queried only for keys in the `app`
/// namespace.
pub(super) fn resolve_key(
    kind: Kind,
    key: &str,
    connection: &Connection,
) -> Result<Target, Failure> {
    let target = Target::parse(kind, key)?;
    // `default` contains more than the site, so commands on the `app` namespace itself must not be
    // redirected to it.
    if kind == Kind::Namespace {
        return Ok(target);
    }
    let namespace = resolve_namespace(&target.namespace(), connection)?;
    Ok(target.with_namespace(namespace))
}

/// Maps `app` to `default` if the site is stored there. Other namespaces are returned unchanged.
pub(super) fn resolve_namespace(
    namespace: &str,
    connection: &Connection,
) -> Result<String, Failure> {
    if namespace == NAME && is_site_in_default(connection)? {
        return Ok("default".to_owned());
    }
    Ok(namespace.to_owned())
}

fn is_site_in_default(connection: &Connection) -> Result<bool, Failure> {
    let api = connection.open()?;
    let get = |kind| api.call(&Target::parse(kind, NAME)?.get(), None);
    if get(Kind::Namespace)?.status != StatusCode::NOT_FOUND {
        return Ok(false);
    }
    for kind in KINDS {
        let resource = get(kind)?.json().unwrap_or_default();
        let mut tags = resource["tags"].as_array().into_iter().flatten();
        if tags.any(|tag| tag == TAG) {
            return Ok(true);
        }
    }
    Ok(false)
}
