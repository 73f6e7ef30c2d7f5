//! Expands a service's `urls=HOST:PORT` argument to `http://HOST:PORT`. Files and `urls:=JSON`
//! require complete URLs.

use serde_json::Value;

use super::output::note;

/// Whether the last `urls` argument uses the plain `urls=` form rather than JSON.
pub(super) fn has_text_urls(arguments: &[String]) -> bool {
    let last = arguments
        .iter()
        .rfind(|text| text.starts_with("urls=") || text.starts_with("urls:="));
    last.is_some_and(|text| text.starts_with("urls="))
}

/// Adds missing schemes to a service's `urls`. For a patch, the scheme of the stored service
/// `patched` is reused, so that changing an address never drops TLS or changes the protocol.
pub(super) fn add_schemes(service: &mut Value, patched: &Value) {
    let first = &patched["urls"][0];
    let stored = first
        .get("url")
        .unwrap_or(first)
        .as_str()
        .unwrap_or_default();
    let scheme = ["https://", "h2c://", "tcp://"]
        .into_iter()
        .find(|scheme| stored.starts_with(*scheme));
    for item in service["urls"].as_array_mut().into_iter().flatten() {
        let Some(url) = item.as_str().and_then(with_scheme) else {
            continue;
        };
        if let Some(scheme) = scheme {
            *item = url.replacen("http://", scheme, 1).into();
            continue;
        }
        if url.ends_with(":443") || url.contains(":443/") {
            note(&format!(
                "warning: {url} has no TLS, although its port usually needs it: prefix the host with https://"
            ));
        }
        *item = url.into();
    }
}

/// Converts `HOST:PORT`, or a bare port on the gateway's loopback interface, to a URL. Returns
/// `None` for any other input.
pub fn with_scheme(address: &str) -> Option<String> {
    if let Ok(port) = address.trim_start_matches(':').parse::<u16>() {
        return Some(format!("http://127.0.0.1:{port}"));
    }
    let (host, port) = address.split('/').next()?.rsplit_once(':')?;
    let is_scheme = ["http", "https", "h2c", "tcp", "unix"].contains(&host);
    if is_scheme || host.contains('@') || port.parse::<u16>().is_err() {
        return None;
    }
    Some(format!("http://{address}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_patch_keeps_the_scheme_of_the_service() {
        for (stored, url) in [
            (json!(["tcp://a:1"]), "tcp://b:2"),
            (json!([{"url": "https://a", "weight": 2}]), "https://b:2"),
            (json!(["unix:/run/a.sock"]), "http://b:2"),
            (Value::Null, "http://b:2"),
        ] {
            let mut service = json!({"urls": ["b:2", "http://c"]});
            add_schemes(&mut service, &json!({"urls": stored}));
            assert_eq!(service["urls"], json!([url, "http://c"]));
        }
    }

    #[test]
    fn completes_only_addresses_with_a_port() {
        for (address, url) in [
            ("orders:9000", Some("http://orders:9000")),
            ("10.0.0.5:80/v1", Some("http://10.0.0.5:80/v1")),
            ("[::1]:9000", Some("http://[::1]:9000")),
            ("3000", Some("http://127.0.0.1:3000")),
            (":3000", Some("http://127.0.0.1:3000")),
            ("https://orders:9000", None),
            ("tcp://db:5432", None),
            ("https:/orders:9000", None),
            ("unix:/run/orders.sock", None),
            ("https:8443", None),
            ("example.com", None),
            ("orders:99999", None),
        ] {
            assert_eq!(with_scheme(address).as_deref(), url, "{address}");
        }
    }
}
