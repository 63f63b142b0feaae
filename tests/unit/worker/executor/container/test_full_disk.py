"""Which tasks make way on a full disk, and which lose their files."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.daemon.full_disk import DiskReserve
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import FileFate, TaskState
from swarmpy.reasons import Reason
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container.full_disk import LARGE_FILES, FullDiskRelief
from swarmpy.worker.executor.directories import TaskDirectories
from tests.unit.worker.task.test_runner import assignment

OLD = assignment("old")


class Disk(DiskReserve):
    """A state directory with a reserve of 16 files, and the layer of the task `OLD`."""

    def __init__(self, root: Path, layer_files: int, *, is_full: bool = True) -> None:
        super().__init__(str(root))
        self._root, self._is_full = root, is_full
        for name, count in (("layer", layer_files), ("reserve", 16)):
            (root / name).mkdir()
            for number in range(count):
                (root / name / str(number)).touch()
        self.relief = FullDiskRelief(self, self, TaskDirectories(root / "tasks"), lambda: [OLD])

    def is_disk_full(self) -> bool:
        return self._is_full

    async def mounts(self, key: str) -> tuple[Mount, ...]:
        return (Mount("bind", str(self._root / "layer"), ("rbind",)),)

    def files(self, name: str) -> int:
        return len(list((self._root / name).iterdir()))


@pytest.mark.parametrize(
    ("files", "service_id", "reason"),
    [
        (LARGE_FILES, OLD.service_id, Reason.DISK_HELD_BY_SERVICE),
        (LARGE_FILES, "another", Reason.NONE),
        (3, OLD.service_id, Reason.NONE),
    ],
)
async def test_only_a_service_that_holds_much_is_blamed(
    tmp_path: Path, files: int, service_id: str, reason: Reason
) -> None:
    new = replace(OLD, id="new", service_id=service_id)
    error = await Disk(tmp_path, files).relief.explain(new, SwarmError(Code.INTERNAL, "no space left on device"))
    assert (error.retryable, error.reason) == (True, reason)


@pytest.mark.parametrize(
    ("case", "layer", "reserve"),
    [
        ("stopped", 0, 12),
        ("crashed", LARGE_FILES, 16),
        ("restarted", LARGE_FILES, 12),
        ("moved", LARGE_FILES, 12),
        ("small", 3, 12),
        ("standalone", LARGE_FILES, 16),
        ("not full", LARGE_FILES, 16),
    ],
)
async def test_what_is_freed_after_a_task_has_ended(tmp_path: Path, case: str, layer: int, reserve: int) -> None:
    disk = Disk(tmp_path, 3 if case == "small" else LARGE_FILES, is_full=case != "not full")
    task = replace(OLD, desired_state=TaskState.SHUTDOWN, local=case == "standalone")
    fates = {"crashed": FileFate.KEEP, "restarted": FileFate.KEEP, "moved": FileFate.RESCUE}
    task = replace(task, file_fate=fates.get(case, FileFate.DISCARD))
    await disk.relief.after_release(task, was_stopped=case != "crashed")
    assert (disk.files("layer"), disk.files("reserve")) == (layer, reserve)


async def test_a_replica_that_was_in_the_way_is_emptied_even_if_another_has_freed_some_space(tmp_path: Path) -> None:
    disk = Disk(tmp_path, LARGE_FILES, is_full=False)
    await disk.relief.explain(replace(OLD, id="new"), SwarmError(Code.INTERNAL, "no space left on device"))
    await disk.relief.after_release(replace(OLD, desired_state=TaskState.SHUTDOWN), was_stopped=True)
    assert (disk.files("layer"), disk.files("reserve")) == (0, 16)
