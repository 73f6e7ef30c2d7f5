//! Detects setting changes that weaken access control. The access audit handles `proxy.plugins`
//! instead, because their effect depends on the routes.

use super::ServerSettings;
use dgate_core::networks::Networks;
use ipnet::IpNet;
use serde_json::Value as Json;

impl ServerSettings {
    /// Whether the setting's value in `after` trusts or admits clients that its current value does
    /// not.
    pub fn is_loosened_by(&self, after: &Self, name: &str) -> bool {
        let old = self.unredacted(name);
        let new = after.unredacted(name);
        let has_admin_api = after.unredacted("admin.listen") != "none";
        match name {
            "proxy.trusted_proxies" | "proxy.proxy_protocol" => adds_addresses(old, new),
            // The first header present wins, and a client can spoof any header that the proxy does
            // not set itself.
            "proxy.client_ip_headers" => {
                !lowercase_strings(after.unredacted("proxy.trusted_proxies")).is_empty()
                    && !lowercase_strings(old).starts_with(&lowercase_strings(new))
            }
            "proxy.strict_requests" => is_disabled(old, new),
            _ if !has_admin_api => false,
            "admin.watch_only" => is_disabled(old, new),
            // An empty list allows all clients.
            "admin.allow" => {
                !lowercase_strings(old).is_empty()
                    && (lowercase_strings(new).is_empty() || adds_addresses(old, new))
            }
            "admin.auth.type" => old != "none" && new == "none",
            "admin.auth.audience" | "admin.auth.issuer" | "admin.auth.grants" => {
                !old.is_null() && new.is_null() && after.unredacted("admin.auth.type") == "jwt"
            }
            _ => false,
        }
    }

    fn unredacted(&self, name: &str) -> &Json {
        self.get(name)
            .map_or(&Json::Null, |setting| &setting.unredacted)
    }
}

fn is_disabled(old: &Json, new: &Json) -> bool {
    old.as_bool() == Some(true) && new.as_bool() != Some(true)
}

/// The strings of a list, in lower case.
fn lowercase_strings(list: &Json) -> Vec<String> {
    let values = list.as_array().into_iter().flatten();
    values
        .filter_map(Json::as_str)
        .map(str::to_ascii_lowercase)
        .collect()
}

fn networks(list: &Json) -> Vec<IpNet> {
    lowercase_strings(list)
        .iter()
        .filter_map(|text| text.parse().ok())
        .collect()
}

fn adds_addresses(old: &Json, new: &Json) -> bool {
    let known = Networks::new(networks(old));
    networks(new)
        .into_iter()
        .any(|network| !known.covers(network))
}
