"""A client for HAProxy's runtime API."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from functools import lru_cache
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.daemon.haproxy import FINISH_LIMIT_S
from swarmpy.errors import Code, SwarmError
from swarmpy.worker.edge.config import (
    CERTIFICATE_LIST,
    COUNTER_TABLES,
    POOL_NAME_MARKER,
    POOL_NAME_OPTIONS,
    STATIC_BACKENDS,
)
from swarmpy.worker.edge.maps import MAP_NAMES
from swarmpy.worker.edge.plan import Command, HaproxyContents, Server

TIMEOUT_S: Final = 10.0
MAX_REQUEST_BYTES: Final = 15_000  # a request must fit in one of HAProxy's buffers
_WORD: Final = re.compile(r"[A-Za-z0-9._~/:*|(),-]+")
_PEM_LINE: Final = re.compile(r"-----[A-Z ]+-----|[A-Za-z0-9+/=]+")
_TABLE_ENTRY: Final = re.compile(r"\S+ key=(\S+) .*?(?:gpc0=(\d+) )?http_req_cnt=(\d+)")
_STREAM_ROW: Final = re.compile(r"(0x[0-9a-f]+): .* be=(\S+) srv=(\S+) ")
_RETRYABLE_METHODS: Final = ("0", "1", "2")  # HAProxy's numbers for OPTIONS, GET and HEAD
_BODYLESS: Final = 0x40  # a bit of a message's flags
_ADD_SERVER: Final = ("add", "server")
_CONFIRMATIONS: Final = frozenset({"", "New server registered."})
_NOT_TASKS: Final = ("#", *(f"{backend}," for backend in STATIC_BACKENDS))
_PROMPT: Final = b"\n> "
_MAX_RESPONSE_BYTES: Final = 256 << 20
_SERVERS_ONLY: Final = ("4", "-1")
_DISABLED_BY_COMMAND: Final = 1  # a bit of `srv_admin_state`
_RESPONSE_COLUMNS: Final = ("hrsp_1xx", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx")
_STAT_COLUMNS: Final = (
    *("pxname", "svname", "scur", "used_conn_cur", "connect", "econ", "eresp"),
    *("rtime", "stot", "wretr", "wredis", "srv_abrt", *_RESPONSE_COLUMNS),
)


class ServerStats(NamedTuple):
    """HAProxy's counters for one backend server, since the server was added.

    `responses` has one count per status class, 1xx to 5xx. `latency_s` is the mean response time of the last 1,024
    requests. `requests` counts the requests sent to the server, and `retries` the requests that were sent again because
    the server failed. `broken_off` counts the responses that the server did not finish.
    """

    active: int = 0
    connections_in_use: int = 0
    connections: int = 0
    failures: int = 0
    responses: tuple[int, ...] = (0,) * len(_RESPONSE_COLUMNS)
    latency_s: float = 0.0
    requests: int = 0
    retries: int = 0
    broken_off: int = 0


class ServerConnection(NamedTuple):
    """The addresses and ports of one of HAProxy's connections to a server."""

    local: tuple[str, int]
    peer: tuple[str, int]


class Certificate(NamedTuple):
    """A certificate chain and key, which is served only for `host`. Without `alpn`, the listener's protocols apply."""

    host: str
    pem: str
    alpn: str = ""

    def list_entry(self, name: str) -> str:
        """Return the certificate's line in HAProxy's certificate list."""
        options = (f"[alpn {self.alpn}]",) if self.alpn else ()
        return " ".join((format_command((name,)), *options, format_command((self.host,))))


def format_command(command: Command) -> str:
    """Join a command's words. Raises ValueError if one could be taken for more than one word or command."""
    for word in command:
        if not _WORD.fullmatch(word):
            raise ValueError(f"{word!r} is not allowed in an HAProxy command")
    return " ".join(command)


def join_commands(commands: Iterable[Command]) -> Iterator[str]:
    """Yield request lines that each hold as many of the commands as fit."""
    line = ""
    for text in map(format_command, commands):
        if line and len(line) + len(text) >= MAX_REQUEST_BYTES:
            yield line
            line = ""
        line = f"{line};{text}" if line else text
    if line:
        yield line


class RuntimeApi:
    """A client for HAProxy's runtime API.

    Methods raise `SwarmError`: UNAVAILABLE if HAProxy does not respond, INVALID_ARGUMENT if it rejects a change.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    async def execute(self, commands: Iterable[Command]) -> None:
        """Run commands that change maps and servers."""
        commands = list(commands)
        if any(command[:2] == _ADD_SERVER for command in commands) and await self._names_connections():
            commands = [command + POOL_NAME_OPTIONS if command[:2] == _ADD_SERVER else command for command in commands]
        for line in join_commands(commands):
            if errors := set((await self._request(line)).splitlines()) - _CONFIRMATIONS:
                raise SwarmError(Code.INVALID_ARGUMENT, f"HAProxy rejected a change: {' '.join(sorted(errors))[:500]}")

    async def responds(self) -> bool:
        try:
            return bool(await self._read_info())
        except SwarmError:
            return False

    async def _names_connections(self) -> bool:
        return (await self._read_info()).get("description") == POOL_NAME_MARKER

    async def _read_info(self) -> dict[str, str]:
        fields = (line.partition(":") for line in await self._query(("show", "info")))
        return {name.lower(): value.strip() for name, _, value in fields}

    async def read_map(self, name: str) -> dict[str, str]:
        lines = await self._query(("show", "map", f"{name}.map"))
        if lines and lines[0].startswith("Unknown map"):  # the controller then restarts the process
            raise SwarmError(Code.FAILED_PRECONDITION, "HAProxy runs the rules of an outdated release")
        rows = (line.split(" ") for line in lines)
        return {key: value for _pointer, key, value in rows}

    async def read_contents(self) -> HaproxyContents:
        maps = {name: await self.read_map(name) for name in MAP_NAMES}
        _version, _header, *lines = await self._query(("show", "servers", "state"))
        rows = {Server.parse(row[1], row[3]): row for row in map(str.split, lines) if row[1] not in STATIC_BACKENDS}
        servers = {server: not int(row[6]) & _DISABLED_BY_COMMAND for server, row in rows.items()}
        return HaproxyContents(maps, servers, {server: int(row[7]) for server, row in rows.items() if row[7] != "1"})

    async def read_stats(self, backends: Iterable[str] = ("-1",)) -> dict[Server, ServerStats]:
        """Return the stats of the servers in these backends; by default, in all."""
        lines = await self._query(*(("show", "stat", backend, *_SERVERS_ONLY) for backend in backends))
        return await asyncio.to_thread(_parse_stats, lines) if lines else {}

    async def read_counters(self, table: str) -> dict[str, int]:
        """Return the responses that one of `COUNTER_TABLES` has counted, by `Server.path`.

        The count of fast responses includes the `gpc0` of the other tables.
        """
        counts: Counter[str] = Counter()
        for name in COUNTER_TABLES if table == COUNTER_TABLES.fast else (table,):
            for entry in filter(None, map(_TABLE_ENTRY.match, await self._query(("show", "table", name)))):
                counts[entry[1]] += int(entry[3] if name == table else entry[2] or 0)
        return dict(+counts)

    async def read_retryable_connections(self, servers: Collection[Server]) -> set[ServerConnection]:
        """Return the connections to these servers whose request HAProxy would retry if the connection failed now."""
        paths = {server.path for server in servers if not server.grpc}
        rows = map(_STREAM_ROW.match, await self._query(("show", "sess")))
        streams = [row[1] for row in rows if row and f"{row[2]}/{row[3]}" in paths]
        lines = await self._query(*(("show", "sess", stream) for stream in streams))
        return await asyncio.to_thread(parse_retryable_connections, lines)

    async def delete_servers(self, servers: Iterable[Server]) -> None:
        """Delete disabled servers. HAProxy keeps those that still have connections."""
        await self._query(*(("del", "server", server.path) for server in servers))

    async def read_certificates(self) -> set[str]:
        """Return the names of the certificates in use."""
        lines = await self._query(("show", "ssl", "crt-list", CERTIFICATE_LIST))
        return {line.split(" ")[0] for line in lines if not line.startswith("#")}

    async def add_certificate(self, name: str, certificate: Certificate) -> None:
        pem = certificate.pem
        lines = [line for line in pem.splitlines() if line]
        if len(pem) > MAX_REQUEST_BYTES or not all(map(_PEM_LINE.fullmatch, lines)):
            raise SwarmError(Code.INVALID_ARGUMENT, f"it is not PEM text of at most {MAX_REQUEST_BYTES} bytes")
        await self._query(("abort", "ssl", "cert", name), ("new", "ssl", "cert", name))
        output = await self._send_payload(("set", "ssl", "cert", name), lines)
        output += await self._request(format_command(("commit", "ssl", "cert", name)))
        if "Success!" in output:
            output = await self._send_payload(
                ("add", "ssl", "crt-list", CERTIFICATE_LIST), [certificate.list_entry(name)]
            )
        if "Success!" not in output:
            await self._query(("abort", "ssl", "cert", name), ("del", "ssl", "cert", name))
            raise SwarmError(Code.INVALID_ARGUMENT, " ".join(output.split()))

    async def remove_certificate(self, name: str) -> None:
        await self._query(("del", "ssl", "crt-list", CERTIFICATE_LIST, name), ("del", "ssl", "cert", name))

    async def _send_payload(self, command: Command, lines: Iterable[str]) -> str:
        return await self._request("\n".join((f"{format_command(command)} <<", *lines, "")))

    async def _query(self, *commands: Command) -> list[str]:
        outputs = [await self._request(line) for line in join_commands(commands)]
        return [line for output in outputs for line in output.splitlines() if line]

    async def _request(self, text: str) -> str:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                reader, writer = await asyncio.open_unix_connection(self._path)
                try:
                    writer.write(f"{text}\n".encode())
                    output = await reader.read()
                finally:
                    writer.close()
        except OSError as error:
            raise SwarmError(Code.UNAVAILABLE, f"HAProxy does not respond: {error.strerror or 'timed out'}") from error
        if not output.endswith(b"\n"):
            raise SwarmError(Code.UNAVAILABLE, "HAProxy closed its control connection")
        return output.decode(errors="replace")


class HeldRuntimeApi(RuntimeApi):
    """A client that keeps one connection open, and so still reaches a process that has stopped listening."""

    def __init__(self, path: Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(path)
        self._reader, self._writer = reader, writer

    @classmethod
    async def connect(cls, path: Path) -> HeldRuntimeApi:
        try:
            api = cls(path, *await asyncio.open_unix_connection(path, limit=_MAX_RESPONSE_BYTES))
        except OSError as error:
            raise SwarmError(Code.UNAVAILABLE, f"HAProxy does not respond: {error.strerror}") from error
        await api._query(("prompt",), ("set", "timeout", "cli", f"{FINISH_LIMIT_S}s"))
        return api

    def close(self) -> None:
        self._writer.close()

    async def has_clients(self) -> bool:
        return (await self._read_info()).get("currconns") != "0"

    async def _request(self, text: str) -> str:
        outputs = []
        try:
            async with asyncio.timeout(TIMEOUT_S):
                for command in text.split(";"):  # HAProxy's versions differ in how many prompts a list of commands gets
                    self._writer.write(f"{command}\n".encode())
                    outputs.append((await self._reader.readuntil(_PROMPT)).removesuffix(_PROMPT))
        except (OSError, EOFError, asyncio.LimitOverrunError) as error:
            self.close()
            raise SwarmError(Code.UNAVAILABLE, f"the connection to HAProxy failed: {error!r}") from error
        return b"\n".join(outputs).decode(errors="replace")


def parse_retryable_connections(lines: Iterable[str]) -> set[ServerConnection]:
    """Parse the output of `show sess ID`, and return the server connections whose requests can be retried.

    Such a request is idempotent, is on its first attempt, and has no response yet. A request with a body is left out,
    because HAProxy can retry it only if the whole body had arrived before it was forwarded. A stream that cannot be
    parsed is left out too, because the output is meant for debugging and may change.
    """
    streams: list[dict[str, dict[str, str]]] = []  # the `key=value` fields of each line, by the line's first key
    for line in lines:
        fields = {key: value.rstrip(",") for key, _, value in (word.partition("=") for word in line.split())}
        if not line.startswith(" "):
            streams.append({})
        elif streams and fields:
            streams[-1].setdefault(next(iter(fields)), fields)
    found = set()
    for stream in streams:
        flags, request = stream.get("flags", {}), stream.get("txn", {})
        local, peer = (_parse_address(stream.get(name, {}).get("addr", "")) for name in ("backend", "server"))
        is_unanswered = flags.get("conn_retries") == "0" and request.get("rsp.st") == "MSG_RPBEFORE"
        is_repeatable = request.get("meth") in _RETRYABLE_METHODS and _has_flag(request.get("req.f", ""), _BODYLESS)
        if local and peer and is_unanswered and is_repeatable:
            found.add(ServerConnection(local, peer))
    return found


def _has_flag(flags: str, bit: int) -> bool:
    return bool(re.fullmatch(r"0x[0-9a-f]+", flags) and int(flags, 16) & bit)


def _parse_address(text: str) -> tuple[str, int] | None:
    address, _, port = text.rpartition(":")
    return (address, int(port)) if port.isdecimal() else None


def _parse_stats(lines: list[str]) -> dict[Server, ServerStats]:
    """Parse the CSV of `show stat`. Only a few of its 200 columns are read, since it can have thousands of rows."""
    columns = lines[0].removeprefix("# ").split(",")
    indexes = [columns.index(name) for name in _STAT_COLUMNS]
    pick, splits = itemgetter(*indexes), max(indexes) + 1
    stats = {}
    for line in lines:
        if not line.startswith(_NOT_TASKS):
            backend, name, *numbers = pick(line.split(",", splits))
            stats[Server.parse(backend, name)] = _server_stats(*numbers)
    return stats


@lru_cache(maxsize=256)  # most servers of a large swarm have the same counters: all zero
def _server_stats(*numbers: str) -> ServerStats:
    row = {name: int(text or 0) for name, text in zip(_STAT_COLUMNS[2:], numbers, strict=True)}
    return ServerStats(
        active=row["scur"],
        connections_in_use=row["used_conn_cur"],
        connections=row["connect"],
        failures=row["econ"] + row["eresp"],
        responses=tuple(row[name] for name in _RESPONSE_COLUMNS),
        latency_s=row["rtime"] / 1000,
        requests=row["stot"],
        retries=max(row["wretr"], row["wredis"]),  # both counters count a retry after an empty response
        broken_off=row["srv_abrt"],
    )
