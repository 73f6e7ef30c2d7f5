//! Parses the authentication service's `address` setting.

use dgate_core::plugin::HttpUrl;
use dgate_core::{FieldError, Setup};
use http::Uri;

const EXAMPLE: &str = "http://authelia:9091/api/authz/forward-auth";

/// Splits the address into the service endpoint and the request path and query.
pub(crate) fn split(address: &str, setup: &Setup) -> Result<(String, Uri), FieldError> {
    let Some(socket_and_path) = address.strip_prefix("unix://") else {
        let url = parse(address)?;
        return Ok((url.origin().to_owned(), url.path_and_query().clone()));
    };
    // Existing configurations may use this deprecated form, which refers to a socket in the root
    // directory.
    let detail = format!("`address` names a Unix socket: use a URL such as `{EXAMPLE}`");
    setup.warn_outdated("/address", &detail);
    let url = parse(&format!("http://{socket_and_path}"))?;
    let endpoint = url.origin().replacen("http", "unix", 1);
    Ok((endpoint, url.path_and_query().clone()))
}

fn parse(address: &str) -> Result<HttpUrl, FieldError> {
    let invalid =
        |error| FieldError::new("/address", format!("{error}; an example is `{EXAMPLE}`"));
    address.parse::<HttpUrl>().map_err(invalid)
}
