"""The worker's client for registering the task network namespaces in which the data plane serves DNS."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import structlog

from swarmpy.daemon.client import connect_nonblocking
from swarmpy.errors import SwarmError
from swarmpy.util.backoff import full_jitter_s
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.protocol import (
    Message,
    TaskGone,
    TaskNamespace,
    Tasks,
    TaskServed,
    encode,
    worker_decoder,
)

RESPONSE_TIMEOUT_S: Final = 1.0
_RETRY_BASE_S: Final = 0.05
_RETRY_CAP_S: Final = 2.0
_READ_BYTES: Final = 64 * 1024
log = structlog.get_logger()


class TaskDnsClient:
    """Registers task namespaces with the data plane at `path`, and resends them after each reconnect.

    Until `replace` provides the full set, only individual changes are sent, and the data plane keeps the namespaces it
    already knows. One instance lives as long as the worker. `run` must be running.
    """

    def __init__(self, path: Path, *, clock: Clock, rng: random.Random, wait_s: float = RESPONSE_TIMEOUT_S) -> None:
        """Create the client.

        Args:
            wait_s: how long `serve` waits for the data plane.
        """
        self._path = path
        self._clock = clock
        self._rng = rng
        self._wait_s = wait_s
        self._tasks: dict[str, TaskNamespace] = {}
        self._removed: set[str] = set()
        self._complete = False
        self._waiting: dict[str, asyncio.Future[str]] = {}
        self._writer: asyncio.StreamWriter | None = None

    async def serve(self, namespace: TaskNamespace) -> str:
        """Request a DNS server in a task's namespace. Return "" once it is up, otherwise the reason why it is not.

        Can be called again, also with changed settings. The data plane keeps retrying after a failure.
        """
        task_id = namespace.task_id
        self._tasks[task_id] = namespace
        self._removed.discard(task_id)
        response = self._waiting.get(task_id)
        if response is None or response.done():
            response = self._waiting[task_id] = asyncio.get_running_loop().create_future()
        self._send(namespace)
        try:
            async with asyncio.timeout(self._wait_s):
                return await asyncio.shield(response)
        except TimeoutError:
            return f"the data plane did not respond within {self._wait_s:g} s"
        finally:
            if self._waiting.get(task_id) is response:
                del self._waiting[task_id]

    def namespace_of(self, task_id: str) -> Path | None:
        """Return the path of the network namespace with the task's DNS server, or None if it has none."""
        namespace = self._tasks.get(task_id)
        return None if namespace is None else Path(namespace.netns)

    def erase(self, task_id: str) -> None:
        """Stop serving DNS for a task. Call this before removing its namespace. Unknown tasks are ignored."""
        self._tasks.pop(task_id, None)
        if not self._complete:
            self._removed.add(task_id)
        self._send(TaskGone(task_id=task_id))

    def replace(self, namespaces: Iterable[TaskNamespace]) -> None:
        """Set the full list of namespaces. The data plane releases all others."""
        self._tasks = {namespace.task_id: namespace for namespace in namespaces}
        self._removed.clear()
        self._complete = True
        self._send(Tasks(tasks=tuple(self._tasks.values())))

    async def run(self) -> None:
        """Stay connected, reconnecting with backoff, until cancelled."""
        failures = 0
        while True:
            try:
                reader, writer = await asyncio.open_unix_connection(sock=connect_nonblocking(self._path))
            except OSError as error:
                failures += 1
                if failures == 1:
                    log.info("task_dns_connect_failed", error=str(error))
            else:
                failures = 0
                await self._serve(reader, writer)
            delay_s = full_jitter_s(failures, self._rng, base_s=_RETRY_BASE_S, cap_s=_RETRY_CAP_S)
            await self._clock.sleep(max(0.001, delay_s))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writer = writer
        try:
            self._resend_all()
            decoder = worker_decoder()
            while data := await reader.read(_READ_BYTES):
                for message in decoder.feed(data):
                    if isinstance(message, TaskServed):
                        self._on_served(message)
        except OSError:
            pass  # everything is resent after reconnecting
        except SwarmError as error:
            log.error("task_dns_response_invalid", error=error.message)
        finally:
            self._writer = None
            writer.close()

    def _resend_all(self) -> None:
        if self._complete:
            self._send(Tasks(tasks=tuple(self._tasks.values())))
            return
        for namespace in self._tasks.values():
            self._send(namespace)
        for task_id in self._removed:
            self._send(TaskGone(task_id=task_id))

    def _on_served(self, message: TaskServed) -> None:
        if message.problem:
            log.warning("task_dns_not_ready", task=message.task_id, error=message.problem)
        response = self._waiting.get(message.task_id)
        if response is not None and not response.done():
            response.set_result(message.problem)

    def _send(self, message: Message) -> None:
        # No flow control: messages are small and rare, and all are resent if the connection breaks.
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(encode(message))
