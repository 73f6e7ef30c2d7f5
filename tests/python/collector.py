"""A collector for tests/node/telemetry.test.js, which decodes OTLP with the official packages.

It listens on loopback for both protocols, and writes JSON lines to stdout: first its ports, then each export.
Its argument is a JSON object:

    tls      {cert, key, ca}: the files of the server, and the authority of its clients
    replies  the first replies. {status, retryAfter, text, type} is an error of HTTP, {code, delay, text} one of gRPC,
             {rejected, text} a partial success, and {hang: true} none at all
    always   the reply after those; by default a success
"""

import gzip
import json
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import grpc
from google.protobuf.json_format import MessageToDict
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2 as logs
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2 as metrics
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as trace

# The module of the service, its request, its response, and the field for rejected items.
SIGNALS = {
    "traces": (trace, trace.ExportTraceServiceRequest, trace.ExportTraceServiceResponse, "rejected_spans"),
    "logs": (logs, logs.ExportLogsServiceRequest, logs.ExportLogsServiceResponse, "rejected_log_records"),
    "metrics": (
        metrics,
        metrics.ExportMetricsServiceRequest,
        metrics.ExportMetricsServiceResponse,
        "rejected_data_points",
    ),
}

options = json.loads(sys.argv[1])
replies = options.get("replies", [])
lock = threading.Lock()


def receive(signal, body, **facts):
    """Reports an export, and returns the reply to it."""
    message = SIGNALS[signal][1].FromString(body)
    size = message.ByteSize()
    message.DiscardUnknownFields()
    facts |= {"signal": signal, "size": len(body), "unknown": size - message.ByteSize(), "time": time.monotonic()}
    with lock:
        reply = replies.pop(0) if replies else options.get("always", {})
        print(json.dumps(facts | {"reply": reply, "message": MessageToDict(message)}), flush=True)
    if reply.get("hang"):
        threading.Event().wait()
    return reply


def success(signal, reply):
    _, _, response, field = SIGNALS[signal]
    if "rejected" not in reply:
        return response().SerializeToString()
    return response(partial_success={field: reply["rejected"], "error_message": reply["text"]}).SerializeToString()


class Http(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.headers["content-encoding"] == "gzip":
            body = gzip.decompress(body)
        signal = next(name for name in SIGNALS if name in self.path)
        headers = {name.lower(): value for name, value in self.headers.items()}
        # Unlike `path`, the request line keeps a second slash at the start.
        reply = receive(signal, body, protocol="http/protobuf", path=self.requestline.split()[1], headers=headers)
        body = Status(message=reply.get("text")).SerializeToString() if "status" in reply else success(signal, reply)
        self.send_response(reply.get("status", 200))
        if "retryAfter" in reply:
            self.send_header("retry-after", reply["retryAfter"])
        self.send_header("content-type", reply.get("type", "application/x-protobuf"))
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def export(signal, body, context):
    reply = receive(signal, body, protocol="grpc", headers=dict(context.invocation_metadata()))
    if "code" not in reply:
        return success(signal, reply)
    code = grpc.StatusCode[reply["code"]]
    status = Status(code=code.value[0], message=reply.get("text"))
    if "delay" in reply:
        status.details.add().Pack(RetryInfo(retry_delay={"seconds": reply["delay"]}))
    context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
    return context.abort(code, status.message)


def main():
    http = ThreadingHTTPServer(("127.0.0.1", 0), Http)
    server = grpc.server(ThreadPoolExecutor(16))
    for signal, (module, *_) in SIGNALS.items():
        (service,) = module.DESCRIPTOR.services_by_name.values()
        methods = {"Export": grpc.unary_unary_rpc_method_handler(partial(export, signal))}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service.full_name, methods)])
    if tls := options.get("tls"):
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tls["ca"])
        context.load_cert_chain(tls["cert"], tls["key"])
        context.verify_mode = ssl.CERT_REQUIRED
        http.socket = context.wrap_socket(http.socket, server_side=True)
        key, cert, ca = (Path(tls[name]).read_bytes() for name in ("key", "cert", "ca"))
        credentials = grpc.ssl_server_credentials([(key, cert)], ca, require_client_auth=True)
        port = server.add_secure_port("127.0.0.1:0", credentials)
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    print(json.dumps({"http/protobuf": http.server_port, "grpc": port}), flush=True)
    http.serve_forever()


main()
