"""Encoder and HTTP client for Grafana Loki's JSON push API, using the same labels as Loki's Docker driver."""

from __future__ import annotations

import base64
import http.client
import re
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import msgspec

from swarmpy.model.logs.receivers import DEFAULT_LOKI_LABELS, LokiAddress, parse_loki_labels
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.worker.logs.format import LogLine
from swarmpy.worker.logs.sending.connection import SEND_TIMEOUT_S, LogBatchRejectedError, LogReceiverConnection
from swarmpy.worker.logs.sending.source import LogSource

if TYPE_CHECKING:
    from ssl import SSLContext

_DOCKER_LABELS: Final = {
    "com.docker.swarm.service.name": "swarm_service",
    "com.docker.stack.namespace": "swarm_stack",
    "com.docker.compose.service": "compose_service",
    "com.docker.compose.project": "compose_project",
}
_INVALID_LABEL_CHARACTERS: Final = re.compile(r"[^A-Za-z0-9_]", re.ASCII)
_MAX_ERROR_BYTES: Final = 200
REQUEST_BYTES: Final = 1024 * 1024
"""The approximate limit of a request body, well below the 4 MB that Loki accepts by default."""


def loki_encoder(source: LogSource, options: Mapping[str, str], *, hostname: str) -> Callable[[LogLine], list[bytes]]:
    """Return an encoder that turns each of a task's lines into a Loki stream object."""
    templates = parse_loki_labels(options.get("loki-external-labels", DEFAULT_LOKI_LABELS))
    labels = {
        **{name: source.tag({}, template) for name, template in templates.items()},
        **{_INVALID_LABEL_CHARACTERS.sub("_", name): value for name, value in source.attributes(options).items()},
        **{ours: source.labels[theirs] for theirs, ours in _DOCKER_LABELS.items() if source.labels.get(theirs)},
        "host": hostname,
    }
    last_ns = 0

    def encode(line: LogLine) -> list[bytes]:
        nonlocal last_ns
        text = line.data.removesuffix(b"\n").decode("utf-8", "replace")
        if not text.strip():
            return []
        # Keep timestamps unique: Loki deduplicates lines with the same text and time.
        last_ns = max(int(line.at * 1e9), last_ns + 1)
        stream = {**labels, "source": line.stream.name.lower()}
        return [msgspec.json.encode({"stream": stream, "values": [[str(last_ns), text]]})]

    return encode


@asynccontextmanager
async def connect_loki(
    address: LokiAddress, tenant: str = "", make_ssl_context: Callable[[], SSLContext] | None = None
) -> AsyncIterator[LogReceiverConnection]:
    """Provide a connection to Loki for the duration of the block. Each batch is sent as one POST.

    Args:
        tenant: the tenant ID, for a multi-tenant Loki.
        make_ssl_context: builds the SSL context for a TLS connection. It may read files.
    """
    connection: http.client.HTTPConnection
    if address.is_tls:
        context = await run_in_dedicated_thread(make_ssl_context) if make_ssl_context is not None else None
        connection = http.client.HTTPSConnection(address.host, address.port, timeout=SEND_TIMEOUT_S, context=context)
    else:
        connection = http.client.HTTPConnection(address.host, address.port, timeout=SEND_TIMEOUT_S)
    headers = {"Content-Type": "application/json", **({"X-Scope-OrgID": tenant} if tenant else {})}
    if address.user:
        pair = f"{address.user}:{address.password}".encode()
        headers["Authorization"] = f"Basic {base64.b64encode(pair).decode()}"
    try:
        yield _LokiConnection(connection, address.path, headers)
    finally:
        connection.close()


class _LokiConnection:
    def __init__(self, connection: http.client.HTTPConnection, path: str, headers: Mapping[str, str]) -> None:
        self._connection = connection
        self._path = path
        self._headers = headers

    async def send(self, messages: Sequence[bytes]) -> None:
        if messages:
            await run_in_dedicated_thread(
                lambda: self._post(b'{"streams":[%s]}' % b",".join(messages)), 2 * SEND_TIMEOUT_S
            )

    def _post(self, body: bytes) -> None:
        try:
            self._connection.request("POST", self._path, body, self._headers)
            response = self._connection.getresponse()
            text_body = response.read().decode("utf-8", "replace").strip()[:_MAX_ERROR_BYTES]
        except http.client.HTTPException as error:
            self._connection.close()
            raise ConnectionResetError(f"no valid response from Loki: {error!r}") from error
        except OSError:
            self._connection.close()
            raise
        if response.status == HTTPStatus.TOO_MANY_REQUESTS or response.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise ConnectionError(f"Loki responded with status {response.status}: {text_body}")
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise LogBatchRejectedError(f"Loki responded with status {response.status}: {text_body}")
