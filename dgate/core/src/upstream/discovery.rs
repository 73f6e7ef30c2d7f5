//! Service discovery: validates the endpoint lists that an application supplies, and follows a
//! stream of them.

use super::endpoint::{EndpointUrl, Endpoints};
use crate::body::BoxError;
use crate::target::Target;
use futures_util::stream::{BoxStream, StreamExt};
use std::collections::HashSet;
use std::sync::{Arc, Weak};

/// The maximum length of a list, which is also the length of the round robin's order.
const MAX_URLS: usize = 4096;

/// URLs with their weights.
pub(super) type EndpointList = Vec<(String, u32)>;

pub(super) type EndpointLists = BoxStream<'static, Result<EndpointList, BoxError>>;

/// Collects a list, but no more of it than shows that it is too long.
pub(super) fn collect<U: Into<String>>(list: impl IntoIterator<Item = (U, u32)>) -> EndpointList {
    let bounded = list.into_iter().take(MAX_URLS + 1);
    bounded.map(|(url, weight)| (url.into(), weight)).collect()
}

/// The settings of an upstream that apply to every new list.
pub(super) struct DiscoveryRules {
    pub(super) backups: Vec<EndpointUrl>,
    /// Whether each URL must enable HTTP/2, for gRPC-Web or gRPC health checks.
    pub(super) needs_http2_urls: bool,
}

impl DiscoveryRules {
    /// Replaces the primary endpoints, unless any entry is invalid.
    pub(super) fn apply(
        &self,
        list: EndpointList,
        endpoints: &Arc<Endpoints>,
    ) -> Result<(), BoxError> {
        if list.len() > MAX_URLS {
            return Err(
                format!("the list has more than {MAX_URLS} endpoints: pass a subset").into(),
            );
        }
        let mut targets = HashSet::new();
        let mut urls = Vec::with_capacity(list.len());
        for (url, weight) in list {
            let target = self.parse(&url)?;
            if targets.insert(target.clone()) {
                urls.push(EndpointUrl {
                    target,
                    weight,
                    is_backup: false,
                });
            }
        }
        let backups = self.backups.iter();
        urls.extend(
            backups
                .filter(|url| !targets.contains(&url.target))
                .cloned(),
        );
        endpoints.set_urls(urls)
    }

    fn parse(&self, url: &str) -> Result<Target, BoxError> {
        let target = Target::endpoint(url)?;
        if target.is_srv() {
            let remedy = "list hosts and ports, or pass the name to `UpstreamBuilder::endpoint`";
            return Err(format!("`{target}` is an SRV name: {remedy}").into());
        }
        if self.needs_http2_urls && !target.https() && !target.h2c() {
            return Err(format!("`{target}` needs HTTP/2 for gRPC: use h2c:// or https://").into());
        }
        Ok(target)
    }
}

/// Applies each list until the stream ends. The endpoints own this task.
pub(super) async fn follow(
    mut lists: EndpointLists,
    rules: Arc<DiscoveryRules>,
    weak: Weak<Endpoints>,
) {
    let mut is_failing = false;
    while let Some(list) = lists.next().await {
        let Some(endpoints) = weak.upgrade() else {
            return;
        };
        let result = list.and_then(|list| rules.apply(list, &endpoints));
        let (namespace, upstream) = endpoints.name();
        match &result {
            Err(error) if !is_failing => {
                tracing::warn!(namespace, upstream, %error, "service discovery failed, so the previous endpoints stay");
            }
            Ok(()) if is_failing => {
                tracing::info!(namespace, upstream, "service discovery works again")
            }
            _ => {}
        }
        is_failing = result.is_err();
        drop(endpoints);
        // A stream that is always ready must not starve the runtime.
        tokio::task::yield_now().await;
    }
    if let Some(endpoints) = weak.upgrade() {
        let (namespace, upstream) = endpoints.name();
        tracing::info!(
            namespace,
            upstream,
            "service discovery ended, so the last endpoints stay"
        );
        endpoints.end_waiting();
    }
}
