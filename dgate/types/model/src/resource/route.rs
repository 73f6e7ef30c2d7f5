//! A route: host and path patterns and conditions, and how matching requests are handled.

use super::access_log::AccessLog;
use super::declared::Declared;
use super::handler_order::HandlerOrder;
use super::rollout::Percent;
use super::{EnvValue, default_namespace, is_default};
use crate::input::{EntryPosition, NAME, PluginUse, address};
use dgate_core::units::{Limit, Size};
use dgate_core::upstream::TimeoutsConfig;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Matches requests by host and path, and sends them to a service, a module or a plugin.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// The route's namespace. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(regex(pattern = NAME))]
    pub namespace: String,
    /// The route's name.
    #[schemars(regex(pattern = NAME))]
    pub name: String,
    /// Host patterns, as in a domain: `blog.example.com`, `*.example.com`. Default: all hosts of
    /// the namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hosts: Vec<String>,
    /// Path patterns: `/users/{id}`, `/users/{id:[0-9]+}`, `/{month}-{year}`, `/files/{*path}`,
    /// `/*` (one segment), `/api/**` (the prefix and everything below), `~regex`. Required unless
    /// `hosts` is set, in which case the default is `/**`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(length(min = 1))]
    pub paths: Vec<String>,
    /// How to handle a request for `/app` when the route's path is `/app/`, and vice versa. Default
    /// `strict`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub trailing_slash: TrailingSlash,
    /// HTTP methods that the route matches. `GET` includes `HEAD`. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub methods: Vec<String>,
    /// Matches `HEAD` only if `methods` lists it, as in Gateway API and Kong.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exact_methods: bool,
    /// Required headers: an exact value or `/regex/`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: BTreeMap<String, String>,
    /// Required query parameters: an exact value or `/regex/`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub query: BTreeMap<String, String>,
    /// Matches the entire raw query string, without the `?`, against an exact value or `/regex/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query_string: Option<String>,
    /// Listener ports on which the route matches, regardless of the port in the `Host` header.
    /// Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(inner(range(min = 1)))]
    pub ports: Vec<u16>,
    /// Client IP addresses and CIDR ranges that the route matches, such as `10.0.0.0/8`. Other
    /// clients fall through to the next route. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(schema_with = "address::networks_schema")]
    pub clients: Vec<String>,
    /// When several routes match, the highest priority wins, regardless of their paths. Default 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i32,
    /// The priority of the paths that the route's plugins serve themselves, such as the callback of
    /// `oidc`. Default: higher than all routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugin_path_priority: Option<i32>,
    /// The service (upstream) that receives the requests. It must be in the same namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Modules from the same namespace to run inside the plugins, outermost first. Each entry is a
    /// name, or `{name, env, position}` with the module's variables and position on this route.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<ModuleUse>")]
    pub modules: Vec<String>,
    /// The `env` of entries in `modules`, by the name of the module. Serde skips it: use
    /// [`Spec::read`](super::Spec::read) and [`Spec::to_json`](super::Spec::to_json).
    #[serde(skip)]
    pub module_env: BTreeMap<String, BTreeMap<String, EnvValue>>,
    /// The `position` of entries in `modules`, by the name of the module. Serde skips it too.
    #[serde(skip)]
    pub module_positions: BTreeMap<String, EntryPosition>,
    /// The route's plugins, which run after namespace and service plugins.
    #[serde(default, skip_serializing_if = "is_default")]
    pub plugins: Vec<PluginUse>,
    /// Where request handlers run: `listed`, at their position, or `last`, after all other hooks.
    /// A write that omits this field keeps only a value that a migration has set. Default: as in
    /// the service or the namespace, or else `listed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_handlers: Option<HandlerOrder>,
    /// Strips the fixed path prefix, up to the first parameter or wildcard, before forwarding. The
    /// upstream receives the prefix in `X-Forwarded-Prefix`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub strip_path: bool,
    /// Rewrites the path sent to the upstream, with placeholders as in `/v2/users/{id}`. Cannot be
    /// combined with `strip_path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream_path: Option<String>,
    /// Normalizes the path for plugins, placeholders and the upstream as nginx does: removes dot
    /// segments, duplicate slashes, unnecessary escapes and a bare `?`, and decodes `%2F` to a
    /// slash.
    #[serde(default, skip_serializing_if = "is_default")]
    pub normalize_path: bool,
    /// Forwards a path with `..` segments even if a hook has read the resolved path, instead of
    /// responding with 400. For object stores whose keys contain `..`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_dot_segments: bool,
    /// Forwards the client's `Host` header to the upstream. Overrides the service's setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preserve_host: Option<bool>,
    /// Overrides the service's timeouts for this route.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeouts: TimeoutsConfig,
    /// Maximum size of a request body. Default: `proxy.limits.max_body`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "read_limit", serialize_with = "write_limit")]
    #[schemars(with = "Option<Limit<Size>>")]
    pub max_body: Option<Size>,
    /// Maximum size of a request body that a module or plugin reads into memory. It cannot exceed
    /// an explicit `proxy.limits.max_buffered_body`. Default: that setting, or else 10MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "read_limit", serialize_with = "write_limit")]
    #[schemars(with = "Option<Limit<Size>>")]
    pub max_buffered_body: Option<Size>,
    /// Trace sampling rate for this route, regardless of a request's `traceparent`. `0%` disables
    /// tracing. Default: as in `telemetry`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace_sample: Option<Percent>,
    /// Which of the route's requests appear in the access log: `true`, `false`, `errors` or
    /// `{sample: 1%}`. Metrics and quotas count all requests. Default: as in `log.access`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_log: Option<AccessLog>,
    /// Labels for filtering lists. Modules can also read them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The user's original form of the fields that serde would serialize differently.
    #[serde(skip)]
    pub(super) declared: Declared,
}

/// A module's name, optionally with variables for this route.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields, extend("type" = ["object", "string"]))]
#[allow(dead_code, reason = "only its schema is used")]
struct ModuleUse {
    /// Name of the module.
    #[schemars(regex(pattern = NAME))]
    name: String,
    /// Variables to merge into the module's `env`, overriding any with the same name.
    #[schemars(default, skip_serializing_if = "BTreeMap::is_empty")]
    env: BTreeMap<String, EnvValue>,
    /// Where the module runs in relation to the other entries, as in `plugins`.
    #[schemars(default, skip_serializing_if = "Option::is_none")]
    position: Option<EntryPosition>,
}

/// How a route handles a request path that differs from its pattern only by a trailing slash.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum TrailingSlash {
    /// The route does not match the request.
    #[default]
    Strict,
    /// Redirects the client to the route's path with 308.
    Redirect,
    /// The route matches with or without the trailing slash.
    Ignore,
}

impl Route {
    /// The error message for a route with neither paths nor hosts.
    pub const NEEDS_PATHS: &str = "missing field `paths`: a route needs `paths`, `hosts` or both";

    /// The [`max_body`](Self::max_body) value that represents `none` (unlimited).
    pub const UNLIMITED_BODY: Size = Size::new(u64::MAX);

    /// Returns the route's paths, or `/**` if it only specifies hosts.
    pub fn effective_paths(&self) -> Cow<'_, [String]> {
        if self.paths.is_empty() && !self.hosts.is_empty() {
            vec!["/**".to_owned()].into()
        } else {
            (&self.paths).into()
        }
    }
}

fn read_limit<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Size>, D::Error> {
    let limit = Option::<Limit<Size>>::deserialize(deserializer)?;
    Ok(limit.map(|limit| limit.get().unwrap_or(Route::UNLIMITED_BODY)))
}

fn write_limit<S: Serializer>(size: &Option<Size>, serializer: S) -> Result<S::Ok, S::Error> {
    let limit = size.map(|size| match size {
        Route::UNLIMITED_BODY => Limit::None,
        size => Limit::Of(size),
    });
    limit.serialize(serializer)
}
