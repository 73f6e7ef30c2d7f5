//! Request statistics for one measurement period of a rollout (canary release). They compare the
//! current configuration (*live*) with the new one (the *candidate*) in total, per route and per
//! client. Clients are grouped by hash into a fixed number of buckets, called *slots*.
//!
//! Each use of a route, service, endpoint or module also has a row, with its own result instead of
//! the status that the client has received.

mod changes;
mod clients;
mod misses;

pub use changes::{ChangedResource, Proof, UseTotals};
pub use clients::{Client, ClientPoint};
pub use dgate_core::internal::exchange::{Use, UseKey, UseKind, UseResult};
pub use dgate_core::internal::metrics::{Fault, Latencies};
pub use misses::{MissCounts, MissSample};

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The total number of client slots above which only a sample is retained, with at least
/// [`MIN_RETAINED_SLOTS`] per route and version.
const MAX_SLOTS: usize = 20_000;
const MIN_RETAINED_SLOTS: usize = 16;

/// The maximum number of routes listed in an Admin API response.
const MAX_LISTED_ROUTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Live,
    Candidate,
}

/// Identifies a group of comparable requests by the route that they match in the candidate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct RouteKey {
    pub name: Arc<str>,
    /// Whether the live version has no comparable route.
    pub new: bool,
}

/// The statistics of both versions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RolloutStats {
    /// The live version's totals, without per-client data.
    pub live: Counts,
    pub candidate: Counts,
    /// The counts of each route, indexed by [`Version`].
    pub routes: BTreeMap<RouteKey, [Counts; 2]>,
    /// Recent cache misses for each route that uses a cache in the live version.
    pub live_misses: BTreeMap<RouteKey, MissSample>,
    /// The counts of each kind of use, without latencies. Redirects count as client errors.
    #[serde(with = "as_pairs")]
    pub uses: BTreeMap<UseKey, [Counts; 2]>,
    /// The results of the same uses since the rollout began.
    #[serde(with = "as_pairs")]
    pub use_totals: BTreeMap<UseKey, [UseTotals; 2]>,
    /// For each route, the number of requests that have used a changed resource or a cached
    /// response, indexed by [`Version`].
    pub exposed_requests: BTreeMap<Arc<str>, [u64; 2]>,
    /// What the rollout changes. Each node derives the list from its own snapshot.
    #[serde(skip)]
    pub changes: Arc<[ChangedResource]>,
    /// The number of slots retained per route and version, once sampling is in effect.
    slots: Option<usize>,
}

/// The statistics of one version.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// The number of requests that received response headers or were abandoned.
    pub requests: u64,
    /// The number of requests whose client disconnected before the response headers.
    abandoned: u64,
    errors: u64,
    client_errors: u64,
    /// The number of requests in which a module has exceeded a limit.
    module_limits: u64,
    /// The latencies of successful responses, plus the elapsed time of in-flight and abandoned
    /// requests.
    pub latency: Latencies,
    #[serde(skip_serializing_if = "MissCounts::is_empty")]
    pub misses: MissCounts,
    /// Per-client statistics, indexed by slot.
    pub clients: BTreeMap<u16, Client>,
    /// A recent request for each [`Fault`].
    examples: [Option<Example>; 3],
    /// The slowest request, with its latency in microseconds.
    pub slowest: Option<(u64, Example)>,
}

/// An example request that an operator can look up in the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Example {
    request: String,
    status: Status,
}

/// A request's response status. `Waiting` means that there is no response yet.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Waiting,
    Http(u16),
    Grpc(u16),
}

/// An observation about a request. One request can produce several events.
#[derive(Clone, Copy)]
pub struct Event<'a> {
    /// The request id.
    pub request: &'a str,
    pub status: Status,
    /// Whether this event adds the request to the request count.
    pub counts: bool,
    pub abandoned: bool,
    pub latency: Option<Duration>,
    pub fault: Option<Fault>,
    /// Whether a warm cache would have served the request, or `None` if the live route has no
    /// cache.
    pub is_miss: Option<bool>,
}

impl<'a> Event<'a> {
    /// Creates an event that does not yet affect any statistic.
    pub fn new(request: &'a str, status: Status) -> Self {
        Self {
            request,
            status,
            counts: false,
            abandoned: false,
            latency: None,
            fault: None,
            is_miss: None,
        }
    }

    fn example(&self) -> Example {
        Example {
            request: self.request.to_owned(),
            status: self.status,
        }
    }

    fn micros(&self) -> Option<u64> {
        Some(self.latency?.as_micros().try_into().unwrap_or(u64::MAX))
    }
}

impl Counts {
    /// Returns the number of requests that received response headers.
    pub fn answered(&self) -> u64 {
        self.requests.saturating_sub(self.abandoned)
    }

    pub fn count(&self, fault: Fault) -> u64 {
        match fault {
            Fault::Error => self.errors,
            Fault::ClientError => self.client_errors,
            Fault::ModuleLimit => self.module_limits,
        }
    }

    pub fn example(&self, fault: Fault) -> Option<&Example> {
        self.examples[fault as usize].as_ref()
    }

    fn record(&mut self, event: &Event<'_>) {
        self.requests += u64::from(event.counts);
        self.abandoned += u64::from(event.abandoned);
        match event.fault {
            Some(Fault::Error) => self.errors += 1,
            Some(Fault::ClientError) => self.client_errors += 1,
            Some(Fault::ModuleLimit) => self.module_limits += 1,
            None => {}
        }
        if let Some(latency) = event.latency {
            self.latency.record(latency);
            if let Some(is_miss) = event.is_miss {
                self.misses.record(is_miss);
            }
        }
    }

    fn record_client(&mut self, slot: u16, event: &Event<'_>) {
        let mut client = Client {
            requests: event.counts.into(),
            ..Client::default()
        };
        if let Some(fault) = event.fault {
            client.faults[fault as usize] = 1;
            self.examples[fault as usize].get_or_insert_with(|| event.example());
        }
        if let Some(micros) = event.micros() {
            client.timed = 1;
            client.micros = micros;
            client.longest = micros;
            if self.slowest.as_ref().is_none_or(|(max, _)| micros > *max) {
                self.slowest = Some((micros, event.example()));
            }
        }
        self.clients.entry(slot).or_default().add(&client);
    }

    /// Merges in the counts from a later period, another node or another route.
    pub fn add(&mut self, other: &Self) {
        self.add_totals(other);
        self.add_clients(other);
    }

    /// Adds failed requests that belong to no client.
    pub fn add_errors(&mut self, errors: u64) {
        self.requests += errors;
        self.errors += errors;
    }

    pub fn add_clients(&mut self, other: &Self) {
        for (slot, client) in &other.clients {
            self.clients.entry(*slot).or_default().add(client);
        }
    }

    pub fn add_totals(&mut self, other: &Self) {
        self.requests += other.requests;
        self.abandoned += other.abandoned;
        self.errors += other.errors;
        self.client_errors += other.client_errors;
        self.module_limits += other.module_limits;
        self.latency.add(&other.latency);
        self.misses.add(other.misses);
        for (current_example, newer_example) in self.examples.iter_mut().zip(&other.examples) {
            if newer_example.is_some() {
                current_example.clone_from(newer_example);
            }
        }
        let micros = |counts: &Self| counts.slowest.as_ref().map(|(micros, _)| *micros);
        if micros(other) > micros(self) {
            self.slowest.clone_from(&other.slowest);
        }
    }

    /// Returns the latencies recorded since an earlier snapshot of these counts.
    pub fn latencies_since(&self, earlier: &Self) -> Self {
        let clients = self.clients.iter().map(|(slot, client)| {
            let before = earlier.clients.get(slot).copied().unwrap_or_default();
            (*slot, client.latencies_since(&before))
        });
        Self {
            latency: self.latency.since(&earlier.latency),
            clients: clients.collect(),
            slowest: self.slowest.clone(),
            ..Self::default()
        }
    }

    /// Retains the lowest slots. Slots are assigned by hash, so the sample is unbiased and
    /// identical on all nodes.
    fn sample(&mut self, slots: usize) {
        while self.clients.len() > slots {
            self.clients.pop_last();
        }
    }

    fn to_json(&self) -> Json {
        json!({
            "requests": self.requests,
            "errors": self.errors,
            "client_errors": self.client_errors,
            "latency_p99_ms": self.latency.p99().map(|micros| micros / 1000.0),
            "module_limits": self.module_limits,
        })
    }
}

impl RolloutStats {
    /// Adds an event to the version's totals, and to the counts for its route and client slot.
    pub fn record(&mut self, route: &RouteKey, version: Version, slot: u16, event: &Event<'_>) {
        match version {
            Version::Live => self.live.record(event),
            Version::Candidate => self.candidate.record(event),
        }
        let counts = &mut self.routes.entry(route.clone()).or_default()[version as usize];
        counts.record(event);
        counts.record_client(slot, event);
    }

    /// Adds a use by the request that `request` describes. `is_proof` says whether its success shows
    /// that the resource works.
    pub fn record_use(
        &mut self,
        used: &Use,
        version: Version,
        slot: u16,
        request: Event<'_>,
        is_proof: bool,
    ) {
        let event = Event {
            counts: !used.is_correction,
            fault: match used.result {
                UseResult::Success => None,
                UseResult::Redirect | UseResult::Rejection => Some(Fault::ClientError),
                UseResult::Error => Some(Fault::Error),
            },
            ..request
        };
        let counts = &mut self.uses.entry(used.key.clone()).or_default()[version as usize];
        counts.record(&event);
        counts.record_client(slot, &event);
        let totals = &mut self.use_totals.entry(used.key.clone()).or_default()[version as usize];
        totals.record(used.result, used.is_correction, is_proof);
    }

    /// Counts a request that has used a changed resource.
    pub fn record_exposure(&mut self, route: &Arc<str>, version: Version) {
        self.exposed_requests.entry(route.clone()).or_default()[version as usize] += 1;
    }

    /// Returns the empty statistics of the rollout's next period, which keep only `use_totals`.
    pub fn next_period(&self) -> Self {
        Self {
            use_totals: self.use_totals.clone(),
            ..Self::default()
        }
    }

    /// Merges in the statistics from a later period or another node.
    pub fn add(&mut self, other: &Self) {
        self.live.add(&other.live);
        self.candidate.add(&other.candidate);
        add_rows(&mut self.routes, &other.routes, Counts::add);
        for (route, sample) in &other.live_misses {
            self.live_misses
                .entry(route.clone())
                .or_default()
                .add(sample);
        }
        add_rows(&mut self.uses, &other.uses, Counts::add);
        add_rows(&mut self.use_totals, &other.use_totals, UseTotals::add);
        add_rows(
            &mut self.exposed_requests,
            &other.exposed_requests,
            |sum, part| *sum += part,
        );
        self.slots = self.slots.into_iter().chain(other.slots).min();
        self.limit_slots();
    }

    /// Halves the number of slots retained per route and version until the total is within
    /// `MAX_SLOTS`.
    fn limit_slots(&mut self) {
        loop {
            let mut used = 0;
            for counts in self
                .routes
                .values_mut()
                .chain(self.uses.values_mut())
                .flatten()
            {
                if let Some(slots) = self.slots {
                    counts.sample(slots.max(MIN_RETAINED_SLOTS));
                }
                used += counts.clients.len();
            }
            let slots = self.slots.unwrap_or(usize::from(clients::SLOTS));
            if used <= MAX_SLOTS || slots <= MIN_RETAINED_SLOTS {
                return;
            }
            self.slots = Some(slots / 2);
        }
    }

    /// Serializes the statistics for the Admin API, listing the routes with the most candidate
    /// errors first.
    pub fn to_json(&self) -> Json {
        let mut routes: Vec<_> = self.routes.iter().collect();
        routes.sort_by_key(|(_, [live, candidate])| {
            std::cmp::Reverse((candidate.errors, candidate.requests, live.requests))
        });
        routes.truncate(MAX_LISTED_ROUTES);
        let version = |version: Version, totals: &Counts| {
            let route = |(key, counts): &(&RouteKey, &[Counts; 2])| {
                let mut json = counts[version as usize].to_json();
                json["route"] = json!(key.name);
                json["new"] = json!(key.new);
                json
            };
            let mut json = totals.to_json();
            json["routes"] = routes.iter().map(route).collect();
            json
        };
        // Clients iterate over this object, so it contains only the two versions.
        let mut candidate = version(Version::Candidate, &self.candidate);
        candidate["resources"] = self.changes_to_json();
        json!({"live": version(Version::Live, &self.live), "candidate": candidate})
    }
}

/// Adds both versions of each row in `other` to the same row in `sums`.
fn add_rows<K: Ord + Clone, T: Default>(
    sums: &mut BTreeMap<K, [T; 2]>,
    other: &BTreeMap<K, [T; 2]>,
    add: impl Fn(&mut T, &T),
) {
    for (key, parts) in other {
        for (sum, part) in sums.entry(key.clone()).or_default().iter_mut().zip(parts) {
            add(sum, part);
        }
    }
}

/// Serializes a map as a list of pairs, because the keys of a JSON object must be strings.
mod as_pairs {
    use super::UseKey;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use std::collections::BTreeMap;

    pub(super) fn serialize<T: Serialize, S: Serializer>(
        map: &BTreeMap<UseKey, T>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<UseKey, T>, D::Error> {
        Vec::<(UseKey, T)>::deserialize(deserializer).map(BTreeMap::from_iter)
    }
}

impl From<String> for RouteKey {
    fn from(text: String) -> Self {
        let name = text.strip_prefix('+');
        Self {
            name: name.unwrap_or(&text).into(),
            new: name.is_some(),
        }
    }
}

impl From<RouteKey> for String {
    fn from(key: RouteKey) -> Self {
        format!("{}{}", if key.new { "+" } else { "" }, key.name)
    }
}

impl fmt::Display for Example {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let request = &self.request;
        match self.status {
            Status::Waiting => write!(f, "request {request} without a response"),
            Status::Http(status) => write!(f, "request {request} with status {status}"),
            Status::Grpc(status) => write!(f, "request {request} with gRPC status {status}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn success() -> Event<'static> {
        Event {
            counts: true,
            latency: Some(Duration::from_millis(3)),
            ..Event::new("id", Status::Http(200))
        }
    }

    #[test]
    fn many_routes_and_clients_take_bounded_memory_and_lose_no_request() {
        let mut part = RolloutStats::default();
        let mut sum = RolloutStats::default();
        for route in 0..100 {
            let key = route.to_string().into();
            (0..500).for_each(|slot| part.record(&key, Version::Live, slot, &success()));
        }
        sum.add(&part);
        let slots: Vec<_> = sum
            .routes
            .values()
            .flat_map(|[live, _]| live.clients.values())
            .collect();
        assert!(slots.len() <= MAX_SLOTS);
        assert_eq!(
            sum.routes
                .values()
                .map(|[live, _]| live.requests)
                .sum::<u64>(),
            50_000
        );
    }
}
