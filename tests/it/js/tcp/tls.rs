//! Tests of TLS sockets in modules: direct TLS, STARTTLS upgrades, and certificate verification.

use super::*;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::sync::mpsc;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};

/// Whether a server requires a client certificate.
#[derive(Clone, Copy)]
enum ClientAuth {
    None,
    Required,
}

/// A CA, and a leaf certificate for `localhost` with its key, which both servers and clients use.
struct Certificates {
    authority: rcgen::Certificate,
    leaf: rcgen::Certificate,
    key: KeyPair,
}

impl Certificates {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "CA");
        let authority_key = KeyPair::generate().unwrap();
        let authority = params.self_signed(&authority_key).unwrap();
        let issuer = Issuer::new(params, authority_key);
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "db");
        let key = KeyPair::generate().unwrap();
        let leaf = params.signed_by(&key, &issuer).unwrap();
        Self {
            authority,
            leaf,
            key,
        }
    }

    fn server_config(&self, client_auth: ClientAuth) -> Arc<ServerConfig> {
        let provider = Arc::new(tokio_rustls::rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap();
        let builder = if matches!(client_auth, ClientAuth::Required) {
            let mut roots = RootCertStore::empty();
            roots.add(self.authority.der().clone()).unwrap();
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build();
            builder.with_client_cert_verifier(verifier.unwrap())
        } else {
            builder.with_no_client_auth()
        };
        let chain: Vec<CertificateDer> = vec![self.leaf.der().clone()];
        let key = PrivateKeyDer::Pkcs8(self.key.serialize_der().into());
        let mut config = builder.with_single_cert(chain, key).unwrap();
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Arc::new(config)
    }

    fn echo_server(&self, client_auth: ClientAuth) -> Server {
        let config = self.server_config(client_auth);
        Server::start(move |stream| echo(accept_tls(&config, stream)))
    }

    /// Responds to `STARTTLS` with these bytes, and then echoes with TLS.
    fn upgrading_server(&self, response: &'static str) -> Server {
        let config = self.server_config(ClientAuth::None);
        Server::start(move |mut stream| {
            stream.read_exact(&mut [0; "STARTTLS".len()])?;
            stream.write_all(response.as_bytes())?;
            echo(accept_tls(&config, stream))
        })
    }
}

fn accept_tls(config: &Arc<ServerConfig>, stream: TcpStream) -> impl Read + Write + use<> {
    StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), stream)
}

/// Like `assert_results`, with TLS echo servers at `env.PORT` and at `env.MTLS`, which requires a
/// client certificate. `attempt(options)` returns the echo of `hello`, or the error code.
async fn assert_tls_results(actions: &str, results: Value) {
    let top_level = "
        const ca = env.CA;
        const open = (options, port = env.PORT) => tls.connect({ port, host: 'localhost', ...options });
        const attempt = (options, port) => ask(open(options, port), 'hello').catch((error) => error.code);";
    let certificates = Certificates::new();
    let server = certificates.echo_server(ClientAuth::None);
    let mutual_tls_server = certificates.echo_server(ClientAuth::Required);
    let env = json!({
        "PORT": server.port,
        "MTLS": mutual_tls_server.port,
        "CA": certificates.authority.pem(),
        "OTHER_CA": Certificates::new().leaf.pem(),
        "CERT": certificates.leaf.pem(),
        "KEY": certificates.key.serialize_pem(),
    });
    let source = actions_source(top_level, actions);
    let gateway = gateway(&[("app", &source, loopback_fields(env))], None);
    assert_results(&gateway, results).await;
}

#[tokio::test]
async fn verifies_certificate_according_to_options() {
    let actions = "
        trusted: () => attempt({ ca }),
        asBytes: () => attempt({ secureContext: tls.createSecureContext({ ca: [env.OTHER_CA, Buffer.from(ca)] }) }),
        otherAuthority: () => attempt({ ca: env.OTHER_CA }),
        otherName: () => attempt({ ca, host: '127.0.0.1' }),
        servername: () => attempt({ ca, host: '127.0.0.1', servername: 'localhost' }),
        withoutNameCheck: () => attempt({ ca, host: '127.0.0.1', checkServerIdentity() {} }),
        chainWithoutNameCheck: () => attempt({ ca: env.OTHER_CA, checkServerIdentity() {} }),
        wrappedNameCheck: () => attempt({ ca, servername: 'db.test', checkServerIdentity: (...given) => tls.checkServerIdentity(...given) }),
        caIsNotPem: async () => (await failure(once(open({ ca: 'ca.pem' }), 'secureConnect'))).message.split(':')[0],
        async verificationNotEnforced() {
            const sockets = [ca, env.OTHER_CA].map((ca) => open({ ca, rejectUnauthorized: false }));
            await Promise.all(sockets.map((socket) => once(socket, 'secureConnect')));
            return sockets.map((socket) => [socket.authorized, socket.authorizationError]);
        },";
    let untrusted = "UNABLE_TO_VERIFY_LEAF_SIGNATURE";
    let results = json!({
        "trusted": "hello",
        "asBytes": "hello",
        "otherAuthority": untrusted,
        "otherName": "ERR_TLS_CERT_ALTNAME_INVALID",
        "servername": "hello",
        "withoutNameCheck": "hello",
        "chainWithoutNameCheck": untrusted,
        "wrappedNameCheck": "ERR_TLS_CERT_ALTNAME_INVALID",
        "caIsNotPem": "`ca` contains no PEM certificate",
        // `authorized` and `authorizationError`, with the right CA and then with another.
        "verificationNotEnforced": [[true, null], [false, untrusted]],
    });
    assert_tls_results(actions, results).await;
}

#[tokio::test]
async fn sends_client_certificate_only_if_given() {
    let actions = "
        client: () => attempt({ ca, cert: env.CERT, key: env.KEY }, env.MTLS),
        noClient: async () => (await failure(ask(open({ ca }, env.MTLS), 'hello'))).message.split(':')[0],";
    let results = json!({
        "client": "hello",
        "noClient": "the upstream requires a client certificate",
    });
    assert_tls_results(actions, results).await;
}

#[tokio::test]
async fn describes_established_session() {
    let actions = "
        async session() {
            const socket = tls.connect(env.PORT, 'localhost', { ca, ALPNProtocols: ['postgresql'] });
            await once(socket, 'secureConnect');
            const { subject, issuer, subjectaltname, valid_from, raw } = socket.getPeerCertificate();
            const rawMatchesPem = env.CERT.replace(/\\s/g, '').includes(raw.toString('base64'));
            return {
                subject: subject.CN, issuer: issuer.CN, subjectaltname, valid_from, rawMatchesPem,
                protocol: socket.getProtocol(), alpn: socket.alpnProtocol, isReused: socket.isSessionReused(),
            };
        },";
    let results = json!({
        "session": {
            "subject": "db",
            "issuer": "CA",
            "subjectaltname": "DNS:localhost",
            // The default of `rcgen`.
            "valid_from": "Jan  1 00:00:00 1975 GMT",
            "rawMatchesPem": true,
            "protocol": "TLSv1.3",
            "alpn": "postgresql",
            "isReused": false,
        },
    });
    assert_tls_results(actions, results).await;
}

#[tokio::test]
async fn check_server_identity_matches_alternative_names() {
    let actions = "
        names() {
            const matches = (host, subjectaltname) => !tls.checkServerIdentity(host, { subjectaltname });
            return {
                wildcardForOneLabel: matches('a.db.test', 'DNS:*.db.test'),
                wildcardForTwoLabels: matches('a.b.db.test', 'DNS:*.db.test'),
                wildcardUnderTopLevelDomain: matches('db.test', 'DNS:*.test'),
                secondNameInOtherSpelling: matches('DB.test.', 'DNS:x, DNS:db.test'),
                addressInOtherSpelling: matches('::1', 'IP Address:0:0:0:0:0:0:0:1'),
                addressListedAsName: matches('10.0.0.1', 'DNS:10.0.0.1'),
            };
        },";
    let results = json!({
        "names": {
            "wildcardForOneLabel": true,
            "wildcardForTwoLabels": false,
            "wildcardUnderTopLevelDomain": false,
            "secondNameInOtherSpelling": true,
            "addressInOtherSpelling": true,
            "addressListedAsName": false,
        },
    });
    assert_tls_results(actions, results).await;
}

#[tokio::test]
async fn sends_nothing_to_rejected_server() {
    let actions = "
        async rejected() {
            const options = { ca: env.CA, checkServerIdentity: () => new Error('not pinned') };
            return (await failure(ask(tls.connect(env.PORT, 'localhost', options), 'password'))).message;
        },";
    let certificates = Certificates::new();
    let config = certificates.server_config(ClientAuth::None);
    let (sender, received) = mpsc::channel();
    let server = Server::start(move |stream| {
        let mut bytes = Vec::new();
        let _ = accept_tls(&config, stream).read_to_end(&mut bytes);
        sender.send(bytes).unwrap();
        Ok(())
    });
    let env = json!({"PORT": server.port, "CA": certificates.authority.pem()});
    let gateway = start_actions(actions, loopback_fields(env));
    assert_eq!(call(&gateway, "rejected").await, "not pinned");
    assert_eq!(received.recv_timeout(DEADLINE).unwrap(), b"");
}

/// Like `assert_results`, with three servers that switch to TLS after `STARTTLS`. Before they do,
/// `env.SILENT` sends nothing, `env.CONFIRMS` sends one byte, and `env.INJECTS` sends extra bytes.
async fn assert_starttls_results(actions: &str, results: Value) {
    let top_level = "
        const ca = env.CA;
        const connectPlain = (port) => connect(`localhost:${port}`, { secureTransport: 'starttls' });";
    let certificates = Certificates::new();
    let silent = certificates.upgrading_server("");
    let confirms = certificates.upgrading_server("S");
    let injects = certificates.upgrading_server("S and a forged answer");
    let env = json!({"SILENT": silent.port, "CONFIRMS": confirms.port, "INJECTS": injects.port, "CA": certificates.authority.pem()});
    let source = actions_source(top_level, actions);
    let gateway = gateway(&[("app", &source, loopback_fields(env))], None);
    assert_results(&gateway, results).await;
}

#[tokio::test]
async fn upgrades_plain_socket_to_tls() {
    let actions = "
        async node() {
            const plain = net.connect(env.CONFIRMS, 'localhost');
            await ask(plain, 'STARTTLS');
            const secure = tls.connect({ socket: plain, ca });
            const answer = await ask(secure, 'hello');
            await Promise.all([closing(plain), closing(secure.end())]);
            return answer;
        },
        nodeWhileConnecting() {
            const plain = net.connect(env.SILENT, 'localhost');
            for (const part of ['START', 'TLS']) plain.write(part);
            return ask(tls.connect({ socket: plain, ca }), 'hello');
        },
        async workers() {
            const plain = connectPlain(env.SILENT);
            const written = plain.writable.getWriter().write(bytes('STARTTLS'));
            const secure = plain.startTls({ ca });
            const writer = secure.writable.getWriter();
            const order = [];
            await Promise.all([plain.closed.then(() => order.push('closed')), writer.ready.then(() => order.push('ready')), written]);
            await writer.write(bytes('hello'));
            const { value } = await secure.readable.getReader().read();
            return [...order, new TextDecoder().decode(value)];
        },";
    let results = json!({
        "node": "hello",
        "nodeWhileConnecting": "hello",
        // The new writer is ready before the plain socket closes. The echo follows.
        "workers": ["ready", "closed", "hello"],
    });
    assert_starttls_results(actions, results).await;
}

#[tokio::test]
async fn rejects_upgrade_with_unread_plaintext() {
    let actions = "
        async nodeUnread() {
            const plain = net.connect(env.CONFIRMS, 'localhost');
            plain.write('STARTTLS');
            await once(plain, 'readable');
            return codeOf(once(tls.connect({ socket: plain, ca }), 'secureConnect'));
        },
        async workersUnread() {
            const plain = connectPlain(env.INJECTS);
            await plain.writable.getWriter().write(bytes('STARTTLS'));
            await plain.readable.getReader({ mode: 'byob' }).read(new Uint8Array(1));
            return codeOf(plain.startTls({ ca }).opened);
        },";
    let results = json!({"nodeUnread": "EPROTO", "workersUnread": "EPROTO"});
    assert_starttls_results(actions, results).await;
}

#[tokio::test]
async fn fails_only_upgraded_socket_for_wrong_server_name() {
    let actions = "
        async wrongName() {
            const plain = connectPlain(env.SILENT);
            plain.writable.getWriter().write(bytes('STARTTLS'));
            const secure = plain.startTls({ ca, expectedServerHostname: 'db.test' });
            return Promise.all([secure.closed, plain.closed].map(codeOf));
        },";
    let results = json!({"wrongName": ["ERR_TLS_CERT_ALTNAME_INVALID", "no failure"]});
    assert_starttls_results(actions, results).await;
}
