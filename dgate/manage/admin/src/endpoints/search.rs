//! Finds resources by their names and tags, and by their references to each other.

use super::access::{bypasses_route, visible_item};
use super::resources::{kind, not_found_error};
use super::{list_consumers, list_state};
use crate::auth::caller;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::conditions::bypasses::visible_bypasses;
use crate::problem::ApiError;
use dgate_api::messages::{
    AccessItem, ChangeWarning, References, ReferencesQuery, ResourceSummary, SearchQuery,
    SearchResults, page_size,
};
use dgate_control::references_among;
use dgate_model::config::shortened;
use dgate_model::resource::{Key, Kind, Language, Spec, State, Stored};
use std::collections::BTreeMap;

/// Maximum number of words in a search. Each is compared with every resource.
const MAX_WORDS: usize = 16;

/// Maximum length of the `used_by` and `side_doors` (authentication bypasses) response fields.
const MAX_REFERRERS: usize = 100;

pub(super) async fn search(call: Call<SearchQuery>) -> ApiResult<SearchResults> {
    let state = call.control().state();
    let snapshot = call.control().snapshot().load_full();
    let shared = call.shared;
    let query = call.query;
    let kind_filter = query.kind.as_deref().map(kind).transpose();
    let kind_filter = kind_filter.map_err(|_| ApiError::malformed("the query: unknown kind"))?;
    let after = query.cursor.as_deref().map(|cursor| {
        let parts = cursor.split_once('/');
        let key = parts.and_then(|(kind, path)| parse_key(Kind::parse(kind)?, path));
        key.ok_or_else(|| {
            ApiError::malformed("invalid cursor: use the `next` value from the previous page")
        })
    });
    let after = after.transpose()?;
    let limit = page_size(query.limit);
    let text = query.q.unwrap_or_default();
    if text.split_whitespace().count() > MAX_WORDS {
        let detail = format!("the query: q has more than {MAX_WORDS} words");
        return Err(ApiError::malformed(detail));
    }
    let caller = caller();
    let config_reader = caller.clone().with_data_grants(false);
    let consumer_state = state.clone();
    let consumer_snapshot = snapshot.clone();
    let work = move || -> ApiResult<SearchResults> {
        let terms = SearchTerms::parse(&text);
        let mut items = Vec::new();
        let mut counts = BTreeMap::new();
        let mut has_more = false;
        for (key, stored) in state.all() {
            let is_other_namespace = query
                .namespace
                .as_ref()
                .is_some_and(|name| *name != key.namespace);
            if is_other_namespace
                || !caller.can_read(key)
                || !terms.matches(key, &stored.spec, &state)
            {
                continue;
            }
            *counts.entry(key.kind.singular()).or_default() += 1;
            if kind_filter.is_none_or(|kind| kind == key.kind)
                && after.as_ref().is_none_or(|a| key > a)
            {
                if items.len() < limit {
                    items.push(ResourceSummary {
                        access: visible_item(&snapshot, &config_reader, key),
                        ..summary(key, stored)
                    });
                } else {
                    has_more = true;
                }
            }
        }
        let last = if has_more { items.last() } else { None };
        let runtime_state = if query.state {
            Some(list_state::collect(
                &shared,
                &state,
                &config_reader,
                &items,
            )?)
        } else {
            None
        };
        Ok(SearchResults {
            state: runtime_state,
            next: last.map(|last| format!("{}/{}", last.kind, last.key)),
            items,
            counts,
            revision: state.revision(),
        })
    };
    let mut results = run_blocking(work).await?;
    // Balances may come from Redis, so they are awaited outside the blocking task.
    if let Some(runtime_state) = &mut results.state {
        runtime_state.consumers =
            list_consumers::collect(&consumer_state, &consumer_snapshot, &results.items).await;
    }
    Ok(results)
}

pub(super) async fn references(call: Call<ReferencesQuery>) -> ApiResult<References> {
    let kind = kind(call.parameter("kind"))?;
    let state = call.control().state();
    let snapshot = call.control().snapshot().load_full();
    let missing = || ApiError::malformed("the query: missing field `key`");
    let key = parse_key(kind, &call.query.key.ok_or_else(missing)?).ok_or_else(|| {
        ApiError::not_found("a key is NAMESPACE/NAME, or the name of a namespace")
    })?;
    let caller = caller();
    caller.require_visible(&key)?;
    let work = move || -> ApiResult<References> {
        let stored = state.get(&key).ok_or_else(|| not_found_error(&key))?;
        let dependencies = references_among(&stored.spec, |used| state.get(used).is_some());
        let uses = dependencies
            .iter()
            .filter(|key| caller.can_read(key))
            .filter_map(|key| Some(summary(key, state.get(key)?)));
        let mut referrers = state.all().filter(|(other, stored)| {
            other.namespace == key.namespace
                && !references_among(&stored.spec, |used| *used == key).is_empty()
        });
        let first = referrers.by_ref().take(MAX_REFERRERS);
        let used_by: Vec<_> = first.map(|(key, stored)| summary(key, stored)).collect();
        let access = visible_item(&snapshot, &caller, &key);
        let mut side_doors = Vec::new();
        // Skip public routes, which have no authentication to bypass. A finding names the bypassed
        // route or module without its kind, so it could wrongly match a public route named after
        // its module.
        let is_public = |item: &AccessItem| ["everyone", "code"].contains(&item.access.as_str());
        if key.kind == Kind::Route && !access.as_ref().is_some_and(is_public) {
            let bypasses = visible_bypasses(&snapshot, &caller);
            let route_bypasses = bypasses.filter(|bypass| bypasses_route(bypass, &key));
            side_doors.extend(route_bypasses.take(MAX_REFERRERS).map(ChangeWarning::from));
        }
        Ok(References {
            access,
            side_doors,
            uses: uses.collect(),
            used_by_count: used_by.len() + referrers.count(),
            used_by,
            from_file: stored.file.is_some(),
            sensitive: stored.spec.sensitive().map(|(pointer, _)| pointer),
        })
    };
    run_blocking(work).await
}

/// Parses a key from its [path](Key::path).
fn parse_key(kind: Kind, path: &str) -> Option<Key> {
    match (kind, path.split_once('/')) {
        (Kind::Namespace, None) => Some(Key::namespace(path)),
        (Kind::Namespace | Kind::Document, _) | (_, None) => None,
        (_, Some((namespace, name))) => Some(Key::new(kind, namespace, name)),
    }
}

/// A parsed search query.
struct SearchTerms<'a> {
    tags: Vec<&'a str>,
    /// The free-text terms, in lower case.
    words: Vec<String>,
}

impl<'a> SearchTerms<'a> {
    fn parse(text: &'a str) -> Self {
        let all = text.split_whitespace();
        let words = all.clone().filter(|word| !word.starts_with("tag:"));
        Self {
            words: words.map(str::to_lowercase).collect(),
            tags: all.filter_map(|word| word.strip_prefix("tag:")).collect(),
        }
    }

    fn matches(&self, key: &Key, spec: &Spec, state: &State) -> bool {
        let has_tag = |search_term: &&str| spec.tags().iter().any(|tag| tag == search_term);
        if !self.tags.iter().all(has_tag) {
            return false;
        }
        if self.words.is_empty() {
            return true;
        }
        let mut text = [key.path(), spec.tags().join(" "), main_fields(spec)].join(" ");
        if let Spec::Route(route) = spec
            && let Some(name) = &route.service
            && let Some(service) =
                state.get(&Key::new(Kind::Service, &*key.namespace, name.as_str()))
        {
            text.push(' ');
            text.push_str(&main_fields(&service.spec));
        }
        let text = text.to_lowercase();
        self.words.iter().all(|word| text.contains(word))
    }
}

fn summary(key: &Key, stored: &Stored) -> ResourceSummary {
    ResourceSummary {
        kind: key.kind.singular(),
        key: key.path(),
        summary: shortened(main_fields(&stored.spec)),
        tags: stored.spec.tags().to_vec(),
        access: None,
        from_file: stored.file.is_some(),
    }
}

/// Summarizes the fields that identify a resource to a user. None of them is sensitive.
fn main_fields(spec: &Spec) -> String {
    match spec {
        Spec::Route(route) => {
            let ports: Vec<_> = route.ports.iter().map(|port| format!(":{port}")).collect();
            let request = [&route.methods, &route.hosts, &route.paths];
            let targets: Vec<_> = route.modules.iter().chain(&route.service).collect();
            let arrows = targets.into_iter().flat_map(|name| ["→", name.as_str()]);
            let words = request.into_iter().flatten().map(String::as_str);
            let words = words.chain(ports.iter().chain(&route.clients).map(String::as_str));
            words.chain(arrows).collect::<Vec<_>>().join(" ")
        }
        Spec::Service(service) => {
            let urls: Vec<_> = service.urls.iter().map(|endpoint| endpoint.url()).collect();
            urls.join(" ")
        }
        Spec::Domain(domain) => domain.patterns.join(" "),
        Spec::Consumer(consumer) => {
            let mut words = consumer.groups.clone();
            words.extend_from_slice(&consumer.scopes);
            if !consumer.routes.is_empty() {
                words.push(format!("→ {}", consumer.routes.join(" ")));
            }
            words.join(" ")
        }
        Spec::Stream(stream) => {
            let mut words: Vec<_> = stream.ports.iter().map(|port| format!(":{port}")).collect();
            words.extend(stream.hosts.iter().cloned());
            format!("{} → {}", words.join(" "), stream.service)
        }
        Spec::Module(module) => {
            #[deny(clippy::wildcard_enum_match_arm)]
            let language = match module.language {
                Language::JavaScript => "JavaScript",
                Language::TypeScript => "TypeScript",
                _ => "",
            };
            let origin = match (&module.package, &module.package_version) {
                (Some(package), Some(version)) => format!("{package} {version}"),
                (Some(package), None) => package.clone(),
                (None, _) => language.to_owned(),
            };
            let times = module.schedule.iter().map(String::as_str);
            let parts: Vec<_> = [origin.as_str()].into_iter().chain(times).collect();
            parts.join(", ")
        }
        _ => String::new(),
    }
}
