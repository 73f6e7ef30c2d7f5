"""QUIC connections, with aioquic as the client: ports, certificates, limits and restarts."""

import datetime
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

import pytest
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import DataReceived, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import HandshakeCompleted
from aioquic.tls import Epoch
from conftest import DGATE, free_port, until
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

REFUSED, NO_ERROR, ALERT = 0x2, 0x100, 0x100
UNKNOWN_CA, UNRECOGNIZED_NAME, CERTIFICATE_REQUIRED, NO_APPLICATION_PROTOCOL = 48, 112, 116, 120


class Certificate:
    """A certificate for a name. Without an issuer, it is an authority."""

    def __init__(self, name, issuer=None):
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
        signer = issuer or self
        self.cert = (
            x509.CertificateBuilder(signer.name, self.name, self.key.public_key(), x509.random_serial_number())
            .not_valid_before(now - day)
            .not_valid_after(now + 90 * day)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), False)
            .add_extension(x509.BasicConstraints(issuer is None, None), True)
            .sign(signer.key, hashes.SHA256())
        )
        pem = serialization.Encoding.PEM
        key = self.key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        self.pem = {"cert": self.cert.public_bytes(pem).decode(), "key": key.decode()}


CA = Certificate("ca.test")
SHOP, BANK = Certificate("shop.test", CA), Certificate("bank.test", CA)


class Client:
    """One connection. Its socket is connected, so it takes packets only from the address that it has called."""

    def __init__(self, port, name="shop.test", host="127.0.0.1", source=None, **settings):
        self.tickets, self.responses, self.handshake, self.received = [], {}, None, []
        self.name, self.address = name, (host, port)
        settings = {"alpn_protocols": ["h3"], "verify_mode": ssl.CERT_NONE, **settings}
        config = QuicConfiguration(server_name=name, **settings)
        self.quic = QuicConnection(configuration=config, session_ticket_handler=self.tickets.append)
        self.move(source)
        self.quic.connect(self.address, time.monotonic())
        self.http = H3Connection(self.quic)

    def move(self, source):
        self.socket = socket.socket(socket.AF_INET6 if ":" in self.address[0] else socket.AF_INET, socket.SOCK_DGRAM)
        if source:
            self.socket.bind((source, 0))
        self.socket.connect(self.address)
        self.socket.settimeout(0.01)

    def packets(self):
        return [data for data, _ in self.quic.datagrams_to_send(time.monotonic())]

    def step(self):
        try:
            for packet in self.packets():
                self.socket.send(packet)
            self.received.append(self.socket.recv(65536))
            self.quic.receive_datagram(self.received[-1], self.address, time.monotonic())
        except (TimeoutError, ConnectionRefusedError):
            if (timer := self.quic.get_timer()) and timer <= time.monotonic():
                self.quic.handle_timer(time.monotonic())
        while event := self.quic.next_event():
            if isinstance(event, HandshakeCompleted):
                self.handshake = event
            for part in self.http.handle_event(event):
                if not isinstance(part, HeadersReceived | DataReceived):
                    continue
                response = self.responses[part.stream_id]
                if isinstance(part, HeadersReceived):
                    response["status"] = int(dict(part.headers)[b":status"])
                else:
                    response["body"] += part.data
                response["ended"] = part.stream_ended

    @property
    def error(self):
        """The code with which the connection was closed."""
        return self.quic.closing_event and self.quic.closing_event.error_code

    def run(self, done=lambda: False):
        """Runs until `done` is true or the connection is closed."""
        end = time.monotonic() + 30
        while not done() and self.error is None:
            assert time.monotonic() < end, "waited in vain for the gateway"
            self.step()
        return self

    def connect(self):
        return self.run(lambda: self.handshake)

    def send(self, path="/", host=None):
        self.connect()
        stream = self.quic.get_next_available_stream_id()
        head = {":method": "GET", ":scheme": "https", ":authority": host or self.name or "shop.test", ":path": path}
        self.http.send_headers(stream, [(name.encode(), value.encode()) for name, value in head.items()], True)
        return self.responses.setdefault(stream, {"status": None, "body": b"", "ended": False})

    def get(self, host=None):
        response = self.send(host=host)
        self.run(lambda: response["ended"])
        return response

    def status(self, host=None):
        return self.get(host)["status"]

    def ticket(self):
        return self.run(lambda: self.tickets).tickets[0]

    def certificate(self):
        return self.connect().quic.tls._peer_certificate

    def close(self):
        self.quic.close(NO_ERROR)
        self.step()


def showing(certificate):
    return {"certificate": certificate.cert, "private_key": certificate.key}


def resources(upstream):
    return {
        "namespaces": [{"name": "default"}],
        "domains": [
            {"name": "shop", "patterns": ["shop.test"], **SHOP.pem},
            {"name": "bank", "patterns": ["bank.test"], **BANK.pem, "mtls": {"ca_cert": CA.pem["cert"]}},
        ],
        "services": [{"name": "app", "urls": [upstream]}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "app"}],
    }


@pytest.fixture
def start(gateway, echo):
    """Starts a gateway with HTTP/3 for shop.test, and for bank.test with client certificates."""

    def start(tls=None, upstream=echo, **proxy):
        return gateway({"tls": {"http3": True, **(tls or {})}, **proxy}, resources(upstream))

    return start


@pytest.fixture
def slow():
    """An upstream that holds requests for `/slow` until `release` is set."""

    class Held(BaseHTTPRequestHandler):
        def do_GET(self):
            if self.path == "/slow":
                server.reached.set()
                server.release.wait()
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Held) as server:
        server.reached, server.release = Event(), Event()
        server.url = f"http://127.0.0.1:{server.server_port}"
        Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.release.set()
        server.shutdown()


def metric(gateway, name):
    with urllib.request.urlopen(f"http://127.0.0.1:{gateway.admin_port}/metrics") as response:
        found = re.search(rf"^{re.escape(name)} (\S+)$", response.read().decode(), re.MULTILINE)
    return found and float(found[1])


def reload(gateway):
    before = gateway.log().count("reloaded")
    gateway.file.write_text(json.dumps(gateway.config))
    gateway.process.send_signal(signal.SIGHUP)
    until(lambda: gateway.log().count("reloaded") > before, gateway.log)


def has_ipv6():
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


@pytest.mark.parametrize(
    ("listen", "hosts"),
    [
        (["0.0.0.0"], ["127.0.0.1", "127.0.0.2"]),
        (["[::]"], ["::1", "127.0.0.2"]),
        (["[::]", "0.0.0.0"], ["::1", "127.0.0.2"]),
    ],
)
def test_wildcard_address_responds_from_the_address_that_was_called(start, listen, hosts):
    if "::1" in hosts and not has_ipv6():
        pytest.skip("this machine has no IPv6")
    port = free_port()
    start({"listen": [f"{ip}:{port}" for ip in listen]})
    for host in hosts:
        assert Client(port, host=host).status() == 200


def test_retry_and_version_negotiation_come_from_the_address_that_was_called(start):
    port = free_port()
    start({"listen": f"0.0.0.0:{port}"}, limits={"max_connections_per_ip": 1})
    version_2_first = {"supported_versions": [0x6B3343CF, 1], "original_version": 0x6B3343CF}
    assert Client(port, host="127.0.0.2", source="127.0.0.3", **version_2_first).status() == 200
    assert Client(port, host="127.0.0.2", source="127.0.0.3").run().error == REFUSED


def test_port_0_is_the_same_port_for_tcp_and_udp(start):
    gateway = start({"listen": "127.0.0.1:0"})
    found = until(lambda: re.search(r"HTTP/3 listens.*?127\.0\.0\.1:(\d+)", gateway.log()), gateway.log)
    assert Client(int(found[1])).status() == 200
    socket.create_connection(("127.0.0.1", int(found[1]))).close()


def test_udp_port_is_open_only_on_the_configured_address_and_with_the_setting(start):
    for http3, ip in [(True, "127.0.0.2"), (False, "127.0.0.1")]:
        gateway = start({"http3": http3})
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.bind((ip, gateway.tls_port))


def test_port_of_another_program_is_an_error(start):
    port = free_port()
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", port))
        with pytest.raises(AssertionError, match=f"cannot listen on 127.0.0.1:{port}: the UDP port for HTTP/3"):
            start({"listen": f"127.0.0.1:{port}"})


def test_failed_handshake_names_its_cause(start):
    gateway = start()
    for settings, alert in [
        ({"name": "other.test"}, UNRECOGNIZED_NAME),
        ({"name": None}, UNRECOGNIZED_NAME),
        ({"alpn_protocols": ["h2", "h3-29"]}, NO_APPLICATION_PROTOCOL),
        ({"name": "bank.test"}, CERTIFICATE_REQUIRED),
        ({"name": "bank.test", **showing(Certificate("ann.test", Certificate("other.test")))}, UNKNOWN_CA),
    ]:
        assert Client(gateway.tls_port, **settings).run().error == ALERT + alert, settings
    until(lambda: "no certificate for `other.test`" in gateway.log(), gateway.log)
    until(lambda: metric(gateway, "dgate_connections") == 0, gateway.log)


def test_client_hello_may_come_in_several_packets_and_in_any_order(start):
    port = start().tls_port
    for order in (list, reversed):
        client = Client(port, alpn_protocols=["h3", *(letter * 250 for letter in "abcdefghij")])
        packets = client.packets()
        assert len(packets) > 1
        for packet in order(packets):
            client.socket.send(packet)
        assert client.certificate() == SHOP.cert
        assert client.status() == 200


def test_packets_that_are_not_quic_disturb_nobody(start):
    port = start().tls_port
    client = Client(port).connect()
    initial = Client(port).packets()[0]
    for packet in (b"", b"GET / HTTP/1.1\r\n\r\n", bytes(1200), initial[:600], initial[:100] + bytes(1100)):
        client.socket.send(packet)
    assert client.status() == Client(port).status() == 200


def test_reload_applies_to_new_connections_and_keeps_open_ones(start, tmp_path):
    def install(certificate):
        for part, text in certificate.pem.items():
            (tmp_path / part).write_text(text)
        return certificate.cert

    first = install(Certificate("default.test", CA))
    gateway = start({"cert_file": "cert", "key_file": "key"}, limits={"max_http2_streams": 7})
    old = Client(gateway.tls_port, None)
    assert (old.certificate(), old.quic._remote_max_streams_bidi) == (first, 7)
    assert (old.quic._remote_max_stream_data_bidi_remote, old.quic._remote_max_data) == (1 << 20, 16 << 20)
    second = install(Certificate("default.test", CA))
    gateway.config["proxy"]["limits"]["max_http2_streams"] = 9
    reload(gateway)
    new = Client(gateway.tls_port, "other.test")
    assert (new.certificate(), new.quic._remote_max_streams_bidi) == (second, 9)
    assert old.status() == new.status("shop.test") == 200


def test_client_certificate_cannot_be_bypassed(start):
    gateway = start()
    port, ann = gateway.tls_port, showing(Certificate("ann.test", CA))
    known, anonymous = Client(port, "bank.test", **ann), Client(port)
    assert (known.status(), anonymous.status("bank.test")) == (200, 421)
    assert not known.ticket().max_early_data_size

    resumed = Client(port, "bank.test", session_ticket=known.ticket())
    assert (resumed.status(), resumed.handshake.session_resumed) == (200, True)

    borrowed = anonymous.ticket()
    borrowed.server_name = "bank.test"
    assert Client(port, "bank.test", session_ticket=borrowed).run().error == ALERT + CERTIFICATE_REQUIRED

    gateway.config["resources"]["domains"][1]["mtls"]["ca_cert"] = Certificate("new.test").pem["cert"]
    reload(gateway)
    assert known.status() == 421
    assert Client(port, "bank.test", session_ticket=known.ticket()).run().error == ALERT + CERTIFICATE_REQUIRED


def test_client_that_moves_keeps_its_connection_and_its_first_address(start):
    port = start(workers=3).tls_port
    for _ in range(3):
        client = Client(port, source="127.0.0.2").connect()
        client.ticket()
        for source in ("127.0.0.2", "127.0.0.3"):
            client.move(source)
            assert json.loads(client.get()["body"])["headers"]["x-forwarded-for"] == "127.0.0.2"


def test_limit_per_address_counts_tcp_and_quic_together(start):
    gateway = start(limits={"max_connections_per_ip": 2})
    port, source = gateway.tls_port, "127.0.0.2"
    first = Client(port, source=source)
    assert first.status() == 200
    with socket.create_connection(("127.0.0.1", gateway.port), source_address=(source, 0)):
        until(lambda: metric(gateway, "dgate_connections") == 2, gateway.log)
        assert metric(gateway, "dgate_http3_connections") == 1
        assert Client(port, source=source).run().error == REFUSED
        with socket.create_connection(("127.0.0.1", gateway.port), source_address=(source, 0)) as third:
            assert third.recv(1) == b""
        first.close()
        until(lambda: metric(gateway, "dgate_connections") == 1, gateway.log)
        until(lambda: metric(gateway, "dgate_http3_connections") == 0, gateway.log)
        assert Client(port, source=source).status() == 200


def test_client_of_a_full_gateway_waits_for_a_place(start):
    gateway = start(limits={"max_connections": 1})
    with socket.create_connection(("127.0.0.1", gateway.port)):
        until(lambda: metric(gateway, "dgate_connections") == 1, gateway.log)
        client = Client(gateway.tls_port).run(lambda: "too many connections" in gateway.log())
        assert not client.handshake
    assert client.status() == 200


def test_clients_that_never_respond_take_no_places(start):
    gateway = start(limits={"max_connections": 2, "max_connections_per_ip": 2})
    silent = [Client(gateway.tls_port, source="127.0.0.2") for _ in range(70)]
    for client in silent:
        initial = client.packets()[0]
        client.socket.send(initial)
        client.socket.settimeout(30)
        response = client.socket.recv(65536)
    # The last ones get a Retry.
    assert len(response) < len(initial) / 4
    assert metric(gateway, "dgate_http3_retries_total") > 0
    assert metric(gateway, "dgate_connections") == 0
    assert Client(gateway.tls_port, source="127.0.0.2").status() == 200


def test_silent_request_is_kept_alive(start, slow):
    client = Client(start(upstream=slow.url, limits={"idle_timeout": "1s"}).tls_port)
    response = client.send("/slow")
    client.run(slow.reached.is_set)
    # The client sends only acknowledgements, so a packet after a pause is a PING.
    pause = 0
    while pause < 2 and client.error is None:
        since, count = time.monotonic(), len(client.received)
        client.run(lambda count=count: len(client.received) > count)
        pause = time.monotonic() - since
    slow.release.set()
    client.run(lambda: response["ended"])
    assert response["status"] == 204


def test_next_process_starts_while_the_old_one_drains(start, slow):
    old = start(upstream=slow.url)
    port = old.tls_port
    busy = Client(port)
    response = busy.send("/slow")
    busy.run(slow.reached.is_set)
    old.process.terminate()
    until(lambda: Client(port).connect().error == REFUSED, old.log)

    new = start({"listen": f"127.0.0.1:{port}"})
    until(lambda: "HTTP/3 starts when the port is free" in new.log(), new.log)
    slow.release.set()
    busy.run(lambda: response["ended"]).close()
    assert (response["status"], old.process.wait(30)) == (204, 0)
    until(lambda: "HTTP/3 listens" in new.log(), new.log)
    assert Client(port).status() == 200


def test_idle_client_that_has_gone_does_not_delay_the_shutdown(start):
    gateway = start()
    client = Client(gateway.tls_port)
    assert client.status() == 200
    # The PING carries the acknowledgement of the response.
    client.quic._spaces[Epoch.ONE_RTT].ack_at = 0
    client.quic.send_ping(0)
    client.step()
    gateway.process.terminate()
    assert gateway.process.wait(30) == 0
    assert "closing unfinished connections" not in gateway.log()


def test_end_of_the_shutdown_timeout_closes_connections(start, slow):
    gateway = start(upstream=slow.url, shutdown_timeout="100ms")
    client = Client(gateway.tls_port)
    client.send("/slow")
    client.run(slow.reached.is_set)
    gateway.process.terminate()
    assert client.run().error == NO_ERROR
    assert gateway.process.wait(30) == 0


# Passes two sockets on as systemd does.
ACTIVATE = """
import fcntl, os, sys
for to, copy in enumerate([fcntl.fcntl(int(fd), fcntl.F_DUPFD, 100) for fd in sys.argv[1:3]], 3):
    os.dup2(copy, to)
os.execve(sys.argv[3], sys.argv[3:], {**os.environ, "LISTEN_FDS": "2", "LISTEN_PID": str(os.getpid())})
"""


def test_clients_of_an_inherited_socket_wait_for_the_next_process(echo, tmp_path):
    address = ("127.0.0.1", free_port())
    proxy = {"listen": [], "tls": {"listen": f"127.0.0.1:{address[1]}", "http3": True}}
    config = {"version": 1, "proxy": proxy, "admin": {"listen": "none"}, "resources": resources(echo)}
    (tmp_path / "dgate.json").write_text(json.dumps(config))
    with (
        socket.create_server(address) as tcp,
        socket.socket(type=socket.SOCK_DGRAM) as udp,
        ThreadPoolExecutor() as pool,
    ):
        udp.bind(address)
        sockets = [tcp.fileno(), udp.fileno()]
        command = [
            sys.executable,
            "-c",
            ACTIVATE,
            *map(str, sockets),
            os.path.abspath(DGATE),
            "serve",
            "-c",
            "dgate.json",
        ]
        for _ in range(2):
            client = Client(address[1])
            status = pool.submit(client.status)
            with subprocess.Popen(command, cwd=tmp_path, pass_fds=sockets) as process:
                try:
                    assert status.result() == 200
                    client.close()
                finally:
                    process.terminate()
            assert process.returncode == 0


def is_reset_by(port, client):
    """Whether the endpoint at this port responds to a packet of the client with its token for a stateless reset."""
    known = client.quic._peer_cid
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.settimeout(3)
        # UDP may lose a datagram, so the probe is repeated until a response comes.
        for _ in range(10):
            probe.sendto(b"\x40" + known.cid + bytes(60), ("127.0.0.1", port))
            # A packet with an unknown version always gets a response, so the lack of a reset needs no timeout.
            probe.sendto(b"\xc0\x1a\x2a\x3a\x4a\x08" + bytes(1200), ("127.0.0.1", port))
            try:
                return probe.recv(2000).endswith(known.stateless_reset_token)
            except TimeoutError:
                continue
    pytest.fail(f"nothing responds on UDP port {port}")


@pytest.mark.skipif(sys.platform != "linux", reason="other systems have random keys")
def test_only_the_successor_of_an_endpoint_has_its_reset_tokens(gateway, echo, tmp_path):
    ports = [free_port(), free_port()]
    proxy = {"tls": {"http3": True, "listen": [f"127.0.0.1:{port}" for port in ports]}}

    def crash_and_start(old, storage):
        old.process.kill()
        old.process.wait()
        return gateway(proxy, resources(echo), storage={"path": storage})

    first = gateway(proxy, resources(echo), storage={"path": "data"})
    client = Client(ports[0])
    assert client.status() == 200
    assert not is_reset_by(ports[1], client), "another port of the same process"

    second = crash_and_start(first, "data")
    assert all(is_reset_by(ports[0], client) for _ in range(20)), "the clients of a crash come all at once"

    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    crash_and_start(second, "copy")
    assert not is_reset_by(ports[0], client), "a copy of the storage, with the same key"
