"""gRPC with grpcio as the client and as the server. Messages are plain bytes."""

import os
import queue
import socket
import threading
import urllib.request
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from conftest import free_port

Code = grpc.StatusCode


def reverse(request, context):
    context.set_trailing_metadata([("x-blob-bin", b"\0\xff")])
    return request[::-1]


def fail(_, context):
    context.abort(Code.FAILED_PRECONDITION, "not now: 100% ü")


def echo_each(requests, _):
    yield from requests


def download(request, _):
    yield b"first"
    yield os.urandom(int(request))


@pytest.fixture(scope="module")
def server():
    """The port of a server with the service `Test`."""
    methods = {
        "Reverse": grpc.unary_unary_rpc_method_handler(reverse),
        "Fail": grpc.unary_unary_rpc_method_handler(fail),
        "Echo": grpc.stream_stream_rpc_method_handler(echo_each),
        "Download": grpc.unary_stream_rpc_method_handler(download),
    }
    server = grpc.server(ThreadPoolExecutor(4), handlers=[grpc.method_handlers_generic_handler("Test", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield port
    server.stop(0)


def resources(port, **route):
    return {
        "services": [{"name": "rpc", "urls": [f"h2c://127.0.0.1:{port}"], "grpc_web": True}],
        "routes": [{"name": "rpc", "paths": ["/Test/**"], "service": "rpc", **route}],
    }


def channel(gateway):
    return grpc.insecure_channel(f"127.0.0.1:{gateway.port}", [("grpc.enable_http_proxy", 0)])


def failure(action):
    with pytest.raises(grpc.RpcError) as caught:
        action()
    return caught.value.code(), caught.value.details()


def test_calls_pass(gateway, server):
    with channel(gateway(resources=resources(server))) as rpc:
        for size in [0, 300_000, 3 << 20]:
            request = os.urandom(size)
            response, call = rpc.unary_unary("/Test/Reverse").with_call(request, timeout=30)
            assert response == request[::-1]
            assert dict(call.trailing_metadata())["x-blob-bin"] == b"\0\xff"
        assert failure(lambda: rpc.unary_unary("/Test/Fail")(b"")) == (Code.FAILED_PRECONDITION, "not now: 100% ü")
        requests = queue.Queue()
        responses = rpc.stream_stream("/Test/Echo")(iter(requests.get, None), timeout=30)
        for message in [b"a", b"", b"b" * 100_000]:
            requests.put(message)
            assert next(responses) == message
        requests.put(None)
        assert list(responses) == []


def test_the_client_understands_the_errors_of_the_gateway(gateway):
    limit = {"name": "rate-limit", "config": {"limit": 1, "window": "1h"}}
    with channel(gateway(resources=resources(free_port(), plugins=[limit]))) as rpc:
        for method, code, text in [
            ("/Other/Get", Code.UNIMPLEMENTED, "No route matches this request"),
            ("/Test/Reverse", Code.UNAVAILABLE, "The upstream cannot be reached"),
            ("/Test/Reverse", Code.RESOURCE_EXHAUSTED, "Too many requests"),
        ]:
            assert failure(lambda method=method: rpc.unary_unary(method)(b"", timeout=30)) == (code, text)


def relay(listener, port, limit):
    """Relays one connection to `port`, and ends it after `limit` bytes from there."""
    near, _ = listener.accept()
    with near, socket.create_connection(("127.0.0.1", port)) as far:

        def upward():
            try:
                while data := near.recv(65536):
                    far.sendall(data)
            except OSError:
                pass

        (thread := threading.Thread(target=upward, daemon=True)).start()
        while limit and (data := far.recv(min(limit, 65536))):
            near.sendall(data)
            limit -= len(data)
        near.shutdown(socket.SHUT_WR)
        thread.join(30)


@pytest.mark.parametrize("size", [500_000, 3_000_000])
def test_an_upstream_that_dies_inside_a_message_is_unavailable(gateway, server, size):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=relay, args=(listener, server, 200_000), daemon=True).start()
        with channel(gateway(resources=resources(listener.getsockname()[1]))) as rpc:
            responses = rpc.unary_stream("/Test/Download")(b"%d" % size, timeout=30)
            assert next(responses) == b"first"
            assert failure(lambda: next(responses)) == (Code.UNAVAILABLE, "The upstream closed the connection")


def test_the_server_accepts_translated_calls(gateway, server):
    url = f"http://127.0.0.1:{gateway(resources=resources(server)).port}/Test/"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(method):
        headers = {"content-type": "application/grpc-web-text"}
        return opener.open(urllib.request.Request(url + method, b64encode(b"\0\0\0\0\3abc"), headers), timeout=30)

    with call("Reverse") as response:
        text = response.read()
    body = b"".join(b64decode(text[at : at + 4]) for at in range(0, len(text), 4))
    assert body[:9] == b"\0\0\0\0\3cba\x80"
    assert {b"grpc-status:0", b"x-blob-bin:AP8"} <= set(body[13:].splitlines())
    with call("Fail") as response:
        assert response.headers["grpc-status"] == "9" or b"grpc-status:9" in b64decode(response.read())
