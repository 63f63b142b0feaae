"""Client calls for this node's containers."""

from __future__ import annotations

import enum
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final, TypeVar

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.changes import update_request
from swarmpy.client.ends import exit_code
from swarmpy.client.log_lines import LogLine
from swarmpy.model.base import Model
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.reports.usage import ContainerFigures, ContainerProcess
from swarmpy.model.spec.container import Container, ContainerConfig, RestartRule
from swarmpy.model.spec.image import PullStep as PullStep
from swarmpy.rpc.convert import fill, from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.containers_pb2_grpc import ContainersAsyncStub  # exists only in the type stubs
    from swarmpy.client.sessions import ContainerSession

PULL_TIMEOUT_S: Final = 24 * 3600.0
STOP_TIMEOUT_S: Final = 24 * 3600.0
"""Effectively unlimited: the container's own stop timeout applies."""
FILES_TIMEOUT_S: Final = 3600.0
"""The timeout of calls that read all of a container's files."""
COMMIT_TIMEOUT_S: Final = FILES_TIMEOUT_S
START_TIMEOUT_S: Final = 90.0
COPY_BYTES: Final = 1024 * 1024
M = TypeVar("M", bound=Model)


class Pull(enum.IntEnum):
    """The image pull policy."""

    MISSING = 0
    ALWAYS = 1
    NEVER = 2


class WaitFor(enum.IntEnum):
    NOT_RUNNING = 0
    NEXT_EXIT = 1
    REMOVED = 2


class FileStat(Model, frozen=True):
    """Metadata of a file in a container. `mode` includes the file type; `link_target` is the fully resolved symlink."""

    name: str = ""
    size_bytes: int = 0
    mode: int = 0
    directory: bool = False
    link_target: str = ""
    modified_at: float = 0.0


class FileChange(Model, frozen=True):
    """A change to a container's file system. `kind` is A (added), C (changed) or D (deleted)."""

    kind: str = ""
    path: str = ""


class Containers:
    """Container operations (`client.containers`). A `ref` is an id, a name, or a unique id prefix."""

    def __init__(self, stub: ContainersAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call
        self._list_cache: dict[bytes, Container] = {}

    async def create(
        self,
        config: ContainerConfig,
        *,
        name: str = "",
        pull: Pull = Pull.MISSING,
        credentials: tuple[str, str, str] = ("", "", ""),
        watch: Callable[[PullStep], None] | None = None,
    ) -> Container:
        """Create a container without starting it, pulling its image if necessary.

        Args:
            credentials: user name, password and identity token for the registry.
            watch: a callback for pull progress.
        """
        username, password, token = credentials
        request = pb.CreateContainerRequest(
            name=name,
            pull=pb.PullPolicy.ValueType(pull),
            username=username,
            password=password,
            identity_token=token,
        )
        request.config.SetInParent()
        fill(request.config, config)
        created: Container | None = None
        responses = self._call.stream(lambda: self._stub.Create(request), _identity, PULL_TIMEOUT_S)
        async with aclosing(responses):
            async for response in responses:
                if response.WhichOneof("answer") == "step":
                    if watch is not None:
                        watch(_to_struct(response.step, PullStep))
                else:
                    created = from_proto(response.container, Container)
        assert created is not None, "the last response has the container"
        return created

    async def start(self, ref: str) -> Container:
        """Start a container, and return it once its program runs."""
        return await self._call_for_container(self._stub.Start, pb.ContainerRequest(ref=ref), START_TIMEOUT_S)

    async def stop(self, ref: str, *, timeout_s: float | None = None, signal: str = "") -> Container:
        """Stop a container and wait for it to exit.

        If `timeout_s` is None, the container's own stop timeout applies. A negative value is unlimited.
        """
        return await self._call_for_container(self._stub.Stop, _stop_request(ref, timeout_s, signal), STOP_TIMEOUT_S)

    async def restart(self, ref: str, *, timeout_s: float | None = None, signal: str = "") -> Container:
        return await self._call_for_container(self._stub.Restart, _stop_request(ref, timeout_s, signal), STOP_TIMEOUT_S)

    async def kill(self, ref: str, signal: str = "") -> Container:
        """Send a signal, SIGKILL if none is named."""
        return await self._call_for_container(self._stub.Kill, pb.KillContainerRequest(ref=ref, signal=signal))

    async def pause(self, ref: str) -> Container:
        return await self._call_for_container(self._stub.Pause, pb.ContainerRequest(ref=ref))

    async def unpause(self, ref: str) -> Container:
        return await self._call_for_container(self._stub.Unpause, pb.ContainerRequest(ref=ref))

    async def rename(self, ref: str, name: str) -> Container:
        return await self._call_for_container(self._stub.Rename, pb.RenameContainerRequest(ref=ref, name=name))

    async def update(
        self, ref: str, restart: RestartRule | None = None, *, config: ContainerConfig | None = None
    ) -> Container:
        """Update a container's restart policy or resource limits.

        Only the limits and the original Engine API request (`given`) are taken from `config`.
        """
        return await self._call_for_container(self._stub.Update, update_request(ref, restart, config), START_TIMEOUT_S)

    async def connect(
        self,
        ref: str,
        network: str,
        aliases: Sequence[str] = (),
        *,
        address: str = "",
        links: Sequence[str] = (),
        mac_address: str = "",
    ) -> Container:
        """Connect a container to a network, immediately if it is running. `aliases` are extra DNS names there.

        Args:
            address, mac_address: static addresses, on a node-local network.
            links: names for other containers that only this one can resolve, as `CONTAINER:NAME`.
        """
        request = pb.ConnectContainerRequest(
            ref=ref, network=network, aliases=aliases, address=address, links=links, mac_address=mac_address
        )
        return await self._call_for_container(self._stub.Connect, request, START_TIMEOUT_S)

    async def disconnect(self, ref: str, network: str) -> Container:
        """Disconnect a container from a network, immediately if it is running."""
        request = pb.ConnectContainerRequest(ref=ref, network=network)
        return await self._call_for_container(self._stub.Disconnect, request, START_TIMEOUT_S)

    async def remove(self, ref: str, *, force: bool = False, volumes: bool = False) -> str:
        """Remove a container and return its id. A running container needs `force`."""
        request = pb.RemoveContainerRequest(ref=ref, force=force, volumes=volumes)
        return (await self._call(self._stub.Remove, request, START_TIMEOUT_S)).id

    async def list(self, *, every: bool = False, sizes: bool = False) -> list[Container]:
        """Return the running containers, or all with `every`, newest first."""
        request = pb.ListContainersRequest(all=every, sizes=sizes)
        response = await self._call(self._stub.List, request, FILES_TIMEOUT_S if sizes else None)
        # Most containers are unchanged since the last call, and comparing bytes is ten times faster than decoding.
        rows = [(container.SerializeToString(deterministic=True), container) for container in response.containers]
        self._list_cache = {
            data: self._list_cache.get(data) or from_proto(message, Container) for data, message in rows
        }
        return [self._list_cache[data] for data, _ in rows]

    async def get(self, ref: str, *, size: bool = False) -> Container:
        request = pb.GetContainerRequest(ref=ref, size=size)
        return await self._call_for_container(self._stub.Get, request, FILES_TIMEOUT_S if size else None)

    async def wait(self, ref: str, condition: WaitFor = WaitFor.NOT_RUNNING) -> int:
        """Wait for a container to exit or be removed, and return its exit code."""
        return await exit_code(self._stub, self._call, ref, pb.WaitCondition.ValueType(condition))

    async def top(self, ref: str) -> Sequence[ContainerProcess]:
        response = await self._call(self._stub.Top, pb.ContainerRequest(ref=ref))
        return [_to_struct(process, ContainerProcess) for process in response.processes]

    async def stats(
        self, refs: Sequence[str] = (), *, interval_s: float = 0.0
    ) -> AsyncGenerator[Sequence[ContainerFigures]]:
        """Yield stats of containers (by default all running ones), once or every `interval_s` seconds."""
        request = pb.ContainerStatsRequest(refs=refs, interval_s=interval_s)
        async with aclosing(self._call.stream(lambda: self._stub.Stats(request), _identity)) as responses:
            async for response in responses:
                yield [_to_struct(figure, ContainerFigures) for figure in response.figures]

    async def logs(
        self, ref: str, *, follow: bool = False, tail: int | None = None, since: float = 0.0, until: float = 0.0
    ) -> AsyncGenerator[Sequence[LogLine]]:
        """Yield a container's log lines. `since` and `until` are Unix timestamps, 0 for no limit."""
        request = pb.ContainerLogsRequest(ref=ref, follow=follow, since=since, until=until)
        if tail is not None:
            request.tail = tail
        async with aclosing(self._call.stream(lambda: self._stub.Logs(request), _identity)) as responses:
            async for response in responses:
                yield [
                    LogLine(
                        task_id="",
                        node_id="",
                        at=line.at,
                        data=line.data,
                        stderr=line.stderr,
                        partial=not line.data.endswith(b"\n"),
                    )
                    for line in response.lines
                ]

    async def attach(
        self,
        ref: str,
        *,
        start: bool = False,
        awaits: bool = False,
        stdin: bool = False,
        output: bool = True,
        stderr: bool | None = None,
        size: tuple[int, int] | None = None,
    ) -> ContainerSession:
        """Attach to a container. With `start`, start it once its output is being captured.

        Args:
            awaits: if the container is stopped, wait for another call to start it.
        """
        errors = output if stderr is None else stderr
        begin = pb.AttachBegin(
            ref=ref, start=start, awaits=awaits, stdin=stdin, stdout=output, stderr=errors, size=_window_size(size)
        )
        return await self._open_session(pb.StreamRequest(attach=begin))

    async def exec(
        self,
        ref: str,
        command: Sequence[str],
        *,
        env: Sequence[str] = (),
        workdir: str = "",
        user: str = "",
        tty: bool = False,
        stdin: bool = False,
        detach: bool = False,
        size: tuple[int, int] | None = None,
        exec_id: str = "",
        lend_pipes: bool = False,
        privileged: bool = False,
    ) -> ContainerSession:
        """Run a command in a running container. `exec_id` identifies it in events.

        With `lend_pipes`, a client on the same host uses the command's pipes directly, bypassing the worker.
        """
        begin = pb.ExecBegin(
            ref=ref, command=command, env=env, workdir=workdir, user=user, tty=tty, id=exec_id, size=_window_size(size)
        )
        begin.stdin, begin.detach, begin.lend_pipes, begin.privileged = stdin, detach, lend_pipes, privileged
        return await self._open_session(pb.StreamRequest(exec=begin))

    async def events(self, *, since: float = 0.0, until: float = 0.0) -> AsyncGenerator[NodeEvent]:
        """Yield the node's events between two Unix timestamps. `since` 0 means now; `until` 0 means forever."""
        request = pb.EventsRequest(since=since, until=until)
        async with aclosing(self._call.stream(lambda: self._stub.Events(request), _identity)) as responses:
            async for response in responses:
                yield from_proto(response.event, NodeEvent)

    async def stat(self, ref: str, path: str, *, follow: bool = False) -> FileStat:
        """Return the metadata of a path in a container."""
        request = pb.CopyOutRequest(ref=ref, path=path, follow_link=follow, stat_only=True)
        async with aclosing(self._call.stream(lambda: self._stub.CopyOut(request), _identity)) as responses:
            async for response in responses:
                return _to_struct(response.stat, FileStat)
        raise AssertionError("the first response has the file's metadata")

    async def copy_out(self, ref: str, path: str, *, follow: bool = False) -> AsyncGenerator[bytes]:
        """Yield a tar archive of a file or directory in a container. An empty path exports the whole file system."""
        request = pb.CopyOutRequest(ref=ref, path=path, follow_link=follow)
        async with aclosing(self._call.stream(lambda: self._stub.CopyOut(request), _identity)) as responses:
            async for response in responses:
                if response.WhichOneof("answer") == "data":
                    yield response.data

    async def copy_in(
        self,
        ref: str,
        path: str,
        pieces: AsyncIterator[bytes],
        *,
        owners: bool = False,
        replace: bool = False,
        as_user: bool = False,
    ) -> None:
        """Extract a tar archive into a directory of a container.

        Args:
            owners: keep the archive's file owners instead of using root.
            replace: allow a file to replace a directory, and vice versa.
            as_user: with `owners`, give all files to the container's user instead, if it has one.
        """

        async def requests() -> AsyncIterator[pb.CopyInRequest]:
            begin = pb.CopyInBegin(ref=ref, path=path, archive=owners, replace=replace, as_user=as_user)
            yield pb.CopyInRequest(begin=begin)
            async for chunk in pieces:
                for at in range(0, len(chunk), COPY_BYTES):
                    yield pb.CopyInRequest(data=chunk[at : at + COPY_BYTES])

        await self._call.upload(self._stub.CopyIn, requests(), STOP_TIMEOUT_S)

    async def diff(self, ref: str) -> Sequence[FileChange]:
        """Return the container's file system changes relative to its image."""
        response = await self._call(self._stub.Diff, pb.ContainerRequest(ref=ref), FILES_TIMEOUT_S)
        return [_to_struct(change, FileChange) for change in response.changes]

    async def commit(
        self,
        ref: str,
        name: str,
        *,
        author: str = "",
        message: str = "",
        changes: Sequence[str] = (),
        running: bool = False,
    ) -> str:
        """Create an image from a container's current state and return its id.

        Args:
            changes: Dockerfile instructions to apply to the image config.
            running: do not pause the container during the commit.
        """
        request = pb.CommitContainerRequest(
            ref=ref, name=name, author=author, message=message, changes=changes, running=running
        )
        response: pb.CommitContainerResponse = await self._call(self._stub.Commit, request, COMMIT_TIMEOUT_S)
        return response.image_id

    async def _open_session(self, first: pb.StreamRequest) -> ContainerSession:
        from swarmpy.client.sessions import ContainerSession

        await self._call.check()
        return ContainerSession(self._stub.Attach, first)

    async def _call_for_container(self, method: Any, request: Any, timeout_s: float | None = None) -> Container:
        response = await self._call(method, request, timeout_s)
        return from_proto(response.container, Container)


def _stop_request(ref: str, timeout_s: float | None, signal: str) -> pb.StopContainerRequest:
    request = pb.StopContainerRequest(ref=ref, signal=signal)
    if timeout_s is not None:
        request.timeout_s = timeout_s
    return request


def _window_size(size: tuple[int, int] | None) -> pb.WindowSize:
    width, height = size or (0, 0)
    return pb.WindowSize(width=width, height=height)


def _identity(response: Any) -> Any:
    return response


def _to_struct(message: Any, kind: type[M]) -> M:
    """Copy a message with only scalar fields into a struct."""
    return kind(**{name: getattr(message, name) for name in kind.__struct_fields__})
