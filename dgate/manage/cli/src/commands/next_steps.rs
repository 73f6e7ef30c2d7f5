//! Hints that suggest the next command when a new resource needs further setup.

use serde_json::Value;

use super::http::Api;
use super::output::note;
use super::received::parse;
use dgate_api::endpoints::LIST_RESOURCES;
use dgate_api::messages::{ListQuery, Page};
use dgate_model::resource::Kind;

/// Returns a hint for creating a consumer that the plugin accepts, or `None` if the plugin does not
/// use consumers.
pub(super) fn consumer_hint(plugin: &str, namespace: &str) -> Option<String> {
    let name = match namespace {
        "default" => "NAME".to_owned(),
        other => format!("{other}/NAME"),
    };
    let (consumer, credential) = match plugin {
        "key-auth" => ("", ""),
        "basic-auth" => ("", " basic.username=USER basic.password=@FILE"),
        "hmac-auth" => ("", " hmac.id=ID hmac.secret=@FILE"),
        "acl" => (" groups=GROUP", ""),
        _ => return None,
    };
    Some(format!(
        "`dgate put consumer {name}{consumer}` creates a user, and `dgate credential add {name}{credential}` lets it authenticate"
    ))
}

/// Returns a hint for creating a route that the plugin responds to directly, or `None` if the
/// plugin needs a service.
pub(super) fn route_without_service(plugin: &str, route: &str) -> Option<String> {
    let (field, result) = match plugin {
        "files" => (
            "root=FOLDER",
            "serves a site; a single-page application also needs `plugins.files.fallback=/index.html`",
        ),
        "mock" => ("body=TEXT", "creates a route with a fixed response"),
        "redirect" => ("location=URL", "creates a route that redirects"),
        _ => return None,
    };
    Some(format!(
        "`dgate put route {route} 'paths=/**' plugins.{plugin}.{field}` {result}"
    ))
}

/// Prints how to create a consumer if a newly added plugin needs one and the namespace has none.
pub(super) fn after_plugin(api: &Api, plugin: &str, namespace: &str) {
    if let Some(hint) = consumer_hint(plugin, namespace)
        && namespace_lacks(api, Kind::Consumer, namespace)
    {
        note(&format!(
            "namespace {namespace} has no consumers, so no client can authenticate\nhint: {hint}"
        ));
    }
}

/// Prints how to create a domain if a new route is unreachable without one.
pub(super) fn after_route(api: &Api, namespace: &str) {
    if namespace != "default" && namespace_lacks(api, Kind::Domain, namespace) {
        note(&format!(
            "namespace {namespace} has no domain, so no request reaches its routes\n\
             hint: `dgate put domain {namespace}/NAME patterns=HOST` creates one"
        ));
    }
}

/// Whether a namespace contains no resources of `kind`. Errors count as `false`, because the result
/// only triggers a hint.
fn namespace_lacks(api: &Api, kind: Kind, namespace: &str) -> bool {
    let query = ListQuery {
        namespace: Some(namespace.to_owned()),
        limit: Some(1),
        ..ListQuery::default()
    };
    let response = api.call(&LIST_RESOURCES.line(&[kind.singular()], &query), None);
    let Some(body) = response.ok().and_then(|response| response.json().ok()) else {
        return false;
    };
    parse::<Page<Value>>(&body).is_ok_and(|page| page.items.is_empty())
}
