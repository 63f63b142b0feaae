"""Clients that read and write through all managers and record a history.

A register is the label `value` of a service with no tasks, because services support conditional updates:
`UpdateService` takes the version that was read, and only user changes advance that version.

A compare-and-set reads the register and returns "no" on a mismatch; otherwise it updates conditionally. All written
values are unique, so a failed condition means that the value has changed. A write retries the conditional update until
it succeeds. An append creates a config named after the client's next sequence number.

All clients run in one process, so its monotonic clock orders all requests and responses.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

import grpc
import grpc.aio

from scripts.cluster import Node
from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import control_pb2_grpc
from swarmpy.errors import Code, SwarmError
from swarmpy.model import features
from swarmpy.rpc.dial import unix_channel
from swarmpy.rpc.status import to_error
from tests.sim.raft.history import History, Kind, Operation

T = TypeVar("T")

CALL_TIMEOUT_S: Final = 2.0
THINK_TIME_S: Final = 0.03
RETRY_DELAY_S: Final = 0.1
RETRY_TIMEOUT_S: Final = 60.0
GIVE_UP_PROBABILITY: Final = 0.02
DUPLICATE_PROBABILITY: Final = 0.1
APPEND_PROBABILITY: Final = 0.35
LABEL: Final = "value"
RETRYABLE_CODES: Final = frozenset(
    {
        Code.UNAVAILABLE,
        Code.NOT_LEADER,
        Code.DEADLINE_EXCEEDED,
        Code.RESOURCE_EXHAUSTED,
        Code.PERMISSION_DENIED,  # returned by the leader to a manager that is being removed
    }
)
"""Codes that mean the request failed or its outcome is unknown. It is retried on a randomly chosen manager."""


@dataclass
class Append:
    """One append. `config_ids` has the id from every response, including those to duplicate requests."""

    name: str
    config_ids: list[str] = field(default_factory=list)


class UnexpectedResponseError(Exception):
    """A manager responded in a way that it never should."""


class ManagerConnections:
    """Connections to the managers' control sockets."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self._channels = [unix_channel(node.state_dir / "run" / "control.sock") for node in nodes]
        self.stubs = [control_pb2_grpc.ControlStub(channel) for channel in self._channels]

    async def close(self) -> None:
        for channel in self._channels:
            await channel.close()

    async def call(self, manager_index: int, method: str, request: Any) -> Any:
        """Return the response, or None after a retryable error. Raises `SwarmError` for any other error."""
        try:
            return await getattr(self.stubs[manager_index], method)(request, timeout=CALL_TIMEOUT_S)
        except grpc.RpcError as error:
            failure = to_error(error)
            if failure.code in RETRYABLE_CODES:
                return None
            raise failure from error


class WorkloadClient:
    """A client that runs operations sequentially, and stays with one manager until a call fails."""

    def __init__(
        self,
        number: int,
        connections: ManagerConnections,
        services: dict[str, str],
        history: History,
        rng: random.Random,
    ) -> None:
        """Create a client. `services` maps each register to the id of its service."""
        self._number, self._connections, self._services, self._history, self._rng = (
            number,
            connections,
            services,
            history,
            rng,
        )
        self._manager_index = number % len(connections.stubs)
        self._count = 0
        self._known: dict[str, str] = {}
        self.appends: list[Append] = []

    async def run(self, should_continue: Callable[[], bool]) -> None:
        """Run operations while `should_continue` returns true. The last operation is always finished."""
        while should_continue():
            await asyncio.sleep(self._rng.expovariate(1 / THINK_TIME_S))
            self._count += 1
            if self._rng.random() < APPEND_PROBABILITY:
                await self._append()
            else:
                await self._run_register_operation(self._rng.choice(sorted(self._services)))

    async def read(self, key: str, manager_index: int) -> None:
        """Read a register through a specific manager."""
        self._manager_index = manager_index
        operation = self._history.invoke(self._number, Kind.READ, key)
        self._record_result(operation, await self._retry(lambda: self._read(key)))

    async def _run_register_operation(self, key: str) -> None:
        kind = self._rng.choice((Kind.READ, Kind.READ, Kind.WRITE, Kind.CAS))
        value = "" if kind is Kind.READ else f"{self._number}.{self._count}"
        expected = self._known.get(key, "") if kind is Kind.CAS else ""
        operation = self._history.invoke(self._number, kind, key, value, expected)
        if kind is Kind.READ:
            self._record_result(operation, await self._retry(lambda: self._read(key)))
        else:
            self._record_result(operation, await self._write(operation))

    def _record_result(self, operation: Operation, result: str | None) -> None:
        if result is not None:
            self._history.answer(operation, result)

    async def _retry(self, attempt: Callable[[], Awaitable[T | None]]) -> T | None:
        """Retry `attempt` on random managers and return its first response, or None if the client gives up."""
        until_s = time.monotonic() + RETRY_TIMEOUT_S
        while (response := await attempt()) is None:
            if time.monotonic() > until_s:
                raise UnexpectedResponseError(f"client {self._number} received no response for {RETRY_TIMEOUT_S:g} s")
            if self._rng.random() < GIVE_UP_PROBABILITY:
                return None
            self._manager_index = self._rng.randrange(len(self._connections.stubs))
            await asyncio.sleep(self._rng.uniform(0, RETRY_DELAY_S))
        return response

    async def _read(self, key: str) -> str | None:
        found = await self._get(key)
        return None if found is None else self._value(key, found)

    async def _write(self, operation: Operation) -> str | None:
        """Write if the operation's condition holds. Return None if the client gave up and the outcome is unknown."""
        while True:
            found = await self._retry(lambda: self._get(operation.key))
            if found is None:
                return None
            if operation.kind is Kind.CAS and self._value(operation.key, found) != operation.expected:
                return "no"
            request = pb.UpdateServiceRequest(
                request_id=self._request_id(),
                service_id=found.service.id,
                version=found.service.version,
                knows_at_most_one=True,  # COMPAT(0.11.0): managers of 0.9.0 require it
                client_level=features.LEVEL,
            )
            request.spec.CopyFrom(found.service.spec)
            request.spec.labels[LABEL] = operation.argument
            try:
                if await self._call_with_retry("UpdateService", request) is None:
                    return None
            except SwarmError as error:
                if error.code is not Code.OUT_OF_SEQUENCE:
                    raise
                if operation.kind is Kind.CAS:
                    return "no"
            else:
                return "yes" if operation.kind is Kind.CAS else ""

    async def _append(self) -> None:
        append = Append(f"append-{self._number}-{self._count:05d}")
        self.appends.append(append)
        request = pb.CreateConfigRequest(request_id=self._request_id())
        request.spec.name = append.name
        request.spec.data = append.name.encode()
        for _ in range(2 if self._rng.random() < DUPLICATE_PROBABILITY else 1):
            response = await self._call_with_retry("CreateConfig", request)
            if response is not None:
                append.config_ids.append(response.config.id)
            self._manager_index = (
                self._rng.randrange(len(self._connections.stubs)) if self._rng.random() < 0.5 else self._manager_index
            )

    async def _get(self, key: str) -> Any:
        return await self._call("GetService", pb.GetServiceRequest(ref=self._services[key]))

    async def _call_with_retry(self, method: str, request: Any) -> Any:
        """Retry a mutation with the same request id until it gets a response or the client gives up."""
        return await self._retry(lambda: self._call(method, request))

    async def _call(self, method: str, request: Any) -> Any:
        return await self._connections.call(self._manager_index, method, request)

    def _value(self, key: str, found: Any) -> str:
        self._known[key] = value = str(found.service.spec.labels.get(LABEL, ""))
        return value

    def _request_id(self) -> str:
        return f"{self._number}-{self._rng.getrandbits(96):024x}"
