//! Exposes named capture groups in a route's `hosts`, such as `/^www\.(?<site>.+)$/`, as route
//! parameters alongside the path parameters.

use dgate_pattern::host::{DomainPattern, Kind, normalize_host};
use regex::Regex;
use std::sync::Arc;

/// A route's host regexes that contain named groups. Most routes have none.
#[derive(Clone, Default)]
pub(crate) struct HostGroups(Option<Arc<[Regex]>>);

impl HostGroups {
    /// Collects the regexes from `hosts`. Invalid patterns are skipped, because they are reported
    /// elsewhere.
    pub(crate) fn from_hosts(hosts: &[String]) -> Self {
        let mut expressions = Vec::new();
        for host in hosts.iter().filter(|host| host.contains('<')) {
            if let Ok(Kind::Regex(regex)) = DomainPattern::parse(host).map(|pattern| pattern.kind) {
                expressions.push(regex);
            }
        }
        Self((!expressions.is_empty()).then(|| expressions.into()))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let expressions = self.0.as_deref().unwrap_or_default().iter();
        expressions.flat_map(|regex| regex.capture_names().flatten())
    }

    /// Adds the captures from the first matching regex to `params`. A path parameter with the same
    /// name takes precedence.
    #[inline]
    pub(crate) fn add_values(&self, host: &str, params: &mut Vec<(String, String)>) {
        let Some(expressions) = &self.0 else {
            return;
        };
        let host = normalize_host(host);
        let Some(groups) = expressions.iter().find_map(|regex| regex.captures(&host)) else {
            return;
        };
        for name in self.names() {
            let is_taken = params.iter().any(|(known, _)| known == name);
            if let Some(value) = groups.name(name).filter(|_| !is_taken) {
                params.push((name.to_owned(), value.as_str().to_owned()));
            }
        }
    }
}
