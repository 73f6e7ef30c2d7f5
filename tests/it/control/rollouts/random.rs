//! Rolls out random changes on random sites, and checks three properties of the guard:
//!
//! - *harmful*: a change that breaks the requests that use it is not committed.
//! - *proven*: a change that no request has used is not committed.
//! - *harmless*: a change that works is committed if requests use it.
//!
//! Each site is a namespace. Its *target* requests are the only ones that use the change.

use super::evidence::{dead_url, upstream_with_status};
use super::*;
use dgate_tests::client::send_raw;
use dgate_tests::fixtures::plugin;
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use fastrand::Rng;

const SITES_PER_SEED: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    OtherEndpoint,
    DeadEndpoint,
    EndpointWith500,
    EndpointWith404,
    EndpointWith301,
    HarmlessHook,
    ThrowingHook,
}

/// How target requests reach the service `pay`.
#[derive(Clone, Copy, Debug)]
enum Link {
    OwnRoute,
    TrafficSplit,
    Handler,
}

/// What hides failures from the client.
#[derive(Clone, Copy, Debug)]
enum Mask {
    Nothing,
    Fallback,
    ErrorHandler,
    Cache,
}

#[derive(Debug)]
struct Case {
    name: String,
    change: Change,
    link: Link,
    mask: Mask,
    has_targets: bool,
    /// Whether the rollout also has a harmless edit of the busy route.
    has_companion: bool,
    steps: &'static [&'static str],
}

/// The upstreams that all sites share.
struct Backends {
    live: TestUpstream,
    by_status: [(u16, TestUpstream); 4],
    closed: ClosedPort,
}

impl Backends {
    fn url_after(&self, change: Change) -> String {
        let status = match change {
            Change::DeadEndpoint => return dead_url(&self.closed),
            Change::HarmlessHook | Change::ThrowingHook => return self.live.url(),
            Change::OtherEndpoint => 200,
            Change::EndpointWith500 => 500,
            Change::EndpointWith404 => 404,
            Change::EndpointWith301 => 301,
        };
        let mut all = self.by_status.iter();
        all.find(|(known, _)| *known == status).unwrap().1.url()
    }
}

impl Case {
    fn random(name: String, random: &mut Rng) -> Self {
        use Change::*;
        let changes = [
            OtherEndpoint,
            OtherEndpoint,
            HarmlessHook,
            DeadEndpoint,
            EndpointWith500,
            EndpointWith404,
            EndpointWith301,
            ThrowingHook,
        ];
        let change = random.choice(changes).unwrap();
        let link = random.choice([Link::OwnRoute, Link::TrafficSplit, Link::Handler]);
        let masks = [
            Mask::Nothing,
            Mask::Fallback,
            Mask::ErrorHandler,
            Mask::Cache,
        ];
        let has_targets = random.usize(..4) > 0;
        Self {
            name,
            change,
            link: link.unwrap(),
            mask: random.choice(masks).unwrap(),
            has_targets,
            // Without any traffic on an affected route, there is no decision to wait for.
            has_companion: !has_targets || random.bool(),
            steps: random.choice([&["50%"][..], &["10%", "50%"]]).unwrap(),
        }
    }

    fn is_harmless(&self) -> bool {
        matches!(self.change, Change::OtherEndpoint | Change::HarmlessHook)
    }

    fn bundle(&self, backends: &Backends, is_changed: bool) -> Value {
        let mut pay =
            json!({"name": "pay", "urls": [backends.live.url()], "plugins": ["module/audit"]});
        let mut audit = "";
        let mut busy = json!({"name": "busy", "paths": ["/**"], "service": "main"});
        if is_changed {
            pay["urls"] = json!([backends.url_after(self.change)]);
            audit = match self.change {
                Change::HarmlessHook => "return;",
                Change::ThrowingHook => "throw new Error('broken');",
                _ => "",
            };
            if self.has_companion {
                busy["timeouts"] = json!({"request": "66s"});
            }
        }
        let mut plugins = Vec::new();
        match self.mask {
            Mask::Nothing => {}
            Mask::Fallback => {
                pay["circuit_breaker"] =
                    json!({"consecutive_failures": 2, "fallback": {"status": 200}});
            }
            Mask::ErrorHandler => plugins.push(json!("module/rescue")),
            Mask::Cache => plugins.push(plugin("cache", json!({"ttl": "1h"}))),
        }
        let mut routes = Vec::new();
        match self.link {
            Link::OwnRoute => {
                routes.push(
                    json!({"name": "pay", "paths": ["/pay"], "service": "pay", "plugins": plugins}),
                );
            }
            Link::TrafficSplit => {
                let rule =
                    json!({"match": {"headers": {"x-pay": "1"}}, "backends": [{"service": "pay"}]});
                plugins.push(plugin("traffic-split", json!({"rules": [rule]})));
            }
            Link::Handler => plugins.push(json!("module/choose")),
        }
        busy["plugins"] = plugins.into();
        routes.push(busy);
        let choose = "export const requestHandler = (ctx) =>
            ctx.url.pathname == '/pay' ? ctx.next(ctx.request, { service: 'pay' }) : ctx.next();";
        let mut bundle = json!({
            "domains": [{"name": "host", "patterns": [self.host()]}],
            "services": [{"name": "main", "urls": [backends.live.url()]}, pay],
            "modules": [
                {"name": "audit", "source": format!("export function requestModifier() {{ {audit} }}"), "on_error": "continue"},
                {"name": "rescue", "source": "export const errorHandler = () => new Response('sorry');"},
                {"name": "choose", "source": choose}],
            "routes": routes,
        });
        for resources in bundle.as_object_mut().unwrap().values_mut() {
            for resource in resources.as_array_mut().unwrap() {
                resource["namespace"] = self.name.as_str().into();
            }
        }
        bundle["namespaces"] = json!([{"name": self.name}]);
        bundle
    }

    fn host(&self) -> String {
        format!("{}.test", self.name)
    }

    async fn request(&self, site: &Site, path: &str, headers: &str) {
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: {}\r\n{headers}\r\n",
            self.host()
        );
        send_raw(site.process.addr(), request).await;
    }

    /// Sends traffic until the guard has decided. For a change that must not be committed, it also
    /// ends when the last step waits for a success.
    async fn roll_out(&self, site: &Site, backends: &Backends) -> Value {
        site.apply(self.bundle(backends, false)).await;
        let fields = json!({"changes": self.bundle(backends, true), "namespace": self.name,
            "steps": self.steps, "interval": "1s", "sticky": "none"});
        let id = site.start(fields).await;
        let must_complete = self.is_harmless() && self.has_targets;
        poll_until(DEADLINE, &format!("a decision for {self:?}"), async || {
            if self.has_targets {
                self.request(site, "/pay", "x-pay: 1\r\n").await;
            }
            for _ in 0..3 {
                self.request(site, "/", "").await;
            }
            let rollout = site.rollout(id).await;
            let is_held = self.has_targets && rollout["waiting_for"]["code"] == "success";
            rollout["status"] != "running" || is_held && !must_complete
        })
        .await;
        site.rollout(id).await
    }
}

#[tokio::test]
async fn commits_exactly_the_harmless_changes_that_requests_have_used() {
    let site = Site::new().await;
    let backends = Backends {
        live: upstream_with_status(200),
        by_status: [200, 301, 404, 500].map(|status| (status, upstream_with_status(status))),
        closed: ClosedPort::new(),
    };
    for seed in 0..dgate_core::fuzz::sample_size(12) {
        let mut random = Rng::with_seed(seed);
        let cases: Vec<_> = (0..SITES_PER_SEED)
            .map(|number| Case::random(format!("seed{seed}-{number}"), &mut random))
            .collect();
        let rollouts = cases.iter().map(|case| case.roll_out(&site, &backends));
        for (case, rollout) in cases
            .iter()
            .zip(futures_util::future::join_all(rollouts).await)
        {
            let is_completed = rollout["status"] == "completed";
            assert_eq!(
                is_completed,
                case.is_harmless() && case.has_targets,
                "{case:?}: {rollout}"
            );
            if !case.has_targets {
                assert!(
                    reason(&rollout).starts_with("not tried:"),
                    "{case:?}: {rollout}"
                );
            }
        }
    }
}
