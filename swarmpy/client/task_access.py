"""Client calls that reach into the running tasks of one node: commands and TCP connections."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any

import grpc

from swarmpy.api.v1 import containers_pb2
from swarmpy.api.v1 import task_access_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.running_tasks import RunningTask
from swarmpy.client.sessions import ContainerSession
from swarmpy.errors import Code, SwarmError
from swarmpy.rpc.status import to_error
from swarmpy.rpc.tcp_relay import relay

if TYPE_CHECKING:
    from swarmpy.api.v1.task_access_pb2_grpc import TaskAccessAsyncStub  # exists only in the type stubs


class TaskSession(ContainerSession):
    """A command in a service's task. Leaving the `async with` block ends it, with SIGHUP and then SIGKILL."""

    def __init__(self, method: Callable[[], Any], first: containers_pb2.StreamRequest, target: RunningTask) -> None:
        super().__init__(method, first)
        self.task = target.task
        self.name = target.name

    def _lost_error(self, cause: SwarmError) -> SwarmError:
        return SwarmError(cause.code, f"the session in task {self.name} ended: {cause.message}", retryable=False)


class TaskConnection:
    """An open TCP connection to a task. Call `relay` once, or `close`."""

    def __init__(self, call: Any, target: RunningTask) -> None:
        self._call = call
        self.task = target.task
        self.name = target.name

    async def relay(self, sock: socket.socket) -> None:
        """Copy data between the task and a connected TCP socket until both have closed. The caller closes `sock`.

        Raises:
            OSError: the socket's peer reset the connection.
            SwarmError: the task reset it, or its node was lost.
        """
        try:
            await relay(sock, self._responses(), self._send)
        except grpc.RpcError as error:
            cause = to_error(error)
            if cause.code is Code.INTERNAL:  # the call ended during a write, so gRPC lost its real status
                cause = SwarmError(Code.UNAVAILABLE, f"task {self.name} reset the connection, or its node was lost")
            raise cause from error
        finally:
            self.close()

    def close(self) -> None:
        self._call.cancel()

    async def _responses(self) -> AsyncIterator[pb.DialMessage]:
        while (response := await self._call.read()) is not grpc.aio.EOF:
            yield response

    async def _send(self, message: pb.DialMessage) -> None:
        with suppress(grpc.RpcError, asyncio.InvalidStateError):  # the call has ended, which `_responses` reports
            await self._call.write(message)


class TaskAccess:
    """Access to one node's tasks. `client.services.exec` and `connect` choose a task and then call this."""

    def __init__(self, stub: TaskAccessAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def exec(
        self,
        target: RunningTask,
        command: Sequence[str],
        *,
        env: Sequence[str] = (),
        workdir: str = "",
        user: str = "",
        tty: bool = False,
        stdin: bool = False,
        size: tuple[int, int] | None = None,
        exec_id: str = "",
        privileged: bool = False,
    ) -> TaskSession:
        """Run a command in a task. The arguments are those of `Containers.exec`."""
        begin = containers_pb2.ExecBegin(
            ref=target.task.id, command=command, env=env, workdir=workdir, user=user, tty=tty, stdin=stdin, id=exec_id
        )
        begin.privileged = privileged
        begin.size.width, begin.size.height = size or (0, 0)
        async with self._open(self._stub.Exec) as call:
            return TaskSession(lambda: call, containers_pb2.StreamRequest(exec=begin), target)

    async def dial(self, target: RunningTask, port: int) -> TaskConnection:
        """Open a TCP connection to a port of a task, from inside its network namespace.

        Raises:
            SwarmError: FAILED_PRECONDITION with the reason PORT_CLOSED or NO_RUNNING_TASK; UNAVAILABLE if the node
                cannot be reached.
        """
        async with self._open(self._stub.Dial) as call:
            with suppress(grpc.RpcError, asyncio.InvalidStateError):  # the call has ended, which `read` reports
                await call.write(pb.DialMessage(target=pb.DialTarget(task_id=target.task.id, port=port)))
            await call.read()
            return TaskConnection(call, target)

    @asynccontextmanager
    async def _open(self, method: Callable[[], Any]) -> AsyncIterator[Any]:
        """Start a call and wait for the node's greeting. The call stays open unless the block fails or times out."""
        await self._call.check()
        call = method()
        try:
            async with asyncio.timeout(self._call.timeout_s):  # cancelling a read cancels the call
                await call.read()
                yield call
        except grpc.RpcError as error:
            raise to_error(error) from error
        except TimeoutError as error:
            message = f"the task's node did not respond within {self._call.timeout_s:g} s: see `swarmpy node ls`"
            raise SwarmError(Code.UNAVAILABLE, message) from error
