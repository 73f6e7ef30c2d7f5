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
        let old = self.revealed(name);
        let new = after.revealed(name);
        let has_admin_api = after.revealed("admin.listen") != "none";
        match name {
            "proxy.trusted_proxies" | "proxy.proxy_protocol" => adds_addresses(old, new),
            // The first header present wins, and a client can spoof any header that the proxy does
            // not set itself.
            "proxy.client_ip_headers" => {
                !items(after.revealed("proxy.trusted_proxies")).is_empty()
                    && !items(old).starts_with(&items(new))
            }
            "proxy.strict_requests" => is_disabled(old, new),
            _ if !has_admin_api => false,
            "admin.watch_only" => is_disabled(old, new),
            // An empty list allows all clients.
            "admin.allow" => {
                !items(old).is_empty() && (items(new).is_empty() || adds_addresses(old, new))
            }
            "admin.auth.type" => old != "none" && new == "none",
            "admin.auth.audience" | "admin.auth.issuer" | "admin.auth.grants" => {
                !old.is_null() && new.is_null() && after.revealed("admin.auth.type") == "jwt"
            }
            _ => false,
        }
    }

    fn revealed(&self, name: &str) -> &Json {
        self.get(name)
            .map_or(&Json::Null, |setting| &setting.revealed)
    }
}

fn is_disabled(old: &Json, new: &Json) -> bool {
    old.as_bool() == Some(true) && new.as_bool() != Some(true)
}

/// The strings of a list, in lower case.
fn items(list: &Json) -> Vec<String> {
    let values = list.as_array().into_iter().flatten();
    values
        .filter_map(Json::as_str)
        .map(str::to_ascii_lowercase)
        .collect()
}

fn networks(list: &Json) -> Vec<IpNet> {
    items(list)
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
