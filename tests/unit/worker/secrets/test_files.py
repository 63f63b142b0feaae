"""Secrets and configs on a node: fetched once, kept while a task needs them, and reused by the next worker."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.secret_variables import variable_reference
from swarmpy.model.spec.service_spec import FileReference
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.secrets import store
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles
from swarmpy.worker.secrets.store import SecretAndConfigDataStore
from tests.support.container_tasks import task
from tests.support.executor_harness import node_facts

A = FileReference(source="a", payload="a.1")
B = FileReference(source="b", target="/etc/b.conf", payload="b.1", mode=0o400)


class Node:
    """A node's files; `fetched` are the payloads that managers were asked for."""

    def __init__(self, root: Path) -> None:
        self.root = root / "payloads"
        self.fetched: list[str] = []
        self.error: SwarmError | None = None
        self.data: dict[str, bytes] = {}
        self.restart()

    def restart(self) -> None:
        self.files = TaskSecretAndConfigFiles(
            SecretAndConfigDataStore(self.root, in_memory=False), self._fetch, node_facts
        )

    async def _fetch(self, payload: str) -> bytes:
        self.fetched.append(payload)
        await asyncio.sleep(0)
        if self.error is not None:
            raise self.error
        return self.data.get(payload, f"data of {payload}".encode())

    async def provide(self, task_id: str, *configs: FileReference) -> Mapping[str, Path]:
        return await self.files.provide(seeing(task_id, *configs))


def seeing(task_id: str, *configs: FileReference) -> Assignment:
    return task(task_id, configs=configs)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


async def test_payload_is_fetched_once_for_all_tasks(node: Node) -> None:
    found = await asyncio.gather(*(node.provide(f"t{number}", A, B) for number in range(20)))
    assert node.fetched == ["a.1", "b.1"]
    assert {place.read_bytes() for files in found for place in files.values()} == {b"data of a.1", b"data of b.1"}
    assert sorted(found[0]) == ["/a", "/etc/b.conf"]
    assert len({files["/a"].stat().st_ino for files in found}) == 1, "it is stored once"
    assert [found[0][path].stat().st_mode & 0o7777 for path in ("/a", "/etc/b.conf")] == [0o444, 0o400]


async def test_only_permission_bits_of_a_mode_are_applied(node: Node) -> None:
    first = FileReference(source="a", payload="a.1", mode=0o1640)
    last = FileReference(source="b", payload="b.1", mode=2**32 - 1)
    found = await node.provide("one", first, last)
    assert [found[path].stat().st_mode & 0o7777 for path in ("/a", "/b")] == [0o640, 0o777]


async def test_payload_is_deleted_with_its_last_task(node: Node) -> None:
    await node.provide("one", A)
    await node.provide("two", A, B)
    node.files.release("two")
    await node.provide("three", A)
    assert node.fetched == ["a.1", "b.1"], "the first task keeps it here"
    node.restart()
    await node.provide("four", A)
    assert node.fetched == ["a.1", "b.1"], "another worker finds it"
    node.files.sweep(lambda task_id: task_id == "four")
    assert [path.name for path in (node.root / "data").iterdir()] == ["a.1"]
    node.files.release("four")
    node.files.release("unknown")
    assert not node.root.exists()


async def test_provide_is_idempotent(node: Node) -> None:
    node.error = SwarmError(Code.UNAVAILABLE, "no manager answers")
    with pytest.raises(SwarmError, match="no manager answers"):
        await node.provide("one", A)
    node.error = None
    first, second = await node.provide("one", A), await node.provide("one", A)
    assert first == second
    assert node.fetched == ["a.1", "a.1"]


async def test_partial_payload_from_a_killed_worker_is_replaced(node: Node) -> None:
    (node.root / "data" / ".a.1").mkdir(parents=True)
    (node.root / "data" / ".a.1" / "new").write_bytes(b"half")
    (node.root / "data" / "b.1").mkdir()  # it was being deleted
    files = await node.provide("one", A, B)
    assert [files[path].read_bytes() for path in ("/a", "/etc/b.conf")] == [b"data of a.1", b"data of b.1"]


async def test_truncated_copy_is_never_used(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    await node.provide("one", A)

    def fill_up(path: Path, data: bytes) -> None:
        path.write_bytes(data[:3])
        raise OSError(errno.ENOSPC, "No space left on device")

    other = FileReference(source="a", payload="a.1", mode=0o400)
    with monkeypatch.context() as patched, pytest.raises(SwarmError):
        patched.setattr(store, "_write", fill_up)
        await node.provide("two", other)
    assert (await node.provide("three", other))["/a"].read_bytes() == b"data of a.1"


async def test_files_are_stored_on_disk_if_tmpfs_cannot_be_mounted(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Root in a container may not mount, and runs processes all the same."""

    def refuse(*_: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    def on_top(*_: object) -> None:
        raise AssertionError("what a task sees would be hidden")

    node.files = TaskSecretAndConfigFiles(SecretAndConfigDataStore(node.root, in_memory=True), node._fetch, node_facts)
    monkeypatch.setattr(store, "mount", refuse)
    assert (await node.provide("one", A))["/a"].read_bytes() == b"data of a.1"
    node.files = TaskSecretAndConfigFiles(
        SecretAndConfigDataStore(node.root, in_memory=True), node._fetch, node_facts
    )  # of the next worker
    monkeypatch.setattr(store, "mount", on_top)
    assert (await node.provide("two", A))["/a"].read_bytes() == b"data of a.1"
    assert node.fetched == ["a.1"]
    node.files.release("one")
    node.files.release("two")
    assert not node.root.exists()


TEMPLATE = FileReference(source="site", payload="t.1", is_template=True, mode=0o400)
KEY = FileReference(source="key", payload="k.1")


async def test_template_is_rendered_per_task(node: Node) -> None:
    values = b'{{.Task.ID}} on {{ .Node.Hostname }}: {{ env "HOST" }} {{ secret "key" }} '
    line = values + b'{{ config "/etc/b.conf" }}{{ env "X" }}'
    node.data = {"t.1": line + b"\xff", "k.1": b"\xfehunter2"}
    seen: dict[str, Any] = {"configs": (TEMPLATE, B), "secrets": (KEY,), "env": ("HOST={{.Service.Name}}",)}
    for task_id in ("one", "two"):
        files = await node.files.provide(task(task_id, **seen))
        wanted = f"{task_id} on host1: web ".encode() + b"\xfehunter2 data of b.1\xff"
        assert files["/site"].read_bytes() == wanted
        assert files["/site"].stat().st_mode & 0o7777 == 0o400
    assert sorted(node.fetched) == ["b.1", "k.1", "t.1"]
    node.files.release("one")
    assert len(list((node.root / "data").iterdir())) == 3
    node.files.release("two")
    assert not node.root.exists()


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        (b'{{ secret "nothing" }}', "template site refers to nothing, which the service does not have"),
        (b"hunter2 {{ .No.Such }}", "unknown placeholder {{ .No.Such }}: use one of .Service.ID, "),
    ],
)
async def test_template_errors_do_not_leak_its_content(node: Node, text: bytes, sentence: str) -> None:
    node.data = {"t.1": text}
    with pytest.raises(SwarmError) as caught:
        await node.provide("one", TEMPLATE)
    assert caught.value.message.startswith(sentence)
    assert not caught.value.retryable


URL = replace(variable_reference("db", "URL"), payload="db.1")


async def test_variable_is_no_file_and_is_kept_until_its_task_ends(node: Node) -> None:
    node.data["db.1"] = "a {{.Task.ID}} $é\n".encode()
    assignment = task("t", secrets=(URL,))
    assert await node.files.provide(assignment) == {}
    node.restart()
    node.files.sweep(lambda task_id: True)
    assert node.files.variables(assignment) == {"URL": "a {{.Task.ID}} $é\n"}
    node.files.release("t")
    assert not node.root.exists()
    with pytest.raises(SwarmError, match="is no longer in"):
        node.files.variables(assignment)


async def test_variable_may_be_a_template_and_be_used_in_one(node: Node) -> None:
    node.data |= {"db.1": b"pw", "dsn.1": b'{{ .Task.ID }}:{{ env "URL" }}:{{ secret "db" }}'}
    dsn = replace(variable_reference("dsn", "DSN"), payload="dsn.1", is_template=True)
    assignment = task("t", secrets=(dsn, URL))
    await node.files.provide(assignment)
    assert node.files.variables(assignment) == {"DSN": "t:pw:pw", "URL": "pw"}
