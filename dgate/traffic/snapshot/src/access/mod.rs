//! The access audit, which determines who can reach each route and stream and finds authentication
//! bypasses. It is a pure function of snapshots and never runs on the request path.
//!
//! The audit models an unauthenticated client with no credential, certificate or allowlisted IP
//! address. A route is *protected* if it rejects every such client, which `order/checks.rs`
//! determines for plugins. A *bypass* (`side_door` in the Admin API) is a public route that reaches
//! a protected route's destination.
//!
//! Sample requests are derived from patterns and confirmed by the real router, so every reported
//! URL is reachable. The search compares only routes that are close together in the router, not all
//! pairs.
//!
//! | File | Subject |
//! | --- | --- |
//! | `version`, `hosts` | access levels, and routing of sample requests |
//! | `route_version` | one route, its neighbours, and its overlap with another route |
//! | `paths`, `rewrites` | sample paths, and the paths that an upstream receives |
//! | `samples`, `conditions`, `regex_samples` | samples for regexes, headers and queries |
//! | `bypasses`, `assets`, `streams` | the kinds of bypasses |
//! | `shapes` | the pairs of routes that cannot form a bypass |
//! | `require_auth` | findings about a service's `require_auth` setting |
//! | `coverage` | what the audit cannot check |
//! | `findings` | the warnings, and the tags that suppress them |
//! | `changes` | what a change makes public |
//! | `report` | the access report for the Admin API |

#[cfg(feature = "js")]
mod assets;
mod bypasses;
mod changes;
mod conditional_checks;
mod conditions;
mod coverage;
mod findings;
mod hosts;
mod paths;
mod regex_samples;
mod report;
mod require_auth;
mod rewrites;
mod route_version;
mod samples;
mod shapes;
mod streams;
mod version;

#[cfg(feature = "js")]
pub(crate) use assets::asset_rewrite_warnings;
pub use findings::ExposureFindings;
pub(crate) use hosts::NamespaceHosts;
pub(crate) use samples::ParsedPatterns;

use crate::Snapshot;
use findings::Findings;

impl Snapshot {
    /// Returns the authentication bypasses in the live version and all candidates. The first call
    /// takes time proportional to the number of routes, so do not call this on a worker thread.
    pub fn auth_bypasses(&self) -> &ExposureFindings {
        self.bypasses.get_or_init(|| {
            let mut findings = Findings::default();
            for version in self.all_versions() {
                bypasses::find_all(version, &mut findings, &|_, _| true);
            }
            let routes = || {
                self.all_versions()
                    .flat_map(|version| version.route_versions())
            };
            streams::find_bypasses(self, routes(), &mut findings);
            require_auth::find_bypasses(self, routes(), &mut findings);
            for route in routes() {
                require_auth::find_unsatisfiable(&route, None, &mut findings);
            }
            findings.finish()
        })
    }
}
