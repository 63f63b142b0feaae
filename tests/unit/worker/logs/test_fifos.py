"""Where a task's FIFOs are, before and after an upgrade."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from scripts.cluster import until
from swarmpy.model import features
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.logs.fifos import FifoPlacement
from swarmpy.worker.logs.store import LogStore
from tests.support.clock import FakeClock
from tests.unit.worker.logs.test_file import texts


def new_store(state: Path, level: int | None, *, is_held: bool = True, is_in_swarm: bool = True) -> LogStore:
    """Return the store of a new worker. `level` is None if no manager has sent it one."""
    (state / "worker").mkdir(exist_ok=True)
    TaskDirectories(state / "tasks").create("one", None)
    placement = FifoPlacement(state, is_held=lambda: is_held, is_in_swarm=lambda: is_in_swarm)
    if level is not None:
        placement.set_feature_level(level)
    return LogStore(state / "tasks", FakeClock(), placement=placement)


def fifos(state: Path) -> set[str]:
    return {str(path.parent.relative_to(state)) for path in state.rglob("*") if path.is_fifo()}


@pytest.mark.parametrize(
    ("level", "is_held", "is_in_swarm", "directory"),
    [
        (features.LEVEL, True, True, "run/fifos/one"),
        (None, True, False, "run/fifos/one"),
        (features.LEVEL, False, True, "tasks/one"),
        (None, False, False, "tasks/one"),
        (features.LAST_LEVEL, True, True, "tasks/one"),
        (0, True, True, "tasks/one"),
        (None, True, True, "tasks/one"),
    ],
)
def test_fifos_move_only_after_finalization_and_under_a_new_task_host(
    tmp_path: Path, level: int | None, is_held: bool, is_in_swarm: bool, directory: str
) -> None:
    new_store(tmp_path, level, is_held=is_held, is_in_swarm=is_in_swarm).create_files("one", None)
    ContainerFiles(tmp_path / "tasks" / "one").create_fifos("probe")
    assert fifos(tmp_path) == {directory, f"{directory}/exec/probe"}
    TaskDirectories(tmp_path / "tasks").remove("one")
    assert not list(tmp_path.rglob("one"))


async def test_finalization_is_known_before_a_manager_is_reached(tmp_path: Path) -> None:
    new_store(tmp_path, features.LEVEL)
    await until((tmp_path / "worker" / "finalized").exists, what="the marker is written")
    new_store(tmp_path, None).create_files("one", None)
    assert fifos(tmp_path) == {"run/fifos/one"}


async def test_a_task_keeps_its_fifos_until_it_has_ended(tmp_path: Path) -> None:
    new_store(tmp_path, features.LAST_LEVEL).create_files("one", None)
    store = new_store(tmp_path, features.LEVEL)
    store.create_files("one", None)
    store.open("one", LogDriver())
    assert fifos(tmp_path) == {"tasks/one"}
    await store.finish("one")
    store.create_files("one", None)  # a standalone container starts again
    assert fifos(tmp_path) == {"run/fifos/one"}


async def test_the_next_worker_reads_moved_fifos_whatever_it_knows(tmp_path: Path) -> None:
    new_store(tmp_path, features.LEVEL).create_files("one", None)
    held = os.open(tmp_path / "run" / "fifos" / "one" / "stdout", os.O_RDWR)  # as the task host holds it
    os.write(held, b"bye\n")
    store = new_store(tmp_path, 0, is_held=False)
    assert store.is_unfinished("one")
    store.open("one", LogDriver())
    await store.finish("one")
    os.close(held)
    assert (texts(store.directory("one")), fifos(tmp_path)) == (["bye\n"], set())


def test_a_swept_task_loses_its_fifos(tmp_path: Path) -> None:
    new_store(tmp_path, features.LEVEL).create_files("one", None)
    TaskDirectories(tmp_path / "tasks").rename_for_removal("one")
    assert not list((tmp_path / "run" / "fifos").iterdir())
