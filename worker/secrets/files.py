"""Provides tasks with their secrets and configs, fetching each payload from the managers once per node."""

from __future__ import annotations

import asyncio
import stat
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

import grpc.aio
from msgspec.structs import replace

from swarmpy.api.v1 import payloads_pb2 as pb
from swarmpy.api.v1 import payloads_pb2_grpc
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.model.spec.payloads import archives, file_references, mounted_files, writable_archives
from swarmpy.model.spec.secret_variables import secret_variables, variable_value
from swarmpy.model.spec.service_spec import FileReference
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.archive.file_tree import TreeEntry
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.manager_connection import CALL_DEADLINE_S, ManagerConnection
from swarmpy.worker.secrets.store import SecretAndConfigDataStore
from swarmpy.worker.secrets.trees import WritableCopies
from swarmpy.worker.templates import expand

FetchPayload = Callable[[str], Awaitable[bytes]]


class FileReader(NamedTuple):
    """The user and the groups that a task runs with."""

    uid: int = 0
    gid: int = 0
    groups: tuple[int, ...] = ()

    def with_access(self, reference: FileReference) -> FileReference:
        """Return the reference with this user's group, or as this user's, if the default would lock the user out.

        Root stays the owner if the group is enough. sudo and PostgreSQL refuse such a file from any other owner.
        """
        readable = stat.S_IROTH | (stat.S_IRGRP if 0 in (self.gid, *self.groups) else 0)
        if not self.uid or reference.mode & readable or (reference.uid, reference.gid) != ("0", "0"):
            return reference
        return replace(reference, uid="0" if reference.mode & stat.S_IRGRP else str(self.uid), gid=str(self.gid))


_ROOT: Final = FileReader()


class TaskSecretAndConfigFiles:
    """The secrets and configs of all tasks of a node."""

    def __init__(
        self, store: SecretAndConfigDataStore, fetch: FetchPayload, node: Callable[[], NodeInfoForTasks]
    ) -> None:
        """
        Args:
            fetch: fetches a payload from the managers by ID.
            node: returns the current node details that are exposed to tasks.
        """
        self._store = store
        self._fetch = fetch
        self._node = node
        self._locks: Final[WeakValueDictionary[str, asyncio.Lock]] = WeakValueDictionary()

    async def provide(
        self, assignment: Assignment, owner: tuple[int, int] | None = None, reader: FileReader = _ROOT
    ) -> dict[str, Path]:
        """Create a task's secret and config files. Return the host path of each, keyed by its path in the task.

        Args:
            owner: the uid and gid of a task that runs without a container. It becomes the owner of the task's
                directory.
            reader: the user that the task runs as.

        Raises:
            SwarmError: UNAVAILABLE if no manager responds; RESOURCE_EXHAUSTED if there is no space; INVALID_ARGUMENT if
                a template has an unknown placeholder.
        """
        files: dict[str, Path] = {}
        container = assignment.version.task.container
        wanted = [(target, reader.with_access(reference)) for target, reference in mounted_files(container)]
        if file_references(container):
            await self._store.create_mount_point()
            self._store.create_task_directory(assignment.id, owner)
        for target, reference in (*wanted, *(("", reference) for reference in secret_variables(container).values())):
            lock = self._locks.get(reference.payload)
            if lock is None:
                lock = self._locks[reference.payload] = asyncio.Lock()
            async with lock:
                if not self._store.contains(reference.payload):
                    self._store.put(reference.payload, await self._fetch(reference.payload))
                if reference.is_template or reference.archive_part or not target:
                    self._store.retain(assignment.id, reference.payload)
                else:
                    files[target] = self._store.link(assignment.id, target, reference)
        for target, reference in wanted:
            if reference.is_template and not reference.archive_part:
                data = self._render_template(assignment, reference)
                files[target] = self._store.write(assignment.id, target, reference, data)
        return files

    def variables(self, assignment: Assignment) -> dict[str, str]:
        """Return the environment variables that a task gets from secrets, after `provide`.

        Raises:
            SwarmError: INVALID_ARGUMENT if a variable cannot hold its secret; FAILED_PRECONDITION if the data is gone.
        """

        def read(reference: FileReference) -> bytes:
            if reference.is_template:
                return self._render_template(assignment, reference)
            return self._store.read(reference.payload)

        references = secret_variables(assignment.version.task.container)
        return {name: variable_value(reference, read(reference)) for name, reference in references.items()}

    async def unpack(self, assignment: Assignment, owner: tuple[int, int], copies: WritableCopies) -> dict[str, Path]:
        """Unpack a task's archives after `provide`. Return the host path of each, keyed by its path in the task.

        The directories that a volume keeps are left out.

        Args:
            owner: the uid and gid of the task's user.
            copies: the directory on disk where the writable archives are unpacked.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is no space; INVALID_ARGUMENT if an archive is invalid.
        """
        known = {directory.target: directory for directory in assignment.version.sent_directories}
        found = archives(assignment.version.task.container)
        found = {target: parts for target, parts in found.items() if target not in known or not known[target].root}
        if not found:
            return {}
        payloads = {target: [part.payload for part in parts] for target, parts in found.items()}
        writable = [target for target in writable_archives(assignment.version.task.container) if target in found]
        created_at = int(assignment.version.created_at)
        times = {target: known[target].modified_at if target in known else created_at for target in found}

        def write() -> dict[str, Path]:
            trees = self._store.read_archives(assignment.id, payloads)
            if writable:
                try:
                    copies.create({target: trees.pop(target) for target in writable}, owner)
                except OSError as error:
                    message = f"cannot write {copies.root}: {error.strerror}; free space or repair the disk"
                    raise SwarmError(Code.RESOURCE_EXHAUSTED, message) from error
            return copies.paths(writable) | self._store.write_trees(assignment.id, trees, owner, times)

        # Finish even if cancelled: the task's files are deleted next, and that must not race with the thread.
        return await run_to_completion(asyncio.to_thread(write))

    def read_archive(self, assignment: Assignment, target: str) -> list[TreeEntry]:
        """Return the entries of a task's archive after `provide`. This blocks, and raises like `unpack`."""
        payloads = [part.payload for part in archives(assignment.version.task.container)[target]]
        return self._store.read_archives(assignment.id, {target: payloads})[target]

    def _render_template(self, assignment: Assignment, template: FileReference) -> bytes:
        """Render a templated secret or config for a task. Bytes that are not valid UTF-8 pass through unchanged."""
        container, node = assignment.version.task.container, self._node()

        def read_reference(references: Iterable[FileReference], name: str) -> str:
            for reference in references:
                if name in (reference.target or reference.source, reference.source):
                    return self._store.read(reference.payload).decode("utf-8", "surrogateescape")
            raise invalid(
                f"template {template.source} refers to {name}, which the service does not have; add that secret or "
                "config to the service"
            )

        def variable(name: str) -> str:
            if secret := secret_variables(container).get(name):
                return read_reference((secret,), secret.source)
            found = (value for key, _, value in (entry.partition("=") for entry in container.env) if key == name)
            return expand(next(found, ""), assignment, node)

        functions = {
            "env": variable,
            "secret": lambda name: read_reference(container.secrets, name),
            "config": lambda name: read_reference(container.configs, name),
        }
        text = self._store.read(template.payload).decode("utf-8", "surrogateescape")
        return expand(text, assignment, node, functions).encode("utf-8", "surrogateescape")

    def directory(self, task_id: str) -> Path:
        """Return the directory that holds a task's files, laid out by their target paths."""
        return self._store.directory(task_id)

    async def delete_unpacked(self, task_id: str) -> None:
        """Delete a stopped task's unpacked files in a thread. Leaving that to `release` could block the event loop."""
        if self._store.has_trees(task_id):
            await run_to_completion(asyncio.to_thread(self._store.delete_trees, task_id))

    def release(self, task_id: str) -> None:
        """Delete a stopped task's files and any payloads that are now unused. Do nothing for an unknown task."""
        self._store.release(task_id)

    def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Delete the files of tasks for which `is_known` is false."""
        self._store.sweep(is_known)


def manager_fetcher(managers: ManagerConnection) -> FetchPayload:
    """Return a function that fetches the data of a secret or config from the managers."""

    async def fetch(payload: str) -> bytes:
        request = pb.GetPayloadRequest(id=payload)

        async def call(channel: grpc.aio.Channel) -> bytes:
            response = await payloads_pb2_grpc.PayloadsStub(channel).GetPayload(request, timeout=CALL_DEADLINE_S)
            return response.data

        return await managers.request(call)

    return fetch
