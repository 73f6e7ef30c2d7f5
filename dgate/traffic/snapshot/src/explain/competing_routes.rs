//! Explains route selection: reports the chosen route, and why other matching or nearly matching
//! routes were not chosen.

use super::super::router::{Audience, Candidate, Pattern, port_list};
use super::super::table::Table;
use super::super::{CompiledRoute, Snapshot};
use super::{similar, source_from_tags};
use dgate_api::explanation::{ExplainedRoute, Explanation, OtherRoute, Reason};
use dgate_core::Request;
use dgate_core::exchange::Client;
use dgate_model::resource::Spec;
use dgate_pattern::matcher::Matchers;
use http::{Method, header};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// Maximum number of listed routes.
const MAX_ROUTES: usize = 20;
/// Maximum number of routes per reason, so that one common reason does not crowd out the others.
const MAX_PER_REASON: usize = 5;
/// Maximum number of hosts listed in a message.
const MAX_HOSTS: usize = 3;
/// The catch-all path pattern.
const ALL_PATHS: &str = "/**";

type RouteCandidate<'a> = Candidate<'a, Arc<CompiledRoute>>;
type Mismatch = (Reason, String);

/// The routes that compete for a request.
pub(super) struct CompetingRoutes<'a> {
    /// The routing table of the host's namespace.
    table: Option<&'a Table>,
    host: &'a str,
    client: &'a Client,
    req: &'a Request,
    /// The normalized path.
    path: &'a str,
    /// The method used for routing. For a CORS preflight, this is the announced method.
    method: Method,
    is_preflight: bool,
    winner: Option<RouteCandidate<'a>>,
    /// The routes that were not chosen, each with its number of mismatches.
    losers: Vec<(usize, OtherRoute)>,
    /// The entries whose only mismatch is the host. There can be thousands, so only those in the
    /// report get a description.
    for_other_hosts: Vec<RouteCandidate<'a>>,
}

impl<'a> CompetingRoutes<'a> {
    pub(super) fn new(
        table: Option<&'a Table>,
        host: &'a str,
        client: &'a Client,
        req: &'a Request,
        path: &'a str,
    ) -> Self {
        let found = table.and_then(|table| find_winner(table, host, client, req, path));
        let is_preflight = found
            .as_ref()
            .is_some_and(|(_, is_preflight)| *is_preflight);
        // A preflight names the method of the request that follows it.
        let announced = req.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD);
        let announced = announced.and_then(|value| Method::from_bytes(value.as_bytes()).ok());
        let method = match announced {
            Some(announced) if is_preflight => announced,
            _ => req.method().clone(),
        };
        Self {
            table,
            host,
            client,
            req,
            path,
            method,
            is_preflight,
            winner: found.map(|(winner, _)| winner),
            losers: Vec::new(),
            for_other_hosts: Vec::new(),
        }
    }

    /// Adds the routes of the request's namespace.
    pub(super) fn add_namespace_routes(&mut self) {
        let Some(table) = self.table else { return };
        for entry in table.router.candidates(self.host, self.path, true) {
            let mut mismatches = self.mismatches(&entry);
            if matches!(entry.host, Some((_, false))) {
                if mismatches.is_empty() && !self.is_unrelated(&entry) {
                    self.for_other_hosts.push(entry);
                }
                continue;
            }
            if mismatches.is_empty()
                && let Some(winner) = &self.winner
            {
                mismatches.push(explain_lower_precedence(&entry, winner));
            }
            self.add(&entry, mismatches);
        }
        let other = similar::toggle_trailing_slash(self.path);
        let preposition = if other.ends_with('/') {
            "with"
        } else {
            "without"
        };
        let detail = format!("it matches `{other}`, {preposition} the trailing slash");
        self.add_for_path(table, &other, (Reason::TrailingSlash, detail));
        // A request that matched a specific route is unlikely to contain a typo.
        let has_no_specific_route = self.winner.as_ref().is_none_or(|w| w.path == ALL_PATHS);
        for suggestion in similar::suggestions(self.path, table.router.paths(self.host)) {
            let path = suggestion.path;
            let mismatch = match suggestion.distance {
                0 => (
                    Reason::Case,
                    format!("it matches `{path}`, and paths are case-sensitive"),
                ),
                _ if has_no_specific_route => (
                    Reason::Path,
                    format!("it matches the similar path `{path}`"),
                ),
                _ => continue,
            };
            self.add_for_path(table, &path, mismatch);
        }
        if has_no_specific_route {
            self.add_intended_prefixes(table);
        }
    }

    /// Adds routes that match a parent of the request path, because users of other proxies may
    /// expect a prefix match.
    fn add_intended_prefixes(&mut self, table: &Table) {
        let matching_routes = table.router.candidates(self.host, self.path, false);
        let matching_routes: HashSet<_> = matching_routes
            .iter()
            .map(|entry| &entry.value.info.name)
            .collect();
        for parent in similar::parents(self.path) {
            // If a catch-all route exists, a route for `/` is an intentional exact match.
            if parent == "/" && self.winner.is_some() {
                continue;
            }
            for entry in table.router.candidates(self.host, parent, false) {
                if matching_routes.contains(&entry.value.info.name) || entry.path.starts_with('~') {
                    continue;
                }
                let prefix = entry.path.trim_end_matches(['/', '*']);
                let detail = format!(
                    "it matches `{parent}`, but not the paths below it: write `{prefix}/**` for a prefix"
                );
                let mismatches = [vec![(Reason::Path, detail)], self.mismatches(&entry)].concat();
                self.add(&entry, mismatches);
            }
        }
    }

    /// Adds the routes that match `path` but not the request's actual path.
    fn add_for_path(&mut self, table: &Table, path: &str, mismatch: Mismatch) {
        let matching_routes = table.router.candidates(self.host, self.path, false);
        let matching_routes: HashSet<_> = matching_routes
            .iter()
            .map(|entry| &entry.value.info.name)
            .collect();
        for entry in table.router.candidates(self.host, path, false) {
            if !matching_routes.contains(&entry.value.info.name) {
                let mismatches = [vec![mismatch.clone()], self.mismatches(&entry)].concat();
                self.add(&entry, mismatches);
            }
        }
    }

    /// Adds the routes that would match if the host belonged to their namespace.
    pub(super) fn add_namespaces(&mut self, snapshot: &Snapshot) {
        let mut patterns = HashMap::new();
        for domain in snapshot.domains.matches.values() {
            patterns.entry(&domain.namespace).or_insert(&domain.pattern);
        }
        let current_namespace = self.table.map(|table| &table.namespace);
        for table in snapshot
            .artifacts
            .tables()
            .filter(|t| Some(&t.namespace) != current_namespace)
        {
            let namespace = &table.namespace;
            for entry in table.router.candidates(self.host, self.path, false) {
                if self.is_unrelated(&entry) || !self.mismatches(&entry).is_empty() {
                    continue;
                }
                let domain_clause = match patterns.get(namespace) {
                    _ if &**namespace == "default" => {
                        "serves hosts that match no domain".to_owned()
                    }
                    Some(pattern) => format!("has a domain for `{pattern}`"),
                    None => "has no domain".to_owned(),
                };
                let detail =
                    format!("it matches, but is in namespace `{namespace}`, which {domain_clause}");
                self.add(&entry, vec![(Reason::Namespace, detail)]);
            }
        }
    }

    /// Adds the route that wins in the other version of a rollout.
    pub(super) fn add_version(&mut self, other: &Table, name: &str) {
        if let Some((entry, _)) = find_winner(other, self.host, self.client, self.req, self.path) {
            let detail = format!("it gets this request in {name}");
            self.add(&entry, vec![(Reason::Rollout, detail)]);
        }
    }

    /// Adds the chosen route and the closest alternatives to the report.
    pub(super) fn report(mut self, report: &mut Explanation) {
        let Client {
            listener_port, ip, ..
        } = *self.client;
        report.route = self.winner.as_ref().map(|winner| ExplainedRoute {
            name: winner.value.info.name.to_string(),
            source: source_from_tags(&winner.value.info.tags),
            path: winner.path.to_owned(),
            host: winner.host.map(|(pattern, _)| pattern.to_owned()),
            port: winner
                .conditions
                .audience
                .has_ports()
                .then_some(listener_port),
            client: ip.and_then(|ip| winner.conditions.audience.network_of(ip).cloned()),
            methods: winner.methods.names(),
            priority: winner.priority,
            access: None,
            custom_check: false,
            params: BTreeMap::new(),
        });
        let is_head = |w: &RouteCandidate<'_>| {
            self.method == Method::HEAD && !w.methods.contains(&Method::HEAD)
        };
        if self.winner.as_ref().is_some_and(is_head) {
            let note = "the route accepts HEAD, because it lists GET";
            report.notes.push(note.to_owned());
        }
        let omitted_for_other_hosts = self.add_closest_for_other_hosts();
        self.losers
            .sort_by_key(|(mismatches, route)| (*mismatches, route.reason));
        let mut seen = HashSet::new();
        self.losers
            .retain(|(_, route)| seen.insert((route.namespace.clone(), route.name.clone())));
        self.losers.sort_by_cached_key(|(mismatches, route)| {
            let names = (route.namespace.clone(), route.name.clone());
            (*mismatches, route.reason, Reverse(route.path.len()), names)
        });
        let all = self.losers.len() + omitted_for_other_hosts;
        let mut count_by_reason = BTreeMap::new();
        let is_within_limit = |route: &OtherRoute| {
            let count: &mut usize = count_by_reason.entry(route.reason).or_default();
            *count += 1;
            *count <= MAX_PER_REASON
        };
        let routes = self.losers.into_iter().map(|(_, route)| route);
        report.other_routes = routes.filter(is_within_limit).take(MAX_ROUTES).collect();
        report.other_routes_omitted = all - report.other_routes.len();
    }

    /// Adds the closest routes that appear only in `for_other_hosts`, and returns the number of the
    /// remaining ones.
    fn add_closest_for_other_hosts(&mut self) -> usize {
        let mut entries = std::mem::take(&mut self.for_other_hosts);
        let mut seen = HashSet::with_capacity(entries.len());
        for (_, route) in &self.losers {
            seen.insert((route.namespace.as_str(), route.name.as_str()));
        }
        if let Some(winner) = &self.winner {
            seen.insert(qualified_name(winner.value));
        }
        entries.retain(|entry| seen.insert(qualified_name(entry.value)));
        let omitted = entries.len().saturating_sub(MAX_PER_REASON);
        if omitted > 0 {
            entries.select_nth_unstable_by_key(MAX_PER_REASON, |entry| {
                (Reverse(entry.path.len()), qualified_name(entry.value))
            });
        }
        for entry in entries.iter().take(MAX_PER_REASON) {
            let (pattern, _) = entry.host.unwrap_or_default();
            let detail = format!("it is only for {}", format_hosts(entry.value, pattern));
            self.add(entry, vec![(Reason::Host, detail)]);
        }
        omitted
    }

    fn add(&mut self, entry: &RouteCandidate<'_>, mismatches: Vec<Mismatch>) {
        let info = &entry.value.info;
        let is_winner = self.winner.as_ref().is_some_and(|winner| {
            winner.value.info.name == info.name && winner.value.info.namespace == info.namespace
        });
        if is_winner {
            return;
        }
        let Some((reason, _)) = mismatches.first() else {
            return;
        };
        let details: Vec<&str> = mismatches.iter().map(|(_, detail)| &**detail).collect();
        let route = OtherRoute {
            namespace: info.namespace.to_string(),
            name: info.name.to_string(),
            source: source_from_tags(&info.tags),
            path: entry.path.to_owned(),
            reason: *reason,
            detail: details.join("; "),
        };
        self.losers.push((mismatches.len(), route));
    }

    /// Returns whether an entry for another host or namespace is just a catch-all, which is
    /// irrelevant once a route has matched.
    fn is_unrelated(&self, entry: &RouteCandidate<'_>) -> bool {
        self.winner.is_some() && entry.path == ALL_PATHS
    }

    /// The conditions of a route that the request does not meet, besides the host and the path.
    fn mismatches(&self, entry: &RouteCandidate<'_>) -> Vec<Mismatch> {
        let mut mismatches = Vec::new();
        if !entry.methods.accepts(&self.method) {
            let detail = format!("it accepts only {}", entry.methods.allow_header());
            mismatches.push((Reason::Method, detail));
        }
        mismatches.extend(self.audience_mismatches(&entry.conditions.audience));
        if !entry
            .conditions
            .accepts_query_string(self.req.uri().query())
        {
            let detail = "the query does not match its `query_string`";
            mismatches.push((Reason::Query, detail.to_owned()));
        }
        let matchers = &entry.conditions.matchers;
        if self.meets(matchers) {
            return mismatches;
        }
        // The expected values are not shown, because a condition may be a shared secret.
        for condition in &matchers.headers {
            let mut single_condition = Matchers::default();
            single_condition.headers.push(condition.clone());
            let name = &condition.0;
            if self.meets(&single_condition) {
                continue;
            }
            let detail = if self.req.headers().contains_key(name) {
                format!("it requires a different value for the header `{name}`")
            } else {
                format!("it needs the header `{name}`")
            };
            mismatches.push((Reason::Header, detail));
        }
        for condition in &matchers.query {
            let mut single_condition = Matchers::default();
            single_condition.query.push(condition.clone());
            let name = &condition.0;
            if self.meets(&single_condition) {
                continue;
            }
            let detail = if self.has_parameter(name) {
                format!("it requires a different value for the query parameter `{name}`")
            } else {
                format!("it needs the query parameter `{name}`")
            };
            mismatches.push((Reason::Query, detail));
        }
        mismatches
    }

    fn audience_mismatches(&self, audience: &Audience) -> Vec<Mismatch> {
        let mut mismatches = Vec::new();
        let port = self.client.listener_port;
        if !audience.includes_port(port) {
            let ports = port_list(audience.ports());
            let detail = format!("it is only for {ports}, and the URL has port {port}");
            mismatches.push((Reason::Port, detail));
        }
        if !audience.includes_address(self.client.ip) {
            let detail = match self.client.ip {
                Some(ip) => format!("its `clients` do not include {ip}"),
                None => "it has `clients`, and the client's address is unknown".to_owned(),
            };
            mismatches.push((Reason::Client, detail));
        }
        mismatches
    }

    fn meets(&self, matchers: &Matchers) -> bool {
        let headers = self.req.headers();
        let query = self.req.uri().query();
        if self.is_preflight {
            matchers.may_match(headers, query, true)
        } else {
            matchers.matches(headers, query)
        }
    }

    fn has_parameter(&self, name: &str) -> bool {
        let query = self.req.uri().query().unwrap_or_default();
        dgate_core::query::parameters(query).any(|parameter| parameter.name() == name)
    }
}

/// The entry that the router chooses, and whether it does so for a preflight.
fn find_winner<'t>(
    table: &'t Table,
    host: &str,
    client: &Client,
    req: &Request,
    path: &str,
) -> Option<(RouteCandidate<'t>, bool)> {
    let lookup = table.lookup(None, client, req, path);
    let preflight = table.preflight(&lookup);
    let is_preflight = preflight.is_some();
    let found = preflight.or_else(|| table.find(&lookup, path).ok())?;
    let mut entries = table.router.candidates(host, path, false).into_iter();
    let entry = entries.find(|entry| std::ptr::eq(entry.value, found.value()))?;
    Some((entry, is_preflight))
}

/// Returns a route's namespace and name.
fn qualified_name(route: &CompiledRoute) -> (&str, &str) {
    (&route.info.namespace, &route.info.name)
}

/// Formats a route's first few hosts. For a route defined in code, only `pattern` is available.
fn format_hosts(route: &CompiledRoute, pattern: &str) -> String {
    let declared = route
        .resources
        .as_ref()
        .map(|resources| &resources.route.spec);
    let Some(Spec::Route(declared)) = declared else {
        return format!("`{pattern}`");
    };
    let first = declared.hosts.iter().take(MAX_HOSTS);
    let list: Vec<_> = first.map(|host| format!("`{host}`")).collect();
    match declared.hosts.len() - list.len() {
        0 => list.join(", "),
        more => format!("{} and {more} more", list.join(", ")),
    }
}

/// Explains why a matching route has lower precedence than the winner. The criteria follow the
/// router's order.
fn explain_lower_precedence(loser: &RouteCandidate<'_>, winner: &RouteCandidate<'_>) -> Mismatch {
    let name = &winner.value.info.name;
    let path = winner.path;
    if loser.priority < winner.priority {
        let detail = if winner.value.resources.is_none() && winner.priority == i32::MAX {
            "it matches too, but plugin endpoints take precedence over all routes".to_owned()
        } else {
            format!(
                "it matches too, but has priority {}, and route `{name}` has {}",
                loser.priority, winner.priority
            )
        };
        return (Reason::Priority, detail);
    }
    let is_regex = |entry: &RouteCandidate<'_>| entry.path.starts_with('~');
    let cause = match (winner.host, loser.host) {
        (Some((host, _)), None) => {
            format!("routes for the host `{host}` come before those without hosts")
        }
        (Some((host, _)), Some((loser_host, _))) if host != loser_host => {
            format!("the host `{host}` comes before `{loser_host}`")
        }
        _ if is_regex(winner) && !is_regex(loser) => {
            "a regular expression comes before paths with parameters or wildcards".to_owned()
        }
        _ if is_regex(winner) && path.len() > loser.path.len() => {
            "the longer regular expression comes first".to_owned()
        }
        _ if loser.is_slash_variant && !winner.is_slash_variant => {
            format!("only through `trailing_slash`, and route `{name}` has the path `{path}`")
        }
        _ if !is_regex(winner) && !is_same_path(path, loser.path) => {
            format!("`{path}` is more specific")
        }
        _ if winner.conditions.count() > loser.conditions.count() => {
            format!(
                "route `{name}` has more conditions in `headers`, `query`, `ports` and `clients`"
            )
        }
        _ if loser.methods.is_all() && !winner.methods.is_all() => {
            format!("route `{name}` lists its methods explicitly")
        }
        _ if winner.methods.has_separate_head() && !loser.methods.has_separate_head() => {
            format!("route `{name}` lists HEAD")
        }
        _ if path.contains("{*") && loser.path.ends_with("**") => {
            format!("`{path}` is more specific")
        }
        _ => format!("route `{name}` has the same rank and comes first by its name"),
    };
    (Reason::Precedence, format!("it matches too, but {cause}"))
}

/// Returns whether two patterns differ only in parameter names or in the kind of catch-all.
fn is_same_path(pattern: &str, other: &str) -> bool {
    let both = Pattern::parse(pattern).ok().zip(Pattern::parse(other).ok());
    both.is_some_and(|(a, b)| {
        a.segments == b.segments && a.rest.is_some() == b.rest.is_some() && a.regex == b.regex
    })
}
