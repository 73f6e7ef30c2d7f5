//! The shared fixture for container label tests. It applies labels to a real gateway and checks the
//! responses. Each container is simulated by an echo server on loopback.

mod engine;
mod labels;
mod traefik;
mod traefik_middlewares;
mod traefik_setup;

use super::application::Settings;
use super::container::{Container, Network};
use super::traefik::TraefikSetup;
use super::translate::translate;
use crate::apply::Applier;
use crate::testing::Gateway;
use dgate_tests::upstream::TestUpstream;
use serde_json::json;

struct Fixture {
    gateway: Gateway,
    applier: Applier,
    settings: Settings,
    setup: TraefikSetup,
    containers: Vec<Container>,
    upstreams: Vec<TestUpstream>,
    problems: String,
}

fn network(address: &str) -> Network {
    Network {
        address: address.parse().ok(),
        gateway: None,
    }
}

impl Fixture {
    fn new() -> Self {
        Self::with_proxy(json!({}))
    }

    fn with_proxy(mut proxy: serde_json::Value) -> Self {
        proxy["workers"] = json!(1);
        proxy["trusted_proxies"] = json!(["127.0.0.1"]);
        let gateway = Gateway::start(json!({"proxy": proxy}));
        Self {
            setup: TraefikSetup::default(),
            applier: Applier::new(gateway.admin("docker")),
            gateway,
            settings: Settings {
                reads_traefik: true,
                ..Settings::default()
            },
            containers: Vec::new(),
            upstreams: Vec::new(),
            problems: String::new(),
        }
    }

    /// Starts a container, replacing any with the same name. Each line of `labels` is
    /// `LABEL=VALUE`.
    fn run(&mut self, name: &str, labels: &str) -> &mut Container {
        let upstream = TestUpstream::named(name);
        let pairs = labels
            .lines()
            .filter_map(|line| line.trim().split_once('='));
        let container = Container {
            id: format!("{name:f<64}"),
            name: name.to_owned(),
            created: self.upstreams.len().try_into().unwrap(),
            labels: pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            is_running: true,
            is_healthy: true,
            ports: [upstream.addr().port()].into(),
            network_mode: "bridge".to_owned(),
            networks: [("front".to_owned(), network("127.0.0.1"))].into(),
            failure: None,
        };
        self.upstreams.push(upstream);
        self.containers.retain(|other| other.name != name);
        self.containers.push(container);
        self.container(name)
    }

    fn container(&mut self, name: &str) -> &mut Container {
        self.containers
            .iter_mut()
            .find(|container| container.name == name)
            .unwrap()
    }

    async fn expect(&mut self, table: &[(&str, &str)]) {
        self.setup.files.refresh(&self.containers);
        let translation = translate(&self.containers, &self.settings, &self.setup);
        self.applier.set_desired(translation.resources());
        self.applier.apply().await.unwrap();
        self.problems = Vec::from_iter(translation.all_problems(&self.applier)).join("\n");
        let mismatches = self.gateway.mismatches(table).await;
        assert!(mismatches.is_empty(), "{mismatches:#?}\n{}", self.problems);
    }

    #[track_caller]
    fn assert_problem(&self, part: &str) {
        assert!(
            self.problems.contains(part),
            "no problem has `{part}`: {}",
            self.problems
        );
    }
}
