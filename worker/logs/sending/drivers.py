"""Creates and runs a `Sender` for each task whose log driver forwards output."""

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

from swarmpy.clock import Clock, wait_at_most
from swarmpy.model.log_options import SENDING, count, seconds, size, switch
from swarmpy.model.log_receivers import (
    TLS,
    UDP,
    UNIX,
    UNIXGRAM,
    LogReceiver,
    fluentd_receiver,
    gelf_receiver,
    syslog_receiver,
)
from swarmpy.model.loki_options import loki_address
from swarmpy.model.spec import LogDriver
from swarmpy.worker.logs.sending.connection import ReceiverConnection, connect
from swarmpy.worker.logs.sending.fluentd import fluentd_encoder
from swarmpy.worker.logs.sending.gelf import gelf_encoder
from swarmpy.worker.logs.sending.journald import SOCKET as JOURNAL
from swarmpy.worker.logs.sending.journald import journal_encoder, require_journal
from swarmpy.worker.logs.sending.line_queue import LineQueue, QueueLimits, Totals
from swarmpy.worker.logs.sending.sender import Destination, Sender, SendPolicy
from swarmpy.worker.logs.sending.source import LogSource
from swarmpy.worker.logs.sending.syslog import syslog_encoder

if TYPE_CHECKING:
    from ssl import SSLContext

LOCAL_SYSLOG: Final = "/dev/log"
COPYING: Final = ("journald", *SENDING)
"""Drivers that forward a copy of each line. The log itself stays on the node."""
FLUSH_S: Final = 5.0
"""How long a stopping worker continues to send; swarmpyd kills it after twice that."""
_DATAGRAM_BATCH_BYTES: Final = 4096
Options = Mapping[str, str]


class _Tls(NamedTuple):
    """The names of a driver's TLS options: CA file, client certificate, client key and skip-verify flag."""

    authority: str
    certificate: str
    key: str
    unchecked: str


_SYSLOG_TLS: Final = _Tls("syslog-tls-ca-cert", "syslog-tls-cert", "syslog-tls-key", "syslog-tls-skip-verify")
_LOKI_TLS: Final = _Tls("loki-tls-ca-file", "loki-tls-cert-file", "loki-tls-key-file", "loki-tls-insecure-skip-verify")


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
        self._new: list[Sender] = []
        self._running: set[Sender] = set()
        self._opened = asyncio.Event()
        self._progress = asyncio.Event()
        self.totals = Totals()

    def open(
        self, driver: LogDriver, source: LogSource, on_room: Callable[[], None], *, runs: bool = False
    ) -> Sender | None:
        """Return the sender for a task's lines, or None if its driver only writes files.

        Args:
            on_room: called when the sender may no longer be full.
            runs: the task is already running, so a missing journal is retried instead of raising an error.

        Raises:
            SwarmError: FAILED_PRECONDITION if the driver is journald and the node has no journal.
            ValueError: if an option is invalid.
        """
        if driver.name not in COPYING:
            return None
        if driver.name == "journald" and not runs:
            require_journal(self._journal)

        def on_progress() -> None:
            self._progress.set()
            on_room()

        queue = LineQueue(_queue_limits(driver.options), self.totals)
        destination = self._destination(driver, source)
        sender = Sender(destination, _send_policy(driver.options), queue, self._clock, self._rng, on_progress)
        self._new.append(sender)
        self._opened.set()
        return sender

    async def run(self, stop_reading: Callable[[], None]) -> None:
        """Run the senders until cancelled, then give healthy receivers `FLUSH_S` to accept the queued lines.

        Args:
            stop_reading: closes all senders.
        """
        async with asyncio.TaskGroup() as group:
            try:
                while True:
                    self._start_new(group)
                    self._opened.clear()
                    await self._opened.wait()
            finally:
                stop_reading()
                await wait_at_most(self._clock, FLUSH_S, self._flush())

    def _start_new(self, group: asyncio.TaskGroup) -> None:
        while self._new:
            sender = self._new.pop()
            self._running.add(sender)
            group.create_task(self._send(sender))

    async def _send(self, sender: Sender) -> None:
        try:
            await sender.run()
        finally:
            self._running.remove(sender)
            self._progress.set()

    async def _flush(self) -> None:
        while not all(sender.is_down for sender in self._running):
            self._progress.clear()
            await self._progress.wait()

    def _destination(self, driver: LogDriver, source: LogSource) -> Destination:
        options, hostname = driver.options, socket.gethostname()
        trust = None
        match driver.name:
            case "journald":
                receiver = LogReceiver(UNIXGRAM, path=str(self._journal))
                encode = journal_encoder(source, options, random_bytes=os.urandom)
            case "syslog":
                remote = syslog_receiver(options.get("syslog-address", ""))
                protocol = remote.protocol if remote is not None else ""
                encode = syslog_encoder(source, options, hostname=hostname, pid=os.getpid(), protocol=protocol)
                if remote is None:
                    path = self._local_syslog
                    return Destination(f"{source.name} to {path}", encode, partial(_local, path), _DATAGRAM_BATCH_BYTES)
                receiver = remote
                trust = partial(_trust, options, _SYSLOG_TLS) if protocol == TLS else None
            case "gelf":
                receiver = gelf_receiver(options["gelf-address"])
                encode = gelf_encoder(
                    source, options, hostname=hostname, random_bytes=os.urandom, protocol=receiver.protocol
                )
            case "loki":
                return _loki_destination(source, options, hostname)
            case _:
                receiver = fluentd_receiver(options.get("fluentd-address", ""))
                encode = fluentd_encoder(source, options, random_bytes=os.urandom)
                trust = partial(_trust, {}, _SYSLOG_TLS) if receiver.protocol == TLS else None
        is_answered = switch(options.get("fluentd-request-ack", "false"))
        opener = partial(connect, receiver, trust, is_answered=is_answered)
        destination = Destination(f"{source.name} to {receiver}", encode, opener)
        if is_answered:  # one line at a time, so that no acknowledged line is sent again
            return replace(destination, batch_bytes=1)
        if receiver.protocol in (UDP, UNIXGRAM):
            return replace(destination, batch_bytes=_DATAGRAM_BATCH_BYTES)
        return destination


def _loki_destination(source: LogSource, options: Options, hostname: str) -> Destination:
    # Imported lazily: most nodes never use Loki.
    from swarmpy.worker.logs.sending.loki import REQUEST_BYTES, loki_encoder, posting

    address = loki_address(options["loki-url"])
    opener = partial(posting, address, options.get("loki-tenant-id", ""), partial(_trust, options, _LOKI_TLS))
    encode = loki_encoder(source, options, hostname=hostname)
    text_bytes = count(options.get("loki-batch-size", "0")) or REQUEST_BYTES
    return Destination(f"{source.name} to {address}", encode, opener, REQUEST_BYTES, text_bytes)


def _queue_limits(options: Options) -> QueueLimits:
    max_bytes, max_lines = options.get("max-buffer-size"), options.get("fluentd-buffer-limit")
    return QueueLimits(size(max_bytes) if max_bytes else None, size(max_lines) if max_lines else None)


def _send_policy(options: Options) -> SendPolicy:
    policy = SendPolicy(blocking=options.get("mode") != "non-blocking")
    if any(switch(options.get(name, "false")) for name in ("fluentd-async", "fluentd-async-connect")):
        policy = replace(policy, blocking=False)
    if retries := options.get("fluentd-max-retries") or options.get("gelf-tcp-max-reconnect"):
        policy = replace(policy, max_failures=count(retries))
    if retries := options.get("loki-retries"):
        policy = replace(policy, max_failures=count(retries) or None)
    if delay := options.get("gelf-tcp-reconnect-delay"):
        policy = replace(policy, first_retry_s=float(count(delay)))
    if delay := options.get("fluentd-retry-wait"):
        policy = replace(policy, first_retry_s=seconds(delay))
    return policy


@asynccontextmanager
async def _local(path: str) -> AsyncIterator[ReceiverConnection]:
    """Connect to the host's syslog socket, trying datagram mode first and then stream mode."""
    async with AsyncExitStack() as opened:
        try:
            link = await opened.enter_async_context(connect(LogReceiver(UNIXGRAM, path=path)))
        except OSError:
            link = await opened.enter_async_context(connect(LogReceiver(UNIX, path=path)))
        yield link


def _trust(options: Options, named: _Tls) -> SSLContext:
    """Build the client SSL context from a driver's TLS options.

    Args:
        named: the names of those options.
    """
    from swarmpy.tls_client import client_context  # loads OpenSSL, which most workers do not need for logs

    return client_context(
        verify=not switch(options.get(named.unchecked, "false")),
        ca_file=options.get(named.authority, ""),
        cert_file=options.get(named.certificate, ""),
        key_file=options.get(named.key, ""),
    )
