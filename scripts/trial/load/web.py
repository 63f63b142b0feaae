"""The shop's visitors, outside the swarm: python -m scripts.trial.load.web RECORDS HOST_NAME CA_FILE ADDRESS..."""

from __future__ import annotations

import http.client
import socket
import ssl
import sys
import time
from collections.abc import Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Final

from scripts.trial.load.records import GIVE_UP_S, LoadClient, run

_CONNECT_TIMEOUT_S: Final = 1.0
_AVOID_S: Final = 5.0
_LOST_HOST_MS: Final = 3000


class Visitor:
    """An HTTPS client for a name with an address for each host.

    It opens a connection for each request and uses the addresses in turn. Like a browser, it tries the next address if
    it cannot connect. It never repeats a request.
    """

    def __init__(self, name: str, ca_file: str, addresses: Sequence[str], timeout_s: float = GIVE_UP_S) -> None:
        self._name, self._timeout_s = name, timeout_s
        self._tls = ssl.create_default_context(cafile=ca_file)
        self._addresses = list(addresses)
        self._failed_at_s = dict.fromkeys(addresses, 0.0)

    def view_page(self, key: str) -> None:
        self._request("GET", "/")

    def read_task_id(self, key: str) -> str:
        """Return the page of a service that responds with its task's id."""
        return self._request("GET", "/").decode().strip()

    def order(self, key: str) -> None:
        self._request("POST", f"/orders/{key}")

    def add_note(self, key: str) -> None:
        self._request("POST", "/", f"text={key}".encode(), "application/x-www-form-urlencoded")

    def upload(self, key: str) -> None:
        """Upload a file, and download it again, usually from another replica."""
        self._request("PUT", f"/uploads/{key}", upload_content(key))
        if self._request("GET", f"/uploads/{key}") != upload_content(key):
            raise ValueError("the download differs from the upload")

    def _request(self, method: str, path: str, body: bytes | None = None, content_type: str = "text/plain") -> bytes:
        connection = http.client.HTTPConnection(self._name)
        with self._connect() as connection.sock:
            connection.request(method, path, body, {"Host": self._name, "Content-Type": content_type})
            response = connection.getresponse()
            content = response.read()
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise http.client.HTTPException(f"status {response.status}")
        return content

    def _connect(self) -> ssl.SSLSocket:
        self._addresses.append(self._addresses.pop(0))
        errors = []
        for address in sorted(self._addresses, key=lambda each: self._failed_at_s[each] > time.time() - _AVOID_S):
            try:
                plain = socket.create_connection((address, 443), _CONNECT_TIMEOUT_S)
            except OSError as error:
                self._failed_at_s[address] = time.time()
                errors.append(f"{address}: {error}")
            else:
                plain.settimeout(self._timeout_s)
                _detect_lost_host(plain)
                return self._tls.wrap_socket(plain, server_hostname=self._name)
        raise ConnectionError("; ".join(sorted(errors)))


def _detect_lost_host(sock: socket.socket) -> None:
    """End the connection if the host itself is lost, which the swarm cannot do. A live host's hang is not hidden."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _LOST_HOST_MS)


def upload_content(key: str) -> bytes:
    return key.encode() * 256


def main(records: str, name: str, ca_file: str, *addresses: str) -> None:
    clients = [
        LoadClient("page", 0.25, Visitor(name, ca_file, addresses).view_page),
        LoadClient("order", 0.25, Visitor(name, ca_file, addresses).order),
        LoadClient("upload", 0.5, Visitor(name, ca_file, addresses).upload),
    ]
    run(clients, Path(records))


if __name__ == "__main__":
    main(*sys.argv[1:])
