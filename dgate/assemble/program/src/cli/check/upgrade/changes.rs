//! The breaking changes of release 4.0 that a valid configuration can reveal. Each row has a test
//! and a message with the step. The changelog has the reasons.

use super::paths::Paths;
use dgate_gateway::Gateway;
use dgate_model::config::{Config, Node, Size};
use dgate_model::input::PluginUse;
use dgate_model::resource::{Key, Kind, ModuleApi, Route, Service, Spec, State};
use serde_json::{Value as Json, json};
use std::collections::HashSet;

/// A change that affects a resource.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Note {
    pub(super) key: Key,
    /// The index in `plugins`, if the note is about one entry.
    pub(super) entry: Option<usize>,
    pub(super) text: &'static str,
}

pub(in crate::cli::check) const ORDER: &str = "a request handler now runs before later entries, and skips them if it responds by itself: follow the changelog's steps for request handlers, and then set `request_handlers` to `listed` or `last`";
const PLACEHOLDERS: &str =
    "text such as `{client.ip}` is now a placeholder: set `placeholders: false` to keep it literal";
const OWN_FILES_ARE_HIDDEN: &str = "the configuration and the files that it names, such as module sources, certificates and OpenAPI documents, can now get 404: serve a copy";

const OLD_MEDIA_TYPES: [&str; 5] = [
    "application/javascript",
    "image/x-icon",
    "text/x-yaml",
    "text/xml",
    "text/yaml",
];

/// Returns the JSON pointer and the message of each affected setting.
pub(super) fn in_settings(config: &Config, file: &Node) -> Vec<(&'static str, &'static str)> {
    let mut notes = Vec::new();
    if file
        .get("storage")
        .is_none_or(|node| node.to_json().is_null())
    {
        notes.push(("/version", "without `storage`, the gateway now stores its state in `.dgate` beside this file: set `storage: { path: DIR }` if that folder is read-only or shared, or DGATE_STORAGE=none to stay stateless"));
    }
    let mut headers = json!({"headers": config.proxy.response_headers});
    if file.at("/proxy/placeholders").is_none()
        && PluginUse::pin_older_defaults("response-transform", &mut headers)
    {
        notes.push(("/proxy/response_headers", PLACEHOLDERS));
    }
    notes
}

pub(super) fn in_resources(gateway: &Gateway, global_plugins: &[PluginUse]) -> Vec<Note> {
    let state = gateway.control().state();
    let mut notes = Vec::new();
    let mut add = |key: &Key, entry: Option<usize>, changes: &[(bool, &'static str)]| {
        for &(_, text) in changes.iter().filter(|(applies, _)| *applies) {
            notes.push(Note {
                key: key.clone(),
                entry,
                text,
            });
        }
    };
    for (index, plugin) in global_plugins.iter().enumerate() {
        add(
            &Key::globals(),
            Some(index),
            &in_entry(&Entry::new(&state, "default", plugin)),
        );
    }
    let snapshot = gateway.control().snapshot().load_full();
    for (key, order) in snapshot.order_dependent(None) {
        add(&key, None, &[(order.is_none(), ORDER)]);
    }
    let is_public = |key: &Key| {
        let item = snapshot.access_summary(key, &|_| true);
        item.is_none_or(|item| item.access == "everyone")
    };
    let accepting_head = Paths::new(&state, |_, route| {
        route.methods.is_empty() || has_method(route, "HEAD")
    });
    let public = Paths::new(&state, |key, _| is_public(key));
    let protected = Paths::new(&state, |key, _| !is_public(key));
    for (key, stored) in state.all() {
        for (index, plugin) in stored.spec.plugins().iter().enumerate() {
            add(
                key,
                Some(index),
                &in_entry(&Entry::new(&state, &key.namespace, plugin)),
            );
        }
        add(key, None, &in_resource(&stored.spec));
        let Spec::Route(route) = &stored.spec else {
            continue;
        };
        add(key, None, &in_chain(&state, route, global_plugins));
        let is_get_only =
            has_method(route, "GET") && !has_method(route, "HEAD") && !route.exact_methods;
        let has_capitals = route
            .paths
            .iter()
            .any(|path| path.contains(char::is_uppercase));
        add(
            key,
            None,
            &[
                (
                    is_get_only && accepting_head.cover(route),
                    "`HEAD` now follows `GET` to this route, instead of reaching a wider one: set `exact_methods: true` to keep them apart",
                ),
                (
                    !is_public(key) && public.cover(route),
                    "its paths in another letter case or with another trailing slash now get 400, instead of reaching a public route: set `trailing_slash`, or list those spellings in the public route",
                ),
                (
                    has_capitals && is_public(key) && protected.cover(route),
                    "a path differs from a protected one only in letter case, so the spellings that `paths` does not list now get 400: list each one that clients use",
                ),
            ],
        );
    }
    notes
}

/// An entry of a `plugins` list.
struct Entry<'a> {
    /// The name of the native plugin, the shipped package, or the module with its prefix.
    name: &'a str,
    config: &'a Json,
}

impl<'a> Entry<'a> {
    fn new(state: &'a State, namespace: &str, plugin: &'a PluginUse) -> Self {
        let module = plugin
            .module()
            .and_then(|name| state.get(&Key::new(Kind::Module, namespace, name)));
        let package = match module.map(|stored| &stored.spec) {
            Some(Spec::Module(module)) => module.package.as_deref(),
            _ => None,
        };
        Self {
            name: package.unwrap_or(&plugin.name),
            config: &plugin.config,
        }
    }

    fn has(&self, field: &str) -> bool {
        !self.config[field].is_null()
    }

    /// Whether the entry omits `field`, and its default has changed.
    fn has_new_default(&self, field: &str) -> bool {
        let mut pinned = self.config.clone();
        PluginUse::pin_older_defaults(self.name, &mut pinned) && pinned[field] != self.config[field]
    }
}

/// The items of a list, or the values of a map, that are strings.
fn strings(value: &Json) -> impl Iterator<Item = &str> {
    let values = value.as_object().into_iter().flat_map(|map| map.values());
    values
        .chain(value.as_array().into_iter().flatten())
        .filter_map(Json::as_str)
}

fn in_entry(entry: &Entry<'_>) -> Vec<(bool, &'static str)> {
    let config = entry.config;
    let mut changes = vec![
        (entry.has_new_default("placeholders"), PLACEHOLDERS),
        (
            entry.has_new_default("by"),
            "without `by`, this limit now applies to each consumer: set `by: client_ip` to limit each IP address",
        ),
        (
            entry.has_new_default("scope"),
            "all nodes now share this budget: raise `limit`, or set `scope: node`",
        ),
    ];
    if matches!(entry.name, "request-transform" | "response-transform") {
        let parts = ["headers", "query", "json"];
        let has_wildcard = parts
            .iter()
            .flat_map(|part| strings(&config["remove"][part]))
            .any(|name| name.contains('*'));
        let has_chain = parts.iter().any(|part| {
            let renames = &config["rename"][part];
            let sources = renames.as_object().into_iter().flat_map(|map| map.keys());
            let sources: HashSet<_> = sources.map(|name| name.to_lowercase()).collect();
            strings(renames).any(|name| sources.contains(&name.to_lowercase()))
        });
        let mut removed = HashSet::new();
        let has_repeat = strings(&config["remove"]["json"]).any(|pointer| !removed.insert(pointer));
        changes.extend([
            (has_wildcard, "`*` in `remove` is now a wildcard: check what it matches"),
            (has_chain, "`rename` now renames each field once: use two transforms for a chain"),
            (has_repeat, "a repeated index in `remove.json` now removes one item: list each item's own index"),
        ]);
    }
    let has_json = config
        .as_object()
        .is_some_and(|all| all.values().any(|operation| !operation["json"].is_null()));
    changes.extend(match entry.name {
        "request-transform" => vec![
            (entry.has("remove"), "`remove` now also removes other spellings of a name, such as `is.admin` for `is_admin`: check that the upstream needs none of them"),
            (has_json, "JSON operations now apply to every body that starts like JSON: give newline-delimited JSON, GraphQL documents and compressed bodies their own route, or they get 400"),
            (!config["remove"]["json"].is_null() || !config["set"]["json"].is_null(), "a form with a field of `remove.json` or `set.json` now gets 400, and a URL-encoded one must fit `max_body`: stop sending those fields, or give forms their own route"),
        ],
        "response-transform" => vec![
            (has_json || entry.has("replace_text"), "a transformed response has another `ETag`: clients that send `If-Match` must fetch it again"),
            (entry.has("replace_text"), "`replace_text` now responds with 502 if the upstream compresses despite `Accept-Encoding: identity`: disable that compression, or narrow `content_types`"),
            (!config["remove"]["json"].is_null(), "`remove.json` now also filters JSON that is sent as text, and each line of newline-delimited JSON: set `content_types` to the types that need filtering"),
        ],
        "compress" => vec![
            (true, "a compressed response has another `ETag`: clients that send `If-Match` must fetch it again"),
            (strings(&config["content_types"]).any(|name| OLD_MEDIA_TYPES.contains(&name)), "files are now served as `text/javascript`, `image/vnd.microsoft.icon`, `application/xml` and `application/yaml`: add those that you need to `content_types`"),
        ],
        "cache" => vec![
            (true, "unless a response is `public`, each value of a custom request header now has its own cache entry: list the headers that do not affect the response in `ignore_headers`"),
            (config["bypass"]["cookies"].is_null(), "requests with different cookies no longer share a response that has only `max-age` or `Expires`: let the upstream send `public`, or list the session cookies in `bypass.cookies`"),
        ],
        "files" => vec![
            (config["precompressed"] != false, "a precompressed copy that is older than its file is now skipped: deploy with the modification times"),
            (true, OWN_FILES_ARE_HIDDEN),
        ],
        "forward-auth" => vec![(true, "other routes to the same upstream now remove the headers that `forward-auth` sets: use another name for a header that their clients send")],
        "jwt" => vec![(config["issuer"] == "*" || strings(&config["audiences"]).any(|name| name == "*"), "`*` in `issuer` or `audiences` now disables that check: name your tokens' values instead")],
        "token-usage" => vec![
            (entry.has("prices") && config["prices"]["*"].is_null(), "a model that `prices` does not list now costs the highest listed price: give free models a price of 0, or list `\"*\"`"),
            (entry.has("price_with") && !entry.has("prices"), "if `price_with` has no price for a model, it is now asked for the model `*`: list `\"*\"` in `prices` to choose that price"),
        ],
        "dgate/challenge" => vec![
            (true, "new visitors must now submit a form from another site twice: add the paths of such forms to `exempt_paths`"),
            (strings(&config["exempt_paths"]).any(|path| path.ends_with("/*")), "`/a/*` in `exempt_paths` no longer matches `/a/`: list both"),
        ],
        "dgate/crowdsec" => vec![(true, "`crowdsec` now also calls `GET /v1/decisions`: allow it in a proxy that restricts the paths of the Local API")],
        "dgate/ip-ban" => vec![(!entry.has("key_names"), "a 401 for `GET` now counts only with a credential: if the upstream or a module checks one outside `Authorization`, `apikey` and `x-api-key`, list its name in `key_names`")],
        "dgate/oauth2-introspection" => vec![(true, "without `sub`, a consumer is now named after the user instead of `client_id`: update the settings that name such consumers")],
        _ => Vec::new(),
    });
    changes
}

fn in_resource(spec: &Spec) -> Vec<(bool, &'static str)> {
    match spec {
        Spec::Module(module) => vec![
            (module.assets.is_some(), OWN_FILES_ARE_HIDDEN),
            (
                module.package.as_deref() == Some("dgate/ip-ban"),
                "if 3.5 has stored this module and no file declares it, bans stay in memory: after the upgrade, run `dgate patch module NAME permissions.state=ip-ban-list`",
            ),
            (
                module.api == ModuleApi::Workers,
                "a Worker's `Date` now uses UTC, and `Content-Encoding` compresses a new response: pass `timeZone` and `encodeBody: \"manual\"` where you rely on the earlier behaviour",
            ),
            (
                !module.is_shipped()
                    && module
                        .permissions
                        .secrets
                        .as_ref()
                        .is_some_and(|all| !all.is_empty()),
                "a new value of a listed secret now reloads the module: keep what must outlast a rotation in `dgate/cache` or `dgate/state`",
            ),
        ],
        Spec::Service(service) => {
            let has_proxy = service.outbound_proxy.is_some();
            let is_cleartext = service
                .urls
                .iter()
                .any(|endpoint| endpoint.url().starts_with("http://"));
            vec![(
                has_proxy && is_cleartext,
                "`http://` requests now pass the outbound proxy without a tunnel: allow other methods than `CONNECT` there",
            )]
        }
        _ => Vec::new(),
    }
}

/// The changes that depend on all plugins of a route, or on the services that it can reach.
fn in_chain(
    state: &State,
    route: &Route,
    global_plugins: &[PluginUse],
) -> Vec<(bool, &'static str)> {
    let service_named = |name: &str| -> Option<&Service> {
        match &state
            .get(&Key::new(Kind::Service, &*route.namespace, name))?
            .spec
        {
            Spec::Service(service) => Some(&**service),
            _ => None,
        }
    };
    let service = route.service.as_deref().and_then(service_named);
    let namespace = state.get(&Key::namespace(&route.namespace));
    let plugins = global_plugins.iter().chain(
        namespace
            .into_iter()
            .flat_map(|stored| stored.spec.plugins()),
    );
    let plugins = plugins
        .chain(service.into_iter().flat_map(|service| &service.plugins))
        .chain(&route.plugins);
    let chain: Vec<_> = plugins
        .map(|plugin| Entry::new(state, &route.namespace, plugin))
        .collect();
    let named = |name: &'static str| chain.iter().filter(move |entry| entry.name == name);

    let rules = named("traffic-split")
        .filter_map(|entry| entry.config["rules"].as_array())
        .flatten();
    let backends = rules
        .filter_map(|rule| rule["backends"].as_array())
        .flatten();
    let targets = backends.chain(named("mirror").map(|entry| entry.config));
    let names = targets
        .filter_map(|target| target["service"].as_str())
        .chain(service.and_then(fallback));
    let others: Vec<_> = names
        .filter(|name| Some(*name) != route.service.as_deref())
        .filter_map(service_named)
        .collect();

    let has_modules =
        !route.modules.is_empty() || chain.iter().any(|entry| entry.name.contains('/'));
    let may_buffer = has_modules
        || chain.iter().any(|entry| {
            matches!(entry.name, "body-validation" | "openapi" | "token-usage")
                || entry.name == "request-transform" && entry.has("max_body")
        });
    let is_large = route.max_body.is_some_and(|size| size > Size::mib(10))
        && route.max_buffered_body.is_none();
    let preserves_host = route
        .preserve_host
        .unwrap_or(service.is_some_and(|service| service.preserve_host));
    let operations = named("request-transform")
        .flat_map(|entry| ["set", "replace", "add"].map(|name| &entry.config[name]));
    let mut headers = operations
        .filter_map(|operation| operation["headers"].as_object())
        .flat_map(|map| map.keys());
    let has_budget = named("rate-limit").any(|entry| {
        matches!(entry.config["count"].as_str(), Some("tokens" | "cost"))
            && entry.config["enforce"] != false
    });
    let accepts_get = route.methods.is_empty() || has_method(route, "GET");
    let mut after_openapi = chain.iter().skip_while(|entry| entry.name != "openapi");
    vec![
        (
            service.is_some_and(|first| {
                others.iter().any(|other| {
                    first
                        .plugins
                        .iter()
                        .any(|plugin| !other.plugins.contains(plugin))
                })
            }),
            "a split, mirror or fallback no longer passes on what the plugins of the route's service set, such as an API key: list such a plugin on both services, or on the route",
        ),
        (
            others.iter().any(|other| !other.plugins.is_empty()),
            "the plugins of the service that a split, mirror or fallback selects now run: check that requests pass them",
        ),
        (
            others.iter().any(|other| fallback(other).is_some()),
            "the fallback of a selected service now applies: remove it if that service's errors must reach clients",
        ),
        (
            !others.is_empty() && named("dgate/upstream-jwt").any(|entry| !entry.has("audience")),
            "`aud` of `upstream-jwt` now names the service that receives the token: set `audience` if all services expect the same name",
        ),
        (
            is_large && may_buffer,
            "`max_body` no longer lets modules and plugins read more than 10 MiB: set `max_buffered_body`",
        ),
        (
            !preserves_host && headers.any(|name| name.eq_ignore_ascii_case("host")),
            "the upstream now receives the `Host` that `request-transform` sets: remove that header if the upstream needs its own name",
        ),
        (
            after_openapi.any(|entry| matches!(entry.name, "rate-limit" | "concurrency-limit")),
            "a limit after `openapi` no longer counts requests with an invalid body: list a limit against abuse before `openapi`",
        ),
        (
            has_budget && accepts_get && named("token-usage").next().is_some(),
            "a WebSocket now gets 403, because it would bypass the budget: if clients need one, exclude its path from the budget with `unless`",
        ),
        (
            named("cache").any(|entry| has_modules || entry.config["per_consumer"] == true),
            "`cache` no longer keeps responses apart by a CDN's headers, such as `CF-IPCountry`: list those that responses depend on in `vary_headers`",
        ),
    ]
}

fn fallback(service: &Service) -> Option<&str> {
    service
        .circuit_breaker
        .as_ref()?
        .fallback
        .as_ref()?
        .service
        .as_deref()
}

fn has_method(route: &Route, method: &str) -> bool {
    route
        .methods
        .iter()
        .any(|name| name.eq_ignore_ascii_case(method))
}
