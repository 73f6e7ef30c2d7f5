//! Prints the result of `dgate explain` as a tree, in the order in which the gateway handles a
//! request.

use super::super::output::{Colors, sanitize};
use dgate_api::explanation::{
    ExplainedEndpoint, ExplainedHooks, ExplainedRoute, ExplainedService, Explanation,
};

/// A line of the tree, with its children.
struct Node {
    label: &'static str,
    text: String,
    children: Vec<Node>,
}

fn node(label: &'static str, text: impl Into<String>) -> Node {
    Node {
        label,
        text: text.into(),
        children: Vec::new(),
    }
}

impl Node {
    fn with_children(mut self, children: impl IntoIterator<Item = Node>) -> Self {
        self.children.extend(children);
        self
    }
}

pub(super) fn text(report: &Explanation) -> String {
    let request = &report.request;
    let colors = Colors::for_stdout();
    let query = request.query.as_ref().map(|query| format!("?{query}"));
    let method = &request.method;
    let scheme = &request.scheme;
    let host = &request.host;
    let path = &request.path;
    let line = format!(
        "{method} {scheme}://{host}{path}{}",
        query.unwrap_or_default()
    );
    let mut out = colors.bold(&sanitize(&line)) + "\n";
    render_nodes(&top_level_nodes(report), "", colors, &mut out);
    let status = report.response.as_ref().map(|r| format!("{}: ", r.status));
    let summary = status.unwrap_or_default() + &report.summary;
    out += &format!("\n{}\n", colors.bold(&sanitize(&summary)));
    for note in &report.notes {
        out += &format!("note: {}\n", sanitize(note));
    }
    out
}

fn render_nodes(nodes: &[Node], indent: &str, colors: Colors, out: &mut String) {
    for (at, node) in nodes.iter().enumerate() {
        let (branch, below) = if at + 1 == nodes.len() {
            ("└─", "   ")
        } else {
            ("├─", "│  ")
        };
        let label = (!node.label.is_empty()).then(|| colors.bold(node.label) + " ");
        let line = format!(
            "{indent}{branch} {}{}",
            label.unwrap_or_default(),
            sanitize(&node.text)
        );
        *out += line.trim_end();
        out.push('\n');
        render_nodes(&node.children, &format!("{indent}{below}"), colors, out);
    }
}

fn top_level_nodes(report: &Explanation) -> Vec<Node> {
    let request = &report.request;
    let client = request.client_ip.as_deref().unwrap_or("unknown");
    let proxy = if request.trusted_proxy {
        ", through a trusted proxy"
    } else {
        ""
    };
    let mut nodes = vec![node("client", format!("{client}{proxy}"))];
    nodes.extend(
        request
            .normalized_path
            .iter()
            .map(|path| node("normalized path", path)),
    );
    nodes.extend(report.domain.iter().map(|domain| {
        let name = &domain.name;
        let pattern = &domain.pattern;
        let text = format!("{name}: {pattern}{}", priority_suffix(domain.priority));
        node("domain", text).with_children(source_node(&domain.source))
    }));
    nodes.extend(report.namespace.iter().map(|name| {
        let reason = if report.domain.is_none() {
            ", because no domain matches"
        } else {
            ""
        };
        node("namespace", format!("{name}{reason}"))
    }));
    nodes.extend(report.rollout.iter().map(|rollout| {
        let id = rollout.id;
        let version = &rollout.version;
        let detail = &rollout.detail;
        node("rollout", format!("{id}, {version} version: {detail}"))
    }));
    nodes.extend(report.route.iter().map(route_node));
    let others = report.other_routes.iter().map(|other| {
        let is_same_namespace = report.namespace.as_ref() == Some(&other.namespace);
        let namespace = if is_same_namespace {
            String::new()
        } else {
            format!("{}/", other.namespace)
        };
        node(
            "",
            format!(
                "{namespace}{} ({}): {}",
                other.name, other.path, other.detail
            ),
        )
        .with_children(source_node(&other.source))
    });
    let lists = [
        node("other routes", "")
            .with_children(others)
            .with_children(omitted_node(report.other_routes_omitted)),
        node("plugins", "").with_children(report.plugins.iter().map(hooks_node)),
        node("skipped plugins", "").with_children(report.skipped_plugins.iter().map(|plugin| {
            node(
                "",
                format!("{} ({}): {}", plugin.name, plugin.origin, plugin.reason),
            )
        })),
        node("modules", "").with_children(report.modules.iter().map(hooks_node)),
    ];
    nodes.extend(lists.into_iter().filter(|list| !list.children.is_empty()));
    nodes.extend(
        report
            .max_body
            .iter()
            .map(|limit| node("body limit", limit)),
    );
    nodes.extend(report.service.iter().map(service_node));
    nodes.extend(report.response.iter().map(|response| {
        let code = response.code.as_deref().unwrap_or_default();
        let headers = response.headers.iter();
        node("response", format!("{} {code}", response.status))
            .with_children(headers.map(|(name, value)| node("", format!("{name}: {value}"))))
            .with_children(response.cause.iter().map(|cause| node("cause", cause)))
            .with_children(response.reason.iter().map(|reason| node("reason", reason)))
    }));
    nodes
}

fn priority_suffix(priority: i32) -> String {
    match priority {
        0 => String::new(),
        _ => format!(", priority {priority}"),
    }
}

fn source_node(source: &Option<String>) -> Option<Node> {
    source.as_ref().map(|object| node("from", object))
}

fn omitted_node(omitted: usize) -> Option<Node> {
    (omitted > 0).then(|| node("", format!("and {omitted} more")))
}

fn route_node(route: &ExplainedRoute) -> Node {
    let methods = if route.methods.is_empty() {
        String::new()
    } else {
        route.methods.join(", ") + " "
    };
    let host = route.host.as_ref().map(|host| format!(" on {host}"));
    let name = &route.name;
    let path = &route.path;
    let host = host.unwrap_or_default();
    let port = route.port.map(|port| format!(", port {port}"));
    let port = port.unwrap_or_default();
    let client = route
        .client
        .as_ref()
        .map(|client| format!(", for {client}"));
    let client = client.unwrap_or_default();
    let params = route.params.iter();
    node(
        "route",
        format!(
            "{name}: {methods}{path}{host}{port}{client}{}",
            priority_suffix(route.priority)
        ),
    )
    .with_children(source_node(&route.source))
    .with_children(route.access.iter().map(|access| node("access", access)))
    .with_children(params.map(|(name, value)| node("", format!("{name} = {value}"))))
}

/// Describes a plugin or module: its hooks, and why it was reordered, if it was.
fn hooks_node(hooks: &ExplainedHooks) -> Node {
    let line = format!(
        "{} ({}): {}",
        hooks.name,
        hooks.origin,
        hooks.hooks.join(", ")
    );
    let moved = hooks.moved.iter().map(|text| node("", text));
    node("", line.trim_end_matches([':', ' '])).with_children(moved)
}

fn service_node(service: &ExplainedService) -> Node {
    let mut details = vec![service.load_balancer.clone()];
    details.extend(
        service
            .sticky
            .iter()
            .map(|name| format!("sticky cookie {name}")),
    );
    details.extend(
        service
            .slow_start
            .iter()
            .map(|time| format!("slow start {time}")),
    );
    details.extend(
        service
            .breaker
            .iter()
            .map(|state| format!("circuit {state}")),
    );
    details.extend(
        service
            .fallback
            .iter()
            .map(|name| format!("fallback {name}")),
    );
    let limits = &service.timeouts;
    let retries = &service.retries;
    let timeouts = format!(
        "connect {}, request {}, attempt {}, idle {}",
        limits.connect, limits.request, limits.attempt, limits.idle
    );
    let retries = format!("{}: {}", retries.attempts, retries.detail);
    node(
        "service",
        format!("{}: {}", service.name, details.join(", ")),
    )
    .with_children(source_node(&service.source))
    .with_children(service.endpoints.iter().map(endpoint_node))
    .with_children(omitted_node(service.endpoints_omitted))
    .with_children(
        service
            .active_check
            .iter()
            .map(|check| node("check", check.clone())),
    )
    .with_children([node("timeouts", timeouts), node("retries", retries)])
}

fn endpoint_node(endpoint: &ExplainedEndpoint) -> Node {
    let mut details = vec![endpoint.url.clone()];
    details.extend(endpoint.backup.map(|_| "backup".to_owned()));
    details.extend(endpoint.priority.map(|number| format!("priority {number}")));
    details.extend((endpoint.weight != 1).then(|| format!("weight {}", endpoint.weight)));
    details.extend(
        endpoint
            .slow_start_percent
            .map(|share| format!("slow start at {share}%")),
    );
    details.extend(endpoint.health.clone());
    details.extend(
        endpoint
            .breaker
            .iter()
            .map(|state| format!("circuit {state}")),
    );
    let upstream_request = endpoint.upstream_url.iter().map(|url| {
        let host = endpoint.host.as_ref();
        let host = host.filter(|host| url.split('/').nth(2) != Some(host.as_str()));
        let host = host.map(|host| format!(" with Host {host}"));
        node("gets", format!("{url}{}", host.unwrap_or_default()))
    });
    let reason = endpoint
        .reason
        .iter()
        .map(|text| node("reason", text.clone()));
    node("endpoint", details.join(", "))
        .with_children(reason)
        .with_children(upstream_request)
}
