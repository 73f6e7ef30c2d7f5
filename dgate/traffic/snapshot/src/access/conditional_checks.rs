//! The access audit's view of checks with `when` or `unless`. A route with such a check is public,
//! but the audit still protects the requests for which the check runs.

use super::hosts;
use super::rewrites::Rewrite;
use super::route_version::RouteVersion;
use super::samples::PathSamples;
use super::version::Probe;
use crate::entry_condition::{Consumer, EntryCondition, Subject};
use http::Method;
use std::net::{IpAddr, Ipv4Addr};

/// The IP address of a sample request. No allowlist is meant for this multicast address.
const UNLISTED_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(233, 252, 0, 1));

/// Maximum number of paths, and of hosts, that are taken from the conditions of a route.
const MAX_CONDITION_SAMPLES: usize = 32;

impl<'a> RouteVersion<'a> {
    /// Returns the conditions of the checks that reject unauthenticated clients when they run.
    pub(super) fn protective_conditions(&self) -> impl Iterator<Item = &'a EntryCondition> {
        let name = self.name();
        let consumers = self.version.consumers();
        let has_app_layers = self.version.snapshot.has_app_layers;
        let checks = self.route.order.checks().iter();
        checks.filter_map(move |check| {
            let condition = check.condition.as_deref()?;
            let level = check.level_if_run(name, consumers, has_app_layers);
            (level.is_protected() && !check.rejects_temporarily()).then_some(condition)
        })
    }

    /// Returns whether the route rejects unauthenticated clients for at least some requests.
    pub(super) fn protects_some(&self) -> bool {
        self.level.is_protected() || self.protective_conditions().next().is_some()
    }

    /// Returns whether the route would reject this unauthenticated request.
    pub(super) fn protects(&self, probe: &Probe) -> bool {
        self.level.is_protected() || self.runs_conditional_check(probe)
    }

    pub(super) fn runs_conditional_check(&self, probe: &Probe) -> bool {
        self.protective_conditions().any(|condition| {
            let query = probe.conditions.query();
            let subject = Subject {
                method: &probe.method,
                host: &probe.host,
                path: &probe.path,
                headers: &probe.conditions.headers,
                query: query.as_deref(),
                ip: Some(UNLISTED_CLIENT),
                consumer: Consumer::Known(None),
            };
            !condition.verdict(&subject).is_skipped()
        })
    }

    /// Returns samples of the paths in the conditions, which the route itself need not match.
    pub(super) fn condition_paths(&self) -> Vec<String> {
        let patterns = self
            .protective_conditions()
            .flat_map(EntryCondition::path_patterns);
        let samples = patterns
            .take(MAX_CONDITION_SAMPLES)
            .filter_map(PathSamples::new);
        samples.flat_map(|samples| samples.paths).collect()
    }

    /// Returns the upstream paths for the [samples](Self::condition_paths) that `rewrite` forwards.
    pub(super) fn forwarded_condition_paths(&self, rewrite: &Rewrite<'_>) -> Vec<String> {
        let paths = self.condition_paths().into_iter();
        paths.filter_map(|path| rewrite.forward(&path)).collect()
    }

    pub(super) fn condition_hosts(&self) -> impl Iterator<Item = String> {
        let patterns = self.protective_conditions().flat_map(EntryCondition::hosts);
        patterns
            .take(MAX_CONDITION_SAMPLES)
            .filter_map(hosts::example)
    }

    pub(super) fn condition_methods(&self) -> impl Iterator<Item = Method> {
        self.protective_conditions()
            .flat_map(EntryCondition::methods)
    }

    /// Returns a request that this version's conditional checks reject, and that `newer` admits.
    pub(super) fn request_opened_in(&self, newer: &RouteVersion<'_>) -> Option<Probe> {
        let mut paths = self.condition_paths();
        paths.extend(newer.condition_paths());
        let samples = newer.samples().iter();
        paths.extend(samples.flat_map(|samples| samples.paths.iter().cloned()));
        newer.overlap(self).find(&paths, |probe| {
            self.runs_conditional_check(probe)
                && probe.matches_route(self.version.table, self.route)
                && newer.admits(probe)
        })
    }
}
