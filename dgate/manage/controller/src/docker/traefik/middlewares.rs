//! Translates a Traefik router's middlewares into plugins and settings. An unknown middleware may
//! restrict access, so it makes the router fail closed.

use super::definitions::{Catalog, Definitions};
use super::entry_points::Scheme;
use super::options::{Options, parse_flag};
use super::rewrite::Step;
use super::service::ServiceOverrides;
use super::{headers, limits};
use crate::resource::{Resource, literal, plugin, secret_reference, strings_mut};
use dgate_model::resource::Kind;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of middlewares per router, including chain members. The limit also stops
/// cyclic chains.
const MAX_MIDDLEWARES: usize = 64;

/// Middlewares that do not control access, so their unknown options cause only a warning.
const LENIENT_MIDDLEWARES: [&str; 5] = [
    "buffering",
    "inflightreq",
    "ratelimit",
    "retry",
    "redirectregex",
];

/// A router's translated middlewares for one scheme.
#[derive(Default, PartialEq)]
pub(super) struct MiddlewareStack {
    pub(super) plugins: Vec<Value>,
    /// The path rewrites and redirects, which run after all plugins.
    pub(super) steps: Vec<Step>,
    /// The request body limit in bytes.
    pub(super) max_body: Option<u64>,
    pub(super) service: ServiceOverrides,
    /// Whether the last plugin redirects every request.
    pub(super) redirects: bool,
    /// Whether a plugin authenticates clients or filters them by IP address.
    pub(super) restricts: bool,
    /// Set if a `redirectregex` precedes an authentication middleware.
    pub(super) before_auth: Option<BeforeAuth>,
}

/// The numbers of plugins and steps that precede authentication.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct BeforeAuth {
    plugins: usize,
    steps: usize,
}

impl MiddlewareStack {
    /// Returns the plugins that precede authentication, if an earlier step redirects the entire
    /// origin. This avoids prompting for a password over plain HTTP. A route with only these
    /// plugins must not forward to the container.
    pub(super) fn plugins_for_redirected_origin(&self, origin: &str) -> Option<&[Value]> {
        let before = self.before_auth?;
        let is_redirected = self.steps[..before.steps]
            .iter()
            .any(|step| step.redirects_entire_origin(origin));
        is_redirected.then(|| &self.plugins[..before.plugins])
    }

    fn begin_auth(&mut self) {
        self.restricts = true;
        if self
            .steps
            .iter()
            .any(|step| matches!(step, Step::RedirectRegex { .. }))
        {
            self.before_auth.get_or_insert(BeforeAuth {
                plugins: self.plugins.len(),
                steps: self.steps.len(),
            });
        }
    }
}

/// Builds a plugin that redirects to another scheme. `port` is empty or includes the leading colon.
pub(super) fn scheme_redirect(scheme: &str, port: &str, is_permanent: bool) -> Value {
    let status = if is_permanent { 308 } else { 307 };
    let location = format!("{scheme}://{{request.host}}{port}{{request.uri}}");
    plugin(
        "redirect",
        json!({"location": location, "status": status, "placeholders": true}),
    )
}

pub(super) struct StackBuilder<'r> {
    definitions: &'r Definitions<'r>,
    catalog: &'r Catalog<'r>,
    router: &'r str,
    scheme: Scheme,
    stack: MiddlewareStack,
    count: usize,
    pub(super) secrets: Vec<Arc<Resource>>,
    pub(super) warnings: Vec<String>,
}

impl<'r> StackBuilder<'r> {
    pub(super) fn new(
        definitions: &'r Definitions<'r>,
        catalog: &'r Catalog<'r>,
        router: &'r str,
    ) -> Self {
        Self {
            definitions,
            catalog,
            router,
            scheme: Scheme::Http,
            stack: MiddlewareStack::default(),
            count: 0,
            secrets: Vec::new(),
            warnings: Vec::new(),
        }
    }

    pub(super) fn read(
        &mut self,
        names: &[String],
        scheme: Scheme,
    ) -> Result<MiddlewareStack, String> {
        self.scheme = scheme;
        self.count = 0;
        let result = self.add_all(names);
        let stack = std::mem::take(&mut self.stack);
        result.map(|()| stack)
    }

    fn add_all(&mut self, names: &[String]) -> Result<(), String> {
        for name in names {
            self.count += 1;
            if self.stack.redirects {
                break;
            }
            if self.count > MAX_MIDDLEWARES {
                return Err(format!(
                    "it has more than {MAX_MIDDLEWARES} middlewares, or a chain that contains itself"
                ));
            }
            let options = self.catalog.middleware(self.definitions, name)?;
            self.definitions.budget.spend(options.size())?;
            let mut options = options.clone();
            let first = options.names().next().unwrap_or_default();
            let kind = first.split('.').next().unwrap_or_default().to_owned();
            let mut kind_options = options.take_nested(&kind);
            let enabled_flag = options.take(&kind);
            if kind == "chain" {
                let mut members = kind_options.take_list("middlewares");
                if name.ends_with("@file") {
                    for member in members.iter_mut().filter(|member| !member.contains('@')) {
                        member.push_str("@file");
                    }
                }
                self.add_all(&members)?;
            }
            let result = self
                .add(name, &kind, &mut kind_options, enabled_flag.as_deref())
                .and(kind_options.finish())
                .and(options.finish());
            result.map_err(|cause| format!("of its middleware `{name}`: {cause}"))?;
        }
        Ok(())
    }

    fn add(
        &mut self,
        name: &str,
        kind: &str,
        options: &mut Options,
        enabled_flag: Option<&str>,
    ) -> Result<(), String> {
        match kind {
            "chain" => {}
            "buffering" => self.buffering(options)?,
            "ratelimit" => {
                let zone = self
                    .definitions
                    .application
                    .key(Kind::Route, self.router, &json!(name));
                if let Some(limit) = limits::rate_limit(options, &zone.name)? {
                    self.push(limit);
                }
            }
            "inflightreq" => self
                .stack
                .service
                .plugins
                .push(limits::concurrency_limit(options)?),
            "retry" => match limits::retry(options) {
                Ok(retry) => self.stack.service.retry = retry,
                Err(cause) => self
                    .warnings
                    .push(format!("ignores its middleware `{name}`: {cause}")),
            },
            "errors" | "circuitbreaker" | "contenttype" | "grpcweb" => {
                *options = Options::default();
                self.warnings.push(format!(
                    "ignores its middleware `{name}`: `{kind}` is not supported"
                ));
            }
            "redirectscheme" => self.redirect_scheme(options)?,
            "basicauth" => self.basic_auth(name, options)?,
            "forwardauth" => self.forward_auth(options)?,
            "ipallowlist" | "ipwhitelist" => self.allow_list(options)?,
            "headers" => self.headers(options)?,
            "compress" if enabled_flag.and_then(parse_flag) == Some(false) => {}
            "compress" => {
                // The options of `compress` do not affect access control, so they are ignored.
                *options = Options::default();
                self.push(plugin("compress", json!({})));
            }
            _ => {
                let step = Step::from_options(kind, options, &self.definitions.budget)?;
                self.stack.steps.push(step.ok_or_else(|| {
                    format!("`{kind}` is not supported, and may restrict access")
                })?);
            }
        }
        if LENIENT_MIDDLEWARES.contains(&kind) && *options != Options::default() {
            let unknown = Vec::from_iter(std::mem::take(options).names()).join("`, `");
            self.warnings
                .push(format!("ignores `{unknown}` of its middleware `{name}`"));
        }
        Ok(())
    }

    /// Adds a plugin, escaping anything in its settings that looks like a secret reference.
    fn push(&mut self, mut entry: Value) {
        for text in strings_mut(&mut entry) {
            *text = literal(text, &mut self.secrets);
        }
        self.stack.plugins.push(entry);
    }

    fn headers(&mut self, options: &mut Options) -> Result<(), String> {
        // The `ssl*` options exist only in Traefik 2.
        let redirects = options.take_flag("sslredirect")? == Some(true);
        let is_temporary = options.take_flag("ssltemporaryredirect")? == Some(true);
        options.take("sslhost");
        options.take("sslforcehost");
        for entry in headers::translate(options)? {
            self.push(entry);
        }
        if redirects || is_temporary {
            self.redirect("https", "", !is_temporary);
        }
        Ok(())
    }

    /// Adds a redirect unless the request already uses `scheme`. `port` is empty or includes the
    /// leading colon.
    fn redirect(&mut self, scheme: &str, port: &str, is_permanent: bool) {
        if scheme == self.scheme.name() {
            return;
        }
        self.push(scheme_redirect(scheme, port, is_permanent));
        self.stack.redirects = true;
    }

    /// Applies only the size limit of `buffering`, because the gateway streams bodies.
    fn buffering(&mut self, options: &mut Options) -> Result<(), String> {
        let limit = options
            .take_number::<u64>("maxrequestbodybytes")?
            .filter(|bytes| *bytes > 0);
        self.stack.max_body = self.stack.max_body.into_iter().chain(limit).min();
        options.take("memrequestbodybytes");
        options.take("memresponsebodybytes");
        Ok(())
    }

    fn redirect_scheme(&mut self, options: &mut Options) -> Result<(), String> {
        let scheme = options
            .take("scheme")
            .filter(|scheme| scheme == "http" || scheme == "https");
        let scheme = scheme.ok_or("`scheme` must be `http` or `https`")?;
        let default_port = if scheme == "https" { 443 } else { 80 };
        let port = options
            .take_number::<u16>("port")?
            .filter(|port| *port != default_port);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let is_permanent = options.take_flag("permanent")? == Some(true);
        self.redirect(&scheme, &port, is_permanent);
        Ok(())
    }

    fn basic_auth(&mut self, name: &str, options: &mut Options) -> Result<(), String> {
        self.stack.begin_auth();
        let inline_users = options.take_list("users");
        let mut lines = match options.take("usersfile") {
            Some(path) => self.catalog.files.users(&path)?,
            None => Vec::new(),
        };
        lines.extend(inline_users.iter().map(String::as_str));
        // If a user appears more than once, the last entry wins.
        let by_user: BTreeMap<_, _> = lines
            .into_iter()
            .map(|line| (line.split(':').next(), line))
            .collect();
        let users = Vec::from_iter(by_user.into_values()).join("\n");
        if users.is_empty() {
            return Err("no users are defined: add one to `users` or `usersfile`".to_owned());
        }
        self.definitions.budget.spend(users.len())?;
        let application = self.definitions.application;
        let key = application.key(Kind::Secret, name, &Value::Null);
        let realm = options
            .take("realm")
            .unwrap_or_else(|| "traefik".to_owned());
        let config = json!({
            "users": secret_reference(&key),
            "realm": literal(&realm, &mut self.secrets),
            "hide_credentials": options.take_flag("removeheader")? == Some(true),
        });
        self.secrets
            .push(application.resource(key, json!({"data": users}), Vec::new()));
        self.stack.plugins.push(plugin("basic-auth", config));
        if let Some(header) = options.take("headerfield") {
            let config = json!({"remove": {"headers": [header]}, "add": {"headers": {&header: "{consumer.name}"}}, "placeholders": true});
            self.push(plugin("request-transform", config));
        }
        Ok(())
    }

    fn forward_auth(&mut self, options: &mut Options) -> Result<(), String> {
        self.stack.begin_auth();
        let passes_cookies = !options.take_list("addauthcookiestoresponse").is_empty();
        let mut config = json!({
            "address": options.require("address")?,
            "upstream_headers": options.take_list("authresponseheaders"),
            "client_headers": if passes_cookies { vec!["Set-Cookie"] } else { Vec::new() },
        });
        let request_headers = options.take_list("authrequestheaders");
        if !request_headers.is_empty() {
            config["request_headers"] = json!(request_headers);
        }
        // `proxy.trusted_proxies` replaces `trustforwardheader`, and the gateway has its own size
        // limits.
        for ignored in ["trustforwardheader", "maxresponsebodysize", "headerfield"] {
            options.take(ignored);
        }
        self.push(plugin("forward-auth", config));
        Ok(())
    }

    fn allow_list(&mut self, options: &mut Options) -> Result<(), String> {
        self.stack.restricts = true;
        let networks = options.take_list("sourcerange");
        if networks.is_empty() {
            return Err("`sourcerange` is missing".to_owned());
        }
        let status: u16 = options.take_number("rejectstatuscode")?.unwrap_or(403);
        self.push(plugin(
            "ip-restriction",
            json!({"allow": networks, "status": status}),
        ));
        Ok(())
    }
}
