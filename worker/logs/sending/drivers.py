"""Creates and runs a `LogSender` for each task whose log driver forwards output."""

from __future__ import annotations

import asyncio
import os
import random
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from swarmpy.model.logs.log_options import REMOTE_DRIVERS, parse_bool, parse_count, parse_seconds, parse_size
from swarmpy.model.logs.receivers import (
    TLS,
    UDP,
    UNIX,
    UNIXGRAM,
    LogReceiver,
    parse_fluentd_address,
    parse_gelf_address,
    parse_loki_url,
    parse_syslog_address,
)
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.logs.sending.connection import LogReceiverConnection, connect
from swarmpy.worker.logs.sending.encoders import JOURNAL_SOCKET as JOURNAL
from swarmpy.worker.logs.sending.encoders import (
    fluentd_encoder,
    gelf_encoder,
    journal_encoder,
    require_journal,
    syslog_encoder,
)
from swarmpy.worker.logs.sending.line_queue import LogLineQueue, LogQueueLimits, LogQueueTotals
from swarmpy.worker.logs.sending.sender import LogDestination, LogSender, LogSendPolicy
from swarmpy.worker.logs.sending.source import LogSource

if TYPE_CHECKING:
    from ssl import SSLContext

LOCAL_SYSLOG: Final = "/dev/log"
FORWARDING_DRIVERS: Final = ("journald", *REMOTE_DRIVERS)
"""Drivers that forward a copy of each line. The log itself stays on the node."""
FLUSH_TIMEOUT_S: Final = 5.0
"""How long a stopping worker keeps sending queued lines. swarmpyd kills the worker after twice this time."""
_DATAGRAM_BATCH_BYTES: Final = 4096
Options = Mapping[str, str]


class _TlsOptionNames(NamedTuple):
    """The names of a driver's TLS options: CA file, client certificate, client key and skip-verify flag."""

    authority: str
    certificate: str
    key: str
    unchecked: str


_SYSLOG_TLS: Final = _TlsOptionNames(
    "syslog-tls-ca-cert", "syslog-tls-cert", "syslog-tls-key", "syslog-tls-skip-verify"
)
_LOKI_TLS: Final = _TlsOptionNames(
    "loki-tls-ca-file", "loki-tls-cert-file", "loki-tls-key-file", "loki-tls-insecure-skip-verify"
)


class LogDrivers:
    """Runs the senders of this node's tasks. A sender outlives its task until it has sent all lines."""

    def __init__(
        self, clock: Clock, rng: random.Random, journal: Path = JOURNAL, local_syslog: str = LOCAL_SYSLOG
    ) -> None:
        """
        Args:
            journal, local_syslog: the socket paths of the host's journald and syslog.
        """
        self._clock = clock
        self._rng = rng
        self._journal = journal
        self._local_syslog = local_syslog
        self._new: list[LogSender] = []
        self._running: set[LogSender] = set()
        self._opened = asyncio.Event()
        self._progress = asyncio.Event()
        self.totals = LogQueueTotals()

    def open(
        self, driver: LogDriver, source: LogSource, on_drained: Callable[[], None], *, runs: bool = False
    ) -> LogSender | None:
        """Return the sender for a task's lines, or None if its driver only writes files.

        Args:
            on_drained: called when the sender may no longer be full.
            runs: whether the task is already running. If so, a missing journal is no error, and the sender retries.

        Raises:
            SwarmError: FAILED_PRECONDITION if the driver is journald and the node has no journal.
            ValueError: if an option is invalid.
        """
        if driver.name not in FORWARDING_DRIVERS:
            return None
        if driver.name == "journald" and not runs:
            require_journal(self._journal)

        def on_progress() -> None:
            self._progress.set()
            on_drained()

        queue = LogLineQueue(_queue_limits(driver.options), self.totals)
        destination = self._destination(driver, source)
        sender = LogSender(destination, _send_policy(driver.options), queue, self._clock, self._rng, on_progress)
        self._new.append(sender)
        self._opened.set()
        return sender

    async def run(self, stop_reading: Callable[[], None]) -> None:
        """Run the senders until cancelled, then give healthy receivers `FLUSH_TIMEOUT_S` to accept the queued lines.

        Args:
            stop_reading: called on cancellation. It must stop reading the tasks' output, and close all senders.
        """
        async with asyncio.TaskGroup() as group:
            try:
                while True:
                    self._start_new(group)
                    self._opened.clear()
                    await self._opened.wait()
            finally:
                stop_reading()
                await wait_with_timeout(self._clock, FLUSH_TIMEOUT_S, self._flush())

    def _start_new(self, group: asyncio.TaskGroup) -> None:
        while self._new:
            sender = self._new.pop()
            self._running.add(sender)
            group.create_task(self._send(sender))

    async def _send(self, sender: LogSender) -> None:
        try:
            await sender.run()
        finally:
            self._running.remove(sender)
            self._progress.set()

    async def _flush(self) -> None:
        while not all(sender.is_down for sender in self._running):
            self._progress.clear()
            await self._progress.wait()

    def _destination(self, driver: LogDriver, source: LogSource) -> LogDestination:
        options, hostname = driver.options, socket.gethostname()
        make_ssl_context = None
        match driver.name:
            case "journald":
                receiver = LogReceiver(UNIXGRAM, path=str(self._journal))
                encode = journal_encoder(source, options, random_bytes=os.urandom)
            case "syslog":
                remote = parse_syslog_address(options.get("syslog-address", ""))
                protocol = remote.protocol if remote is not None else ""
                encode = syslog_encoder(source, options, hostname=hostname, pid=os.getpid(), protocol=protocol)
                if remote is None:
                    path = self._local_syslog
                    return LogDestination(
                        f"{source.name} to {path}",
                        encode,
                        partial(_connect_local_syslog, path),
                        _DATAGRAM_BATCH_BYTES,
                        receiver=path,
                    )
                receiver = remote
                make_ssl_context = partial(_make_ssl_context, options, _SYSLOG_TLS) if protocol == TLS else None
            case "gelf":
                receiver = parse_gelf_address(options["gelf-address"])
                encode = gelf_encoder(
                    source, options, hostname=hostname, random_bytes=os.urandom, protocol=receiver.protocol
                )
            case "loki":
                return _loki_destination(source, options, hostname)
            case _:
                receiver = parse_fluentd_address(options.get("fluentd-address", ""))
                encode = fluentd_encoder(source, options, random_bytes=os.urandom)
                make_ssl_context = partial(_make_ssl_context, {}, _SYSLOG_TLS) if receiver.protocol == TLS else None
        expects_ack = parse_bool(options.get("fluentd-request-ack", "false"))
        opener = partial(connect, receiver, make_ssl_context, is_answered=expects_ack)
        destination = LogDestination(f"{source.name} to {receiver}", encode, opener, receiver=str(receiver))
        if expects_ack:  # one line at a time, so that no acknowledged line is sent again
            return replace(destination, batch_bytes=1)
        if receiver.protocol in (UDP, UNIXGRAM):
            return replace(destination, batch_bytes=_DATAGRAM_BATCH_BYTES)
        return destination


def _loki_destination(source: LogSource, options: Options, hostname: str) -> LogDestination:
    # Imported lazily: most nodes never use Loki.
    from swarmpy.worker.logs.sending.loki import REQUEST_BYTES, connect_loki, loki_encoder

    address = parse_loki_url(options["loki-url"])
    opener = partial(
        connect_loki, address, options.get("loki-tenant-id", ""), partial(_make_ssl_context, options, _LOKI_TLS)
    )
    encode = loki_encoder(source, options, hostname=hostname)
    text_bytes = parse_count(options.get("loki-batch-size", "0")) or REQUEST_BYTES
    return LogDestination(f"{source.name} to {address}", encode, opener, REQUEST_BYTES, text_bytes, str(address))


def _queue_limits(options: Options) -> LogQueueLimits:
    max_bytes, max_lines = options.get("max-buffer-size"), options.get("fluentd-buffer-limit")
    return LogQueueLimits(parse_size(max_bytes) if max_bytes else None, parse_size(max_lines) if max_lines else None)


def _send_policy(options: Options) -> LogSendPolicy:
    policy = LogSendPolicy(blocking=options.get("mode") != "non-blocking")
    if any(parse_bool(options.get(name, "false")) for name in ("fluentd-async", "fluentd-async-connect")):
        policy = replace(policy, blocking=False)
    if retries := options.get("fluentd-max-retries") or options.get("gelf-tcp-max-reconnect"):
        policy = replace(policy, max_failures=parse_count(retries))
    if retries := options.get("loki-retries"):
        policy = replace(policy, max_failures=parse_count(retries) or None)
    if delay := options.get("gelf-tcp-reconnect-delay"):
        policy = replace(policy, first_retry_s=float(parse_count(delay)))
    if delay := options.get("fluentd-retry-wait"):
        policy = replace(policy, first_retry_s=parse_seconds(delay))
    return policy


@asynccontextmanager
async def _connect_local_syslog(path: str) -> AsyncIterator[LogReceiverConnection]:
    """Connect to the host's syslog socket, trying datagram mode first and then stream mode."""
    async with AsyncExitStack() as opened:
        try:
            link = await opened.enter_async_context(connect(LogReceiver(UNIXGRAM, path=path)))
        except OSError:
            link = await opened.enter_async_context(connect(LogReceiver(UNIX, path=path)))
        yield link


def _make_ssl_context(options: Options, option_names: _TlsOptionNames) -> SSLContext:
    """Build the client SSL context from a driver's TLS options.

    Args:
        option_names: the names of those options.
    """
    from swarmpy.security.tls_client import client_context  # loads OpenSSL, which most workers do not need for logs

    return client_context(
        verify=not parse_bool(options.get(option_names.unchecked, "false")),
        ca_file=options.get(option_names.authority, ""),
        cert_file=options.get(option_names.certificate, ""),
        key_file=options.get(option_names.key, ""),
    )
