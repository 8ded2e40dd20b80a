"""Serves a bucket and STS over HTTP or HTTPS, and is a proxy for tunnels to other ports of loopback."""

import contextlib
import http.server
import io
import select
import socket
import ssl
import sys
import threading
from collections.abc import Callable

from support.cloud import signature
from support.cloud.bucket import Bucket
from support.cloud.messages import Refusal, Reply, Request
from support.cloud.providers import Provider
from support.cloud.sts import Sts
from support.ports import free_port
from support.s3 import KEY, SECRET


class Cloud(http.server.ThreadingHTTPServer):
    def __init__(self, provider: Provider, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", free_port()), Handler)
        self.provider, self.bucket, self.lock = provider, Bucket(provider), threading.Lock()
        self.known = {KEY: signature.Credentials(SECRET)}
        self.sts = Sts(self.known)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        # Without their bodies.
        self.requests: list[Request] = []
        self.refusals: list[str] = []
        # A test may replace these: how a body is read, and what answers a request whose signature is right.
        self.read: Callable[[io.BufferedIOBase, int], bytes] = lambda stream, length: stream.read(length)
        self.serve: Callable[[Request], Reply] = self.store
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def variables(self) -> dict[str, str]:
        """What a user of this provider sets."""
        region = next(iter(self.provider.regions), "auto")
        return {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ENDPOINT_URL": self.url, "AWS_REGION": region}

    def store(self, request: Request) -> Reply:
        with self.lock:
            return self.bucket.answer(request)

    def answer(self, request: Request) -> Reply:
        if request.path == "/":
            with self.lock:
                return self.sts.answer(request)
        try:
            signature.verify(request, self.known, self.provider.regions)
            return self.serve(request)
        except Refusal as refusal:
            self.refusals.append(refusal.code)
            return refusal.reply(request)

    def handle_error(self, request: object, client_address: object) -> None:
        """Clients hang up and refuse certificates. Anything else is printed, and fails the client's request."""
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Cloud

    def log_message(self, format: str, *args: object) -> None:
        pass

    def note(self) -> Request:
        request = Request(self.command, self.path, {name.lower(): value for name, value in self.headers.items()})
        self.server.requests.append(request)
        return request

    def exchange(self) -> None:
        head = self.note()
        body = self.server.read(self.rfile, int(head.headers.get("content-length", "0")))
        reply = self.server.answer(Request(head.method, head.target, head.headers, body))
        self.send_response(reply.status)
        for name, value in (reply.headers | {"Content-Length": str(len(reply.body))}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(reply.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = exchange

    def do_CONNECT(self) -> None:
        port = int(self.note().target.rpartition(":")[2])
        self.close_connection = True
        with socket.create_connection(("127.0.0.1", port)) as far, contextlib.suppress(ConnectionError):
            self.send_response(200)
            self.end_headers()
            other = {far: self.connection, self.connection: far}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                other[ready].sendall(data)
