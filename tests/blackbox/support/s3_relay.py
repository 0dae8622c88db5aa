"""A relay with TLS on both sides in front of an S3 server, which fails a share of the requests."""

import contextlib
import http.client
import http.server
import random
import ssl
import threading
from typing import Self

from certificates import Identity
from s3_server import S3Server
from waiting import TIMEOUT_S

ERRORS = {"SlowDown": 503, "InternalError": 500}
LOST_REQUEST, LOST_RESPONSE = "lost request", "lost response"
FAULTS = [*ERRORS, LOST_REQUEST, LOST_RESPONSE]


class FailingRelay(http.server.ThreadingHTTPServer):
    """A store for `TieredCluster`, which serves within its context. `faults` has the fault of each request so far, or None."""

    # A broker opens dozens of connections at once.
    request_queue_size = 256

    def __init__(self, store: S3Server, identity: Identity, share: float) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.store = store
        self.share = share
        self.faults: list[str | None] = []
        self.settings = {**store.settings, "rsm.config.endpoint": f"https://127.0.0.1:{self.server_port}"}
        self._random = random.Random(1)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(identity.keystore)
        # Each connection's own thread shakes hands, at its first read.
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def draw_fault(self) -> str | None:
        fault = self._random.choice(FAULTS) if self._random.random() < self.share else None
        self.faults.append(fault)
        return fault


class Handler(http.server.BaseHTTPRequestHandler):
    server: FailingRelay
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self.upstream = self.server.store.connect(TIMEOUT_S)
        # Brokers are killed, and abandon slow requests.
        with contextlib.closing(self.upstream), contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def relay(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        fault = self.server.draw_fault()
        if fault == LOST_REQUEST or len(body) < length:
            raise ConnectionAbortedError(LOST_REQUEST)
        if fault in ERRORS:
            self.respond(ERRORS[fault], [], f"<Error><Code>{fault}</Code></Error>".encode())
            return

        # The signature covers the Host header, so that stays the relay's.
        self.upstream.request(self.command, self.path, body or None, dict(self.headers))
        response = self.upstream.getresponse()
        content = response.read()
        if fault == LOST_RESPONSE:
            raise ConnectionAbortedError(LOST_RESPONSE)
        self.respond(response.status, response.getheaders(), content)

    def respond(self, status: int, headers: list[tuple[str, str]], content: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_DELETE = relay
