//! Tests `dgate.*` labels, replica grouping and network selection.

use super::{Fixture, network};
use crate::docker::container::{Container, Summary};
use crate::docker::translate::translate;
use serde_json::json;

const HOST: &str = "dgate.hosts=app.test";
const COMPOSE: &str = "com.docker.compose.project=shop\ncom.docker.compose.service=web";

#[tokio::test]
async fn an_unready_container_returns_503_until_replaced() {
    let mut fixture = Fixture::new();
    fixture.run("Old_Blog", HOST).is_healthy = false;
    fixture.expect(&[("/", "503")]).await;
    fixture.container("Old_Blog").is_running = false;
    fixture.run("new", &format!("{HOST}\ndgate.route.strip_path=false"));
    fixture.expect(&[("/", "new")]).await;
    assert_eq!(fixture.problems, "");
    fixture.containers.clear();
    fixture.expect(&[("/", "404")]).await;
}

#[tokio::test]
async fn the_older_of_two_running_containers_keeps_its_host() {
    let mut fixture = Fixture::new();
    fixture.run("old", HOST);
    fixture.run("new", &format!("{HOST}\ndgate.route.strip_path=false"));
    fixture.expect(&[("/", "old")]).await;
    fixture.assert_problem("container new: a route gets no requests, because old has");
}

#[tokio::test]
async fn uses_the_newest_replicas_labels_and_ignores_one_off_jobs() {
    let mut fixture = Fixture::new();
    fixture.run("web-1", &format!("{HOST}\n{COMPOSE}"));
    fixture.run(
        "job",
        &format!("{HOST}\n{COMPOSE}\ncom.docker.compose.oneoff=True"),
    );
    fixture.expect(&[("/", "web-1"), ("/", "web-1")]).await;
    fixture.run(
        "web-2",
        &format!("{HOST}\n{COMPOSE}\ndgate.route.plugins=key-auth"),
    );
    fixture.expect(&[("/", "401")]).await;
    fixture.container("web-2").is_running = false;
    fixture.expect(&[("/", "web-1")]).await;
}

#[tokio::test]
async fn a_label_or_the_controller_chooses_among_several_networks() {
    let mut fixture = Fixture::new();
    let networks = [("back", "127.0.0.2"), ("shop_front", "127.0.0.1")]
        .map(|(name, address)| (name.to_owned(), network(address)));
    fixture.run("web", &format!("{HOST}\n{COMPOSE}")).networks = networks.clone().into();
    fixture.expect(&[("/", "503")]).await;
    fixture.assert_problem("networks (back, shop_front)");

    fixture.settings.network = Some("front".to_owned());
    fixture.expect(&[("/", "web")]).await;

    fixture.settings.network = None;
    fixture.run("edge", "").networks = [networks[1].clone()].into();
    fixture.settings.hostname = fixture.container("edge").id[..12].to_owned();
    fixture.expect(&[("/", "web")]).await;

    fixture.settings.hostname.clear();
    fixture.run("vpn", "").networks = networks.into();
    let inside = fixture.run("web", &format!("{HOST}\ndgate.network=shop_front"));
    inside.networks.clear();
    inside.network_mode = "container:vpn".to_owned();
    fixture.expect(&[("/", "web")]).await;
}

#[tokio::test]
async fn supports_host_network_mode() {
    let mut fixture = Fixture::new();
    let container = fixture.run("web", HOST);
    container.network_mode = "host".to_owned();
    container.networks = [("host".to_owned(), network(""))].into();
    fixture.expect(&[("/", "web")]).await;
}

#[tokio::test]
async fn the_port_is_never_guessed() {
    let mut fixture = Fixture::new();
    fixture.run("web", HOST).ports = [80, 9000].into();
    fixture.expect(&[("/", "500")]).await;
    fixture.assert_problem("the ports [80, 9000]");
}

#[tokio::test]
async fn invalid_labels_fail_closed() {
    let mut fixture = Fixture::new();
    fixture.run("other", "dgate.hosts=other.test");
    let cases = [
        ("dgate.plugins=[key-auth]", "dgate.plugins"),
        ("dgate.route.plugin=key-auth", "plugin"),
        ("dgate.route.plugins=[key-auth", "dgate.route.plugins"),
        (
            "dgate.route.plugins=[{name: files, config: {root: /etc}}]",
            "cannot reference files",
        ),
        ("dgate.route.namespace=other", "dgate.route.namespace"),
        (
            "dgate.route.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a=1",
            "dgate.route.a",
        ),
        ("dgate.route.tags=[{a: b}]", "rejected"),
        (
            "traefik.http.routers.web.middlewares=login",
            "when DGate labels are present",
        ),
        (
            "dgate.routes.admin.paths=/admin/**\ndgate.routes.admin.clients=office\ndgate.routes.open.paths=/admin/x/y",
            "office",
        ),
        (
            "dgate.service.urls=unix:/run/docker.sock",
            "dgate.service.urls",
        ),
        ("dgate.service.plugin=key-auth", "plugin"),
        (
            "dgate.routes.admin.paths=/admin/**\ndgate.routes.admin.plugins=key-auht",
            "key-auht",
        ),
        (
            "dgate.routes.admin.path=/admin/**\ndgate.routes.admin.plugins=key-auth",
            "path",
        ),
        (
            "dgate.routes.admin.paths=admin/**\ndgate.routes.admin.plugins=key-auth",
            "rejected",
        ),
    ];
    for (labels, cause) in cases {
        fixture.run("web", &format!("{HOST}\n{labels}"));
        fixture
            .expect(&[("/admin/x", "500"), ("other.test/", "other")])
            .await;
        fixture.assert_problem(cause);
    }
}

#[tokio::test]
async fn an_authentication_bypass_fails_closed_until_it_is_fixed_or_allowed() {
    let mut fixture = Fixture::new();
    fixture.run("other", "dgate.hosts=other.test");
    let public = format!("{HOST}\ndgate.paths=/api/**\ndgate.route.strip_path=true");
    let bypass = format!(
        "{public}\ndgate.routes.admin.paths=/admin/**\ndgate.routes.admin.plugins=key-auth"
    );
    let closed = [
        ("/api/admin/x", "500"),
        ("/admin/x", "401"),
        ("other.test/", "other"),
    ];
    fixture.run("web", &public);
    fixture.expect(&[("/api/admin/x", "web")]).await;

    fixture.run("web", &bypass);
    fixture.expect(&closed).await;
    fixture.assert_problem("unauthenticated clients reach");
    fixture.applier.request_resync();
    fixture.expect(&closed).await;

    fixture.run(
        "web",
        &format!("{bypass}\ndgate.service.require_auth=[/admin]"),
    );
    fixture.expect(&[("/api/users", "web")]).await;

    fixture.run("web", &format!("{bypass}\ndgate.route.tags=opens:*"));
    fixture.expect(&[("/api/admin/x", "web")]).await;
}

#[tokio::test]
async fn values_are_not_read_from_files_or_variables() {
    let mut fixture = Fixture::new();
    let plugins = "dgate.route.plugins=[{name: request-transform, config: {add: {headers: {x-text: '${HOME}'}}}}]";
    fixture.run(
        "web",
        &format!("{HOST}\n{plugins}\ndgate.route.headers.x-team=@team"),
    );
    fixture
        .expect(&[("/", "404"), ("/ | X-Team: @team", "web")])
        .await;
    assert_eq!(
        fixture
            .gateway
            .forwarded("/ | X-Team: @team", "x-text")
            .await,
        ["${HOME}"]
    );
}

#[test]
fn reads_what_docker_and_podman_send() {
    let summary = json!({"Id": "1", "Names": ["/web/db", "/db"], "Labels": null, "NetworkSettings": {"Networks": null}});
    let mut container = Container::from(serde_json::from_value::<Summary>(summary).unwrap());
    let details = json!({
        "State": {"Status": "paused", "Running": true, "Health": {"Status": "", "Log": null}},
        "Config": {"ExposedPorts": {"53/udp": {}, "80/tcp": {}}},
        "NetworkSettings": {"Ports": {"80/tcp": null}, "Networks": {"six": {"IPAddress": "", "GlobalIPv6Address": "fd00::2"}}},
    });
    container.add_details(serde_json::from_value(details).unwrap());
    assert_eq!(container.name, "db");
    assert!(!container.is_running && container.is_healthy);
    assert_eq!(container.ports, [80].into());
    assert_eq!(container.networks["six"].address, "fd00::2".parse().ok());
}

#[tokio::test]
async fn each_host_goes_to_the_first_container_that_runs() {
    let mut fixture = Fixture::new();
    fixture
        .run("old", "dgate.hosts=app.test,old.test")
        .is_running = false;
    fixture.run("new", "dgate.hosts=App.Test.,www.app.test");
    fixture.run("late", "dgate.hosts=www.app.test,late.test");
    fixture
        .expect(&[
            ("/", "new"),
            ("www.app.test/", "new"),
            ("old.test/", "503"),
            ("late.test/", "late"),
        ])
        .await;
}

#[tokio::test]
async fn a_route_never_gets_all_hosts_by_mistake() {
    let mut fixture = Fixture::new();
    for hosts in [
        "dgate.hosts=",
        "dgate.hosts=[app.test",
        "dgate.host=app.test",
    ] {
        fixture.run("web", &format!("{hosts}\ndgate.paths=/**"));
        fixture.expect(&[("other.test/", "404")]).await;
        fixture.assert_problem("no valid host");
    }
}

#[tokio::test]
async fn a_service_retained_by_a_manual_route_loses_its_endpoints() {
    let mut fixture = Fixture::new();
    fixture.run("web", HOST);
    fixture.expect(&[("/", "web")]).await;
    let resources = translate(&fixture.containers, &fixture.settings, &fixture.setup).resources();
    let service = &resources[0].resource.key.name;
    fixture
        .gateway
        .apply_manually(&format!(
            "{{routes: [{{name: own, hosts: [own.test], service: {service}}}]}}"
        ))
        .await;
    fixture.containers.clear();
    fixture.expect(&[("own.test/", "503")]).await;
}

#[tokio::test]
async fn oversized_labels_affect_only_their_container() {
    let mut fixture = Fixture::new();
    fixture.run("other", "dgate.hosts=other.test");
    let aliases = |levels: usize| {
        let lists =
            (0..levels).map(|at| format!(",&a{} [{}]", at + 1, format!("*a{at},").repeat(9)));
        format!("dgate.route.tags=[&a0 x{}]", lists.collect::<String>())
    };
    let paths = Vec::from_iter((0..30).map(|at| format!("/{at}"))).join(",");
    for (labels, cause) in [
        (aliases(5), "aliases expand"),
        (aliases(3), "more than 8 times"),
        (
            format!("dgate.route.tags={}", "x".repeat(300_000)),
            "256 KiB",
        ),
        (
            format!(
                "dgate.paths={paths}\ndgate.route.tags={}",
                "x".repeat(200_000)
            ),
            "4 MiB",
        ),
    ] {
        fixture.run("web", &format!("{HOST}\n{labels}"));
        fixture
            .expect(&[("/1", "500"), ("other.test/", "other")])
            .await;
        fixture.assert_problem(cause);
    }
}

#[tokio::test]
async fn swarm_gets_a_warning_until_one_of_its_containers_has_labels() {
    let mut fixture = Fixture::new();
    fixture.run("db", "com.docker.swarm.service.name=db");
    fixture.expect(&[("/", "404")]).await;
    fixture.assert_problem("`deploy.labels`");
    fixture.run(
        "web",
        "com.docker.swarm.service.name=web\ndgate.hosts=app.test",
    );
    fixture.expect(&[("/", "web")]).await;
    assert_eq!(fixture.problems, "");
}
