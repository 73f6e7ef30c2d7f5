//! Warns about values that are valid but probably unintended, and about settings that have no
//! effect on their own. A value that defeats a protection is an [outdated value](super::outdated).

use super::super::router::port_list;
use super::{Compilation, Compiler, Warning};
use dgate_core::Target;
use dgate_core::internal::placeholder::foreign_variable;
use dgate_core::matcher::condition_warnings;
use dgate_core::placeholder::Escape;
use dgate_model::config::{PluginUse, text};
use dgate_model::problem::Problem;
use dgate_model::resource::{Domain, Endpoint, Key, Route, Service, Spec};
use dgate_pattern::host::DomainPattern;
use dgate_pattern::path_regex::has_regex;
use std::collections::BTreeMap;

/// Methods so common that a similar name is probably a typo.
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

const INDENT_HINT: &str = "in YAML, indent the items of a list equally";

impl Compilation<'_> {
    /// Updates the warnings about the global plugins and the changed resources.
    pub(super) fn warn_of_likely_mistakes(&mut self) {
        self.artifacts.lacks_https = lacks_https(self.compiler);
        let mut set = |key: &Key, details: Vec<String>| {
            let warning = |detail| Warning {
                key: key.clone(),
                detail,
            };
            if details.is_empty() {
                self.artifacts.likely_mistakes.remove(key);
            } else {
                self.artifacts
                    .likely_mistakes
                    .insert(key.clone(), details.into_iter().map(warning).collect());
            }
        };
        let mut details = Vec::new();
        check_plugins(&self.compiler.globals.plugins, &mut details);
        set(&Key::globals(), details);
        for key in self.changes.keys() {
            let mut details = Vec::new();
            if let Some(stored) = self.state.get(key) {
                check_resource(self.compiler, &stored.spec, &mut details);
            }
            set(key, details);
        }
        let state = self.state;
        for key in self.changes.keys() {
            let mistake = state
                .get(key)
                .and_then(|stored| defeated_protection(&stored.spec));
            if let Some(Mistake { pointer, detail }) = mistake {
                self.report_outdated(Problem::invalid(key, pointer, detail));
            }
        }
    }
}

/// A mistake in one field of a resource.
pub(super) struct Mistake {
    pub(super) pointer: String,
    pub(super) detail: String,
}

/// Finds a value that defeats a protection, whatever the other resources contain.
fn defeated_protection(spec: &Spec) -> Option<Mistake> {
    match spec {
        Spec::Service(service) if service.tls.is_some() => {
            let is_cleartext = |url| Target::endpoint(url).is_ok_and(|target| !target.https());
            let mut urls = service.urls.iter().map(Endpoint::url);
            let at = urls.position(is_cleartext)?;
            Some(Mistake {
                pointer: "/tls".to_owned(),
                detail: format!(
                    "`tls` has no effect on item {} of `urls`, so its requests are not encrypted: write `https://`, or remove `tls`",
                    at + 1
                ),
            })
        }
        // No `deny` list would match this group.
        Spec::Consumer(consumer) => {
            let at = consumer
                .groups
                .iter()
                .position(|group| group.contains(is_invisible))?;
            Some(Mistake {
                pointer: format!("/groups/{at}"),
                detail: check_item(&consumer.groups[at])?,
            })
        }
        _ => None,
    }
}

fn lacks_https(compiler: &Compiler) -> bool {
    compiler.lacks_tls && !compiler.is_behind_proxy
}

fn check_resource(compiler: &Compiler, spec: &Spec, warnings: &mut Vec<String>) {
    match spec {
        Spec::Namespace(namespace) => check_plugins(&namespace.plugins, warnings),
        Spec::Secret(secret) => warnings.extend(secret.data.as_deref().and_then(check_secret_data)),
        Spec::Consumer(consumer) => {
            let visible = consumer
                .groups
                .iter()
                .filter(|group| !group.contains(is_invisible));
            warnings.extend(visible.filter_map(|group| check_item(group)));
        }
        Spec::Domain(spec) => check_domain(compiler, spec, warnings),
        Spec::Service(spec) => check_service(spec, warnings),
        Spec::Route(spec) => {
            check_route(spec, warnings);
            warnings.extend(check_route_ports(compiler, spec));
            if compiler.has_acme {
                warnings.extend(acme_warnings(&spec.hosts));
            }
        }
        _ => {}
    }
}

fn check_secret_data(data: &str) -> Option<String> {
    let detail = if data.starts_with('\u{feff}') {
        "`data` starts with a byte order mark, which is part of the secret: remove it"
    } else if text::only_line(data).is_some() {
        "`data` ends with a line break, which is part of the secret: write its file with `printf %s`"
    } else {
        return None;
    };
    Some(detail.to_owned())
}

fn check_domain(compiler: &Compiler, domain: &Domain, warnings: &mut Vec<String>) {
    for pattern in &domain.patterns {
        warnings.extend(check_item(pattern));
    }
    if compiler.has_acme && domain.acme && domain.cert.is_none() {
        warnings.extend(acme_warnings(&domain.patterns));
    }
    if !compiler.lacks_tls {
        return;
    }
    let has_no_handshakes = !compiler.has_stream_listeners;
    let needs_tls = [
        ("`cert`", domain.cert.is_some() && has_no_handshakes),
        ("`mtls`", domain.mtls.is_some() && has_no_handshakes),
        (
            "`redirect_https`",
            domain.redirect_https && lacks_https(compiler),
        ),
    ];
    let fields = needs_tls.iter().filter(|(_, is_set)| *is_set);
    let fields: Vec<_> = fields.map(|(field, _)| *field).collect();
    if !fields.is_empty() {
        warnings.push(format!(
            "the gateway has no HTTPS listener for {}: restart it with `dgate serve --domain NAME[:PORT] --upstream URL`, or with \
             `proxy: {{ tls: {{ listen: [\":443\", \"[::]:443\"] }} }}` in the configuration file. For plain HTTP, change or delete the domain",
            fields.join(" and ")
        ));
    }
}

/// Warnings about the host patterns that get no usable certificate from `proxy.tls.acme`.
fn acme_warnings(patterns: &[String]) -> impl Iterator<Item = String> {
    patterns.iter().filter_map(|text| {
        let pattern = DomainPattern::parse(text).ok()?;
        if !pattern.is_certificate_name() {
            return Some(format!("`{text}` gets no automatic certificate: that needs a name such as `example.com` or `*.example.com`"));
        }
        let tld = pattern.as_str().strip_prefix("*.").filter(|rest| !rest.contains('.'))?;
        Some(format!("most clients reject a certificate for `{text}`: list the names, or use `*.dev.{tld}`"))
    })
}

fn check_service(service: &Service, warnings: &mut Vec<String>) {
    check_plugins(&service.plugins, warnings);
    let urls = || service.urls.iter().map(|endpoint| endpoint.url());
    let has_multiple_urls = |url: &str| url.contains(",http://") || url.contains(",https://");
    // Parts of a URL may be secret, so it is not shown.
    for (_, number) in urls().zip(1..).filter(|(url, _)| has_multiple_urls(url)) {
        warnings.push(format!(
            "item {number} of `urls` is one endpoint: use a separate list item for each URL"
        ));
    }
    for target in urls().filter_map(|url| url.parse::<Target>().ok()) {
        let host = target.host();
        let port = target.port();
        let rest = target.authority().split_once(']').map(|(_, rest)| rest);
        if host.contains('[') || rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with(':'))
        {
            warnings.push(format!(
                "`{}` means host `{host}` and port {port}: write an IPv6 address like `[::1]:8080`",
                target.authority()
            ));
        }
    }
}

fn check_route(route: &Route, warnings: &mut Vec<String>) {
    check_plugins(&route.plugins, warnings);
    warnings.extend(route.paths.iter().filter_map(|path| check_slashes(path)));
    if let Some(path) = &route.upstream_path
        && let Some(detail) = foreign_variable(path, Escape::Path)
    {
        warnings.push(format!("`upstream_path`: {detail}"));
    }
}

/// Finds the patterns and conditions of a route that match no request that they were meant for.
pub(super) fn unmatchable_fields(route: &Route) -> Vec<Mistake> {
    let mut mistakes = unmatchable_patterns(&route.hosts, &route.paths, &route.methods);
    let none = BTreeMap::new();
    for (pointer, details) in [
        ("/headers", condition_warnings(&route.headers, &none)),
        ("/query", condition_warnings(&none, &route.query)),
    ] {
        mistakes.extend(details.into_iter().map(|detail| Mistake {
            pointer: pointer.to_owned(),
            detail,
        }));
    }
    mistakes
}

/// Checks the patterns of a route that is defined in code.
pub(super) fn check_patterns(
    hosts: &[String],
    paths: &[String],
    methods: &[String],
    warnings: &mut Vec<String>,
) {
    let mistakes = unmatchable_patterns(hosts, paths, methods);
    warnings.extend(mistakes.into_iter().map(|mistake| mistake.detail));
    warnings.extend(paths.iter().filter_map(|path| check_slashes(path)));
}

fn unmatchable_patterns(hosts: &[String], paths: &[String], methods: &[String]) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    let mut add = |field: &str, at: usize, detail: String| {
        let pointer = format!("/{field}/{at}");
        mistakes.push(Mistake { pointer, detail });
    };
    for (at, host) in hosts.iter().enumerate() {
        if let Some(detail) = check_item(host) {
            add("hosts", at, detail);
        }
    }
    for (at, path) in paths.iter().enumerate() {
        for detail in check_path(path) {
            add("paths", at, detail);
        }
    }
    for (at, method) in methods.iter().enumerate() {
        if let Some(detail) = check_method(method) {
            add("methods", at, detail);
        }
    }
    mistakes
}

fn check_method(method: &str) -> Option<String> {
    let upper = method.to_ascii_uppercase();
    if METHODS.contains(&upper.as_str()) {
        return None;
    }
    if ["*", "ALL", "ANY"].contains(&upper.as_str()) {
        return Some(format!(
            "`{method}` is matched literally: omit `methods` to match every method"
        ));
    }
    if method.contains('|') {
        return Some(format!(
            "`{method}` is one method: use a separate list item for each method"
        ));
    }
    let is_similar = |standard: &&str| strsim::osa_distance(&upper, standard) == 1;
    let is_abbreviated = |standard: &&str| upper.len() >= 3 && standard.starts_with(&upper);
    let abbreviated = METHODS.into_iter().find(is_abbreviated);
    let suggestion = abbreviated.or_else(|| METHODS.into_iter().find(is_similar))?;
    Some(format!(
        "`{method}` is not a standard method: did you mean `{suggestion}`?"
    ))
}

/// Warns about ports without a listener. This is not an error, because cluster nodes may have
/// different listeners.
fn check_route_ports(compiler: &Compiler, route: &Route) -> Option<String> {
    let open = compiler.http_ports.as_ref()?;
    let mut unbound_ports = route.ports.clone();
    unbound_ports.retain(|port| !open.contains(port));
    if unbound_ports.is_empty() {
        return None;
    }
    let unbound_ports = port_list(&unbound_ports);
    if open.is_empty() {
        return Some(format!(
            "the route gets no request on {unbound_ports}, because the gateway has no HTTP listener with a port: remove `ports`"
        ));
    }
    Some(format!(
        "the route gets no request on {unbound_ports}, because the gateway listens for HTTP only on {}: \
         set `ports` to the port that the listener binds, even if a load balancer or container publishes a different port",
        port_list(open)
    ))
}

/// Whether a path is written like a regular expression for a host or a header.
fn is_slash_delimited_regex(path: &str) -> bool {
    path.starts_with("/^") || path.ends_with("$/") && !path.starts_with('~')
}

/// Whether a literal path has the syntax of a regular expression.
fn is_unmarked_regex(path: &str) -> bool {
    !has_regex(path) && (path.contains('|') || path.contains("]+") || path.ends_with('$'))
}

fn check_path(path: &str) -> Vec<String> {
    if is_slash_delimited_regex(path) || is_unmarked_regex(path) {
        return vec![format!(
            "`{path}` is matched literally: a regular expression in a path begins with `~`, as in `~^/api$`"
        )];
    }
    let anchored = path.strip_prefix("~^").unwrap_or_default();
    if anchored.starts_with(char::is_alphanumeric) && !anchored.contains('|') {
        return vec![format!(
            "`{path}` matches nothing, because every path begins with `/`: write `~^/{anchored}`"
        )];
    }
    if has_regex(path) {
        return Vec::from_iter(check_item(path));
    }
    let mut warnings = Vec::new();
    if let Some(detail) = check_item(path) {
        warnings.push(detail);
    } else if [" /", " -/", ",/", ";/"].iter().any(|s| path.contains(s)) {
        warnings.push(format!(
            "`{path}` is one path: use a separate list item for each path; {INDENT_HINT}"
        ));
    } else if path.ends_with([' ', ',']) {
        warnings.push(format!(
            "the last character of `{path}` is part of the path: remove it"
        ));
    } else if path.contains('\\') {
        warnings.push(format!(
            "`\\` in `{path}` is matched literally: did you mean `/`?"
        ));
    }
    for segment in path.split('/') {
        if let Some(name) = foreign_parameter(segment) {
            warnings.push(format!(
                "`{segment}` in a path is matched literally: did you mean `{{{name}}}`?"
            ));
        }
    }
    warnings
}

fn check_slashes(path: &str) -> Option<String> {
    if !path.contains("//") || has_regex(path) {
        return None;
    }
    Some(format!(
        "repeated slashes count as one: write `{path}` without them"
    ))
}

/// The name of a parameter in the syntax of other routers, such as `:id`, `:id.json`, `<int:id>` or
/// `[...slug]`.
fn foreign_parameter(segment: &str) -> Option<&str> {
    let name = match segment.split_at_checked(1)? {
        (":", rest) => rest.split(['.', '-', '(', '+']).next()?,
        ("<", rest) => rest.split_once('>')?.0.rsplit(':').next()?,
        ("[", rest) => rest.strip_suffix(']')?.trim_matches(['[', ']', '.']),
        _ => return None,
    };
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_name.then_some(name)
}

/// Checks the top-level lists in each plugin's configuration. Nested lists may be arbitrary data,
/// such as a response body.
fn check_plugins(plugins: &[PluginUse], warnings: &mut Vec<String>) {
    for usage in plugins {
        let fields = usage.config.as_object().into_iter().flatten();
        let lists = fields.filter(|(name, _)| *name != "body");
        for (field, list) in lists {
            let items = list.as_array().into_iter().flatten().enumerate();
            // The items may be secret keys, so they are not shown.
            let name = |at: usize| format!("plugin `{}`: item {} of `{field}`", usage.name, at + 1);
            warnings.extend(items.filter_map(|(at, item)| {
                Some(format!("{} {}", name(at), item_problem(item.as_str()?)?))
            }));
        }
    }
}

fn check_item(text: &str) -> Option<String> {
    Some(format!(
        "`{}` {}",
        text.replace(is_invisible, ""),
        item_problem(text)?
    ))
}

/// Detects invisible characters in a list item, and items that YAML merged because one was indented
/// too far.
pub(super) fn item_problem(text: &str) -> Option<String> {
    let is_prose = text.split(" - ").any(|part| part.trim().contains(' '));
    if text.contains(" - ") && !is_prose {
        return Some(format!("is one item, not several: {INDENT_HINT}"));
    }
    let code_point = u32::from(text.chars().find(|c| is_invisible(*c))?);
    Some(format!(
        "contains the invisible character U+{code_point:04X}: type it again"
    ))
}

/// Matches invisible characters that are often pasted from web pages and chat messages.
fn is_invisible(c: char) -> bool {
    matches!(
        c,
        '\t' | '\n' | '\r' | '\u{a0}' | '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}'
    )
}
