"""A proxy in front of a REST backup target, which records requests, and can delay them or refuse deletions."""

from __future__ import annotations

import contextlib
import http.client
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

from msgspec.structs import replace

from swarmpy.model.storage.backup_target import TargetAccess
from swarmpy.worker.machine.namespace import open_in


class TargetProxy(ThreadingHTTPServer):
    """The proxy's server, with its settings and what it has seen.

    Attributes:
        target: the target as reached through this proxy.
        requests: the method and the kind of file of each request, such as `GET index`.
    """

    request_queue_size = 128

    def __init__(self, target: TargetAccess) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream = urlsplit(target.url).netloc
        self.target = replace(target, url=target.url.replace(self.upstream, f"127.0.0.1:{self.server_port}"))
        self.requests: list[str] = []
        self.downloaded_bytes = 0
        self.delay_s = 0.0
        self.refuses_deletions = False


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: TargetProxy

    def handle(self) -> None:
        with (
            contextlib.closing(http.client.HTTPConnection(self.server.upstream)) as self._upstream,
            contextlib.suppress(ConnectionError),  # restic was killed
        ):
            super().handle()

    def _forward(self) -> None:
        is_chunked = "Transfer-Encoding" in self.headers  # only the empty body of `restic init`
        body = self.rfile.read(len(b"0\r\n\r\n") if is_chunked else int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(f"{self.command} {self.path.split('/')[3]}")
        time.sleep(self.server.delay_s)
        if self.command == "DELETE" and self.server.refuses_deletions:
            self.send_error(403)
            return
        self._upstream.request(self.command, self.path, body, dict(self.headers))
        response = self._upstream.getresponse()
        data = response.read()
        self.server.downloaded_bytes += len(data)
        self.send_response(response.status)
        self.send_header("Content-Type", response.getheader("Content-Type", ""))
        self.send_header("Content-Length", response.getheader("Content-Length", str(len(data))))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_HEAD = do_POST = do_DELETE = _forward  # noqa: N815  # the names that the base class calls

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@contextlib.contextmanager
def proxy_for(target: TargetAccess, netns: Path | None = None) -> Iterator[TargetProxy]:
    """Run a proxy on loopback, in this network namespace or in `netns`."""
    with open_in(netns, lambda: TargetProxy(target)) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,)).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
