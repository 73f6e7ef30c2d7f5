//! Tests TLS on Gateway listeners: client certificates, SNI matching and closed connections.

use super::fixture::{Fixture, certificate};
use super::https_client::Authority;

/// An HTTPS client that trusts the `*.app.test` certificate in the `site` Secret.
struct HttpsClient(Authority);

impl HttpsClient {
    fn new(fixture: &mut Fixture) -> Self {
        let authority = Authority::new();
        let [cert, key] = authority.issue(&["*.app.test"]);
        fixture.secret("site", &[("tls.crt", &cert), ("tls.key", &key)]);
        Self(authority)
    }

    /// Returns the response status, or `None` if the connection fails. Both names are subdomain
    /// labels of `app.test`.
    async fn status(
        &self,
        fixture: &Fixture,
        server_name: &str,
        host: &str,
        identity: Option<&[String; 2]>,
    ) -> Option<u16> {
        let server_name = format!("{server_name}.app.test");
        let target = format!("{host}.app.test/");
        let response = self
            .0
            .send_with_sni(fixture, &server_name, &target, identity)
            .await;
        response.split_once(' ')?.0.parse().ok()
    }
}

fn https(label: &str) -> String {
    format!(
        "{{name: '{label}', hostname: '{label}.app.test', port: 443, protocol: HTTPS, tls: {{certificateRefs: [{{name: site}}]}}}}"
    )
}

/// Gives `edge` a listener for `*.app.test` that trusts the Secret `clients`.
fn validate_clients(fixture: &mut Fixture, mode: &str) {
    let tls = format!(
        "{{validation: {{mode: {mode}, caCertificateRefs: [{{kind: Secret, name: clients}}]}}}}"
    );
    let listener = https("*");
    fixture.put_gateway(
        "edge",
        &format!(
            "listeners: [{listener}], tls: {{frontend: {{perPort: [{{port: 443, tls: {tls}}}]}}}}"
        ),
    );
    fixture.attach("a", "name: edge");
}

#[tokio::test]
async fn a_newer_gateway_cannot_disable_client_validation() {
    let mut fixture = Fixture::new().await;
    let client = HttpsClient::new(&mut fixture);
    let partner = certificate("partner");
    let untrusted = certificate("stranger");
    let statuses = async |fixture: &Fixture| {
        let mut all = Vec::new();
        for identity in [Some(&partner), Some(&untrusted), None] {
            all.push(client.status(fixture, "www", "www", identity).await);
        }
        all
    };
    fixture.secret("clients", &[("ca.crt", &partner[0])]);
    validate_clients(&mut fixture, "AllowValidOnly");
    fixture.put_gateway("young", &format!("listeners: [{}]", https("www")));
    fixture.sync().await;
    assert_eq!(statuses(&fixture).await, [Some(200), None, None]);
    assert_eq!(
        fixture.warnings("Gateway edge") + &fixture.warnings("HTTPRoute a"),
        ""
    );
    assert!(
        fixture
            .conditions("Gateway young", "/listeners/0")
            .ends_with("Conflicted")
    );

    fixture.secret("clients", &[("ca.crt", &untrusted[0])]);
    fixture.sync().await;
    assert_eq!(statuses(&fixture).await, [None, Some(200), None]);

    validate_clients(&mut fixture, "AllowInsecureFallback");
    fixture.sync().await;
    assert_eq!(statuses(&fixture).await, [Some(200); 3]);
    assert!(
        fixture
            .conditions("Gateway edge", "")
            .ends_with("InsecureFrontendValidationMode")
    );
}

#[tokio::test]
async fn a_connection_serves_only_the_hosts_of_its_listener() {
    let mut fixture = Fixture::new().await;
    let client = HttpsClient::new(&mut fixture);
    fixture.listeners(&format!("[{}, {}]", https("*"), https("admin")));
    fixture.attach("a", "name: edge");
    fixture.sync().await;
    for (server_name, host, status) in [
        ("www", "api", 200),
        ("admin", "admin", 200),
        ("www", "admin", 421),
        ("admin", "www", 421),
    ] {
        assert_eq!(
            client.status(&fixture, server_name, host, None).await,
            Some(status),
            "{server_name} {host}"
        );
    }
}

#[tokio::test]
async fn a_passthrough_host_without_a_route_or_a_backend_is_not_decrypted() {
    let mut fixture = Fixture::new().await;
    let client = HttpsClient::new(&mut fixture);
    fixture.attach("a", "name: edge");
    let passthrough = "name: vault, port: 443, protocol: TLS, tls: {mode: Passthrough}";
    fixture.listeners(&format!(
        "[{}, {{{passthrough}, hostname: vault.app.test}}]",
        https("*")
    ));
    fixture.sync().await;
    assert_eq!(client.status(&fixture, "vault", "vault", None).await, None);
    assert_eq!(fixture.warnings("Gateway edge"), "");

    fixture.listeners(&format!("[{}]", https("*")));
    fixture.put_gateway("second", &format!("listeners: [{{{passthrough}}}]"));
    fixture.put("TLSRoute vault", "{parentRefs: [{name: second}], hostnames: [vault.app.test], rules: [{backendRefs: [{name: none, port: 80}]}]}");
    fixture.sync().await;
    assert_eq!(client.status(&fixture, "vault", "vault", None).await, None);
    assert_eq!(
        client.status(&fixture, "www", "vault", None).await,
        Some(421)
    );
    assert_eq!(client.status(&fixture, "www", "www", None).await, Some(200));
}

#[tokio::test]
async fn a_gateway_ca_grants_no_access_to_an_ingress_with_its_own_ca() {
    let mut fixture = Fixture::new().await;
    let client = HttpsClient::new(&mut fixture);
    fixture.secret("staff", &[("ca.crt", &certificate("staff")[0])]);
    fixture.ingress(
        "web",
        "{auth-tls-secret: shop/staff}",
        &["Prefix / b"],
        "{ingressClassName: nginx, host: www.app.test}",
    );
    fixture.sync().await;
    let partner = certificate("partner");
    fixture.secret("clients", &[("ca.crt", &partner[0])]);
    validate_clients(&mut fixture, "AllowValidOnly");
    fixture.sync().await;
    assert_eq!(
        client.status(&fixture, "www", "www", Some(&partner)).await,
        Some(500)
    );
    fixture.assert_warning("Ingress web", "Gateway shop/edge validates");
}

#[tokio::test]
async fn a_new_gateway_does_not_lock_the_clients_of_an_older_ingress_out() {
    let mut fixture = Fixture::new().await;
    let client = HttpsClient::new(&mut fixture);
    fixture.ingress(
        "web",
        "{}",
        &["Prefix / b"],
        "{ingressClassName: nginx, host: www.app.test, tls: [{secretName: site}]}",
    );
    fixture.secret("clients", &[("ca.crt", &certificate("partner")[0])]);
    let tls =
        "{frontend: {default: {validation: {caCertificateRefs: [{kind: Secret, name: clients}]}}}}";
    fixture.put_gateway("young", &format!("listeners: [{}], tls: {tls}", https("*")));
    fixture.sync().await;
    assert_eq!(client.status(&fixture, "www", "www", None).await, Some(200));
    fixture.assert_warning("Gateway young", "the older Ingress shop/web");
}
