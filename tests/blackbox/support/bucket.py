"""An S3 server in memory, which records its requests and lets a test delay or fail each. It checks no signatures."""

import contextlib
import hashlib
import http.server
import re
import ssl
import threading
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Literal, NamedTuple, Self
from xml.sax.saxutils import escape

from cluster import free_port
from waiting import wait_for

# The setting that names the sender of requests, and its default.
KEY = "rsm.config.access.key.id"
USUAL_KEY = "key-of-a-test"
ERROR_CODES = {
    403: "AccessDenied",
    404: "NoSuchKey",
    412: "PreconditionFailed",
    416: "InvalidRange",
    500: "InternalError",
    501: "NotImplemented",
    503: "SlowDown",
}
# A test that uploads to a few dozen partitions already gets listings of several pages.
PAGE_ENTRIES = 100


class Request(NamedTuple):
    # The HTTP method, or LIST.
    kind: str
    # The name of the object, or the prefix of a listing.
    name: str
    # The id of the access key, by which a test tells its clusters apart.
    key: str
    body_bytes: int
    # The name after which a listing begins.
    after: str = ""

    def is_check(self) -> bool:
        """Whether this is the listing by which a broker regularly learns who owns the store."""
        return self.kind == "LIST" and "/store-" in self.name


class Response(NamedTuple):
    status: int
    body: bytes = b""
    headers: dict[str, str] = {}


def error(status: int) -> Response:
    return Response(status, f"<Error><Code>{ERROR_CODES[status]}</Code></Error>".encode())


def tag_of(content: bytes) -> str:
    return f'"{hashlib.sha1(content).hexdigest()}"'


class Bucket:
    """A store for `TieredCluster`, which serves within its context.

    `fault` sees each request first. It may block, and may return the status of an error, with which the request has no effect.
    `conditions` says what becomes of a put's If-None-Match. Some servers ignore that header, and some reject it.
    """

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.contents: dict[str, bytes] = {}
        self.requests: list[Request] = []
        self.fault: Callable[[Request], int | None] = lambda _: None
        self.conditions: Literal["checked", "ignored", "rejected"] = "checked"
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._server = Server(("127.0.0.1", free_port()), Handler)
        self._server.bucket = self
        if tls:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.settings = {
            "remote.log.storage.url": "s3://bucket",
            "rsm.config.endpoint": f"{"https" if tls else "http"}://127.0.0.1:{self._server.server_port}",
            "rsm.config.allow.http": "true",
            "rsm.config.region": "us-east-1",
            KEY: USUAL_KEY,
            "rsm.config.secret.access.key": "secret-of-a-test",
        }

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closed.set()
        self._server.shutdown()
        self._server.server_close()

    def names(self, part: str = "") -> list[str]:
        """The objects' names that contain this text, in order."""
        return sorted(name for name in self.contents.copy() if part in name)

    def has_record(self, value: str) -> bool:
        return any(name.endswith(".records") and value.encode() in content for name, content in self.contents.copy().items())

    def count(self, kind: str, part: str = "") -> int:
        """The number of such requests so far whose name contains this text."""
        return sum(request.kind == kind and part in request.name for request in self.requests.copy())

    def changes_by(self, key: str) -> list[Request]:
        """The puts and deletions that were attempted with this access key."""
        return [request for request in self.requests.copy() if request.key == key and request.kind in ("PUT", "DELETE")]

    def count_checks(self, key: str) -> int:
        return sum(request.key == key and request.is_check() for request in self.requests.copy())

    def wait_for_checks(self, count: int, key: str = USUAL_KEY) -> None:
        """Lets a cluster run for so many of its own intervals, however busy the machine is."""
        wanted = self.count_checks(key) + count
        wait_for(lambda: self.count_checks(key) >= wanted)

    def stall(self) -> int:
        """For a `fault` whose request gets no response while the test runs."""
        self._closed.wait()
        return 500

    @contextlib.contextmanager
    def down(self, status: int = 403) -> Iterator[None]:
        """Fails each request."""
        former = self.fault
        self.fault = lambda _: status
        try:
            yield
        finally:
            self.fault = former

    def respond(self, request: Request, query: dict[str, str], headers: dict[str, str], body: bytes) -> Response:
        request = request._replace(after=query.get("start-after", ""))
        self.requests.append(request)
        if status := self.fault(request):
            return error(status)

        with self._lock:
            match request.kind:
                case "LIST":
                    return self._list(request.name, query)
                case "PUT":
                    return self._put(request.name, body, "if-none-match" in headers)
                case "DELETE":
                    self.contents.pop(request.name, None)
                    return Response(204)
                case _:
                    return self._get(request.name, headers.get("range"))

    def _put(self, name: str, content: bytes, must_be_new: bool) -> Response:
        if must_be_new and self.conditions == "rejected":
            return error(501)
        if must_be_new and self.conditions == "checked" and name in self.contents:
            return error(412)
        self.contents[name] = content
        return Response(200, headers={"ETag": tag_of(content)})

    def _get(self, name: str, byte_range: str | None) -> Response:
        content = self.contents.get(name)
        if content is None:
            return error(404)
        headers = {"ETag": tag_of(content), "Last-Modified": "Wed, 01 Jan 2025 00:00:00 GMT"}
        if byte_range is None:
            return Response(200, content, headers)

        first, last = map(int, byte_range.removeprefix("bytes=").split("-"))
        part = content[first : last + 1]
        if not part:
            return error(416)
        return Response(206, part, {**headers, "Content-Range": f"bytes {first}-{first + len(part) - 1}/{len(content)}"})

    def _list(self, prefix: str, query: dict[str, str]) -> Response:
        entries = {}
        for name, content in self.contents.copy().items():
            if not name.startswith(prefix):
                continue
            folder = name[: name.find("/", len(prefix)) + 1]
            if folder and "delimiter" in query:
                entries[folder] = f"<CommonPrefixes><Prefix>{escape(folder)}</Prefix></CommonPrefixes>"
            else:
                fields = f"<Key>{escape(name)}</Key><Size>{len(content)}</Size><LastModified>2025-01-01T00:00:00Z</LastModified>"
                entries[name] = f"<Contents>{fields}</Contents>"

        after = query.get("continuation-token", query.get("start-after", ""))
        names = sorted(name for name in entries if name > after)
        page = names[:PAGE_ENTRIES]
        # Objects come before folders.
        elements = [entries[name] for name in sorted(page, key=lambda name: name.endswith("/"))]
        if len(page) < len(names):
            elements.append(f"<IsTruncated>true</IsTruncated><NextContinuationToken>{escape(page[-1])}</NextContinuationToken>")
        return Response(200, f"<ListBucketResult>{''.join(elements)}</ListBucketResult>".encode())


class Server(http.server.ThreadingHTTPServer):
    bucket: Bucket
    # A broker opens dozens of connections at once.
    request_queue_size = 256


class Handler(http.server.BaseHTTPRequestHandler):
    server: Server
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        # Brokers are killed, and abandon slow requests.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def serve(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        length = int(headers.get("content-length", 0))
        body = self.rfile.read(length)
        credential = re.search(r"Credential=([^/]+)/", headers.get("authorization", ""))
        if credential is None or len(body) < length:
            raise ConnectionAbortedError("the request is incomplete")

        url = urllib.parse.urlsplit(self.path)
        query = dict(urllib.parse.parse_qsl(url.query))
        if "list-type" in query:
            request = Request("LIST", query.get("prefix", ""), credential[1], length)
        else:
            request = Request(self.command, urllib.parse.unquote(url.path).removeprefix("/bucket/"), credential[1], length)
        response = self.server.bucket.respond(request, query, headers, body)

        self.send_response_only(response.status)
        for name, value in {**response.headers, "Content-Length": str(len(response.body))}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    do_GET = do_HEAD = do_PUT = do_DELETE = serve
