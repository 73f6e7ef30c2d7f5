//! `traffic-split`: divides the requests of a route between services by weight.
//!
//! ```
//! use dgate_core::{Body, Exchange, HookLayer, Pipeline, Plugin, Request, Setup};
//! use dgate_plugin_traffic_split::TrafficSplit;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let config = serde_json::from_str(r#"{"rules": [{"backends": [{"service": "new"}]}]}"#)?;
//! let setup = Setup::default().with_service("new", Pipeline::handler(|_: Exchange| async { [("x-version", "2")] }));
//! let stack = Pipeline::handler(|_: Exchange| async { "hello" }).layer(HookLayer::plugin(TrafficSplit::new(config, &setup)?));
//! assert_eq!(stack.answer(Request::new(Body::empty())).await?.headers()["x-version"], "2");
//! # Ok(()) }
//! ```

mod config;
mod headers;
mod sticky;

pub use config::{Backend, Conditions, HeaderChanges, Rule, Sticky, TrafficSplitConfig};

use dgate_core::matcher::{MatcherIndex, Matchers, condition_warnings};
use dgate_core::metrics::Counter;
use dgate_core::plugin::{Behavior, CacheRole, Fact, ServiceRef};
use dgate_core::reply::is_relayed_error;
use dgate_core::transform::HeaderOperations;
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Guard, Next, Plugin, Request, Response,
    Setup, plugin,
};
use http::StatusCode;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use sticky::ClientHasher;

/// The `traffic-split` plugin, which distributes a route's requests between services by weight.
pub struct TrafficSplit {
    rules: Vec<ParsedRule>,
    index: Option<MatcherIndex>,
    sticky: Option<ClientHasher>,
}

/// A parsed rule.
struct ParsedRule {
    conditions: Matchers,
    /// Each backend with its cumulative weight.
    backends: Vec<(u64, Arc<ParsedBackend>)>,
    total: u64,
}

struct ParsedBackend {
    /// The position of the backend's rule.
    rule: usize,
    destination: Destination,
    requests: Counter,
    request_headers: Option<HeaderOperations>,
    response_headers: Option<HeaderOperations>,
}

enum Destination {
    Service(ServiceRef),
    /// An error with this status.
    Status(StatusCode),
}

impl Destination {
    fn parse(backend: &Backend, pointer: &str, setup: &Setup) -> Result<Self, FieldError> {
        if backend.service.is_empty() == backend.status.is_none() {
            return Err(FieldError::new(
                pointer,
                "expected either `service` or `status`",
            ));
        }
        let Some(status) = backend.status else {
            let service = setup.service(format!("{pointer}/service"), &backend.service);
            return Ok(Self::Service(service));
        };
        match StatusCode::from_u16(status) {
            Ok(status) if status.is_client_error() || status.is_server_error() => {
                Ok(Self::Status(status))
            }
            _ => Err(FieldError::new(
                format!("{pointer}/status"),
                "expected a status from 400 to 599",
            )),
        }
    }
}

/// The backend selected for a request. A more specific plugin instance overrides it.
#[derive(Clone)]
struct Choice(Arc<ParsedBackend>);

impl ParsedRule {
    fn parse(
        rule: &Rule,
        position: usize,
        pointer: &str,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        let conditions = Matchers::parse(&rule.conditions.headers, &rule.conditions.query)
            .map_err(|errors| {
                let texts: Vec<_> = errors.iter().map(ToString::to_string).collect();
                FieldError::new(format!("{pointer}/match"), texts.join("; "))
            })?;
        let headers = rule.conditions.headers.keys().map(Fact::header);
        let parameters = rule.conditions.query.keys().map(Fact::query);
        for fact in headers.chain(parameters) {
            setup.reads(format!("{pointer}/match"), fact);
        }
        for detail in condition_warnings(&rule.conditions.headers, &rule.conditions.query) {
            setup.warn(format!("{pointer}/match"), detail);
        }
        let mut backends = Vec::new();
        let mut total = 0;
        for (index, backend) in rule.backends.iter().enumerate() {
            let labels = [
                ("namespace", &*setup.namespace),
                ("place", &setup.place),
                ("service", &backend.service),
            ];
            let pointer = format!("{pointer}/backends/{index}");
            let parsed_backend = ParsedBackend {
                rule: position,
                request_headers: headers::parse(
                    backend.request_headers.as_ref(),
                    &format!("{pointer}/request_headers"),
                    setup,
                )?,
                response_headers: headers::parse(
                    backend.response_headers.as_ref(),
                    &format!("{pointer}/response_headers"),
                    setup,
                )?,
                destination: Destination::parse(backend, &pointer, setup)?,
                requests: setup.counter("dgate_split_requests_total", &labels),
            };
            total += u64::from(backend.weight);
            backends.push((total, Arc::new(parsed_backend)));
        }
        if total == 0 {
            return Err(FieldError::new(
                format!("{pointer}/backends"),
                "expected a backend with a weight above 0",
            ));
        }
        Ok(Self {
            conditions,
            backends,
            total,
        })
    }

    /// Whether this rule matches every request that another one does.
    fn covers(&self, other: &Self) -> bool {
        let Matchers { headers, query } = &other.conditions;
        self.conditions
            .headers
            .iter()
            .all(|condition| headers.contains(condition))
            && self
                .conditions
                .query
                .iter()
                .all(|condition| query.contains(condition))
    }

    /// Maps a hash to a backend. When weights change, only hashes near the range boundaries are
    /// reassigned.
    fn backend_at(&self, hash: u64) -> Option<&Arc<ParsedBackend>> {
        let weight = ((u128::from(hash) * u128::from(self.total)) >> 64) as u64;
        let (_, backend) = self.backends.iter().find(|(end, _)| weight < *end)?;
        Some(backend)
    }
}

impl TrafficSplit {
    fn first_matching_rule(&self, req: &Request) -> Option<&ParsedRule> {
        let query = req.uri().query();
        let matches = |rule: &&ParsedRule| rule.conditions.matches(req.headers(), query);
        let Some(index) = &self.index else {
            return self.rules.iter().find(matches);
        };
        index
            .candidates(req.headers(), query)
            .filter_map(|position| self.rules.get(position))
            .find(matches)
    }

    fn owns(&self, parsed_backend: &Arc<ParsedBackend>) -> bool {
        let rule = self.rules.get(parsed_backend.rule);
        let mut all = rule.into_iter().flat_map(|rule| &rule.backends);
        all.any(|(_, candidate)| Arc::ptr_eq(candidate, parsed_backend))
    }
}

#[plugin]
impl Plugin for TrafficSplit {
    const NAME: &'static str = "traffic-split";
    const CACHE_ROLE: CacheRole = CacheRole::ChoosesService;
    const NEVER_AUTHENTICATES: bool = true;
    type Config = TrafficSplitConfig;

    fn new(config: TrafficSplitConfig, setup: &Setup) -> Result<Self, BoxError> {
        let sticky = config
            .sticky
            .map(|sticky| ClientHasher::parse(&sticky.by))
            .transpose()?;
        if let Some(fact) = sticky.as_ref().and_then(ClientHasher::fact) {
            setup.reads_even_if_hidden("/sticky/by", fact);
        }
        setup.provides(Fact::Service);
        setup.declare("/rules", Behavior::ForwardsRequests);
        let mut rules: Vec<ParsedRule> = Vec::new();
        for (index, rule) in config.rules.iter().enumerate() {
            let pointer = format!("/rules/{index}");
            let rule = ParsedRule::parse(rule, index, &pointer, setup)?;
            if let Some(earlier) = rules.iter().position(|earlier| earlier.covers(&rule)) {
                let detail = format!(
                    "this rule never applies: move it above rule {}, which matches all its requests",
                    earlier + 1
                );
                setup.warn(&pointer, detail);
            }
            rules.push(rule);
        }
        let matches_all = |rule: &ParsedRule| {
            rule.conditions.headers.is_empty() && rule.conditions.query.is_empty()
        };
        if rules.iter().any(matches_all) {
            // The route's own service never receives a request.
            setup.overwrites(Fact::Service);
        }
        let index = MatcherIndex::new(rules.iter().map(|rule| &rule.conditions));
        Ok(Self {
            rules,
            index,
            sticky,
        })
    }

    /// Selects the backend before any handler runs, so that a cache sees the service regardless of
    /// plugin order.
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        let rule = self.first_matching_rule(req);
        let hash = || match &self.sticky {
            Some(hasher) => hasher.for_client(ctx, req),
            // A rollout's shadow request shares this ID, so it reaches the same service.
            None => BuildHasherDefault::<DefaultHasher>::default().hash_one(ctx.generated_id()),
        };
        if let Some(parsed_backend) = rule.and_then(|rule| rule.backend_at(hash())) {
            match &parsed_backend.destination {
                Destination::Service(service) => service.choose(ctx),
                Destination::Status(_) => ctx.choose_no_service(),
            }
            ctx.set_call_var(Choice(parsed_backend.clone()));
        }
        Ok(Guard::Passed)
    }

    async fn request_handler(
        &self,
        ctx: &Exchange,
        mut req: Request,
        mut next: Next,
    ) -> Flow<Response> {
        let choice = ctx.call_var::<Choice>().map(Arc::unwrap_or_clone);
        let Some(Choice(parsed_backend)) = choice.filter(|choice| self.owns(&choice.0)) else {
            ctx.trace_note(|| "no rule selected a backend");
            return Ok(next.run(req).await?);
        };
        if !ctx.is_shadow() {
            parsed_backend.requests.add(1);
        }
        let service = match &parsed_backend.destination {
            Destination::Service(service) => service,
            Destination::Status(status) => {
                let error = Error::new(ErrorKind::NoEndpoint)
                    .with_status(*status)
                    .with_cause("`traffic-split` selected a backend that returns a fixed `status`");
                return Err(error.into());
            }
        };
        let name = service.name();
        ctx.trace_note(|| format!("selected the service {name}"));
        // The current service's plugins have already run.
        if !service.is_current(ctx) {
            let missing = || {
                Error::new(ErrorKind::NoEndpoint).with_cause(format!("service `{name}` is unknown"))
            };
            next = next.with_service(service.for_route(ctx).ok_or_else(missing)?);
        }
        if let Some(changes) = &parsed_backend.request_headers {
            changes.apply(req.headers_mut());
        }
        let mut response = next.run(req).await?;
        if let Some(changes) = &parsed_backend.response_headers
            && !is_relayed_error(&response)
        {
            let is_not_modified = response.status() == StatusCode::NOT_MODIFIED;
            changes.apply_for(ctx, response.headers_mut(), is_not_modified);
        }
        Ok(response)
    }
}
