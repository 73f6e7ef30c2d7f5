"""Fixtures for the tests with real peers. DGATE_BIN names the binary."""

import itertools
import json
import os
import socket
import subprocess
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

DGATE = os.environ.get("DGATE_BIN", str(Path(__file__).parents[2] / "target/debug/dgate"))

# These ports are below the range from which the kernel assigns ports, so no client takes one before its server starts.
# The first one depends on the process, which keeps parallel runs apart.
PORTS = itertools.count(12_000 + os.getpid() % 16 * 500)


def free_port():
    """Returns a port that is free for TCP and UDP, and never the same port twice."""
    while True:
        port = next(PORTS)
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, suppress(OSError):
            tcp.bind(("", port))
            udp.bind(("", port))
            return port


def until(condition, what):
    """Waits until `condition` returns something true, and returns that."""
    end = time.monotonic() + 30
    while not (result := condition()):
        assert time.monotonic() < end, f"waited in vain for {what()}"
        time.sleep(0.02)
    return result


def accepts(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Gateway:
    """`dgate serve` with HTTP on `port`, and with HTTPS on `tls_port` if `proxy` has `tls`."""

    def __init__(self, folder, proxy, resources, rest):
        self.port, self.tls_port, self.admin_port = free_port(), free_port(), free_port()
        proxy = {"listen": f"127.0.0.1:{self.port}", "workers": 2, **proxy}
        if "tls" in proxy:
            proxy["tls"] = {"listen": f"127.0.0.1:{self.tls_port}", **proxy["tls"]}
        admin = {"listen": f"127.0.0.1:{self.admin_port}"}
        self.config = {"version": 1, "storage": "none", "proxy": proxy, "admin": admin, "resources": resources, **rest}
        self.file = folder / f"{self.port}.json"
        self.file.write_text(json.dumps(self.config))
        self.output = folder / f"{self.port}.log"
        with self.output.open("w") as output:
            command = [DGATE, "serve", "-c", self.file]
            self.process = subprocess.Popen(command, cwd=folder, stdout=output, stderr=output)

    def log(self):
        return self.output.read_text()

    def is_ready(self):
        """An open port is not enough, because the gateway binds its ports one after another."""
        assert self.process.poll() is None, self.log()
        with closing(HTTPConnection("127.0.0.1", self.admin_port, timeout=30)) as admin, suppress(ConnectionError):
            admin.request("GET", "/readyz")
            return admin.getresponse().status == 200
        return False


@pytest.fixture
def gateway(tmp_path):
    """Starts gateways: `gateway(proxy={…}, resources={…}, log={…})`."""
    started = []

    def start(proxy=None, resources=None, **rest):
        started.append(one := Gateway(tmp_path, proxy or {}, resources or {}, rest))
        until(one.is_ready, one.log)
        return one

    yield start
    for one in started:
        one.process.kill()
        one.process.wait()


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        headers = {name.lower(): value for name, value in self.headers.items()}
        seen = {"method": self.command, "path": self.path, "headers": headers, "body": body.decode("latin-1")}
        reply = json.dumps(seen).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    do_GET = do_POST = do_PUT = respond

    def log_message(self, *_):
        pass


@pytest.fixture
def echo():
    """The URL of an upstream that responds with `{method, path, headers, body}`."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
