"""Where a task's FIFOs are, before and after an upgrade."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.logs.store import LogStore
from tests.support.clock import FakeClock
from tests.unit.worker.logs.test_file import texts


def new_store(state: Path, *, is_held: bool = True) -> LogStore:
    """Return the store of a new worker. `is_held` is false under an older task host."""
    TaskDirectories(state / "tasks").create("one", None)
    return LogStore(state / "tasks", FakeClock(), holds_run_fifos=lambda: is_held)


def fifos(state: Path) -> set[str]:
    return {str(path.parent.relative_to(state)) for path in state.rglob("*") if path.is_fifo()}


@pytest.mark.parametrize(("is_held", "directory"), [(True, "run/fifos/one"), (False, "tasks/one")])
def test_fifos_move_only_under_a_new_task_host(tmp_path: Path, is_held: bool, directory: str) -> None:
    new_store(tmp_path, is_held=is_held).create_files("one", None)
    ContainerFiles(tmp_path / "tasks" / "one").create_fifos("probe")
    assert fifos(tmp_path) == {directory, f"{directory}/exec/probe"}
    TaskDirectories(tmp_path / "tasks").remove("one")
    assert not list(tmp_path.rglob("one"))


async def test_a_task_keeps_its_fifos_until_it_has_ended(tmp_path: Path) -> None:
    new_store(tmp_path, is_held=False).create_files("one", None)
    store = new_store(tmp_path)
    store.create_files("one", None)
    store.open("one", LogDriver())
    assert fifos(tmp_path) == {"tasks/one"}
    await store.finish("one")
    store.create_files("one", None)  # a standalone container starts again
    assert fifos(tmp_path) == {"run/fifos/one"}


async def test_the_next_worker_reads_moved_fifos_whatever_it_knows(tmp_path: Path) -> None:
    new_store(tmp_path).create_files("one", None)
    held = os.open(tmp_path / "run" / "fifos" / "one" / "stdout", os.O_RDWR)  # as the task host holds it
    os.write(held, b"bye\n")
    store = new_store(tmp_path, is_held=False)
    assert store.is_unfinished("one")
    store.open("one", LogDriver())
    await store.finish("one")
    os.close(held)
    assert (texts(store.directory("one")), fifos(tmp_path)) == (["bye\n"], set())


def test_a_swept_task_loses_its_fifos(tmp_path: Path) -> None:
    new_store(tmp_path).create_files("one", None)
    TaskDirectories(tmp_path / "tasks").rename_for_removal("one")
    assert not list((tmp_path / "run" / "fifos").iterdir())
