"""The own files of one replica's containers, on an executor with fake dependencies."""

from msgspec.structs import replace

from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import FileFate, KeptFiles, MountType, TaskState
from swarmpy.model.storage.removed_volume import REMOVED_GLOB
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.containerd import types
from swarmpy.worker.task.file_handover import FileHandover
from swarmpy.worker.task.tracked_task import TrackedTask
from swarmpy.worker.volume.store import anonymous_name
from tests.support.container_tasks import task
from tests.support.executor_harness import ExecutorHarness


def _files(directory):
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if not path.is_dir())


class Replica:
    """The tasks of one replica, whose overlay layers are plain directories."""

    def __init__(self, state):
        self.harness, self.own_files = (harness := ExecutorHarness(state)), harness.own_files
        self.task, self.kept, self.started = None, KeptFiles.NONE, 0
        harness.images.mounts = self._mounts

    async def _mounts(self, key):
        (layer := self.harness.state / "layers" / key).mkdir(parents=True, exist_ok=True)
        return (types.Mount("overlay", "overlay", (f"upperdir={layer}",)),)

    @property
    def layer(self):
        return self.harness.state / "layers" / self.task.id

    @property
    def volume(self):
        return self.harness.volumes.data_dir(anonymous_name(self.task.id, "/data"))

    async def start(self, *, copies=False, **fields):
        """Start a task, which takes its predecessor's files if that has kept any."""
        earlier, self.started = self.task if self.kept else None, self.started + 1
        new = task(f"t{self.started}", ["run"], mounts=(Mount(type=MountType.VOLUME, target="/data"),))
        self.task = replace(new, keeps_files=True, file_fate=FileFate.KEEP, **fields)
        await self.harness.executor.prepare(self.task, ())
        await self.own_files.before_start(self.task, earlier, copies=copies)

    async def end_start(self):
        """End the task's start between two ticks of the file system's clock, which is coarser than the real one."""
        (marker := self.harness.state / "tick").touch()
        before_ns = marker.stat().st_ctime_ns
        while marker.stat().st_ctime_ns < before_ns + 10_000:
            marker.touch()
        await self.own_files.record_start_end(self.task, (before_ns + 5_000) / 1e9, listens=True)

    async def exit(self, fate=FileFate.KEEP, *, has_failed_start=False, is_lost=False):
        kept = await self.own_files.after_exit(self.task, self.kept, is_lost=is_lost, has_failed_start=has_failed_start)
        await self.release(self.task, fate, kept)
        self.kept = kept if fate is FileFate.KEEP else KeptFiles.NONE
        return kept

    async def release(self, stopped, fate, kept):
        tracked = TrackedTask(
            replace(stopped, file_fate=fate), TaskStatus(state=TaskState.FAILED, pid=1, kept_files=kept), ""
        )
        handover = FileHandover(self.own_files, {}.get, self.harness.clock)
        await self.harness.executor.release(handover.for_release(tracked), ())

    def files(self):
        return _files(self.layer)

    def set_aside(self):
        """Return the paths of the files in the volumes that expire."""
        volumes = self.harness.volumes
        return {path for volume in volumes.list(REMOVED_GLOB) for path in _files(volumes.data_dir(volume.name))}

    def rescued(self):
        """Return the names of the files in the volumes that the node reports for an issue."""
        directories = (self.harness.volumes.data_dir(files.volume) for files in self.harness.unsaved.report() or ())
        return {path.rpartition("/")[2] for directory in directories for path in _files(directory)}
