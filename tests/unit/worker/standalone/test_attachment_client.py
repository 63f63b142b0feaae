"""Network attachment RPCs to the managers, across session changes."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc.aio

from swarmpy.api.v1 import attachments_pb2 as pb
from swarmpy.api.v1 import attachments_pb2_grpc
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.rpc.server import AuthAndErrorInterceptor
from swarmpy.worker.manager_connection import CALL_DEADLINE_S, ManagerConnection
from swarmpy.worker.standalone.attachment_client import GrpcAttachmentClient
from tests.support.api import expect_error
from tests.support.clock import FakeClock

# ruff: noqa: N802  # the methods have the names that the proto gives them

DB = ContainerAttachment(id="db", name="db")


@dataclass
class Manager(attachments_pb2_grpc.AttachmentsServicer):
    """Knows no container; answers when it is let."""

    may_answer: asyncio.Event = field(default_factory=asyncio.Event)
    asked: asyncio.Event = field(default_factory=asyncio.Event)
    error: SwarmError | None = None
    requests: list[str] = field(default_factory=list)

    async def Attach(self, request: pb.AttachRequest, context: Any) -> pb.AttachResponse:
        raise NotImplementedError

    async def KeepAttached(self, request: pb.KeepAttachedRequest, context: Any) -> pb.KeepAttachedResponse:
        self.requests.append(request.request_id)
        self.asked.set()
        await self.may_answer.wait()
        if self.error is not None:
            raise self.error
        return pb.KeepAttachedResponse(revision=7, unknown=[one.id for one in request.containers])


@dataclass
class Node:
    clock: FakeClock
    path: Path
    manager: Manager
    channel: grpc.aio.Channel | None = None

    def __post_init__(self) -> None:
        self.calls = GrpcAttachmentClient(
            ManagerConnection(lambda: self.channel, self.clock), random.Random(1).randbytes
        )

    def open(self) -> grpc.aio.Channel:
        """Begin a session."""
        self.channel = grpc.aio.insecure_channel(f"unix:{self.path}")
        return self.channel


@asynccontextmanager
async def node(directory: Path) -> AsyncIterator[Node]:
    made = Node(FakeClock(), directory / "socket", Manager())
    server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),))
    attachments_pb2_grpc.add_AttachmentsServicer_to_server(made.manager, server)
    server.add_insecure_port(f"unix:{made.path}")
    await server.start()
    try:
        yield made
    finally:
        if made.channel is not None:
            await made.channel.close()
        await server.stop(None)


async def test_a_call_waits_for_a_session_and_outlives_it(tmp_path: Path) -> None:
    async with node(tmp_path) as at:
        asked = asyncio.create_task(at.clock.run_until_complete(at.calls.sync([DB], 0)))
        await asyncio.sleep(0)
        first = at.open()
        await at.manager.asked.wait()
        at.channel = None
        await first.close()
        at.open()
        at.manager.may_answer.set()
        kept = await asked
        assert (kept.revision, kept.unknown) == (7, ("db",))
        assert len(at.manager.requests) == 2
        assert len(set(at.manager.requests)) == 1, "it is the same request"


async def test_errors_are_raised_at_once_and_no_response_times_out(tmp_path: Path) -> None:
    async with node(tmp_path) as at:
        began_s = at.clock.monotonic()
        error = await expect_error(at.clock.run_until_complete(at.calls.sync([DB], 0)))
        assert (error.code, "cannot reach any swarm manager" in error.message) == (Code.UNAVAILABLE, True)
        assert at.clock.monotonic() - began_s >= CALL_DEADLINE_S
        at.open()
        at.manager.may_answer.set()
        at.manager.error = precondition("no")
        assert (await expect_error(at.calls.sync([DB], 0))).message == "no"
        assert len(at.manager.requests) == 1
