//! For `--print --ingress-nginx`: reports the global settings of ingress-nginx that a move to DGate
//! would lose. The controller does not apply them, because their ConfigMap disappears with
//! ingress-nginx.

use super::client::{RequestError, api_resource, request};
use super::objects::{ObjectKey, ObjectKind, key_from_metadata};
use super::warnings;
use kube::api::{DynamicObject, ListParams};
use kube::{Api, Client};
use std::collections::BTreeSet;

/// The label selector for the ingress-nginx chart and its RKE2 variant.
const CHART_LABELS: &str = "app.kubernetes.io/name in (ingress-nginx,rke2-ingress-nginx)";

const UNCHECKED: &str =
    "so its global restrictions are not checked: name it with --nginx-configmap NAMESPACE/NAME";

/// Logs the settings, except for those in `moved`. Fails if an access restriction would be lost, or
/// if that is unknown.
pub(super) async fn check(
    client: Client,
    explicit_key: Option<&ObjectKey>,
    moved: &[String],
) -> Result<(), String> {
    let found = find(client, explicit_key).await.map_err(|error| {
        format!("cannot read the ConfigMap of ingress-nginx ({error}), {UNCHECKED}")
    })?;
    if found.is_empty() {
        if let Some(key) = explicit_key {
            return Err(format!("{key} does not exist, {UNCHECKED}"));
        }
        tracing::warn!("found no ConfigMap of ingress-nginx, {UNCHECKED}");
    }
    let mut lost = BTreeSet::new();
    for config_map in &found {
        lost.extend(report_settings(config_map, moved));
    }
    if lost.is_empty() {
        return Ok(());
    }
    Err(format!(
        "global restrictions of ingress-nginx would be lost: move them as described above, and \
         confirm that with --nginx-moved {}",
        Vec::from_iter(lost).join(",")
    ))
}

async fn find(
    client: Client,
    explicit_key: Option<&ObjectKey>,
) -> Result<Vec<DynamicObject>, RequestError> {
    let resource = api_resource(ObjectKind::ConfigMap, "v1");
    if let Some(key) = explicit_key {
        let api: Api<DynamicObject> = Api::namespaced_with(client, &key.namespace, &resource);
        return Ok(Vec::from_iter(request(api.get_opt(&key.name)).await?));
    }
    let api: Api<DynamicObject> = Api::all_with(client, &resource);
    Ok(
        request(api.list(&ListParams::default().labels(CHART_LABELS)))
            .await?
            .items,
    )
}

/// Logs the settings to migrate, and returns those that restrict access. Values are omitted because
/// a snippet or URL can contain a password.
fn report_settings<'c>(config_map: &'c DynamicObject, moved: &[String]) -> Vec<&'c str> {
    let key = key_from_metadata(ObjectKind::ConfigMap, &config_map.metadata);
    let mut count = 0;
    let mut restrictions = Vec::new();
    let mut others = Vec::new();
    for (name, value) in config_map.data["data"].as_object().into_iter().flatten() {
        if moved.contains(name) {
            continue;
        }
        if let Some(advice) = advice(name, value.as_str().unwrap_or_default().trim()) {
            warnings::log(&key, &format!("DGate does not apply `{name}`, {advice}"));
            count += 1;
            if restriction_advice(name).is_some() {
                restrictions.push(name.as_str());
            }
        } else {
            others.push(name.as_str());
        }
    }
    if !others.is_empty() {
        tracing::info!(
            "{key}: other settings that DGate does not apply: {}",
            others.join(", ")
        );
    }
    tracing::info!("{key}: settings to move before DGate gets traffic: {count}");
    restrictions
}

/// Describes the replacement of a setting that restricts access. Returns `None` for other settings.
fn restriction_advice(name: &str) -> Option<&'static str> {
    Some(match name {
        _ if name.starts_with("global-auth-") => {
            "which restricts access: add `forward-auth` to `proxy.plugins`, or `auth-url` to each Ingress"
        }
        _ if name.ends_with("-source-range") || name == "block-cidrs" => {
            "which restricts access: add `ip-restriction` to `proxy.plugins`"
        }
        _ if name.starts_with("block-") || name.ends_with("-snippet") => {
            "which may restrict access: replace it with `proxy.plugins` or a Filter"
        }
        _ if name.contains("modsecurity") => {
            "which restricts access: put a web application firewall in front of DGate"
        }
        _ => return None,
    })
}

/// Describes a setting's effect and its DGate replacement. Returns `None` if the setting can be
/// dropped.
fn advice(name: &str, value: &str) -> Option<&'static str> {
    let is_off = matches!(value, "false" | "False" | "FALSE" | "f" | "F" | "0");
    Some(match name {
        _ if value.is_empty() => return None,
        "hsts" if is_off => "which disables HSTS: add --no-hsts",
        _ if name.starts_with("hsts") => {
            "and sends `max-age=31536000; includeSubDomains`: for another value, set Strict-Transport-Security in `proxy.response_headers`"
        }
        _ if is_off => return None,
        "use-proxy-protocol"
        | "use-forwarded-headers"
        | "enable-real-ip"
        | "proxy-real-ip-cidr" => {
            "on which source ranges depend: set `proxy.trusted_proxies` or `proxy.proxy_protocol`"
        }
        "ssl-protocols" | "ssl-ciphers" | "ssl-ecdh-curve" => {
            "which restricts TLS clients: DGate accepts TLS 1.2 and 1.3 with safe ciphers, and `proxy.tls.min_version` can require 1.3"
        }
        _ if name.starts_with("global-rate-limit") || name.starts_with("limit-rate") => {
            "which limits clients: add `rate-limit` to `proxy.plugins`. Bandwidth cannot be limited"
        }
        "hide-headers" => {
            "which keeps headers from clients: add `response-transform` to `proxy.plugins`"
        }
        "custom-http-errors" => {
            "which keeps the backends' error pages from clients: add `error-pages` to `proxy.plugins`"
        }
        "force-ssl-redirect"
        | "ssl-reject-handshake"
        | "proxy-body-size"
        | "proxy-read-timeout"
        | "add-headers"
        | "proxy-set-headers" => {
            "which applies to all Ingresses: use annotations or the gateway's `proxy` section"
        }
        _ if name.parse::<u16>().is_ok() => {
            "which forwards a port: use a TCPRoute. UDP is not supported"
        }
        _ => return restriction_advice(name),
    })
}

#[cfg(test)]
mod tests {
    use super::advice;

    #[test]
    fn reports_restrictions_and_hsts_but_no_tuning() {
        for (name, value, is_reported) in [
            ("global-auth-url", "http://login", true),
            ("denylist-source-range", "10.0.0.0/8", true),
            ("block-user-agents", "curl", true),
            ("http-snippet", "deny all;", true),
            ("enable-owasp-modsecurity-crs", "true", true),
            ("ssl-protocols", "TLSv1.3", true),
            ("hide-headers", "X-Powered-By", true),
            ("hsts", "false", true),
            ("hsts-max-age", "0", true),
            ("enable-modsecurity", "false", false),
            ("server-snippet", "", false),
            ("allow-snippet-annotations", "true", false),
            ("worker-processes", "4", false),
        ] {
            assert_eq!(advice(name, value).is_some(), is_reported, "{name}");
        }
    }
}
