//! The access audit, which determines who can reach each route and stream and finds authentication
//! bypasses. It is a pure function of snapshots and never runs on the request path.
//!
//! The audit models an unauthenticated client (`Stranger`) with no credential, certificate or
//! allowlisted IP address. A route is *protected* if it rejects every such client, which
//! `order/checks.rs` determines for plugins. A *bypass* (`side_door`) is a public route that
//! reaches a protected route's destination.
//!
//! Sample requests are derived from patterns and confirmed by the real router, so every reported
//! URL is reachable. The search compares only routes that are close together in the router, not all
//! pairs.
//!
//! | File | Subject |
//! | --- | --- |
//! | `version`, `hosts` | the level of a route, and where a request goes |
//! | `entrance` | one route, its neighbours, and the requests that it shares with another one |
//! | `paths`, `rewrites` | examples of paths, and the paths that an upstream gets |
//! | `samples`, `conditions`, `regex_samples` | sample requests for regular expressions, headers and queries |
//! | `doors`, `assets`, `streams` | the kinds of bypasses |
//! | `require_auth` | the findings about that setting of a service |
//! | `coverage` | what the audit cannot check |
//! | `findings` | the warnings, and the tags that suppress them |
//! | `changes` | what a change makes public |
//! | `items` | the table for the Admin API |

#[cfg(feature = "js")]
mod assets;
mod changes;
mod conditions;
mod coverage;
mod doors;
mod entrance;
mod findings;
mod hosts;
mod items;
mod paths;
mod regex_samples;
mod require_auth;
mod rewrites;
mod samples;
mod streams;
mod version;

#[cfg(feature = "js")]
pub(crate) use assets::weaker_rewrites;
pub use findings::Openings;
pub(crate) use hosts::NamespaceHosts;
pub(crate) use samples::ParsedPatterns;

use crate::Snapshot;
use findings::Findings;

impl Snapshot {
    /// Returns the authentication bypasses in the live version and all candidates. The first call
    /// takes time proportional to the number of routes, so do not call this on a worker thread.
    #[doc(hidden)]
    pub fn side_doors(&self) -> &Openings {
        self.side_doors.get_or_init(|| {
            let mut findings = Findings::default();
            for version in self.all_versions() {
                doors::find_all(version, &mut findings, &|_, _| true);
            }
            let routes = || self.all_versions().flat_map(|version| version.entrances());
            streams::find_side_doors(self, routes(), &mut findings);
            require_auth::find_aliases(self, routes(), &mut findings);
            for route in routes() {
                require_auth::find_locked_out(&route, None, &mut findings);
                require_auth::find_stripped_prefixes(&route, &mut findings);
            }
            findings.finish()
        })
    }
}
