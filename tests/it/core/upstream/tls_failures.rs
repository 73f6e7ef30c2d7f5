//! Tests of legacy upstream certificates, and of TLS error messages.

use std::net::SocketAddr;
use std::sync::Arc;

use dgate_core::upstream::{Fetcher, TlsConfig};
use dgate_tests::process::TestDir;
use rcgen::{CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};
use serde_json::{Value, json};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::aws_lc_rs::{default_provider, sign::any_supported_type};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};

use super::tls::{
    Authority, authority, https_client, self_signed, serve, serve_with, tls_config_trusting,
};
use super::*;

/// A server with any certificate and any key, even if they do not belong together. With
/// `client_ca`, it requires a client certificate from that authority.
async fn serve_certificate(
    certificate: &[u8],
    key: &KeyPair,
    version: &'static SupportedProtocolVersion,
    client_ca: Option<&Authority>,
) -> SocketAddr {
    let provider = Arc::new(default_provider());
    let key = any_supported_type(&PrivateKeyDer::try_from(key.serialize_der()).unwrap()).unwrap();
    let identity = CertifiedKey::new(vec![certificate.to_vec().into()], key);
    let verifier = match client_ca {
        Some(authority) => {
            let mut roots = RootCertStore::empty();
            roots.add(authority.der().clone()).unwrap();
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
                .build()
                .unwrap()
        }
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    serve_with(TlsAcceptor::from(Arc::new(config))).await
}

/// Splits off the first DER element. Returns its content, and the bytes after the element.
fn der_element(der: &[u8]) -> (&[u8], &[u8]) {
    // 0x81 and 0x82 announce a length of one and two bytes.
    match der[1] {
        0x81 => der[3..].split_at(der[2].into()),
        0x82 => der[4..].split_at(u16::from_be_bytes([der[2], der[3]]).into()),
        short => der[2..].split_at(short.into()),
    }
}

/// Wraps `content` in a DER sequence (tag 0x30).
fn der_sequence(content: &[u8]) -> Vec<u8> {
    let head = match (content.len() as u16).to_be_bytes() {
        [0, short @ ..0x80] => vec![0x30, short],
        [0, low] => vec![0x30, 0x81, low],
        [high, low] => vec![0x30, 0x82, high, low],
    };
    [&head, content].concat()
}

/// A certificate of X.509 version 1, which has no version field and no extensions. Its own
/// signature is invalid.
fn version_1_certificate(key: &KeyPair) -> Vec<u8> {
    let modern = CertificateParams::default().self_signed(key).unwrap();
    let (fields, signature) = der_element(der_element(modern.der()).0);
    let (_version, fields) = der_element(fields);
    // Skip six fields: the serial number, algorithm, issuer, validity, subject and public key.
    let extensions = (0..6).fold(fields, |rest, _| der_element(rest).1);
    let signed = der_sequence(&fields[..fields.len() - extensions.len()]);
    der_sequence(&[&signed, signature].concat())
}

fn as_pem(der: &[u8]) -> String {
    let base64 = data_encoding::BASE64.encode(der);
    format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n")
}

fn new_key() -> KeyPair {
    KeyPair::generate().unwrap()
}

fn tls_config(json: Value) -> TlsConfig {
    serde_json::from_value(json).unwrap()
}

fn skip_verify_config() -> TlsConfig {
    tls_config(json!({"skip_verify": true}))
}

/// Sends a request that must fail, and returns the text of its cause.
async fn failure_cause(addr: SocketAddr, protocol: Protocol, tls: TlsConfig) -> String {
    let upstream = https_client("localhost", addr, protocol, tls);
    call_upstream(&upstream, get("/"))
        .await
        .unwrap_err()
        .error_chain()
        .unwrap()
}

/// Checks that a message contains all `parts`, and no Rust type name, such as `UnknownIssuer`.
#[track_caller]
fn assert_readable_message(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "no `{part}` in: {message}");
    }
    let is_type_name = |word: &str| {
        let is_camel_case = word
            .as_bytes()
            .windows(2)
            .any(|two| two[0].is_ascii_lowercase() && two[1].is_ascii_uppercase());
        // `ChaCha` is the name of a cipher.
        word.starts_with(char::is_uppercase) && is_camel_case && word != "ChaCha"
    };
    assert!(
        !message
            .split(|c: char| !c.is_alphabetic())
            .any(is_type_name),
        "{message}"
    );
}

fn key_algorithms() -> [&'static rcgen::SignatureAlgorithm; 3] {
    [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ED25519,
    ]
}

#[tokio::test]
async fn accepts_version_1_certificate_only_with_skip_verify() {
    for algorithm in key_algorithms() {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let certificate = version_1_certificate(&key);
        for version in [&TLS12, &TLS13] {
            let addr = serve_certificate(&certificate, &key, version, None).await;
            let upstream = https_client("localhost", addr, Protocol::Auto, skip_verify_config());
            let response = call_upstream(&upstream, get("/")).await.unwrap();
            assert_eq!(response.status(), 200);

            let verifying = tls_config_trusting(&authority());
            let message = failure_cause(addr, Protocol::Auto, verifying).await;
            assert_readable_message(&message, &["version 1", "`tls.skip_verify`"]);
        }
    }
}

/// The server signs the handshake with a key that is not its certificate's. A short RSA key causes
/// the same error, so the message also names the minimum size.
#[tokio::test]
async fn skip_verify_checks_handshake_of_version_1_certificate() {
    for algorithm in key_algorithms() {
        let certificate = version_1_certificate(&KeyPair::generate_for(algorithm).unwrap());
        let other_key = KeyPair::generate_for(algorithm).unwrap();
        for version in [&TLS12, &TLS13] {
            let addr = serve_certificate(&certificate, &other_key, version, None).await;
            let message = failure_cause(addr, Protocol::Auto, skip_verify_config()).await;
            assert_readable_message(
                &message,
                &["signature of the upstream's TLS handshake", "2048 bits"],
            );
        }
    }
}

#[tokio::test]
async fn certificate_error_names_cause_and_suggested_skip_verify_works() {
    type Change = fn(&mut CertificateParams);
    fn names(names: &[&str]) -> Vec<rcgen::SanType> {
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        CertificateParams::new(names).unwrap().subject_alt_names
    }
    // Each case: a defect of the certificate, and the expected parts of the message.
    let cases: [(Change, &[&str]); 7] = [
        (
            |params| params.not_after = date_time_ymd(2001, 2, 3),
            &["expired on Sat, 03 Feb 2001", "renew"],
        ),
        (
            |params| params.not_before = date_time_ymd(3000, 1, 1),
            &["not valid before", "3000", "clocks"],
        ),
        (
            |params| params.subject_alt_names = names(&["shop.test", "10.0.0.7"]),
            &[
                "is for `shop.test`, `10.0.0.7`, and not for `localhost`",
                "`tls.server_name`",
            ],
        ),
        (
            |params| params.subject_alt_names = names(&["a", "b", "c", "d", "e", "f", "g"]),
            &["`e`, 2 more"],
        ),
        (
            |params| params.subject_alt_names.clear(),
            &["subjectAltName", "common name"],
        ),
        (
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
            &["serverAuth"],
        ),
        (
            |params| {
                // An OID that is reserved for examples, with an ASN.1 NULL as its value.
                let mut extension = CustomExtension::from_oid_content(&[2, 999, 1], vec![5, 0]);
                extension.set_criticality(true);
                params.custom_extensions.push(extension);
            },
            &["critical extension"],
        ),
    ];
    let authority = authority();
    let key = new_key();
    for (change, parts) in cases {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        change(&mut params);
        let certificate = params.signed_by(&key, &authority).unwrap();
        let addr = serve_certificate(certificate.der(), &key, &TLS13, None).await;
        let message = failure_cause(addr, Protocol::Auto, tls_config_trusting(&authority)).await;
        assert_readable_message(&message, parts);

        // The message suggests `tls.skip_verify`, and that setting works.
        assert_readable_message(&message, &["`tls.skip_verify`"]);
        let upstream = https_client("localhost", addr, Protocol::Auto, skip_verify_config());
        assert!(
            call_upstream(&upstream, get("/")).await.is_ok(),
            "{message}"
        );
    }
}

#[tokio::test]
async fn untrusted_certificate_error_suggests_only_available_settings() {
    let (certificate, key) = self_signed(|_| ());
    let self_signed_server = serve_certificate(certificate.der(), &key, &TLS13, None).await;
    let (unrelated_ca, _) = self_signed(|params| {
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "other")
    });
    let ca_signed_server = serve(&authority(), &[]).await;
    for (addr, trusted) in [
        (self_signed_server, unrelated_ca.pem()),
        (ca_signed_server, unrelated_ca.pem()),
        // The trusted CA has the same name as the server's CA, but a different key.
        (ca_signed_server, authority().pem()),
    ] {
        let tls = tls_config(json!({"ca_cert": trusted}));
        let message = failure_cause(addr, Protocol::Auto, tls.clone()).await;
        assert_readable_message(
            &message,
            &["not trusted", "`tls.ca_cert`", "`tls.skip_verify`"],
        );

        // A `Fetcher` has no `tls` settings, so its message must not suggest them.
        let fetcher = Fetcher::new(tls, DEADLINE, 1024).unwrap();
        let request = http::Request::get(format!("https://{addr}/")).body(Bytes::new());
        let message = fetcher
            .send(request.unwrap())
            .await
            .unwrap_err()
            .to_string();
        assert_readable_message(&message, &["not trusted", "SSL_CERT_FILE"]);
        assert!(!message.contains("`tls."), "{message}");
    }
}

#[tokio::test]
async fn mtls_explains_missing_or_rejected_certificate_and_accepts_valid_one() {
    let client_authority = authority();
    let (certificate, key) = self_signed(|_| ());
    let client_key = new_key();
    let config_signed_by = |authority: &Authority| {
        let certificate = CertificateParams::default()
            .signed_by(&client_key, authority)
            .unwrap();
        tls_config(
            json!({"skip_verify": true, "client_cert": certificate.pem(), "client_key": client_key.serialize_pem()}),
        )
    };
    for version in [&TLS12, &TLS13] {
        let addr =
            serve_certificate(certificate.der(), &key, version, Some(&client_authority)).await;
        for protocol in [Protocol::Http1, Protocol::Http2] {
            let missing = failure_cause(addr, protocol, skip_verify_config()).await;
            assert_readable_message(
                &missing,
                &["requires a client certificate", "`tls.client_cert`"],
            );

            let rejected = failure_cause(addr, protocol, config_signed_by(&authority())).await;
            assert_readable_message(
                &rejected,
                &[
                    "does not accept the client certificate",
                    "`tls.client_cert`",
                ],
            );

            let upstream = https_client(
                "localhost",
                addr,
                protocol,
                config_signed_by(&client_authority),
            );
            assert_eq!(
                call_upstream(&upstream, get("/")).await.unwrap().status(),
                200
            );
        }
    }
}

#[tokio::test]
async fn suggests_fix_for_rejected_handshake() {
    // A TLS 1.2 record of type 21 with a fatal alert.
    let alert = |code: u8| vec![21, 3, 3, 0, 2, 2, code];
    // Each case: the upstream's reply to the ClientHello, and the expected parts of the message.
    // The alerts are handshake_failure, protocol_version, internal_error and unrecognized_name.
    let cases: [(Vec<u8>, &[&str]); 7] = [
        (
            b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec(),
            &["does not speak TLS", "http://"],
        ),
        (
            Vec::new(),
            &["closed the connection during the TLS handshake", "ECDHE"],
        ),
        (alert(40), &["alert 40", "ECDHE", "`tls.client_cert`"]),
        (alert(70), &["before 1.2"]),
        (alert(80), &["alert 80", "`tls.server_name`"]),
        (
            alert(112),
            &["no certificate for the requested name", "`tls.server_name`"],
        ),
        // A record of application data.
        (vec![23, 3, 3, 0, 1, 0], &["unexpected TLS message"]),
    ];
    for (reply, parts) in cases {
        let origin = RawUpstream::start(move |mut conn| {
            let reply = reply.clone();
            async move {
                // Read the ClientHello. The last two bytes of the record header are its length.
                let head = conn.read_exact(5).await?;
                conn.read_exact(u16::from_be_bytes([head[3], head[4]]).into())
                    .await?;
                conn.write(reply).await
            }
        });
        assert_readable_message(
            &failure_cause(origin.addr(), Protocol::Auto, skip_verify_config()).await,
            parts,
        );
    }
}

#[tokio::test]
async fn names_settings_that_upstream_cannot_meet() {
    let (certificate, key) = self_signed(|_| ());
    let tls12_server = serve_certificate(certificate.der(), &key, &TLS12, None).await;
    let strict = tls_config(json!({"skip_verify": true, "min_version": "1.3"}));
    assert_readable_message(
        &failure_cause(tls12_server, Protocol::Auto, strict).await,
        &["`tls.min_version`"],
    );

    let with_port = tls_config(json!({"skip_verify": true, "server_name": "shop.test:443"}));
    assert_readable_message(
        &failure_cause(tls12_server, Protocol::Auto, with_port).await,
        &["`shop.test:443`", "`tls.server_name`"],
    );

    let http1 = serve(&authority(), &["http/1.1"]).await;
    assert_readable_message(
        &failure_cause(http1, Protocol::Http2, skip_verify_config()).await,
        &["`protocol: auto`"],
    );
}

/// Builds a client with these settings. Without `ca_cert`, it skips the verification.
fn build_with_tls(mut tls: Value) -> Result<(), String> {
    tls["skip_verify"] = tls.get("ca_cert").is_none().into();
    Upstream::builder()
        .tls(tls_config(tls))
        .build()
        .map(drop)
        .map_err(|error| error.to_string())
}

#[test]
fn accepts_version_1_client_certificate() {
    let key = new_key();
    let version_1 = as_pem(&version_1_certificate(&key));
    assert_eq!(
        build_with_tls(json!({"client_cert": version_1, "client_key": key.serialize_pem()})),
        Ok(())
    );
}

#[test]
fn rejects_malformed_tls_material() {
    let key = new_key();
    let version_1 = as_pem(&version_1_certificate(&key));
    let damaged = as_pem(b"damaged");
    for (tls, part) in [
        (
            json!({"client_cert": version_1, "client_key": new_key().serialize_pem()}),
            "does not match",
        ),
        (
            json!({"client_cert": damaged, "client_key": key.serialize_pem()}),
            "client_cert contains a malformed",
        ),
        (
            json!({"client_cert": version_1, "client_key": damaged.replace("CERTIFICATE", "PRIVATE KEY")}),
            "client_key is malformed",
        ),
        (json!({"ca_cert": damaged}), "ca_cert contains a malformed"),
    ] {
        assert_readable_message(&build_with_tls(tls).unwrap_err(), &[part]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_health_check_and_telemetry_errors_name_their_own_ca_setting() {
    let url = format!("https://{}", serve(&authority(), &[]).await);
    let source = format!(
        "export const requestHandler = () => fetch('{url}').catch((e) => new Response(e.message));"
    );
    let config = json!({
        "version": 1,
        "proxy": {"listen": "127.0.0.1:0"},
        "admin": {"listen": "127.0.0.1:0"},
        "telemetry": {"otlp": {"endpoint": url}},
        "resources": {
            "services": [{"name": "a", "urls": [url], "health_check": {"active": {"interval": "20ms", "timeout": "10s"}}}],
            "modules": [{"name": "m", "source": source, "permissions": {"net": ["127.0.0.1"]}}],
            "routes": [{"name": "m", "paths": ["/"], "modules": ["m"]}],
        },
    });
    for (roots, cause) in [
        (authority().pem(), "not trusted"),
        (String::new(), "the system has no trusted certificates"),
    ] {
        let dir = TestDir::new()
            .file("dgate.yaml", &config.to_string())
            .file("roots.pem", &roots);
        let gateway = dir.env("SSL_CERT_FILE", "roots.pem").serve(&[]);

        // The module responds with the error message of its `fetch`.
        let fetched = dgate_tests::client::get(gateway.addr(), "/").await.text();
        assert_readable_message(&fetched, &[cause, "SSL_CERT_FILE"]);
        // The active health check logs its failure.
        assert_readable_message(
            &gateway.wait_for_line("endpoint gets no requests"),
            &[cause, "`tls.ca_cert`"],
        );
        // A shutdown flushes the telemetry export immediately.
        gateway.signal("TERM");
        assert_readable_message(
            &gateway.wait_for_line("cannot export telemetry"),
            &[cause, "`telemetry.otlp.ca_cert_file`"],
        );
    }
}

#[tokio::test]
async fn verifies_subject_alt_names_instead_of_server_name() {
    let spiffe_id = "spiffe://shop.test/billing";
    let key = new_key();
    let mut params =
        CertificateParams::new(["localhost".to_owned(), "*.shop.test".to_owned()]).unwrap();
    params
        .subject_alt_names
        .push(rcgen::SanType::URI(spiffe_id.try_into().unwrap()));
    let certificate = params.self_signed(&key).unwrap();
    let addr = serve_certificate(certificate.der(), &key, &TLS13, None).await;

    // One matching name is enough, although `server_name` does not match.
    for name in [spiffe_id, "a.shop.test", "*.shop.test"] {
        let tls = json!({"ca_cert": certificate.pem(), "server_name": "other.test", "subject_alt_names": ["no.test", name]});
        let upstream = https_client("localhost", addr, Protocol::Auto, tls_config(tls));
        assert!(call_upstream(&upstream, get("/")).await.is_ok(), "{name}");
    }

    // A prefix of the URI does not match, and neither does the parent domain of the wildcard.
    for name in ["spiffe://shop.test/bill", "shop.test"] {
        let tls = tls_config(json!({"ca_cert": certificate.pem(), "subject_alt_names": [name]}));
        assert_readable_message(
            &failure_cause(addr, Protocol::Auto, tls).await,
            &["`tls.subject_alt_names`"],
        );
    }

    // A matching name does not replace the check of the issuer.
    let untrusted =
        tls_config(json!({"ca_cert": authority().pem(), "subject_alt_names": [spiffe_id]}));
    assert_readable_message(
        &failure_cause(addr, Protocol::Auto, untrusted).await,
        &["`tls.ca_cert`"],
    );
}
