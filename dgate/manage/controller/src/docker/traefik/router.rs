//! Translates a Traefik router into gateway routes.
//!
//! A router's rule is split at `||` into *alternatives*. Its entry points become *bindings*, each a
//! combination of listener ports and scheme. Routes are generated for every pair of alternative and
//! binding. If the router cannot be translated safely, its routes fail closed with status 500.

use super::budget::ROUTE_COST;
use super::definitions::{Catalog, Definitions};
use super::entry_points::{Binding, SCHEME_HEADER, Scheme, SchemeHandling, Selection, Tier};
use super::matcher::{Alternative, KNOWN_METHODS};
use super::middlewares::{MiddlewareStack, StackBuilder, scheme_redirect};
use super::options::Options;
use super::paths::{Paths, with_prefixes};
use super::rewrite::{MODULE, Step};
use super::rule;
use crate::docker::application::Translation;
use crate::resource::{
    EXACT_METHODS, Resource, ResourceKey, fixed_status, literal, module_plugin, plugin, strings_mut,
};
use dgate_model::resource::Kind;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::sync::Arc;

/// The sort key of a route. Traefik uses a single order across all hosts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    tier: Tier,
    priority: Reverse<i64>,
    /// Breaks ties in favor of the router with `tls`, which is intended for HTTPS and often carries
    /// the authentication.
    lacks_tls: bool,
}

pub(super) struct RankedRoute {
    pub(super) rank: Rank,
    pub(super) resource: Arc<Resource>,
}

/// The middlewares and service that handle a router's requests.
struct Target {
    /// Each scheme has its own result, because an invalid middleware after a redirect affects only
    /// the other scheme.
    http: Result<MiddlewareStack, String>,
    https: Result<MiddlewareStack, String>,
    /// An error here is harmless if the router only redirects.
    service: Result<ResourceKey, String>,
    secrets: Vec<ResourceKey>,
}

impl Target {
    fn scheme_handling(&self) -> SchemeHandling {
        let (Ok(http), Ok(https)) = (&self.http, &self.https) else {
            return SchemeHandling::Different;
        };
        if http.redirects && !https.restricts {
            SchemeHandling::OnlyRedirects
        } else if http == https && http.before_auth.is_none() {
            SchemeHandling::Same
        } else {
            SchemeHandling::Different
        }
    }
}

/// One router, parsed from a container's labels.
pub(super) struct Router<'r> {
    /// The routers, services and middlewares of the same container.
    definitions: &'r Definitions<'r>,
    /// The definitions of all containers and configuration files.
    catalog: &'r Catalog<'r>,
    name: &'r str,
    options: Options,
    priority: i64,
    has_tls: bool,
    tls_options: Option<String>,
    listeners: Result<Selection, String>,
    alternatives: Result<Vec<Alternative>, String>,
}

impl<'r> Router<'r> {
    pub(super) fn new(
        definitions: &'r Definitions<'r>,
        catalog: &'r Catalog<'r>,
        name: &'r str,
    ) -> Self {
        let mut options = definitions.routers[name].clone();
        let rule = options
            .take("rule")
            .unwrap_or_else(|| format!("Host(`{}`)", definitions.default_name()));
        let priority = options
            .get("priority")
            .and_then(|priority| priority.parse().ok());
        let length = i64::try_from(rule.len()).unwrap_or_default();
        let mut tls = options.take_nested("tls");
        let has_tls = options
            .take_flag("tls")
            .map(|flag| flag.unwrap_or(tls != Options::default()));
        let entry_points = options.take_list("entrypoints");
        Self {
            definitions,
            catalog,
            name,
            options,
            priority: priority.filter(|priority| *priority != 0).unwrap_or(length),
            has_tls: has_tls == Ok(true),
            tls_options: tls.take("options"),
            listeners: has_tls
                .and_then(|has_tls| catalog.entry_points.select(&entry_points, has_tls)),
            alternatives: rule::parse(&rule, &definitions.budget)
                .map_err(|cause| format!("the rule of the router `{name}` is invalid: {cause}")),
        }
    }

    pub(super) fn alternatives(&self) -> &[Alternative] {
        self.alternatives.as_deref().unwrap_or_default()
    }

    pub(super) fn accept_only_known_methods(&mut self) {
        for alternative in self.alternatives.iter_mut().flatten() {
            if alternative.methods.is_empty() {
                alternative.methods = KNOWN_METHODS.map(str::to_owned).into();
            }
        }
    }

    /// Returns an error if requests could bypass this router's middlewares by falling through to
    /// another router of the container.
    pub(super) fn bypass_error(&self) -> Option<String> {
        if let Err(cause) = &self.alternatives {
            return Some(cause.clone());
        }
        let mut without_exact_host = self
            .alternatives()
            .iter()
            .filter(|alternative| alternative.exact_host().is_none());
        let matcher =
            without_exact_host.find_map(|alternative| alternative.unsupported.as_ref())?;
        let middlewares = self.options.clone().take_list("middlewares");
        let only_redirects = middlewares.iter().all(|name| {
            let options = self.catalog.middleware(self.definitions, name);
            options.is_ok_and(|options| {
                options
                    .names()
                    .all(|option| option.starts_with("redirectscheme."))
            })
        });
        (!only_redirects).then(|| {
            format!(
                "the router `{}` has middlewares, and `{matcher}` in a rule is not supported",
                self.name
            )
        })
    }

    /// Builds the router's routes, which all respond with 500 if `error` is set. Fails if the
    /// container's budget is exhausted.
    pub(super) fn routes(
        &self,
        error: Option<&String>,
        translation: &mut Translation,
    ) -> Result<Vec<RankedRoute>, String> {
        let target = match error {
            Some(error) => Err(error.clone()),
            None => self.target(translation),
        };
        let scheme_handling = target
            .as_ref()
            .map_or(SchemeHandling::Same, Target::scheme_handling);
        let bindings = match &self.listeners {
            Ok(listeners) if self.check_tls_options(translation).is_ok() => self
                .catalog
                .entry_points
                .bindings(listeners, scheme_handling),
            // No listener is known to be safe, so fail closed on all of them.
            _ => vec![Binding::all_listeners(Tier::Direct)],
        };
        let mut routes = Vec::new();
        for alternative in self.alternatives() {
            let unsupported = alternative
                .unsupported
                .as_ref()
                .map(|matcher| format!("`{matcher}` in a rule is not supported"));
            let target = match &unsupported {
                // Failing closed without an exact host would block the hosts of all containers.
                Some(cause) if alternative.exact_host().is_none() => {
                    self.warn(translation, &format!("is ignored, because {cause}"));
                    continue;
                }
                Some(cause) => Err(cause),
                None => target.as_ref(),
            };
            for binding in bindings
                .iter()
                .filter(|binding| allows_scheme(alternative, binding))
            {
                let binding_routes = target.map_err(String::clone).and_then(|target| {
                    self.routes_for_binding(alternative, binding, target, translation)
                });
                match binding_routes {
                    Ok(binding_routes) => routes.extend(binding_routes),
                    Err(cause) => {
                        self.definitions.budget.spend(cause.len())?;
                        self.warn(translation, &format!("answers 500, because {cause}"));
                        routes.push(self.responder_route(alternative, binding, fixed_status(500)));
                    }
                }
                self.definitions.budget.check()?;
            }
            if !alternative.methods.is_empty() {
                // Without a fallback route, the gateway would respond to other methods with 405.
                let others = Alternative {
                    methods: Vec::new(),
                    ..alternative.clone()
                };
                routes.push(self.fixed_status_route(&others, Tier::Fallback, 404));
            }
        }
        Ok(routes)
    }

    /// Builds a route that responds with a fixed status on all listeners.
    pub(super) fn fixed_status_route(
        &self,
        alternative: &Alternative,
        tier: Tier,
        status: u16,
    ) -> RankedRoute {
        self.responder_route(
            alternative,
            &Binding::all_listeners(tier),
            fixed_status(status),
        )
    }

    fn warn(&self, translation: &mut Translation, message: &str) {
        let message = format!("the router `{}` {message}", self.name);
        self.definitions.application.warn(translation, &message);
    }

    /// Translates the router's middlewares and service, and adds the resources they need to
    /// `translation`.
    fn target(&self, translation: &mut Translation) -> Result<Target, String> {
        self.listeners.as_ref().map_err(String::clone)?;
        self.check_tls_options(translation)?;
        let mut options = self.options.clone();
        let middlewares = options.take_list("middlewares");
        let service = options.take("service");
        options.take_number::<i64>("priority")?;
        options.take("rulesyntax");
        options.take_nested("observability");
        options.finish()?;

        let mut builder = StackBuilder::new(self.definitions, self.catalog, self.name);
        let http = builder.read(&middlewares, Scheme::Http);
        let https = builder.read(&middlewares, Scheme::Https);
        if let (Err(cause), Err(_)) = (&http, &https) {
            return Err(cause.clone());
        }
        for warning in &builder.warnings {
            self.warn(translation, warning);
        }
        let secrets = builder
            .secrets
            .iter()
            .map(|secret| secret.key.clone())
            .collect();
        for secret in builder.secrets {
            self.definitions.application.add(translation, secret);
        }
        let forwarding_stack = https.iter().chain(&http).find(|stack| !stack.redirects);
        let overrides = forwarding_stack
            .map(|stack| stack.service.clone())
            .unwrap_or_default();
        let service = self.definitions.add_service(
            self.catalog,
            service.as_deref(),
            self.name,
            &overrides,
            translation,
        );
        Ok(Target {
            http,
            https,
            service,
            secrets,
        })
    }

    /// Fails if the router's TLS options may require client certificates, which its routes would
    /// not enforce.
    fn check_tls_options(&self, translation: &mut Translation) -> Result<(), String> {
        let name = self
            .tls_options
            .as_deref()
            .unwrap_or("default")
            .to_ascii_lowercase();
        let name = name.trim_end_matches("@file");
        let serves_https = self.has_tls
            || self
                .listeners
                .as_ref()
                .is_ok_and(|listeners| listeners.has_websecure);
        if serves_https && let Some(file) = self.catalog.files.unreadable_tls_file() {
            return Err(format!(
                "{} cannot be read and may request client certificates: fix the file",
                file.display()
            ));
        }
        match self.catalog.files.requests_client_certificates(name) {
            Some(true) if serves_https => Err(format!(
                "the `tls.options` `{name}` request client certificates: move `clientAuth` to a domain's `mtls` setting"
            )),
            _ if name == "default" => Ok(()),
            None => Err(format!(
                "the `tls.options` `{name}` may request client certificates: pass their file to `--traefik-file`"
            )),
            Some(_) => {
                self.warn(
                    translation,
                    "uses the gateway's TLS settings instead of its `tls.options`",
                );
                Ok(())
            }
        }
    }

    /// Builds the routes that redirect or forward requests for one alternative and binding.
    fn routes_for_binding(
        &self,
        alternative: &Alternative,
        binding: &Binding,
        target: &Target,
        translation: &mut Translation,
    ) -> Result<Vec<RankedRoute>, String> {
        if matches!(
            binding.tier,
            Tier::EntryPointRedirect | Tier::RedirectToHttps
        ) {
            return Ok(vec![self.responder_route(
                alternative,
                binding,
                scheme_redirect("https", "", true),
            )]);
        }
        let scheme = binding.scheme.unwrap_or(Scheme::Https);
        let stack = if scheme == Scheme::Http {
            &target.http
        } else {
            &target.https
        };
        let stack = stack.as_ref().map_err(String::clone)?;
        let mut dependencies = target.secrets.clone();
        let mut fields = json!({"paths": [alternative.paths.pattern()], "plugins": stack.plugins});
        if let Some(bytes) = stack.max_body {
            fields["max_body"] = json!(format!("{bytes}B"));
        }
        if stack.redirects {
            return Ok(vec![self.route(alternative, binding, fields, dependencies)]);
        }
        let origin = format!(
            "{}://{}",
            scheme.name(),
            alternative.exact_host().unwrap_or("any.invalid")
        );
        let service = if let Some(plugins) = stack.plugins_for_redirected_origin(&origin) {
            fields["plugins"] = json!(plugins);
            self.definitions.add_empty_service(translation)
        } else if target.service.is_err()
            && target.scheme_handling() == SchemeHandling::OnlyRedirects
            && binding.tier == Tier::PlainRouterBehindProxy
        {
            return Ok(Vec::new());
        } else {
            target.service.clone()?
        };
        fields["service"] = json!(*service.name);
        dependencies.push(service);
        match (&stack.steps[..], &alternative.paths) {
            ([], _) => {}
            // A single `stripprefix`, the most common case, needs no JavaScript.
            ([Step::StripPrefix { prefixes }], Paths::Text(path)) => {
                let mut routes = Vec::new();
                for path in with_prefixes(path, prefixes) {
                    self.definitions.budget.check()?;
                    let mut fields = fields.clone();
                    path.write_to(&mut fields);
                    routes.push(self.route(alternative, binding, fields, dependencies.clone()));
                }
                return Ok(routes);
            }
            (steps, _) => {
                let mut config = json!({"steps": steps});
                let mut resources = vec![MODULE.clone()];
                for text in strings_mut(&mut config) {
                    *text = literal(text, &mut resources);
                }
                if let Some(plugins) = fields["plugins"].as_array_mut() {
                    plugins.push(plugin(&module_plugin(&MODULE.key), config));
                }
                for resource in resources {
                    dependencies.push(resource.key.clone());
                    self.definitions.application.add(translation, resource);
                }
            }
        }
        Ok(vec![self.route(alternative, binding, fields, dependencies)])
    }

    /// Builds a route in which a single plugin generates the response.
    fn responder_route(
        &self,
        alternative: &Alternative,
        binding: &Binding,
        plugin: Value,
    ) -> RankedRoute {
        let fields = json!({"paths": [alternative.paths.pattern()], "plugins": [plugin]});
        self.route(alternative, binding, fields, Vec::new())
    }

    /// Builds a route by adding the remaining match conditions to `fields`, which must contain
    /// `paths`.
    fn route(
        &self,
        alternative: &Alternative,
        binding: &Binding,
        mut fields: Value,
        dependencies: Vec<ResourceKey>,
    ) -> RankedRoute {
        let mut headers = alternative.headers.clone();
        headers.extend(
            binding
                .scheme
                .map(|scheme| (SCHEME_HEADER.to_owned(), scheme.name().to_owned())),
        );
        let mut identity = json!({"paths": fields["paths"]});
        for (name, condition) in [
            ("hosts", json!(alternative.host.as_slice())),
            ("methods", json!(alternative.methods)),
            ("ports", json!(binding.ports)),
            ("headers", json!(headers)),
        ] {
            if condition != json!([]) && condition != json!({}) {
                identity[name] = condition.clone();
                fields[name] = condition;
            }
        }
        let lists = |method: &str| alternative.methods.iter().any(|listed| listed == method);
        if lists("GET") && !lists("HEAD") {
            fields[EXACT_METHODS] = true.into();
        }
        let application = self.definitions.application;
        let key = application.key(Kind::Route, self.name, &identity);
        let resource = application.resource(key, fields, dependencies);
        self.definitions.budget.count(ROUTE_COST + resource.size());
        let rank = Rank {
            tier: binding.tier,
            priority: Reverse(self.priority),
            lacks_tls: !self.has_tls,
        };
        RankedRoute { rank, resource }
    }
}

/// Whether the rule's `X-Forwarded-Proto` conditions, if any, allow the binding's scheme.
fn allows_scheme(alternative: &Alternative, binding: &Binding) -> bool {
    binding
        .scheme
        .is_none_or(|scheme| !alternative.excluded_schemes.contains(&scheme))
}
